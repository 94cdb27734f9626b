//! The files with a process's certificate, key and CA: read, parsed, and checked in the way that peers will check them.

use super::{TlsConfig, TlsError, expiry, provider, refusal};
use crate::env::Clock;
use bulkhead_model::{
    Timestamp,
    api::control_plane::{TlsCertificate, TlsPurpose},
    text::bytes_without_bom,
};
use rustls::{
    CertificateError, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::{ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

/// The contents of the files of a [`TlsConfig`].
#[derive(Clone)]
pub(super) struct Files {
    certificate: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

impl Files {
    pub fn read(config: &TlsConfig) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: read(&config.certificate, CERTIFICATE)?,
            key: read(&config.key, KEY)?,
            ca: read(&config.ca, CA)?,
        })
    }

    /// Whether certificate and key are the same. The CA is not compared: it is read at the start only.
    pub fn are_of_one_identity(&self, other: &Self) -> bool {
        self.certificate == other.certificate && self.key == other.key
    }

    /// The certificate and its key, if peers that trust the CA and call one of `listeners` will accept them.
    pub fn identity(
        &self,
        config: &TlsConfig,
        listeners: &[SocketAddr],
        clock: &Clock,
    ) -> Result<CertifiedKey, TlsError> {
        let chain = parse_chain(&self.certificate, &config.certificate, CERTIFICATE)?;
        let key = parse_key(&self.key, &config.key)?;
        let certificate = config.certificate.clone();
        let key_file = config.key.clone();
        let mismatch = |why| TlsError::Mismatch { certificate, key: key_file, why };
        let identity = CertifiedKey::from_der(chain, key, &provider()).map_err(mismatch)?;
        check(config, &identity.cert, &Arc::new(self.roots(config)?), listeners, clock)?;
        Ok(identity)
    }

    /// The CA certificates that this process trusts.
    pub fn roots(&self, config: &TlsConfig) -> Result<RootCertStore, TlsError> {
        roots(&self.ca, &config.ca)
    }

    /// When these CA certificates expire.
    pub fn authority(&self, config: &TlsConfig) -> Option<TlsCertificate> {
        expiry::of_file(TlsPurpose::Authority, &config.ca, &parse_chain(&self.ca, &config.ca, CA).ok()?)
    }
}

/// The CA of a fleet, with which certificates are checked as the fleet's processes do it.
#[derive(Debug)]
pub struct Authority {
    verifier: Arc<dyn ClientCertVerifier>,
    pub expires_at: Timestamp,
}

impl Authority {
    /// Reads the CA's certificate.
    ///
    /// # Errors
    /// When the file holds none.
    pub fn open(ca: &Path) -> Result<Self, TlsError> {
        let pem = read(ca, CA)?;
        let verifier = client_verifier(ca, &Arc::new(roots(&pem, ca)?))?;
        let dates = expiry::of_file(TlsPurpose::Authority, ca, &parse_chain(&pem, ca, CA)?);
        let expires_at = dates.ok_or_else(|| unusable(ca, CA, "its dates cannot be read"))?.expires_at;
        Ok(Self { verifier, expires_at })
    }

    /// Checks a certificate (DER) at the time `at`. Whether the CA itself has expired then does not matter to processes.
    ///
    /// # Errors
    /// Why processes would refuse it.
    pub fn accepts(&self, certificate: &[u8], at: Timestamp) -> Result<(), String> {
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at.seconds()));
        let verified = self.verifier.verify_client_cert(&CertificateDer::from(certificate), &[], at);
        verified.map(|_| ()).map_err(|why| match why {
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                "it was issued by another CA".to_owned()
            }
            why => why.to_string(),
        })
    }
}

pub(super) fn roots(pem: &[u8], file: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_chain(pem, file, CA)? {
        roots.add(certificate).map_err(|why| unusable(file, CA, why))?;
    }
    Ok(roots)
}

pub(super) const CERTIFICATE: &str = "certificate";
pub(super) const KEY: &str = "private key";
const CA: &str = "CA certificate";

/// Verifies clients by the CA.
pub(super) fn client_verifier(ca: &Path, roots: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let built = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider()).build();
    built.map_err(|why| TlsError::Verifier { ca: ca.to_owned(), why: why.to_string() })
}

fn check(
    config: &TlsConfig,
    chain: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    listeners: &[SocketAddr],
    clock: &Clock,
) -> Result<(), TlsError> {
    let refused = |role, why: rustls::Error| match why {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            let what = format!("the certificate in {}", config.certificate.display());
            TlsError::Expired(refusal::expired(&what, refusal::time(not_after)))
        }
        why => {
            let certificate = config.certificate.clone();
            let ca = config.ca.clone();
            TlsError::Refused { certificate, ca, role, why: why.to_string() }
        }
    };
    let [leaf, intermediates @ ..] = chain else {
        return Err(unusable(&config.certificate, CERTIFICATE, "it is empty"));
    };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(clock.machine().seconds()));
    let verified = client_verifier(&config.ca, roots)?.verify_client_cert(leaf, intermediates, now);
    verified.map_err(|why| refused("a client", why))?;
    if listeners.is_empty() {
        return Ok(());
    }
    let parsed = ParsedCertificate::try_from(leaf).map_err(|why| refused("a server", why))?;
    let algorithms = provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
        .map_err(|why| refused("a server", why))?;
    for address in listeners.iter().map(SocketAddr::ip).filter(|address| !address.is_unspecified()) {
        let named = verify_server_name(&parsed, &ServerName::from(address));
        named.map_err(|_| TlsError::Nameless { certificate: config.certificate.clone(), address })?;
    }
    Ok(())
}

pub(super) fn parse_chain(
    pem: &[u8],
    file: &Path,
    what: &'static str,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes_without_bom(pem)).collect();
    let chain = chain.map_err(|error| unusable(file, what, error))?;
    if chain.is_empty() { Err(unusable(file, what, "no CERTIFICATE section")) } else { Ok(chain) }
}

pub(super) fn parse_key(pem: &[u8], file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(bytes_without_bom(pem)).map_err(|error| unusable(file, KEY, error))
}

pub(super) fn read(file: &Path, what: &'static str) -> Result<Vec<u8>, TlsError> {
    std::fs::read(file).map_err(|error| unusable(file, what, error))
}

fn unusable(file: &Path, what: &'static str, why: impl ToString) -> TlsError {
    TlsError::Pem { file: file.to_owned(), what, why: why.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_does_not_hide_the_first_pem_section() {
        let pem = |label: &str, sections: usize| {
            let section = format!("-----BEGIN {label}-----\nAQID\n-----END {label}-----\n");
            format!("\u{feff}{}", section.repeat(sections)).into_bytes()
        };
        let file = Path::new("own.pem");
        assert_eq!(parse_chain(&pem("CERTIFICATE", 2), file, CERTIFICATE).expect("a chain").len(), 2);
        assert_eq!(parse_key(&pem("PRIVATE KEY", 1), file).expect("a key").secret_der(), [1_u8, 2, 3]);
    }
}
