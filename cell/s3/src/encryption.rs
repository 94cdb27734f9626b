//! Parses the server-side encryption headers of requests, and writes those of responses.

use super::{
    error::{Code, Error},
    head::RequestHead,
    reply::Reply,
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_cell_index::encryption::EncryptionContext;
use bulkhead_cell_limits::encryption::{ENCRYPTION_CONTEXT_BYTES_MAX, KEY_NAME_BYTES_MAX};
use bulkhead_cell_ops::data_keys::{
    ARN_CONTEXT_KEY, CustomerKey, EncryptionMethod, RequestedEncryption, ResponseEncryption,
};
use bulkhead_model::headers;
use bulkhead_s3::Call;
use http::{HeaderMap, HeaderValue};
use md5::{Digest as _, Md5};
use std::net::IpAddr;

/// The algorithm names of SSE-S3 (`AES256`) and SSE-KMS (`aws:kms`). Unlike other header values, they are
/// case-sensitive, because policy conditions compare the header exactly as it was sent.
pub const AES256: &str = "AES256";
pub const AWS_KMS: &str = "aws:kms";

const ALGORITHM_HEADER: &str = "x-amz-server-side-encryption";
const KEY_ID_HEADER: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const CONTEXT_HEADER: &str = "x-amz-server-side-encryption-context";
const BUCKET_KEY_HEADER: &str = "x-amz-server-side-encryption-bucket-key-enabled";
/// The headers of SSE-S3 and SSE-KMS. Calls that read an object reject them.
pub const WRITE_ONLY_SSE_HEADERS: [&str; 4] = [ALGORITHM_HEADER, KEY_ID_HEADER, CONTEXT_HEADER, BUCKET_KEY_HEADER];

/// The names of the headers that carry a customer-provided key (SSE-C).
pub struct CustomerKeyHeaderNames {
    pub algorithm: &'static str,
    pub key: &'static str,
    pub md5: &'static str,
}

pub const CUSTOMER_KEY_HEADERS: CustomerKeyHeaderNames = CustomerKeyHeaderNames {
    algorithm: "x-amz-server-side-encryption-customer-algorithm",
    key: "x-amz-server-side-encryption-customer-key",
    md5: "x-amz-server-side-encryption-customer-key-md5",
};
/// The SSE-C headers for the source of a copy.
pub const SOURCE_CUSTOMER_KEY_HEADERS: CustomerKeyHeaderNames = CustomerKeyHeaderNames {
    algorithm: "x-amz-copy-source-server-side-encryption-customer-algorithm",
    key: "x-amz-copy-source-server-side-encryption-customer-key",
    md5: "x-amz-copy-source-server-side-encryption-customer-key-md5",
};

const WRITE_CALLS: [Call; 7] = [
    Call::PutObject,
    Call::PostObject,
    Call::CopyObject,
    Call::CreateMultipartUpload,
    Call::UploadPart,
    Call::UploadPartCopy,
    Call::CompleteMultipartUpload,
];
const READ_CALLS: [Call; 4] = [Call::GetObject, Call::HeadObject, Call::GetObjectAttributes, Call::ListParts];

/// Rejects encryption headers that S3 does not define, or that a call on object data would ignore. Other calls are not
/// checked, because the headers have no effect there and some clients send them with every request.
///
/// # Errors
/// Fails with an S3 error that identifies the header.
pub fn check_header_names(call: Call, head: &RequestHead) -> Result<(), Error> {
    if !WRITE_CALLS.contains(&call) && !READ_CALLS.contains(&call) {
        return Ok(());
    }

    let names = head.headers.keys().map(|name| name.as_str());
    for name in
        names.filter(|name| name.starts_with(ALGORITHM_HEADER) || name.starts_with("x-amz-copy-source-server-side-"))
    {
        let is_accepted = if WRITE_ONLY_SSE_HEADERS.contains(&name) {
            WRITE_CALLS.contains(&call) || call == Call::ListParts
        } else if CUSTOMER_KEY_HEADERS.names().contains(&name) {
            true
        } else if SOURCE_CUSTOMER_KEY_HEADERS.names().contains(&name) {
            matches!(call, Call::CopyObject | Call::UploadPartCopy)
        } else {
            return Err(Error::new(Code::NotImplemented, format!("The header {name} is not implemented.")));
        };

        if !is_accepted {
            return Err(invalid_argument(format!("{name} header is not supported for this operation.")));
        }
    }

    Ok(())
}

/// Parses the encryption that a write requests.
///
/// # Errors
/// Fails if a header is malformed, or if two headers contradict each other.
pub fn parse_requested_encryption(head: &RequestHead) -> Result<RequestedEncryption, Error> {
    let algorithm = head.header_text(ALGORITHM_HEADER)?;
    let kms_key_id = head.header_text(KEY_ID_HEADER)?;
    let context = head.header_text(CONTEXT_HEADER)?;
    let method = match (algorithm, CUSTOMER_KEY_HEADERS.parse_key(head)?) {
        (Some(_), Some(_)) => {
            let message = "Server Side Encryption with Customer provided key is incompatible with the encryption \
                method specified";
            return Err(invalid_argument(message));
        }
        (Some(name), None) if is_kms(name)? => Some(EncryptionMethod::SseKms {
            key: kms_key_id.map(parse_kms_key_reference).transpose()?,
            context: context.map(parse_encryption_context).transpose()?.unwrap_or_default(),
        }),
        _ if kms_key_id.is_some() || context.is_some() => {
            let message = "Server Side Encryption with AWS KMS managed key requires HTTP header \
                x-amz-server-side-encryption : aws:kms";
            return Err(invalid_argument(message));
        }
        (Some(_), None) => Some(EncryptionMethod::SseS3),
        (None, customer_key) => customer_key.map(EncryptionMethod::SseC),
    };

    let uses_bucket_key =
        head.header_text(BUCKET_KEY_HEADER)?.map(|text| text.to_ascii_lowercase().parse()).transpose();
    Ok(RequestedEncryption {
        method,
        uses_bucket_key: uses_bucket_key
            .map_err(|_| invalid_argument(format!("{BUCKET_KEY_HEADER} must be true or false.")))?,
    })
}

/// Returns true for the SSE-KMS algorithm and false for the SSE-S3 algorithm.
///
/// # Errors
/// Fails for any other algorithm.
pub fn is_kms(algorithm: &str) -> Result<bool, Error> {
    match algorithm {
        AES256 => Ok(false),
        AWS_KMS => Ok(true),
        "aws:kms:dsse" => {
            Err(Error::new(Code::NotImplemented, "aws:kms:dsse is not implemented. Use AES256 or aws:kms."))
        }
        _ => Err(invalid_argument("The encryption method specified is not supported. Use AES256 or aws:kms.")),
    }
}

/// # Errors
/// Fails if `text` is too long for a key id, ARN or alias, or has invalid characters.
pub fn parse_kms_key_reference(text: &str) -> Result<String, Error> {
    if text.len() > KEY_NAME_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        let max = KEY_NAME_BYTES_MAX;
        return Err(invalid_argument(format!(
            "The KMS key must be a key ID, alias or ARN of at most {max} characters, without spaces."
        )));
    }
    Ok(text.to_owned())
}

