//! Mutual TLS for calls to a fleet's internal listeners, and TLS for S3 endpoints.

use crate::{
    client::ByteStream,
    limits::{CONNECT_TIMEOUT, POLL_INTERVAL, TLS_REREADS_MAX},
};
use anyhow::Context as _;
use clap::Args;
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
};
use serde::Deserialize;
use std::{
    fmt, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The `[tls]` table of a process's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
}

/// The files of [`TlsFiles`] as command-line options. Either all are given or none.
#[derive(Debug, Clone, Args)]
pub struct TlsOptions {
    /// CA certificate file, for a fleet that uses mutual TLS
    #[arg(long, value_name = "FILE", requires_all = ["tls_cert", "tls_key"])]
    tls_ca: Option<PathBuf>,
    /// Client certificate file for mutual TLS
    #[arg(long, value_name = "FILE", requires_all = ["tls_ca", "tls_key"])]
    tls_cert: Option<PathBuf>,
    /// Private key file for --tls-cert
    #[arg(long, value_name = "FILE", requires_all = ["tls_ca", "tls_cert"])]
    tls_key: Option<PathBuf>,
}

impl TlsOptions {
    /// The files, if given.
    pub fn files(&self) -> Option<TlsFiles> {
        let ca = self.tls_ca.clone()?;
        let certificate = self.tls_cert.clone()?;
        let key = self.tls_key.clone()?;
        Some(TlsFiles { certificate, key, ca })
    }
}

/// A TLS connector. Cheap to clone.
#[derive(Clone)]
pub struct TlsClient(TlsConnector);

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsClient")
    }
}

impl TlsClient {
    /// Creates a connector that trusts the CA in `files` and presents their certificate.
    ///
    /// # Errors
    /// Fails if a file is unusable. The error names the file.
    pub fn load(files: &TlsFiles) -> anyhow::Result<Self> {
        for _ in 0..TLS_REREADS_MAX {
            match Self::load_once(files) {
                // A renewal may have replaced only the certificate or the key so far.
                #[expect(clippy::disallowed_methods, reason = "the condition is polled, and the wait is bounded")]
                Err(error) if matches!(error.downcast_ref(), Some(rustls::Error::InconsistentKeys(_))) => {
                    std::thread::sleep(POLL_INTERVAL);
                }
                result => return result,
            }
        }
        Self::load_once(files)
    }

    fn load_once(files: &TlsFiles) -> anyhow::Result<Self> {
        let key = PrivateKeyDer::from_pem_slice(&read_pem(&files.key)?);
        let key = key.with_context(|| format!("reading a private key from {}", files.key.display()))?;
        let config = builder_with_ca(&files.ca)?.with_client_auth_cert(read_certificates(&files.certificate)?, key);
        let config = config.with_context(|| format!("using the certificate in {}", files.certificate.display()))?;
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Creates a connector that trusts a CA and presents no certificate, like an S3 client. Every internal listener
    /// must reject such a client.
    ///
    /// # Errors
    /// Fails if the file is unusable.
    pub fn without_client_certificate(ca: &Path) -> anyhow::Result<Self> {
        Ok(Self(TlsConnector::from(Arc::new(builder_with_ca(ca)?.with_no_client_auth()))))
    }

    /// Performs the TLS handshake on a connection to `address`, within [`CONNECT_TIMEOUT`]. The server's certificate
    /// must contain that address.
    ///
    /// # Errors
    /// Fails if either side rejects the other's certificate. In that case nothing was sent.
    pub async fn handshake(&self, stream: TcpStream, address: SocketAddr) -> io::Result<TlsStream<TcpStream>> {
        let result = timeout(CONNECT_TIMEOUT, self.0.connect(ServerName::from(address.ip()), stream)).await;
        result.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake took too long")))
    }
}

type ClientConfigBuilder = rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>;

fn builder_with_ca(ca: &Path) -> anyhow::Result<ClientConfigBuilder> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(ca)? {
        roots.add(certificate).with_context(|| format!("using the CA in {}", ca.display()))?;
    }
    #[expect(deprecated, reason = "the servers use ring too (ADR 0038)")]
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots))
}

fn read_pem(file: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    Ok(bulkhead_model::text::bytes_without_bom(&bytes).to_vec())
}

fn read_certificates(file: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_pem(file)?).collect();
    let certificates = certificates.with_context(|| format!("reading certificates from {}", file.display()))?;
    anyhow::ensure!(!certificates.is_empty(), "{} holds no certificate", file.display());
    Ok(certificates)
}

/// Connects to an internal listener, over TLS if given.
///
/// # Errors
/// Fails if no connection can be made. In that case nothing was sent.
pub async fn connect(address: SocketAddr, tls: Option<&TlsClient>) -> io::Result<Box<dyn ByteStream>> {
    let stream = TcpStream::connect(address).await?;
    match tls {
        None => Ok(Box::new(stream)),
        Some(tls) => Ok(Box::new(tls.handshake(stream, address).await?)),
    }
}
