//! Records that the index keeps for itself: totals, fences, blob states, recorded outcomes, the outbox.
//!
//! Every record is written through [`crate::format`].

use super::{
    command::Outcome,
    metering::Meter,
    queue::CellQueues,
    record::{BucketId, Usage},
    sharing::CellSharing,
    undo::CellUndo,
    version::BucketMode,
};
use bulkhead_cell_limits::LIFECYCLE_LEASE;
use bulkhead_model::{AccountId, ClaimId, FleetId, RequestId, Timestamp};
use serde::{Deserialize, Serialize};

/// The cell's totals, its time, and the last ids given out. One row, written by every command.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellState {
    /// Time of the last applied command. Never decreases.
    pub time: Timestamp,
    pub usage: Usage,
    pub accounts: u64,
    pub buckets: u64,
    pub last_bucket: u64,
    pub last_epoch: u64,
    pub last_message: u64,
    /// Number of [`DeletedBucket`] rows.
    pub dropped: u64,
    /// Ticks so far. At least [`bulkhead_cell_limits::TICK`] of real time lies between two ticks, whatever the clocks say.
    pub ticks: u64,
    /// Number of recorded outcomes.
    pub replays: u64,
    /// The last outcome that expired. The next scan for expired outcomes starts here, to skip their tombstones.
    pub expired_to: Option<(u64, RequestId)>,
    /// No recorded outcome expires before this tick.
    pub expire_at: u64,
    /// Number of change feeds.
    pub feeds: u64,
    /// Since when the cell counts what buckets hold over time; 0 before that.
    pub metering: Timestamp,
    /// Number of accounts that are fenced or copies.
    pub withheld: u64,
    pub undo: CellUndo,
    /// Some follower was pinned. From then on every account may have a feed.
    pub has_pins: bool,
    /// Some version has waited for its replication.
    pub replicates: bool,
    pub queues: CellQueues,
    pub sharing: CellSharing,
}

impl CellState {
    /// The size of all versions and parts, with each blob counted once and in full.
    pub fn stored_bytes(&self) -> u64 {
        self.usage.bytes.saturating_add_signed(-self.sharing.saved)
    }
}

/// The fleet that the cell belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnFleet(pub FleetId);

/// Totals of an account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountTotals {
    pub usage: Usage,
    pub buckets: u64,
    pub keys: u64,
    pub uploads: u64,
}

/// A bucket's owner, name and totals, stored under its id. Exists as long as the bucket does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketState {
    pub owner: AccountId,
    pub name: String,
    /// Every version counts as an object, also a delete marker.
    pub usage: Usage,
    pub uploads: u64,
    pub mode: BucketMode,
    /// The number of the last version: see [`crate::version::VersionId`].
    pub last_version: u64,
    /// The revision of the last lifecycle configuration.
    pub last_lifecycle: u64,
    /// What the bucket has held over time.
    pub metered: Meter,
    /// The bucket's encryption configuration names a key for new objects.
    pub has_default_key: bool,
    /// The id under which the account's usage knows the bucket, if it came from another cell: its id in the cell where it was created.
    pub metered_as: Option<BucketId>,
}

/// The progress of lifecycle rules through the cell, of which there is one pass a day.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecyclePass {
    pub began: Timestamp,
    /// The node that makes it. Another takes over when it has not reported for a while.
    pub node: u64,
    pub reported: Timestamp,
    /// The bucket that comes next; `None` when the pass is complete.
    pub next: Option<BucketId>,
}

impl LifecyclePass {
    /// Whether another node than this one makes a pass at `now`.
    pub fn is_held(&self, node: u64, now: Timestamp) -> bool {
        self.next.is_some() && self.node != node && self.reported.plus(LIFECYCLE_LEASE) > now
    }
}

/// What the last pass did by one lifecycle rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleReport {
    pub rule: String,
    /// Versions, delete markers and uploads that the rule selects.
    pub examined: u64,
    pub expired: u64,
    pub freed_bytes: u64,
    /// Kept by retention or a legal hold.
    pub locked: u64,
    /// Due, but not expired when the pass ended.
    pub left: u64,
}

/// What the last pass did in a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleReport {
    /// Revision of the rules that were applied.
    pub revision: u64,
    pub began: Timestamp,
    pub ended: Timestamp,
    pub rules: Vec<RuleReport>,
}

/// No bucket of this name can be created with a claim up to and including this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    pub claim: ClaimId,
}

/// State of a blob in the chunk store, from its first reference until its bytes may be freed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobState {
    /// Referenced by the object with this key, or by a part of an upload to this key. Completing an upload does not change the row. `len`
    /// and `chunk_bytes` are those in the chunk store, with the tags of encryption. A shared blob can outlive this key and this bucket.
    Named { bucket: BucketId, key: String, len: u64, chunk_bytes: u32 },
    /// No longer referenced. It is never referenced again.
    Released { at: Timestamp },
}

/// The recorded outcome of a request, returned when the request is repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedOutcome {
    /// The tick in which the request was applied.
    pub applied: u64,
    pub outcome: Outcome,
}

/// A message to the control plane. The leader sends it, possibly more than once, until the control plane acknowledges it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutboxMessage {
    /// The bucket was deleted: its name may be given to another.
    ReleaseName { name: String, claim: ClaimId },
}

/// A deleted bucket of which rows are left to delete: uploads, and also objects if it was a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedBucket {
    /// The last deleted rows of the families `parts` and `uploads`. The next scan starts after them.
    pub parts_to: Option<Vec<u8>>,
    pub uploads_to: Option<Vec<u8>>,
    pub has_objects: bool,
    /// The same for the families `objects` and `versions`.
    pub objects_to: Option<Vec<u8>>,
    pub versions_to: Option<Vec<u8>>,
}
