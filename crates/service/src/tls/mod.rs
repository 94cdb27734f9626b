//! Connections between the processes of a fleet: plain HTTP, or mutual TLS with certificates of the fleet's own CA.
//!
//! With mutual TLS, every listener for our own processes requires a certificate of that CA, and every call presents one and verifies that the
//! server's certificate names the address it called. No part of this can be switched off. The crypto provider is ring.
//!
//! [`public()`] is for clients from outside, which have no certificates.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

pub mod expiry;
mod identity;
mod pinned;
mod public;
pub(crate) mod refusal;
mod renewal;
mod report;
pub mod x509;

pub use identity::Authority;
pub use pinned::{fingerprint, with_pinned_root};
pub use public::{Public, TlsFiles, public};
pub use report::report;

use crate::{Env, env::Clock};
use bulkhead_model::api::control_plane::TlsCertificate;
use identity::Files;
use renewal::{Current, Renewable};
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
    /// PEM file containing the certificate chain, leaf first. The certificate must be valid for every address that peers use to reach this process.
    pub certificate: PathBuf,
    /// PEM file containing the private key.
    pub key: PathBuf,
    /// PEM file containing the CA certificate used to verify both servers and clients.
    pub ca: PathBuf,
}

/// Refuses plain HTTP where other machines can reach a listener, unless `plain_http` is set. `listeners` are those that should have TLS, by name.
///
/// # Errors
/// Names the first listener that other machines can reach.
pub fn check_plain(tls: Option<&TlsConfig>, plain_http: bool, listeners: &[(&str, SocketAddr)]) -> Result<(), String> {
    match listeners.iter().find(|(_, address)| !address.ip().is_loopback()) {
        Some((name, address)) if tls.is_none() && !plain_http => Err(format!(
            "{name} is {address}, which other machines may reach, but TLS is not configured; add a [tls] \
             section, or set plain_http = true on a trusted network"
        )),
        Some(_) | None => Ok(()),
    }
}

/// Why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{} contains no usable {what}: {why}", file.display())]
    Pem { file: PathBuf, what: &'static str, why: String },
    #[error("{} is not the key of the certificate in {}: {why}", key.display(), certificate.display())]
    Mismatch { certificate: PathBuf, key: PathBuf, why: rustls::Error },
    #[error("{0}")]
    Expired(String),
    #[error("the certificate in {} would be refused as {role} by peers that trust {}: {why}", certificate.display(), ca.display())]
    Refused { certificate: PathBuf, ca: PathBuf, role: &'static str, why: String },
    #[error(
        "the certificate in {} is not valid for {address}; add that address to its subject alternative names",
        certificate.display()
    )]
    Nameless { certificate: PathBuf, address: IpAddr },
    #[error("no trusted CAs were found on this machine: {0}")]
    NoRoots(String),
    #[error("TLS cannot be set up: {0}")]
    Setup(#[from] rustls::Error),
    #[error("the CA in {} cannot verify clients: {why}", ca.display())]
    Verifier { ca: PathBuf, why: String },
}

/// Mutual TLS with the identity that a [`TlsConfig`] names. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Mutual {
    config: TlsConfig,
    listeners: Arc<[SocketAddr]>,
    clock: Clock,
    current: Arc<Current>,
    /// The CA, which is read at the start only.
    ca: Option<TlsCertificate>,
    server: Arc<ServerConfig>,
    client: ClientConfig,
}

impl Mutual {
    /// Reads the files and checks them: the key must belong to the certificate, the CA must accept the certificate for its use at the time of
    /// `clock`, and the certificate must name `listeners`. Without listeners it is checked for a client only.
    ///
    /// # Errors
    /// Names the file and what is wrong with it.
    pub fn open(config: &TlsConfig, listeners: &[SocketAddr], clock: &Clock) -> Result<Self, TlsError> {
        let files = Files::read(config)?;
        let key = files.identity(config, listeners, clock)?;
        let roots = Arc::new(files.roots(config)?);
        let ca = files.authority(config);
        let current = Arc::new(Current::new(key, files));
        let verifier = identity::client_verifier(&config.ca, &roots)?;
        let server = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(current.clone());
        let client = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_cert_resolver(current.clone());
        let config = config.clone();
        let listeners = listeners.into();
        let clock = clock.clone();
        Ok(Self { config, listeners, clock, current, ca, server: Arc::new(server), client })
    }

