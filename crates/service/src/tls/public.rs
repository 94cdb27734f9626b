//! TLS for clients from outside: they present no certificate, and see the one that names the host they call.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use super::{
    TlsError, expiry,
    identity::{CERTIFICATE, KEY, parse_chain, parse_key, read},
    provider,
    renewal::{self, Renewable},
};
use crate::{Env, http::HTTP2};
use arc_swap::ArcSwap;
use bulkhead_model::api::control_plane::{TlsCertificate, TlsPurpose};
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
use std::{fmt, path::PathBuf, sync::Arc};

/// Paths to a certificate and its private key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// The certificate chain, leaf first.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// TLS for a listener whose clients come from outside. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Public {
    pub server: Arc<ServerConfig>,
    certificates: Arc<TlsCertificates>,
}

impl Public {
    /// The certificates in use.
    pub fn in_use(&self) -> Vec<TlsCertificate> {
        self.certificates.in_use()
    }
}

/// Serves with these certificates, and with renewed ones while the tasks of `env` run. Clients that name no host, or none of theirs, see the first.
/// With `http2`, clients may choose it.
///
/// # Errors
/// Names the file that cannot be used.
pub fn public(files: &[TlsFiles], http2: bool, env: &Env) -> Result<Public, TlsError> {
    let certificates = Arc::new(TlsCertificates::open(files)?);
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(&certificates) as Arc<dyn ResolvesServerCert>);
    config.alpn_protocols = http2.then(|| HTTP2.to_vec()).into_iter().chain([b"http/1.1".to_vec()]).collect();
    if let Some(first) = files.first() {
        let follow = renewal::follow(env.clone(), first.certificate.clone(), Arc::clone(&certificates));
        env.tasks.spawn("certificates for clients", follow);
    }
    Ok(Public { server: Arc::new(config), certificates })
}

/// The certificates in use, and the contents of the files that were looked at last.
struct TlsCertificates {
    files: Vec<TlsFiles>,
    current: ArcSwap<Vec<Arc<CertifiedKey>>>,
    seen: Mutex<Contents>,
}

/// Certificate and key, for each pair of files.
type Contents = Vec<(Vec<u8>, Vec<u8>)>;

impl TlsCertificates {
    fn open(files: &[TlsFiles]) -> Result<Self, TlsError> {
        let contents = contents(files)?;
        let current = ArcSwap::from_pointee(keys(files, &contents)?);
        Ok(Self { files: files.to_vec(), current, seen: Mutex::new(contents) })
    }

    fn of_host(&self, host: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let current = self.current.load();
        let name = host.and_then(|host| ServerName::try_from(host).ok());
        let named = name.and_then(|name| current.iter().find(|key| is_for(key, &name)));
        named.or(current.first()).map(Arc::clone)
    }
}

impl Renewable for Arc<TlsCertificates> {
    fn renew(&self) -> Result<bool, TlsError> {
        let contents = contents(&self.files)?;
        if *self.seen.lock() == contents {
            return Ok(false);
        }
        self.seen.lock().clone_from(&contents);
        self.current.store(Arc::new(keys(&self.files, &contents)?));
        Ok(true)
    }

    fn in_use(&self) -> Vec<TlsCertificate> {
        let current = self.current.load();
        let of_one = |(files, key): (&TlsFiles, &Arc<CertifiedKey>)| {
            expiry::of_file(TlsPurpose::Clients, &files.certificate, &key.cert)
        };
        self.files.iter().zip(current.iter()).filter_map(of_one).collect()
    }
}

impl fmt::Debug for TlsCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.files).finish()
    }
}

impl ResolvesServerCert for TlsCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.of_host(hello.server_name())
    }
}

fn is_for(key: &CertifiedKey, name: &ServerName<'_>) -> bool {
    let leaf = key.cert.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    leaf.is_some_and(|leaf| verify_server_name(&leaf, name).is_ok())
}

fn contents(files: &[TlsFiles]) -> Result<Contents, TlsError> {
    files.iter().map(|files| Ok((read(&files.certificate, CERTIFICATE)?, read(&files.key, KEY)?))).collect()
}

fn keys(files: &[TlsFiles], contents: &Contents) -> Result<Vec<Arc<CertifiedKey>>, TlsError> {
    let key = |(files, (certificate, key)): (&TlsFiles, &(Vec<u8>, Vec<u8>))| {
        let chain = parse_chain(certificate, &files.certificate, CERTIFICATE)?;
        let secret = parse_key(key, &files.key)?;
        let TlsFiles { certificate, key } = files.clone();
        let identity = CertifiedKey::from_der(chain, secret, &provider());
        identity.map(Arc::new).map_err(|why| TlsError::Mismatch { certificate, key, why })
    };
    files.iter().zip(contents).map(key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};
    use std::{fs, path::Path};

    /// Writes a self-signed certificate for `names`.
    fn certificate(dir: &Path, file: &str, names: &[&str]) -> TlsFiles {
        let key = KeyPair::generate().expect("randomness");
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let made = CertificateParams::new(names).expect("names").self_signed(&key).expect("a certificate");
        let files = TlsFiles { certificate: dir.join(format!("{file}.crt")), key: dir.join(format!("{file}.key")) };
        fs::write(&files.certificate, made.pem()).expect("writable");
        fs::write(&files.key, key.serialize_pem()).expect("writable");
        files
    }

    #[test]
    fn each_host_has_its_certificate_and_a_renewed_one_is_used_at_once() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let plain = certificate(dir.path(), "plain", &["s3.example.org"]);
        let buckets = certificate(dir.path(), "buckets", &["*.s3.example.org"]);
        let certificates = Arc::new(TlsCertificates::open(&[plain, buckets.clone()]).expect("usable"));
        let shown = |host| certificates.of_host(host).expect("a certificate").cert[0].clone();
        assert_eq!(shown(Some("s3.example.org")), shown(None));
        assert_ne!(shown(Some("photos.s3.example.org")), shown(None));
        assert_eq!(shown(Some("other.example.org")), shown(None));
        assert!(!certificates.renew().expect("readable"));

        let before = shown(Some("photos.s3.example.org"));
        certificate(dir.path(), "buckets", &["*.s3.example.org"]);
        assert!(certificates.renew().expect("usable"));
        assert_ne!(shown(Some("photos.s3.example.org")), before);

        fs::write(&buckets.key, "no key").expect("writable");
        let error = certificates.renew().expect_err("unusable").to_string();
        assert!(error.contains("buckets.key"), "{error}");
        assert_eq!(certificates.current.load().len(), 2);
    }
}
