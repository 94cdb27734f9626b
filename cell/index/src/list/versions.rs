//! Lists one page of a bucket's versions, ordered by key and then from newest to oldest.

use super::{
    prefix_grouper::PrefixGrouper,
    version_cursor::{EncodedVersion, StartPosition, VersionCursor},
};
use crate::{
    format,
    record::{BucketId, ObjectHead},
    storage_class::StorageClass,
    version::{ClientVersionId, Version, VersionId},
    version_lookup,
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{StateReader, StoreError};

/// Which versions to list.
#[derive(Debug, Clone, Copy, Default)]
pub struct VersionsQuery<'q> {
    pub prefix: &'q str,
    /// Groups keys into common prefixes. An empty delimiter is ignored.
    pub delimiter: Option<&'q str>,
    /// Lists only the entries after all versions of this key or, if it is a common prefix, after all keys below it.
    pub key_marker: Option<&'q str>,
    /// Together with a key marker, lists only the entries after this version of that key.
    pub version_marker: Option<ClientVersionId>,
    /// The maximum total number of versions and common prefixes.
    pub max_versions: usize,
}

/// A version as a listing shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedVersion {
    pub key: String,
    pub version: Version,
    pub is_latest: bool,
    pub modified_at: Timestamp,
    /// `None` for a delete marker.
    pub object_head: Option<ObjectHead>,
    pub storage_class: StorageClass,
}

/// Where the next page begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionPageMarker {
    pub key: String,
    /// `None` if `key` is a common prefix.
    pub version: Option<VersionId>,
}

/// One page of versions. Versions and common prefixes are each in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VersionsPage {
    pub versions: Vec<ListedVersion>,
    pub common_prefixes: Vec<String>,
    /// The last version or common prefix of the page, when more follow.
    pub next_marker: Option<VersionPageMarker>,
    /// The number of index entries that were visited to produce the page.
    pub visited_entries: u64,
}

/// Returns one page of the versions of `bucket`.
pub fn list_versions<R: StateReader>(
    reader: &R,
    bucket: BucketId,
    query: &VersionsQuery<'_>,
) -> Result<VersionsPage, StoreError> {
    let mut page = VersionsPage::default();
    let grouper = PrefixGrouper::new(query.prefix, query.delimiter);
    if query.max_versions == 0 {
        return Ok(page);
    }

    let mut version_cursor = VersionCursor::new(reader, bucket, start_position(reader, bucket, query, &grouper)?)?;
    page.visited_entries += 1;
    let mut last_marker = None;
    while let Some((key, is_latest, encoded_version)) = version_cursor.entry() {
        if !key.starts_with(query.prefix) {
            break;
        }

        if page.versions.len() + page.common_prefixes.len() == query.max_versions {
            page.next_marker = last_marker;
            break;
        }

        if let Some(common_prefix) = grouper.common_prefix_len(key.as_bytes()).and_then(|len| key.get(..len)) {
            let common_prefix = common_prefix.to_owned();
            last_marker = Some(VersionPageMarker { key: common_prefix.clone(), version: None });
            version_cursor.skip_prefix(&common_prefix)?;
            page.common_prefixes.push(common_prefix);
        } else {
            let (version, head, storage_class): (_, Option<ObjectHead>, _) = match encoded_version {
                EncodedVersion::Current(value) => {
                    let head = format::decode(value)?;
                    (format::decode_object_version(value, &head)?, Some(head), format::decode_storage_class(value)?)
                }
                EncodedVersion::Noncurrent(version, value) => {
                    (version, Some(format::decode(value)?), format::decode_storage_class(value)?)
                }
                EncodedVersion::DeleteMarker(version) => (version, None, StorageClass::Standard),
            };

            let modified_at = head.as_ref().map_or_else(|| version_cursor.date(), |head| Ok(head.modified_at))?;
            let listed_version = ListedVersion {
                key: key.to_owned(),
                version,
                is_latest,
                modified_at,
                object_head: head,
                storage_class,
            };
            last_marker = Some(VersionPageMarker { key: listed_version.key.clone(), version: Some(version.id) });
            page.versions.push(listed_version);
            version_cursor.advance()?;
        }

        page.visited_entries += 1;
    }

    Ok(page)
}

/// Returns the position at which the page starts.
fn start_position<'q, R: StateReader>(
    reader: &R,
    bucket: BucketId,
    query: &VersionsQuery<'q>,
    grouper: &PrefixGrouper<'q>,
) -> Result<StartPosition<'q>, StoreError> {
    let prefix_start = StartPosition::Prefix(query.prefix);
    let Some(marker) = query.key_marker.filter(|marker| *marker >= query.prefix) else { return Ok(prefix_start) };
    let Some(version) = query.version_marker else {
        return Ok(if grouper.is_common_prefix(marker) {
            StartPosition::AfterPrefix(marker)
        } else {
            StartPosition::AfterKey(marker)
        });
    };

    if let Some(stored_version) = version_lookup::find_version(reader, bucket, marker, version)? {
        return Ok(StartPosition::AfterVersion(marker, stored_version.version().id));
    }

    Ok(match version {
        ClientVersionId::Id(version) => StartPosition::AfterVersion(marker, version),
        // A listing returns `null` as its marker only if the key has no older version. If the `null` version has been
        // deleted since, it is therefore safe to continue with the next key.
        ClientVersionId::Null => StartPosition::AfterKey(marker),
        // The position of a deleted version with a foreign id is unknown. Repeat versions rather than omit any.
        ClientVersionId::Foreign(_) => StartPosition::Prefix(marker),
    })
}
