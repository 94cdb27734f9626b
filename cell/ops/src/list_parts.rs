//! ListParts: the parts of an upload, in the order of their numbers.

use super::{
    Caller, NodeContext, OpError, Owner, bucket,
    context::run_listing,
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
    pub storage_class: StorageClass,
    pub owner: Owner,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub number: u16,
    pub len: u64,
    pub etag: Etag,
    pub modified_at: Timestamp,
    pub checksum: Option<Checksum>,
}

/// # Errors
/// Fails with `NoSuchUpload` if the upload does not exist.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { bucket, key, upload_id, start_after: after, entries_max, customer_key } = request;
    let view = node.linearizable_view(caller).await?;
    let resource = uploads::resource_for_abort_or_list(node, caller, (&bucket, &key), upload_id)?;
    let bucket = bucket::find_and_authorise(&view, caller, Call::ListParts, resource)?;
    let owner = Owner::load(&view, bucket.owner)?;
    let upload_record = view.upload(bucket.id, &key, upload_id)?.ok_or(Rejection::NoSuchUpload)?;
    if let Some(customer_key) = &customer_key {
        check_customer_key(node, caller, &view, (bucket.owner, upload_record.encryption.as_ref()), Some(customer_key))
            .await?;
    }

    let page = run_listing(node, caller, move || {
        let query = PartsQuery { key: &key, upload_id, after, max_parts: entries_max.min(LIST_KEYS_MAX) };
        Ok(view.list_parts(bucket.id, &query)?)
    });

    let PartsPage { parts, next_marker } = page.await?;
    let checksum = upload_record.checksum;
    let storage_class = upload_record.headers.storage_class();
    Ok(Response { parts: parts.into_iter().map(to_entry).collect(), next_marker, checksum, storage_class, owner })
}

fn to_entry((number, part): (u16, Part)) -> Entry {
    let Part { len, etag, modified_at, checksum, .. } = part;
    Entry { number, len, etag, modified_at, checksum }
}
