//! Separates the user name and password from a webhook's URL. The password is stored only encrypted with the account's
//! key, so every copy of the topic's record, such as one that a restriction saves, is as safe as the record itself.

use super::{
    attributes::{ENDPOINT_ATTRIBUTE, attribute_value, set_attribute_value},
    invalid_parameter,
};
use crate::{OpError, encryption::UnwrappedAccountKey, queues::content::MessageContent};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::{queue::topic::Subscription, version::Tags};
use bulkhead_cell_limits::sns::ATTRIBUTE_BYTES_MAX;
use bulkhead_service::env::Rng;
use percent_encoding::percent_decode_str;

pub(super) const AUTHORIZATION_ATTRIBUTE: &str = Subscription::AUTHORIZATION_ATTRIBUTE;

/// The `Endpoint` of a subscription. It does not implement `Debug`, because it can contain a password.
pub struct Endpoint {
    /// A queue's ARN, or a URL without a user name and password. Policies and the list of allowed hosts see this value,
    /// so a user name cannot pose as a host.
    pub address: String,
    /// The endpoint as it is stored and listed, with `****` in place of the password.
    pub(super) masked: String,
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<String>,
}

impl Endpoint {
    /// # Errors
    /// Fails with `InvalidParameter` if the text is a URL whose user name or password is missing or not encoded.
    pub fn parse(text: &str) -> Result<Self, OpError> {
        let Some((scheme, login, location)) = split_login(text) else {
            return Ok(Self { address: text.to_owned(), masked: text.to_owned(), authorization: None });
        };

        let is_printable = text.len() <= ATTRIBUTE_BYTES_MAX && login.bytes().all(|byte| byte.is_ascii_graphic());
        let Some((user, _)) = login.split_once(':').filter(|(_, password)| is_printable && !password.is_empty()) else {
            return Err(invalid_parameter(format!(
                "An endpoint with credentials must have the form https://USER:PASSWORD@HOST/PATH and at most \
                 {ATTRIBUTE_BYTES_MAX} characters. Percent-encode special characters."
            )));
        };

        Ok(Self {
            address: format!("{scheme}://{location}"),
            masked: format!("{scheme}://{user}:****@{location}"),
            authorization: Some(format!("Basic {}", STANDARD.encode(percent_decode_str(login).collect::<Vec<u8>>()))),
        })
    }

    /// Reads a webhook's endpoint from the attributes of its subscription.
    pub(super) fn load(attributes: &Tags, key: &UnwrappedAccountKey) -> Result<Self, OpError> {
        let masked = attribute_value(attributes, ENDPOINT_ATTRIBUTE).unwrap_or_default();
        let decrypt = |text: &str| {
            let ciphertext =
                STANDARD.decode(text).map_err(|_| OpError::Internal("a webhook's password is damaged".into()))?;
            MessageContent::decrypt(&ciphertext, key).map(|content| content.body)
        };

        let authorization = attribute_value(attributes, AUTHORIZATION_ATTRIBUTE).map(decrypt).transpose()?;
        Ok(Self { authorization, ..Self::parse(masked)? })
    }

    /// Writes a webhook's endpoint to the attributes of its subscription. `key` is required if it has a password.
    pub(super) fn store(&self, attributes: &mut Tags, rng: &Rng, key: Option<&UnwrappedAccountKey>) {
        set_attribute_value(attributes, ENDPOINT_ATTRIBUTE, &self.masked);
        if let Some((body, key)) = self.authorization.clone().zip(key) {
            let ciphertext = MessageContent { body, ..MessageContent::default() }.encrypt(rng, key);
            set_attribute_value(attributes, AUTHORIZATION_ATTRIBUTE, &STANDARD.encode(ciphertext));
        }
    }
}

/// Splits `SCHEME://LOGIN@LOCATION`. Returns `None` if the text is not a URL, or has no `@` before its path.
fn split_login(url: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let (login, _) = rest.split(['/', '?', '#']).next()?.rsplit_once('@')?;
    Some((scheme, login, &rest[login.len() + 1..]))
}

#[cfg(test)]
mod tests {
    use super::Endpoint;

    #[test]
    fn password_is_separated_from_the_url() {
        let endpoint = Endpoint::parse("https://a.test:b%2F@c@hooks.test/x@y").expect("valid");

        assert_eq!(endpoint.address, "https://hooks.test/x@y");
        assert_eq!(endpoint.masked, "https://a.test:****@hooks.test/x@y");
        assert_eq!(endpoint.authorization.as_deref(), Some("Basic YS50ZXN0OmIvQGM="));
    }

    #[test]
    fn at_sign_in_the_path_is_not_a_login() {
        assert!(Endpoint::parse("https://hooks.test/a:b@c").expect("valid").authorization.is_none());
    }

    #[test]
    fn incomplete_or_unencoded_login_is_rejected() {
        for login in ["token", "token:", "a:b c", ""] {
            assert!(Endpoint::parse(&format!("https://{login}@hooks.test/")).is_err(), "{login}");
        }
    }
}
