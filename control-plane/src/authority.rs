//! Creates the fleet's CA and issues TLS certificates for its processes.

use bulkhead_model::{Timestamp, api::control_plane::TlsPurpose};
use bulkhead_service::{
    env::{Clock, Rng},
    tls::{Authority, TlsError, expiry, x509},
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm, SigningKey as _,
};
use std::{
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

const DAY: Duration = Duration::from_secs(86_400);
/// Name of the CA. Certificates refer to it, so it must never change.
const NAME: &str = "Bulkhead fleet CA";

/// A certificate and its key, in PEM.
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

/// Creates a CA.
///
/// # Errors
/// When no key can be generated.
pub fn found(days: u32, clock: &Clock) -> Result<Pair, Error> {
    let key = KeyPair::generate()?;
    Ok(Pair { certificate: ca(days, clock)?.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// Issues a certificate for a process that serves at these addresses or host names and also acts as a client. `authority` is the CA's key.
///
/// # Errors
/// When `authority` is not a valid key.
pub fn issue(authority: &str, name: &str, hosts: &[String], days: u32, clock: &Clock) -> Result<Pair, Error> {
    let key = KeyPair::generate()?;
    Ok(Pair { certificate: sign(authority, name, hosts, &key, days, clock)?, key: key.serialize_pem() })
}

/// The same for a P-256 key that was made elsewhere, given as a point. Returns the certificate in PEM.
///
/// # Errors
/// When `authority` is not a valid key.
pub fn certify(
    authority: &str,
    name: &str,
    address: IpAddr,
    key: &[u8],
    days: u32,
    clock: &Clock,
) -> Result<String, Error> {
    sign(authority, name, &[address.to_string()], &Point(key), days, clock)
}

struct Point<'a>(&'a [u8]);

impl PublicKeyData for Point<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

fn sign(
    authority: &str,
    name: &str,
    hosts: &[String],
    key: &impl PublicKeyData,
    days: u32,
    clock: &Clock,
) -> Result<String, Error> {
    let issuer = Issuer::new(ca(days, clock)?, KeyPair::from_pem(authority)?);
    let mut leaf = params(hosts.to_vec(), name, days, clock)?;
    leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(leaf.signed_by(key, &issuer)?.pem())
}

/// Why certificates cannot be renewed.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    #[error("cannot read {} ({why}); create it with `bulkhead tls authority`", file.display())]
    Key { file: PathBuf, why: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot sign certificates: {0}")]
    Signature(#[from] Error),
    /// The CA has expired, or expires too soon.
    #[error("{0}")]
    Expires(String),
    #[error("{} is not the key of {}", key.display(), certificate.display())]
    Mismatch { key: PathBuf, certificate: PathBuf },
}

/// A CA that renews the certificates that it has issued.
pub struct Signer {
    authority: Authority,
    key: KeyPair,
    dir: PathBuf,
}

impl Signer {
    /// Reads `ca.crt` and `ca.key` in `dir`.
    ///
    /// # Errors
    /// When one of them cannot be used, or the CA has expired.
    pub fn open(dir: &Path, clock: &Clock) -> Result<Self, RenewalError> {
        let file = dir.join("ca.key");
        let key = fs::read_to_string(&file).map_err(|why| RenewalError::Key { file, why })?;
        let signer = Self {
            authority: Authority::open(&dir.join("ca.crt"))?,
            key: KeyPair::from_pem(key.trim_start_matches('\u{feff}'))?,
            dir: dir.to_owned(),
        };
        if signer.authority.expires_at <= clock.machine() { Err(signer.expires(clock)) } else { Ok(signer) }
    }

    fn expires(&self, clock: &Clock) -> RenewalError {
        let file = self.dir.join("ca.crt");
        let expires_at = self.authority.expires_at;
        let file = file.display().to_string();
        RenewalError::Expires(expiry::describe(TlsPurpose::Authority, &file, expires_at, clock.machine()))
    }

    /// Checks that this CA has issued a certificate (`der`) to a process, whether it has expired or not.
    ///
    /// # Errors
    /// Why processes that trust this CA refuse it.
    pub fn has_issued(&self, der: &[u8], certificate: &x509::Certificate) -> Result<(), String> {
        if certificate.is_self_signed() {
            return Err("it is self-signed".into());
        }
        self.authority.accepts(der, certificate.expires_at)
    }

    /// Issues a certificate again for `days`, but no longer than the CA is valid. Returns it in DER, and when it expires.
    ///
    /// # Errors
    /// When the CA expires no later than the present certificate, or does not accept the new one.
    pub fn renew(
        &self,
        certificate: &x509::Certificate,
        days: u32,
        clock: &Clock,
    ) -> Result<(Vec<u8>, Timestamp), RenewalError> {
        let now = clock.machine();
        let expires_at = now.plus(DAY * days).min(self.authority.expires_at);
        if expires_at == self.authority.expires_at && expires_at <= certificate.expires_at {
            return Err(self.expires(clock));
        }
        let serial = Rng::from_os().u128().to_be_bytes();
        // The reader's clock may be slightly behind.
        let renewed = certificate.reissue(serial, (now.minus(DAY), expires_at), |body| self.key.sign(body))?;
        // The file is replaced only by what works.
        match self.authority.accepts(&renewed, now) {
            Ok(()) => Ok((renewed, expires_at)),
            Err(_) => {
                Err(RenewalError::Mismatch { key: self.dir.join("ca.key"), certificate: self.dir.join("ca.crt") })
            }
        }
    }
}

fn ca(days: u32, clock: &Clock) -> Result<CertificateParams, Error> {
    let mut ca = params(Vec::new(), NAME, days, clock)?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(ca)
}

fn params(hosts: Vec<String>, name: &str, days: u32, clock: &Clock) -> Result<CertificateParams, Error> {
    let now = SystemTime::from(clock.machine());
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    // The reader's clock may be slightly behind.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}
