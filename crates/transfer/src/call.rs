//! The requests that the control plane and transfer workers send to a cell to copy or move an account, and their
//! responses. They are encoded with postcard and sent to `POST /admin/v1/accounts/{account}/move`.
//!
//! An account is copied in *pages*, which are opaque batches of index rows. Each copy is a named consumer of the
//! account's change feed, and is identified by its *start epoch*, the account's epoch when the copy was started. It has
//! a *position*, an opaque cursor that says how much it has imported, and an *import step*, a counter that increases
//! with each imported page. *Digests* are checksums of an account's index rows, with which a copy is compared with the
//! account.
//!
//! Every call is safe to retry. Add new variants only at the end, because cells running other builds decode these
//! types. A new call holds one [`Tagged`](bulkhead_model::tagged::Tagged) value, so that it can gain fields.

use crate::{
    AccountPresence, PresenceCommand,
    copy_deletion::DiscardProof,
    limits::{CONCURRENT_CHUNK_BYTES, CONCURRENT_CHUNK_MEMORY_DIVISOR, CONCURRENT_CHUNKS},
};
use bulkhead_model::{AccessKeyId, AccountId, CellId, ClaimId, Epoch, Timestamp, api::cell::StoredAccount};
use bulkhead_service::budgets::Budgets;
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// The URL path of all calls about an account.
pub fn path(account: AccountId) -> String {
    format!("/admin/v1/accounts/{account}/move")
}

/// Returns the name under which the copy in `cell` consumes an account's change feed.
pub fn feed_consumer_name(cell: &CellId) -> String {
    format!("copy in {cell}")
}

/// Extracts the cell from a name created by [`feed_consumer_name`]. Returns `None` for other feed consumers.
pub fn feed_consumer_cell(feed_consumer: &str) -> Option<CellId> {
    feed_consumer.strip_prefix("copy in ")?.parse().ok()
}

