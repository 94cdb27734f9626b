//! Opens TCP connections, either directly or through the proxy that `HTTPS_PROXY` and `NO_PROXY` select.
//!
//! Only HTTPS uses the proxy, in a `CONNECT` tunnel, so the proxy never sees a request. Loopback addresses and the
//! cloud's instance metadata service are always reached directly.

use super::{
    error::format_with_causes,
    resolver::{Resolver, is_local_address},
    tcp::DirectConnector,
};
use futures::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use http::{Uri, uri::Scheme};
use hyper_util::{
    client::{
        legacy::connect::proxy::Tunnel,
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioIo,
};
use std::{
    error::Error,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::net::TcpStream;

/// The error for an invalid `HTTPS_PROXY`. It omits the variable's value, which may contain a password.
const INVALID_PROXY_MESSAGE: &str =
    "HTTPS_PROXY must have the form http://[USER:PASSWORD@]HOST:PORT, with a percent-encoded user and password";

pub(super) struct Proxy {
    /// `None` if the URL is invalid. Connections that need the proxy then fail instead of bypassing it.
    proxy_server: Option<Intercept>,
    /// Matches the destinations that `NO_PROXY` does not exempt.
    proxied_destinations: Matcher,
}

impl Proxy {
    pub(super) fn from_environment() -> Option<Self> {
        let first_nonempty_var = |names: [&str; 2]| {
            let value = names.into_iter().filter_map(std::env::var_os).find(|value| !value.is_empty());
            value.unwrap_or_default().to_string_lossy().into_owned()
        };
        Self::new(
            first_nonempty_var(["HTTPS_PROXY", "https_proxy"]).trim(),
            &first_nonempty_var(["NO_PROXY", "no_proxy"]),
        )
    }

    fn new(url: &str, no_proxy: &str) -> Option<Self> {
        if url.is_empty() || no_proxy.split(',').any(|entry| entry.trim() == "*") {
            return None;
        }

        // The matcher does not support `*.example.org`, so that is rewritten to `.example.org`.
        let proxied_destinations =
            Matcher::builder().https("proxy.invalid").no(no_proxy.replace("*.", ".")).build_lossy();
        let proxy_server =
            Matcher::builder().https(url).build_lossy().intercept(&Uri::from_static("https://any.invalid"));
        // Check that the parsed host is the last part of the URL. With an unencoded `@` or `/` in the password, a part
        // of the password would be mistaken for the host.
        let address = url.rsplit(['@', '/']).find(|part| !part.is_empty());
        let proxy_server = proxy_server.filter(|proxy_server| {
            proxy_server.uri().scheme() == Some(&Scheme::HTTP)
                && proxy_server.uri().authority().map(|authority| authority.as_str()) == address
        });
        Some(Self { proxy_server, proxied_destinations })
    }

    fn applies_to(&self, uri: &Uri) -> bool {
        !uri.host().is_some_and(is_local_host) && self.proxied_destinations.intercept(uri).is_some()
    }
}

/// Returns whether the host would refer to a different machine if the proxy resolved it: loopback, link-local
/// addresses, and the IPv6 range of EC2's metadata services.
fn is_local_host(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse() {
        Ok(address) => is_local_address(address),
        Err(_) => {
            host.trim_end_matches('.').rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("localhost"))
        }
    }
}

/// The TCP connector that sits below TLS. It connects either directly or through a proxy tunnel.
#[derive(Clone)]
pub struct TcpConnector {
    pub(super) direct: DirectConnector,
    pub(super) proxy: Option<Arc<Proxy>>,
}

impl tower::Service<Uri> for TcpConnector {
    type Response = TokioIo<TcpStream>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.direct.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Some(proxy) = self.proxy.as_ref().filter(|proxy| proxy.applies_to(&uri)) else {
            return self.direct.call(uri).err_into().boxed();
        };
        let Some(proxy_server) = &proxy.proxy_server else {
            return std::future::ready(Err(INVALID_PROXY_MESSAGE.into())).boxed();
        };
        let address = proxy_server.uri().clone();
        let to_proxy = DirectConnector { resolver: Resolver::Unrestricted, ..self.direct };
        let mut tunnel = Tunnel::new(address.clone(), to_proxy);
        if let Some(authorization) = proxy_server.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }

        let format_error =
            move |reason: String| format!("the proxy {address} failed: {reason}; check HTTPS_PROXY and NO_PROXY");
        tunnel.call(uri).map_err(move |error| format_error(format_with_causes(&error)).into()).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether `url` would use the proxy. This only evaluates the rules, and opens no connection.
    fn is_proxied(no_proxy: &str, url: &str) -> bool {
        Proxy::new("proxy.test:3128", no_proxy).is_some_and(|proxy| proxy.applies_to(&url.parse().expect("a URL")))
    }

    #[test]
    fn plain_http_and_local_addresses_never_use_the_proxy() {
        assert!(!is_proxied("", "http://s3.test"));
        for host in
            ["localhost", "b.LOCALHOST.", "127.1.2.3", "[::1]", "[::ffff:127.0.0.1]", "169.254.0.1", "[fd00:ec2::1]"]
        {
            assert!(!is_proxied("", &format!("https://{host}:9000")), "{host}");
        }
        assert!(is_proxied("", "https://localhost.test"));
    }

    #[test]
    fn no_proxy_exempts_domains_and_networks() {
        for no_proxy in ["*", "other.test, corp.test", ".corp.test", "*.corp.test"] {
            assert!(!is_proxied(no_proxy, "https://vault.corp.test:8200"), "{no_proxy}");
        }
        for no_proxy in ["*", "192.0.2.7", "192.0.2.0/24"] {
            assert!(!is_proxied(no_proxy, "https://192.0.2.7"), "{no_proxy}");
        }
        assert!(is_proxied("corp.test,192.0.2.0/24", "https://othercorp.test"));
    }

    #[test]
    fn invalid_proxy_is_neither_used_nor_bypassed() {
        let is_usable = |url| Proxy::new(url, "").expect("a proxy is configured").proxy_server.is_some();
        for url in
            ["socks5://p.test:1", "https://p.test", "http://", "a b", "http://u:p@ss@p.test", "http://u:1/2@p.test"]
        {
            assert!(!is_usable(url), "{url}");
        }

        for url in ["p.test:3128", "http://p.test/", "http://u:p%40ss@[::1]:3128"] {
            assert!(is_usable(url), "{url}");
        }
    }
}
