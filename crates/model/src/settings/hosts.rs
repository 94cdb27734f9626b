//! The hosts that a setting names, such as `token.example.org`, `k8s.example.org:6443` and `http://127.0.0.1:8080`.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
};

/// The most hosts that a setting may name.
pub const HOSTS_MAX: usize = 50;
/// The longest name in DNS.
const NAME_CHARACTERS_MAX: usize = 253;
const HTTPS: u16 = 443;
const HTTP: u16 = 80;

/// Hosts that the processes of a fleet may call. The default is none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hosts(Vec<Host>);

/// A host with its port, and whether it is called without TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    is_plain: bool,
    /// In lower case.
    name: String,
    port: u16,
}

impl Hosts {
    /// The word for an empty list.
    pub const NONE: &'static str = "none";

    /// Reads hosts separated by commas. `None` if one of them is none, or would be called without TLS over a network.
    pub fn parse(text: &str) -> Option<Self> {
        if text == Self::NONE {
            return Some(Self::default());
        }
        let read = |entry: &str| {
            let (host, is_plain) = match entry.strip_prefix("http://") {
                Some(host) => (host, true),
                None => (entry.strip_prefix("https://").unwrap_or(entry), false),
            };
            Host::read(host, is_plain).filter(|host| !is_plain || host.is_loopback())
        };
        let hosts: Vec<_> = text.split(',').map(read).collect::<Option<_>>()?;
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
    /// The host of a URL that begins with `https://` or `http://`. `None` if another program could read another host in it.
    pub fn of(url: &str) -> Option<Self> {
        let (is_plain, rest) = match url.strip_prefix("https://") {
            Some(rest) => (false, rest),
            None => (true, url.strip_prefix("http://")?),
        };
        Self::read(rest.split(['/', '?', '#']).next()?, is_plain)
    }

    fn read(text: &str, is_plain: bool) -> Option<Self> {
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !port.ends_with(']') => {
                (name, port.parse().ok().filter(|_| port.bytes().all(|byte| byte.is_ascii_digit()))?)
            }
            _ => (text, if is_plain { HTTP } else { HTTPS }),
        };
        let in_brackets = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
        let is_name =
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
        let is_host = is_name || in_brackets.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
        let name = name.to_ascii_lowercase();
        (is_host && name.len() <= NAME_CHARACTERS_MAX).then_some(Self { is_plain, name, port })
    }

    /// Whether calls to it stay on the machine.
    fn is_loopback(&self) -> bool {
        let address = self.name.trim_matches(['[', ']']).parse::<IpAddr>();
        self.name == "localhost" || address.is_ok_and(|address| address.is_loopback())
    }
}

/// As a setting names it.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { is_plain, name, port } = self;
        match (is_plain, *port) {
            (false, HTTPS) => f.write_str(name),
            (false, port) => write!(f, "{name}:{port}"),
            (true, HTTP) => write!(f, "http://{name}"),
            (true, port) => write!(f, "http://{name}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_hosts_alone_and_calls_without_tls_stay_on_the_machine() {
        for (text, is_list) in [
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
            assert_eq!(Hosts::parse(text).is_some(), is_list, "{text}");
        }
        assert_eq!(Hosts::parse(&vec!["a"; HOSTS_MAX + 1].join(",")), None);
    }

    #[test]
    fn a_url_is_at_a_host_only_if_nobody_can_read_another_one_in_it() {
        let hosts = Hosts::parse("token.example.org,k8s.example.org:6443,http://127.0.0.1:8080").expect("hosts");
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
            assert_eq!(Host::of(url).is_some_and(|host| hosts.contains(&host)), is_allowed, "{url}");
        }
    }
}
