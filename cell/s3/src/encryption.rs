//! The headers of server-side encryption, in requests and in responses. Pure.

use super::{
    answer::Answer,
    error::{Code, Error},
    head::Head,
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::encryption::EncryptionContext;
use bulkhead_cell_limits::encryption::{CONTEXT_BYTES_MAX, KEY_NAME_BYTES_MAX};
use bulkhead_cell_ops::data_keys::{CONTEXT_ARN, CustomerKey, Method, RequestedEncryption, Shown};
use bulkhead_model::headers;
use bulkhead_s3::Call;
use http::{HeaderMap, HeaderValue};
use md5::{Digest as _, Md5};
use std::net::IpAddr;

/// The algorithms of SSE-S3 and SSE-KMS. Case counts, unlike elsewhere: policies compare the header as it was sent.
pub const AES256: &str = "AES256";
pub const KMS: &str = "aws:kms";

const ALGORITHM: &str = "x-amz-server-side-encryption";
const KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CONTEXT: &str = "x-amz-server-side-encryption-context";
const BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";
/// The headers of SSE-S3 and SSE-KMS, which reads do not take.
pub const OF_NEW_OBJECTS: [&str; 4] = [ALGORITHM, KEY_ID, CONTEXT, BUCKET_KEY];

/// The headers that bring a customer's key.
pub struct CustomerHeaders {
    pub algorithm: &'static str,
    pub key: &'static str,
    pub md5: &'static str,
}

pub const CUSTOMER: CustomerHeaders = CustomerHeaders {
    algorithm: "x-amz-server-side-encryption-customer-algorithm",
    key: "x-amz-server-side-encryption-customer-key",
    md5: "x-amz-server-side-encryption-customer-key-md5",
};
/// For the source of a copy.
pub const SOURCE_CUSTOMER: CustomerHeaders = CustomerHeaders {
    algorithm: "x-amz-copy-source-server-side-encryption-customer-algorithm",
    key: "x-amz-copy-source-server-side-encryption-customer-key",
    md5: "x-amz-copy-source-server-side-encryption-customer-key-md5",
};

const WRITES: [Call; 7] = [
    Call::PutObject,
    Call::PostObject,
    Call::CopyObject,
    Call::CreateMultipartUpload,
    Call::UploadPart,
    Call::UploadPartCopy,
    Call::CompleteMultipartUpload,
];
const READS: [Call; 4] = [Call::GetObject, Call::HeadObject, Call::GetObjectAttributes, Call::ListParts];

/// Refuses headers of encryption that S3 does not have, or that a call on an object's bytes would ignore. They change nothing for other calls, and some
/// clients send them with all.
///
/// # Errors
/// The S3 error that names the header.
pub fn check_names(call: Call, head: &Head) -> Result<(), Error> {
    if !WRITES.contains(&call) && !READS.contains(&call) {
        return Ok(());
    }
    let names = head.headers.keys().map(|name| name.as_str());
    for name in names.filter(|name| name.starts_with(ALGORITHM) || name.starts_with("x-amz-copy-source-server-side-")) {
        let is_taken = if OF_NEW_OBJECTS.contains(&name) {
            WRITES.contains(&call) || call == Call::ListParts
        } else if CUSTOMER.names().contains(&name) {
            true
        } else if SOURCE_CUSTOMER.names().contains(&name) {
            matches!(call, Call::CopyObject | Call::UploadPartCopy)
        } else {
            return Err(Error::new(Code::NotImplemented, format!("The header {name} is not implemented.")));
        };
        if !is_taken {
            return Err(invalid(format!("{name} header is not supported for this operation.")));
        }
    }
    Ok(())
}

/// What a write says about its encryption.
///
/// # Errors
/// When a header is malformed, or two contradict each other.
pub fn wanted(head: &Head) -> Result<RequestedEncryption, Error> {
    let algorithm = head.text(ALGORITHM)?;
    let key = head.text(KEY_ID)?;
    let context = head.text(CONTEXT)?;
    let method = match (algorithm, CUSTOMER.read(head)?) {
        (Some(_), Some(_)) => {
            let why = "Server Side Encryption with Customer provided key is incompatible with the encryption method specified";
            return Err(invalid(why));
        }
        (Some(name), None) if is_kms(name)? => Some(Method::Named {
            key: key.map(key_name).transpose()?,
            context: context.map(read_context).transpose()?.unwrap_or_default(),
        }),
        _ if key.is_some() || context.is_some() => {
            let why = "Server Side Encryption with AWS KMS managed key requires HTTP header x-amz-server-side-encryption : aws:kms";
            return Err(invalid(why));
        }
        (Some(_), None) => Some(Method::Account),
        (None, customer) => customer.map(Method::Customer),
    };
    let bucket_key = head.text(BUCKET_KEY)?.map(|text| text.to_ascii_lowercase().parse()).transpose();
    Ok(RequestedEncryption {
        method,
        bucket_key: bucket_key.map_err(|_| invalid(format!("{BUCKET_KEY} must be true or false.")))?,
    })
}

/// Whether an algorithm is that of SSE-KMS, and not that of SSE-S3.
///
/// # Errors
/// When it is neither.
pub fn is_kms(algorithm: &str) -> Result<bool, Error> {
    match algorithm {
        AES256 => Ok(false),
        KMS => Ok(true),
        "aws:kms:dsse" => {
            Err(Error::new(Code::NotImplemented, "aws:kms:dsse is not implemented. Use AES256 or aws:kms."))
        }
        _ => Err(invalid("The encryption method specified is not supported. Use AES256 or aws:kms.")),
    }
}

/// # Errors
/// When no key can have this id, ARN or alias.
pub fn key_name(text: &str) -> Result<String, Error> {
    if text.len() > KEY_NAME_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        let max = KEY_NAME_BYTES_MAX;
        return Err(invalid(format!(
            "The KMS key must be a key ID, alias or ARN of at most {max} characters, without spaces."
        )));
    }
    Ok(text.to_owned())
}

