//! Looks up the current and noncurrent versions of an object key by version id.

use super::{
    format::Record,
    keys::{Row, objects, versions},
    record::{BucketId, Object},
    version::{ClientVersionId, DeleteMarker, Version, VersionId},
};
use bulkhead_raft_store::{StateReader, StoreError};

/// Reads rows from a stored state, or from a state that includes the pending changes of a command.
pub trait RowReader {
    /// # Errors
    /// Fails if the store cannot be read.
    fn get_row<T: Record>(&self, get_row: &Row<T>) -> Result<Option<T>, StoreError>;
}

impl<R: StateReader> RowReader for R {
    fn get_row<T: Record>(&self, row: &Row<T>) -> Result<Option<T>, StoreError> {
        row.get(self)
    }
}

/// A version, and where it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredVersion {
    /// The key's current object.
    Current(Object),
    /// An object that is not the current one.
    Noncurrent(Object),
    DeleteMarker(Version),
}

/// Finds the version with the id that a client has specified.
pub fn find_version(
    reader: &impl RowReader,
    bucket: BucketId,
    key: &str,
    version_id: ClientVersionId,
) -> Result<Option<StoredVersion>, StoreError> {
    if let Some(current) = reader
        .get_row(&objects::row(bucket, key))?
        .filter(|object: &Object| object.version().client_version_id() == version_id)
    {
        return Ok(Some(StoredVersion::Current(current)));
    }

    let id = match version_id {
        ClientVersionId::Id(id) => Some(id),
        ClientVersionId::Null => reader.get_row(&versions::null_version_pointer(bucket, key))?,
    };

    let Some(id) = id else { return Ok(None) };
    let stored_version = find_noncurrent(reader, bucket, key, id)?;
    let has_version_id = |stored_version: &StoredVersion| stored_version.version().client_version_id() == version_id;
    Ok(stored_version.filter(has_version_id))
}

/// Finds the version with this id, unless it is the current object.
pub fn find_noncurrent(
    reader: &impl RowReader,
    bucket: BucketId,
    key: &str,
    id: VersionId,
) -> Result<Option<StoredVersion>, StoreError> {
    if let Some(object) = reader.get_row(&versions::object(bucket, key, id))? {
        return Ok(Some(StoredVersion::Noncurrent(object)));
    }
    let marker = reader.get_row(&versions::delete_marker(bucket, key, id))?;
    Ok(marker.map(|DeleteMarker { is_null, .. }| StoredVersion::DeleteMarker(Version { id, is_null })))
}

impl StoredVersion {
    pub fn version(&self) -> Version {
        match self {
            Self::Current(object) | Self::Noncurrent(object) => object.version(),
            Self::DeleteMarker(version) => *version,
        }
    }

    /// The object; `None` for a delete marker.
    pub fn into_object(self) -> Option<Object> {
        match self {
            Self::Current(object) | Self::Noncurrent(object) => Some(object),
            Self::DeleteMarker(_) => None,
        }
    }
}
