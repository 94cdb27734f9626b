//! Parses the bucket and the key from a request's host and path.

use percent_encoding::percent_decode_str;

const ACCOUNT_ID_DIGITS: usize = 12;

/// The bucket and key of a request. The bucket is in the host name (virtual-hosted style) or first in the path (path
/// style).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketAndKey {
    /// `None` for calls that address the account, such as ListBuckets.
    pub bucket: Option<String>,
    pub key: Option<String>,
}

/// The path is not UTF-8 once it is decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidBucketOrKey;

impl BucketAndKey {
    /// Parses `path` as it was sent, percent-encoded. `host_bucket` is the bucket in the host name, if there is one.
    ///
    /// # Errors
    /// Returns [`InvalidBucketOrKey`] if the decoded path is not UTF-8.
    pub fn parse(host_bucket: Option<&str>, path: &str) -> Result<Self, InvalidBucketOrKey> {
        let decode = |text: &str| match percent_decode_str(text).decode_utf8() {
            Ok(text) => Ok(Some(text.into_owned()).filter(|text| !text.is_empty())),
            Err(_) => Err(InvalidBucketOrKey),
        };

        let path = path.strip_prefix('/').unwrap_or(path);
        if let Some(bucket) = host_bucket {
            return Ok(Self { bucket: Some(bucket.to_ascii_lowercase()), key: decode(path)? });
        }

        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        Ok(Self { bucket: decode(bucket)?, key: decode(key)? })
    }
}

/// Returns the bucket if `host`, which must not include a port, has the form `bucket.domain` for one of `domains`.
pub fn bucket_in_host<'h>(host: &'h str, domains: &[String]) -> Option<&'h str> {
    domains.iter().find_map(|domain| {
        let (bucket, rest) = host.split_at_checked(host.len().checked_sub(domain.len() + 1)?)?;
        (rest.starts_with('.') && rest[1..].eq_ignore_ascii_case(domain) && !bucket.is_empty()).then_some(bucket)
    })
}

/// Returns the bucket in a host name at a cell endpoint: `bucket.domain` for one of `domains`, or else
/// `bucket.account.zone`, where `account` is an account ID and `zone` is the fleet's DNS zone.
///
/// The second form is recognised by the account ID alone. If recognising it required the zone to be configured, a
/// process without that setting would mistake the first part of the key for the bucket.
pub fn bucket_in_cell_endpoint_host<'h>(host: &'h str, domains: &[String]) -> Option<&'h str> {
    let is_configured_domain = || domains.iter().any(|domain| domain.eq_ignore_ascii_case(host));
    bucket_in_host(host, domains).or_else(|| labels_before_account_id(host).filter(|_| !is_configured_domain()))
}

/// Returns the DNS labels that precede the account ID. If several labels look like an account ID, the last one is
/// taken, because a bucket name may contain such a label but a DNS zone may not.
fn labels_before_account_id(host: &str) -> Option<&str> {
    let mut rest = host;
    while let Some((before, label)) = rest.rsplit_once('.') {
        if label.len() == ACCOUNT_ID_DIGITS && label.bytes().all(|byte| byte.is_ascii_digit()) {
            return (!before.is_empty()).then_some(before);
        }
        rest = before;
    }
    None
}

/// A `Host` header without its port.
pub fn without_port(host: &str) -> &str {
    let end_of_ipv6 = host.rfind(']').unwrap_or(0);
    host[end_of_ipv6..].find(':').map_or(host, |colon| &host[..end_of_ipv6 + colon])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_is_parsed_from_path_or_host() {
        let domains = ["localhost", "s3.example.com", "store.123456789012.corp"].map(String::from);
        for (host, path, bucket, key) in [
            ("localhost", "/", None, None),
            ("localhost:9000", "/photos", Some("photos"), None),
            ("localhost:9000", "/photos/", Some("photos"), None),
            ("localhost:9000", "/photos/a/b", Some("photos"), Some("a/b")),
            ("localhost:9000", "/photos//b", Some("photos"), Some("/b")),
            ("[::1]:9000", "/photos/a%20b+c", Some("photos"), Some("a b+c")),
            ("elsewhere.org", "/photos/a", Some("photos"), Some("a")),
            ("Photos.localhost:9000", "/a/b", Some("photos"), Some("a/b")),
            ("photos.localhost", "/", Some("photos"), None),
            ("my.photos.S3.Example.com", "/a", Some("my.photos"), Some("a")),
            ("xlocalhost", "/photos", Some("photos"), None),
            (".localhost", "/photos", Some("photos"), None),
            ("localhost", "/pho%74os/a", Some("photos"), Some("a")),
            ("localhost", "//a", None, Some("a")),
            ("123456789012.zone.org:9005", "/photos/a", Some("photos"), Some("a")),
            ("Photos.123456789012.zone.org:9005", "/a/b", Some("photos"), Some("a/b")),
            ("photos.123456789012.zone.org.", "/a/b", Some("photos"), Some("a/b")),
            ("my.210987654321.123456789012.zone.org", "/a", Some("my.210987654321"), Some("a")),
            ("my.123456789012.eu.s3.example.com", "/a", Some("my.123456789012.eu"), Some("a")),
            ("store.123456789012.corp", "/photos/a", Some("photos"), Some("a")),
            ("store.12345678901.corp", "/photos/a", Some("photos"), Some("a")),
        ] {
            let address =
                BucketAndKey::parse(bucket_in_cell_endpoint_host(without_port(host), &domains), path).expect("UTF-8");
            assert_eq!((address.bucket.as_deref(), address.key.as_deref()), (bucket, key), "{host} {path}");
        }

        assert_eq!(BucketAndKey::parse(None, "/photos/%ff"), Err(InvalidBucketOrKey));
    }
}
