//! The index's records of accounts that move between cells: each account's presence, and the pages of rows that are
//! imported into a copy. The presence states whether this cell serves the account, has fenced it (stopped serving it
//! for a move), has a copy of it or has nothing.
//!
//! An account's epoch increases when it changes cells, and routers send it with each request. If the cell does not
//! serve an account, the account's record has epoch 0, which no router sends. The epoch check therefore rejects such
//! requests without reading the move state.

use super::{
    feed::{Feed, RowChange},
    format::V16,
    keys::{
        self,
        row_types::{AccountRowType, BucketRowType, CredentialRowType},
    },
    legacy,
    record::{BlobId, Bucket, BucketId},
    undo,
};
use bulkhead_model::{AccountId, ClaimId, Epoch, Timestamp, upgrade_floor::INDEX_FORMAT_FLOOR};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    AccountPresence, PresenceCommand,
    call::PresenceCommandParams,
    copy_deletion::{DiscardProof, RESTORE_FEED_CONSUMER},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The epoch of an account that the cell does not serve.
pub const UNSERVED_EPOCH: Epoch = Epoch(0);

/// The state of an account that has taken part in a move. The row outlives the account, so that delayed move commands
/// are rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveState {
    pub presence: AccountPresence,
    /// The step number of the last page that the copy has imported. Each page increments it, and it jumps ahead when a
    /// new import job starts its session.
    pub import_step: u64,
    pub position: CopyPosition,
    /// Reservations of bucket names (claims) up to this id cannot create buckets, because the cell that previously
    /// served the account may have released them.
    pub last_fenced_claim: ClaimId,
    /// The number of the first entry that was added to the account's change feed after this cell started to serve the
    /// account.
    pub first_served_feed_entry: u64,
    /// When the metering of the account's usage started, if it started in another cell.
    pub metered_since: Option<Timestamp>,
}

impl MoveState {
    /// Whether the copy is incomplete or was made from a backup. `feed` is the copy's change feed.
    pub fn is_incomplete_or_restored(&self, feed: Option<&Feed>) -> bool {
        let is_restored =
            feed.is_some_and(|feed| feed.consumers.iter().any(|consumer| consumer.name == RESTORE_FEED_CONSUMER));
        is_restored || self.position.scan != CopyScanProgress::Done
    }

    /// Combines an account's stored move state, if it has one, with the epoch in its record. The record's epoch takes
    /// precedence while the cell serves the account.
    pub fn from_stored_state_and_epoch(stored_state: Option<Self>, epoch: Option<Epoch>) -> Self {
        let serving_presence = epoch.map(|epoch| AccountPresence::Serving { epoch });
        match stored_state {
            Some(stored_state) if stored_state.presence.is_stored_but_not_served() => stored_state,
            Some(stored_state) => Self { presence: serving_presence.unwrap_or(stored_state.presence), ..stored_state },
            None => Self {
                presence: serving_presence.unwrap_or(AccountPresence::Absent { last_epoch: UNSERVED_EPOCH }),
                import_step: 0,
                position: CopyPosition::default(),
                last_fenced_claim: ClaimId(0),
                first_served_feed_entry: 0,
                metered_since: None,
            },
        }
    }
}

pub fn load(view: &dyn StateReader, account: AccountId) -> Result<MoveState, StoreError> {
    let epoch = keys::accounts::record(account).get(view)?.map(|record| record.epoch);
    Ok(MoveState::from_stored_state_and_epoch(keys::meta::move_state(account).get(view)?, epoch))
}

/// Whether the cell has rows of the account that it must neither serve nor change, because the account is fenced or is
/// a copy.
pub fn is_fenced_or_copy(view: &dyn StateReader, account: AccountId) -> Result<bool, StoreError> {
    Ok(keys::meta::move_state(account)
        .get(view)?
        .is_some_and(|move_state| move_state.presence.is_stored_but_not_served()))
}

