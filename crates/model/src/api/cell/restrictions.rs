//! The calls that exchange `Restrictions` with a cell.

use crate::{AccountId, ClaimId, Epoch, Timestamp, restrictions::Restrictions};
use serde::{Deserialize, Serialize};

/// Serves a copy that may lack changes, and applies the restrictions before the first request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activation {
    /// The epoch at which the copy began.
    pub began: Epoch,
    pub epoch: Epoch,
    /// The latest claim of a bucket name.
    pub claims: ClaimId,
    pub restrictions: Restrictions,
    /// Whether replication and webhooks wait for a confirmation.
    pub pauses_deliveries: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldRestrictions {
    pub account: AccountId,
    pub restrictions: Restrictions,
}

/// The first accounts of a cell that need the control plane or an operator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingAccounts {
    /// Those with restrictions that the directory may lack.
    pub unreported: Vec<AccountId>,
    /// Those with paused rules or withdrawn access that no operator has confirmed.
    pub paused: Vec<AccountId>,
    /// Those with versions whose replication has failed.
    pub replication_failed: Vec<AccountId>,
    /// Those with unsent writes that no operator has merged or left to expire.
    #[serde(default)]
    pub unsent: Vec<AccountId>,
    /// Why the lists could not be read.
    pub error: Option<String>,
}

/// The owner of a replication destination went back in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLoss {
    pub at: Timestamp,
    /// The owner still has the replicas that it had received before this time.
    pub since: Timestamp,
}

/// Queues some of the versions whose replicas a destination may have lost. The response is the next `after`, if any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResendReplicas {
    pub destination: String,
    pub losses: Vec<ReplicaLoss>,
    pub after: Option<String>,
}
