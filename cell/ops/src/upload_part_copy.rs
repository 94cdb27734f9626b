//! UploadPartCopy: creates a part from an existing object or a range of it.

use super::{
    Caller, NodeContext, OpError, bucket,
    context::recorded_outcome,
    copy_object::{SOURCE_TOO_LARGE_MESSAGE, SourceObject, open_source, record_copy_if_tags_may_be_stale},
    data_keys::{RequestedEncryption, ResponseEncryption},
    upload_part::{PendingPart, Response, commit},
    uploads, validate,
};
use bulkhead_cell_index::{
    command::CommandResponse,
    record::{self, Bucket, UploadId},
    version::ClientVersionId,
    view::IndexView,
};
use bulkhead_cell_limits::PART_BYTES_MAX;
use bulkhead_s3::Call;
use std::ops::Range;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub source: SourceObject,
    /// The first and last byte to copy, both inclusive, from `x-amz-copy-source-range`. The range must lie within the
    /// source.
    pub source_range: Option<(u64, u64)>,
    pub bucket: String,
    pub key: String,
    pub upload_id: UploadId,
    pub part_number: u16,
    pub encryption: RequestedEncryption,
}

/// Copies the part. Also returns the id of the version that was copied, if the source bucket has versioning.
///
/// # Errors
/// Returns the errors of an UploadPart and those of a GET of the source, except that a failed condition always results
/// in `412`.
pub async fn run(
    node: &NodeContext,
    caller: &Caller,
    request: Request,
) -> Result<(Response, Option<ClientVersionId>), OpError> {
    let Request { mut source, source_range: range, bucket, key, upload_id, part_number: number, encryption } = request;
    validate::check_key(&key)?;
    validate::check_part_number(number)?;

    let target = bucket::authorise_write(
        node,
        caller,
        Call::UploadPart,
        uploads::resource_for_write((&bucket, &key), upload_id),
    )
    .await?;
    let upload_record = uploads::find(node, caller, &target, &key, upload_id).await?;
    let data_key = uploads::data_key(node, caller, &target, &upload_record, &encryption).await?;
    let view = node.linearizable_view(caller).await?;
    let part = PendingPart { key, upload_id, number, upload_record, data_key };

    if let Some(Ok(CommandResponse::PartPut { modified_at })) = recorded_outcome(&view, caller)?
        && let Some(response) =
            response_for_retry(node, &view, &target.find_bucket_and_authorise(&view, caller)?, &part)?
        && response.modified_at == modified_at
    {
        return Ok((response, None));
    }

    let view = super::point_in_time::resolve_alias(
        node,
        view,
        caller,
        &mut source.bucket,
        Some((&source.key, source.version)),
    )?;
    let (copy_source, copied_version) = open_source(node, &view, caller, &source).await?;
    record_copy_if_tags_may_be_stale(node, caller, &view, &source, &target).await?;

    let range = resolve_copy_range(range, copy_source.object.len)?;
    let len = range.end - range.start;
    if len > PART_BYTES_MAX {
        return Err(OpError::InvalidRequest(SOURCE_TOO_LARGE_MESSAGE));
    }

    let writer = part.writer(node, caller, &target);
    let algorithm = part.upload_record.checksum.unzip().0;
    let staged_data = writer.copy(view, copy_source, range, algorithm).await?;
    Ok((commit(writer, &part, staged_data).await?, copied_version))
}

/// Builds the response to a retry of a completed copy from the stored part, because the source may have changed since
/// then.
fn response_for_retry(
    node: &NodeContext,
    view: &IndexView,
    bucket: &Bucket,
    part: &PendingPart,
) -> Result<Option<Response>, OpError> {
    let stored_part = view.part(bucket.id, &part.key, part.upload_id, part.number)?;
    let encryption = ResponseEncryption::from_stored(node, bucket.owner, part.upload_record.encryption.as_ref());
    Ok(stored_part.map(|record::Part { etag, modified_at, checksum, .. }| Response {
        etag,
        modified_at,
        checksum,
        encryption,
    }))
}

/// Returns the byte range to copy. Unlike the range of a GET, it must lie entirely within the source.
fn resolve_copy_range(range: Option<(u64, u64)>, len: u64) -> Result<Range<u64>, OpError> {
    let Some((first, last)) = range else { return Ok(0..len) };
    if first <= last && last < len {
        return Ok(first..last + 1);
    }

    let value = format!("bytes={first}-{last}");
    Err(OpError::InvalidArgument {
        name: "x-amz-copy-source-range",
        value,
        reason: "The range is not within the source object.",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_range_must_lie_within_source() {
        for (range, len, expected) in [
            (None, 0, Some(0..0)),
            (None, 10, Some(0..10)),
            (Some((0, 9)), 10, Some(0..10)),
            (Some((3, 3)), 10, Some(3..4)),
            (Some((0, 10)), 10, None),
            (Some((4, 3)), 10, None),
            (Some((0, 0)), 0, None),
        ] {
            assert_eq!(resolve_copy_range(range, len).ok(), expected, "{range:?} of {len}");
        }
    }
}