/// How far a copy has read the account's data in the source cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyPosition {
    /// The next entry of the change feed, and the next row within that entry. `None` before the first page.
    pub feed_position: Option<(u64, u32)>,
    pub scan: CopyScanProgress,
}

/// The progress of the scan through all rows of an account. `after` is the key of the last row that was read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyScanProgress {
    #[default]
    NotStarted,
    Account {
        after: Bytes,
    },
    AccessKeys {
        after: Bytes,
    },
    /// The scan is in the bucket with this name or, if that no longer exists, continues with the next bucket. `after`
    /// is a column family and a key.
    Bucket {
        name: String,
        after: Option<(u8, Bytes)>,
    },
    Done,
}

/// The commands that perform this cell's part of a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCommand {
    ChangePresenceV11(legacy::ChangePresence),
    /// Registers a consumer of the account's change feed, unless it is already registered.
    AddFeedConsumer {
        account: AccountId,
        feed_consumer: String,
    },
    ImportV11(legacy::Import),
    /// Performs only the incremental cleanup that is part of every command, which deletes some rows of discarded
    /// buckets. Also deletes the change feed entries that no consumer needs.
    CleanUp,
    // The following commands require format 13 or later.
    /// Like `AddFeedConsumer`, but the consumer is never removed, even if it stops reporting its position.
    AddPermanentFeedConsumer {
        account: AccountId,
        feed_consumer: String,
    },
    DeleteCopyV13(legacy::DeleteCopy),
    /// Records the account's [`KmsKeyRegion`], unless it has one or is not served here.
    RecordKmsKeyRegion {
        account: AccountId,
        region: String,
    },
    // The following commands require format 14 or later.
    /// Changes the account's state in this cell. Deletes a copy only if `proof` shows that this is safe.
    ChangePresence {
        account: AccountId,
        presence_command: PresenceCommand,
        parameters: PresenceCommandParams,
        proof: DiscardProof,
    },
    /// Deletes a copy if it is at exactly `expected_import_step`, and `proof` shows that this is safe. Unlike
    /// [`PresenceCommand::Discard`], this allows a new copy to start at the same epoch.
    DeleteCopy {
        account: AccountId,
        expected_import_step: u64,
        proof: DiscardProof,
    },
    /// Imports a page into a copy. Does nothing if the copy has already imported this step.
    ///
    /// Rows may reference any live, encrypted blob of the account. Rejected if such a blob has been released in the
    /// meantime. New blobs are indexed by the id under which they were encrypted, so that later pages can reference
    /// them too.
    Import {
        account: AccountId,
        copy_start_epoch: Epoch,
        import_step: u64,
        page: Box<ImportPage>,
    },
    /// Stores the cell's private key for transfers, unless the cell already has one.
    CreateTransferPrivateKey(TransferPrivateKey),
    /// Like `Import`, but rejected unless the copy is at the preceding step and at position `expected_position`. The
    /// step alone is ambiguous, because a rebuilt copy reuses its step numbers.
    ImportAtPosition {
        account: AccountId,
        copy_start_epoch: Epoch,
        import_step: u64,
        expected_position: Box<CopyPosition>,
        page: Box<ImportPage>,
    },
    /// Starts a new import session by advancing the copy's step number to the first step of that session, so that pages
    /// from earlier import jobs are no longer accepted. Does nothing unless the cell has this copy.
    StartImportSession {
        account: AccountId,
        copy_start_epoch: Epoch,
    },
    // The following commands require format 15 or later.
    /// Switches a standby to the cell to which its account has moved. The standby continues at entry
    /// `first_served_feed_entry` of that cell's change feed. Applies only if the standby is at `expected_import_step`.
    ChangeStandbySource {
        account: AccountId,
        expected_import_step: u64,
        feed_consumer: String,
        first_served_feed_entry: u64,
    },
}

