//! Reloads renewed certificates while a process runs. Each new connection uses the current certificate.

use super::{TlsError, expiry};
use crate::{Env, limits::TLS_RENEWAL_POLL_INTERVAL};
use bulkhead_model::api::control_plane::TlsCertificateInfo;
use std::path::PathBuf;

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
