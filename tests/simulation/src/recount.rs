//! Compares the usage that the cell reports with a recount, at the end of a run.

use crate::{client::BUCKET, host::Parts};
use bulkhead_cell_index::{
    apply::Index,
    list::{ListQuery, PartsQuery, UploadsQuery, VersionsQuery},
    record::Usage,
};
use bulkhead_cell_ops::OpError;
use bulkhead_model::Blueprint;
use bulkhead_replica::{Machine as _, Reader as _, Replica};
use std::cmp::Reverse;
use tokio::time::Instant;

/// More than a run makes of anything, so that one page shows all.
const MANY: usize = 100_000;

/// Compares the bucket's and the cell's usage with a recount, and the objects with the newest versions. All must be encrypted. Returns what differs.
pub async fn recount(parts: Parts, deadline: Instant) -> Result<Vec<String>, OpError> {
    let view = parts.cell.index.read(deadline).await?;
    let bucket = view.bucket(BUCKET)?.ok_or_else(|| OpError::Internal("the bucket is gone".into()))?.id;
    let versions = view.list_versions(bucket, &VersionsQuery { max_versions: MANY, ..Default::default() })?.versions;
    // Every version counts as an object, also a delete marker.
    let bytes = versions.iter().filter_map(|listed| Some(listed.head.as_ref()?.len)).sum();
    let mut counted = Usage { bytes, objects: versions.len() as u64 };
    let uploads = view.list_uploads(bucket, &UploadsQuery { max_uploads: MANY, ..Default::default() })?.uploads;
    for listed in uploads {
        let query = PartsQuery { key: &listed.key, upload: listed.upload, after: 0, max_parts: MANY };
        counted.bytes += view.list_parts(bucket, &query)?.parts.iter().map(|(_, part)| part.len).sum::<u64>();
    }
    let said = view.bucket_usage(bucket)?.unwrap_or_default();
    let cell = view.cell_usage()?;
    let cell = Usage { bytes: cell.bytes, objects: cell.objects };
    let mut wrong = Vec::new();
    if said != counted || cell != counted {
        wrong.push(format!("usage of bucket and cell, and the recount, differ: {:?}", (said, cell, counted)));
    }
    if !versions.is_sorted_by(|a, b| (&a.key, Reverse(a.version.id)) < (&b.key, Reverse(b.version.id))) {
        wrong.push("the versions of a key are not in order".into());
    }
    let query = ListQuery { prefix: "", delimiter: None, after: None, max_keys: MANY };
    let objects = view.list_objects(bucket, &query)?.objects;
    let newest = versions.iter().filter(|listed| listed.is_latest);
    let newest = newest.filter_map(|listed| Some((&listed.key, listed.head.as_ref()?)));
    if !newest.eq(objects.iter().map(|object| (&object.key, &object.head))) {
        wrong.push("the objects are not the newest versions of their keys".into());
    }
    for listed in &objects {
        if view.object(bucket, &listed.key)?.is_some_and(|object| object.encryption.is_none()) {
            wrong.push(format!("{} is not encrypted", listed.key));
        }
    }
    Ok(wrong)
}

/// Every row of a node's index, as applied on that node.
pub fn rows(replica: &Replica) -> Vec<(u8, Vec<u8>, Vec<u8>)> {
    let blueprint: Blueprint = crate::host::blueprint();
    let view = replica.local_view();
    let mut rows = Vec::new();
    for family in Index::new(blueprint.capacity).families() {
        let mut cursor = view.cursor(*family);
        let mut found = cursor.seek(b"");
        while let (Ok(()), Some((key, value))) = (found, cursor.entry()) {
            rows.push((family.index, key.to_vec(), value.to_vec()));
            found = cursor.advance();
        }
    }
    rows
}
