//! The import of a bucket from another service: its record and its commands. [`bulkhead_model::api::import`] describes
//! the calls. Not to be confused with the import of an account's rows from another cell.

use crate::{
    command::Command,
    keys,
    record::{BucketId, Etag},
    version::{ClientVersionId, VersionId},
};
use bulkhead_model::{AccessKeyId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};

/// Exists from the time a bucket is opened for importing, and is never rewound.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketImportRecord {
    pub source: String,
    /// The stored id of the import key that last opened the bucket.
    pub key: AccessKeyId,
    /// When the bucket was last opened, or when the import was finished.
    pub changed_at: Timestamp,
    pub is_open: bool,
}

/// A command of the import key with this stored id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketImportCommand {
    pub key: AccessKeyId,
    pub action: BucketImportAction,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketImportAction {
    /// Opens the bucket, or finishes its import.
    SetState { bucket: BucketId, source: String, is_open: bool },
    /// Runs a command that [changes a bucket](Command::changed_bucket). A version that it adds gets this origin.
    Write { origin: Option<VersionOrigin>, command: Box<Command> },
}

/// What a version keeps from the service that it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionOrigin {
    pub version_id: ClientVersionId,
    pub modified_at: Timestamp,
    pub etag: Option<Etag>,
}

/// Whether the bucket is open for importing.
pub fn is_open(reader: &dyn StateReader, bucket: BucketId) -> Result<bool, StoreError> {
    Ok(keys::buckets::import(bucket).get(reader)?.is_some_and(|record| record.is_open))
}

/// Returns the time as of which the bucket's replication rules apply to a version. For an imported version, that is
/// the end of the import and not its original date.
pub fn replication_time(reader: &dyn StateReader, bucket: BucketId, id: VersionId) -> Result<Timestamp, StoreError> {
    let record = keys::buckets::import(bucket).get(reader)?;
    Ok(record.map_or(id.written_at(), |record| record.changed_at.max(id.written_at())))
}
