//! Tombstones: explicit records that an account, a root access key or a bucket was deleted. The control plane's
//! directory and the cells both keep them.
//!
//! Only a tombstone proves a deletion. A missing record does not, because the directory may have been restored from an
//! older copy.

use crate::{AccessKeyId, AccountId, ClaimId, Epoch};
use serde::{Deserialize, Serialize};

/// The record of one deletion. It is stored by the directory and by cells, so the format must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    pub account: AccountId,
    #[serde(rename = "what")]
    pub resource: DeletedResource,
    /// The account's epoch at the time of the deletion. The tombstone does not apply to later epochs, because a backup
    /// may have been restored since.
    pub epoch: Epoch,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeletedResource {
    Account,
    #[serde(rename = "key")]
    AccessKey(AccessKeyId),
    /// All of the account's buckets with this name that were created under this claim (numbered reservation of the
    /// name) or an earlier one.
    Bucket {
        name: String,
        claim: ClaimId,
    },
}

impl DeletedResource {
    /// The key under which the tombstone is stored. A bucket name has one tombstone per account, however often it is
    /// deleted.
    pub fn storage_key(&self, account: AccountId) -> String {
        match self {
            Self::Account => account.to_string(),
            Self::AccessKey(key) => format!("{account}/key/{key}"),
            Self::Bucket { name, .. } => format!("{account}/bucket/{name}"),
        }
    }

    /// Returns the claim if the resource is a bucket.
    pub fn claim(&self) -> Option<ClaimId> {
        match self {
            Self::Account | Self::AccessKey(_) => None,
            Self::Bucket { claim, .. } => Some(*claim),
        }
    }
}

impl Tombstone {
    /// See [`DeletedResource::storage_key`].
    pub fn storage_key(&self) -> String {
        self.resource.storage_key(self.account)
    }

    /// Whether this is a later deletion than `other`, which has the same storage key.
    pub fn supersedes(&self, other: &Self) -> bool {
        (self.epoch, self.resource.claim()) > (other.epoch, other.resource.claim())
    }
}
