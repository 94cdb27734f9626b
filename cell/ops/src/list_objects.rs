//! ListObjects and ListObjectsV2: one page of a bucket's objects in byte order of their keys, grouped by a delimiter.

use super::{Caller, NodeContext, OpError, Owner, bucket, context::off_thread, past};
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
    /// Empty for all keys.
    pub prefix: String,
    /// Never `Some("")`.
    pub delimiter: Option<String>,
    /// List only keys after this one: `marker`, `start-after`, or [`Response::next`] of the previous page. A common prefix skips all keys that
    /// begin with it.
    pub after: Option<String>,
    /// Keys and common prefixes together, capped at [`bulkhead_cell_limits::LIST_KEYS_MAX`].
    pub max: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub objects: Vec<Entry>,
    pub prefixes: Vec<String>,
    /// The last key or common prefix of this page, if more pages follow.
    pub next: Option<String>,
    pub owner: Owner,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub key: String,
    pub len: u64,
    pub etag: Etag,
    pub modified: Timestamp,
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    pub class: StorageClass,
}

/// # Errors
/// `NoSuchBucket`.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    list(cell, caller, Call::ListObjects, request).await
}

/// Shared by ListObjects and ListObjectsV2.
pub(super) async fn list(
    cell: &NodeContext,
    caller: &Caller,
    call: Call,
    mut request: Request,
) -> Result<Response, OpError> {
    let view = past::resolve(cell, cell.view(caller).await?, caller, &mut request.bucket, None)?;
    let bucket = bucket::in_view(&view, caller, call, &request.bucket)?;
    let owner = Owner::of(&view, bucket.owner)?;
    // Reads from disk key by key, which would block an async thread.
    let page = off_thread(cell, move || {
        let query = ListQuery {
            prefix: &request.prefix,
            delimiter: request.delimiter.as_deref(),
            after: request.after.as_deref(),
            max_keys: request.max.min(LIST_KEYS_MAX),
        };
        Ok(view.list_objects(bucket.id, &query)?)
    });
    let ListPage { objects, common_prefixes, next, touched } = page.await?;
    metrics::counter!("bulkhead_cell_list_entries_touched_total").increment(touched);
    tracing::debug!(touched, objects = objects.len(), prefixes = common_prefixes.len(), "listed");
    Ok(Response { objects: objects.into_iter().map(entry).collect(), prefixes: common_prefixes, next, owner })
}

pub(super) fn entry(ListedObject { key, head, class }: ListedObject) -> Entry {
    let ObjectHead { len, etag, modified, checksum } = head;
    Entry { key, len, etag, modified, checksum: checksum.map(|checksum| (checksum.algorithm, checksum.kind)), class }
}
