//! Handles the S3 UploadPart call.

use super::{archive::delta, put_object::upload_reply, shared::parse_part_number};
use crate::{body_declaration::BodyDeclaration, context::RequestContext, encryption, error::Error, reply::Reply};
use bulkhead_cell_index::record::UploadId;
use bulkhead_cell_ops::{etag, upload_id, upload_part};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let (upload, number) = parse_upload_and_part(cx)?;
    let declaration = BodyDeclaration::from_headers(&cx.head)?;
    let (body, decode_error_slot) = delta::decoded_object_body(cx, declaration)?;
    let encryption = encryption::parse_requested(&cx.head)?;
    let request = upload_part::Request {
        bucket: cx.bucket(),
        key: cx.key(),
        upload_id: upload,
        part_number: number,
        encryption,
        body,
    };
    let result =
        upload_part::run(cx.cell(), &cx.caller()?, request).await.map_err(|error| decode_error_slot.take_or(error))?;

    Ok(encryption::with_encryption_headers(
        upload_reply(&etag::format(&result.etag), result.checksum.as_ref())?,
        result.encryption.as_ref(),
        &cx.head,
    ))
}

/// Parses the upload id and part number in the query.
pub fn parse_upload_and_part(cx: &RequestContext) -> Result<(UploadId, u16), Error> {
    let number = parse_part_number(cx.head.query.get("partNumber").unwrap_or_default())?;
    Ok((upload_id::parse(cx.head.query.get("uploadId").unwrap_or_default())?, number))
}
