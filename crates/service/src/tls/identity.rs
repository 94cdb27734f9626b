//! Reads and parses the files with a process's TLS certificate, key and CA, and validates them in the same way that
//! peers will.

use super::{TlsConfig, TlsError, certificate_errors, crypto_provider, expiry};
use crate::env::Clock;
use bulkhead_model::{
    Timestamp,
    api::control_plane::{TlsCertificateInfo, TlsPurpose},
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
#[derive(Clone, PartialEq, Eq)]
pub(super) struct PemFiles {
    certificate: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

impl PemFiles {
    pub fn read(config: &TlsConfig) -> Result<Self, TlsError> {
        let (certificate, key) = read_certificate_and_key(&config.certificate, &config.key)?;
        Ok(Self { certificate, key, ca: read_pem_file(&config.ca, CA_FILE_KIND)? })
    }

    /// Returns the certificate and its key, if peers that trust the CA will accept them when they connect to any of
    /// `listen_addresses`.
    pub fn validated_identity(
        &self,
        config: &TlsConfig,
        listen_addresses: &[SocketAddr],
        clock: &Clock,
    ) -> Result<CertifiedKey, TlsError> {
        let chain = parse_chain(&self.certificate, &config.certificate, CERTIFICATE_FILE_KIND)?;
        let key = parse_key(&self.key, &config.key)?;
        let certificate = config.certificate.clone();
        let key_file = config.key.clone();
        let mismatch = |reason| TlsError::KeyMismatch { certificate, key: key_file, reason };
        let identity = CertifiedKey::from_der(chain, key, &crypto_provider()).map_err(mismatch)?;
        verify_chain(config, &identity.cert, &Arc::new(self.roots(config)?), listen_addresses, clock)?;
        Ok(identity)
    }

    /// The CA certificates that this process trusts.
    pub fn roots(&self, config: &TlsConfig) -> Result<RootCertStore, TlsError> {
        parse_roots(&self.ca, &config.ca)
    }

    /// Returns the expiry information of the CA certificates.
    pub fn ca_expiry_info(&self, config: &TlsConfig) -> Option<TlsCertificateInfo> {
        expiry::chain_expiry_info(
            TlsPurpose::CertificateAuthority,
            &config.ca,
            &parse_chain(&self.ca, &config.ca, CA_FILE_KIND).ok()?,
        )
    }
}

/// The CA of a fleet. It verifies certificates in the same way as the fleet's processes.
#[derive(Debug)]
pub struct CertificateAuthority {
    verifier: Arc<dyn ClientCertVerifier>,
    pub expires_at: Timestamp,
}

impl CertificateAuthority {
    /// Reads the CA's certificate.
    ///
    /// # Errors
    /// Fails if the file contains no usable certificate.
    pub fn open(ca_file: &Path) -> Result<Self, TlsError> {
        let pem = read_pem_file(ca_file, CA_FILE_KIND)?;
        let verifier = client_verifier(ca_file, &Arc::new(parse_roots(&pem, ca_file)?))?;
        let expiry_info = expiry::chain_expiry_info(
            TlsPurpose::CertificateAuthority,
            ca_file,
            &parse_chain(&pem, ca_file, CA_FILE_KIND)?,
        );
        let expires_at =
            expiry_info.ok_or_else(|| pem_error(ca_file, CA_FILE_KIND, "its dates cannot be read"))?.expires_at;
        Ok(Self { verifier, expires_at })
    }

    /// Verifies a DER certificate as of `time`. Like the fleet's processes, it ignores whether the CA itself has
    /// expired.
    ///
    /// # Errors
    /// Returns the reason why processes would reject the certificate.
    pub fn verify(&self, certificate: &[u8], time: Timestamp) -> Result<(), String> {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(time.unix_seconds()));
        let result = self.verifier.verify_client_cert(&CertificateDer::from(certificate), &[], time);
        result.map(|_| ()).map_err(|reason| match reason {
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                "it was issued by another CA".to_owned()
            }
            reason => reason.to_string(),
        })
    }
}

pub(super) fn parse_roots(pem: &[u8], file: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in parse_chain(pem, file, CA_FILE_KIND)? {
        roots.add(certificate).map_err(|reason| pem_error(file, CA_FILE_KIND, reason))?;
    }
    Ok(roots)
}

