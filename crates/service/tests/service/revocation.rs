//! Tests of how servers and clients refuse peers with revoked keys. Each side has its own list.

use crate::mutual_tls::{LOOPBACK, TestCa, loopback_address, open_transport_security};
use axum::{Router, body::Body, http::StatusCode, routing::get};
use bulkhead_model::api::error::REVOKED_CODE;
use bulkhead_service::{
    Env,
    client::{Client, ClientError, full_body},
    env::Clock,
    http::{ListenerOptions, ServerHandle, serve},
    tls::{MutualTls, TlsConfig, TransportSecurity, key_digest},
};
use futures::stream;
use http::Method;
use http_body_util::BodyExt as _;
use rcgen::{KeyPair, PublicKeyData as _};
use std::{convert::Infallible, fs, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Process {
    files: TlsConfig,
    transport: TransportSecurity,
}

impl Process {
    fn new(ca: &TestCa, name: &str) -> Self {
        let mut files = ca.issue(name, LOOPBACK);
        let own_ca = files.ca.with_file_name(format!("{name}-ca.pem"));
        fs::copy(&files.ca, &own_ca).expect("writable");
        files.ca = own_ca;
        Self { transport: open_transport_security(&files), files }
    }

    fn key_digest(&self) -> String {
        let key = KeyPair::from_pem(&fs::read_to_string(&self.files.key).expect("readable")).expect("a key");
        key_digest(&key.subject_public_key_info())
    }

    fn revoke(&self, other: &Self) {
        fs::write(self.files.revoked_keys_file(), format!("\n{}  -\n", other.key_digest())).expect("writable");
        self.transport.mutual_tls().expect("mutual TLS").revoked_keys().reload().expect("a valid file");
    }

    fn client(&self) -> Client {
        Client::new(None, self.transport.client_config())
    }

    async fn serve(&self, path_for_revoked_clients: Option<&'static str>) -> ServerHandle {
        let nothing = get(|| async { StatusCode::NO_CONTENT });
        let endless = get(|| async { Body::from_stream(stream::repeat(Ok::<_, Infallible>(&[0_u8; 1024][..]))) });
        let routes = Router::new().route("/a", nothing.clone()).route("/b", nothing).route("/endless", endless);
        let options = ListenerOptions { path_for_revoked_clients, ..ListenerOptions::new("test") };
        let options = options.with_transport_security(&self.transport, super::mutual_tls::open_gate());
        serve(&Env::for_tests(1), loopback_address(), options, routes).await.expect("a free port")
    }
}

async fn call(client: &Client, server: &ServerHandle, path: &str) -> Result<(), ClientError> {
    client.call_json(Method::GET, server.address, path, None::<&()>, TIMEOUT).await
}

/// Starts an endless download, calls `revoke`, and requires the download to fail before much more has arrived.
async fn assert_download_is_cut(client: &Client, server: &ServerHandle, revoke: impl FnOnce()) {
    let request = client.build_request(Method::GET, server.address, "/endless", full_body("")).expect("a request");
    let mut body = client.open_stream(request, TIMEOUT).await.expect("a response").into_body();
    revoke();

    let mut received_bytes = 0;
    while let Ok(frame) = body.frame().await.expect("the body does not end") {
        received_bytes += frame.data_ref().map_or(0, bytes::Bytes::len);
        assert!(received_bytes < 64 << 20, "more has arrived than the buffers can hold");
    }
}

#[tokio::test]
async fn server_closes_the_connections_of_a_revoked_client_and_serves_others() {
    let ca = TestCa::new();
    let [server, stolen, other] = ["server", "stolen", "other"].map(|name| Process::new(&ca, name));
    let listener = server.serve(None).await;
    let [idle_client, other_client] = [stolen.client(), other.client()];
    assert_eq!(call(&idle_client, &listener, "/a").await, Ok(()));
    assert_eq!(call(&other_client, &listener, "/a").await, Ok(()));

    assert_download_is_cut(&stolen.client(), &listener, || server.revoke(&stolen)).await;

    assert!(call(&idle_client, &listener, "/a").await.is_err());
    // This client shares its TLS sessions with the earlier ones, and resumes one of them.
    assert!(call(&stolen.client(), &listener, "/a").await.is_err());
    assert_eq!(call(&other_client, &listener, "/a").await, Ok(()));
}

#[tokio::test]
async fn client_sends_nothing_more_to_a_revoked_server() {
    let ca = TestCa::new();
    let [stolen, caller] = ["stolen", "caller"].map(|name| Process::new(&ca, name));
    let listener = stolen.serve(None).await;
    let idle_client = caller.client();
    assert_eq!(call(&idle_client, &listener, "/a").await, Ok(()));

    assert_download_is_cut(&caller.client(), &listener, || caller.revoke(&stolen)).await;

    let expected = Err(ClientError::CertificateRejected(format!("the certificate of {} is revoked", listener.address)));
    assert_eq!(call(&idle_client, &listener, "/a").await, expected);
    assert_eq!(call(&caller.client(), &listener, "/a").await, expected);
}

#[tokio::test]
async fn revoked_client_can_request_only_the_path_that_is_left_open() {
    let ca = TestCa::new();
    let [server, stolen] = ["server", "stolen"].map(|name| Process::new(&ca, name));
    let listener = server.serve(Some("/a")).await;
    assert_download_is_cut(&stolen.client(), &listener, || server.revoke(&stolen)).await;

    let client = stolen.client();
    assert_eq!(call(&client, &listener, "/a").await, Ok(()));
    let result = call(&client, &listener, "/b").await;
    assert!(matches!(&result, Err(ClientError::Rejected { error, .. }) if error.code == REVOKED_CODE), "{result:?}");
}

#[tokio::test]
async fn invalid_line_prevents_a_start_but_not_the_other_revocations() {
    let ca = TestCa::new();
    let [server, stolen] = ["server", "stolen"].map(|name| Process::new(&ca, name));
    let listener = server.serve(None).await;
    let revoked_keys = server.transport.mutual_tls().expect("mutual TLS").revoked_keys();
    let file = server.files.revoked_keys_file();
    fs::write(&file, format!("abc\n{}\n", stolen.key_digest().to_uppercase())).expect("writable");

    let error = MutualTls::open(&server.files, &[], &Clock::system()).expect_err("line 1 is invalid").to_string();
    assert!(
        error.ends_with("server-ca.revoked: line 1 does not start with a SHA-256 digest in hexadecimal"),
        "{error}"
    );
    assert!(revoked_keys.reload().is_err());

    fs::remove_file(&file).expect("the file exists");
    revoked_keys.reload().expect("the file is optional");
    assert!(call(&stolen.client(), &listener, "/a").await.is_err());
}
