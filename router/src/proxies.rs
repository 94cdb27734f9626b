//! Determines the client of a request that came through proxies in front of the router.
//!
//! Any client can send `X-Forwarded-For` and `X-Forwarded-Proto`, so these forwarding headers are ignored unless they
//! come from a trusted proxy.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use bulkhead_model::IpNetwork;
use bulkhead_service::http::{ClientAddress, TlsVersion};
use http::{HeaderMap, HeaderName, Request};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Load balancers and other proxies that are trusted to report a client's address. Entries are addresses, or ranges
/// such as 10.0.0.0/24.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "TrustedProxiesConfig")]
pub struct TrustedProxies {
    /// Addresses or CIDR ranges of proxies that send `X-Forwarded-For` and `X-Forwarded-Proto`.
    pub x_forwarded_for: Arc<[IpNetwork]>,
    /// Addresses or CIDR ranges of proxies that use the PROXY protocol. Their connections are rejected if the header is
    /// missing.
    pub proxy_protocol: Arc<[IpNetwork]>,
}

/// The `trusted_proxies` table of the configuration file.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Entries")]
pub struct TrustedProxiesConfig {
    /// Addresses or CIDR ranges of proxies that send `X-Forwarded-For` and `X-Forwarded-Proto`.
    #[serde(default)]
    x_forwarded_for: Vec<String>,
    /// Addresses or CIDR ranges of proxies that use the PROXY protocol. Their connections are rejected if the header is
    /// missing.
    #[serde(default)]
    proxy_protocol: Vec<String>,
}

impl TryFrom<TrustedProxiesConfig> for TrustedProxies {
    type Error = String;

    fn try_from(config: TrustedProxiesConfig) -> Result<Self, String> {
        Ok(Self {
            x_forwarded_for: parse_networks("x_forwarded_for", &config.x_forwarded_for)?,
            proxy_protocol: parse_networks("proxy_protocol", &config.proxy_protocol)?,
        })
    }
}

fn parse_networks(field: &str, entries: &[String]) -> Result<Arc<[IpNetwork]>, String> {
    let parse_entry = |entry: &String| {
        // Reject very broad ranges. Such a range is unlikely to belong to the operator, and any host in it could forge
        // the client address.
        IpNetwork::parse(entry).filter(|network| !network.is_considered_public()).ok_or_else(|| {
            format!(
                "trusted_proxies.{field} contains {entry:?}, but each entry must be an IP address or a range such as \
                 10.0.0.0/24, no wider than /8 (/32 for IPv6)"
            )
        })
    };

    entries.iter().map(parse_entry).collect()
}

impl TrustedProxies {
    /// If the request comes from a trusted proxy, replaces its client address and TLS version with those that the proxy
    /// reports. The port of the proxy's connection is kept, so that the address and port together identify both the
    /// client and the connection.
    pub fn set_client_address<B>(&self, mut request: Request<B>) -> Request<B> {
        let Some(ClientAddress(peer)) =
            request.extensions().get().copied().filter(|ClientAddress(peer)| self.is_trusted(peer.ip()))
        else {
            return request;
        };

        let client = self.forwarded_client(peer.ip(), request.headers());
        if let Some(client) = client {
            request.extensions_mut().insert(ClientAddress(SocketAddr::new(client, peer.port())));
        }

        match uses_tls(request.headers()) {
            Some(true) => drop(request.extensions_mut().insert(TlsVersion::UNKNOWN)),
            // Without forwarding headers, the request originates from the proxy itself, so the connection's TLS version
            // is kept. For a forwarded request it is removed below, because it describes the proxy's connection and not
            // the client's.
            None if client.is_none() => {}
            Some(false) | None => drop(request.extensions_mut().remove::<TlsVersion>()),
        }

        request
    }

    fn is_trusted(&self, address: IpAddr) -> bool {
        self.x_forwarded_for.iter().any(|proxy| proxy.contains(address))
    }

    /// Returns the rightmost address in `X-Forwarded-For` that is not a trusted proxy, or `None` without the header.
    /// Each proxy appends its peer, so any entries to the left of the client came from the client itself.
    fn forwarded_client(&self, proxy: IpAddr, headers: &HeaderMap) -> Option<IpAddr> {
        let mut client = None;
        for value in headers.get_all(FORWARDED_FOR).iter().rev() {
            for entry in value.as_bytes().rsplit(|byte| *byte == b',') {
                // If an entry is invalid, stop and use the address of the proxy that added it.
                let Some(address) = parse_address(entry) else { return client.or(Some(proxy)) };
                client = Some(address);
                if !self.is_trusted(address) {
                    return client;
                }
            }
        }

        client
    }
}