/// The region in the ARNs of an account's KMS keys. It must not change, because policies and buckets store those ARNs.
/// Only an account that may leave its region has this row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KmsKeyRegion(pub String);

/// A page of an account's rows, all read from the same view of the source cell's index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportPage {
    /// The position of the copy after this page.
    pub position: CopyPosition,
    /// The time of the source's index.
    pub source_time: Timestamp,
    pub metered_since: Timestamp,
    /// The source's last bucket id. The target assigns higher ids, so that the bucket ids in the account's metering
    /// rows stay unique.
    pub last_bucket_id: u64,
    /// Rows of the account itself, and of its access keys.
    pub rows: Vec<RowChange>,
    pub buckets: Vec<BucketPage>,
    /// The bodies of the page's inline objects.
    pub inline_bodies: Vec<(BlobId, Bytes)>,
}

impl ImportPage {
    /// Returns the data format that a cell needs to import the page. A deleted row can require a format too, because
    /// older builds reject any change to a row type that they do not recognize.
    pub fn required_format(&self) -> u8 {
        let rows = self.rows.iter().chain(self.buckets.iter().flat_map(|bucket| &bucket.rows));
        let row_formats = rows.filter_map(|RowChange { family_index, key, value }| {
            let value = value.as_deref();
            let value_format = value.and_then(|value| value.first().copied());
            value_format.max(row_type_format(*family_index, key)).max(content_format(*family_index, key, value))
        });
        row_formats.fold(INDEX_FORMAT_FLOOR, u8::max)
    }
}

fn row_type_format(family_index: u8, key: &[u8]) -> Option<u8> {
    if family_index == keys::accounts::FAMILY.index {
        AccountRowType::of(key).map(AccountRowType::move_format)
    } else if family_index == keys::buckets::FAMILY.index {
        BucketRowType::of(key).map(BucketRowType::move_format)
    } else if family_index == keys::credentials::FAMILY.index {
        CredentialRowType::of(key).map(CredentialRowType::move_format)
    } else {
        None
    }
}

/// Returns the format that a row needs because of text in it: a policy with the action for reading the undo log.
fn content_format(family_index: u8, key: &[u8], value: Option<&[u8]>) -> Option<u8> {
    let account_row_type = AccountRowType::of(key).filter(|_| family_index == keys::accounts::FAMILY.index);
    let may_have_policy = family_index == keys::credentials::FAMILY.index
        || undo::identity_row_types()
            .chain(keys::restrictions::ROW_TYPES)
            .any(|row_type| Some(row_type) == account_row_type);
    (may_have_policy && value.is_some_and(undo::mentions_read_action)).then_some(V16)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketPage {
    pub name: String,
    /// `None` if the account has no bucket of this name.
    pub bucket_metadata: Option<BucketMetadata>,
    /// Settings, objects, versions, uploads and parts, with the source's bucket id in their keys.
    pub rows: Vec<RowChange>,
}

/// A bucket, and those of its counters that cannot be derived from its rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketMetadata {
    pub bucket: Bucket,
    pub version_counter: u64,
    pub last_lifecycle_revision: u64,
    /// See [`super::bookkeeping::BucketState::metering_bucket_id`].
    pub metering_bucket_id: BucketId,
    /// The bucket's cumulative usage in bytes times milliseconds, and the time up to which it is counted.
    pub metered_byte_ms: (u128, Timestamp),
}

/// The secret from which an account's session credentials and upload ids are derived, encrypted with the cell's key.
/// An account has this row once it has moved or been rekeyed, or once its cell has rotated its secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountSecret(pub Vec<u8>);

impl std::fmt::Debug for AccountSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AccountSecret(<redacted>)")
    }
}

/// The cell's X25519 private key for transfers between cells, encrypted with the cell's key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferPrivateKey(pub Vec<u8>);

impl std::fmt::Debug for TransferPrivateKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TransferPrivateKey(<redacted>)")
    }
}
