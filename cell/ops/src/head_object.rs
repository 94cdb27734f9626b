//! HeadObject: GetObject without the body.

use super::{
    Caller, NodeContext, OpError,
    authorise::hide_absence,
    bucket,
    data_keys::check_customer_key,
    get_object::Request,
    past,
    read::{self, ObjectHead, Selection},
};
use bulkhead_cell_index::record::Bucket;
use bulkhead_s3::Call;
use std::ops::Range;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    pub head: ObjectHead,
    /// The bytes that a GET would send; `None` for all of them if neither a range nor a part was requested.
    pub range: Option<Range<u64>>,
    /// Bytes a GET would send.
    pub len: u64,
    pub bucket: Bucket,
}

/// # Errors
/// As [`super::get_object::run`], except those of reading the bytes.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    look(cell, caller, Call::HeadObject, request).await
}

/// The same for another call that reads a setting of the object.
///
/// # Errors
/// As [`run`].
pub async fn look(cell: &NodeContext, caller: &Caller, call: Call, request: Request) -> Result<Response, OpError> {
    let Request { mut bucket, key, version, range, part_number, conditions, customer_key } = request;
    let view = past::resolve(cell, cell.view(caller).await?, caller, &mut bucket, Some((&key, version)))?;
    let record = bucket::in_view(&view, caller, call, (&bucket, &key, version))?;
    let found = read::find(&view, &record, &key, version)
        .map_err(|error| hide_absence(&view, caller, &record, &bucket, error))?;
    if call == Call::HeadObject {
        let stored = (record.owner, found.object.encryption.as_ref());
        check_customer_key(cell, caller, &view, stored, customer_key.as_ref()).await?;
    }
    let Selection { mut head, range, bytes } =
        read::select(&found.object, &conditions, range, part_number, cell.env.clock.wall())?;
    head.add_bucket(cell, &view, &record, &found)?;
    // Other calls are for one of the marks, and were allowed.
    if call == Call::HeadObject {
        head.hide_marks(&view, caller, &record, (&bucket, &key, version).into())?;
    }
    Ok(Response { head, range, len: bytes.end - bytes.start, bucket: record })
}
