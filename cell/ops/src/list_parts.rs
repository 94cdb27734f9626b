//! ListParts: the parts of an upload, in the order of their numbers.

use super::{
    Caller, NodeContext, OpError, Owner, bucket,
    context::run_blocking,
    data_keys::{CustomerKey, check_customer_key},
    uploads,
};
use bulkhead_cell_index::{
    command::Rejection,
    list::{PartsPage, PartsQuery},
    record::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag, Part, UploadId},
    storage_class::StorageClass,
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    pub upload_id: UploadId,
    /// Only parts with a greater number are listed. Use 0 to list all parts.
    pub start_after: u16,
    /// Capped at [`bulkhead_cell_limits::LIST_KEYS_MAX`].
    pub entries_max: usize,
    /// The SSE-C key. It is optional, but is verified if present.
    pub customer_key: Option<CustomerKey>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub parts: Vec<Entry>,
    /// The number of the last part on this page, if more pages follow.
    pub next_marker: Option<u16>,
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    pub class: StorageClass,
    pub owner: Owner,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub number: u16,
    pub len: u64,
    pub etag: Etag,
    pub modified: Timestamp,
    pub checksum: Option<Checksum>,
}

/// # Errors
/// Fails with `NoSuchUpload` if the upload does not exist.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { bucket, key, upload_id: upload, start_after: after, entries_max: max, customer_key } = request;
    let view = cell.linearizable_view(caller).await?;
    let resource = uploads::resource(cell, &caller.requester.identity, (&bucket, &key), upload)?;
    let bucket = bucket::find_authorised(&view, caller, Call::ListParts, resource)?;
    let owner = Owner::load(&view, bucket.owner)?;
    let record = view.upload(bucket.id, &key, upload)?.ok_or(Rejection::NoSuchUpload)?;
    if let Some(key) = &customer_key {
        check_customer_key(cell, caller, &view, (bucket.owner, record.encryption.as_ref()), Some(key)).await?;
    }

    let page = run_blocking(cell, move || {
        let query = PartsQuery { key: &key, upload_id: upload, after, max_parts: max.min(LIST_KEYS_MAX) };
        Ok(view.list_parts(bucket.id, &query)?)
    });

    let PartsPage { parts, next } = page.await?;
    let checksum = record.checksum;
    let class = record.headers.storage_class();
    Ok(Response { parts: parts.into_iter().map(entry).collect(), next_marker: next, checksum, class, owner })
}

fn entry((number, part): (u16, Part)) -> Entry {
    let Part { len, etag, modified_at: modified, checksum, .. } = part;
    Entry { number, len, etag, modified, checksum }
}
