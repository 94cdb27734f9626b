//! The calls that exchange an account's `Restrictions` (revocations of access that must survive a failover or restore)
//! with a cell.

use crate::{AccountId, ClaimId, Epoch, Timestamp, restrictions::Restrictions};
use serde::{Deserialize, Serialize};

/// Makes a cell serve its copy of an account, which may be missing changes. The cell applies the restrictions before it
/// serves the first request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivateCopy {
    /// The account's epoch when the copy was started.
    #[serde(rename = "began")]
    pub copy_start_epoch: Epoch,
    pub epoch: Epoch,
    /// The id of the most recent claim (numbered reservation) of a bucket name.
    #[serde(rename = "claims")]
    pub last_claim: ClaimId,
    pub restrictions: Restrictions,
    /// Whether replication and webhooks stay paused until an operator confirms them.
    #[serde(rename = "pauses_deliveries")]
    pub pauses_replication_and_webhooks: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountRestrictions {
    pub account: AccountId,
    pub restrictions: Restrictions,
}

/// The accounts in a cell that need action by the control plane or an operator. Each list has only the first few
/// accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountsNeedingAction {
    /// Accounts with restrictions that may be missing from the directory.
    #[serde(rename = "unreported")]
    pub with_unreported_restrictions: Vec<AccountId>,
    /// Accounts in which a rewind or failover has paused lifecycle rules or other actions, or has left access
    /// withdrawn, until an operator confirms them.
    #[serde(rename = "paused")]
    pub with_paused_rules: Vec<AccountId>,
    /// Accounts with versions whose replication has failed.
    #[serde(rename = "replication_failed")]
    pub with_failed_replication: Vec<AccountId>,
    /// Accounts with unsent writes for which no operator has decided whether to merge them or to let them expire.
    #[serde(rename = "unsent")]
    pub with_unsent_writes: Vec<AccountId>,
    /// Why the lists could not be read.
    pub error: Option<String>,
}

/// A loss of replicated versions in a destination bucket, because the account that owns the bucket was reverted to an
/// earlier state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLoss {
    #[serde(rename = "at")]
    pub occurred_at: Timestamp,
    /// The start of the lost period. Replicas that the destination received before this time were not lost.
    pub since: Timestamp,
}

/// Queues a batch of versions for replication again, because the destination may have lost their replicas. The response
/// is the value of `after` for the next call, if any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResendReplicas {
    pub destination: String,
    pub losses: Vec<ReplicaLoss>,
    pub after: Option<String>,
}