pub(super) const CERTIFICATE_FILE_KIND: &str = "certificate";
const KEY_FILE_KIND: &str = "private key";
const CA_FILE_KIND: &str = "CA certificate";

/// Returns a verifier that accepts client certificates issued by the CA.
pub(super) fn client_verifier(
    ca_file: &Path,
    roots: &Arc<RootCertStore>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let result = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), crypto_provider()).build();
    result.map_err(|reason| TlsError::Verifier { ca: ca_file.to_owned(), reason: reason.to_string() })
}

fn verify_chain(
    config: &TlsConfig,
    chain: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
    listen_addresses: &[SocketAddr],
    clock: &Clock,
) -> Result<(), TlsError> {
    let rejection_error = |role, reason: rustls::Error| match reason {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            let subject = format!("the certificate in {}", config.certificate.display());
            TlsError::Expired(certificate_errors::expired_message(
                &subject,
                certificate_errors::to_timestamp(not_after),
            ))
        }
        reason => {
            let certificate = config.certificate.clone();
            let ca = config.ca.clone();
            TlsError::Rejected { certificate, ca, role, reason: reason.to_string() }
        }
    };

    let [leaf, intermediates @ ..] = chain else {
        return Err(pem_error(&config.certificate, CERTIFICATE_FILE_KIND, "it is empty"));
    };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(clock.machine_time().unix_seconds()));
    let result = client_verifier(&config.ca, roots)?.verify_client_cert(leaf, intermediates, now);
    result.map_err(|reason| rejection_error("a client", reason))?;
    if listen_addresses.is_empty() {
        return Ok(());
    }

    let parsed = ParsedCertificate::try_from(leaf).map_err(|reason| rejection_error("a server", reason))?;
    let algorithms = crypto_provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
        .map_err(|reason| rejection_error("a server", reason))?;
    for address in listen_addresses.iter().map(SocketAddr::ip).filter(|address| !address.is_unspecified()) {
        let name_check = verify_server_name(&parsed, &ServerName::from(address));
        name_check.map_err(|_| TlsError::AddressNotCovered { certificate: config.certificate.clone(), address })?;
    }
    Ok(())
}

pub(super) fn parse_chain(
    pem: &[u8],
    file: &Path,
    kind: &'static str,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes_without_bom(pem)).collect();
    let chain = chain.map_err(|error| pem_error(file, kind, error))?;
    if chain.is_empty() { Err(pem_error(file, kind, "no CERTIFICATE section")) } else { Ok(chain) }
}

pub(super) fn parse_key(pem: &[u8], file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(bytes_without_bom(pem)).map_err(|error| pem_error(file, KEY_FILE_KIND, error))
}

/// A file that holds both is read once, so that they come from the same version of it.
pub(super) fn read_certificate_and_key(certificate: &Path, key: &Path) -> Result<(Vec<u8>, Vec<u8>), TlsError> {
    let certificate_pem = read_pem_file(certificate, CERTIFICATE_FILE_KIND)?;
    let key_pem = if key == certificate { certificate_pem.clone() } else { read_pem_file(key, KEY_FILE_KIND)? };
    Ok((certificate_pem, key_pem))
}

pub(super) fn read_pem_file(file: &Path, kind: &'static str) -> Result<Vec<u8>, TlsError> {
    std::fs::read(file).map_err(|error| pem_error(file, kind, error))
}

fn pem_error(file: &Path, kind: &'static str, reason: impl ToString) -> TlsError {
    TlsError::Pem { file: file.to_owned(), kind, reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_does_not_hide_the_first_pem_section() {
        let pem = |label: &str, sections: usize| {
            let section = format!("-----BEGIN {label}-----\nAQID\n-----END {label}-----\n");
            format!("\u{feff}{}", section.repeat(sections)).into_bytes()
        };
        let file = Path::new("own.pem");
        assert_eq!(parse_chain(&pem("CERTIFICATE", 2), file, CERTIFICATE_FILE_KIND).expect("a chain").len(), 2);
        assert_eq!(parse_key(&pem("PRIVATE KEY", 1), file).expect("a key").secret_der(), [1_u8, 2, 3]);
    }
}
