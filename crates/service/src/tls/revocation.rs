//! The keys whose certificates the fleet no longer accepts.
//!
//! They are listed in a file beside the CA's. The list names keys instead of serial numbers, so it also covers a host's
//! earlier certificates. Unlike a certificate revocation list, it cannot expire while the control plane is down.
//!
//! Peers are checked after the handshake, so that resumed TLS sessions are covered too.

use super::TlsError;
use crate::{Env, limits::TLS_RENEWAL_POLL_INTERVAL};
use bulkhead_model::text::without_bom;
use parking_lot::Mutex;
use rustls::{CommonState, server::ParsedCertificate};
use sha2::{Digest as _, Sha256};
use std::{collections::HashMap, fs, io, path::PathBuf, sync::Arc};
use tokio_util::sync::CancellationToken;

/// Returns the form in which a key is listed: the SHA-256 of its DER encoding, in hexadecimal.
pub fn key_digest(subject_public_key_info: &[u8]) -> String {
    hex::encode(Sha256::digest(subject_public_key_info))
}

/// Cheap to clone. A key that was once listed stays revoked until the process restarts.
#[derive(Debug, Clone)]
pub struct RevokedKeys {
    file: PathBuf,
    /// A token for each key that is listed or that a verified peer has used. It is cancelled if the key is listed.
    tokens: Arc<Mutex<HashMap<String, CancellationToken>>>,
}

impl RevokedKeys {
    pub(super) fn open(file: PathBuf) -> Result<Self, TlsError> {
        let revoked_keys = Self { file, tokens: Arc::default() };
        revoked_keys.reload()?;
        Ok(revoked_keys)
    }

    /// Revokes the keys that the file lists now. The first word of each line is a [`key_digest`].
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read, or has an invalid line. The valid lines take effect anyway.
    pub fn reload(&self) -> Result<(), TlsError> {
        let error = |reason| TlsError::RevokedKeys { file: self.file.clone(), reason };
        let bytes = match fs::read(&self.file) {
            Err(reason) if reason.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result.map_err(|reason| error(reason.to_string()))?,
        };

        let mut result = Ok(());
        let mut tokens = self.tokens.lock();
        for (line, number) in without_bom(&String::from_utf8_lossy(&bytes)).lines().zip(1_u64..) {
            let Some(digest) = line.split_whitespace().next() else { continue };
            if hex::decode(digest).is_ok_and(|digest| digest.len() == Sha256::output_size()) {
                tokens.entry(digest.to_ascii_lowercase()).or_default().cancel();
            } else {
                result = Err(error(format!("line {number} does not start with a SHA-256 digest in hexadecimal")));
            }
        }

        result
    }

    /// Returns a token that is cancelled once the key of the peer of `session` is revoked. A peer without a valid
    /// certificate counts as revoked.
    pub(crate) fn watch_peer(&self, session: &CommonState) -> CancellationToken {
        let certificate =
            session.peer_certificates().and_then(|chain| ParsedCertificate::try_from(chain.first()?).ok());
        let Some(certificate) = certificate else {
            let token = CancellationToken::new();
            token.cancel();
            return token;
        };

        // Checking a token takes its lock, so connections do not share one.
        self.tokens.lock().entry(key_digest(&certificate.subject_public_key_info())).or_default().child_token()
    }

    /// Reloads the file periodically until the process stops.
    pub(super) async fn reload_until_stopped(self, env: Env) {
        let stop_token = env.tasks.stop_token();
        let mut last_error = None;
        while stop_token.run_until_cancelled(env.clock.sleep_coarse(TLS_RENEWAL_POLL_INTERVAL)).await.is_some() {
            let revoked_keys = self.clone();
            let error = match env.tasks.run_blocking_work(move || revoked_keys.reload()).await {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(error) => Some(error.to_string()),
            };

            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::error!(error, "some revoked keys may still be accepted");
            }
            last_error = error;
        }
    }
}
