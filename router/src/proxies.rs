//! Proxies in front of the router, and whom they name as the client of a request.
//!
//! Only a trusted proxy is believed. Anybody can send the same headers: from others they have no meaning.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use bulkhead_model::Network;
use bulkhead_service::http::{Peer, TlsVersion};
use http::{HeaderMap, HeaderName, Request};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Load balancers and other proxies that are believed when they name a client. Addresses, or ranges such as 10.0.0.0/24.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Entries")]
pub struct TrustedProxies {
    /// Addresses or CIDR ranges of proxies that send `X-Forwarded-For` and `X-Forwarded-Proto`.
    pub x_forwarded_for: Arc<[Network]>,
    /// Addresses or CIDR ranges of proxies that use the PROXY protocol. Their connections are rejected if the header is missing.
    pub proxy_protocol: Arc<[Network]>,
}

/// The table as it is written.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Entries {
    /// Addresses or CIDR ranges of proxies that send `X-Forwarded-For` and `X-Forwarded-Proto`.
    #[serde(default)]
    x_forwarded_for: Vec<String>,
    /// Addresses or CIDR ranges of proxies that use the PROXY protocol. Their connections are rejected if the header is missing.
    #[serde(default)]
    proxy_protocol: Vec<String>,
}

impl TryFrom<Entries> for TrustedProxies {
    type Error = String;

    fn try_from(entries: Entries) -> Result<Self, String> {
        Ok(Self {
            x_forwarded_for: networks("x_forwarded_for", &entries.x_forwarded_for)?,
            proxy_protocol: networks("proxy_protocol", &entries.proxy_protocol)?,
        })
    }
}

fn networks(field: &str, entries: &[String]) -> Result<Arc<[Network]>, String> {
    let network = |entry: &String| {
        // A wider range is hardly the operator's own, and everybody in it could claim any address.
        Network::parse(entry).filter(|network| !network.is_broad()).ok_or_else(|| {
            format!(
                "trusted_proxies.{field} contains {entry:?}, but each entry must be an IP address or a range \
                 such as 10.0.0.0/24, no wider than /8 (/32 for IPv6)"
            )
        })
    };
    entries.iter().map(network).collect()
}

impl TrustedProxies {
    /// Gives a request from a trusted proxy the address and the TLS version of the client that the proxy names. The port remains that of the
    /// connection, so that the clients of one connection are told apart, and the connections of one client too.
    pub fn name_client<B>(&self, mut request: Request<B>) -> Request<B> {
        let Some(Peer(peer)) = request.extensions().get().copied().filter(|Peer(peer)| self.forwards(peer.ip())) else {
            return request;
        };
        let client = self.client(peer.ip(), request.headers());
        if let Some(client) = client {
            request.extensions_mut().insert(Peer(SocketAddr::new(client, peer.port())));
        }
        match uses_tls(request.headers()) {
            Some(true) => drop(request.extensions_mut().insert(TlsVersion::UNKNOWN)),
            // The TLS of the connection is the proxy's. It says nothing about the client.
            None if client.is_none() => {}
            Some(false) | None => drop(request.extensions_mut().remove::<TlsVersion>()),
        }
        request
    }

    fn forwards(&self, address: IpAddr) -> bool {
        self.x_forwarded_for.iter().any(|proxy| proxy.contains(address))
    }

    /// The rightmost address in `X-Forwarded-For` that is no trusted proxy: each proxy adds its peer at the right, and what is left of the client
    /// was sent by the client. `None` without the header.
    fn client(&self, proxy: IpAddr, headers: &HeaderMap) -> Option<IpAddr> {
        let mut client = None;
        for value in headers.get_all(FORWARDED_FOR).iter().rev() {
            for entry in value.as_bytes().rsplit(|byte| *byte == b',') {
                // If a proxy names no address, its own is the last that is known.
                let Some(address) = address(entry) else { return client.or(Some(proxy)) };
                client = Some(address);
                if !self.forwards(address) {
                    return client;
                }
            }
        }
        client
    }
}

/// Reads an address, which some proxies send with a port.
fn address(entry: &[u8]) -> Option<IpAddr> {
    let entry = std::str::from_utf8(entry).ok()?.trim();
    let address = entry.parse().ok().or_else(|| entry.parse::<SocketAddr>().ok().map(|address| address.ip()));
    address.or_else(|| entry.strip_prefix('[')?.strip_suffix(']')?.parse().ok())
}

