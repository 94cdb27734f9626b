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

/// Finds the version with the id that a client has specified. An imported version is also found by its internal id,
/// which is the one that jobs and other cells refer to.
pub fn find_version(
    reader: &impl RowReader,
    bucket: BucketId,
    key: &str,
    version_id: ClientVersionId,
) -> Result<Option<StoredVersion>, StoreError> {
    let is_match = |stored_version: &StoredVersion| {
        let version = stored_version.version();
        version.client_version_id() == version_id
            || (version.name.is_foreign() && ClientVersionId::Id(version.id) == version_id)
    };

    if let Some(current) = reader.get_row(&objects::row(bucket, key))?.map(StoredVersion::Current).filter(is_match) {
        return Ok(Some(current));
    }
    if let ClientVersionId::Id(id) = version_id
        && let Some(stored_version) = find_noncurrent(reader, bucket, key, id)?.filter(is_match)
    {
        return Ok(Some(stored_version));
    }

    let Some(pointer) = versions::pointer(bucket, key, version_id.to_name()) else { return Ok(None) };
    let Some(id) = reader.get_row(&pointer)? else { return Ok(None) };
    Ok(find_noncurrent(reader, bucket, key, id)?.filter(is_match))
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
    Ok(marker.map(|DeleteMarker { name, .. }| StoredVersion::DeleteMarker(Version { id, name })))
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
