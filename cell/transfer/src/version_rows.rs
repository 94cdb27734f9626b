//! Keeps version histories consistent in a lagging copy of an account, which receives the account's index rows in
//! batches called pages. These functions have no side effects.
//!
//! A version moves to a different row when it becomes current or noncurrent. If pages simply contained the latest value
//! of each row, a copy could receive a new current version long before the row that preserves its predecessor. A
//! failover in between would lose a version that had already been copied.
//!
//! Each exported row therefore holds the version that the change feed's entry put there, with that version's latest
//! metadata. Versions that have since been deleted are omitted.

use bulkhead_cell_index::{
    feed::RowChange,
    format,
    keys::{
        self, objects,
        versions::{self, VersionRowKind},
    },
    record::Object,
};
use bulkhead_raft_store::{StateReader, StoreError};
use bytes::Bytes;

/// Returns the value to export for a changed row of the column family `objects` (current versions) or `versions`
/// (noncurrent versions and delete markers).
pub fn export_value(view: &dyn StateReader, change: &RowChange) -> Result<Option<Bytes>, StoreError> {
    let (bucket, key, kind) = keys::parse_version_row(keys::family_by_index(change.family_index)?, &change.key)?;
    let Some(changed_value) = change.value.as_ref().filter(|_| !matches!(kind, Some(VersionRowKind::DeleteMarker(_))))
    else {
        return Ok(change.value.clone());
    };
    let version = format::decode::<Object>(changed_value)?.version();
    let current = view.get(objects::FAMILY, &objects::row(bucket, &key).key)?;
    let current_version = current.as_deref().map(format::decode::<Object>).transpose()?.map(|object| object.version());
    if current_version == Some(version) {
        return Ok(current);
    }

    let noncurrent = view.get(versions::FAMILY, &versions::object(bucket, &key, version.id).key)?;
    // If a `null` version has since been overwritten by another `null` version, export the newer one in its place.
    let is_overwritten =
        kind.is_none() && version.is_null() && current_version.is_some_and(|current_version| current_version.is_null());
    Ok(noncurrent.or(current.filter(|_| is_overwritten)))
}

/// Returns the rows of the feed entry that must be exported together with a change to an object's current version.
/// These are the row that now holds the replaced version, the row that the new current version was moved out of, an
/// added delete marker, and the rows of a removed version, whose id the new version may have taken over.
pub fn related_rows<'e>(feed_entry_rows: &'e [RowChange], row: &RowChange) -> Result<Vec<&'e RowChange>, StoreError> {
    if row.family_index != objects::FAMILY.index || feed_entry_rows.len() == 1 {
        return Ok(Vec::new());
    }

    let (bucket, key, _) = keys::parse_version_row(objects::FAMILY, &row.key)?;
    let family = versions::FAMILY.index;
    let prefix = versions::versions_prefix(bucket, &key);
    let current_id = row.value.as_deref().map(format::decode::<Object>).transpose()?.map(|object| object.version().id);
    let first_index =
        feed_entry_rows.partition_point(|other| (other.family_index, &other.key[..]) < (family, &prefix[..]));
    let [mut replaced_version_row, mut promoted_version_row, mut delete_marker_row] = [None; 3];
    let [mut removed_version_row, mut removed_marker_row] = [None; 2];

    for other in feed_entry_rows[first_index..]
        .iter()
        .take_while(|other| other.family_index == family && other.key.starts_with(&prefix))
    {
        let matching_row = match (versions::parse_key(&other.key)?.1, &other.value) {
            (VersionRowKind::Object(_), Some(_)) => &mut replaced_version_row,
            (VersionRowKind::Object(id), None) if Some(id) == current_id => &mut promoted_version_row,
            (VersionRowKind::Object(_), None) => &mut removed_version_row,
            (VersionRowKind::DeleteMarker(_), Some(_)) => &mut delete_marker_row,
            (VersionRowKind::DeleteMarker(_), None) => &mut removed_marker_row,
            (VersionRowKind::Pointer, _) => continue,
        };
        matching_row.get_or_insert(other);
    }

    let rows = [replaced_version_row, promoted_version_row, delete_marker_row, removed_version_row, removed_marker_row];
    Ok(rows.into_iter().flatten().collect())
}
