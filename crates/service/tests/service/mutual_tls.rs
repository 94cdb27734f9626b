//! Tests of mutual TLS between Bulkhead processes: which clients and servers are accepted, and which files are rejected
//! at startup.

use axum::{Router, http::StatusCode, routing::get};
use bulkhead_model::Timestamp;
use bulkhead_service::{
    Env,
    access::{Gate, Listener},
    auth::Token,
    client::{Client, ClientError},
    env::Clock,
    http::{ListenerOptions, ServerHandle, serve},
    tls::{MutualTls, TlsConfig, TransportSecurity, crypto_provider},
};
use http::Method;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd,
};
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    },
};

const TIMEOUT: Duration = Duration::from_secs(10);
pub const LOOPBACK: &str = "127.0.0.1";

/// A CA, and the directory with the certificates that it signs.
pub struct TestCa {
    dir: TempDir,
    ca: CertifiedIssuer<'static, KeyPair>,
}

impl TestCa {
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca =
            CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
                .expect("a CA");
        let dir = tempfile::tempdir().expect("a temporary directory");
        fs::write(dir.path().join("ca.pem"), ca.pem()).expect("writable");
        Self { dir, ca }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Issues a key and a certificate for the loopback address. The certificate expired at the start of `year`.
    fn issue_expired(&self, name: &str, year: i32) -> TlsConfig {
        let mut params = CertificateParams::new(vec![LOOPBACK.to_owned()]).expect("parameters");
        params.not_before = date_time_ymd(2010, 1, 1);
        params.not_after = date_time_ymd(year, 1, 1);
        self.issue_with_params(name, params)
    }

    /// Issues a certificate and key for an address.
    pub fn issue(&self, name: &str, address: &str) -> TlsConfig {
        self.issue_with_params(name, CertificateParams::new(vec![address.to_owned()]).expect("parameters"))
    }

    fn issue_with_params(&self, name: &str, params: CertificateParams) -> TlsConfig {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let leaf = params.signed_by(&key, &self.ca).expect("a certificate");
        let certificate = self.file(&format!("{name}.crt.pem"));
        let key_file = self.file(&format!("{name}.key.pem"));
        fs::write(&certificate, leaf.pem()).expect("writable");
        fs::write(&key_file, key.serialize_pem()).expect("writable");
        TlsConfig { certificate, key: key_file, ca: self.file("ca.pem") }
    }
}

pub fn loopback_address() -> SocketAddr {
    format!("{LOOPBACK}:0").parse().expect("an address")
}

fn client_with_identity(files: &TlsConfig) -> Client {
    Client::new(None, Some(MutualTls::open(files, &[], &Clock::system()).expect("an identity").client_config()))
}

async fn start_server(security: &TransportSecurity) -> ServerHandle {
    let routes = Router::new().route("/nothing", get(|| async { StatusCode::NO_CONTENT }));
    serve(
        &Env::for_tests(1),
        loopback_address(),
        ListenerOptions::new("test").with_transport_security(security, open_gate()),
        routes,
    )
    .await
    .expect("a free port")
}

/// Returns a gate that lets every call through, because it accepts the machine token.
pub fn open_gate() -> Gate {
    Gate::new(Listener::NodeAdmin, &Token::new(&"m".repeat(32)).expect("long enough"))
}

pub fn open_transport_security(files: &TlsConfig) -> TransportSecurity {
    TransportSecurity::open(Some(files), &[], &Env::for_tests(1)).expect("an identity")
}

async fn call(client: Client, server: &ServerHandle) -> Result<(), ClientError> {
    client.call_json(Method::GET, server.address, "/nothing", None::<&()>, TIMEOUT).await
}

#[tokio::test]
async fn only_clients_with_a_certificate_from_the_ca_are_served() {
    let fleet_ca = TestCa::new();
    let other_ca = TestCa::new();
    let server = start_server(&open_transport_security(&fleet_ca.issue("server", LOOPBACK))).await;
    assert_eq!(call(client_with_identity(&fleet_ca.issue("client", LOOPBACK)), &server).await, Ok(()));

    // Each client trusts the server, so the rejection must come from the server.
    let other_ca_files = other_ca.issue("client", LOOPBACK);
    for client in [
        Client::new(None, None),
        client_without_trusted_certificate(&fleet_ca, None),
        client_without_trusted_certificate(&fleet_ca, Some(&other_ca_files)),
    ] {
        assert!(call(client, &server).await.is_err());
    }

    let mismatched_files = TlsConfig { ca: fleet_ca.file("ca.pem"), ..other_ca_files };
    let error = error_from_opening(&mismatched_files, &[]);
    assert!(error.contains("client.crt.pem would be refused as a client by peers that trust"), "{error}");
}