    /// Serves with this identity, and requires a certificate of the CA from every client.
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.server)
    }

    /// Trusts only the CA, and presents this identity.
    pub fn client(&self) -> ClientConfig {
        self.client.clone()
    }

    /// Reads the files again, and uses a renewed certificate and key for new connections. Returns whether there were any. The CA is read at the
    /// start only.
    ///
    /// # Errors
    /// When the files would be refused at a start. The current identity stays in use, and the same files are not tried again.
    pub fn renew(&self) -> Result<bool, TlsError> {
        let files = Files::read(&self.config)?;
        if !self.current.is_news(&files) {
            return Ok(false);
        }
        let key = files.identity(&self.config, &self.listeners, &self.clock)?;
        self.current.replace(key);
        Ok(true)
    }

    /// The certificates in use: this process's own, and the CA.
    pub fn in_use(&self) -> Vec<TlsCertificate> {
        self.current.expiry(&self.config.certificate).into_iter().chain(self.ca.clone()).collect()
    }
}

impl Renewable for Mutual {
    fn renew(&self) -> Result<bool, TlsError> {
        Self::renew(self)
    }

    fn in_use(&self) -> Vec<TlsCertificate> {
        Self::in_use(self)
    }
}

/// How a process connects to the others of its fleet. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub enum Wire {
    /// Plain HTTP, for a single machine: any process that reaches a listener can connect.
    #[default]
    Plain,
    Mutual(Box<Mutual>),
}

impl Wire {
    /// Mutual TLS if `config` is given. Renews the certificate while the tasks of `env` run, and warns before it expires. `listeners` are the
    /// addresses of this process.
    ///
    /// # Errors
    /// As [`Mutual::open`].
    pub fn open(config: Option<&TlsConfig>, listeners: &[SocketAddr], env: &Env) -> Result<Self, TlsError> {
        let Some(config) = config else { return Ok(Self::Plain) };
        let mutual = Mutual::open(config, listeners, &env.clock)?;
        env.tasks.spawn("certificate", renewal::follow(env.clone(), config.certificate.clone(), mutual.clone()));
        Ok(Self::Mutual(Box::new(mutual)))
    }

    /// For listeners.
    pub fn server(&self) -> Option<Arc<ServerConfig>> {
        match self {
            Self::Plain => None,
            Self::Mutual(mutual) => Some(mutual.server()),
        }
    }

    /// The certificates in use; none with plain HTTP.
    pub fn in_use(&self) -> Vec<TlsCertificate> {
        match self {
            Self::Plain => Vec::new(),
            Self::Mutual(mutual) => mutual.in_use(),
        }
    }

    /// For calls.
    pub fn client(&self) -> Option<ClientConfig> {
        match self {
            Self::Plain => None,
            Self::Mutual(mutual) => Some(mutual.client()),
        }
    }
}

/// Trusts the CAs that the machine trusts: for calls to servers outside of the fleet. Reads files.
///
/// # Errors
/// When the machine has no CAs.
pub fn with_system_roots() -> Result<ClientConfig, TlsError> {
    let mut roots = RootCertStore::empty();
    let found = rustls_native_certs::load_native_certs();
    if roots.add_parsable_certificates(found.certs).0 == 0 {
        let why = found.errors.first().map(ToString::to_string);
        return Err(TlsError::NoRoots(why.unwrap_or_else(|| "install the package ca-certificates".into())));
    }
    trusting(roots)
}

/// The same for a server whose certificate is of a CA in this file.
///
/// # Errors
/// When the file has no certificate.
pub fn with_roots_in(file: &Path) -> Result<ClientConfig, TlsError> {
    trusting(identity::roots(&identity::read(file, "CA")?, file)?)
}

fn trusting(roots: RootCertStore) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Trusts no CA: for clients that use plain HTTP only.
pub(crate) fn no_client() -> ClientConfig {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
