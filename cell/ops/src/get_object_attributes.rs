//! GetObjectAttributes: an object's ETag, size, checksum and parts.

use super::{
    Caller, NodeContext, OpError,
    authorise::{authorise, mask_not_found},
    bucket,
    data_keys::{CustomerKey, check_customer_key},
    read::{self, ObjectMetadata},
};
use bulkhead_cell_index::{record::PartSummary, version::ClientVersionId};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    pub version: Option<ClientVersionId>,
    /// Only parts with a greater number are listed.
    pub after_part: u16,
    /// Capped at [`bulkhead_cell_limits::LIST_KEYS_MAX`].
    pub max_parts: usize,
    pub customer_key: Option<CustomerKey>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub metadata: ObjectMetadata,
    /// In ascending order; empty unless the object is multipart.
    pub parts: Vec<PartSummary>,
    /// The number of the last part on this page, if more pages follow.
    pub next_part_number_marker: Option<u16>,
}

/// # Errors
/// Fails with `NoSuchBucket` or `NoSuchKey`.
pub async fn run(node: &NodeContext, caller: &Caller, mut request: Request) -> Result<Response, OpError> {
    let view = node.linearizable_view(caller).await?;
    let object = Some((request.key.as_str(), request.version));
    let view = super::point_in_time::resolve_alias(node, view, caller, &mut request.bucket, object)?;
    let resource = (&request.bucket, &request.key, request.version);
    let bucket = bucket::find_and_authorise(&view, caller, Call::GetObjectAttributes, resource)?;
    authorise(&view, caller, Call::GetObject, &bucket, resource.into())?;

    let object_version = read::find_version(&view, &bucket, &request.key, request.version)
        .map_err(|error| mask_not_found(&view, caller, &bucket, &request.bucket, error))?;
    let owner_and_encryption = (bucket.owner, object_version.object.encryption.as_ref());
    check_customer_key(node, caller, &view, owner_and_encryption, request.customer_key.as_ref()).await?;

    let mut metadata = ObjectMetadata::from(&object_version.object);
    metadata.fill_from_bucket(node, &view, caller, &bucket, &object_version)?;
    let mut parts: Vec<_> =
        object_version.object.parts.into_iter().filter(|part| part.number > request.after_part).collect();
    let max = request.max_parts.min(LIST_KEYS_MAX);
    let has_more = parts.len() > max;
    parts.truncate(max);

    let next_part_number_marker = parts.last().filter(|_| has_more).map(|part| part.number);
    Ok(Response { metadata, parts, next_part_number_marker })
}
