//! Handles the S3 UploadPartCopy call.

use super::{
    copy_object::{parse_source, parse_source_version, with_source_version},
    shared::{write_checksum, write_etag},
    upload_part::parse_upload_and_part,
};
use crate::{
    context::RequestContext,
    cross_cell_copy::{self, CrossCellCopySide},
    encryption,
    error::{Code, Error},
    head::RequestHead,
    keepalive,
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_index::date::xml_date;
use bulkhead_cell_ops::{upload_part, upload_part_copy};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    if let Some(CrossCellCopySide::Target { len }) = cx.cross_cell_copy_side {
        return copy_from_another_cell(cx, len).await;
    }

    let (upload_id, part_number) = parse_upload_and_part(cx)?;
    let request = upload_part_copy::Request {
        source: parse_source(&cx.head)?,
        source_range: cx.head.header_text("x-amz-copy-source-range")?.map(parse_copy_range).transpose()?,
        bucket: cx.bucket(),
        key: cx.key(),
        upload_id,
        part_number,
        encryption: encryption::parse_requested_encryption(&cx.head)?,
    };

    let node = cx.node().clone();
    let caller = cx.caller()?;
    let head = cx.head.clone();
    let copy_future = async move {
        let (response, source_version_id) = upload_part_copy::run(&node, &caller, request).await?;
        Ok(with_source_version(copy_part_reply(&response, &head), source_version_id))
    };
    keepalive::respond_with_keepalive(copy_future).await
}

fn copy_part_reply(response: &upload_part::Response, request_head: &RequestHead) -> Reply {
    let reply = Reply::xml(XmlWriter::document("CopyPartResult", |xml| {
        write_etag(xml, &response.etag);
        xml.text("LastModified", &xml_date(response.modified_at));
        write_checksum(xml, response.checksum.as_ref(), None);
    }));
    encryption::with_encryption_headers(reply, response.encryption.as_ref(), request_head)
}

/// Stores a part whose data the router has fetched from another cell.
async fn copy_from_another_cell(cx: &mut RequestContext, len: u64) -> Result<Reply, Error> {
    let (upload_id, part_number) = parse_upload_and_part(cx)?;
    let source_range = cx.head.header_text("x-amz-copy-source-range")?.map(parse_copy_range).transpose()?;
    // The source cell served a GET, which truncates a range that extends past the end of the object. A copy must reject
    // such a range, so compare the requested length with the received length.
    if source_range.is_some_and(|range| !has_length(range, len)) {
        return Err(Error::new(Code::InvalidArgument, "The range is not within the source object."));
    }

    let mut body = cross_cell_copy::source_body(cx, len)?;
    // The multipart upload determines the checksum algorithm of its parts.
    body.declared_digests.checksum = None;

    let encryption = encryption::parse_requested_encryption(&cx.head)?;
    let request = upload_part::Request { bucket: cx.bucket(), key: cx.key(), upload_id, part_number, encryption, body };
    let response = upload_part::run(cx.node(), &cx.caller()?, request).await?;
    Ok(with_source_version(
        copy_part_reply(&response, &cx.head),
        parse_source_version(&cross_cell_copy::source_response_head(&cx.head))?,
    ))
}

/// Whether the inclusive range has `len` bytes. The addition is checked, because the length of `0..=u64::MAX`
/// overflows.
fn has_length((first, last): (u64, u64), len: u64) -> bool {
    (last - first).checked_add(1) == Some(len)
}

/// Parses `bytes=first-last`. Both offsets are required.
fn parse_copy_range(text: &str) -> Result<(u64, u64), Error> {
    let parse = || {
        let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
        let parse_offset =
            |text: &str| text.bytes().all(|b| b.is_ascii_digit()).then(|| text.parse::<u64>().ok()).flatten();
        parse_offset(first).zip(parse_offset(last)).filter(|(first, last)| first <= last)
    };

    parse().ok_or_else(|| {
        let message = "The x-amz-copy-source-range value must be of the form bytes=first-last where first and last are \
            the zero-based offsets of the first and last bytes to copy";
        Error::new(Code::InvalidArgument, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_range_requires_first_and_last_byte() {
        assert_eq!(parse_copy_range("bytes=0-9").expect("the range is valid"), (0, 9));
        for invalid_range in ["bytes=0-", "bytes=-5", "bytes=9-0", "0-9", "bytes=0-9,11-12", "bytes=+1-2", ""] {
            assert!(parse_copy_range(invalid_range).is_err(), "{invalid_range}");
        }
    }

    #[test]
    fn largest_range_matches_no_source_length() {
        let largest_range = parse_copy_range("bytes=0-18446744073709551615").expect("valid syntax");
        for len in [0, 10, u64::MAX] {
            assert!(!has_length(largest_range, len), "{len}");
        }

        assert!(has_length((3, 12), 10));
        assert!(!has_length((3, 13), 10));
    }
}
