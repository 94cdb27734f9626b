//! Compares the usage (bytes and objects) that the simulated cell reports with a recount from its listings, at the end
//! of a run.

use crate::{client::BUCKET, host::NodeHandles};
use bulkhead_cell_index::{
    apply::IndexStateMachine,
    list::{ListQuery, PartsQuery, UploadsQuery, VersionsQuery},
    record::Usage,
};
use bulkhead_cell_ops::OpError;
use bulkhead_model::Blueprint;
use bulkhead_raft_store::{Replica, StateMachine as _, StateReader as _};
use std::cmp::Reverse;
use tokio::time::Instant;

/// A page size that exceeds anything that a run creates, so that one page contains everything.
const PAGE_SIZE: usize = 100_000;

/// Compares the bucket's and the cell's usage with a recount. Also checks that the listed objects are the newest
/// versions of their keys, and that all of them are encrypted. Returns the violations.
pub async fn check_usage_against_recount(handles: NodeHandles, deadline: Instant) -> Result<Vec<String>, OpError> {
    let view = handles.context.index.linearizable_view(deadline).await?;
    let bucket = view.bucket(BUCKET)?.ok_or_else(|| OpError::Internal("the bucket is gone".into()))?.id;
    let versions =
        view.list_versions(bucket, &VersionsQuery { max_versions: PAGE_SIZE, ..Default::default() })?.versions;

    // Every version counts as an object, including delete markers.
    let bytes = versions.iter().filter_map(|entry| Some(entry.object_head.as_ref()?.len)).sum();
    let mut counted_usage = Usage { bytes, objects: versions.len() as u64 };
    let uploads = view.list_uploads(bucket, &UploadsQuery { max_uploads: PAGE_SIZE, ..Default::default() })?.uploads;
    for entry in uploads {
        let query = PartsQuery { key: &entry.key, upload_id: entry.upload_id, after: 0, max_parts: PAGE_SIZE };
        counted_usage.bytes += view.list_parts(bucket, &query)?.parts.iter().map(|(_, part)| part.len).sum::<u64>();
    }

    let bucket_usage = view.bucket_usage(bucket)?.unwrap_or_default();
    let cell_usage = view.cell_usage()?;
    let cell_usage = Usage { bytes: cell_usage.bytes, objects: cell_usage.objects };
    let mut violations = Vec::new();
    if bucket_usage != counted_usage || cell_usage != counted_usage {
        violations.push(format!(
            "usage of bucket and cell, and the recount, differ: {:?}",
            (bucket_usage, cell_usage, counted_usage)
        ));
    }

    if !versions.is_sorted_by(|a, b| (&a.key, Reverse(a.version.id)) < (&b.key, Reverse(b.version.id))) {
        violations.push("the versions of a key are not in order".into());
    }

    let query = ListQuery { prefix: "", delimiter: None, after: None, max_keys: PAGE_SIZE };
    let objects = view.list_objects(bucket, &query)?.objects;
    let newest = versions.iter().filter(|entry| entry.is_latest);
    let newest = newest.filter_map(|entry| Some((&entry.key, entry.object_head.as_ref()?)));
    if !newest.eq(objects.iter().map(|object| (&object.key, &object.head))) {
        violations.push("the objects are not the newest versions of their keys".into());
    }

    for entry in &objects {
        if view.object(bucket, &entry.key)?.is_some_and(|object| object.encryption.is_none()) {
            violations.push(format!("{} is not encrypted", entry.key));
        }
    }

    Ok(violations)
}

/// Every row of a node's index, as applied on that node.
pub fn all_index_rows(replica: &Replica) -> Vec<(u8, Vec<u8>, Vec<u8>)> {
    let blueprint: Blueprint = crate::host::blueprint();
    let view = replica.local_view();
    let mut rows = Vec::new();
    for family in IndexStateMachine::new(blueprint.capacity).families() {
        let mut cursor = view.cursor(*family);
        let mut result = cursor.seek(b"");
        while let (Ok(()), Some((key, value))) = (result, cursor.entry()) {
            rows.push((family.index, key.to_vec(), value.to_vec()));
            result = cursor.advance();
        }
    }

    rows
}
