//! Definitions of the API endpoints for the fleet's secrets.

use bulkhead_model::{Timestamp, api::typed_endpoint::Endpoint};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

pub const LIST: Endpoint<(), Secrets> =
    Endpoint::get("/v1/secrets", "List the fleet's secrets, without their values, and the running rotation.");
pub const ROTATE: Endpoint<RotateSecrets, Secrets> =
    Endpoint::post("/v1/secrets/rotation", "Start replacing secrets.").require_admin().with_status(202);
pub const CONFIRM_RECOVERY_FILE: Endpoint<SavedRecoveryFile, ()> =
    Endpoint::post("/v1/secrets/recovery-file", "Record that a recovery file with the current secrets was saved.")
        .require_admin()
        .with_status(204);
pub const CONFIRM_BACKUP_KEY: Endpoint<SavedBackupKey, Secrets> = Endpoint::post(
    "/v1/secrets/backup-key",
    "Record that a backup key is kept outside the fleet. Has no effect unless that key is in use.",
)
.require_admin();
pub const REKEY_ACCOUNT: Endpoint<(), (), 1> = Endpoint::post(
    "/v1/accounts/{account}/rekey",
    "End the account's temporary credentials and share links, and keep its keys from getting any of their present or \
     earlier secrets again. Call it before and after replacing the keys.",
)
.with_status(204);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Secrets {
    pub secrets: Vec<SecretInfo>,
    pub rotation: Option<RotationStatus>,
    pub is_recovery_file_outdated: bool,
    /// Whether the backup key that is in use may exist only in the fleet's data directories.
    #[serde(default)]
    pub is_backup_key_unsaved: bool,
    /// Changes with each step of a rotation.
    pub revision: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretInfo {
    pub name: SecretName,
    /// False if the fleet does not have the secret, so that there is nothing to rotate.
    pub is_in_use: bool,
    /// The end of the last rotation that the directory knows.
    pub rotated_at: Option<Timestamp>,
    /// How to replace the secret, if the control plane cannot do that.
    pub manual_procedure: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RotationStatus {
    pub names: Vec<SecretName>,
    pub started_at: Timestamp,
    pub step: Step,
    /// The hosts or cells that have not finished the step.
    pub waiting_for: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateSecrets {
    pub names: Vec<SecretName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedRecoveryFile {
    /// The value of [`Secrets::revision`] before the secrets were read.
    pub revision: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedBackupKey {
    /// The SHA-256 of the keys in the key file, in lower case and separated by newlines.
    pub digest: String,
}

/// The secrets that can be rotated. Add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SecretName {
    Ca,
    FleetKey,
    CellKeys,
    InternalTokens,
    TransferKeys,
    AdminToken,
    MachineToken,
    BackupKey,
}

impl SecretName {
    pub const ALL: [(Self, &str); 8] = [
        (Self::Ca, "ca"),
        (Self::FleetKey, "fleet-key"),
        (Self::CellKeys, "cell-keys"),
        (Self::InternalTokens, "internal-tokens"),
        (Self::TransferKeys, "transfer-keys"),
        (Self::AdminToken, "admin-token"),
        (Self::MachineToken, "machine-token"),
        (Self::BackupKey, "backup-key"),
    ];
}

impl fmt::Display for SecretName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::ALL.iter().find(|(name, _)| name == self).map_or("", |(_, text)| text))
    }
}

impl FromStr for SecretName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = Self::ALL.iter().find(|(_, other)| *other == text).map(|(name, _)| *name);
        name.ok_or_else(|| format!("expected one of {}", Self::ALL.map(|(_, text)| text).join(", ")))
    }
}

/// Each step starts when every host has finished the previous one, so no process is ever shown a value that it does not
/// accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "RotationPhase")]
pub enum Step {
    /// The new values are accepted too.
    Accept,
    /// The new values are used.
    Use,
    /// The old values are no longer accepted.
    Retire,
    /// The cells replace their transfer keys, and encrypt their secrets with the new cell keys.
    Reencrypt,
}
