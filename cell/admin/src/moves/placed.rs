//! Keeps version histories consistent in a copy that is behind. Pure.
//!
//! A version moves to a different row when it becomes current or noncurrent. If pages simply contained the latest value of each row, a copy could
//! receive a new current version long before the row that preserves its predecessor. A failover in between would lose a version that had already been
//! copied.
//!
//! Each exported row therefore holds the version that the feed entry put there, with that version's latest metadata. Versions that have since been
//! deleted are omitted.

use bulkhead_cell_index::{
    feed::RowChange,
    format,
    keys::{
        self, objects,
        versions::{self, Kind},
    },
    record::Object,
};
use bulkhead_replica::{Reader, StoreError};
use bytes::Bytes;

/// The value for a changed row of `objects` or `versions`.
pub fn value(view: &dyn Reader, then: &RowChange) -> Result<Option<Bytes>, StoreError> {
    let (bucket, key, kind) = keys::version_row(keys::family(then.family)?, &then.key)?;
    let Some(value) = then.value.as_ref().filter(|_| !matches!(kind, Some(Kind::Marker(_)))) else {
        return Ok(then.value.clone());
    };
    let version = format::decode::<Object>(value)?.version();
    let current = view.get(objects::FAMILY, &objects::row(bucket, &key).key)?;
    let now = current.as_deref().map(format::decode::<Object>).transpose()?.map(|object| object.version());
    if now == Some(version) {
        return Ok(current);
    }
    let old = view.get(versions::FAMILY, &versions::object(bucket, &key, version.id).key)?;
    // An overwritten `null` version is replaced by its successor.
    let is_overwritten = kind.is_none() && version.is_null && now.is_some_and(|now| now.is_null);
    Ok(old.or(current.filter(|_| is_overwritten)))
}

/// The rows that must be exported together with a row of `objects`: the replaced version, the new version's previous row, and any delete marker that
/// hides it.
pub fn with<'e>(entry: &'e [RowChange], row: &RowChange) -> Result<Vec<&'e RowChange>, StoreError> {
    if row.family != objects::FAMILY.index || entry.len() == 1 {
        return Ok(Vec::new());
    }
    let (bucket, key, _) = keys::version_row(objects::FAMILY, &row.key)?;
    let family = versions::FAMILY.index;
    let prefix = versions::versions_of(bucket, &key);
    let current = row.value.as_deref().map(format::decode::<Object>).transpose()?.map(|object| object.version().id);
    let first = entry.partition_point(|other| (other.family, &other.key[..]) < (family, &prefix[..]));
    let [mut replaced, mut left, mut marker] = [None; 3];
    for other in entry[first..].iter().take_while(|other| other.family == family && other.key.starts_with(&prefix)) {
        let role = match (versions::parse(&other.key)?.1, &other.value) {
            (Kind::Object(_), Some(_)) => &mut replaced,
            (Kind::Object(id), None) if Some(id) == current => &mut left,
            (Kind::Marker(_), _) => &mut marker,
            (Kind::Object(_) | Kind::Null, _) => continue,
        };
        role.get_or_insert(other);
    }
    Ok([replaced, left, marker].into_iter().flatten().collect())
}
