//! The `[endpoint]` table of a node's configuration, which sets up the node's listeners of the cell endpoint.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{
    config::{check_connections_per_source, check_domains, default_connections_per_source},
    limits::ENDPOINT_DRAIN_SECONDS_MAX,
    proxies::{TrustedProxies, TrustedProxiesConfig},
};
use bulkhead_service::tls::TlsFiles;
use schemars::JsonSchema;
use serde::Deserialize;
use std::net::{IpAddr, SocketAddr};

/// Public listeners on which the node serves S3 clients directly. Requests for other cells are relayed to a router.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndpointConfig {
    /// Listen address for S3 requests over plain HTTP.
    pub listen: SocketAddr,
    /// IP address that clients use to reach this node. Defaults to the address of `listen`, or to the address of `s3`
    /// if `listen` is a wildcard address.
    pub advertise: Option<IpAddr>,
    /// Base domains for bucket websites (`bucket.<domain>`). Use the same list as on the routers.
    #[serde(default)]
    pub website_domains: Vec<String>,
    /// Maximum number of connections from one IP address, up to three quarters of the total.
    #[serde(default = "default_connections_per_source")]
    pub connections_per_source_max: usize,
    /// Admin addresses of the routers to relay to. If empty, the node gets them from the control plane.
    #[serde(default)]
    pub routers: Vec<SocketAddr>,
    /// Seconds for which a stopping node keeps serving after it has reported that it is not ready, so that DNS
    /// answers can expire.
    #[serde(default)]
    pub drain_seconds: u64,
    /// HTTPS listener for S3 clients.
    pub tls: Option<EndpointTls>,
    /// Proxies that are trusted to report the client's address.
    #[serde(default)]
    #[schemars(with = "TrustedProxiesConfig")]
    pub trusted_proxies: TrustedProxies,
}

/// TLS for the clients of a cell endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndpointTls {
    /// Listen address for S3 requests over HTTPS.
    pub listen: SocketAddr,
    /// Certificates and their keys. The node presents the first one that matches the requested host name, or the
    /// first in the list if none matches.
    #[serde(default)]
    pub certificates: Vec<TlsFiles>,
    /// Also serve the certificate that routers obtain for `s3_tls.acme.account_zone`. It is considered last.
    #[serde(default)]
    pub account_certificate: bool,
    /// Redirect plain HTTP requests to HTTPS, unless a trusted proxy reports that the client used TLS.
    #[serde(default)]
    pub redirect: bool,
    /// Offer HTTP/2 as well as HTTP/1.1.
    #[serde(default)]
    pub http2: bool,
}

impl EndpointConfig {
    /// Plain HTTP on `listen`, with all defaults.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            advertise: None,
            website_domains: Vec::new(),
            connections_per_source_max: default_connections_per_source(),
            routers: Vec::new(),
            drain_seconds: 0,
            tls: None,
            trusted_proxies: TrustedProxies::default(),
        }
    }

    /// Validates the settings. They must not conflict with the node's S3 `domains`, or with `used_addresses`, the
    /// addresses of its other listeners.
    ///
    /// # Errors
    /// Reports the first invalid setting.
    pub fn validate(&self, domains: &[String], used_addresses: &[(&str, SocketAddr)]) -> Result<(), String> {
        let mut used_addresses = used_addresses.to_vec();
        let tls = self.tls.as_ref().map(|tls| ("endpoint.tls.listen", tls.listen));
        for (name, address) in [("endpoint.listen", self.listen)].into_iter().chain(tls) {
            if let Some((other, _)) = used_addresses.iter().find(|(_, other)| addresses_conflict(address, *other)) {
                return Err(format!("{name} ({address}) and {other} must differ"));
            }
            used_addresses.push((name, address));
        }

        if self.tls.as_ref().is_some_and(|tls| tls.certificates.is_empty() && !tls.account_certificate) {
            return Err("endpoint.tls.certificates is empty; specify a certificate, or set account_certificate".into());
        }
        if let Some(address) = self.advertise.filter(IpAddr::is_unspecified) {
            return Err(format!("endpoint.advertise is {address}; specify an address that clients can reach"));
        }

        if self.drain_seconds > ENDPOINT_DRAIN_SECONDS_MAX {
            return Err(format!(
                "endpoint.drain_seconds is {}, but must be at most {ENDPOINT_DRAIN_SECONDS_MAX}",
                self.drain_seconds
            ));
        }

        check_domains("endpoint.website_domains", &self.website_domains, domains)?;
        check_connections_per_source(self.connections_per_source_max).map_err(|reason| format!("endpoint.{reason}"))
    }
}

fn addresses_conflict(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() != 0 && a.port() == b.port() && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_setting_is_reported() {
        let check = |extra_settings: &str| {
            let config: EndpointConfig =
                toml::from_str(&format!("listen = '0.0.0.0:9005'\n{extra_settings}")).expect("TOML");
            config.validate(&["s3.test".into()], &[("s3", ([10, 0, 0, 1], 9010).into())])
        };

        assert_eq!(check(""), Ok(()));
        for (line, reason) in [
            ("tls = { listen = '0.0.0.0:9010', certificates = [] }", "and s3 must differ"),
            ("tls = { listen = '10.0.0.1:9005', certificates = [] }", "and endpoint.listen must differ"),
            ("tls = { listen = '0.0.0.0:9006', certificates = [] }", "certificates is empty"),
            ("advertise = '::'", "endpoint.advertise"),
            ("drain_seconds = 3600", "at most"),
            ("website_domains = ['s3.test']", "in both"),
            ("connections_per_source_max = 0", "endpoint.connections_per_source_max"),
        ] {
            let error = check(line).expect_err(reason);
            assert!(error.contains(reason), "{error}");
        }
    }
}
