//! The messages for exporting an account to a backup and for restoring objects. A backup is exported in pages (opaque
//! batches of index rows), as in a move. Each page comes with a catalogue of its objects, which can be read without
//! knowing the index format.

use crate::{
    call::{AccountDigests, Blob, ExportedPage, ImportReceipt},
    signing::PageSignatures,
    ticket::SealedBackupKey,
};
use bulkhead_model::{ClaimId, Timestamp, tagged::Tagged};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The prefix of the names under which backups consume an account's change feed.
pub const FEED_CONSUMER_PREFIX: &str = "backup ";

/// Returns the name under which a backup chain (a full backup and its incremental backups) consumes an account's change
/// feed.
pub fn feed_consumer_name(chain: &str) -> String {
    format!("{FEED_CONSUMER_PREFIX}{chain}")
}

/// The key that encrypts the secrets in the pages of one backup chain. It is independent of the cell's keys, so that
/// another fleet can restore the backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupKey(pub [u8; 32]);

impl std::fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BackupKey(<redacted>)")
    }
}

/// Identifies the history of an account up to the state from which a page was exported. A position alone does not,
/// because a cell whose disks were returned to a snapshot, or were copied, uses the same positions for other changes.
///
/// The witness covers the whole change feed, and not only the entries before the position, because a page holds the
/// current values of its rows. Stored in backups as JSON: the format is frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedWitness {
    /// The number that the feed's next entry would get.
    pub feed_end: u64,
    /// The hash of the entry before `feed_end`, which includes its time. `None` if the feed has had no entry since the
    /// chain started. The chain's name is random, so only this history has its feed consumer.
    pub last_entry_hash: Option<[u8; 16]>,
}

/// Requests the next page of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportBackup {
    pub feed_consumer: String,
    /// Empty for the first page of a chain.
    pub position: Bytes,
    /// The witness that came with `position`. The cell refuses any later page without it.
    pub witness: Option<FeedWitness>,
    /// The change feed retains the entries after this position.
    pub committed_position: Bytes,
    /// The key is sealed (encrypted for the cell), so that the caller cannot read it.
    pub key: SealedBackupKey,
}

/// The next page of an account's backup, as the cell exports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPage {
    /// The exported page, without its inline bodies.
    pub exported: ExportedPage,
    /// The checksums of the account's index rows after this page. Present only if this is the last page and the cell
    /// has finished computing them.
    pub digests: Option<AccountDigests>,
    /// The bodies of inline objects, each with the blob id under which it was encrypted.
    pub inline_bodies: Vec<(u128, Bytes)>,
    /// All blobs that the page references.
    pub blobs: Vec<Blob>,
    pub catalogue: Catalogue,
    /// The blobs that other pages may also reference.
    pub shared_blobs: BTreeSet<u128>,
    /// Present in a signed chain, if the page has rows.
    pub signatures: Option<PageSignatures>,
    /// Accompanies `digests` in a signed chain.
    pub backup_signature: Option<u128>,
}

/// The buckets and current objects in a page. Stored in backups as JSON: the format is frozen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalogue {
    pub buckets: Vec<CatalogueBucket>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogueBucket {
    pub name: String,
    /// The claim of the bucket's name, which distinguishes the bucket from earlier buckets with the same name. `None`
    /// if the bucket is deleted.
    pub claim: Option<ClaimId>,
    /// Each key with its current object, or `None` if the key has no current object.
    pub objects: Vec<(String, Option<CatalogueObject>)>,
}

/// An object in the catalogue. Ids and bytes are hex-encoded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogueObject {
    pub size: u64,
    pub modified: Timestamp,
    pub etag: String,
    #[serde(rename = "key")]
    pub encryption_key: ObjectEncryptionKey,
    /// If the object is stored inline, the blob id under which its body was encrypted.
    #[serde(rename = "body")]
    pub inline_blob_id: Option<String>,
    pub blobs: Vec<CatalogueBlob>,
    /// The object's encoded record from the cell's index, with its headers and tags.
    pub record: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectEncryptionKey {
    /// The object was written before encryption at rest was introduced.
    None,
    /// The object's secret, from which its blob keys are derived, wrapped by the [`BackupKey`].
    Wrapped(String),
    /// The key is held only by the client, or was destroyed.
    Unknown,
    /// Like `Wrapped`, for an object that consists of `runs`. Each run has a position in the object's list of blobs
    /// (`None` for zeros), an offset in that blob's plaintext, and a length.
    ///
    /// The runs are stored with the key so that a reader that does not support them cannot decrypt the blobs and
    /// wrongly return their concatenation.
    Manifest { wrapped: String, runs: Vec<(Option<u32>, u64, u64)> },
}

/// A blob with its length and chunk size as stored, that is, after encryption.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogueBlob {
    pub id: String,
    /// The blob id under which the data was encrypted.
    #[serde(rename = "origin")]
    pub origin_id: String,
    pub len: u64,
    pub chunk_bytes: u32,
}

/// Makes an object of a backup the current version of its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreObject {
    pub bucket: String,
    pub key: String,
    pub object: CatalogueObject,
    pub inline_body: Option<Bytes>,
    /// The time at which the restore started. A key that was written or deleted since then is not changed.
    pub started_at: Timestamp,
    /// The `next` value of the previous [`RestoreObjectOutcome::Intact`] response, or 0. Only cells interpret it.
    pub verify_cursor: u64,
    /// Decrypts [`CatalogueObject::encryption_key`] if the account key has been lost.
    pub sealed_backup_key: Option<SealedBackupKey>,
    /// Present if the object is from a signed chain.
    pub signature: Option<u128>,
}

/// Calls that restore objects with their Object Lock settings (retention periods and legal holds).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectLockCall {
    /// Fails unless the cell can restore locks into this bucket.
    CheckSupported { bucket: String },
    /// Returns [`RestoreObjectOutcome`]. An existing object counts as intact only if its locks are at least as strict
    /// as those in the backup.
    Restore(Box<RestoreObject>),
    /// Returns the position of the first [`CatalogueObject::record`] that has a legal hold or unexpired retention, as
    /// an `Option<u64>`.
    FindLocked(Tagged<FindLocked>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FindLocked {
    pub records: Vec<String>,
}

/// The response to [`RestoreObject`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreObjectOutcome {
    /// The cell has stored the object, or needs its chunks first. The receipt says which.
    Storing(ImportReceipt),
    /// The cell already has the object, and has verified another `bytes` bytes of it. If `next` is set, the caller
    /// repeats the call with that value as `verify_cursor`. Otherwise the current object is readable and has the same
    /// ETag, headers and tags as the one in the backup.
    Intact { next: Option<u64>, bytes: u64 },
    /// The object is not restored, for this reason.
    Skipped(String),
}

/// Formats a blob id as it is stored in backups.
pub fn format_blob_id(id: u128) -> String {
    format!("{id:032x}")
}

pub fn parse_blob_id(text: &str) -> Option<u128> {
    u128::from_str_radix(text, 16).ok()
}
