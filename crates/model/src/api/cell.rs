//! A cell node's admin API (`/admin/v1/...`, JSON, bearer token). Its users are the control plane and operators.
//!
//! | call | body | response |
//! |---|---|---|
//! | `POST /admin/v1/form` | [`FormRaftGroup`] | `204`; idempotent |
//! | `GET /admin/v1/status` | – | [`NodeStatus`] |
//! | `GET /admin/v1/summary` | – | [`CellSummary`] |
//! | `GET /admin/v1/replica` | – | [`IndexFormatAndDigests`] |
//! | `GET /admin/v1/recovery/index` | – | [`IndexCopyStatus`] |
//! | `POST /admin/v1/recovery/expel` | a list of node ids | `204`; idempotent |
//! | `DELETE /admin/v1/recovery/expel` | – | `204`; clears the record of this node's expulsion |
//! | `GET /admin/v1/recovery/restrictions?after=ACCOUNT` | – | `[`[`AccountRestrictions`]`]` from the node's own index |
//! | `GET /admin/v1/recovery/expelled` | – | the accounts and the last change in an expelled node's index |
//! | `GET /admin/v1/recovery/expelled/public-key` | – | the key with which an expelled node sends its writes |
//! | `POST /admin/v1/recovery` | [`RecoverIndex`] | `204` |
//! | `PUT /admin/v1/recovery/checkpoint` | [`FreshnessMarker`] | `204`; idempotent |
//! | `GET /admin/v1/recovery` | – | [`IndexRecovery`] or `null` |
//! | `GET /admin/v1/holdings/unchecked?after=ACCOUNT` | – | `[`[`UncheckedAccount`]`]`, up to [`INVENTORY_PAGE_ACCOUNTS_MAX`] |
//! | `PUT /admin/v1/recovery/accounts/{account}` | [`AccountDocument`] | `204`; serves the account again |
//! | `DELETE /admin/v1/recovery/accounts/{account}` | – | `204`; marks the account as checked |
//! | `POST /admin/v1/recovery/finish` | – | `204`; idempotent |
//! | `PUT /admin/v1/fleet` | [`JoinFleet`] | `204`; idempotent, or `409` in a cell of another fleet |
//! | `GET /admin/v1/holdings` | – | [`InventoryDigest`](crate::inventory::InventoryDigest) |
//! | `GET /admin/v1/holdings/accounts?after=ACCOUNT` | – | `[`[`StoredAccount`]`]`, up to [`INVENTORY_PAGE_ACCOUNTS_MAX`] |
//! | `GET /admin/v1/holdings/buckets?after=NAME` | – | `[`[`StoredBucket`]`]`, up to [`INVENTORY_PAGE_BUCKETS_MAX`] |
//! | `GET /admin/v1/holdings/copies?after=ACCOUNT` | – | `[`[`StoredCopy`]`]`, up to [`INVENTORY_PAGE_ACCOUNTS_MAX`] |
//! | `GET /admin/v1/holdings/tombstones?after=PATH` | – | `[`[`Tombstone`](crate::tombstone::Tombstone)`]`, up to [`INVENTORY_PAGE_BUCKETS_MAX`] |
//! | `GET /admin/v1/holdings/configuration` | – | [`StoredConfiguration`] |
//! | `PUT /admin/v1/fleet/notes` | a string | – |
//! | `POST /admin/v1/secrets/rotate` | [`RotateCellSecrets`] | the next value of `after`, or `null` at the end; idempotent |
//! | `POST /admin/v1/accounts/{account}/rekey` | – | `204`; ends all sessions and share links |
//! | `POST /admin/v1/public-key` | – | the 32 bytes of the cell's X25519 key, which the first call creates |
//! | `GET /admin/v1/holdings/largest` | – | `[`[`LargeAccount`]`]`: the few largest accounts |
//! | `GET /admin/v1/storage` | – | [`NodeStorage`] |
//! | `POST /admin/v1/disks` | [`AddDisk`] | [`NodeDisk`]: the new disk of this node |
//! | `POST /admin/v1/disks/remove` | [`RemoveDisk`] | [`NodeDisk`]: the disk, in the state `missing`. A disk in service is only taken offline |
//! | `POST /admin/v1/disks/replace` | [`ReplaceDisk`] | [`NodeDisk`]: the new disk. A disk in service is only taken offline, and is returned instead |
//! | `GET /admin/v1/load` | – | [`NodeLoad`] |
//! | `GET /admin/v1/jobs` | – | [`NodeJobs`] |
//! | `POST /admin/v1/changes` | [`AuditQuery`](super::audit::AuditQuery) | [`AuditQueryResult`](super::audit::AuditQueryResult): from this node only |
//! | `POST /admin/v1/probe` | – | [`PlaintextSecretKey`]: the secret of the account for [probes](crate::probe), which is created if necessary |
//! | `GET /admin/v1/lifecycle` | – | [`CellLifecycle`] |
//! | `PUT /admin/v1/accounts/{account}/document` | [`AccountDocument`] | `204`; idempotent |
//! | `GET /admin/v1/accounts/{account}` | – | [`AccountUsage`] |
//! | `DELETE /admin/v1/accounts/{account}` | – | `204`, or `409` while it has buckets |
//! | `POST /admin/v1/accounts/{account}/purge` | – | [`AccountPurgeStatus`]; call it repeatedly until no buckets remain |
//! | `POST /admin/v1/accounts/{account}/locks` | [`FindLocks`] | [`AccountLocks`]; changes nothing |
//! | `POST /admin/v1/accounts/{account}/access` | [`ExplainAccess`] | [`AccessExplanation`]; changes nothing |
//! | `POST /admin/v1/accounts/{account}/move` | a data transfer call | its response; both are postcard, and defined in `crates/transfer` |
//! | `GET /admin/v1/accounts/{account}/users` | – | `[`[`User`]`]` |
//! | `POST /admin/v1/accounts/{account}/users` | [`ChangeUsers`] | [`UserChangeResult`]; idempotent by the request's id |
//! | `PUT /admin/v1/accounts/{account}/keys/{key}` | [`PlaintextSecretKey`] | `204`; idempotent |
//! | `DELETE /admin/v1/accounts/{account}/keys/{key}` | – | `204`; idempotent |
//! | `GET /admin/v1/quarantine` | – | `[`[`QuarantinedRequest`]`]`: the requests that this node rejects |
//! | `DELETE /admin/v1/quarantine/{shape}` | – | `204`; takes effect on this node immediately, and on the other nodes within seconds |
//! | `POST /admin/v1/destinations/check` | [`super::control_plane::CheckReplicationDestination`] | [`super::control_plane::DestinationCheckResult`] |
//! | `POST /admin/v1/claims/settle` | [`ResolveClaim`] | [`ClaimOutcome`] |
//! | `POST /admin/v1/members` | [`Member`] | `204`; idempotent: adds the node as a learner |
//! | `PUT /admin/v1/voters` | [`SetMembers`] | `204`; idempotent. `400` if the AZs of an erasure-coded cell would change |
//! | `POST /admin/v1/scrub` | [`ScrubRequest`] | [`ScrubProgress`] of this node; idempotent |
//!
//! Calls other than `status`, `summary`, `storage`, `scrub`, `load`, `jobs` and those of the quarantine respond after
//! their change is committed. `members` and `voters` must be sent to the leader, which every node reports in its
//! status; other nodes reject them with `409`. Any node accepts the other calls.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

