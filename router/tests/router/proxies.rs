//! Tests proxies in front of the router: which of them are trusted to report a client's address, on both listeners.

use crate::{
    support::{RouterFixture, any_port, connect_from, raw_request_head, send_raw, start_router_with},
    tls::{tls_handshake, write_certificate},
};
use bulkhead_model::headers;
use bulkhead_router::{RunningRouter, config::S3Tls, proxies::TrustedProxies};
use bulkhead_service::tls::TlsFiles;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;

const PROXY: [u8; 4] = [127, 0, 0, 2];
const UNTRUSTED_PEER: [u8; 4] = [127, 0, 0, 3];

struct Setup {
    fleet: RouterFixture,
    router: RunningRouter,
    tls_files: TlsFiles,
    _dir: TempDir,
}

impl Setup {
    async fn new(proxies_toml: &str, redirect: bool) -> Self {
        let fleet = RouterFixture::start(1).await;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let tls_files = write_certificate(dir.path());
        let tls =
            S3Tls { listen: any_port(), certificates: vec![tls_files.clone()], acme: None, redirect, http2: false };
        let proxies: TrustedProxies = toml::from_str(proxies_toml).expect("valid");
        let router = start_router_with(dir.path(), fleet.control_plane.address(), Some(tls), proxies).await;
        Self { fleet, router, tls_files, _dir: dir }
    }

    /// Connects from `source`, sends `preamble`, and then sends a request with or without TLS. Returns the response,
    /// and the client address and TLS version that the cell received.
    async fn request(
        &self,
        source: [u8; 4],
        use_tls: bool,
        preamble: &str,
        extra_headers: &str,
    ) -> (String, Option<(String, String)>) {
        let requests_before = self.fleet.received_requests().len();
        let request = raw_request_head("GET", "/bucket/k", &format!("Connection: close\r\n{extra_headers}"));
        let address = if use_tls {
            self.router.s3_tls_address().expect("the TLS listener is configured")
        } else {
            self.router.s3_address()
        };
        let mut stream = connect_from(source, address).await;

        let response = if use_tls {
            stream.write_all(preamble.as_bytes()).await.expect("connected");
            match tls_handshake(stream, &self.tls_files).await {
                Ok(mut stream) => send_raw(&mut stream, request.as_bytes(), "\r\n\r\n").await,
                Err(_) => String::new(),
            }
        } else {
            send_raw(&mut stream, format!("{preamble}{request}").as_bytes(), "\r\n\r\n").await
        };

        let client_info = self.fleet.received_requests().get(requests_before).map(|received| {
            let header_value = |name| received.header(name).unwrap_or("-").to_owned();
            (header_value(headers::CLIENT_IP), header_value(headers::TLS_VERSION))
        });
        (response, client_info)
    }

    /// Sends a request that must succeed. Returns the client address and TLS version that the cell received.
    async fn forwarded_client_info(
        &self,
        source: [u8; 4],
        use_tls: bool,
        preamble: &str,
        extra_headers: &str,
    ) -> (String, String) {
        let (response, client_info) = self.request(source, use_tls, preamble, extra_headers).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        client_info.expect("one request")
    }
}

fn pair(address: &str, tls: &str) -> (String, String) {
    (address.to_owned(), tls.to_owned())
}

#[tokio::test]
async fn x_forwarded_for_is_accepted_only_from_trusted_proxy() {
    let setup = Setup::new(r#"x_forwarded_for = ["127.0.0.2"]"#, false).await;
    let forwarded_headers = "X-Forwarded-For: 203.0.113.9, 192.0.2.1\r\nX-Forwarded-Proto: https\r\n";
    for tls in [false, true] {
        assert_eq!(setup.forwarded_client_info(PROXY, tls, "", forwarded_headers).await, pair("192.0.2.1", "unknown"));
        let connection_tls = if tls { "1.3" } else { "-" };
        assert_eq!(
            setup.forwarded_client_info(UNTRUSTED_PEER, tls, "", forwarded_headers).await,
            pair("127.0.0.3", connection_tls)
        );
    }
}

#[tokio::test]
async fn proxy_protocol_is_required_of_proxy_and_rejected_from_others() {
    let setup = Setup::new(r#"proxy_protocol = ["127.0.0.2"]"#, false).await;
    let header = "PROXY TCP4 192.0.2.1 198.51.100.1 56324 443\r\n";
    for tls in [false, true] {
        let connection_tls = if tls { "1.3" } else { "-" };
        assert_eq!(setup.forwarded_client_info(PROXY, tls, header, "").await, pair("192.0.2.1", connection_tls));
        assert_eq!(setup.forwarded_client_info(UNTRUSTED_PEER, tls, "", "").await, pair("127.0.0.3", connection_tls));
        assert_eq!(setup.request(PROXY, tls, "", "").await, (String::new(), None), "a proxy without a header");
        let (response, client_info) = setup.request(UNTRUSTED_PEER, tls, header, "").await;
        assert!(client_info.is_none() && (response.is_empty() || response.starts_with("HTTP/1.1 400")), "{response}");
    }
}

#[tokio::test]
async fn chained_proxy_is_accepted_only_if_also_trusted() {
    let setup = Setup::new("proxy_protocol = [\"127.0.0.2\"]\nx_forwarded_for = [\"192.0.2.1\"]", false).await;
    for (peer, client) in [("192.0.2.1", "203.0.113.9"), ("192.0.2.2", "192.0.2.2")] {
        let header = format!("PROXY TCP4 {peer} 198.51.100.1 56324 443\r\n");
        assert_eq!(
            setup.forwarded_client_info(PROXY, false, &header, "X-Forwarded-For: 203.0.113.9\r\n").await,
            pair(client, "-")
        );
    }
}

#[tokio::test]
async fn client_using_tls_to_its_proxy_is_not_redirected() {
    let setup = Setup::new(r#"x_forwarded_for = ["127.0.0.2"]"#, true).await;
    let forwarded_headers = |proto: &str| format!("X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Proto: {proto}\r\n");
    assert_eq!(
        setup.forwarded_client_info(PROXY, false, "", &forwarded_headers("https")).await,
        pair("192.0.2.1", "unknown")
    );

    for (source, proto) in [(PROXY, "http"), (UNTRUSTED_PEER, "https")] {
        let (response, client_info) = setup.request(source, false, "", &forwarded_headers(proto)).await;
        assert!(response.starts_with("HTTP/1.1 308") && client_info.is_none(), "{response}");
    }
}
