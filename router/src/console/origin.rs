//! Parses and formats web origins (scheme, host and port) for the console.

use http::Uri;
use serde::Deserialize;
use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
};

/// A scheme, host and port. Its text form is safe to insert into a `Content-Security-Policy` header.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Origin {
    pub is_https: bool,
    host: String,
    pub port: u16,
}

impl Origin {
    /// `None` unless `authority` is a host name or IP address with an optional port.
    pub fn new(is_https: bool, authority: &str) -> Option<Self> {
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (authority, default_port(is_https)),
        };

        let is_host_name = |host: &str| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let host = match host.strip_prefix('[') {
            Some(rest) => format!("[{}]", rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?),
            None if !host.is_empty() && is_host_name(host) => host.to_ascii_lowercase(),
            None => return None,
        };

        Some(Self { is_https, host, port })
    }

    /// `None` unless `url` is an HTTP or HTTPS URL without a user name.
    pub fn from_url(url: &str) -> Option<Self> {
        let url: Uri = url.parse().ok()?;
        let scheme = url.scheme_str().filter(|scheme| ["http", "https"].contains(scheme))?;
        Self::new(scheme == "https", url.authority()?.as_str())
    }

    /// The same host with another scheme and port.
    #[must_use]
    pub fn with_scheme_and_port(&self, is_https: bool, port: u16) -> Self {
        Self { is_https, host: self.host.clone(), port }
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    /// `None` for the default port of the scheme.
    pub fn explicit_port(&self) -> Option<u16> {
        Some(self.port).filter(|port| *port != default_port(self.is_https))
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
        Self::from_url(&url)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_rejects_csp_injection_and_malformed_input() {
        for authority in ["", "*", "a; script-src *", "a b", "a,b", "user@a", "a:65536", "a:", "[::1", "[a;b]", "a/b"] {
            assert_eq!(Origin::new(true, authority), None, "{authority}");
        }
        for url in ["s3.test", "ftp://s3.test", "https://s3.test/path", "https://s3.test?a", "https://s3.test#a"] {
            assert!(Origin::try_from(url.to_owned()).is_err(), "{url}");
        }
    }
}