/// A client that trusts the CA, and presents no certificate or one of another CA.
fn client_without_trusted_certificate(test_ca: &TestCa, identity: Option<&TlsConfig>) -> Client {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(test_ca.ca.der().to_vec())).expect("a CA");
    let config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots);

    let config = match identity {
        None => config.with_no_client_auth(),
        Some(files) => {
            let certificate = CertificateDer::from_pem_file(&files.certificate).expect("a certificate");
            let key = PrivateKeyDer::from_pem_file(&files.key).expect("a key");
            config.with_client_auth_cert(vec![certificate], key).expect("an identity")
        }
    };

    Client::new(None, Some(config.into()))
}

#[tokio::test]
async fn server_with_wrong_ca_or_name_is_rejected() {
    let fleet_ca = TestCa::new();
    let other_ca = TestCa::new();
    let tls_client = client_with_identity(&fleet_ca.issue("client", LOOPBACK));
    for files in [other_ca.issue("server", LOOPBACK), fleet_ca.issue("server", "127.0.0.2")] {
        let server = start_server(&open_transport_security(&files)).await;
        let error = call(tls_client.clone(), &server).await.expect_err("the server's certificate must be rejected");
        assert!(error.is_certainly_unsent(), "{error}");
    }
}

/// Loads expired certificate files with a clock set to 2010, as a process that started before their expiry would have.
fn open_before_expiry(files: &TlsConfig) -> MutualTls {
    MutualTls::open(files, &[], &Clock::manual(Timestamp(1_262_400_000_000))).expect("it was valid in 2010")
}

#[tokio::test]
async fn expiry_error_says_whose_certificate_expired_and_when() {
    let test_ca = TestCa::new();
    let log = CapturedLog::default();
    let log_writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || log_writer.clone()).finish();
    let _subscriber_guard = tracing::subscriber::set_default(subscriber);
    let renewal_advice = "renew it with `bulkhead tls renew`";
    let expiry_error = |owner: &str, date: &str| {
        ClientError::CertificateRejected(format!("the certificate of {owner} expired on {date}; {renewal_advice}"))
    };
    let valid_files = test_ca.issue("good", LOOPBACK);

    let server =
        start_server(&TransportSecurity::Mutual(open_before_expiry(&test_ca.issue_expired("server", 2018)))).await;

    let error =
        call(client_with_identity(&valid_files), &server).await.expect_err("the server's certificate has expired");
    assert_eq!(error, expiry_error(&server.address.to_string(), "2018-01-01"));
    log.assert_contains(&error.to_string().replace("no connection: ", ""));

    let server = start_server(&open_transport_security(&valid_files)).await;
    let tls_client =
        Client::new(None, Some(open_before_expiry(&test_ca.issue_expired("client", 2019)).client_config()));
    // The server closes the connection while the client is still sending.
    let body = "x".repeat(1 << 20);
    let result = tls_client.call_json::<_, ()>(Method::POST, server.address, "/nothing", Some(&body), TIMEOUT).await;
    let error = result.expect_err("the client's certificate has expired");
    assert_eq!(error, expiry_error("this process", "2019-01-01"));

    log.assert_contains(&format!("the certificate of the client {LOOPBACK} expired on 2019-01-01; {renewal_advice}"));
    // By now, the server with the expired certificate has read the client's TLS alert.
    log.assert_contains(&format!("the client {LOOPBACK} says that the certificate of this process has expired"));
}

/// Captures the log output of this thread.
#[derive(Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl CapturedLog {
    #[track_caller]
    fn assert_contains(&self, line: &str) {
        let log = self.0.lock().expect("the lock is not poisoned");
        let log = String::from_utf8_lossy(&log);
        assert!(log.contains(line), "{line} is not in\n{log}");
    }
}

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("the lock is not poisoned").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn error_from_opening(files: &TlsConfig, listen_addresses: &[&str]) -> String {
    let listen_addresses: Vec<SocketAddr> =
        listen_addresses.iter().map(|address| address.parse().expect("an address")).collect();
    MutualTls::open(files, &listen_addresses, &Clock::system()).expect_err("unusable").to_string()
}