/// # Errors
/// When it is not a JSON object of texts in base64, or is too long.
pub fn read_context(text: &str) -> Result<EncryptionContext, Error> {
    let json = BASE64.decode(text).ok().filter(|json| json.len() <= CONTEXT_BYTES_MAX);
    let context: EncryptionContext = json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| {
        invalid(format!(
            "The header '{CONTEXT}' shall be Base64-encoded UTF-8 string holding JSON which represents a string-string \
             map, of at most {CONTEXT_BYTES_MAX} bytes"
        ))
    })?;
    // Policies find the names of a context in any case, so none may pass for the one that S3 adds.
    if context.keys().any(|name| name != CONTEXT_ARN && name.eq_ignore_ascii_case(CONTEXT_ARN)) {
        return Err(invalid(format!("The header '{CONTEXT}' must spell {CONTEXT_ARN} in lower case.")));
    }
    Ok(context)
}

impl CustomerHeaders {
    fn names(&self) -> [&'static str; 3] {
        [self.algorithm, self.key, self.md5]
    }

    /// The key, if the request has one.
    ///
    /// # Errors
    /// When a header is missing or wrong, or the key came over a network in the clear.
    pub fn read(&self, head: &Head) -> Result<Option<CustomerKey>, Error> {
        let must = |what: &str| {
            invalid(format!("Requests specifying Server Side Encryption with Customer provided keys must {what}."))
        };
        let (algorithm, key, md5) = match (head.text(self.algorithm)?, head.text(self.key)?, head.text(self.md5)?) {
            (None, None, None) => return Ok(None),
            (None, ..) => return Err(must("provide a valid encryption algorithm")),
            (_, None, _) => return Err(must("provide an appropriate secret key")),
            (.., None) => return Err(must("provide the client calculated MD5 of the secret key")),
            (Some(algorithm), Some(key), Some(md5)) => (algorithm, key, md5),
        };
        if algorithm != AES256 {
            return Err(Code::InvalidEncryptionAlgorithmError.into());
        }
        let key: Option<[u8; 32]> = BASE64.decode(key).ok().and_then(|key| key.try_into().ok());
        let key = key.ok_or_else(|| {
            invalid("The secret key was invalid for the specified algorithm: it must be 32 bytes in base64.")
        })?;
        if BASE64.decode(md5).ok().is_none_or(|md5| md5[..] != Md5::digest(key)[..]) {
            return Err(invalid("The calculated MD5 hash of the key did not match the hash that was provided."));
        }
        if !is_secure(head)? {
            return Err(must("be made over a secure connection"));
        }
        Ok(Some(CustomerKey(key)))
    }
}

