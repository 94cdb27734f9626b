//! TLS for external clients. They present no certificate, and the server selects its own certificate by the host name
//! that they request (SNI).

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use super::{
    TlsError, crypto_provider, expiry,
    identity::{CERTIFICATE_FILE_KIND, parse_chain, parse_key, read_certificate_and_key},
    renewal::{self, RenewableCertificates},
    replacement, x509,
};
use crate::{Env, http::HTTP2_ALPN};
use arc_swap::ArcSwap;
use bulkhead_model::api::control_plane::{TlsCertificateInfo, TlsPurpose};
use parking_lot::Mutex;
use rustls::{
    ServerConfig,
    client::verify_server_name,
    pki_types::ServerName,
    server::{ClientHello, ParsedCertificate, ResolvesServerCert},
    sign::CertifiedKey,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr, path::PathBuf, sync::Arc};

/// Paths to a certificate and its private key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// The certificate chain, leaf first.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// TLS for a listener that serves external clients. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PublicTls {
    pub server_config: Arc<ServerConfig>,
    certificates: Arc<ServerCertificates>,
}

impl PublicTls {
    /// The certificates in use.
    pub fn active_certificates(&self) -> Vec<TlsCertificateInfo> {
        self.certificates.active_certificates()
    }

    /// The host names and wildcards in the certificates in use.
    pub fn dns_names(&self) -> Vec<String> {
        let certified_keys = self.certificates.certified_keys.load();
        let leaves = certified_keys.iter().filter_map(|key| x509::Certificate::parse(key.cert.first()?).ok());
        leaves.flat_map(|leaf| leaf.dns_names()).collect()
    }

    /// Whether a client that connects to `address`, and so requests no host name, gets a certificate for it.
    pub fn covers_address(&self, address: IpAddr) -> bool {
        self.certificates.for_host(None).is_some_and(|key| is_valid_for(&key, &ServerName::from(address)))
    }
}

/// Sets up TLS with these certificates, and reloads renewed ones until the tasks of `env` are stopped. Clients that
/// request no host name, or one that no certificate covers, get the first certificate. If `allow_http2` is set, clients
/// may negotiate HTTP/2.
///
/// # Errors
/// Reports the file that cannot be used.
pub async fn open_public_tls(files: &[TlsFiles], allow_http2: bool, env: &Env) -> Result<PublicTls, TlsError> {
    let files_to_open = files.to_vec();
    let certificates = Arc::new(env.tasks.run_blocking_work(move || ServerCertificates::open(&files_to_open)).await??);
    let mut config = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(&certificates) as Arc<dyn ResolvesServerCert>);

    config.alpn_protocols =
        allow_http2.then(|| HTTP2_ALPN.to_vec()).into_iter().chain([b"http/1.1".to_vec()]).collect();
    if let Some(first) = files.first() {
        let renewal_task =
            renewal::watch_for_renewal(env.clone(), first.certificate.clone(), Arc::clone(&certificates));
        env.tasks.spawn("certificates for clients", renewal_task);
    }

    Ok(PublicTls { server_config: Arc::new(config), certificates })
}

/// The certificates in use, and the file contents that were last read.
struct ServerCertificates {
    files: Vec<TlsFiles>,
    certified_keys: ArcSwap<Vec<Arc<CertifiedKey>>>,
    last_contents: Mutex<FileContents>,
}

/// The contents of the certificate file and the key file, for each pair of files.
type FileContents = Vec<(Vec<u8>, Vec<u8>)>;

impl ServerCertificates {
    fn open(files: &[TlsFiles]) -> Result<Self, TlsError> {
        replacement::read_until_usable(
            || read_contents(files),
            |contents| {
                let certified_keys = ArcSwap::from_pointee(parse_certified_keys(files, &contents)?);
                Ok(Self { files: files.to_vec(), certified_keys, last_contents: Mutex::new(contents) })
            },
        )
    }

    fn for_host(&self, host: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let certified_keys = self.certified_keys.load();
        let name = host.and_then(|host| ServerName::try_from(host).ok());
        let matching = name.and_then(|name| certified_keys.iter().find(|key| is_valid_for(key, &name)));
        matching.or(certified_keys.first()).map(Arc::clone)
    }
}

impl RenewableCertificates for Arc<ServerCertificates> {
    fn reload_if_changed(&self) -> Result<bool, TlsError> {
        let contents = read_contents(&self.files)?;
        if *self.last_contents.lock() == contents {
            return Ok(false);
        }
        self.last_contents.lock().clone_from(&contents);
        self.certified_keys.store(Arc::new(parse_certified_keys(&self.files, &contents)?));
        Ok(true)
    }

    fn active_certificates(&self) -> Vec<TlsCertificateInfo> {
        let certified_keys = self.certified_keys.load();
        let to_expiry_info = |(files, key): (&TlsFiles, &Arc<CertifiedKey>)| {
            expiry::chain_expiry_info(TlsPurpose::S3Clients, &files.certificate, &key.cert)
        };
        self.files.iter().zip(certified_keys.iter()).filter_map(to_expiry_info).collect()
    }
}

