//! Lists of allowed hosts in settings, such as `token.example.org`, `k8s.example.org:6443` and `http://127.0.0.1:8080`.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
};

/// The maximum number of hosts in a setting.
pub const HOSTS_MAX: usize = 50;
/// The maximum length of a DNS name.
const NAME_CHARACTERS_MAX: usize = 253;
const HTTPS_PORT: u16 = 443;
const HTTP_PORT: u16 = 80;

/// Hosts that the processes of a fleet may call. The default is none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostAllowlist(Vec<Host>);

/// A host with its port, and whether it is called without TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    is_plain_http: bool,
    /// The host name or IP address, in lower case.
    name: String,
    port: u16,
}

impl HostAllowlist {
    /// The keyword for an empty list.
    pub const EMPTY_KEYWORD: &'static str = "none";

    /// Parses a comma-separated list of hosts. Returns `None` if an entry is invalid, or uses plain HTTP and is not a
    /// loopback host.
    pub fn parse(text: &str) -> Option<Self> {
        if text == Self::EMPTY_KEYWORD {
            return Some(Self::default());
        }

        let parse_entry = |entry: &str| {
            let (host, is_plain_http) = match entry.strip_prefix("http://") {
                Some(host) => (host, true),
                None => (entry.strip_prefix("https://").unwrap_or(entry), false),
            };
            Host::parse_authority(host, is_plain_http).filter(|host| !is_plain_http || host.is_loopback())
        };

        let hosts: Vec<_> = text.split(',').map(parse_entry).collect::<Option<_>>()?;
        (hosts.len() <= HOSTS_MAX).then_some(Self(hosts))
    }

    /// Whether this is one of the hosts.
    pub fn contains(&self, host: &Host) -> bool {
        self.0.contains(host)
    }

    /// The hosts that are in both lists.
    #[must_use]
    pub fn intersection(mut self, other: &Self) -> Self {
        self.0.retain(|host| other.contains(host));
        self
    }
}

impl Host {
    /// Returns the host of a URL that begins with `https://` or `http://`. Returns `None` if the URL is ambiguous,
    /// meaning that another parser could extract a different host.
    pub fn from_url(url: &str) -> Option<Self> {
        let (is_plain_http, rest) = match url.strip_prefix("https://") {
            Some(rest) => (false, rest),
            None => (true, url.strip_prefix("http://")?),
        };
        Self::parse_authority(rest.split(['/', '?', '#']).next()?, is_plain_http)
    }

    fn parse_authority(text: &str, is_plain_http: bool) -> Option<Self> {
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !port.ends_with(']') => {
                (name, port.parse().ok().filter(|_| port.bytes().all(|byte| byte.is_ascii_digit()))?)
            }
            _ => (text, if is_plain_http { HTTP_PORT } else { HTTPS_PORT }),
        };

        let bracketed_address = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
        let is_dns_name_or_ipv4 =
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
        let is_valid_host =
            is_dns_name_or_ipv4 || bracketed_address.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
        let name = name.to_ascii_lowercase();
        (is_valid_host && name.len() <= NAME_CHARACTERS_MAX).then_some(Self { is_plain_http, name, port })
    }

    /// Whether this is `localhost` or a loopback address.
    fn is_loopback(&self) -> bool {
        let address = self.name.trim_matches(['[', ']']).parse::<IpAddr>();
        self.name == "localhost" || address.is_ok_and(|address| address.is_loopback())
    }
}

/// Formats the host as it is written in a setting.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { is_plain_http, name, port } = self;
        match (is_plain_http, *port) {
            (false, HTTPS_PORT) => f.write_str(name),
            (false, port) => write!(f, "{name}:{port}"),
            (true, HTTP_PORT) => write!(f, "http://{name}"),
            (true, port) => write!(f, "http://{name}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_accepts_only_hosts_and_plain_http_only_on_loopback() {
        for (text, is_valid) in [
            ("none", true),
            ("token.example.org", true),
            ("https://token.example.org,K8s.example.org:6443", true),
            ("http://127.0.0.1:8080,http://[::1]:8080,http://localhost", true),
            ("http://192.0.2.1", false),
            ("http://127.0.0.1.example.org", false),
            ("token.example.org/path", false),
            ("token.example.org,", false),
            ("*.example.org", false),
            ("", false),
        ] {
            assert_eq!(HostAllowlist::parse(text).is_some(), is_valid, "{text}");
        }

        assert_eq!(HostAllowlist::parse(&vec!["a"; HOSTS_MAX + 1].join(",")), None);
    }

    #[test]
    fn only_unambiguous_urls_of_listed_hosts_are_allowed() {
        let hosts =
            HostAllowlist::parse("token.example.org,k8s.example.org:6443,http://127.0.0.1:8080").expect("hosts");
        for (url, is_allowed) in [
            ("https://token.example.org/a/b", true),
            ("https://TOKEN.example.org:443", true),
            ("https://k8s.example.org:6443/openid/v1/jwks", true),
            ("http://127.0.0.1:8080/keys?a=b", true),
            ("http://token.example.org/", false),
            ("https://k8s.example.org/", false),
            ("https://127.0.0.1:8080/", false),
            ("https://other.example.org/https://token.example.org", false),
            ("https://token.example.org@other.example.org/", false),
            ("https://token.example.org\\@other.example.org/", false),
            ("https://token.example.org.other.example/", false),
            ("ftp://token.example.org/", false),
        ] {
            assert_eq!(Host::from_url(url).is_some_and(|host| hosts.contains(&host)), is_allowed, "{url}");
        }
    }
}