/// A type without values. A variant of this type reserves the number of a call that no supported build sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retired {}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Returns [`AccountStatus`].
    Status,
    /// Only release 0.1.0 sends this. Use `ChangePresenceWithProof`.
    ChangePresence(PresenceCommand, PresenceCommandParams),
    /// Starts retaining the account's change feed for a consumer, unless it is already retained.
    AddFeedConsumer {
        feed_consumer: String,
    },
    RemoveFeedConsumer {
        feed_consumer: String,
    },
    /// Continues computing the digests of the account's buckets. Returns whether all digests are complete.
    AdvanceDigests,
    /// Only release 0.1.0 sends this. Use `ExportPages`.
    Export {
        feed_consumer: String,
        position: Bytes,
    },
    RetiredImport(Retired),
    /// Returns the [`Chunk`] of a blob that has this index and length. In a signed backup, its signature follows.
    ReadChunk {
        blob: u128,
        index: u32,
        len: u32,
    },
    /// Stores a chunk for a pending import. `blob_index` is a position in the list of blobs in the
    /// [`ImportReceipt::NeedsChunks`] that this node returned.
    WriteChunk {
        import_id: u64,
        blob_index: u32,
        index: u32,
        chunk: Chunk,
    },
    /// Imports the page whose chunks were written to this node. Returns [`AccountStatus`].
    CommitImport {
        import_id: u64,
    },
    /// Returns a sample page that contains only the account's record and keys. The target of a move exports it and the
    /// source checks it with `VerifySample`, to confirm that the account could be moved back.
    ExportSample,
    /// Decrypts a page from `ExportSample` and compares it with the account, without storing anything.
    VerifySample {
        page: Bytes,
    },
    /// Briefly blocks new uploads on this node, and waits for the uploads in progress to finish.
    AwaitUploads {
        epoch: Epoch,
    },
    /// Returns [`AccountDigests`].
    GetDigests,
    RetiredCheckReadable(Retired),
    /// Like `AddFeedConsumer`, but the consumer never expires. Adding a backup's consumer (see
    /// [`crate::backup::feed_consumer_name`]) removes the consumers of earlier backups.
    AddPermanentFeedConsumer {
        feed_consumer: String,
    },
    /// Only release 0.1.0 sends this. Use `DeleteCopyWithProof`.
    DeleteCopy {
        step: u64,
    },
    /// Returns the next page for a copy at this position, and the digests if the page is the last:
    /// `(ExportedPage, Option<AccountDigests>)`.
    ExportWithDigests {
        feed_consumer: String,
        position: Bytes,
    },
    /// Returns [`CopyLag`].
    GetLag {
        position: Bytes,
    },
    /// Tests that the cell accepts writes: stores a chunk that nothing references, and reads it back. Returns
    /// [`Chunk`].
    WriteAndReadCanary(Chunk),
    /// Returns [`AccountInventory`].
    GetInventory,
    /// Deletes buckets and access keys from a copy. Returns [`AccountStatus`].
    DeleteFromCopy {
        buckets: Vec<String>,
        keys: Vec<AccessKeyId>,
    },
    /// Returns [`UnsentChanges`]: the changes that a copy at this position is missing.
    ListUnsentChanges {
        position: Bytes,
    },
    RetiredExportBackup(Retired),
    RetiredRestore(Retired),
    RetiredRestoreObject(Retired),
    /// Stores the region that appears in the ARNs of the account's KMS keys, so that a move does not change the ARNs.
    /// `AddPermanentFeedConsumer` also does this.
    RecordKeyRegion,
    /// Returns the account's non-empty [`crate::replication::ReplicationQueue`]s. If the call is made for
    /// [`AccountId::PROBE`], returns the queues of all accounts.
    ListReplicationQueues,
    /// Returns the next versions in a replication queue, each as a [`crate::replication::QueuedVersion`].
    ReadQueue {
        queue: crate::replication::ReplicationQueue,
        after: Bytes,
    },
    /// Stores a replicated version in its destination bucket. Returns [`ImportReceipt`].
    StoreReplica {
        replica: Bytes,
    },
    /// Records the replication outcomes of versions.
    RecordReplicationOutcomes {
        bucket: u64,
        versions: Vec<crate::replication::VersionReplicationOutcome>,
        /// The receipts that the destination cells issued for these versions.
        receipts: std::collections::BTreeSet<u128>,
    },
    /// Transfers the account's undo log.
    Undo(crate::undo::UndoCall),
    Damage(crate::damage::DamageCall),
    /// Like [`PresenceCommand::Activate`], for a copy that may be missing changes. See
    /// [`crate::CellClient::activate_outdated_copy`]. Returns [`AccountStatus`].
    ActivateOutdated {
        start_epoch: Epoch,
        epoch: Epoch,
        params: PresenceCommandParams,
    },
    /// Returns [`crate::backup::RestoreObjectOutcome`].
    RestoreObject(Box<crate::backup::RestoreObject>),
    /// Changes the account's [`AccountPresence`], its state in this cell. The proof matters only if the change deletes
    /// a copy. Returns [`AccountStatus`].
    ChangePresenceWithProof {
        presence_command: PresenceCommand,
        params: PresenceCommandParams,
        proof: DiscardProof,
    },
    /// Deletes the copy if it is at this import step. A new copy may start at the same epoch. Returns
    /// [`AccountStatus`].
    DeleteCopyWithProof {
        step: u64,
        proof: DiscardProof,
    },
    /// Returns true if the cell's copy is incomplete, was restored from a backup or does not exist. It can be deleted
    /// with [`DiscardProof::IncompleteOrRestored`].
    IsCopyIncompleteOrRestored,
    /// Stores, lists, merges or reads versions that were not sent to the standby before a failover.
    UnsentWrite(crate::unsent_writes::UnsentWriteCall),
    /// Like `ReadChunk`, for a [flattened](Blob::FIRST_FLATTENED_ID) blob of a version that S3 replication delivers.
    /// Returns [`Chunk`].
    ReadFlattened {
        replica: Bytes,
        blob: u128,
        index: u32,
    },
    /// Like `AwaitUploads`, but only for uploads through cell endpoints. Returns whether any are still running.
    AwaitEndpointUploads {
        epoch: Epoch,
    },
    /// Like `ExportBackup`, without witnesses. It is sent only by, or to, release 0.1.0.
    ExportBackupSealed {
        feed_consumer: String,
        position: Bytes,
        committed_position: Bytes,
        key: crate::ticket::SealedBackupKey,
    },
    /// Imports a page of an unsigned backup into the copy as import step `step`. Rows that reference one of
    /// `lost_blobs` are skipped. Returns [`ImportReceipt`].
    RestoreSealed {
        start_epoch: Epoch,
        step: u64,
        page: Bytes,
        bodies: Vec<(u128, Bytes)>,
        lost_blobs: Vec<u128>,
        key: crate::ticket::SealedBackupKey,
    },
    ExportPages(crate::page_batch::ExportPages),
    StageBlobs(crate::page_batch::StagePages),
    ImportPages(crate::page_batch::ImportPages),
    /// If the cell has this copy, starts a new [import session](crate::import_session), which is a new range of import
    /// steps, so that imports from earlier jobs are rejected. Returns [`AccountStatus`].
    BeginImportSession {
        start_epoch: Epoch,
    },
    /// Returns the next page of the cell's [`crate::replication::ReplicationSources`], which is empty at the end.
    ReplicationSources {
        after: Option<AccountId>,
    },
    /// Revokes the tickets of the account's earlier replication jobs. Returns the job number, a `u64`, that the tickets
    /// of the next job must contain.
    BeginReplication,
    /// Makes a standby consume the change feed of the account's new cell after a move, provided that the standby is
    /// complete at this import step. Returns the standby's [`AccountStatus`].
    ChangeSource {
        step: u64,
        params: PresenceCommandParams,
    },
    ObjectLock(crate::backup::ObjectLockCall),
    /// Like `RestoreSealed`, for a page of a signed chain. The key is in the job's [terms](crate::terms).
    RestoreSigned {
        start_epoch: Epoch,
        step: u64,
        page: crate::signing::SignedPage,
        lost_blobs: Vec<u128>,
    },
    Scan(crate::chain_scan::ScanCall),
    /// Fails if `ExportWithDigests` would fail, but returns none of the account's data.
    CheckExport {
        feed_consumer: String,
        position: Bytes,
    },
    /// Returns the next [`BackupPage`](crate::backup::BackupPage) of a backup, and its
    /// [`FeedWitness`](crate::backup::FeedWitness).
    ExportBackup(bulkhead_model::tagged::Tagged<crate::backup::ExportBackup>),
}

