//! Row keys for the state of the cell as a whole.
//!
//! | key | value |
//! |---|---|
//! | `01` | [`CellState`] |
//! | `02`, upload epoch | [`OpenUploadEpoch`] |
//! | `03`, bucket id | [`DeletedBucket`] |
//! | `04` | simulated [`Usage`] for load tests, if there is any |
//! | `05` | [`LifecyclePass`], once a pass has started |
//! | `06` | [`StoredFleetId`], once the cell has joined its fleet |
//! | `07`, account | [`MoveState`], if the account has taken part in a move |
//! | `08` | [`VersionCountProgress`], once counting has started |
//! | `09` | [`RootKeys`], once the cell has a root key |
//! | `0a` | [`Usage`] of inline bodies, if the blueprint limits them |
//! | `20` | [`DirectoryRecoveryNotes`], once the control plane has stored them |
//! | `21`, the tombstone's storage key | [`StoredTombstone`] |
//! | `22` | [`TransferPrivateKey`], since the first transfer |
//! | `23`, account | [`LatestReplicationJob`], if the account has replicated buckets from this cell |
//! | `24` | [`RecoveryRecord`], if the cell was ever recovered |
//! | `25` | [`GcProtectedEpochs`], if the cell was ever recovered |
//! | `26`, account | [`UncheckedAccountRecord`], during a recovery |
//! | `27`, account | see `super::restrictions` |
//! | `28` | [`LastFreshnessMarker`], once the control plane has written one |
//! | `29` | [`CellSecrets`], once they have been rotated |

use super::{Row, take_u64};
use crate::{
    bookkeeping::{CellState, DeletedBucket, LifecyclePass, StoredFleetId},
    cell_recovery::{GcProtectedEpochs, LastFreshnessMarker, RecoveryRecord, UncheckedAccountRecord},
    directory_recovery::{DirectoryRecoveryNotes, StoredTombstone},
    encryption::RootKeys,
    metering::VersionCountProgress,
    move_state::{MoveState, TransferPrivateKey},
    record::{BucketId, OpenUploadEpoch, UploadEpoch, Usage},
    replication::LatestReplicationJob,
    secrets::CellSecrets,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for the state of the cell as a whole.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 12, name: "meta", has_large_values: false, is_listed: false };

const CELL_STATE: u8 = 1;
const OPEN_UPLOAD_EPOCH: u8 = 2;
const DELETED_BUCKET: u8 = 3;
const SIMULATED_USAGE: u8 = 4;
const LIFECYCLE_PASS: u8 = 5;
const FLEET_ID: u8 = 6;
const MOVE_STATE: u8 = 7;
const VERSION_COUNT_PROGRESS: u8 = 8;
const ROOT_KEYS: u8 = 9;
const INLINE_USAGE: u8 = 0x0a;
const FLEET_RECOVERY_NOTES: u8 = 0x20;
const TOMBSTONE: u8 = 0x21;
const TRANSFER_PRIVATE_KEY: u8 = 0x22;
const REPLICATION_JOB: u8 = 0x23;
const LATEST_RECOVERY: u8 = 0x24;
const GC_PROTECTED_EPOCHS: u8 = 0x25;
const FRESHNESS_MARKER: u8 = 0x28;
const CELL_SECRETS: u8 = 0x29;

/// Prefix of the keys of [`open_upload_epoch`].
pub const OPEN_UPLOAD_EPOCH_PREFIX: [u8; 1] = [OPEN_UPLOAD_EPOCH];
/// Prefix of the keys of [`deleted_bucket`].
pub const DELETED_BUCKET_PREFIX: [u8; 1] = [DELETED_BUCKET];
/// Prefix of the keys of [`move_state`].
pub const MOVE_STATE_PREFIX: [u8; 1] = [MOVE_STATE];
/// Prefix of the keys of [`tombstone`].
pub const TOMBSTONE_PREFIX: [u8; 1] = [TOMBSTONE];
/// Prefix of the keys of [`unchecked_after_recovery`], which lists the accounts that the control plane has not checked
/// since the cell was recovered.
pub const UNCHECKED_ACCOUNT_PREFIX: [u8; 1] = [0x26];

/// The cell's state.
pub fn cell_state() -> Row<CellState> {
    Row::new(FAMILY, vec![CELL_STATE])
}

