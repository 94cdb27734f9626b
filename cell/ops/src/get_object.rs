//! GetObject: returns an object, a range of it, or one of its parts.
//!
//! The first bytes are read and verified before `run` returns, so an unreadable object gives an error response and not
//! a truncated body.

use super::{
    Caller, NodeContext, OpError,
    authorise::mask_not_found,
    blob_io::{self, ObjectData},
    bucket,
    conditions::ReadConditions,
    data_keys::{self, CustomerKey, ObjectLocation},
    download_body::ReadStream,
    point_in_time,
    range::RangeSpec,
    read::{self, ObjectMetadata, ReadSelection},
};
use bulkhead_cell_index::version::ClientVersionId;
use bulkhead_s3::Call;
use std::ops::Range;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    /// `None` selects the current version.
    pub version: Option<ClientVersionId>,
    /// Cannot be combined with `part_number`.
    pub range: Option<RangeSpec>,
    pub part_number: Option<u16>,
    pub conditions: ReadConditions,
    pub customer_key: Option<CustomerKey>,
}

pub struct Response {
    pub metadata: ObjectMetadata,
    /// The object's byte range that the body contains. `None` if neither a range nor a part was requested.
    pub range: Option<Range<u64>>,
    /// The length of the body in bytes.
    pub len: u64,
    pub body: ReadStream,
}

/// # Errors
/// Fails with `NoSuchBucket`, `NoSuchKey`, `NoSuchVersion`, `IsDeleteMarker`, [`OpError::NotModified`],
/// [`OpError::ReadConditionFailed`], [`OpError::InvalidRange`] or [`OpError::InvalidPartNumber`], or if the object's
/// encryption key cannot be used.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { mut bucket, key, version, range, part_number, conditions, customer_key } = request;
    let view = point_in_time::resolve_alias(
        node,
        node.view_of_bucket(caller, &bucket).await?,
        caller,
        &mut bucket,
        Some((&key, version)),
    )?;
    let bucket_record = bucket::find_and_authorise(&view, caller, Call::GetObject, (&bucket, &key, version))?;
    let object_version = read::find_version(&view, &bucket_record, &key, version)
        .map_err(|error| mask_not_found(&view, caller, &bucket_record, &bucket, error))?;
    let location_and_encryption = (
        ObjectLocation { owner: bucket_record.owner, bucket: &bucket, key: &key },
        object_version.object.encryption.as_ref(),
    );

    let data_key =
        data_keys::load_object_data_key(node, caller, &view, location_and_encryption, customer_key.as_ref()).await?;
    let ReadSelection { mut metadata, partial_range: range, byte_range } =
        read::select_bytes(&object_version.object, &conditions, range, part_number, node.env.clock.wall_time())?;
    metadata.fill_from_bucket(node, &view, caller, &bucket_record, &object_version)?;
    metadata.hide_unreadable_attributes(&view, caller, &bucket_record, (&bucket, &key, version).into())?;

    let len = byte_range.end - byte_range.start;
    let body = blob_io::read(node, caller, &view, ObjectData::from_object(object_version.object, data_key), byte_range)
        .await?;
    Ok(Response { metadata, range, len, body })
}