/// Whether the client speaks TLS, as the last proxy says: what stands left of its word may be the client's.
fn uses_tls(headers: &HeaderMap) -> Option<bool> {
    let last = headers.get_all(FORWARDED_PROTO).iter().next_back()?.as_bytes().rsplit(|byte| *byte == b',').next()?;
    Some(last.trim_ascii().eq_ignore_ascii_case(b"https"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;
    use proptest::prelude::*;

    fn proxies() -> TrustedProxies {
        toml::from_str(r#"x_forwarded_for = ["10.0.0.0/24", "2001:db8::7"]"#).expect("valid")
    }

    /// The client of a request from `peer` over TLS 1.3 with these headers, and its TLS version.
    fn named(peer: &str, headers: &[(HeaderName, &[u8])]) -> (String, Option<&'static str>) {
        let mut request = Request::new(());
        request.extensions_mut().insert(Peer(SocketAddr::new(peer.parse().expect("an address"), 4711)));
        request.extensions_mut().insert(TlsVersion("1.3"));
        for (name, value) in headers {
            request.headers_mut().append(name, HeaderValue::from_bytes(value).expect("a value"));
        }
        let request = proxies().name_client(request);
        let Peer(client) = request.extensions().get().expect("it stays");
        assert_eq!(client.port(), 4711);
        (client.ip().to_string(), request.extensions().get().map(|TlsVersion(version)| *version))
    }

    #[test]
    fn the_client_is_the_rightmost_address_that_is_no_trusted_proxy() {
        for (peer, values, client) in [
            ("10.0.0.1", &["192.0.2.1"][..], "192.0.2.1"),
            ("10.0.0.1", &["198.51.100.9, 192.0.2.1"], "192.0.2.1"),
            ("10.0.0.1", &["198.51.100.9,192.0.2.1 , 10.0.0.2,2001:db8::7"], "192.0.2.1"),
            ("10.0.0.1", &["198.51.100.9", "192.0.2.1", "10.0.0.2"], "192.0.2.1"),
            ("10.0.0.1", &["192.0.2.1:5000"], "192.0.2.1"),
            ("10.0.0.1", &["[2001:db8::1]:5000"], "2001:db8::1"),
            ("10.0.0.1", &["[2001:db8::1]"], "2001:db8::1"),
            ("::ffff:10.0.0.1", &["192.0.2.1"], "192.0.2.1"),
            // All of them are proxies: the first has sent the request itself.
            ("10.0.0.1", &["10.0.0.3, 10.0.0.2"], "10.0.0.3"),
            ("10.0.0.1", &["192.0.2.1, unknown"], "10.0.0.1"),
            ("10.0.0.1", &["192.0.2.1, , 10.0.0.2"], "10.0.0.2"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("10.0.1.1", &["192.0.2.1"], "10.0.1.1"),
        ] {
            let headers: Vec<_> = values.iter().map(|value| (FORWARDED_FOR, value.as_bytes())).collect();
            assert_eq!(named(peer, &headers).0, client, "{peer} {values:?}");
        }
    }

    #[test]
    fn tls_is_what_the_last_trusted_proxy_says() {
        let client = (FORWARDED_FOR, &b"192.0.2.1"[..]);
        let proto = |value: &'static str| (FORWARDED_PROTO, value.as_bytes());
        for (peer, headers, tls) in [
            ("10.0.0.1", vec![client.clone(), proto("https")], Some("unknown")),
            ("10.0.0.1", vec![client.clone(), proto("HTTPS")], Some("unknown")),
            ("10.0.0.1", vec![client.clone(), proto("http")], None),
            ("10.0.0.1", vec![client.clone(), proto("https, http")], None),
            ("10.0.0.1", vec![client.clone(), proto("https"), proto("http")], None),
            ("10.0.0.1", vec![client.clone()], None),
            // The proxy's own request.
            ("10.0.0.1", vec![], Some("1.3")),
            ("10.0.1.1", vec![client, proto("http")], Some("1.3")),
        ] {
            assert_eq!(named(peer, &headers).1, tls, "{peer} {headers:?}");
        }
    }

    #[test]
    fn an_entry_that_is_no_address_or_trusts_half_the_world_is_refused_by_name() {
        let check = |text: &str| toml::from_str::<TrustedProxies>(text).map_err(|error| error.to_string());
        assert_eq!(check(""), Ok(TrustedProxies::default()));
        assert!(check(r#"proxy_protocol = ["10.0.0.0/8", "::1", "2001:db8::/32"]"#).is_ok());
        for (field, entry) in [
            ("x_forwarded_for", "balancer.example.org"),
            ("x_forwarded_for", "10.0.0.0/33"),
            ("proxy_protocol", "0.0.0.0/0"),
            ("proxy_protocol", "10.0.0.0/7"),
        ] {
            let error = check(&format!("{field} = [\n  {entry:?}\n]")).expect_err(entry);
            let reason = format!(
                "trusted_proxies.{field} contains {entry:?}, but each entry must be an IP address or a range such as"
            );
            assert!(error.contains(&reason), "{error}");
        }
        assert!(check("forwarded = []").is_err_and(|error| error.contains("unknown field `forwarded`")));
    }

    proptest! {
        #[test]
        fn no_header_of_a_proxy_makes_it_panic(
            values in proptest::collection::vec("[ -~]{0,20}|(10\\.0\\.0\\.[0-9],? ?){1,5}|\\[?[0-9a-f:.]{1,9}\\]?(:[0-9]{1,6})?", 0..4),
            proto in "[ -~]{0,9}",
        ) {
            let mut headers: Vec<_> = values.iter().map(|value| (FORWARDED_FOR, value.as_bytes())).collect();
            headers.push((FORWARDED_PROTO, proto.as_bytes()));
            named("10.0.0.1", &headers);
        }
    }
}
