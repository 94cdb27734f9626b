//! Reloads renewed certificates while a process runs. Each new connection uses the current certificate.

use super::{TlsError, expiry, identity::PemFiles};
use crate::{Env, limits::TLS_RENEWAL_POLL_INTERVAL};
use arc_swap::ArcSwap;
use bulkhead_model::api::control_plane::{TlsCertificateInfo, TlsPurpose};
use parking_lot::Mutex;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The certificate and private key in use, and the contents of their PEM files when they were last read, whether those
/// contents were usable or not.
pub(super) struct CurrentIdentity {
    certified_key: ArcSwap<CertifiedKey>,
    last_read_files: Mutex<PemFiles>,
}

impl CurrentIdentity {
    pub fn new(certified_key: CertifiedKey, files: PemFiles) -> Self {
        Self { certified_key: ArcSwap::from_pointee(certified_key), last_read_files: Mutex::new(files) }
    }

    /// Records `files` as the contents that were last read, and returns whether their certificate or key has changed.
    pub fn record_if_changed(&self, files: &PemFiles) -> bool {
        let mut last_read_files = self.last_read_files.lock();
        let has_changed = !last_read_files.has_same_identity(files);
        if has_changed {
            *last_read_files = files.clone();
        }
        has_changed
    }

    pub fn replace(&self, certified_key: CertifiedKey) {
        self.certified_key.store(Arc::new(certified_key));
    }

    /// Returns the expiry information of the certificate in use, which was read from `file`.
    pub fn expiry_info(&self, file: &Path) -> Option<TlsCertificateInfo> {
        expiry::chain_expiry_info(TlsPurpose::ProcessIdentity, file, &self.certified_key.load().cert)
    }
}

impl fmt::Debug for CurrentIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CurrentIdentity")
    }
}

impl ResolvesServerCert for CurrentIdentity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.certified_key.load_full())
    }
}

impl ResolvesClientCert for CurrentIdentity {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified_key.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Certificates in files that are replaced when they are renewed. Cheap to clone.
pub(super) trait RenewableCertificates: Clone + Send + Sync + 'static {
    /// Reads the files again. Returns whether they had changed.
    ///
    /// # Errors
    /// Fails if the files cannot be used. The current certificates stay in use.
    fn reload_if_changed(&self) -> Result<bool, TlsError>;

    /// The certificates in use.
    fn active_certificates(&self) -> Vec<TlsCertificateInfo>;
}

/// Polls for renewed certificates until the process stops, and reports how long the current ones are valid. `file`
/// identifies them in the log.
pub(super) async fn watch_for_renewal(env: Env, file: PathBuf, certificates: impl RenewableCertificates) {
    let stop_token = env.tasks.stop_token();
    let mut expiry_monitor = expiry::ExpiryMonitor::default();
    loop {
        for warning in
            expiry_monitor.update_and_get_warnings(&certificates.active_certificates(), env.clock.machine_time())
        {
            tracing::warn!("{warning}");
        }
        if stop_token.run_until_cancelled(env.clock.sleep_coarse(TLS_RENEWAL_POLL_INTERVAL)).await.is_none() {
            return;
        }

        let certificates_handle = certificates.clone();
        match env.tasks.run_blocking_work(move || certificates_handle.reload_if_changed()).await {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => tracing::info!(file = %file.display(), "the certificate was renewed"),
            Ok(Err(error)) => {
                tracing::error!(%error, "the renewed certificate is not usable: the current one stays in use")
            }
            Err(error) => tracing::error!(%error, "the certificate's files could not be checked"),
        }
    }
}
