//! Handles the S3 UploadPart call.

use super::{archive::delta, put_object::upload_reply, shared::parse_part_number};
use crate::{body_declaration::BodyDeclaration, context::RequestContext, encryption, error::Error, reply::Reply};
use bulkhead_cell_index::record::UploadId;
use bulkhead_cell_ops::{etag, upload_id, upload_part};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let (upload_id, part_number) = parse_upload_and_part(cx)?;
    let body_declaration = BodyDeclaration::from_headers(&cx.head)?;
    let (body, decode_error_slot) = delta::decoded_object_body(cx, body_declaration)?;
    let encryption = encryption::parse_requested_encryption(&cx.head)?;
    let request = upload_part::Request { bucket: cx.bucket(), key: cx.key(), upload_id, part_number, encryption, body };
    let result = upload_part::run(cx.node(), &cx.caller()?, request)
        .await
        .map_err(|error| decode_error_slot.take_or_convert(error))?;

    Ok(encryption::with_encryption_headers(
        upload_reply(&etag::format(&result.etag), result.checksum.as_ref())?,
        result.encryption.as_ref(),
        &cx.head,
    ))
}

/// Parses the upload id and part number in the query.
pub fn parse_upload_and_part(cx: &RequestContext) -> Result<(UploadId, u16), Error> {
    let part_number = parse_part_number(cx.head.query.get("partNumber").unwrap_or_default())?;
    Ok((upload_id::parse(cx.head.query.get("uploadId").unwrap_or_default())?, part_number))
}