/// How far a copy is behind its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyLag {
    /// The number of change feed entries that the copy is missing.
    pub changes: u64,
    /// The time of the oldest missing entry.
    pub oldest_change_at: Option<Timestamp>,
}

/// The records of an account or copy that the control plane's directory also stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountInventory {
    pub account: StoredAccount,
    pub buckets: Vec<(String, ClaimId)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsentChanges {
    pub changes: Vec<bulkhead_model::api::control_plane::UnsentChange>,
    /// Where to continue; `None` at the end.
    pub next: Option<Bytes>,
}

/// The parameters of a [`PresenceCommand`]. They are written to the Raft logs of cells, so the format is frozen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceCommandParams {
    /// For `Prepare`: the name under which the source cell will consume the target's change feed, to keep its copy up
    /// to date after the move.
    pub feed_consumer: String,
    /// For `Activate`: the account's claims of bucket names up to this id are invalid, because the source may have
    /// released them.
    pub last_claim_id: ClaimId,
    /// For `KeepAsCopy`: the first entry that the target wrote to its change feed after it started serving the account.
    /// The kept copy needs the entries from there on.
    pub first_feed_entry_as_owner: u64,
}

/// The state of an account in one cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountStatus {
    pub presence: AccountPresence,
    /// The copy's import step, which increases with each imported page.
    pub import_step: u64,
    /// How far the copy has imported the source's rows and change feed. Opaque outside cells.
    pub position: Bytes,
    /// The next entry of the source's change feed that the copy needs. `None` before the copy's first page.
    pub next_feed_entry: Option<u64>,
    /// The number that the next entry of the account's change feed in this cell will get, or 0 if there is no feed.
    pub feed_end: u64,
    /// The first entry of this cell's change feed that was written after this cell started serving the account.
    pub first_feed_entry_as_owner: u64,
    pub objects: u64,
    pub bytes: u64,
    /// Whether this node is under heavy tenant load, or tenant requests are slow.
    pub is_busy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedPage {
    /// `None` if the copy is up to date.
    pub page: Option<Bytes>,
    /// The position of the copy after the page.
    pub position: Bytes,
    /// Whether this page brings the copy up to date with the source as of the time of the request.
    pub is_last: bool,
    pub is_busy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportReceipt {
    /// The page or object was stored, or another page was already imported for this step.
    Imported(AccountStatus),
    /// The node waits for the chunks of these blobs, and then for [`Call::CommitImport`].
    NeedsChunks { import_id: u64, blobs: Vec<Blob> },
}

/// A blob of the source, with its length and chunk size as stored, that is, after encryption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    pub id: u128,
    pub len: u64,
    pub chunk_bytes: u32,
}

impl Blob {
    /// The lowest id of a flattened blob. Such a blob represents the data of a deduplicated object as one sequence of
    /// bytes. It is not stored: the source assembles its chunks on demand from the blobs that the object shares with
    /// others.
    pub const FIRST_FLATTENED_ID: u128 = u128::MAX << 64;

