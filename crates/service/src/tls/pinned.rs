//! Trusts a CA that is known only by its fingerprint. Used by a machine that has no TLS certificates yet.
//!
//! The server sends the CA's certificate along with its own. If the fingerprint of the CA's certificate matches, the
//! server's certificate is verified against that CA in the usual way.

use super::{TlsError, crypto_provider};
use bulkhead_model::text::without_bom;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// The SHA-256 of the first certificate in a PEM text, in hex; `None` if there is none.
pub fn certificate_fingerprint(pem: &str) -> Option<String> {
    CertificateDer::from_pem_slice(without_bom(pem).as_bytes()).ok().map(|certificate| der_fingerprint(&certificate))
}

fn der_fingerprint(certificate: &CertificateDer<'_>) -> String {
    hex::encode(Sha256::digest(certificate))
}

/// Returns a client configuration that trusts only the CA with this [`certificate_fingerprint`], and presents no
/// certificate.
///
/// # Errors
/// Fails if TLS cannot be set up.
pub fn client_config_with_pinned_ca(fingerprint: &str) -> Result<ClientConfig, TlsError> {
    let algorithms = crypto_provider().signature_verification_algorithms;
    let verifier = Arc::new(PinnedCaVerifier { fingerprint: fingerprint.to_ascii_lowercase(), algorithms });
    let builder = ClientConfig::builder_with_provider(crypto_provider()).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

#[derive(Debug)]
struct PinnedCaVerifier {
    fingerprint: String,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let ca = chain
            .iter()
            .find(|certificate| der_fingerprint(certificate) == self.fingerprint)
            .ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto_provider()).build();
        verifier.map_err(|reason| Error::General(reason.to_string()))?.verify_server_cert(leaf, &[], name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    fn generate_ca() -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness"))
            .expect("signed")
    }

    #[test]
    fn server_certificate_must_be_signed_by_the_pinned_ca() {
        let pinned_ca = generate_ca();
        let other_ca = generate_ca();
        let algorithms = crypto_provider().signature_verification_algorithms;
        let verifier =
            PinnedCaVerifier { fingerprint: certificate_fingerprint(&pinned_ca.pem()).expect("PEM"), algorithms };
        let accepts =
            |signer: &CertifiedIssuer<'_, KeyPair>, presented_ca: &CertifiedIssuer<'_, KeyPair>, server_name: &str| {
                let params = CertificateParams::new(["10.0.0.1".to_owned()]).expect("an address");
                let leaf = params
                    .signed_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness"), signer)
                    .expect("signed");
                let name = ServerName::try_from(server_name).expect("an address");
                let now = UnixTime::now();
                verifier.verify_server_cert(leaf.der(), &[presented_ca.der().clone()], &name, &[], now).is_ok()
            };

        assert!(accepts(&pinned_ca, &pinned_ca, "10.0.0.1"));
        assert!(!accepts(&pinned_ca, &pinned_ca, "10.0.0.2"), "the certificate is for a different address");
        assert!(
            !accepts(&other_ca, &pinned_ca, "10.0.0.1"),
            "presenting the pinned CA is not enough if it did not sign the certificate"
        );
        assert!(!accepts(&other_ca, &other_ca, "10.0.0.1"));
    }
}