#[test]
fn unusable_files_are_rejected_at_startup_with_path_and_reason() {
    let test_ca = TestCa::new();
    let valid_files = || test_ca.issue("node", LOOPBACK);
    let other_files = test_ca.issue("other", LOOPBACK);
    let modified_files = |change: &dyn Fn(&mut TlsConfig)| {
        let mut files = valid_files();
        change(&mut files);
        files
    };

    let empty_file = test_ca.file("empty.pem");
    fs::write(&empty_file, "").expect("writable");
    let expired_files = || test_ca.issue_expired("expired", 2020);
    let client_auth_only_files = || {
        let mut params = CertificateParams::new(vec![LOOPBACK.to_owned()]).expect("parameters");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        test_ca.issue_with_params("clients", params)
    };

    let missing_file = PathBuf::from("/nowhere/x.pem");
    for (files, file, reason) in [
        (modified_files(&|files| files.key = missing_file.clone()), "/nowhere/x.pem", "private key"),
        (modified_files(&|files| files.key = files.certificate.clone()), "node.crt.pem", "private key"),
        (modified_files(&|files| files.certificate = empty_file.clone()), "empty.pem", "no CERTIFICATE section"),
        (modified_files(&|files| files.ca = empty_file.clone()), "empty.pem", "CA certificate"),
        (modified_files(&|files| files.key = other_files.key.clone()), "other.key.pem", "is not the key of"),
        (expired_files(), "expired.crt.pem", "expired on 2020-01-01; renew it with `bulkhead tls renew`"),
        (client_auth_only_files(), "clients.crt.pem", "would be refused as a server"),
        (valid_files(), "node.crt.pem", "is not valid for 10.0.0.1"),
    ] {
        let error = error_from_opening(&files, &["127.0.0.1:1", "10.0.0.1:2"]);
        assert!(error.contains(file) && error.contains(reason), "{error}");
    }

    let listen_addresses = ["127.0.0.1:1", "0.0.0.0:2"].map(|address| address.parse().expect("an address"));
    MutualTls::open(&valid_files(), &listen_addresses, &Clock::system())
        .expect("the certificate need not cover 0.0.0.0");
    MutualTls::open(&client_auth_only_files(), &[], &Clock::system())
        .expect("a client-only certificate suffices for a process that listens on no address");

    let past_clock = Clock::manual(Timestamp(1_560_000_000_000));
    MutualTls::open(&expired_files(), &[], &past_clock).expect("the certificate was valid at that time");
}

/// The certificate that a server presents.
async fn presented_certificate(server: &ServerHandle, files: &TlsConfig) -> Vec<u8> {
    let config = MutualTls::open(files, &[], &Clock::system()).expect("an identity").client_config().config();
    let stream = TcpStream::connect(server.address).await.expect("the server accepts connections");
    let name = ServerName::from(server.address.ip());
    let stream = TlsConnector::from(config).connect(name, stream).await.expect("the handshake succeeds");
    stream.get_ref().1.peer_certificates().expect("the server presents a certificate")[0].to_vec()
}

#[tokio::test]
async fn renewed_certificate_is_used_without_restart_unless_invalid() {
    let test_ca = TestCa::new();
    let files = test_ca.issue("server", LOOPBACK);
    let client_files = test_ca.issue("client", LOOPBACK);
    let mutual_tls = MutualTls::open(&files, &[loopback_address()], &Clock::system()).expect("an identity");
    let server = start_server(&TransportSecurity::Mutual(mutual_tls.clone())).await;
    let original_certificate = presented_certificate(&server, &client_files).await;
    assert!(matches!(mutual_tls.reload_if_changed(), Ok(false)));

    // The certificate file has been replaced, but the key file has not.
    let old_key = fs::read(&files.key).expect("written");
    test_ca.issue("server", LOOPBACK);

    let new_key = fs::read(&files.key).expect("written");
    fs::write(&files.key, old_key).expect("writable");
    let error = mutual_tls.reload_if_changed().expect_err("the new certificate does not match the old key").to_string();
    assert!(error.contains("is not the key of"), "{error}");
    assert!(matches!(mutual_tls.reload_if_changed(), Ok(false)), "the error is reported only once");
    assert_eq!(presented_certificate(&server, &client_files).await, original_certificate);

    fs::write(&files.key, new_key).expect("writable");
    assert!(matches!(mutual_tls.reload_if_changed(), Ok(true)));
    let renewed_certificate = presented_certificate(&server, &client_files).await;
    assert!(
        renewed_certificate != original_certificate
            && file_contains_certificate(&renewed_certificate, &files.certificate)
    );
}

fn file_contains_certificate(der: &[u8], file: &Path) -> bool {
    CertificateDer::from_pem_file(file).is_ok_and(|certificate| certificate.as_ref() == der)
}
