//! Signature version 2 in the query, with which some tools still sign URLs. It covers the method, the resource, every
//! `x-amz-` header and the expiry.

use crate::head::RequestHead;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_s3::call::is_subresource;
use hmac::{Hmac, KeyInit, Mac};
use http::Method;
use sha1::Sha1;

/// The query parameters that are part of the signed resource, in order.
const SIGNED_PARAMETERS: &[&str] = &[
    "accelerate",
    "account-usage",
    "acl",
    "analytics",
    "cors",
    "delete",
    "encryption",
    "inventory",
    "lifecycle",
    "location",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "partNumber",
    "policy",
    "publicAccessBlock",
    "replication",
    "requestPayment",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "restore",
    "tagging",
    "torrent",
    "undo-log",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
    "website",
];

/// Whether `signature` is valid for the request.
pub fn verify(secret: &str, head: &RequestHead, expires: &str, signature: &str) -> bool {
    // Reject a write if an unsigned query parameter selects the S3 operation. Otherwise the holder of a URL for one
    // kind of write could use it for a different one.
    let is_read = [Method::GET, Method::HEAD].contains(&head.method);
    if !is_read && head.query.iter().any(|(name, _)| is_subresource(name) && !SIGNED_PARAMETERS.contains(&name)) {
        return false;
    }

    let path = head.uri.path();
    // A trailing slash after a bucket name is not significant: boto signs `/bucket/` but requests `/bucket`.
    let trimmed_path = path.strip_suffix('/').unwrap_or(path);
    let without_slash = trimmed_path.to_owned();
    let with_slash = format!("{trimmed_path}/");
    let is_bucket_request = head.address.bucket.is_some() && head.address.key.is_none();
    let paths = if is_bucket_request { vec![without_slash, with_slash] } else { vec![path.to_owned()] };
    paths.iter().any(|path| verify_text(secret, &string_to_sign(head, path, expires), signature))
}

/// Whether `signature` is valid for `text`. Also used for the policy of a browser POST upload form.
pub fn verify_text(secret: &str, text: &str, signature: &str) -> bool {
    let mut mac = Hmac::<Sha1>::new_from_slice(secret.as_bytes()).expect("HMAC takes keys of any length");
    mac.update(text.as_bytes());
    BASE64.decode(signature).is_ok_and(|decoded| mac.verify_slice(&decoded).is_ok())
}

fn string_to_sign(head: &RequestHead, path: &str, expires: &str) -> String {
    let header =
        |name: &str| head.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    // A presigned URL may carry headers as query parameters. The `x-amz-` ones were already copied to the headers, but
    // `Content-MD5` and `Content-Type` were not.
    let header_or_parameter = |name: &str, parameter: &str| {
        header(name).or_else(|| head.query.get(parameter).map(str::to_owned)).unwrap_or_default()
    };

    let mut output = format!(
        "{}\n{}\n{}\n{expires}\n",
        head.method,
        header_or_parameter("content-md5", "Content-MD5"),
        header_or_parameter("content-type", "Content-Type")
    );

    let mut names: Vec<&str> =
        head.headers.keys().map(|name| name.as_str()).filter(|name| name.starts_with("x-amz-")).collect();
    names.sort_unstable();
    for name in names {
        let values = head.headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
        let values: Vec<String> = values.map(|value| value.trim().to_owned()).collect();
        output.push_str(&format!("{name}:{}\n", values.join(",")));
    }

    if let (true, Some(bucket)) = (head.bucket_is_in_host, &head.address.bucket) {
        output.push_str(&format!("/{bucket}"));
    }

    output.push_str(path);
    let mut separator = '?';
    for name in SIGNED_PARAMETERS {
        if let Some(value) = head.query.get(name) {
            output.push(separator);
            output.push_str(name);
            if !value.is_empty() {
                output.push_str(&format!("={value}"));
            }
            separator = '&';
        }
    }

    output
}