/// Whether the request came over TLS, or from the router's own machine.
fn is_secure(head: &Head) -> Result<bool, Error> {
    let is_local = |client: &str| client.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
    Ok(head.headers.contains_key(headers::TLS) || head.text(headers::CLIENT)?.is_none_or(is_local))
}

/// States an object's encryption in the response to a write.
pub fn shown(mut answer: Answer, encryption: Option<&Shown>, request: &Head) -> Answer {
    put(&mut answer.headers, encryption, request);
    if let Some(Shown::Named { context, .. }) = encryption
        && !context.is_empty()
    {
        let json = serde_json::to_vec(context).expect("texts by texts");
        return answer.with(http::HeaderName::from_static(CONTEXT), BASE64.encode(json));
    }
    answer
}

/// The same for a read, which does not tell the context.
pub fn put(map: &mut HeaderMap, encryption: Option<&Shown>, request: &Head) {
    let fixed = HeaderValue::from_static;
    match encryption {
        None => {}
        Some(Shown::Account) => drop(map.insert(ALGORITHM, fixed(AES256))),
        Some(Shown::Named { arn, bucket_key, .. }) => {
            map.insert(ALGORITHM, fixed(KMS));
            map.extend(HeaderValue::try_from(arn).map(|arn| (http::HeaderName::from_static(KEY_ID), arn)));
            if *bucket_key {
                map.insert(BUCKET_KEY, fixed("true"));
            }
        }
        Some(Shown::Customer) => {
            map.insert(CUSTOMER.algorithm, fixed(AES256));
            if let Some(md5) = request.headers.get(CUSTOMER.md5) {
                map.insert(CUSTOMER.md5, md5.clone());
            }
        }
    }
}

fn invalid(message: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Error::new(Code::InvalidArgument, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::head;

    #[test]
    fn the_algorithm_is_refused_with_a_read_and_accepted_where_it_changes_nothing() {
        let sent = head("GET", "/b/k", &[(ALGORITHM, AES256)]);
        for (call, is_accepted) in [(Call::GetObject, false), (Call::HeadObject, false), (Call::DeleteObject, true)] {
            assert_eq!(check_names(call, &sent).is_ok(), is_accepted, "{}", call.name());
        }
    }

    #[test]
    fn a_customers_key_is_refused_if_it_has_crossed_a_network_in_the_clear() {
        let key = BASE64.encode([1; 32]);
        let md5 = BASE64.encode(Md5::digest([1; 32]));
        for (client, tls, is_taken) in [("192.0.2.1", false, false), ("192.0.2.1", true, true), ("::1", false, true)] {
            let mut sent = vec![(CUSTOMER.algorithm, AES256), (CUSTOMER.key, &key), (CUSTOMER.md5, &md5)];
            sent.extend([(headers::CLIENT, client)].into_iter().chain(tls.then_some((headers::TLS, "1.3"))));
            let read = CUSTOMER.read(&head("PUT", "/b/k", &sent));
            assert_eq!(read.as_ref().ok(), is_taken.then_some(&Some(CustomerKey([1; 32]))), "{client} {tls}");
            assert!(read.err().is_none_or(|error| error.message.contains("secure connection")));
        }
    }
}
