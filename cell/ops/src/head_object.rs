//! HeadObject: GetObject without the body.

use super::{
    Caller, NodeContext, OpError,
    authorise::mask_not_found,
    bucket,
    data_keys::check_customer_key,
    get_object::Request,
    point_in_time,
    read::{self, ObjectMetadata, ReadSelection},
};
use bulkhead_cell_index::record::Bucket;
use bulkhead_s3::Call;
use std::ops::Range;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub metadata: ObjectMetadata,
    /// The byte range that a GET would send. `None` if neither a range nor a part was requested.
    pub range: Option<Range<u64>>,
    /// The number of bytes that a GET would send.
    pub len: u64,
    pub bucket: Bucket,
}

/// # Errors
/// Fails like [`super::get_object::run`], except that the data is never read.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    run_for_call(node, caller, Call::HeadObject, request).await
}

/// Like [`run`], but checks the permission for `call`, an operation that reads one attribute of the object, such as its
/// tags.
///
/// # Errors
/// Fails like [`run`].
pub async fn run_for_call(
    node: &NodeContext,
    caller: &Caller,
    call: Call,
    request: Request,
) -> Result<Response, OpError> {
    let Request { mut bucket, key, version, range, part_number, conditions, customer_key } = request;
    let view = point_in_time::resolve_alias(
        node,
        node.view_of_bucket(caller, &bucket).await?,
        caller,
        &mut bucket,
        Some((&key, version)),
    )?;
    let bucket_record = bucket::find_and_authorise(&view, caller, call, (&bucket, &key, version))?;
    let object_version = read::find_version(&view, &bucket_record, &key, version)
        .map_err(|error| mask_not_found(&view, caller, &bucket_record, &bucket, error))?;
    if call == Call::HeadObject {
        let owner_and_encryption = (bucket_record.owner, object_version.object.encryption.as_ref());
        check_customer_key(node, caller, &view, owner_and_encryption, customer_key.as_ref()).await?;
    }

    let ReadSelection { mut metadata, partial_range: range, byte_range } =
        read::select_bytes(&object_version.object, &conditions, range, part_number, node.env.clock.wall_time())?;
    metadata.fill_from_bucket(node, &view, caller, &bucket_record, &object_version)?;

    // Only HeadObject needs its attributes filtered. Every other call reads one specific attribute and has already been
    // authorised for it.
    if call == Call::HeadObject {
        metadata.hide_unreadable_attributes(&view, caller, &bucket_record, (&bucket, &key, version).into())?;
    }
    Ok(Response { metadata, range, len: byte_range.end - byte_range.start, bucket: bucket_record })
}
