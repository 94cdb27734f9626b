//! Finds the versions of a key.

use super::{
    format::Record,
    keys::{Row, objects, versions},
    record::{BucketId, Object},
    version::{Marker, Version, VersionId, VersionName},
};
use bulkhead_replica::{Reader, StoreError};

/// Reads rows of a stored state, or of one with the changes of a command.
pub trait Rows {
    /// # Errors
    /// When the store cannot be read.
    fn row<T: Record>(&self, row: &Row<T>) -> Result<Option<T>, StoreError>;
}

impl<R: Reader> Rows for R {
    fn row<T: Record>(&self, row: &Row<T>) -> Result<Option<T>, StoreError> {
        row.get(self)
    }
}

/// A version, and where it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// The key's current object.
    Current(Object),
    /// An object that is not the current one.
    Old(Object),
    Marker(Version),
}

/// The version that a client names.
pub fn find(rows: &impl Rows, bucket: BucketId, key: &str, name: VersionName) -> Result<Option<Found>, StoreError> {
    if let Some(current) =
        rows.row(&objects::row(bucket, key))?.filter(|object: &Object| object.version().name() == name)
    {
        return Ok(Some(Found::Current(current)));
    }
    let id = match name {
        VersionName::Id(id) => Some(id),
        VersionName::Null => rows.row(&versions::null(bucket, key))?,
    };
    let Some(id) = id else { return Ok(None) };
    let found = old(rows, bucket, key, id)?;
    let is_it = |found: &Found| found.version().name() == name;
    Ok(found.filter(is_it))
}

/// The version of this id, unless it is the current object.
pub fn old(rows: &impl Rows, bucket: BucketId, key: &str, id: VersionId) -> Result<Option<Found>, StoreError> {
    if let Some(object) = rows.row(&versions::object(bucket, key, id))? {
        return Ok(Some(Found::Old(object)));
    }
    let marker = rows.row(&versions::marker(bucket, key, id))?;
    Ok(marker.map(|Marker { is_null, .. }| Found::Marker(Version { id, is_null })))
}

impl Found {
    pub fn version(&self) -> Version {
        match self {
            Self::Current(object) | Self::Old(object) => object.version(),
            Self::Marker(version) => *version,
        }
    }

    /// The object; `None` for a delete marker.
    pub fn object(self) -> Option<Object> {
        match self {
            Self::Current(object) | Self::Old(object) => Some(object),
            Self::Marker(_) => None,
        }
    }
}
