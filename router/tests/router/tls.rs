//! The listener that speaks TLS with S3 clients.

use crate::support::{Fleet, KEY, any, connect, raw_head, router_with, talk};
use bulkhead_model::headers;
use bulkhead_router::{config::S3Tls, proxies::TrustedProxies};
use bulkhead_service::{Env, tls::TlsFiles};
use rcgen::{CertificateParams, KeyPair};
use std::{fs, io, path::Path, sync::Arc};
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, ServerName, pem::PemObject as _},
    },
};

/// Writes a certificate for `localhost`.
pub fn certificate(dir: &Path) -> TlsFiles {
    let key = KeyPair::generate().expect("randomness");
    let made = CertificateParams::new(vec!["localhost".to_owned()]).expect("a name").self_signed(&key).expect("made");
    let files = TlsFiles { certificate: dir.join("s3.crt"), key: dir.join("s3.key") };
    fs::write(&files.certificate, made.pem()).expect("writable");
    fs::write(&files.key, key.serialize_pem()).expect("writable");
    files
}

/// Speaks TLS as a client that trusts this certificate only, and offers HTTP/2 first, as many do.
pub async fn over_tls(stream: TcpStream, trusted: &TlsFiles) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&trusted.certificate).expect("written")).expect("a certificate");
    let mut config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports them")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let name = ServerName::try_from("localhost").expect("a name");
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

#[tokio::test]
async fn clients_speak_tls_and_the_cell_learns_it_from_the_router_alone() {
    let fleet = Fleet::start(1).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let files = certificate(dir.path());
    let tls = S3Tls { listen: any(), certificates: vec![files.clone()], acme: None, redirect: true, http2: false };
    let router = router_with(dir.path(), fleet.control_plane.address(), Some(tls), TrustedProxies::default()).await;
    let address = router.s3_tls().expect("it listens");

    let mut stream = over_tls(connect(address).await, &files).await.expect("the certificate is trusted");
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]), "a client that would prefer HTTP/2");
    let forged = "x-bulkhead-client: 192.0.2.1\r\nx-bulkhead-tls: 1.0\r\nContent-Length: 5\r\n";
    let answer = talk(&mut stream, format!("{}hello", raw_head("PUT", "/bucket/k", forged)).as_bytes(), "hello").await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    let seen = fleet.seen().pop().expect("one request");
    assert_eq!((seen.header(headers::CLIENT), seen.header(headers::TLS)), (Some("127.0.0.1"), Some("1.3")));

    let mut plain = connect(router.s3()).await;
    let answer = talk(&mut plain, raw_head("GET", "/bucket/k?versionId=1", "").as_bytes(), "\r\n\r\n").await;
    let location = format!("location: https://localhost:{}/bucket/k?versionId=1", address.port());
    assert!(answer.starts_with("HTTP/1.1 308") && answer.contains(&location), "{answer}");
    assert_eq!(fleet.seen().len(), 1);
}

#[tokio::test]
async fn http2_is_spoken_where_it_is_offered_and_the_cell_sees_the_same_request() {
    let fleet = Fleet::start(1).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let files = certificate(dir.path());
    let tls = S3Tls { listen: any(), certificates: vec![files.clone()], acme: None, redirect: false, http2: true };
    let router = router_with(dir.path(), fleet.control_plane.address(), Some(tls), TrustedProxies::default()).await;
    let stream = over_tls(connect(router.s3_tls().expect("it listens")).await, &files).await.expect("it is trusted");
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let (mut requests, connection) = h2::client::handshake(stream).await.expect("settings");
    Env::for_tests(1).tasks.spawn("client", async move { connection.await.expect("it stays open") });

    let request = http::Request::put("https://bucket.localhost:8443/k").header("authorization", format!("AWS {KEY}:0"));
    let request = request.header("x-bulkhead-tls", "1.0").header("content-length", 5).body(()).expect("valid");
    let (answer, mut upload) = requests.send_request(request, false).expect("sent");
    upload.send_data("hello".into(), true).expect("sent");
    assert_eq!(answer.await.expect("an answer").status(), 200);
    let seen = fleet.seen().pop().expect("one request");
    assert_eq!((seen.header("host"), seen.header(headers::TLS)), (Some("bucket.localhost:8443"), Some("1.3")));
    assert_eq!((seen.target.as_str(), seen.bytes), ("/k", 5));
}
