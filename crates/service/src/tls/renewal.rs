//! Renewal of certificates while a process runs: each connection looks up the current one.

use super::{TlsError, expiry, identity::Files};
use crate::{Env, limits::RENEWAL_POLL};
use arc_swap::ArcSwap;
use bulkhead_model::api::control_plane::{TlsCertificate, TlsPurpose};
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

/// The certificate in use, and the files that were checked last, whether they were usable or not.
pub(super) struct Current {
    key: ArcSwap<CertifiedKey>,
    seen: Mutex<Files>,
}

impl Current {
    pub fn new(key: CertifiedKey, files: Files) -> Self {
        Self { key: ArcSwap::from_pointee(key), seen: Mutex::new(files) }
    }

    /// Whether these files differ from those checked last. Remembers them.
    pub fn is_news(&self, files: &Files) -> bool {
        let mut seen = self.seen.lock();
        let is_news = !seen.are_of_one_identity(files);
        if is_news {
            *seen = files.clone();
        }
        is_news
    }

    pub fn replace(&self, key: CertifiedKey) {
        self.key.store(Arc::new(key));
    }

    /// When the certificate in use expires. `file` is where it was read.
    pub fn expiry(&self, file: &Path) -> Option<TlsCertificate> {
        expiry::of_file(TlsPurpose::Process, file, &self.key.load().cert)
    }
}

impl fmt::Debug for Current {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Current")
    }
}

impl ResolvesServerCert for Current {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.key.load_full())
    }
}

impl ResolvesClientCert for Current {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.key.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Certificates in files that are replaced when they are renewed. Cheap to clone.
pub(super) trait Renewable: Clone + Send + Sync + 'static {
    /// Reads the files again. Returns whether they were new.
    ///
    /// # Errors
    /// When they cannot be used. The current certificates stay in use.
    fn renew(&self) -> Result<bool, TlsError>;

    /// The certificates in use.
    fn in_use(&self) -> Vec<TlsCertificate>;
}

/// Looks for renewed certificates until the process stops, and says how long the current ones are valid. `file` names them in the log.
pub(super) async fn follow(env: Env, file: PathBuf, certificates: impl Renewable) {
    let stopping = env.tasks.stopping();
    let mut watch = expiry::Watch::default();
    loop {
        for warning in watch.look(&certificates.in_use(), env.clock.machine()) {
            tracing::warn!("{warning}");
        }
        if stopping.run_until_cancelled(env.clock.pause(RENEWAL_POLL)).await.is_none() {
            return;
        }
        let renewed = certificates.clone();
        match env.tasks.blocking(move || renewed.renew()).await {
            Ok(Ok(false)) => {}
            Ok(Ok(true)) => tracing::info!(file = %file.display(), "the certificate was renewed"),
            Ok(Err(error)) => {
                tracing::error!(%error, "the renewed certificate is not usable: the current one stays in use")
            }
            Err(error) => tracing::error!(%error, "the certificate's files could not be checked"),
        }
    }
}
