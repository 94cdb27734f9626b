//! Parses the URL of an S3 backup target, in path style or virtual-hosted style.

use http::Uri;
use std::net::IpAddr;

pub const URL_SYNTAX_ERROR: &str =
    "the backup target must have the form https://HOST/BUCKET[/PREFIX] or https://BUCKET.HOST[/PREFIX]?style=virtual";

pub struct BucketLocation {
    /// Scheme and host.
    pub origin: String,
    /// `/BUCKET`, or empty if the bucket is part of the host name.
    pub bucket_path: String,
    /// The key prefix of the backup files. It is empty or ends with a slash.
    pub prefix: String,
}

impl BucketLocation {
    pub fn parse(url: &str) -> Option<Self> {
        let virtual_hosted_url = url.strip_suffix("?style=virtual");
        let uri: Uri =
            Some(virtual_hosted_url.unwrap_or(url)).filter(|url| !url.contains(['@', '?', '%']))?.parse().ok()?;
        let authority = uri.authority()?;
        let host_name = uri.host()?.trim_matches(['[', ']']);
        let address = host_name.parse::<IpAddr>().ok();
        let is_local = host_name == "localhost" || address.is_some_and(|ip| ip.is_loopback());
        let scheme = uri.scheme_str().filter(|scheme| *scheme == "https" || *scheme == "http" && is_local)?;
        let path = uri.path().trim_matches('/');

        let (bucket_path, prefix) = if virtual_hosted_url.is_some() || is_aws_virtual_host(host_name) {
            (address.is_none() && host_name.contains('.')).then_some((String::new(), path))?
        } else {
            let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
            (!bucket.is_empty()).then(|| (format!("/{bucket}"), prefix))?
        };

        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Some(Self { origin: format!("{scheme}://{authority}"), bucket_path, prefix })
    }
}

/// Whether the host is like `BUCKET.s3.REGION.amazonaws.com`. The names of VPC endpoints look similar, but contain no
/// bucket.
fn is_aws_virtual_host(host: &str) -> bool {
    let host_prefix = host.strip_suffix(".amazonaws.com").or_else(|| host.strip_suffix(".amazonaws.com.cn"));
    host_prefix.is_some_and(|host_prefix| {
        !host_prefix.ends_with(".vpce")
            && host_prefix.split('.').skip(1).any(|label| label == "s3" || label.starts_with("s3-"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_style_virtual_and_aws_urls_are_virtual_hosted() {
        for (url, expected) in [
            ("https://eu.s3.test/b/p/q/", Some(("/b", "p/q/"))),
            ("https://b.s3.test/p?style=virtual", Some(("", "p/"))),
            ("https://b.s3.test?style=virtual", Some(("", ""))),
            ("https://b.s3.eu-west-1.amazonaws.com/p", Some(("", "p/"))),
            ("https://s3.dualstack.eu-west-1.amazonaws.com/b", Some(("/b", ""))),
            ("https://bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com/b", Some(("/b", ""))),
            ("https://s3.test", None),
            ("https://s3.test/b?style=other", None),
            ("https://127.0.0.1/b?style=virtual", None),
            ("http://b.s3.test?style=virtual", None),
        ] {
            let location = BucketLocation::parse(url);
            assert_eq!(
                location.as_ref().map(|location| (&*location.bucket_path, &*location.prefix)),
                expected,
                "{url}"
            );
        }
    }
}
