//! ListMultipartUploads: the uploads of a bucket in the order of their keys, then of their ids.

use super::{Caller, NodeContext, OpError, Owner, bucket, context::run_listing};
use bulkhead_cell_index::{
    list::{ListedUpload, UploadPageMarker, UploadsPage, UploadsQuery},
    record::{ChecksumAlgorithm, ChecksumKind, UploadId},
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
    /// `key-marker` and `upload-id-marker`. The listing starts after that upload or, without an id, after all uploads
    /// of the key.
    pub start_after: Option<(String, Option<UploadId>)>,
    /// The maximum number of uploads and common prefixes combined, capped at [`bulkhead_cell_limits::LIST_KEYS_MAX`].
    pub entries_max: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub uploads: Vec<Entry>,
    pub common_prefixes: Vec<String>,
    /// The marker for the next page: the key and id of this page's last upload, or its last common prefix without an
    /// id.
    pub next_marker: Option<(String, Option<UploadId>)>,
    pub owner: Owner,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub key: String,
    pub upload_id: UploadId,
    pub initiated_at: Timestamp,
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    pub storage_class: StorageClass,
}

/// # Errors
/// Fails with `NoSuchBucket` if the bucket does not exist.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket = bucket::find_and_authorise(&view, caller, Call::ListMultipartUploads, &request.bucket)?;
    let owner = Owner::load(&view, bucket.owner)?;
    let page = run_listing(node, caller, move || {
        let query = UploadsQuery {
            prefix: &request.prefix,
            delimiter: request.delimiter.as_deref(),
            key_marker: request.start_after.as_ref().map(|(key, _)| key.as_str()),
            upload_id_marker: request.start_after.as_ref().and_then(|(_, upload_id)| *upload_id),
            max_uploads: request.entries_max.min(LIST_KEYS_MAX),
        };
        Ok(view.list_uploads(bucket.id, &query)?)
    });

    let UploadsPage { uploads, common_prefixes, next_marker, visited_entries } = page.await?;
    metrics::counter!("bulkhead_cell_list_entries_touched_total").increment(visited_entries);
    let next_marker = next_marker.map(|UploadPageMarker { key, upload_id }| (key, upload_id));
    Ok(Response { uploads: uploads.into_iter().map(to_entry).collect(), common_prefixes, next_marker, owner })
}

fn to_entry(ListedUpload { key, upload_id, record }: ListedUpload) -> Entry {
    Entry {
        key,
        upload_id,
        initiated_at: record.initiated_at,
        checksum: record.checksum,
        storage_class: record.headers.storage_class(),
    }
}
