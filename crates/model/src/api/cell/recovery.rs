//! The calls that form a cell again after it has lost most of its voters.

use super::Member;
use crate::{AccountId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// The last entry of a Raft log. Of two logs, the greater has every committed entry of the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

/// One node's copy of the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexCopy {
    /// `None` if the node has lost its data.
    pub log_end: Option<LogEnd>,
    /// The time of the last change that the node has applied.
    pub last_change: Timestamp,
    pub is_damaged: bool,
    /// A leader needs a majority of each set. There are two while the voters change.
    pub voters: Vec<Vec<NodeId>>,
}

/// A time that the control plane stores first in a cell, and then in the directory. A cell that lacks the `previous`
/// one was started from older disks, and begins its recovery. Stored in the log: the format is frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub previous: Timestamp,
    pub at: Timestamp,
}

/// Makes the node's index that of the cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverIndex {
    /// A Raft term above those of all surviving nodes.
    pub term: u64,
    pub members: Vec<Member>,
    pub expelled: Vec<NodeId>,
    pub at: Timestamp,
}

/// The cell's latest recovery. Stored in the index: the format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexRecovery {
    pub at: Timestamp,
    /// Later changes may be missing.
    pub last_change: Timestamp,
    /// Empty if a [`Checkpoint`] has begun the recovery.
    pub expelled: Vec<NodeId>,
    /// The control plane has checked all accounts.
    pub is_finished: bool,
}

/// An account that the control plane has not checked since the recovery. Stored in the index: the format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncheckedAccount {
    pub account: AccountId,
    /// The end and the followers of the account's change feed in the surviving index.
    pub feed_end: u64,
    pub followers: Vec<String>,
    /// The surviving index had the account itself, and not a copy of it.
    pub was_resident: bool,
}
