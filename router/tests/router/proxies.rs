//! Tests which proxies in front of the router are trusted to report a client's address, on both the plain and the TLS
//! listener.

use crate::{
    support::{RouterFixture, connect_from, raw_request_head, send_raw},
    tls::{start_tls_router, tls_handshake},
};
use bulkhead_model::headers;
use bulkhead_router::{RunningRouter, proxies::TrustedProxies};
use bulkhead_service::tls::TlsFiles;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;

const PROXY_IP: [u8; 4] = [127, 0, 0, 2];
const UNTRUSTED_PEER_IP: [u8; 4] = [127, 0, 0, 3];

struct ProxyFixture {
    router_fixture: RouterFixture,
    router: RunningRouter,
    tls_files: TlsFiles,
    _dir: TempDir,
}

impl ProxyFixture {
    async fn new(proxies_toml: &str, redirects_to_https: bool) -> Self {
        let router_fixture = RouterFixture::start(1).await;
        let proxies: TrustedProxies = toml::from_str(proxies_toml).expect("valid");
        let (router, tls_files, dir) =
            start_tls_router(&router_fixture, |tls| tls.redirect = redirects_to_https, proxies).await;
        Self { router_fixture, router, tls_files, _dir: dir }
    }

    /// Connects from `source`, sends `proxy_protocol_header`, and then sends a request with or without TLS. Returns the
    /// response, and the client address and TLS version that the cell received.
    async fn request(
        &self,
        source: [u8; 4],
        use_tls: bool,
        proxy_protocol_header: &str,
        extra_headers: &str,
    ) -> (String, Option<(String, String)>) {
        let requests_before = self.router_fixture.received_requests().len();
        let request = raw_request_head("GET", "/bucket/k", &format!("Connection: close\r\n{extra_headers}"));
        let address = if use_tls {
            self.router.s3_tls_address().expect("the TLS listener is configured")
        } else {
            self.router.s3_address()
        };
        let mut stream = connect_from(source, address).await;

        let response = if use_tls {
            stream.write_all(proxy_protocol_header.as_bytes()).await.expect("connected");
            match tls_handshake(stream, &self.tls_files).await {
                Ok(mut stream) => send_raw(&mut stream, request.as_bytes(), "\r\n\r\n").await,
                Err(_) => String::new(),
            }
        } else {
            send_raw(&mut stream, format!("{proxy_protocol_header}{request}").as_bytes(), "\r\n\r\n").await
        };

        let client_info = self.router_fixture.received_requests().get(requests_before).map(|received| {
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
        proxy_protocol_header: &str,
        extra_headers: &str,
    ) -> (String, String) {
        let (response, client_info) = self.request(source, use_tls, proxy_protocol_header, extra_headers).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        client_info.expect("one request")
    }
}

fn expected_client_info(address: &str, tls_version: &str) -> (String, String) {
    (address.to_owned(), tls_version.to_owned())
}

#[tokio::test]
async fn x_forwarded_for_is_accepted_only_from_trusted_proxy() {
    let fixture = ProxyFixture::new(r#"x_forwarded_for = ["127.0.0.2"]"#, false).await;
    let forwarded_headers = "X-Forwarded-For: 203.0.113.9, 192.0.2.1\r\nX-Forwarded-Proto: https\r\n";
    for use_tls in [false, true] {
        assert_eq!(
            fixture.forwarded_client_info(PROXY_IP, use_tls, "", forwarded_headers).await,
            expected_client_info("192.0.2.1", "unknown")
        );
        let expected_tls_version = if use_tls { "1.3" } else { "-" };
        assert_eq!(
            fixture.forwarded_client_info(UNTRUSTED_PEER_IP, use_tls, "", forwarded_headers).await,
            expected_client_info("127.0.0.3", expected_tls_version)
        );
    }
}

#[tokio::test]
async fn proxy_protocol_is_required_of_proxy_and_rejected_from_others() {
    let fixture = ProxyFixture::new(r#"proxy_protocol = ["127.0.0.2"]"#, false).await;
    let header = "PROXY TCP4 192.0.2.1 198.51.100.1 56324 443\r\n";
    for use_tls in [false, true] {
        let expected_tls_version = if use_tls { "1.3" } else { "-" };
        assert_eq!(
            fixture.forwarded_client_info(PROXY_IP, use_tls, header, "").await,
            expected_client_info("192.0.2.1", expected_tls_version)
        );
        assert_eq!(
            fixture.forwarded_client_info(UNTRUSTED_PEER_IP, use_tls, "", "").await,
            expected_client_info("127.0.0.3", expected_tls_version)
        );
        assert_eq!(fixture.request(PROXY_IP, use_tls, "", "").await, (String::new(), None), "a proxy without a header");
        let (response, client_info) = fixture.request(UNTRUSTED_PEER_IP, use_tls, header, "").await;
        assert!(client_info.is_none() && (response.is_empty() || response.starts_with("HTTP/1.1 400")), "{response}");
    }
}

#[tokio::test]
async fn chained_proxy_is_accepted_only_if_also_trusted() {
    let fixture = ProxyFixture::new("proxy_protocol = [\"127.0.0.2\"]\nx_forwarded_for = [\"192.0.2.1\"]", false).await;
    for (peer, client) in [("192.0.2.1", "203.0.113.9"), ("192.0.2.2", "192.0.2.2")] {
        let header = format!("PROXY TCP4 {peer} 198.51.100.1 56324 443\r\n");
        assert_eq!(
            fixture.forwarded_client_info(PROXY_IP, false, &header, "X-Forwarded-For: 203.0.113.9\r\n").await,
            expected_client_info(client, "-")
        );
    }
}

#[tokio::test]
async fn client_using_tls_to_its_proxy_is_not_redirected() {
    let fixture = ProxyFixture::new(r#"x_forwarded_for = ["127.0.0.2"]"#, true).await;
    let forwarded_headers = |proto: &str| format!("X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Proto: {proto}\r\n");
    assert_eq!(
        fixture.forwarded_client_info(PROXY_IP, false, "", &forwarded_headers("https")).await,
        expected_client_info("192.0.2.1", "unknown")
    );

    for (source, proto) in [(PROXY_IP, "http"), (UNTRUSTED_PEER_IP, "https")] {
        let (response, client_info) = fixture.request(source, false, "", &forwarded_headers(proto)).await;
        assert!(response.starts_with("HTTP/1.1 308") && client_info.is_none(), "{response}");
    }
}
