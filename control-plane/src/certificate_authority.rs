//! Creates the fleet's CA and issues TLS certificates for its processes.

use bulkhead_model::{Timestamp, api::control_plane::TlsPurpose};
use bulkhead_service::{
    access::{Identity, Role},
    env::{Clock, Rng},
    tls::{CertificateAuthority, TlsError, expiry, key_digest, x509},
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm, SigningKey as _,
};
use std::{
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

const DAY: Duration = Duration::from_secs(86_400);
/// The start of the year 2020, as the time since the Unix epoch.
const VALID_FROM: Duration = Duration::from_secs(1_577_836_800);
/// The CA's common name. Every certificate names it as its issuer, so it must never change.
const CA_NAME: &str = "Bulkhead fleet CA";

/// A certificate and its key, in PEM.
pub struct CertificateAndKey {
    pub certificate: String,
    pub key: String,
}

/// Creates a CA.
///
/// # Errors
/// Fails if a key cannot be generated.
pub fn create_ca(days: u32, clock: &Clock) -> Result<CertificateAndKey, Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    Ok(CertificateAndKey { certificate: ca_params(days, clock)?.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// Issues a certificate for a process that serves at these addresses or host names and also acts as a client. `ca_key`
/// is the CA's private key in PEM.
///
/// # Errors
/// Fails if `ca_key` is not a valid key.
pub fn issue(ca_key: &str, name: &str, hosts: &[String], days: u32, clock: &Clock) -> Result<CertificateAndKey, Error> {
    issue_with_role(ca_key, (name, None), hosts, days, clock)
}

/// Like [`issue`], but the certificate can state a role.
///
/// # Errors
/// Fails if `ca_key` is not a valid key.
pub fn issue_with_role(
    ca_key: &str,
    subject: (&str, Option<Role>),
    hosts: &[String],
    days: u32,
    clock: &Clock,
) -> Result<CertificateAndKey, Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    Ok(CertificateAndKey { certificate: sign(ca_key, subject, hosts, &key, days, clock)?, key: key.serialize_pem() })
}

/// Like [`issue`], but for a P-256 public key that was generated elsewhere and is given as a curve point. Returns the
/// certificate in PEM.
///
/// # Errors
/// Fails if `ca_key` is not a valid key.
pub fn issue_for_public_key(
    ca_key: &str,
    (name, role): (&str, Role),
    address: IpAddr,
    key: &[u8],
    days: u32,
    clock: &Clock,
) -> Result<String, Error> {
    sign(ca_key, (name, Some(role)), &[address.to_string()], &EcPublicKey(key), days, clock)
}

/// Returns the digest by which a host's key is revoked. `public_key` is a P-256 point in hexadecimal.
pub fn host_key_digest(public_key: &str) -> String {
    key_digest(&EcPublicKey(&hex::decode(public_key).unwrap_or_default()).subject_public_key_info())
}

struct EcPublicKey<'a>(&'a [u8]);

impl PublicKeyData for EcPublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

fn sign(
    ca_key: &str,
    (name, role): (&str, Option<Role>),
    hosts: &[String],
    key: &impl PublicKeyData,
    days: u32,
    clock: &Clock,
) -> Result<String, Error> {
    let issuer = Issuer::new(ca_params(days, clock)?, KeyPair::from_pem(ca_key)?);
    let mut leaf_params = certificate_params(hosts.to_vec(), name, days, clock)?;
    if let Some(role) = role {
        let uri = Identity { role, host: name.to_owned() }.to_uri();
        leaf_params.subject_alt_names.push(SanType::URI(uri.try_into()?));
    }
    leaf_params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    leaf_params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(leaf_params.signed_by(key, &issuer)?.pem())
}

/// The reasons that certificates cannot be renewed.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    #[error("cannot read {} ({reason}); create it with `bulkhead tls authority`", file.display())]
    KeyUnreadable { file: PathBuf, reason: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot sign certificates: {0}")]
    SigningFailed(#[from] Error),
    /// The CA has expired, or expires too soon.
    #[error("{0}")]
    CaExpiring(String),
    #[error("{} is not the key of {}", key.display(), certificate.display())]
    KeyMismatch { key: PathBuf, certificate: PathBuf },
}

/// Renews the certificates that a CA has issued, using the CA's key.
pub struct CertificateRenewer {
    authority: CertificateAuthority,
    key: KeyPair,
    dir: PathBuf,
}

impl CertificateRenewer {
    /// Reads `ca.crt` and `ca.key` in `dir`.
    ///
    /// # Errors
    /// Fails if either file cannot be used, or if the CA has expired.
    pub fn open(dir: &Path, clock: &Clock) -> Result<Self, RenewalError> {
        let file = dir.join("ca.key");
        let key = fs::read_to_string(&file).map_err(|reason| RenewalError::KeyUnreadable { file, reason })?;
        let renewer = Self {
            authority: CertificateAuthority::open(&dir.join("ca.crt"))?,
            key: KeyPair::from_pem(key.trim_start_matches('\u{feff}'))?,
            dir: dir.to_owned(),
        };
        if renewer.authority.expires_at <= clock.machine_time() {
            Err(renewer.expiry_error(clock))
        } else {
            Ok(renewer)
        }
    }

    fn expiry_error(&self, clock: &Clock) -> RenewalError {
        let file = self.dir.join("ca.crt");
        let expires_at = self.authority.expires_at;
        let file = file.display().to_string();
        RenewalError::CaExpiring(expiry::describe_expiry(
            TlsPurpose::CertificateAuthority,
            &file,
            expires_at,
            clock.machine_time(),
        ))
    }

    /// Checks that this CA issued the certificate to a process. `der` is the certificate's encoding. Expiry is ignored.
    ///
    /// # Errors
    /// Fails with the reason why processes that trust this CA reject the certificate.
    pub fn check_issued_by_this_ca(&self, der: &[u8], certificate: &x509::Certificate) -> Result<(), String> {
        if certificate.is_self_signed() {
            return Err("it is self-signed".into());
        }
        self.authority.verify(der, certificate.expires_at)
    }

    /// Reissues a certificate for `days`, but not beyond the CA's expiry. Returns the certificate in DER and its expiry
    /// time.
    ///
    /// # Errors
    /// Fails if the CA expires no later than the current certificate, or does not accept the new one.
    pub fn renew(
        &self,
        certificate: &x509::Certificate,
        days: u32,
        clock: &Clock,
    ) -> Result<(Vec<u8>, Timestamp), RenewalError> {
        let now = clock.machine_time();
        let expires_at = now.plus(DAY * days).min(self.authority.expires_at);
        if expires_at == self.authority.expires_at && expires_at <= certificate.expires_at {
            return Err(self.expiry_error(clock));
        }

        let serial = Rng::from_os().u128().to_be_bytes();
        let renewed_der = certificate.reissue(serial, (valid_from(now), expires_at), |body| self.key.sign(body))?;

        // Verify the new certificate, so that the file is never replaced with an invalid one.
        match self.authority.verify(&renewed_der, now) {
            Ok(()) => Ok((renewed_der, expires_at)),
            Err(_) => {
                Err(RenewalError::KeyMismatch { key: self.dir.join("ca.key"), certificate: self.dir.join("ca.crt") })
            }
        }
    }
}

fn ca_params(days: u32, clock: &Clock) -> Result<CertificateParams, Error> {
    let mut ca = certificate_params(Vec::new(), CA_NAME, days, clock)?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(ca)
}

fn certificate_params(hosts: Vec<String>, name: &str, days: u32, clock: &Clock) -> Result<CertificateParams, Error> {
    let now = clock.machine_time();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = SystemTime::from(valid_from(now)).into();
    params.not_after = SystemTime::from(now.plus(DAY * days)).into();
    Ok(params)
}

/// Certificates are valid from long ago, because the verifier's clock may be behind, or this one may be years ahead.
fn valid_from(now: Timestamp) -> Timestamp {
    now.minus(DAY).min(Timestamp(0).plus(VALID_FROM))
}
