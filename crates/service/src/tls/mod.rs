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
mod mutual;
mod pinned;
mod public;
mod renewal;
mod replacement;
mod report;
mod revocation;
mod verification_time;
pub mod x509;

pub use identity::CertificateAuthority;
pub use mutual::MutualTls;
pub(crate) use mutual::VerifiedClient;
pub use pinned::{certificate_fingerprint, client_config_with_pinned_ca};
pub use public::{PublicTls, TlsFiles, open_public_tls};
pub use report::{report_certificates_until_stopped, report_with_token_user};
pub use revocation::{RevokedKeys, key_digest};

use crate::{Env, access::Role, env::UnfinishedTaskError, reload};
use bulkhead_model::api::control_plane::TlsCertificateInfo;
use rustls::{
    ClientConfig, RootCertStore,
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

    /// The file in which the processes of one role can have a certificate of their own for the same key, such as
    /// `fleet.router.crt` beside `fleet.crt`. It need not exist.
    pub fn certificate_of_role(&self, role: &Role) -> PathBuf {
        self.certificate.with_extension(format!("{role}.crt"))
    }
}

/// The TLS settings of a client.
#[derive(Debug, Clone)]
pub enum ClientTls {
    Fixed(Arc<ClientConfig>),
    /// Follows the changes of the files, and refuses servers whose keys are revoked.
    Mutual(MutualTls),
}

impl ClientTls {
    /// Returns the configuration for a new connection.
    pub fn config(&self) -> Arc<ClientConfig> {
        match self {
            Self::Fixed(config) => Arc::clone(config),
            Self::Mutual(mutual) => mutual.current_client_config(),
        }
    }
}

impl From<ClientConfig> for ClientTls {
    fn from(config: ClientConfig) -> Self {
        Self::Fixed(Arc::new(config))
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
    #[error("the certificates could not be read: {0}")]
    Unfinished(#[from] UnfinishedTaskError),
    #[error("TLS cannot be set up: {0}")]
    Setup(#[from] rustls::Error),
    #[error("the CA in {} cannot verify clients: {reason}", ca.display())]
    Verifier { ca: PathBuf, reason: String },
}

/// How connections between the processes of a fleet are secured. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub enum TransportSecurity {
    /// Plain HTTP, for a single machine: any process that reaches a listener can connect.
    #[default]
    Plain,
    Mutual(MutualTls),
}

impl TransportSecurity {
    /// Uses mutual TLS if `config` is given. Reloads the certificate and the revoked keys while the tasks of `env` run,
    /// and warns before the certificate expires. `listen_addresses` are the addresses at which this process serves its
    /// peers.
    ///
    /// # Errors
    /// Fails in the same cases as [`MutualTls::open`].
    pub fn open(config: Option<&TlsConfig>, listen_addresses: &[SocketAddr], env: &Env) -> Result<Self, TlsError> {
        Self::open_as(None, config, listen_addresses, env)
    }

    /// Like [`TransportSecurity::open`], but prefers the [certificate of the role](TlsConfig::certificate_of_role).
    pub fn open_as(
        role: Option<Role>,
        config: Option<&TlsConfig>,
        listen_addresses: &[SocketAddr],
        env: &Env,
    ) -> Result<Self, TlsError> {
        let Some(config) = config else { return Ok(Self::Plain) };
        let mutual = MutualTls::open_as(role, config, listen_addresses, &env.clock)?;
        mutual.watch();
        mutual.restrict_to(&env.isolation.peers);

        env.tasks
            .spawn("certificate", renewal::watch_for_renewal(env.clone(), config.certificate.clone(), mutual.clone()));
        env.tasks.spawn("revoked keys", mutual.revoked_keys().clone().reload_until_stopped(env.clone()));
        env.tasks.spawn("secret files", reload::reload_until_stopped(env.clone()));
        Ok(Self::Mutual(mutual))
    }

    /// Returns `None` with plain HTTP.
    pub fn mutual_tls(&self) -> Option<&MutualTls> {
        match self {
            Self::Plain => None,
            Self::Mutual(mutual) => Some(mutual),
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

/// Returns the cryptography that all TLS connections use.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but it is faster than aws-lc-rs (ADR 0038)")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
