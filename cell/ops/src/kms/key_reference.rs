//! The names by which requests refer to a KMS key: its id, an alias, or the ARN of either.

use super::KmsError;
use bulkhead_cell_index::encryption::NamedKeyId;
use bulkhead_cell_limits::named_keys::ALIAS_BYTES_MAX;
use bulkhead_model::AccountId;

const ALIAS_PREFIX: &str = "alias/";
/// Aliases with this prefix are reserved for managed keys.
const RESERVED_PREFIX: &str = "alias/aws/";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyReference<'n> {
    Id(NamedKeyId),
    /// Includes the `alias/` prefix.
    Alias(&'n str),
}

impl<'n> KeyReference<'n> {
    /// Parses the name of a key that must belong to `owner`.
    ///
    /// # Errors
    /// Fails with `NotFound` and the reason why `owner` cannot have such a key.
    pub fn parse(text: &'n str, region: &str, owner: AccountId) -> Result<Self, KmsError> {
        let invalid = |reason: String| KmsError::NotFound(format!("Invalid keyId '{text}': {reason}."));
        let malformed = || invalid("specify a key ID, a key ARN, alias/NAME or an alias ARN".into());
        let (path, id) =
            match text.strip_prefix("arn:aws:kms:").map(|rest| rest.splitn(3, ':').collect::<Vec<_>>()).as_deref() {
                None => (text, Some(text)),
                Some(&[_, account, _]) if account != owner.to_string() => {
                    return Err(invalid(format!(
                        "the key belongs to another account, and only keys of {owner} can be used here"
                    )));
                }
                Some(&[arn_region, ..]) if arn_region != region => {
                    return Err(invalid(format!("the key's region must be {region}")));
                }
                Some(&[_, _, path]) => (path, path.strip_prefix("key/")),
                Some(_) => return Err(malformed()),
            };

        if path.starts_with(ALIAS_PREFIX) {
            return Ok(Self::Alias(path));
        }
        id.and_then(|id| id.parse().ok()).map(Self::Id).ok_or_else(malformed)
    }
}

pub fn alias_arn(region: &str, account: AccountId, name: &str) -> String {
    format!("arn:aws:kms:{region}:{account}:{name}")
}

/// Checks the name of an alias that a client creates, changes or deletes.
///
/// # Errors
/// Fails with `InvalidAliasName` and a message that describes valid aliases.
pub fn check_alias(name: &str) -> Result<(), KmsError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/_-".contains(&byte);
    let is_valid = name.strip_prefix(ALIAS_PREFIX).is_some_and(|rest| !rest.is_empty() && rest.bytes().all(is_allowed));
    if is_valid && name.len() <= ALIAS_BYTES_MAX && !name.starts_with(RESERVED_PREFIX) {
        return Ok(());
    }

    Err(KmsError::InvalidAliasName(format!(
        "The alias '{name}' is not valid. It must begin with {ALIAS_PREFIX} but not with {RESERVED_PREFIX}, and \
         contain at most {ALIAS_BYTES_MAX} characters from A-Z, a-z, 0-9 and /_-"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_reference_is_id_alias_or_arn_of_same_account_and_region() {
        let owner = AccountId::new(AccountId::FIRST).expect("in range");
        let id = NamedKeyId([0xab; 16]);
        for (text, expected) in [
            (id.to_string(), KeyReference::Id(id)),
            (id.arn("r", owner), KeyReference::Id(id)),
            ("alias/a/b".into(), KeyReference::Alias("alias/a/b")),
            (alias_arn("r", owner, "alias/a"), KeyReference::Alias("alias/a")),
        ] {
            assert_eq!(KeyReference::parse(&text, "r", owner), Ok(expected), "{text}");
        }

        for (text, reason) in [
            (format!("arn:aws:kms:r:100000000001:key/{id}"), "another account"),
            (id.arn("other", owner), "region"),
            (format!("arn:aws:kms:r:{owner}:{id}"), "specify a key ID"),
            (format!("key/{id}"), "specify a key ID"),
            ("arn:aws:kms:r".into(), "specify a key ID"),
            (String::new(), "specify a key ID"),
        ] {
            let error = KeyReference::parse(&text, "r", owner).expect_err(&text);
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
