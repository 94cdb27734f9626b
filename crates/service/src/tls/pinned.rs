//! Trust in a CA that is known only by its fingerprint: for a machine that has no certificate yet.
//!
//! The server sends the CA's certificate along with its own. Everything else is checked as for any other call.

use super::{TlsError, provider};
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
pub fn fingerprint(pem: &str) -> Option<String> {
    CertificateDer::from_pem_slice(without_bom(pem).as_bytes()).ok().map(|certificate| of_der(&certificate))
}

fn of_der(certificate: &CertificateDer<'_>) -> String {
    hex::encode(Sha256::digest(certificate))
}

/// Trusts only the CA with this [`fingerprint`], and presents no certificate.
///
/// # Errors
/// When TLS cannot be set up.
pub fn with_pinned_root(fingerprint: &str) -> Result<ClientConfig, TlsError> {
    let algorithms = provider().signature_verification_algorithms;
    let verifier = Arc::new(Pinned { fingerprint: fingerprint.to_ascii_lowercase(), algorithms });
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

#[derive(Debug)]
struct Pinned {
    fingerprint: String,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let ca = chain.iter().find(|one| of_der(one) == self.fingerprint).ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
        verifier.map_err(|why| Error::General(why.to_string()))?.verify_server_cert(leaf, &[], name, ocsp, now)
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

    fn ca() -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().expect("randomness")).expect("signed")
    }

    #[test]
    fn a_server_must_be_signed_by_the_ca_and_not_merely_show_it() {
        let own = ca();
        let other = ca();
        let algorithms = provider().signature_verification_algorithms;
        let pinned = Pinned { fingerprint: fingerprint(&own.pem()).expect("PEM"), algorithms };
        let accepts = |signer: &CertifiedIssuer<'_, KeyPair>, shown: &CertifiedIssuer<'_, KeyPair>, called: &str| {
            let params = CertificateParams::new(["10.0.0.1".to_owned()]).expect("an address");
            let leaf = params.signed_by(&KeyPair::generate().expect("randomness"), signer).expect("signed");
            let name = ServerName::try_from(called).expect("an address");
            let now = UnixTime::now();
            pinned.verify_server_cert(leaf.der(), &[shown.der().clone()], &name, &[], now).is_ok()
        };
        assert!(accepts(&own, &own, "10.0.0.1"));
        assert!(!accepts(&own, &own, "10.0.0.2"), "another host of the fleet");
        assert!(!accepts(&other, &own, "10.0.0.1"), "the CA's certificate is public");
        assert!(!accepts(&other, &other, "10.0.0.1"));
    }
}