    /// How many chunks of these blobs may be in transit concurrently.
    pub fn chunk_concurrency(blobs: &[Self], budgets: &Budgets) -> usize {
        let largest_chunk = blobs.iter().map(|blob| blob.len.min(blob.chunk_bytes.into())).max().unwrap_or(0);
        let chunks_in = |bytes: u64| usize::try_from(bytes / largest_chunk.max(1)).unwrap_or(usize::MAX);
        let wanted = chunks_in(CONCURRENT_CHUNK_BYTES).clamp(*CONCURRENT_CHUNKS.start(), *CONCURRENT_CHUNKS.end());
        chunks_in(budgets.transfer_bytes / CONCURRENT_CHUNK_MEMORY_DIVISOR).clamp(1, wanted)
    }

    /// The index and the length of each chunk.
    pub fn chunks(self) -> impl Iterator<Item = (u32, u32)> {
        let chunk_bytes = self.chunk_bytes.max(1);
        let chunk_len =
            move |start: u64| u32::try_from(self.len - start).map_or(chunk_bytes, |rest| rest.min(chunk_bytes));
        (0..).zip((0..self.len).step_by(chunk_bytes as usize).map(chunk_len))
    }
}

/// A chunk as it is stored: encrypted, if its object is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    pub bytes: Bytes,
    /// Detects corruption in transit. See also [`crate::ticket::TicketClaims::chunk_signer`].
    pub checksum: u64,
}

impl Chunk {
    pub fn new(bytes: Bytes) -> Self {
        Self { checksum: xxhash_rust::xxh3::xxh3_64(&bytes), bytes }
    }

    pub fn is_intact(&self) -> bool {
        self.checksum == xxhash_rust::xxh3::xxh3_64(&self.bytes)
    }
}

/// Digests of all of an account's data in a cell, computed from one state of the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountDigests {
    /// Backups store this field under its old name, so the serialized name must not change.
    #[serde(rename = "standing")]
    pub presence: AccountPresence,
    /// The digest of the account's settings, users and keys, which is everything except its buckets.
    pub account: Digest,
    pub buckets: BTreeMap<String, Digest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub rows: u64,
    #[serde(rename = "sum")]
    pub checksum: [u64; 4],
}

impl AccountDigests {
    /// The buckets whose digests differ in the copy.
    pub fn differing_buckets<'p>(&'p self, copy: &'p Self) -> std::collections::BTreeSet<&'p str> {
        let names = self.buckets.keys().chain(copy.buckets.keys());
        names.filter(|name| self.buckets.get(*name) != copy.buckets.get(*name)).map(String::as_str).collect()
    }

    /// The first difference between an account and its copy.
    pub fn first_difference(&self, copy: &Self) -> Option<String> {
        let rows = |digest: Option<&Digest>| digest.map_or(0, |digest| digest.rows);
        let describe_difference = |subject: &str, original_digest, copy_digest| {
            let original_rows = rows(original_digest);
            let copy_rows = rows(copy_digest);
            (original_digest != copy_digest).then(|| {
                format!(
                    "the checksums of {subject} differ (rows: {original_rows} in the original, {copy_rows} in the copy)"
                )
            })
        };

        describe_difference("the account's settings, users and keys", Some(&self.account), Some(&copy.account)).or_else(
            || {
                let mut names = self.buckets.keys().chain(copy.buckets.keys());
                names.find_map(|name| {
                    describe_difference(&format!("bucket {name}"), self.buckets.get(name), copy.buckets.get(name))
                })
            },
        )
    }
}

/// Why a call or a step of a move failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransferFailure {
    /// A retry may succeed.
    #[error("{0}")]
    Transient(String),
    /// Retrying will not help.
    #[error("{0}")]
    Permanent(String),
}

/// Text contained in the permanent failure of an import for which an erasure-coded cell has too little raw (physical)
/// disk space. The existing copy remains valid.
pub const NO_RAW_SPACE_MESSAGE: &str = "not enough raw space";

impl TransferFailure {
    /// Prefixes the message with the cell in which the failure occurred.
    pub fn in_cell(self, cell: &CellId) -> Self {
        match self {
            Self::Transient(reason) => Self::Transient(format!("cell {cell}: {reason}")),
            Self::Permanent(reason) => Self::Permanent(format!("cell {cell}: {reason}")),
        }
    }
}

pub fn encode(message: &impl Serialize) -> Bytes {
    // Use `to_stdvec`, because `to_extend` would copy a chunk byte by byte when an unoptimised crate calls this
    // function.
    postcard::to_vec(message).expect("serializing plain data into a vector cannot fail").into()
}

/// Decodes a postcard message.
///
/// # Errors
/// Fails if the bytes are not a valid message of this type, for example because they come from a newer build.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, TransferFailure> {
    postcard::from_bytes(bytes)
        .map_err(|error| TransferFailure::Permanent(format!("a transfer message is malformed: {error:?}")))
}
