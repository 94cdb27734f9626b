//! The account document: all of an account's settings that the control plane manages, sent to its cell in one request.

use super::{PlaintextSecretKey, PutAccount, PutLimits, PutSettings};
use crate::{
    AccessKeyId, AccountLimits, Epoch,
    api::control_plane::{AccountState, Quota, ResourceAmounts},
};
use serde::{Deserialize, Serialize};

/// The complete desired state of an account. The cell applies it atomically, and ignores limits and settings whose
/// version is older than its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountDocument {
    pub version: AccountVersions,
    /// The cell creates the account only if the state is `Creating`, so a delayed update cannot recreate a deleted
    /// account.
    pub state: AccountState,
    pub display_name: String,
    pub email: String,
    pub epoch: Epoch,
    pub limits: AccountLimits,
    pub quota: Quota,
    pub reserved: ResourceAmounts,
    /// A key to create. The control plane stores no secrets, so a key appears only in the document that creates it.
    pub new_key: Option<NewKey>,
    pub disabled_keys: Vec<AccessKeyId>,
    pub deleted_keys: Vec<AccessKeyId>,
}

/// The version numbers of an account's limits and of its other settings. Limits have a separate version, because
/// [`PutLimits`] and older builds change only the limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountVersions {
    pub limits: u64,
    pub settings: u64,
}

/// An access key with its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewKey {
    pub id: AccessKeyId,
    pub secret: PlaintextSecretKey,
}

impl AccountDocument {
    pub fn to_put_account(&self) -> PutAccount {
        PutAccount { display_name: self.display_name.clone(), email: self.email.clone(), epoch: self.epoch }
    }

    pub fn to_put_limits(&self) -> PutLimits {
        PutLimits { limits: self.limits, version: self.version.limits }
    }

    pub fn to_put_settings(&self) -> PutSettings {
        PutSettings {
            quota: self.quota,
            suspended: matches!(self.state, AccountState::Suspended | AccountState::Deleted),
            purging: self.state == AccountState::Purging,
            disabled_keys: self.disabled_keys.clone(),
            reserved: Some(self.reserved),
            version: self.version.settings,
        }
    }
}
