//! Web origins, and the rule that the console never shares its origin with tenants' objects.

use crate::{error::Failure, headers};
use bulkhead_service::http::TlsVersion;
use http::{Uri, header, request::Parts};
use serde::Deserialize;
use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
};

/// A scheme, host and port. The text form is safe to use in a content security policy.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Origin {
    pub is_https: bool,
    host: String,
    pub port: u16,
}

/// The ports on which the router serves S3 requests.
#[derive(Debug, Clone, Copy)]
pub struct S3Ports {
    /// `None` if the plain port only redirects.
    pub http: Option<u16>,
    pub https: Option<u16>,
}

impl Origin {
    fn new(is_https: bool, authority: &str) -> Option<Self> {
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (authority, default_port(is_https)),
        };
        let is_name = |host: &str| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let host = match host.strip_prefix('[') {
            Some(rest) => format!("[{}]", rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?),
            None if !host.is_empty() && is_name(host) => host.to_ascii_lowercase(),
            None => return None,
        };
        Some(Self { is_https, host, port })
    }

    /// `None` unless `url` is an HTTP or HTTPS URL without a user name.
    pub fn of_url(url: &str) -> Option<Self> {
        let url: Uri = url.parse().ok()?;
        let scheme = url.scheme_str().filter(|scheme| ["http", "https"].contains(scheme))?;
        Self::new(scheme == "https", url.authority()?.as_str())
    }

    /// The origin that the browser used to reach the console.
    pub fn of_request(head: &Parts) -> Result<Self, Failure> {
        Self::new(head.extensions.get::<TlsVersion>().is_some(), headers::text(&head.headers, header::HOST))
            .ok_or_else(|| Failure::invalid("the Host header must be a host name or IP address with an optional port"))
    }

    pub fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }

    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.ip().is_some_and(|address| address.is_loopback())
    }
}

impl TryFrom<String> for Origin {
    type Error = String;

    fn try_from(url: String) -> Result<Self, String> {
        let has_only_origin = url.trim_end_matches('/').matches(['/', '?', '#']).count() == 2;
        Self::of_url(&url)
            .filter(|_| has_only_origin)
            .ok_or_else(|| format!("{url:?} must be a URL without a path, such as https://s3.example.org"))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_https { "https" } else { "http" }, self.host)?;
        if self.port != default_port(self.is_https) {
            write!(f, ":{}", self.port)?;
        }
        Ok(())
    }
}

fn default_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}

/// The origin from which a browser at `console` loads objects.
///
/// This is checked for each request, because the configuration does not show the console's origin behind a proxy.
pub fn of_s3(console: &Origin, configured: Option<&Origin>, ports: S3Ports) -> Result<Origin, Failure> {
    let on_same_host = |is_https, port| Origin { is_https, host: console.host.clone(), port };
    let s3 = match (configured, ports.http, ports.https) {
        (Some(configured), _, _) => configured.clone(),
        (None, Some(port), _) if !console.is_https => on_same_host(false, port),
        (None, _, Some(port)) => on_same_host(true, port),
        (None, _, None) => {
            return Err(Failure::internal("the HTTPS address of S3 is unknown; set console.s3_url on the router"));
        }
    };
    // Browsers omit default ports, so this also detects a proxy that terminates TLS without reporting it.
    let explicit_port = |origin: &Origin| Some(origin.port).filter(|port| *port != default_port(origin.is_https));
    if s3.host == console.host && explicit_port(&s3) == explicit_port(console) {
        return Err(Failure::internal(format!(
            "the console and S3 must not share the origin {s3}, because uploaded pages could read users' credentials; \
             give the console its own host name or port, and check console.s3_url"
        )));
    }
    Ok(s3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(url: &str) -> Origin {
        Origin::try_from(url.to_owned()).expect(url)
    }

    #[test]
    fn text_that_could_change_a_policy_is_not_an_origin() {
        for authority in ["", "*", "a; script-src *", "a b", "a,b", "user@a", "a:65536", "a:", "[::1", "[a;b]", "a/b"] {
            assert_eq!(Origin::new(true, authority), None, "{authority}");
        }
        for url in ["s3.test", "ftp://s3.test", "https://s3.test/path", "https://s3.test?a", "https://s3.test#a"] {
            assert!(Origin::try_from(url.to_owned()).is_err(), "{url}");
        }
    }

    #[test]
    fn s3_has_the_scheme_of_the_console_and_never_its_origin() {
        let both = S3Ports { http: Some(9000), https: Some(443) };
        for (console, configured, ports, expected) in [
            ("http://[::1]:9009", None, both, Some("http://[::1]:9000")),
            ("https://A.test:9009", None, both, Some("https://a.test")),
            ("http://a.test:9009", None, S3Ports { http: None, ..both }, Some("https://a.test")),
            ("https://a.test", Some("https://s3.test/"), both, Some("https://s3.test")),
            ("https://a.test:9009", None, S3Ports { https: None, ..both }, None),
            ("https://a.test", None, both, None),
            ("https://a.test", Some("https://A.test:443"), both, None),
            ("http://a.test", Some("https://a.test"), both, None),
        ] {
            let found = of_s3(&origin(console), configured.map(origin).as_ref(), ports);
            assert_eq!(found.ok().map(|s3| s3.to_string()).as_deref(), expected, "{console} {configured:?}");
        }
    }
}
