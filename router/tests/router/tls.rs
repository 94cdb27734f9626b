//! Tests the router's TLS listener for S3 clients.

use crate::support::{ACCESS_KEY_ID, RouterFixture, any_port, connect, raw_request_head, send_raw, start_router_with};
use bulkhead_model::headers;
use bulkhead_router::{RunningRouter, config::S3Tls, proxies::TrustedProxies};
use bulkhead_service::{
    Env,
    tls::{TlsFiles, crypto_provider},
};
use rcgen::{CertificateParams, KeyPair};
use std::{fs, io, path::Path, sync::Arc};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, ServerName, pem::PemObject as _},
    },
};

/// Writes a certificate for `localhost`.
pub fn write_certificate(dir: &Path) -> TlsFiles {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness");
    let self_signed =
        CertificateParams::new(vec!["localhost".to_owned()]).expect("a name").self_signed(&key).expect("made");
    let files = TlsFiles { certificate: dir.join("s3.crt"), key: dir.join("s3.key") };
    fs::write(&files.certificate, self_signed.pem()).expect("writable");
    fs::write(&files.key, key.serialize_pem()).expect("writable");
    files
}

/// Performs a TLS handshake as a client that trusts only this certificate and, like many clients, prefers HTTP/2.
pub async fn tls_handshake(stream: TcpStream, tls_files: &TlsFiles) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&tls_files.certificate).expect("written")).expect("a certificate");
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports them")
        .with_root_certificates(roots)
        .with_no_client_auth();

    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let name = ServerName::try_from("localhost").expect("a name");
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Starts another router for the cell of `fixture`, with a TLS listener whose settings `configure` may change.
pub async fn start_tls_router(
    fixture: &RouterFixture,
    configure: impl FnOnce(&mut S3Tls),
    proxies: TrustedProxies,
) -> (RunningRouter, TlsFiles, TempDir) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let files = write_certificate(dir.path());
    let mut tls =
        S3Tls { listen: any_port(), certificates: vec![files.clone()], acme: None, redirect: false, http2: false };
    configure(&mut tls);
    let router = start_router_with(dir.path(), fixture.control_plane.address(), Some(tls), proxies).await;
    (router, files, dir)
}

#[tokio::test]
async fn cell_gets_tls_version_from_router_and_not_from_client() {
    let fixture = RouterFixture::start(1).await;
    let (router, files, _dir) = start_tls_router(&fixture, |tls| tls.redirect = true, TrustedProxies::default()).await;
    let address = router.s3_tls_address().expect("the TLS listener is configured");

    let mut stream = tls_handshake(connect(address).await, &files).await.expect("the certificate is trusted");
    assert_eq!(
        stream.get_ref().1.alpn_protocol(),
        Some(&b"http/1.1"[..]),
        "HTTP/1.1 is negotiated although the client prefers HTTP/2"
    );

    let forged_headers = "x-bulkhead-client: 192.0.2.1\r\nx-bulkhead-tls: 1.0\r\nContent-Length: 5\r\n";
    let response = send_raw(
        &mut stream,
        format!("{}hello", raw_request_head("PUT", "/bucket/k", forged_headers)).as_bytes(),
        "hello",
    )
    .await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");

    let received = fixture.received_requests().pop().expect("one request");
    assert_eq!(
        (received.header(headers::CLIENT_IP), received.header(headers::TLS_VERSION)),
        (Some("127.0.0.1"), Some("1.3"))
    );

    let mut plain_stream = connect(router.s3_address()).await;
    let response =
        send_raw(&mut plain_stream, raw_request_head("GET", "/bucket/k?versionId=1", "").as_bytes(), "\r\n\r\n").await;
    let location = format!("location: https://localhost:{}/bucket/k?versionId=1", address.port());
    assert!(response.starts_with("HTTP/1.1 308") && response.contains(&location), "{response}");
    assert_eq!(fixture.received_requests().len(), 1);
}

#[tokio::test]
async fn http2_is_negotiated_if_enabled_and_request_is_forwarded() {
    let fixture = RouterFixture::start(1).await;
    let (router, files, _dir) = start_tls_router(&fixture, |tls| tls.http2 = true, TrustedProxies::default()).await;
    let stream = tls_handshake(connect(router.s3_tls_address().expect("it listens")).await, &files)
        .await
        .expect("it is trusted");
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));

    let (mut sender, connection) = h2::client::handshake(stream).await.expect("the HTTP/2 handshake succeeds");
    Env::for_tests(1).tasks.spawn("client", async move { connection.await.expect("the connection stays open") });

    let request =
        http::Request::put("https://bucket.localhost:8443/k").header("authorization", format!("AWS {ACCESS_KEY_ID}:0"));
    let request = request.header("x-bulkhead-tls", "1.0").header("content-length", 5).body(()).expect("valid");
    let (response, mut body_sender) = sender.send_request(request, false).expect("sent");
    body_sender.send_data("hello".into(), true).expect("sent");
    assert_eq!(response.await.expect("a response").status(), 200);
    let received = fixture.received_requests().pop().expect("one request");
    assert_eq!(
        (received.header("host"), received.header(headers::TLS_VERSION)),
        (Some("bucket.localhost:8443"), Some("1.3"))
    );
    assert_eq!((received.target.as_str(), received.body_bytes), ("/k", 5));
}
