//! ListObjects and ListObjectsV2: one page of a bucket's objects in byte order of their keys, grouped by a delimiter.

use super::{Caller, NodeContext, OpError, Owner, bucket, context::run_blocking, point_in_time};
use bulkhead_cell_index::{
    list::{ListPage, ListQuery, ListedObject},
    record::{ChecksumAlgorithm, ChecksumKind, Etag, ObjectHead},
    storage_class::StorageClass,
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    /// Only keys that begin with this prefix are listed. An empty prefix selects all keys.
    pub prefix: String,
    /// The delimiter that groups keys into common prefixes. It is never an empty string.
    pub delimiter: Option<String>,
    /// The listing starts after this key, which comes from `marker`, `start-after`, or [`Response::next_marker`] of the
    /// previous page. If the value is a common prefix, all keys that begin with it are skipped.
    pub start_after: Option<String>,
    /// The maximum number of keys and common prefixes combined, capped at [`bulkhead_cell_limits::LIST_KEYS_MAX`].
    pub entries_max: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub objects: Vec<Entry>,
    pub common_prefixes: Vec<String>,
    /// The last key or common prefix of this page, if more pages follow.
    pub next_marker: Option<String>,
    pub owner: Owner,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub key: String,
    pub len: u64,
    pub etag: Etag,
    pub modified_at: Timestamp,
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    pub storage_class: StorageClass,
}

/// # Errors
/// Fails with `NoSuchBucket` if the bucket does not exist.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    list(node, caller, Call::ListObjects, request).await
}

/// Shared by ListObjects and ListObjectsV2.
pub(super) async fn list(
    node: &NodeContext,
    caller: &Caller,
    call: Call,
    mut request: Request,
) -> Result<Response, OpError> {
    let view = point_in_time::resolve_alias(
        node,
        node.view_of_bucket(caller, &request.bucket).await?,
        caller,
        &mut request.bucket,
        None,
    )?;
    let bucket = bucket::find_and_authorise(&view, caller, call, &request.bucket)?;
    let owner = Owner::load(&view, bucket.owner)?;

    // Run the listing on a blocking thread, because it reads from disk for each key.
    let page = run_blocking(node, move || {
        let query = ListQuery {
            prefix: &request.prefix,
            delimiter: request.delimiter.as_deref(),
            after: request.start_after.as_deref(),
            max_keys: request.entries_max.min(LIST_KEYS_MAX),
        };
        Ok(view.list_objects(bucket.id, &query)?)
    });

    let ListPage { objects, common_prefixes, next_marker, visited_entries } = page.await?;
    metrics::counter!("bulkhead_cell_list_entries_touched_total").increment(visited_entries);
    tracing::debug!(touched = visited_entries, objects = objects.len(), prefixes = common_prefixes.len(), "listed");
    Ok(Response { objects: objects.into_iter().map(to_entry).collect(), common_prefixes, next_marker, owner })
}

pub(super) fn to_entry(ListedObject { key, head, storage_class }: ListedObject) -> Entry {
    let ObjectHead { len, etag, modified_at, checksum } = head;
    Entry {
        key,
        len,
        etag,
        modified_at,
        checksum: checksum.map(|checksum| (checksum.algorithm, checksum.kind)),
        storage_class,
    }
}