mod access;
mod disks;
mod document;
mod erasure_coding;
mod inventory;
mod jobs;
mod lifecycle;
mod locks;
mod purge;
mod queues;
mod recovery;
mod restrictions;
mod rewind;
mod summary;
mod users;

pub use access::{
    AccessExplanation, AccessReason, BlockingSetting, DecidingStatement, ExplainAccess, PolicyHolder, Requester,
};
pub use disks::{AddDisk, NodeDisk, NodeDiskState, RemoveDisk, RepairProgress, ReplaceDisk, ShardDiskCounts};
pub use document::{AccountDocument, AccountVersions, NewKey};
pub use erasure_coding::ErasureCodingStats;
pub use inventory::{CopyKind, JoinFleet, LargeAccount, StoredAccount, StoredBucket, StoredConfiguration, StoredCopy};
pub use jobs::{JobFailure, JobState, JobStatus, NodeJobs, ROOT_KEY_UNUSABLE_COUNTER};
pub use lifecycle::{BucketLifecycle, CellLifecycle, LifecyclePass, RULES_PER_RESPONSE_MAX, RuleOutcome};
pub use locks::{AccountLocks, FindLocks};
pub use purge::AccountPurgeStatus;
pub use queues::{QueueProblem, QueueProblemKind, QueueScanResult};
pub use recovery::{
    FreshnessMarker, IndexCopyStatus, IndexRecovery, LastLogId, LogOutline, RecoverIndex, UncheckedAccount,
};
pub use restrictions::{AccountRestrictions, AccountsNeedingAction, ActivateCopy, ReplicaLoss, ResendReplicas};
pub use rewind::{
    BeginRewind, BucketHistoryStatus, CancelRewind, EraseHistory, KeyDeletion, PausedActions, PausedLifecycleRules,
    PlannedChange, ResumePausedActions, RewindCounts, RewindEffect, RewindPlan, RewindPlanRequest, RewindStatus,
    RewindTarget, SetBucketUndoDays, SetUndoDays, UNDO_DAYS_MAX, UndoLogStatus,
};
pub use summary::{CELL_SUMMARY_PATH, CellSummary, NodeSummary, RequestCounts, RequestGroup};
pub use users::{ChangeUsers, CreatedUserKey, User, UserChange, UserChangeResult, UserKey};

