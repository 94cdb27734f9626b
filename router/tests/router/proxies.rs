//! Proxies in front of the router: which of them are believed when they name a client, on both listeners.

use crate::{
    support::{Fleet, any, connect_from, raw_head, router_with, talk},
    tls::{certificate, over_tls},
};
use bulkhead_model::headers;
use bulkhead_router::{Started, config::S3Tls, proxies::TrustedProxies};
use bulkhead_service::tls::TlsFiles;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;

const PROXY: [u8; 4] = [127, 0, 0, 2];
const STRANGER: [u8; 4] = [127, 0, 0, 3];

struct Setup {
    fleet: Fleet,
    router: Started,
    files: TlsFiles,
    _dir: TempDir,
}

impl Setup {
    async fn new(trusted: &str, redirect: bool) -> Self {
        let fleet = Fleet::start(1).await;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let files = certificate(dir.path());
        let tls = S3Tls { listen: any(), certificates: vec![files.clone()], acme: None, redirect, http2: false };
        let proxies: TrustedProxies = toml::from_str(trusted).expect("valid");
        let router = router_with(dir.path(), fleet.control_plane.address(), Some(tls), proxies).await;
        Self { fleet, router, files, _dir: dir }
    }

    /// Sends `first` and then a request from `source`, over TLS or not. Returns the answer, and the address and TLS version that the cell was told.
    async fn ask(&self, source: [u8; 4], tls: bool, first: &str, more: &str) -> (String, Option<(String, String)>) {
        let before = self.fleet.seen().len();
        let request = raw_head("GET", "/bucket/k", &format!("Connection: close\r\n{more}"));
        let to = if tls { self.router.s3_tls().expect("it listens") } else { self.router.s3() };
        let mut stream = connect_from(source, to).await;
        let answer = if tls {
            stream.write_all(first.as_bytes()).await.expect("connected");
            match over_tls(stream, &self.files).await {
                Ok(mut stream) => talk(&mut stream, request.as_bytes(), "\r\n\r\n").await,
                Err(_) => String::new(),
            }
        } else {
            talk(&mut stream, format!("{first}{request}").as_bytes(), "\r\n\r\n").await
        };
        let told = self.fleet.seen().get(before).map(|seen| {
            let told = |name| seen.header(name).unwrap_or("-").to_owned();
            (told(headers::CLIENT), told(headers::TLS))
        });
        (answer, told)
    }

    /// The headers that the cell got.
    async fn told(&self, source: [u8; 4], tls: bool, first: &str, more: &str) -> (String, String) {
        let (answer, told) = self.ask(source, tls, first, more).await;
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        told.expect("one request")
    }
}

fn pair(address: &str, tls: &str) -> (String, String) {
    (address.to_owned(), tls.to_owned())
}

#[tokio::test]
async fn x_forwarded_for_is_believed_from_a_trusted_proxy_alone() {
    let setup = Setup::new(r#"x_forwarded_for = ["127.0.0.2"]"#, false).await;
    let forwarded = "X-Forwarded-For: 203.0.113.9, 192.0.2.1\r\nX-Forwarded-Proto: https\r\n";
    for tls in [false, true] {
        assert_eq!(setup.told(PROXY, tls, "", forwarded).await, pair("192.0.2.1", "unknown"));
        let own = if tls { "1.3" } else { "-" };
        assert_eq!(setup.told(STRANGER, tls, "", forwarded).await, pair("127.0.0.3", own));
    }
}

#[tokio::test]
async fn the_proxy_protocol_is_demanded_of_a_trusted_proxy_and_refused_from_others() {
    let setup = Setup::new(r#"proxy_protocol = ["127.0.0.2"]"#, false).await;
    let header = "PROXY TCP4 192.0.2.1 198.51.100.1 56324 443\r\n";
    for tls in [false, true] {
        let own = if tls { "1.3" } else { "-" };
        assert_eq!(setup.told(PROXY, tls, header, "").await, pair("192.0.2.1", own));
        assert_eq!(setup.told(STRANGER, tls, "", "").await, pair("127.0.0.3", own));
        assert_eq!(setup.ask(PROXY, tls, "", "").await, (String::new(), None), "a proxy without a header");
        let (answer, told) = setup.ask(STRANGER, tls, header, "").await;
        assert!(told.is_none() && (answer.is_empty() || answer.starts_with("HTTP/1.1 400")), "{answer}");
    }
}

#[tokio::test]
async fn a_proxy_behind_another_is_believed_only_if_it_is_trusted_too() {
    let setup = Setup::new("proxy_protocol = [\"127.0.0.2\"]\nx_forwarded_for = [\"192.0.2.1\"]", false).await;
    for (peer, client) in [("192.0.2.1", "203.0.113.9"), ("192.0.2.2", "192.0.2.2")] {
        let header = format!("PROXY TCP4 {peer} 198.51.100.1 56324 443\r\n");
        assert_eq!(setup.told(PROXY, false, &header, "X-Forwarded-For: 203.0.113.9\r\n").await, pair(client, "-"));
    }
}

#[tokio::test]
async fn a_client_that_speaks_tls_with_its_proxy_is_not_redirected() {
    let setup = Setup::new(r#"x_forwarded_for = ["127.0.0.2"]"#, true).await;
    let forwarded = |proto: &str| format!("X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Proto: {proto}\r\n");
    assert_eq!(setup.told(PROXY, false, "", &forwarded("https")).await, pair("192.0.2.1", "unknown"));
    for (source, proto) in [(PROXY, "http"), (STRANGER, "https")] {
        let (answer, told) = setup.ask(source, false, "", &forwarded(proto)).await;
        assert!(answer.starts_with("HTTP/1.1 308") && told.is_none(), "{answer}");
    }
}
