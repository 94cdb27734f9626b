//! Checks the certificates for S3 clients before they are sent to the hosts.

use bulkhead_service::tls::crypto_provider;
use rustls::{
    client::verify_server_name,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    server::ParsedCertificate,
    sign::CertifiedKey,
};

/// Checks that a key belongs to a certificate. Both are PEM text. An error is the name of the faulty key in the fleet
/// file, and the reason.
pub fn check_pair(certificate: &str, key: &str) -> Result<(), (&'static str, &'static str)> {
    let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<Vec<_>, _>>();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or(("certificate", "expected a certificate chain in PEM format"))?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes());
    let key = key.map_err(|_| ("key", "expected a private key in PEM format, without a passphrase"))?;

    let mismatch =
        ("key", "the key does not match the certificate; the server's certificate must come first in its file");
    CertifiedKey::from_der(chain, key, &crypto_provider()).map(drop).map_err(|_| mismatch)
}

/// Returns whether the first certificate in a PEM text is valid for a host name.
pub fn covers(certificate: &str, host_name: &str) -> bool {
    let Ok(leaf) = CertificateDer::from_pem_slice(certificate.as_bytes()) else { return false };
    let Ok(name) = ServerName::try_from(host_name) else { return false };
    let Ok(parsed) = ParsedCertificate::try_from(&leaf) else { return false };
    verify_server_name(&parsed, &name).is_ok()
}
