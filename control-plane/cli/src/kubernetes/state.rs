//! The Secret `RELEASE-state`, which outlives the pods' volumes. It records that the fleet was founded, holds the
//! recovery file, and passes invitations to the pods that have no certificate yet.

use super::{Pod, api::Secret};
use crate::CliError;
use bulkhead_hosting::protocol::InviteResponse;
use bulkhead_model::HostName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Exists once a fleet has been founded. Its value identifies the volume on which that happened.
pub const FOUNDER_KEY: &str = "founder";
pub const UNKNOWN_FOUNDER: &str = "unknown";
pub const RECOVERY_FILE_KEY: &str = "bulkhead-recovery.toml";
/// The uid of the last pod whose host the controller has drained.
pub const DRAINED_POD_KEY: &str = "drained-pod";
/// Followed by the SHA-256 hash of the fleet file that is in effect. `helm test` waits for this entry.
const APPLIED_KEY_PREFIX: &str = "applied.";
const JOIN_KEY_PREFIX: &str = "join.";

/// How far a pod with an empty volume has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinProgress {
    /// Set by the pod.
    Requested,
    /// Set by the controller.
    Invited(InviteResponse),
    /// Set by the pod. The controller removes the entry once the host is in service.
    Joined,
}

pub struct ReleaseState {
    pub secret: Secret,
    pub joins: BTreeMap<HostName, JoinProgress>,
}

impl ReleaseState {
    pub async fn read(pod: &Pod) -> Result<Self, CliError> {
        let name = format!("{}-state", pod.release);
        let secret = pod.kubernetes.get_secret(&name).await?;

        let mut joins = BTreeMap::new();
        for (key, text) in &secret.entries {
            let Some(host) = key.strip_prefix(JOIN_KEY_PREFIX) else { continue };
            let entry = host.parse().ok().zip(serde_json::from_str(text).ok());
            let (host, progress) =
                entry.ok_or_else(|| CliError::Failed(format!("{key} in Secret {name} is not valid")))?;
            joins.insert(host, progress);
        }

        Ok(Self { secret, joins })
    }

    /// Returns `None` if the release has never stored data. A standalone server leaves only its recovery file.
    pub fn founder(&self) -> Option<&str> {
        let has_recovery_file = self.secret.entries.contains_key(RECOVERY_FILE_KEY);
        self.secret.entries.get(FOUNDER_KEY).map(String::as_str).or(has_recovery_file.then_some(UNKNOWN_FOUNDER))
    }

    /// Fails if the Secret has changed since it was read. The same applies to the following methods.
    pub async fn set(&self, pod: &Pod, key: &str, value: String) -> Result<(), CliError> {
        pod.kubernetes.update_secret(&self.secret, [(key.to_owned(), Some(value))]).await
    }

    pub async fn set_applied_file(&self, pod: &Pod, hash: Option<String>) -> Result<(), CliError> {
        let old_keys = self.secret.entries.keys().filter(|key| key.starts_with(APPLIED_KEY_PREFIX));
        let new_entry = hash.map(|hash| (format!("{APPLIED_KEY_PREFIX}{hash}"), Some("true".into())));
        let changes: Vec<_> = old_keys.map(|key| (key.clone(), None)).chain(new_entry).collect();
        pod.kubernetes.update_secret(&self.secret, changes).await
    }

    pub async fn set_join(&self, pod: &Pod, host: &HostName, progress: Option<JoinProgress>) -> Result<(), CliError> {
        let text = progress.map(|progress| serde_json::to_string(&progress).expect("plain data with string keys"));
        pod.kubernetes.update_secret(&self.secret, [(format!("{JOIN_KEY_PREFIX}{host}"), text)]).await
    }
}
