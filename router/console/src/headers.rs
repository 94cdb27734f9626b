//! Response headers that restrict what a browser may do with content from the console's origin.

use bulkhead_router::console::Origin;
use http::{HeaderMap, HeaderName, HeaderValue, header};

/// The headers that are set on every response.
const SECURITY_HEADERS: [(&str, &str); 4] = [
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// The content security policy of all responses except the console's own files.
const DENY_ALL_POLICY: &str = "default-src 'none'; form-action 'none'; frame-ancestors 'none'; base-uri 'none'";

/// Response headers whose values a tenant can set and that change a browser's behaviour. They are forwarded with the
/// prefix `x-console-`, so that only the console's scripts read them.
const TENANT_CONTROLLED_HEADERS: [&str; 6] =
    ["content-type", "content-encoding", "content-disposition", "cache-control", "expires", "location"];

/// The content security policy of the console's own files.
pub fn asset_security_policy(s3_origin: &Origin) -> HeaderValue {
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' {s3_origin}; \
         media-src {s3_origin}; frame-src {s3_origin}; form-action 'self'; frame-ancestors 'none'; base-uri 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    );
    HeaderValue::try_from(policy).expect("an origin is visible ASCII")
}

/// Adds the headers that every response needs.
pub fn add_security_headers(headers: &mut HeaderMap) {
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(DENY_ALL_POLICY));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
}

/// Rewrites the headers of a response from S3 or the control plane so that a browser does not render, decode or cache
/// it, or follow a redirect in it.
pub fn sanitize_forwarded_response(original: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in original {
        if TENANT_CONTROLLED_HEADERS.contains(&name.as_str()) {
            let prefixed_name =
                HeaderName::try_from(format!("x-console-{name}")).expect("both parts are valid in a name");
            headers.append(prefixed_name, value.clone());
        } else if !name.as_str().starts_with("access-control-") {
            // A bucket's CORS rules must not apply to the console's origin.
            headers.append(name, value.clone());
        }
    }

    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(DENY_ALL_POLICY));
    headers
}

/// Copies the headers that are listed in `names`.
pub fn copy_by_name(headers: &HeaderMap, names: &[&str]) -> HeaderMap {
    let selected = headers.iter().filter(|(name, _)| names.contains(&name.as_str()));
    selected.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The value of a header, or an empty string if it is missing or not ASCII.
pub fn value_or_empty(headers: &HeaderMap, name: impl header::AsHeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
