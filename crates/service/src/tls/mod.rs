//! Transport security between the processes of a fleet: plain HTTP, or mutual TLS with certificates from the fleet's
//! own CA.
//!
//! With mutual TLS, every internal listener requires a client certificate from that CA. Every call presents one, and
//! verifies that the server's certificate is valid for the address that it called. None of these checks can be
//! disabled. Cryptography is provided by the `ring` crate.
//!
//! [`open_public_tls`] is for external clients, which have no certificates.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

pub(crate) mod certificate_errors;
pub mod expiry;
mod identity;
mod pinned;
mod public;
mod renewal;
mod report;
mod revocation;
pub mod x509;

pub use identity::CertificateAuthority;
pub use pinned::{certificate_fingerprint, client_config_with_pinned_ca};
pub use public::{PublicTls, TlsFiles, open_public_tls};
pub use report::report_certificates_until_stopped;
pub use revocation::{RevokedKeys, key_digest};

use crate::{Env, env::Clock};
use bulkhead_model::api::control_plane::TlsCertificateInfo;
use identity::PemFiles;
use renewal::{CurrentIdentity, RenewableCertificates};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    crypto::{CryptoProvider, ring},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

/// Mutual TLS between the servers of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// PEM file containing the certificate chain, leaf first. The certificate must be valid for every address that
    /// peers use to reach this process.
    pub certificate: PathBuf,
    /// PEM file containing the private key.
    pub key: PathBuf,
    /// PEM file containing the CA certificate used to verify both servers and clients.
    pub ca: PathBuf,
}

impl TlsConfig {
    /// The file that lists the [`RevokedKeys`]. It need not exist.
    pub fn revoked_keys_file(&self) -> PathBuf {
        self.ca.with_extension("revoked")
    }
}

/// The TLS settings of a client.
#[derive(Debug, Clone)]
pub struct ClientTls {
    pub config: ClientConfig,
    /// Servers with these keys are refused.
    pub revoked_keys: Option<RevokedKeys>,
}

impl From<ClientConfig> for ClientTls {
    fn from(config: ClientConfig) -> Self {
        Self { config, revoked_keys: None }
    }
}

/// Rejects plain HTTP on listeners that other machines can reach, unless `plain_http` is set. `listeners` has the name
/// and address of each listener that should use TLS.
///
/// # Errors
/// Reports the first listener that other machines can reach.
pub fn check_plain_http_allowed(
    tls: Option<&TlsConfig>,
    plain_http: bool,
    listeners: &[(&str, SocketAddr)],
) -> Result<(), String> {
    match listeners.iter().find(|(_, address)| !address.ip().is_loopback()) {
        Some((name, address)) if tls.is_none() && !plain_http => Err(format!(
            "{name} is {address}, which other machines may reach, but TLS is not configured; add a [tls] section, or \
             set plain_http = true on a trusted network"
        )),
        Some(_) | None => Ok(()),
    }
}

/// The reason why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{} contains no usable {kind}: {reason}", file.display())]
    Pem { file: PathBuf, kind: &'static str, reason: String },
    #[error("{} is not the key of the certificate in {}: {reason}", key.display(), certificate.display())]
    KeyMismatch { certificate: PathBuf, key: PathBuf, reason: rustls::Error },
    #[error("{0}")]
    Expired(String),
    #[error("the certificate in {} would be refused as {role} by peers that trust {}: {reason}", certificate.display(), ca.display())]
    Rejected { certificate: PathBuf, ca: PathBuf, role: &'static str, reason: String },
    #[error(
        "the certificate in {} is not valid for {address}; add that address to its subject alternative names",
        certificate.display()
    )]
    AddressNotCovered { certificate: PathBuf, address: IpAddr },
    #[error("cannot read the revoked keys in {}: {reason}", file.display())]
    RevokedKeys { file: PathBuf, reason: String },
    #[error("no trusted CAs were found on this machine: {0}")]
    NoRoots(String),
    #[error("TLS cannot be set up: {0}")]
    Setup(#[from] rustls::Error),
    #[error("the CA in {} cannot verify clients: {reason}", ca.display())]
    Verifier { ca: PathBuf, reason: String },
}

/// Mutual TLS with the certificate, key and CA of a [`TlsConfig`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MutualTls {
    config: TlsConfig,
    listen_addresses: Arc<[SocketAddr]>,
    clock: Clock,
    current_identity: Arc<CurrentIdentity>,
    /// The expiry information of the CA, which is loaded only at startup.
    ca_expiry_info: Option<TlsCertificateInfo>,
    server: Arc<ServerConfig>,
    client: ClientConfig,
    revoked_keys: RevokedKeys,
}

impl MutualTls {
    /// Reads and validates the certificate, key and CA files. The key must belong to the certificate, the CA must
    /// accept the certificate at the time of `clock`, and the certificate must be valid for `listen_addresses`. If that
    /// list is empty, it is validated only as a client certificate.
    ///
    /// # Errors
    /// Reports the file and its problem.
    pub fn open(config: &TlsConfig, listen_addresses: &[SocketAddr], clock: &Clock) -> Result<Self, TlsError> {
        let files = PemFiles::read(config)?;
        let certified_key = files.validated_identity(config, listen_addresses, clock)?;
        let roots = Arc::new(files.roots(config)?);
        let ca_expiry_info = files.ca_expiry_info(config);
        let current_identity = Arc::new(CurrentIdentity::new(certified_key, files));
        let verifier = identity::client_verifier(&config.ca, &roots)?;
        let server = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(current_identity.clone());

        let client = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_cert_resolver(current_identity.clone());

        Ok(Self {
            config: config.clone(),
            listen_addresses: listen_addresses.into(),
            clock: clock.clone(),
            current_identity,
            ca_expiry_info,
            server: Arc::new(server),
            client,
            revoked_keys: RevokedKeys::open(config.revoked_keys_file())?,
        })
    }

