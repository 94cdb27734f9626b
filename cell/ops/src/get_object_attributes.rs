//! GetObjectAttributes: an object's ETag, size, checksum and parts.

use super::{
    Caller, NodeContext, OpError,
    authorise::{authorise, hide_absence},
    bucket,
    data_keys::{CustomerKey, check_customer_key},
    read::{self, ObjectHead},
};
use bulkhead_cell_index::{record::PartSummary, version::VersionName};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    pub version: Option<VersionName>,
    /// Only parts with a greater number.
    pub after_part: u16,
    /// Capped at [`bulkhead_cell_limits::LIST_KEYS_MAX`].
    pub max_parts: usize,
    pub customer_key: Option<CustomerKey>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub head: ObjectHead,
    /// In ascending order; empty unless the object is multipart.
    pub parts: Vec<PartSummary>,
    /// The last part of this page, if more pages follow.
    pub next: Option<u16>,
}

/// # Errors
/// `NoSuchBucket`, `NoSuchKey`.
pub async fn run(cell: &NodeContext, caller: &Caller, mut request: Request) -> Result<Response, OpError> {
    let view = cell.view(caller).await?;
    let object = Some((request.key.as_str(), request.version));
    let view = super::past::resolve(cell, view, caller, &mut request.bucket, object)?;
    let on = (&request.bucket, &request.key, request.version);
    let bucket = bucket::in_view(&view, caller, Call::GetObjectAttributes, on)?;
    authorise(&view, caller, Call::GetObject, &bucket, on.into())?;
    let found = read::find(&view, &bucket, &request.key, request.version)
        .map_err(|error| hide_absence(&view, caller, &bucket, &request.bucket, error))?;
    let stored = (bucket.owner, found.object.encryption.as_ref());
    check_customer_key(cell, caller, &view, stored, request.customer_key.as_ref()).await?;
    let mut head = ObjectHead::from(&found.object);
    head.add_bucket(cell, &view, &bucket, &found)?;
    let mut parts: Vec<_> = found.object.parts.into_iter().filter(|part| part.number > request.after_part).collect();
    let max = request.max_parts.min(LIST_KEYS_MAX);
    let more = parts.len() > max;
    parts.truncate(max);
    let next = parts.last().filter(|_| more).map(|part| part.number);
    Ok(Response { head, parts, next })
}
