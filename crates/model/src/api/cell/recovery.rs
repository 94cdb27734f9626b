//! The calls that rebuild a cell's Raft group after it has lost a majority of its voters.

use super::Member;
use crate::{AccountId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// The id of the last entry of a Raft log, or of a part of one. Ids are ordered as in elections. The log with the
/// greater id may still lack committed entries of the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastLogId {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

/// Describes a Raft log well enough to tell whether it has a given committed entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOutline {
    /// The last entry that the node knows to be committed.
    pub last_committed: Option<LastLogId>,
    /// The last entry of each leader among the later entries, in the order of the log.
    pub uncommitted_ends: Vec<LastLogId>,
}

/// The state of one node's copy of the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexCopyStatus {
    /// `None` if the node has lost its data.
    #[serde(rename = "log_end")]
    pub last_log_id: Option<LastLogId>,
    /// `None` from release 0.1.0.
    #[serde(default)]
    pub log_outline: Option<LogOutline>,
    /// The time of the last change that the node has applied.
    #[serde(rename = "last_change")]
    pub last_change_at: Timestamp,
    pub is_damaged: bool,
    /// The sets of voters. A leader needs a majority of each set. There are two sets during a membership change (joint
    /// consensus).
    #[serde(rename = "voters")]
    pub voter_sets: Vec<Vec<NodeId>>,
}

/// A timestamp that detects a cell that was restored from older disks. The control plane stores each marker first in
/// the cell, and then in its own database. A cell that does not have the `previous` marker has lost changes, and starts
/// its recovery. Stored in the Raft log, so the format must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreshnessMarker {
    pub previous: Timestamp,
    pub at: Timestamp,
}

/// Makes this node's copy of the index the authoritative one for the cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverIndex {
    /// A Raft term above those of all surviving nodes.
    pub term: u64,
    pub members: Vec<Member>,
    pub expelled: Vec<NodeId>,
    pub at: Timestamp,
}

/// The cell's latest recovery. Stored in the index, so the format must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexRecovery {
    pub at: Timestamp,
    /// The time of the last change in the surviving index. Later changes may have been lost.
    #[serde(rename = "last_change")]
    pub last_change_at: Timestamp,
    /// The nodes that the recovery removed from the cell. Empty if a [`FreshnessMarker`] started the recovery.
    pub expelled: Vec<NodeId>,
    /// Whether the control plane has compared all accounts in the surviving index with its directory.
    pub is_finished: bool,
}

/// An account that the control plane has not compared with its directory since the cell was recovered. Stored in the
/// index, so the format must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncheckedAccount {
    pub account: AccountId,
    /// The end position of the account's change feed in the surviving index. `feed_consumers` are the names of the
    /// feed's consumers.
    pub feed_end: u64,
    #[serde(rename = "followers")]
    pub feed_consumers: Vec<String>,
    /// Whether the surviving index had the account itself, as opposed to a standby or another copy of it.
    #[serde(rename = "was_resident")]
    pub was_served_here: bool,
}
