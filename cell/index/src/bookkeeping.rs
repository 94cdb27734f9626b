//! Internal records of the index: usage totals, bucket name fences, blob states, recorded outcomes of requests, and the
//! outbox of messages to the control plane.
//!
//! Every record is written through [`crate::format`].

use super::{
    command::Outcome,
    metering::StorageMeter,
    queue::CellQueueState,
    record::{BucketId, Usage},
    sharing::CellSharingState,
    undo::CellUndoState,
    version::BucketMode,
};
use bulkhead_cell_limits::LIFECYCLE_LEASE;
use bulkhead_model::{AccountId, ClaimId, FleetId, RequestId, Timestamp};
use serde::{Deserialize, Serialize};

/// The cell's totals, its time, and the last ids that it has assigned. This is a single row, which every command
/// writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellState {
    /// Time of the last applied command. Only [`crate::dates`] sets it back.
    pub last_applied_at: Timestamp,
    pub usage: Usage,
    pub account_count: u64,
    pub bucket_count: u64,
    pub last_bucket_id: u64,
    pub last_upload_epoch: u64,
    pub last_outbox_sequence: u64,
    /// Number of [`DeletedBucket`] rows.
    pub deleted_bucket_count: u64,
    /// The number of ticks, the cell's replicated units of time, so far. At least
    /// [`bulkhead_cell_limits::TICK_INTERVAL`] of real time passes between two ticks, regardless of the wall clocks.
    pub tick_count: u64,
    /// Number of recorded outcomes.
    pub recorded_outcome_count: u64,
    /// The tick and request id of the last outcome that expired. The next scan for expired outcomes starts here, to
    /// skip the storage engine's tombstones of earlier ones.
    pub last_expired_outcome: Option<(u64, RequestId)>,
    /// No recorded outcome expires before this tick.
    pub next_outcome_expiry_tick: u64,
    /// Number of change feeds.
    pub feed_count: u64,
    /// When the cell started to meter the storage that buckets use over time, or 0 if it has not started.
    pub metering_started_at: Timestamp,
    /// The number of accounts that the cell stores but does not serve, because they are fenced for a move or are
    /// copies.
    pub non_serving_account_count: u64,
    pub undo_logs: CellUndoState,
    /// Whether a change feed has ever had a permanent consumer, which never expires. If so, any account may have a
    /// feed.
    pub has_had_permanent_consumer: bool,
    /// Whether any version has ever been queued for replication.
    pub has_used_replication: bool,
    pub queues: CellQueueState,
    pub blob_sharing: CellSharingState,
    pub dates: crate::dates::CellDateState,
}

impl CellState {
    /// The size of all versions and parts, with each blob counted once and in full.
    pub fn stored_bytes(&self) -> u64 {
        self.usage.bytes.saturating_add_signed(-self.blob_sharing.saved_bytes)
    }
}

/// The fleet that the cell belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFleetId(pub FleetId);

/// Totals of an account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountTotals {
    pub usage: Usage,
    pub bucket_count: u64,
    pub access_key_count: u64,
    pub upload_count: u64,
}

/// A bucket's owner, name and totals, stored under its id. Exists as long as the bucket does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketState {
    pub owner: AccountId,
    pub name: String,
    /// Every version counts as an object, including delete markers.
    pub usage: Usage,
    pub upload_count: u64,
    pub mode: BucketMode,
    /// The counter from which the bucket's last [`crate::version::VersionId`] was generated.
    pub version_counter: u64,
    /// The revision number of the bucket's most recent lifecycle configuration.
    pub last_lifecycle_revision: u64,
    /// The storage that the bucket has used over time.
    pub storage_meter: StorageMeter,
    /// Whether the bucket's encryption configuration specifies a KMS key for new objects.
    pub has_default_kms_key: bool,
    /// If the bucket came from another cell, its id in the cell where it was created. The account's usage is metered
    /// under that id.
    pub metering_bucket_id: Option<BucketId>,
}

impl BucketState {
    /// The state of an empty bucket with default settings.
    pub fn new(owner: AccountId, name: String) -> Self {
        Self {
            owner,
            name,
            usage: Usage::default(),
            upload_count: 0,
            mode: BucketMode::default(),
            version_counter: 0,
            last_lifecycle_revision: 0,
            storage_meter: StorageMeter::default(),
            has_default_kms_key: false,
            metering_bucket_id: None,
        }
    }
}

/// The progress of the cell's lifecycle pass, the daily scan that applies the lifecycle rules of all buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecyclePass {
    pub started_at: Timestamp,
    /// The node that runs the pass. Another node takes over if this one has not reported its progress for a while.
    pub node: u64,
    pub reported_at: Timestamp,
    /// The bucket that comes next; `None` when the pass is complete.
    pub next_bucket: Option<BucketId>,
}

impl LifecyclePass {
    /// Whether a node other than `node` is running a pass at `now`.
    pub fn is_leased_to_other_node(&self, node: u64, now: Timestamp) -> bool {
        self.next_bucket.is_some() && self.node != node && self.reported_at.plus(LIFECYCLE_LEASE) > now
    }
}

/// The results of one lifecycle rule in the last pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleRuleReport {
    pub rule_id: String,
    /// Versions, delete markers and uploads that the rule selects.
    pub examined_count: u64,
    pub expired_count: u64,
    pub freed_bytes: u64,
    /// Versions that were not expired because of retention or a legal hold.
    pub locked_count: u64,
    /// Items that were due, but had not been expired when the pass finished.
    pub remaining_count: u64,
}

/// The results of the last pass in one bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleReport {
    /// Revision of the rules that were applied.
    pub revision: u64,
    pub started_at: Timestamp,
    pub finished_at: Timestamp,
    pub rules: Vec<LifecycleRuleReport>,
}

/// Blocks stale requests to create a bucket. A claim is a numbered reservation of the bucket name, and claims up to and
/// including `claim` are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimFence {
    pub claim: ClaimId,
}

/// State of a blob in the chunk store, from its first reference until its bytes may be freed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobState {
    /// Referenced by the object with this key, or by a part of an upload to this key. Completing an upload does not
    /// change the row. `len` and `chunk_bytes` are the sizes in the chunk store, including the authentication tags of
    /// encrypted data. A blob that several objects share can outlive this key and this bucket.
    Referenced { bucket: BucketId, key: String, len: u64, chunk_bytes: u32 },
    /// No longer referenced. It is never referenced again.
    Released { at: Timestamp },
}

/// The recorded outcome of a request, which is returned if the request is retried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedOutcome {
    /// The tick in which the request was applied.
    pub applied_tick: u64,
    pub outcome: Outcome,
}

/// A message to the control plane. The leader sends it, possibly more than once, until the control plane acknowledges
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutboxMessage {
    /// The bucket was deleted, so its name can be reused.
    ReleaseName { name: String, claim: ClaimId },
}

/// A deleted bucket whose rows are still being removed: its uploads and, if the bucket belonged to a copy of an
/// account, its objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedBucket {
    /// The keys of the last deleted rows in the column families `parts` and `uploads`. The next scan starts after them.
    pub last_deleted_part_key: Option<Vec<u8>>,
    pub last_deleted_upload_key: Option<Vec<u8>>,
    pub has_objects: bool,
    /// The keys of the last deleted rows in the column families `objects` and `versions`.
    pub last_deleted_object_key: Option<Vec<u8>>,
    pub last_deleted_version_key: Option<Vec<u8>>,
}
