//! The account document: all of an account's settings that the control plane manages, sent to its cell in one request.

use super::PlaintextSecretKey;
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

/// The version numbers of an account's limits and of its other settings. Each increases with every change. If two
/// changes arrive out of order, the higher version applies.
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
    /// Returns the document that creates an account without keys, limits or a quota.
    pub fn for_new_account(display_name: String, email: String) -> Self {
        Self {
            version: AccountVersions { limits: 0, settings: 0 },
            state: AccountState::Creating,
            display_name,
            email,
            epoch: Epoch(1),
            limits: AccountLimits::default(),
            quota: Quota::default(),
            reserved: ResourceAmounts::default(),
            new_key: None,
            disabled_keys: Vec::new(),
            deleted_keys: Vec::new(),
        }
    }

    /// Whether the cell must reject the account's requests.
    pub fn is_suspended(&self) -> bool {
        matches!(self.state, AccountState::Suspended | AccountState::Deleted | AccountState::Purging)
    }
}