use crate::{AccountId, Az, CellId, ClaimId, EffectiveLimits, Epoch, FleetId, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr};

/// The maximum number of accounts in one page of a cell's inventory (`/admin/v1/holdings`).
pub const INVENTORY_PAGE_ACCOUNTS_MAX: usize = 500;
/// The maximum number of buckets in one page of a cell's inventory.
pub const INVENTORY_PAGE_BUCKETS_MAX: usize = 5_000;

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

/// The chunk store of one node: its disk, its extents, and the results of its background jobs. The jobs' counters are
/// reset when the process restarts, but the progress of the scrub is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStorage {
    pub node: NodeId,
    pub az: Az,
    /// The cell's time when the node responded. Ages are relative to it.
    pub now: Timestamp,
    /// The time of the machine's own clock. The nodes of a cell agree on a common time, so a wrong clock is visible
    /// only here.
    #[serde(default)]
    #[serde(rename = "machine_clock")]
    pub machine_time: Option<Timestamp>,
    /// All disks together.
    #[serde(rename = "disk")]
    pub disk_totals: DiskStatus,
    /// The individual disks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<NodeDisk>,
    /// `None` unless the node stores several shards of a chunk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard_disks: Option<ShardDiskCounts>,
    /// The remaining repair work. `None` if no copies are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "redundancy")]
    pub repair_progress: Option<RepairProgress>,
    /// `None` in a replicated cell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "coding")]
    pub erasure_coding: Option<ErasureCodingStats>,
    pub chunks: u64,
    /// The extents, oldest first. If the blueprint declares its disks and the node has thousands of extents, those with
    /// the fewest dead bytes are combined into one last entry.
    pub extents: Vec<ExtentStatus>,
    pub trash: TrashStatus,
    /// Copies known to be missing on this node, damaged ones included.
    #[serde(rename = "missing")]
    pub missing_copies: u64,
    /// Chunks whose only record on this node is damaged.
    #[serde(rename = "corrupt")]
    pub corrupt_chunks: u64,
    /// The number of missing copies, on any node, that this node has queued for repair.
    pub repair_backlog: u64,
    /// Chunks in the backlog of which no node has a copy.
    #[serde(rename = "without_source")]
    pub chunks_without_intact_copy: u64,
    pub repaired_copies: u64,
    pub repaired_bytes: u64,
    /// The number of unreferenced chunks that were marked for removal by compaction. `freed_bytes` is the size of their
    /// records.
    pub freed_chunks: u64,
    pub freed_bytes: u64,
    /// The number of this node's open upload epochs (periods in which it writes blobs). Unreferenced blobs are freed
    /// only after their epoch closes.
    #[serde(rename = "open_epochs")]
    pub open_upload_epochs: u64,
    pub census: CensusStatus,
    pub scrub: ScrubStatus,
}

impl NodeStorage {
    /// Live bytes, and dead bytes that compaction will free.
    pub fn live_and_dead_bytes(&self) -> (u64, u64) {
        self.extents.iter().fold((0, 0), |(live, dead), extent| (live + extent.live_bytes, dead + extent.dead_bytes))
    }
}

/// Extents that compaction has emptied. An extent is removed once each of its records is proven to be garbage or to
/// have a copy in another extent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TrashStorage")]
pub struct TrashStatus {
    /// Extents waiting for removal, and their bytes on the disk.
    pub extents: u64,
    pub bytes: u64,
    /// Removed extents, and the bytes that this freed.
    pub removed_extents: u64,
    pub removed_bytes: u64,
    /// Records in removed extents that were garbage according to the index, and their bytes.
    #[serde(rename = "dead")]
    pub dead_records: u64,
    pub dead_bytes: u64,
    /// Records in removed extents that have a copy in another extent of the disk.
    #[serde(rename = "moved")]
    pub moved_records: u64,
    /// Records in the trash that turned out to be still needed, and were therefore kept. Any value above 0 indicates a
    /// problem.
    #[serde(rename = "rescued")]
    pub still_needed_records: u64,
}