    /// Returns a server configuration that presents this process's certificate, and requires every client to present
    /// one from the CA.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.server)
    }

    /// Returns a client configuration that trusts only the CA, and presents this process's certificate.
    pub fn client_config(&self) -> ClientTls {
        ClientTls { config: self.client.clone(), revoked_keys: Some(self.revoked_keys.clone()) }
    }

    /// Reads the files again, and uses a renewed certificate and key for new connections. Returns whether they had
    /// changed. The CA is loaded only at startup.
    ///
    /// # Errors
    /// Fails if the files would be rejected at startup. The current certificate stays in use, and the same file
    /// contents are not tried again.
    pub fn reload_if_changed(&self) -> Result<bool, TlsError> {
        let files = PemFiles::read(&self.config)?;
        if !self.current_identity.record_if_changed(&files) {
            return Ok(false);
        }
        let certified_key = files.validated_identity(&self.config, &self.listen_addresses, &self.clock)?;
        self.current_identity.replace(certified_key);
        Ok(true)
    }

    /// The certificates in use: this process's own, and the CA.
    pub fn active_certificates(&self) -> Vec<TlsCertificateInfo> {
        self.current_identity
            .expiry_info(&self.config.certificate)
            .into_iter()
            .chain(self.ca_expiry_info.clone())
            .collect()
    }
}

impl RenewableCertificates for MutualTls {
    fn reload_if_changed(&self) -> Result<bool, TlsError> {
        Self::reload_if_changed(self)
    }

    fn active_certificates(&self) -> Vec<TlsCertificateInfo> {
        Self::active_certificates(self)
    }
}

/// How connections between the processes of a fleet are secured. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub enum TransportSecurity {
    /// Plain HTTP, for a single machine: any process that reaches a listener can connect.
    #[default]
    Plain,
    Mutual(Box<MutualTls>),
}

impl TransportSecurity {
    /// Uses mutual TLS if `config` is given. Reloads the certificate and the revoked keys while the tasks of `env` run,
    /// and warns before the certificate expires. `listen_addresses` are the addresses at which this process serves its
    /// peers.
    ///
    /// # Errors
    /// Fails in the same cases as [`MutualTls::open`].
    pub fn open(config: Option<&TlsConfig>, listen_addresses: &[SocketAddr], env: &Env) -> Result<Self, TlsError> {
        let Some(config) = config else { return Ok(Self::Plain) };
        let mutual = MutualTls::open(config, listen_addresses, &env.clock)?;
        env.tasks
            .spawn("certificate", renewal::watch_for_renewal(env.clone(), config.certificate.clone(), mutual.clone()));
        env.tasks.spawn("revoked keys", mutual.revoked_keys.clone().reload_until_stopped(env.clone()));
        Ok(Self::Mutual(Box::new(mutual)))
    }

    /// Returns `None` with plain HTTP.
    pub fn revoked_keys(&self) -> Option<RevokedKeys> {
        match self {
            Self::Plain => None,
            Self::Mutual(mutual) => Some(mutual.revoked_keys.clone()),
        }
    }

    /// Returns the TLS configuration for listeners, or `None` with plain HTTP.
    pub fn server_config(&self) -> Option<Arc<ServerConfig>> {
        match self {
            Self::Plain => None,
            Self::Mutual(mutual) => Some(mutual.server_config()),
        }
    }

    /// The certificates in use; none with plain HTTP.
    pub fn active_certificates(&self) -> Vec<TlsCertificateInfo> {
        match self {
            Self::Plain => Vec::new(),
            Self::Mutual(mutual) => mutual.active_certificates(),
        }
    }

    /// Returns the TLS configuration for outgoing calls, or `None` with plain HTTP.
    pub fn client_config(&self) -> Option<ClientTls> {
        match self {
            Self::Plain => None,
            Self::Mutual(mutual) => Some(mutual.client_config()),
        }
    }
}

/// Returns a client configuration that trusts the system's CAs, for calls to servers outside the fleet. Reads files.
///
/// # Errors
/// Fails if the system has no trusted CAs.
pub fn client_config_with_system_roots() -> Result<ClientConfig, TlsError> {
    let mut roots = RootCertStore::empty();
    let native_certs = rustls_native_certs::load_native_certs();
    if roots.add_parsable_certificates(native_certs.certs).0 == 0 {
        let reason = native_certs.errors.first().map(ToString::to_string);
        return Err(TlsError::NoRoots(reason.unwrap_or_else(|| "install the package ca-certificates".into())));
    }
    client_config_with_roots(roots)
}

/// Like [`client_config_with_system_roots`], but trusts the CAs in `file`.
///
/// # Errors
/// Fails if the file contains no certificate.
pub fn client_config_with_ca_file(file: &Path) -> Result<ClientConfig, TlsError> {
    client_config_with_roots(identity::parse_roots(&identity::read_pem_file(file, "CA")?, file)?)
}

fn client_config_with_roots(roots: RootCertStore) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(crypto_provider()).with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Returns a client configuration that trusts no CA, for clients that use only plain HTTP.
pub(crate) fn client_config_with_no_roots() -> ClientConfig {
    ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
