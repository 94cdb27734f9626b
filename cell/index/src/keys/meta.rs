//! Rows of the cell as a whole: its state, open upload epochs, deleted buckets with rows left, ballast.
//!
//! | key | value |
//! |---|---|
//! | `01` | [`CellState`] |
//! | `02`, upload epoch | [`OpenEpoch`] |
//! | `03`, bucket id | [`DeletedBucket`] |
//! | `04` | [`Usage`]: ballast, while there is any |
//! | `05` | [`LifecyclePass`], since the first one |
//! | `06` | [`OwnFleet`], once the cell has joined its fleet |
//! | `07`, account | [`Residence`], if the account has taken part in a move |
//! | `08` | [`VersionsCounted`], once counting has begun |
//! | `09` | [`RootKeys`], once the cell has one |
//! | `0a` | [`Usage`]: inline bodies, if the blueprint limits them |
//! | `20` | [`FleetNotes`], once the control plane has stored them |
//! | `21`, path | [`StoredTombstone`] |
//! | `22` | [`PrivateKey`], since the first transfer |
//! | `23`, account | [`LatestJob`], if the account has replicated buckets from this cell |
//! | `24` | [`RecoveryRecord`], if the cell was ever recovered |
//! | `25` | [`KeptEpochs`], likewise |
//! | `26`, account | [`UncheckedRecord`], during a recovery |
//! | `27`, account | see `super::restrictions` |
//! | `28` | [`LastCheckpoint`], once the control plane has written one |

use super::{Row, take_u64};
use crate::{
    bookkeeping::{CellState, DeletedBucket, LifecyclePass, OwnFleet},
    cell_recovery::{KeptEpochs, LastCheckpoint, RecoveryRecord, UncheckedRecord},
    encryption::RootKeys,
    metering::VersionsCounted,
    record::{BucketId, OpenEpoch, UploadEpoch, Usage},
    recovery::{FleetNotes, StoredTombstone},
    replication::LatestJob,
    residence::{PrivateKey, Residence},
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Family, StoreError};

/// Family `meta`.
pub const FAMILY: Family = Family { index: 12, name: "meta", large_values: false };

const CELL: u8 = 1;
const EPOCH: u8 = 2;
const DROPPED: u8 = 3;
const BALLAST: u8 = 4;
const LIFECYCLE: u8 = 5;
const FLEET: u8 = 6;
const RESIDENCE: u8 = 7;
const COUNTED: u8 = 8;
const ROOT_KEYS: u8 = 9;
const INLINE_USAGE: u8 = 0x0a;
const NOTES: u8 = 0x20;
const TOMBSTONE: u8 = 0x21;
const PRIVATE_KEY: u8 = 0x22;
const REPLICATION_JOB: u8 = 0x23;
const RECOVERY: u8 = 0x24;
const KEPT_EPOCHS: u8 = 0x25;
const CHECKPOINT: u8 = 0x28;

/// Prefix of the keys of [`epoch`].
pub const EPOCHS: [u8; 1] = [EPOCH];
/// Prefix of the keys of [`dropped`].
pub const DROPS: [u8; 1] = [DROPPED];
/// Prefix of the keys of [`residence`].
pub const RESIDENCES: [u8; 1] = [RESIDENCE];
/// Prefix of the keys of [`tombstone`].
pub const TOMBSTONES: [u8; 1] = [TOMBSTONE];
/// Prefix of the keys of [`unchecked`].
pub const UNCHECKED: [u8; 1] = [0x26];

/// The cell's state.
pub fn cell() -> Row<CellState> {
    Row::new(FAMILY, vec![CELL])
}

/// The node that writes under this epoch. Exists while the epoch is open.
pub fn epoch(epoch: UploadEpoch) -> Row<OpenEpoch> {
    Row::new(FAMILY, tagged(EPOCH, epoch.0))
}

/// The ballast: usage without data.
pub fn ballast() -> Row<Usage> {
    Row::new(FAMILY, vec![BALLAST])
}

/// The number and the stored size of the inline bodies.
pub fn inline_usage() -> Row<Usage> {
    Row::new(FAMILY, vec![INLINE_USAGE])
}

/// The running or last pass of lifecycle rules.
pub fn lifecycle() -> Row<LifecyclePass> {
    Row::new(FAMILY, vec![LIFECYCLE])
}

pub fn versions_counted() -> Row<VersionsCounted> {
    Row::new(FAMILY, vec![COUNTED])
}

pub fn root_keys() -> Row<RootKeys> {
    Row::new(FAMILY, vec![ROOT_KEYS])
}

/// The fleet that the cell belongs to.
pub fn fleet() -> Row<OwnFleet> {
    Row::new(FAMILY, vec![FLEET])
}

pub fn private_key() -> Row<PrivateKey> {
    Row::new(FAMILY, vec![PRIVATE_KEY])
}

pub fn notes() -> Row<FleetNotes> {
    Row::new(FAMILY, vec![NOTES])
}

/// The tombstone with this [path](bulkhead_model::tombstone::Deleted::path).
pub fn tombstone(path: &str) -> Row<StoredTombstone> {
    Row::new(FAMILY, [&TOMBSTONES[..], path.as_bytes()].concat())
}

pub fn residence(account: AccountId) -> Row<Residence> {
    Row::new(FAMILY, tagged(RESIDENCE, account.value()))
}

/// Stays when the account leaves, so that revoked tickets are still refused if it returns.
pub fn replication_job(account: AccountId) -> Row<LatestJob> {
    Row::new(FAMILY, tagged(REPLICATION_JOB, account.value()))
}

pub fn recovery() -> Row<RecoveryRecord> {
    Row::new(FAMILY, vec![RECOVERY])
}

pub fn checkpoint() -> Row<LastCheckpoint> {
    Row::new(FAMILY, vec![CHECKPOINT])
}

pub fn kept_epochs() -> Row<KeptEpochs> {
    Row::new(FAMILY, vec![KEPT_EPOCHS])
}

pub fn unchecked(account: AccountId) -> Row<UncheckedRecord> {
    Row::new(FAMILY, tagged(UNCHECKED[0], account.value()))
}

/// How far the rows of a deleted bucket are deleted.
pub fn dropped(bucket: BucketId) -> Row<DeletedBucket> {
    Row::new(FAMILY, tagged(DROPPED, bucket.0))
}

/// The number after the prefix [`EPOCHS`], [`DROPS`] or [`RESIDENCES`].
///
/// # Errors
/// When it is too short.
pub fn number(rest: &[u8]) -> Result<u64, StoreError> {
    Ok(take_u64("a numbered row of the cell", rest)?.0)
}

fn tagged(tag: u8, number: u64) -> Vec<u8> {
    let mut key = vec![tag];
    key.extend_from_slice(&number.to_be_bytes());
    key
}