/// A node's chunk disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DiskStorage")]
pub struct DiskStatus {
    pub condition: DiskCondition,
    /// Writes are rejected because the free space has dropped to the reserve.
    pub full: bool,
    /// Bytes that may still be allocated; `None` if the disk does not report it.
    pub free_bytes: Option<u64>,
    pub reserve_bytes: u64,
    /// Latency of fsyncs and of reads over the last minute.
    #[serde(rename = "sync")]
    pub sync_latency: DiskLatency,
    #[serde(rename = "read")]
    pub read_latency: DiskLatency,
}

/// The health of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskCondition {
    Healthy,
    /// The disk has failed an operation or returned wrong bytes. Reads and writes continue.
    Suspect {
        #[serde(rename = "why")]
        reason: String,
    },
    /// The disk has failed too often. Only reads continue.
    Failed {
        #[serde(rename = "why")]
        reason: String,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskLatency {
    pub samples: u64,
    pub p99_microseconds: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExtentStorage")]
pub struct ExtentStatus {
    pub extent: String,
    pub state: String,
    #[serde(rename = "live")]
    pub live_bytes: u64,
    #[serde(rename = "dead")]
    pub dead_bytes: u64,
    /// Damaged records that are neither replaced nor freed.
    #[serde(rename = "corrupt")]
    pub corrupt_records: u64,
}

/// The census: a comparison of all chunks on this node with the index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CensusStorage")]
pub struct CensusStatus {
    /// The start of the running census, or of the last one if none is running.
    #[serde(rename = "began")]
    pub started_at: Option<Timestamp>,
    /// End of the last complete census.
    #[serde(rename = "ended")]
    pub finished_at: Option<Timestamp>,
    #[serde(rename = "chunks")]
    pub checked_chunks: u64,
    #[serde(rename = "freed")]
    pub freed_chunks: u64,
    #[serde(rename = "missing")]
    pub missing_chunks: u64,
}

/// The progress of the scrub, which reads and verifies every chunk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ScrubStorage")]
pub struct ScrubStatus {
    /// All chunks that existed at this time have been verified since then.
    #[serde(rename = "whole_since")]
    pub verified_since: Option<Timestamp>,
    /// Start of the running pass.
    #[serde(rename = "began")]
    pub started_at: Option<Timestamp>,
    #[serde(rename = "read")]
    pub read_chunks: u64,
    #[serde(rename = "of")]
    pub total_chunks: u64,
    #[serde(rename = "damaged")]
    pub damaged_chunks: u64,
}

/// Requests that a node verify all its chunks now, because another node is being replaced. The scrub runs once for each
/// node replacement, and starts again if the node restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScrubRequest {
    /// The id of the node that replaces the old one. Requests with the same id refer to the same scrub.
    pub new_node: NodeId,
}

/// The response to a [`ScrubRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScrubProgress {
    /// Every chunk has been read since the first request, and the damaged ones were queued for repair.
    pub finished: bool,
}

/// The amount of data that an account stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountUsage {
    pub account: AccountId,
    pub display_name: String,
    pub epoch: Epoch,
    pub buckets: u64,
    pub objects: u64,
    pub bytes: u64,
    /// The limits in force, including the cell's defaults.
    pub limits: EffectiveLimits,
    pub limits_version: u64,
    /// Messages that wait for a consumer or a webhook. Absent if the account does not use queues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
}

/// A secret access key in plaintext. The cell encrypts it before it is stored or replicated.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PutKey")]
pub struct PlaintextSecretKey {
    pub secret_access_key: String,
}

impl std::fmt::Debug for PlaintextSecretKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PlaintextSecretKey { secret_access_key: <redacted> }")
    }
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

/// Queries whether a bucket was created under a claim (an account's numbered reservation of a bucket name) that was
/// never confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SettleClaim")]
pub struct ResolveClaim {
    pub bucket: String,
    pub account: AccountId,
    pub claim: ClaimId,
}

/// The response to a [`ResolveClaim`]. After `BucketAbsent`, a `CreateBucket` that still carries this claim (or an
/// older one) is permanently rejected, so the name may be released.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ClaimSettled")]
pub enum ClaimOutcome {
    #[serde(rename = "exists")]
    BucketExists,
    #[serde(rename = "absent")]
    BucketAbsent,
}

/// Replaces the cell's transfer key, and encrypts the secrets of a page of accounts with the current cell key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateCellSecrets {
    /// Identifies the rotation. The transfer key is replaced once for each.
    pub rotation: u64,
    pub after: Option<AccountId>,
}
