//! ListObjects and ListObjectsV2: one page of a bucket's objects in byte order of their keys, grouped by a delimiter.

use super::{Caller, NodeContext, OpError, Owner, bucket, context::run_listing, point_in_time};
use bulkhead_cell_admission::{AdmissionPermit, cost::Cost};
use bulkhead_cell_index::{
    list::{ListPage, ListQuery, ListedObject},
    record::{BucketId, ChecksumAlgorithm, ChecksumKind, Etag, ObjectHead},
    storage_class::StorageClass,
    view::IndexView,
};
use bulkhead_cell_limits::{KEYS_LISTED_PER_UNIT, LIST_KEYS_MAX, undo::SKIPPED_KEYS_PER_STAGE_MAX};
use bulkhead_model::{Timestamp, rejection::Reason};
use bulkhead_s3::Call;
use std::sync::Arc;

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

    let view = Arc::new(view);
    request.entries_max = request.entries_max.min(LIST_KEYS_MAX);
    let mut page = list_stage(node, caller, &view, bucket.id, request.clone()).await?;

    // A listing of the past can have to skip any number of newer keys. The account is charged for them in stages.
    while page.is_interrupted {
        if node.env.clock.now() >= caller.deadline {
            return Err(OpError::Overloaded(Reason::Deadline));
        }

        let permit = caller.admit_stage(Cost::from_units(SKIPPED_KEYS_PER_STAGE_MAX / KEYS_LISTED_PER_UNIT)).await?;
        let _permit = permit.map(AdmissionPermit::without_latency_sample);
        let entries_max = request.entries_max - page.objects.len() - page.common_prefixes.len();
        let rest = Request { start_after: page.next_marker, entries_max, ..request.clone() };
        let next_page = list_stage(node, caller, &view, bucket.id, rest).await?;

        page.objects.extend(next_page.objects);
        page.common_prefixes.extend(next_page.common_prefixes);
        page.next_marker = next_page.next_marker;
        page.is_interrupted = next_page.is_interrupted;
        page.visited_entries += next_page.visited_entries;
    }

    let ListPage { objects, common_prefixes, next_marker, visited_entries, .. } = page;
    metrics::counter!("bulkhead_cell_list_entries_touched_total").increment(visited_entries);
    tracing::debug!(touched = visited_entries, objects = objects.len(), prefixes = common_prefixes.len(), "listed");
    Ok(Response { objects: objects.into_iter().map(to_entry).collect(), common_prefixes, next_marker, owner })
}

/// Runs the listing on a blocking thread, because it reads from disk for each key.
async fn list_stage(
    node: &NodeContext,
    caller: &Caller,
    view: &Arc<IndexView>,
    bucket: BucketId,
    request: Request,
) -> Result<ListPage, OpError> {
    let view = Arc::clone(view);
    let page = run_listing(node, caller, move || {
        let query = ListQuery {
            prefix: &request.prefix,
            delimiter: request.delimiter.as_deref(),
            after: request.start_after.as_deref(),
            max_keys: request.entries_max,
        };
        Ok(view.list_objects(bucket, &query)?)
    });
    page.await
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