impl fmt::Debug for ServerCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.files).finish()
    }
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.for_host(hello.server_name())
    }
}

fn is_valid_for(key: &CertifiedKey, name: &ServerName<'_>) -> bool {
    let leaf = key.cert.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    leaf.is_some_and(|leaf| verify_server_name(&leaf, name).is_ok())
}

fn read_contents(files: &[TlsFiles]) -> Result<FileContents, TlsError> {
    files.iter().map(|files| read_certificate_and_key(&files.certificate, &files.key)).collect()
}

fn parse_certified_keys(files: &[TlsFiles], contents: &FileContents) -> Result<Vec<Arc<CertifiedKey>>, TlsError> {
    let parse_pair = |(files, (certificate, key_pem)): (&TlsFiles, &(Vec<u8>, Vec<u8>))| {
        let chain = parse_chain(certificate, &files.certificate, CERTIFICATE_FILE_KIND)?;
        let private_key = parse_key(key_pem, &files.key)?;
        let TlsFiles { certificate, key } = files.clone();
        let certified_key = CertifiedKey::from_der(chain, private_key, &crypto_provider());
        certified_key.map(Arc::new).map_err(|reason| TlsError::KeyMismatch { certificate, key, reason })
    };
    files.iter().zip(contents).map(parse_pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::replacement::tests::replace_after_next_read;
    use rcgen::{CertificateParams, KeyPair};
    use std::{fs, path::Path};

    /// Writes a self-signed certificate for `names`.
    fn write_certificate(dir: &Path, file_stem: &str, names: &[&str]) -> TlsFiles {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness");
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let certificate = CertificateParams::new(names).expect("names").self_signed(&key).expect("a certificate");
        let files =
            TlsFiles { certificate: dir.join(format!("{file_stem}.crt")), key: dir.join(format!("{file_stem}.key")) };
        fs::write(&files.certificate, certificate.pem()).expect("writable");
        fs::write(&files.key, key.serialize_pem()).expect("writable");
        files
    }

    fn text(file: &Path) -> String {
        fs::read_to_string(file).expect("readable")
    }

    fn presented_certificate(certificates: &ServerCertificates) -> Vec<u8> {
        certificates.for_host(None).expect("a certificate").cert[0].to_vec()
    }

    #[test]
    fn file_with_certificate_and_key_is_read_as_one_version() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let [first, second, third] = ["first", "second", "third"].map(|stem| {
            let files = write_certificate(dir.path(), stem, &["s3.example.org"]);
            text(&files.certificate) + &text(&files.key)
        });
        let file = dir.path().join("both.pem");
        fs::write(&file, first).expect("writable");
        let files = TlsFiles { certificate: file.clone(), key: file.clone() };
        let certificates = Arc::new(ServerCertificates::open(&[files]).expect("usable"));

        // Unlike a start, a reload reads the files only once.
        let renewal = replace_after_next_read(&file, second, third);
        assert!(certificates.reload_if_changed().expect("the key matches"));
        renewal.join().expect("the file was replaced");
    }

    #[test]
    fn start_waits_for_a_key_that_is_replaced_after_its_certificate() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let old_key = text(&write_certificate(dir.path(), "old", &["s3.example.org"]).key);
        let files = [write_certificate(dir.path(), "new", &["s3.example.org"])];
        let expected = presented_certificate(&ServerCertificates::open(&files).expect("usable"));

        // The old key is still there, or `cp` has truncated the file and not yet written it.
        for earlier_contents in [old_key, String::new()] {
            let renewal = replace_after_next_read(&files[0].key, earlier_contents, text(&files[0].key));
            assert_eq!(presented_certificate(&ServerCertificates::open(&files).expect("usable")), expected);
            renewal.join().expect("the file was replaced");
        }
    }

    #[test]
    fn certificate_is_selected_by_host_and_reloaded_on_renewal() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let base_domain_files = write_certificate(dir.path(), "plain", &["s3.example.org"]);
        let wildcard_files = write_certificate(dir.path(), "buckets", &["*.s3.example.org"]);
        let certificates =
            Arc::new(ServerCertificates::open(&[base_domain_files, wildcard_files.clone()]).expect("usable"));
        let presented_certificate = |host| certificates.for_host(host).expect("a certificate").cert[0].clone();
        assert_eq!(presented_certificate(Some("s3.example.org")), presented_certificate(None));
        assert_ne!(presented_certificate(Some("photos.s3.example.org")), presented_certificate(None));
        assert_eq!(presented_certificate(Some("other.example.org")), presented_certificate(None));
        assert!(!certificates.reload_if_changed().expect("readable"));

        let old_certificate = presented_certificate(Some("photos.s3.example.org"));
        write_certificate(dir.path(), "buckets", &["*.s3.example.org"]);
        assert!(certificates.reload_if_changed().expect("usable"));
        assert_ne!(presented_certificate(Some("photos.s3.example.org")), old_certificate);

        fs::write(&wildcard_files.key, "no key").expect("writable");
        let error = certificates.reload_if_changed().expect_err("unusable").to_string();
        assert!(error.contains("buckets.key"), "{error}");
        assert_eq!(certificates.certified_keys.load().len(), 2);
    }
}
