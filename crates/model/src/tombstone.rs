//! Tombstones: positive records that an account, a root access key or a bucket was deleted. The directory and the cells both keep them.
//!
//! A missing record never proves a deletion, because the directory may have been restored from an older copy. Only a tombstone does.

use crate::{AccessKeyId, AccountId, ClaimId, Epoch};
use serde::{Deserialize, Serialize};

/// Stored by the directory and by cells: the format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    pub account: AccountId,
    pub what: Deleted,
    /// The account's epoch at the deletion. The tombstone says nothing about later epochs: a backup may have been restored since.
    pub epoch: Epoch,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Deleted {
    Account,
    Key(AccessKeyId),
    /// The account's buckets of this name, up to this claim.
    Bucket {
        name: String,
        claim: ClaimId,
    },
}

impl Deleted {
    /// The key under which the tombstone is stored. A bucket name has one tombstone per account, however often it is deleted.
    pub fn path(&self, account: AccountId) -> String {
        match self {
            Self::Account => account.to_string(),
            Self::Key(key) => format!("{account}/key/{key}"),
            Self::Bucket { name, .. } => format!("{account}/bucket/{name}"),
        }
    }

    /// The claim of a bucket.
    pub fn claim(&self) -> Option<ClaimId> {
        match self {
            Self::Account | Self::Key(_) => None,
            Self::Bucket { claim, .. } => Some(*claim),
        }
    }
}

impl Tombstone {
    /// See [`Deleted::path`].
    pub fn path(&self) -> String {
        self.what.path(self.account)
    }

    /// Whether this is a later deletion than `other`, which has the same path.
    pub fn supersedes(&self, other: &Self) -> bool {
        (self.epoch, self.what.claim()) > (other.epoch, other.what.claim())
    }
}
