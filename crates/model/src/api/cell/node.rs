//! The members of a cell, and the status and load that each of them reports.

use crate::{AccountId, Az, CellId, FleetId, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr};

/// A member of the cell's Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Member {
    pub node: NodeId,
    pub az: Az,
    /// The address at which the other nodes reach this member.
    #[serde(rename = "peer")]
    pub peer_address: SocketAddr,
}

/// Forms the cell's Raft group out of fresh nodes. Sent once, to one node; retrying it with the same members is
/// harmless.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Form")]
pub struct FormRaftGroup {
    pub members: Vec<Member>,
}

/// Sets the complete list of the cell's members, including those without a vote. All other nodes leave the Raft group.
/// A new node inherits the slot of the node that leaves its AZ, and votes only if that node did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Voters")]
pub struct SetMembers {
    #[serde(rename = "voters")]
    pub members: Vec<NodeId>,
}

/// The status of a cell as one of its nodes reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    pub cell: CellId,
    pub node: NodeId,
    pub az: Az,
    pub blueprint_hash: String,
    pub build: String,
    /// Whether the node is ready. A rolling restart waits for this before it restarts the next node.
    pub ready: bool,
    /// Whether the node serves tenants, which starts shortly before it is ready.
    #[serde(rename = "serves")]
    pub is_serving: bool,
    /// The conditions that the node is waiting for before it is ready. Empty when the node is ready.
    #[serde(rename = "waits_for")]
    pub readiness_blockers: Vec<String>,
    pub leader: Option<NodeId>,
    pub term: u64,
    #[serde(rename = "applied")]
    pub applied_index: u64,
    /// The nodes that hold chunks and serve requests, with or without a vote.
    pub members: Vec<Member>,
    /// The nodes that are joining: they follow the log, and have neither chunks nor a vote.
    pub learners: Vec<Member>,
    /// The role of each member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<MemberRole>,
    /// Whether the node restarted without its earlier data, or was expelled by a recovery. Such a node takes no part in
    /// the cell and must be replaced under a new id.
    #[serde(rename = "wiped")]
    pub must_be_replaced: bool,
    /// The number of missing chunk copies that this node knows of. `None` until it has checked all chunks that it
    /// should hold since the cell's members last changed. Chunks of which no node has a copy are not counted. A node
    /// replacement waits until every node that responds reports 0.
    pub missing_copies: Option<u64>,
    pub usage: CellUsage,
    /// The fleet that the cell belongs to; `None` until it has joined one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<FleetId>,
    /// The region that the cell reports to S3 clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The node's address for S3 requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "s3")]
    pub s3_address: Option<SocketAddr>,
}

impl NodeStatus {
    /// Whether the node still has its index, but knows that a recovery has removed it from the cell's Raft group.
    pub fn is_expelled(&self) -> bool {
        self.must_be_replaced && self.applied_index > 0
    }

    /// Whether this member has a vote.
    pub fn is_voter(&self, member: NodeId) -> bool {
        self.roles.iter().all(|role| role.node != member || role.is_voter)
    }
}

/// A member's slot and vote, which its replacement inherits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberRole {
    pub node: NodeId,
    /// The node's position in its AZ, which determines the chunks that it holds.
    pub slot: u64,
    #[serde(rename = "votes")]
    pub is_voter: bool,
}

/// The format and the digests of a node's index, for rollouts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeReplica")]
pub struct IndexFormatAndDigests {
    /// The newest data format that the cell writes.
    pub format: u8,
    /// Digests of the changes made by the latest blocks of Raft log entries, keyed by the log index of each block's
    /// last entry. They must be equal on all nodes.
    pub digests: BTreeMap<u64, u64>,
}

/// The amount of data in the cell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellUsage {
    pub bytes: u64,
    pub objects: u64,
    pub accounts: u64,
    pub buckets: u64,
    /// The capacity that accounts have reserved but not used yet. `None` if the node could not compute it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved_unused: Option<StorageAmount>,
    /// Capacity that small objects take in addition to `bytes`, because they are not erasure-coded. `None` in
    /// replicated cells.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_overhead: Option<u64>,
    /// The value of `bytes` with shared data counted once. `None` if the two are equal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<u64>,
}

impl CellUsage {
    /// The bytes that count against the cell's capacity, without `replication_overhead`.
    pub fn occupied_bytes(&self) -> u64 {
        self.stored_bytes.unwrap_or(self.bytes)
    }
}

/// Bytes and objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StorageAmount {
    pub bytes: u64,
    pub objects: u64,
}

/// The tenant load of one node: running, queued and rejected requests. Counters are reset when the process restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeLoad {
    pub node: NodeId,
    /// Whether tenants are isolated from each other. Off only in test cells.
    #[serde(rename = "isolation")]
    pub is_isolation_enabled: bool,
    /// The current concurrency limit in units of work. One unit is the work of a 4 KiB GET.
    #[serde(rename = "limit_units")]
    pub concurrency_limit_units: u64,
    /// Units in use.
    #[serde(rename = "held_units")]
    pub used_units: u64,
    /// Requests in the admission queue.
    pub queued: u64,
    /// The number of times that a request was admitted since the process started, excluding the control plane's probes.
    /// A large request is admitted in several stages, each of which counts.
    pub admitted: u64,
    /// Requests completed since the process started, excluding those rejected with `SlowDown`.
    #[serde(default)]
    #[serde(rename = "answered")]
    pub completed: u64,
    /// Requests that failed with `5xx` since the process started, excluding those rejected with `SlowDown`.
    #[serde(default)]
    pub failed: u64,
    /// Rejections since the process started, by reason. The reason is either a condition of the admission queue, or the
    /// account limit that was exceeded.
    #[serde(rename = "refused")]
    pub rejected: BTreeMap<String, u64>,
    /// The accounts that waited longest in the last one to two minutes, then those with the most rejections. The list
    /// is bounded, so accounts with few requests may be missing.
    pub accounts: Vec<AccountLoad>,
}

/// The load of one account on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountLoad {
    pub account: AccountId,
    /// Units of work admitted.
    #[serde(rename = "units")]
    pub admitted_units: u64,
    /// Total time its requests spent in the queue.
    pub waited_ms: u64,
    #[serde(rename = "refused")]
    pub rejected: u64,
}

/// A quarantined request: it was running when nodes crashed, and is temporarily rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Quarantined")]
pub struct QuarantinedRequest {
    /// The hash by which the request is recognised, 16 hex digits.
    #[serde(rename = "shape")]
    pub fingerprint: String,
    pub account: AccountId,
    pub operation: String,
    /// The number of crashes during which the request was running.
    #[serde(rename = "deaths")]
    pub crashes: u64,
    pub until: Timestamp,
    pub scope: QuarantineScope,
}

/// The nodes on which a quarantined request is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum QuarantineScope {
    /// Rejected only on the node that crashed. Other nodes execute it.
    Node,
    /// Not rejected, but each node executes only one such request at a time, because it is unknown which of several
    /// requests caused the crash.
    #[serde(rename = "alone")]
    OneAtATime,
    /// Rejected on every node.
    Cell,
}
