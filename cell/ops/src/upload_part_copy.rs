//! UploadPartCopy: a part whose bytes are those of an object, or a range of them.

use super::{
    Caller, NodeContext, OpError, bucket,
    context::replayed,
    copy_object::{Source, TOO_LARGE, find, record_copy},
    data_keys::{RequestedEncryption, Shown},
    upload_part::{Part, Response, commit},
    uploads, validate,
};
use bulkhead_cell_index::{
    command::Done,
    record::{self, Bucket, UploadId},
    version::VersionName,
    view::IndexView,
};
use bulkhead_cell_limits::PART_BYTES_MAX;
use bulkhead_s3::Call;
use std::ops::Range;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub source: Source,
    /// `x-amz-copy-source-range`: first and last byte, both included; must lie within the source.
    pub range: Option<(u64, u64)>,
    pub bucket: String,
    pub key: String,
    pub upload: UploadId,
    pub number: u16,
    pub encryption: RequestedEncryption,
}

/// Also returns the version that was copied, if its bucket has versioning.
///
/// # Errors
/// As GET for the source (its conditions fail with `412` only) and as UploadPart for the part.
pub async fn run(
    cell: &NodeContext,
    caller: &Caller,
    request: Request,
) -> Result<(Response, Option<VersionName>), OpError> {
    let Request { mut source, range, bucket, key, upload, number, encryption } = request;
    validate::key(&key)?;
    validate::part_number(number)?;
    let target = bucket::for_write(cell, caller, Call::UploadPart, uploads::continued((&bucket, &key), upload)).await?;
    let record = uploads::find(cell, caller, &target, &key, upload).await?;
    let data_key = uploads::key(cell, caller, &target, &record, &encryption).await?;
    let view = cell.view(caller).await?;
    let part = Part { key, upload, number, record, data_key };
    if let Some(Ok(Done::PartPut { modified })) = replayed(&view, caller)?
        && let Some(done) = copied(cell, &view, &target.in_view(&view, caller)?, &part)?
        && done.modified == modified
    {
        return Ok((done, None));
    }
    let view = super::past::resolve(cell, view, caller, &mut source.bucket, Some((&source.key, source.version)))?;
    let (original, copied_version) = find(cell, &view, caller, &source).await?;
    record_copy(cell, caller, &view, &source, &target).await?;
    let range = within(range, original.object.len)?;
    let len = range.end - range.start;
    if len > PART_BYTES_MAX {
        return Err(OpError::InvalidRequest(TOO_LARGE));
    }
    let destination = part.destination(cell, caller, &target);
    let algorithm = part.record.checksum.unzip().0;
    let written = destination.copy(view, original, range, algorithm).await?;
    Ok((commit(destination, &part, written).await?, copied_version))
}

/// The part as it is stored now. Answers a retry of a copy that was already made, since the source may have changed meanwhile.
fn copied(cell: &NodeContext, view: &IndexView, bucket: &Bucket, part: &Part) -> Result<Option<Response>, OpError> {
    let there = view.part(bucket.id, &part.key, part.upload, part.number)?;
    let encryption = Shown::of(cell, bucket.owner, part.record.encryption.as_ref());
    Ok(there.map(|record::Part { etag, modified, checksum, .. }| Response { etag, modified, checksum, encryption }))
}

/// The bytes to copy. Unlike a GET's range, a copy's must lie within the source. Pure.
fn within(range: Option<(u64, u64)>, len: u64) -> Result<Range<u64>, OpError> {
    let Some((first, last)) = range else { return Ok(0..len) };
    if first <= last && last < len {
        return Ok(first..last + 1);
    }
    let value = format!("bytes={first}-{last}");
    Err(OpError::InvalidArgument {
        name: "x-amz-copy-source-range",
        value,
        why: "The range is not within the source object.",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copied_range_lies_within_its_source() {
        for (range, len, expected) in [
            (None, 0, Some(0..0)),
            (None, 10, Some(0..10)),
            (Some((0, 9)), 10, Some(0..10)),
            (Some((3, 3)), 10, Some(3..4)),
            (Some((0, 10)), 10, None),
            (Some((4, 3)), 10, None),
            (Some((0, 0)), 0, None),
        ] {
            assert_eq!(within(range, len).ok(), expected, "{range:?} of {len}");
        }
    }
}