/// # Errors
/// Fails if `text` is too long or is not a base64-encoded JSON object with string values.
pub fn parse_encryption_context(text: &str) -> Result<EncryptionContext, Error> {
    let json = BASE64.decode(text).ok().filter(|json| json.len() <= ENCRYPTION_CONTEXT_BYTES_MAX);
    let context: EncryptionContext = json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| {
        invalid_argument(format!(
            "The header '{CONTEXT_HEADER}' shall be Base64-encoded UTF-8 string holding JSON which represents a \
             string-string map, of at most {ENCRYPTION_CONTEXT_BYTES_MAX} bytes"
        ))
    })?;

    // S3 adds the object's ARN to the context under `ARN_CONTEXT_KEY`, and policies match context keys
    // case-insensitively. Reject other spellings of that key, so that a client cannot supply a value that a policy
    // would mistake for the ARN.
    if context.keys().any(|name| name != ARN_CONTEXT_KEY && name.eq_ignore_ascii_case(ARN_CONTEXT_KEY)) {
        return Err(invalid_argument(format!(
            "The header '{CONTEXT_HEADER}' must spell {ARN_CONTEXT_KEY} in lower case."
        )));
    }
    Ok(context)
}

impl CustomerKeyHeaderNames {
    fn names(&self) -> [&'static str; 3] {
        [self.algorithm, self.key, self.md5]
    }

    /// Returns the customer-provided key, if the request has one.
    ///
    /// # Errors
    /// Fails if a header is missing or invalid, or if the key was sent over a network without TLS.
    pub fn parse_key(&self, head: &RequestHead) -> Result<Option<CustomerKey>, Error> {
        let requirement_error = |requirement: &str| {
            invalid_argument(format!(
                "Requests specifying Server Side Encryption with Customer provided keys must {requirement}."
            ))
        };

        let (algorithm, key, md5) =
            match (head.header_text(self.algorithm)?, head.header_text(self.key)?, head.header_text(self.md5)?) {
                (None, None, None) => return Ok(None),
                (None, ..) => return Err(requirement_error("provide a valid encryption algorithm")),
                (_, None, _) => return Err(requirement_error("provide an appropriate secret key")),
                (.., None) => return Err(requirement_error("provide the client calculated MD5 of the secret key")),
                (Some(algorithm), Some(key), Some(md5)) => (algorithm, key, md5),
            };

        if algorithm != AES256 {
            return Err(Code::InvalidEncryptionAlgorithmError.into());
        }

        let key: Option<[u8; 32]> = BASE64.decode(key).ok().and_then(|key| key.try_into().ok());
        let key = key.ok_or_else(|| {
            invalid_argument("The secret key was invalid for the specified algorithm: it must be 32 bytes in base64.")
        })?;
        if BASE64.decode(md5).ok().is_none_or(|md5| md5[..] != Md5::digest(key)[..]) {
            return Err(invalid_argument(
                "The calculated MD5 hash of the key did not match the hash that was provided.",
            ));
        }

        if !is_secure(head)? {
            return Err(requirement_error("be made over a secure connection"));
        }
        Ok(Some(CustomerKey(key)))
    }
}