/// Reads an address, which some proxies send with a port.
fn parse_address(entry: &[u8]) -> Option<IpAddr> {
    let entry = std::str::from_utf8(entry).ok()?.trim();
    let address = entry.parse().ok().or_else(|| entry.parse::<SocketAddr>().ok().map(|address| address.ip()));
    address.or_else(|| entry.strip_prefix('[')?.strip_suffix(']')?.parse().ok())
}

/// Whether the client uses TLS, according to the last proxy. Earlier values in the header may come from the client.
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

    /// Returns the client address and TLS version that result for a request with these headers that arrives from `peer`
    /// over TLS 1.3.
    fn resolve_client(peer: &str, headers: &[(HeaderName, &[u8])]) -> (String, Option<&'static str>) {
        let mut request = Request::new(());
        request.extensions_mut().insert(ClientAddress(SocketAddr::new(peer.parse().expect("an address"), 4711)));
        request.extensions_mut().insert(TlsVersion("1.3"));
        for (name, value) in headers {
            request.headers_mut().append(name, HeaderValue::from_bytes(value).expect("a value"));
        }

        let request = proxies().set_client_address(request);
        let ClientAddress(client) = request.extensions().get().expect("the client address extension is kept");
        assert_eq!(client.port(), 4711);
        (client.ip().to_string(), request.extensions().get().map(|TlsVersion(version)| *version))
    }

    #[test]
    fn client_is_rightmost_untrusted_address() {
        for (peer, values, client) in [
            ("10.0.0.1", &["192.0.2.1"][..], "192.0.2.1"),
            ("10.0.0.1", &["198.51.100.9, 192.0.2.1"], "192.0.2.1"),
            ("10.0.0.1", &["198.51.100.9,192.0.2.1 , 10.0.0.2,2001:db8::7"], "192.0.2.1"),
            ("10.0.0.1", &["198.51.100.9", "192.0.2.1", "10.0.0.2"], "192.0.2.1"),
            ("10.0.0.1", &["192.0.2.1:5000"], "192.0.2.1"),
            ("10.0.0.1", &["[2001:db8::1]:5000"], "2001:db8::1"),
            ("10.0.0.1", &["[2001:db8::1]"], "2001:db8::1"),
            ("::ffff:10.0.0.1", &["192.0.2.1"], "192.0.2.1"),
            // All addresses are trusted proxies, so the leftmost one sent the request itself.
            ("10.0.0.1", &["10.0.0.3, 10.0.0.2"], "10.0.0.3"),
            ("10.0.0.1", &["192.0.2.1, unknown"], "10.0.0.1"),
            ("10.0.0.1", &["192.0.2.1, , 10.0.0.2"], "10.0.0.2"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("10.0.1.1", &["192.0.2.1"], "10.0.1.1"),
        ] {
            let headers: Vec<_> = values.iter().map(|value| (FORWARDED_FOR, value.as_bytes())).collect();
            assert_eq!(resolve_client(peer, &headers).0, client, "{peer} {values:?}");
        }
    }

    #[test]
    fn tls_status_comes_from_last_trusted_proxy() {
        let client = (FORWARDED_FOR, &b"192.0.2.1"[..]);
        let proto = |value: &'static str| (FORWARDED_PROTO, value.as_bytes());
        for (peer, headers, tls) in [
            ("10.0.0.1", vec![client.clone(), proto("https")], Some("unknown")),
            ("10.0.0.1", vec![client.clone(), proto("HTTPS")], Some("unknown")),
            ("10.0.0.1", vec![client.clone(), proto("http")], None),
            ("10.0.0.1", vec![client.clone(), proto("https, http")], None),
            ("10.0.0.1", vec![client.clone(), proto("https"), proto("http")], None),
            ("10.0.0.1", vec![client.clone()], None),
            // Without forwarding headers, the request is treated as the proxy's own.
            ("10.0.0.1", vec![], Some("1.3")),
            ("10.0.1.1", vec![client, proto("http")], Some("1.3")),
        ] {
            assert_eq!(resolve_client(peer, &headers).1, tls, "{peer} {headers:?}");
        }
    }

    #[test]
    fn error_names_invalid_or_too_broad_entry() {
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
        fn arbitrary_proxy_headers_cause_no_panic(
            values in proptest::collection::vec("[ -~]{0,20}|(10\\.0\\.0\\.[0-9],? \
                ?){1,5}|\\[?[0-9a-f:.]{1,9}\\]?(:[0-9]{1,6})?", 0..4),
            proto in "[ -~]{0,9}",
        ) {
            let mut headers: Vec<_> = values.iter().map(|value| (FORWARDED_FOR, value.as_bytes())).collect();
            headers.push((FORWARDED_PROTO, proto.as_bytes()));
            resolve_client("10.0.0.1", &headers);
        }
    }
}
