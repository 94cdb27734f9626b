//! Handles the S3 PutObject call.

use super::{acl, archive::delta, locks, shared::parse_write_condition, tags};
use crate::{
    body_declaration::BodyDeclaration,
    context::RequestContext,
    encryption,
    error::Error,
    headers::{content_headers, insert_checksum_header, with_version_headers},
    reply::Reply,
};
use bulkhead_cell_index::{record::Checksum, version::VersionAttributes};
use bulkhead_cell_ops::{etag, put_object};
use http::{HeaderName, StatusCode, header};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let body_declaration = BodyDeclaration::from_headers(&cx.head)?.with_default_checksum();
    let (body, decode_error_slot) = delta::decoded_object_body(cx, body_declaration)?;
    let headers = content_headers(&cx.head)?;
    let condition = parse_write_condition(&cx.head)?;
    let attributes = parse_attributes(cx)?;
    let encryption = encryption::parse_requested_encryption(&cx.head)?;
    let request =
        put_object::Request { bucket: cx.bucket(), key: cx.key(), headers, condition, attributes, encryption, body };
    let result = put_object::run(cx.node(), &cx.caller()?, request)
        .await
        .map_err(|error| decode_error_slot.take_or_convert(error))?;
    let reply = upload_reply(&etag::format(&result.etag), result.checksum.as_ref())?;
    let reply = reply.with_header(HeaderName::from_static("x-amz-checksum-type"), "FULL_OBJECT");
    let reply = encryption::with_encryption_headers(reply, result.encryption.as_ref(), &cx.head);
    Ok(with_version_headers(reply, result.version, result.expiry.as_ref()))
}

/// Parses the tags, Object Lock settings and ACL of a new object from the request headers.
pub fn parse_attributes(cx: &RequestContext) -> Result<VersionAttributes, Error> {
    Ok(VersionAttributes { tags: tags::from_header(&cx.head)?, ..attributes_without_tags(cx)? })
}

/// Parses the Object Lock settings and ACL of a new object, but not its tags. CopyObject uses this, because its tags
/// depend on `x-amz-tagging-directive`.
pub fn attributes_without_tags(cx: &RequestContext) -> Result<VersionAttributes, Error> {
    let acl = acl::grants_from_headers(&cx.head, cx.account()?)?.unwrap_or_default();
    Ok(VersionAttributes { acl, ..locks::from_headers(&cx.head)? })
}

/// Builds the response to the upload of an object or part.
pub fn upload_reply(etag: &str, checksum: Option<&Checksum>) -> Result<Reply, Error> {
    let mut reply = Reply::empty(StatusCode::OK).with_header(header::ETAG, format!("\"{etag}\""));
    if let Some(checksum) = checksum {
        insert_checksum_header(&mut reply.headers, checksum, None)?;
    }
    Ok(reply)
}