/// Whether the client connected to the router over TLS or from a loopback address.
fn is_secure(head: &RequestHead) -> Result<bool, Error> {
    let is_local = |client_ip: &str| client_ip.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
    Ok(head.headers.contains_key(headers::TLS_VERSION) || head.header_text(headers::CLIENT_IP)?.is_none_or(is_local))
}

/// Adds the headers that describe an object's encryption to the response to a write.
pub fn with_encryption_headers(
    mut reply: Reply,
    encryption: Option<&ResponseEncryption>,
    request_head: &RequestHead,
) -> Reply {
    insert_headers(&mut reply.headers, encryption, request_head);
    if let Some(ResponseEncryption::SseKms { context, .. }) = encryption
        && !context.is_empty()
    {
        let json = serde_json::to_vec(context).expect("a map of strings can be serialised");
        return reply.with_header(http::HeaderName::from_static(CONTEXT_HEADER), BASE64.encode(json));
    }
    reply
}

/// Inserts the headers that describe an object's encryption, except for the encryption context, which reads do not
/// return.
pub fn insert_headers(
    response_headers: &mut HeaderMap,
    encryption: Option<&ResponseEncryption>,
    request_head: &RequestHead,
) {
    let static_value = HeaderValue::from_static;
    match encryption {
        None => {}
        Some(ResponseEncryption::SseS3) => drop(response_headers.insert(ALGORITHM_HEADER, static_value(AES256))),
        Some(ResponseEncryption::SseKms { arn, uses_bucket_key, .. }) => {
            response_headers.insert(ALGORITHM_HEADER, static_value(AWS_KMS));
            response_headers
                .extend(HeaderValue::try_from(arn).map(|arn| (http::HeaderName::from_static(KEY_ID_HEADER), arn)));
            if *uses_bucket_key {
                response_headers.insert(BUCKET_KEY_HEADER, static_value("true"));
            }
        }
        Some(ResponseEncryption::SseC) => {
            response_headers.insert(CUSTOMER_KEY_HEADERS.algorithm, static_value(AES256));
            if let Some(md5) = request_head.headers.get(CUSTOMER_KEY_HEADERS.md5) {
                response_headers.insert(CUSTOMER_KEY_HEADERS.md5, md5.clone());
            }
        }
    }
}

fn invalid_argument(message: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Error::new(Code::InvalidArgument, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;

    #[test]
    fn algorithm_header_is_rejected_on_reads_and_ignored_on_deletes() {
        let request_head = test_head("GET", "/b/k", &[(ALGORITHM_HEADER, AES256)]);
        for (call, is_accepted) in [(Call::GetObject, false), (Call::HeadObject, false), (Call::DeleteObject, true)] {
            assert_eq!(check_header_names(call, &request_head).is_ok(), is_accepted, "{}", call.name());
        }
    }

    #[test]
    fn customer_key_requires_tls_or_loopback() {
        let key = BASE64.encode([1; 32]);
        let md5 = BASE64.encode(Md5::digest([1; 32]));
        for (client_ip, tls, is_accepted) in
            [("192.0.2.1", false, false), ("192.0.2.1", true, true), ("::1", false, true)]
        {
            let mut request_headers = vec![
                (CUSTOMER_KEY_HEADERS.algorithm, AES256),
                (CUSTOMER_KEY_HEADERS.key, &key),
                (CUSTOMER_KEY_HEADERS.md5, &md5),
            ];

            request_headers.extend(
                [(headers::CLIENT_IP, client_ip)].into_iter().chain(tls.then_some((headers::TLS_VERSION, "1.3"))),
            );
            let result = CUSTOMER_KEY_HEADERS.parse_key(&test_head("PUT", "/b/k", &request_headers));
            assert_eq!(result.as_ref().ok(), is_accepted.then_some(&Some(CustomerKey([1; 32]))), "{client_ip} {tls}");
            assert!(result.err().is_none_or(|error| error.message.contains("secure connection")));
        }
    }
}