/// The row that identifies the node that writes blobs in this upload epoch. It exists only while the epoch is open.
pub fn open_upload_epoch(epoch: UploadEpoch) -> Row<OpenUploadEpoch> {
    Row::new(FAMILY, key_with_row_type(OPEN_UPLOAD_EPOCH, epoch.0))
}

/// The row that stores the simulated usage, which makes the cell appear fuller in load tests.
pub fn simulated_usage() -> Row<Usage> {
    Row::new(FAMILY, vec![SIMULATED_USAGE])
}

/// The number and the stored size of the inline bodies.
pub fn inline_usage() -> Row<Usage> {
    Row::new(FAMILY, vec![INLINE_USAGE])
}

/// The row that stores the progress of the current or most recent lifecycle pass, the daily scan that applies lifecycle
/// rules.
pub fn lifecycle_pass() -> Row<LifecyclePass> {
    Row::new(FAMILY, vec![LIFECYCLE_PASS])
}

pub fn version_count_progress() -> Row<VersionCountProgress> {
    Row::new(FAMILY, vec![VERSION_COUNT_PROGRESS])
}

pub fn root_keys() -> Row<RootKeys> {
    Row::new(FAMILY, vec![ROOT_KEYS])
}

/// The fleet that the cell belongs to.
pub fn fleet_id() -> Row<StoredFleetId> {
    Row::new(FAMILY, vec![FLEET_ID])
}

pub fn transfer_private_key() -> Row<TransferPrivateKey> {
    Row::new(FAMILY, vec![TRANSFER_PRIVATE_KEY])
}

pub fn cell_secrets() -> Row<CellSecrets> {
    Row::new(FAMILY, vec![CELL_SECRETS])
}

pub fn fleet_recovery_notes() -> Row<DirectoryRecoveryNotes> {
    Row::new(FAMILY, vec![FLEET_RECOVERY_NOTES])
}

/// The tombstone with this [storage key](bulkhead_model::tombstone::Tombstone::storage_key).
pub fn tombstone(storage_key: &str) -> Row<StoredTombstone> {
    Row::new(FAMILY, [&TOMBSTONE_PREFIX[..], storage_key.as_bytes()].concat())
}

pub fn move_state(account: AccountId) -> Row<MoveState> {
    Row::new(FAMILY, key_with_row_type(MOVE_STATE, account.value()))
}

/// The row that stores the number of the account's latest replication job. It remains when the account leaves the cell,
/// so that the credentials of earlier jobs are still rejected if the account returns.
pub fn latest_replication_job(account: AccountId) -> Row<LatestReplicationJob> {
    Row::new(FAMILY, key_with_row_type(REPLICATION_JOB, account.value()))
}

pub fn latest_recovery() -> Row<RecoveryRecord> {
    Row::new(FAMILY, vec![LATEST_RECOVERY])
}

pub fn last_freshness_marker() -> Row<LastFreshnessMarker> {
    Row::new(FAMILY, vec![FRESHNESS_MARKER])
}

pub fn gc_protected_epochs() -> Row<GcProtectedEpochs> {
    Row::new(FAMILY, vec![GC_PROTECTED_EPOCHS])
}

pub fn unchecked_after_recovery(account: AccountId) -> Row<UncheckedAccountRecord> {
    Row::new(FAMILY, key_with_row_type(UNCHECKED_ACCOUNT_PREFIX[0], account.value()))
}

/// The progress of removing a deleted bucket's rows.
pub fn deleted_bucket(bucket: BucketId) -> Row<DeletedBucket> {
    Row::new(FAMILY, key_with_row_type(DELETED_BUCKET, bucket.0))
}

/// Returns the number that follows [`OPEN_UPLOAD_EPOCH_PREFIX`], [`DELETED_BUCKET_PREFIX`] or [`MOVE_STATE_PREFIX`].
///
/// # Errors
/// Fails if the key is too short.
pub fn parse_number(rest: &[u8]) -> Result<u64, StoreError> {
    Ok(take_u64("a numbered row of the cell", rest)?.0)
}

fn key_with_row_type(row_type: u8, number: u64) -> Vec<u8> {
    let mut key = vec![row_type];
    key.extend_from_slice(&number.to_be_bytes());
    key
}
