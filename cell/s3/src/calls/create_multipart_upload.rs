//! Handles the S3 CreateMultipartUpload call.

use super::{
    put_object::parse_attributes,
    shared::{parse_checksum_algorithm_header, parse_checksum_type_header},
};
use crate::{
    context::RequestContext,
    encryption,
    error::Error,
    headers::{checksum_type_name, content_headers},
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_index::date::http_date;
use bulkhead_cell_ops::{checksum, create_multipart_upload, upload_id};
use http::HeaderName;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let bucket = cx.bucket();
    let key = cx.key();
    let algorithm = parse_checksum_algorithm_header(&cx.head, "x-amz-checksum-algorithm")?;
    let kind = parse_checksum_type_header(&cx.head)?;
    let headers = content_headers(&cx.head)?;
    let encryption = encryption::parse_requested_encryption(&cx.head)?;

    let request = create_multipart_upload::Request {
        bucket,
        key,
        headers,
        checksum_algorithm: algorithm,
        checksum_kind: kind,
        attributes: parse_attributes(cx)?,
        encryption,
    };

    let result = create_multipart_upload::run(cx.node(), &cx.caller()?, request).await?;
    let reply = Reply::xml(XmlWriter::document("InitiateMultipartUploadResult", |xml| {
        xml.text("Bucket", &cx.bucket());
        xml.text("Key", &cx.key());
        xml.text("UploadId", &upload_id::format(result.upload_id));
    }));

    let reply = encryption::with_encryption_headers(reply, result.encryption.as_ref(), &cx.head);
    let reply = match result.expiry {
        None => reply,
        Some(expiry) => reply
            .with_header(HeaderName::from_static("x-amz-abort-date"), http_date(expiry.expires_at))
            .with_header(HeaderName::from_static("x-amz-abort-rule-id"), expiry.rule_id),
    };

    Ok(match result.checksum {
        None => reply,
        Some((algorithm, kind)) => reply
            .with_header(HeaderName::from_static("x-amz-checksum-algorithm"), checksum::algorithm_name(algorithm))
            .with_header(HeaderName::from_static("x-amz-checksum-type"), checksum_type_name(kind)),
    })
}
