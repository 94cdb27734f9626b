//! Signature version 2 in the query, with which some tools still sign URLs. It covers the method, the resource, every `x-amz-` header and the expiry.

use crate::head::Head;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_s3::call::selects;
use hmac::{Hmac, KeyInit, Mac};
use http::Method;
use sha1::Sha1;

/// The query parameters that are part of the signed resource, in order.
const SIGNED: &[&str] = &[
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

/// Whether a request has this signature.
pub fn verify(secret: &str, head: &Head, expires: &str, signature: &str) -> bool {
    // Otherwise whoever has the URL of a write could make another one of it.
    let reads = [Method::GET, Method::HEAD].contains(&head.method);
    if !reads && head.query.iter().any(|(name, _)| selects(name) && !SIGNED.contains(&name)) {
        return false;
    }
    let path = head.uri.path();
    // The slash behind a bucket means nothing: boto signs `/bucket/` and asks for `/bucket`.
    let bucket = path.strip_suffix('/').unwrap_or(path);
    let without = bucket.to_owned();
    let with = format!("{bucket}/");
    let is_bucket = head.address.bucket.is_some() && head.address.key.is_none();
    let paths = if is_bucket { vec![without, with] } else { vec![path.to_owned()] };
    paths.iter().any(|path| signs(secret, &text(head, path, expires), signature))
}

/// Whether `signature` covers `text`, as that of a form's policy does.
pub fn signs(secret: &str, text: &str, signature: &str) -> bool {
    let mut mac = Hmac::<Sha1>::new_from_slice(secret.as_bytes()).expect("HMAC takes keys of any length");
    mac.update(text.as_bytes());
    BASE64.decode(signature).is_ok_and(|stated| mac.verify_slice(&stated).is_ok())
}

fn text(head: &Head, path: &str, expires: &str) -> String {
    let header =
        |name: &str| head.headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    // Headers may be in the query. Those that begin with `x-amz-` were already added to the headers.
    let stated = |name: &str, parameter: &str| {
        header(name).or_else(|| head.query.get(parameter).map(str::to_owned)).unwrap_or_default()
    };
    let mut text = format!(
        "{}\n{}\n{}\n{expires}\n",
        head.method,
        stated("content-md5", "Content-MD5"),
        stated("content-type", "Content-Type")
    );
    let mut names: Vec<&str> =
        head.headers.keys().map(|name| name.as_str()).filter(|name| name.starts_with("x-amz-")).collect();
    names.sort_unstable();
    for name in names {
        let values = head.headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
        let values: Vec<String> = values.map(|value| value.trim().to_owned()).collect();
        text.push_str(&format!("{name}:{}\n", values.join(",")));
    }
    if let (true, Some(bucket)) = (head.bucket_is_in_host, &head.address.bucket) {
        text.push_str(&format!("/{bucket}"));
    }
    text.push_str(path);
    let mut between = '?';
    for name in SIGNED {
        if let Some(value) = head.query.get(name) {
            text.push(between);
            text.push_str(name);
            if !value.is_empty() {
                text.push_str(&format!("={value}"));
            }
            between = '&';
        }
    }
    text
}
