//! GetObject: returns an object, a range of it, or one of its parts.
//!
//! The first bytes are read and verified before `run` returns, so an unreadable object gives an error response and not a truncated body.

use super::{
    Caller, NodeContext, OpError,
    authorise::hide_absence,
    bucket,
    conditions::ReadConditions,
    data_keys::{self, CustomerKey, Place},
    download_body::ReadStream,
    past,
    range::RangeSpec,
    read::{self, ObjectHead, Selection},
    store::{self, Content},
};
use bulkhead_cell_index::version::VersionName;
use bulkhead_s3::Call;
use std::ops::Range;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub key: String,
    /// `None` is the current version.
    pub version: Option<VersionName>,
    /// Not together with `part_number`.
    pub range: Option<RangeSpec>,
    pub part_number: Option<u16>,
    pub conditions: ReadConditions,
    pub customer_key: Option<CustomerKey>,
}

pub struct Response {
    pub head: ObjectHead,
    /// The bytes in the body; `None` for all of them if neither a range nor a part was requested.
    pub range: Option<Range<u64>>,
    /// Bytes of the body.
    pub len: u64,
    pub body: ReadStream,
}

/// # Errors
/// `NoSuchBucket`, `NoSuchKey`, `NoSuchVersion`, `IsMarker`, [`OpError::NotModified`], [`OpError::ReadConditionFailed`], [`OpError::InvalidRange`],
/// [`OpError::InvalidPartNumber`], and those of its key.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { mut bucket, key, version, range, part_number, conditions, customer_key } = request;
    let view = past::resolve(cell, cell.view(caller).await?, caller, &mut bucket, Some((&key, version)))?;
    let record = bucket::in_view(&view, caller, Call::GetObject, (&bucket, &key, version))?;
    let found = read::find(&view, &record, &key, version)
        .map_err(|error| hide_absence(&view, caller, &record, &bucket, error))?;
    let stored = (Place { owner: record.owner, bucket: &bucket, key: &key }, found.object.encryption.as_ref());
    let data_key = data_keys::open(cell, caller, &view, stored, customer_key.as_ref()).await?;
    let Selection { mut head, range, bytes } =
        read::select(&found.object, &conditions, range, part_number, cell.env.clock.wall())?;
    head.add_bucket(cell, &view, &record, &found)?;
    head.hide_marks(&view, caller, &record, (&bucket, &key, version).into())?;
    let len = bytes.end - bytes.start;
    let body = store::read(cell, caller, &view, Content::of(found.object, data_key), bytes).await?;
    Ok(Response { head, range, len, body })
}
