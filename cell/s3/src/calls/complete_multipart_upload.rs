//! Handles the S3 CompleteMultipartUpload call.

use super::shared::{
    parse_checksum, parse_checksum_type_header, parse_part_number, parse_write_condition, write_checksum, write_etag,
};
use crate::{
    body_declaration::checksum_header,
    context::RequestContext,
    encryption,
    error::Error,
    head::RequestHead,
    headers::{checksum_type_name, with_version_headers},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_limits::PART_NUMBER_MAX;
use bulkhead_cell_ops::{
    complete_multipart_upload::{self, RequestedPart},
    etag, upload_id,
};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let part_list = Element::parse(&cx.buffered_body, "CompleteMultipartUpload")?;
    if part_list.children_named("Part").count() > PART_NUMBER_MAX.into() {
        return Err(malformed_xml("the list must have at most 10,000 parts"));
    }

    let head = &cx.head;
    let request = complete_multipart_upload::Request {
        bucket: cx.bucket(),
        key: cx.key(),
        upload_id: upload_id::parse(head.query.get("uploadId").unwrap_or_default())?,
        parts: part_list.children_named("Part").map(parse_part).collect::<Result<_, _>>()?,
        condition: parse_write_condition(head)?,
        checksum: checksum_header(head)?,
        checksum_kind: parse_checksum_type_header(head)?,
        declared_len: head.parse_header("x-amz-mp-object-size")?,
        encryption: encryption::parse_requested_encryption(head)?,
    };

    let result = complete_multipart_upload::run(cx.node(), &cx.caller()?, request).await?;
    let reply = Reply::xml(XmlWriter::document("CompleteMultipartUploadResult", |xml| {
        xml.text("Location", &object_url(head));
        xml.text("Bucket", &cx.bucket());
        xml.text("Key", &cx.key());
        write_etag(xml, &result.etag);
        write_checksum(xml, result.checksum.as_ref(), result.etag.part_count);
        xml.optional_text("ChecksumType", result.checksum.as_ref().map(|checksum| checksum_type_name(checksum.kind)));
    }));

    let reply = encryption::with_encryption_headers(reply, result.encryption.as_ref(), head);
    Ok(with_version_headers(reply, result.version, result.expiry.as_ref()))
}

/// The object's URL as the client sees it. A TLS proxy in front of the router sets `x-forwarded-proto`.
fn object_url(head: &RequestHead) -> String {
    let header_value = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let scheme = if header_value("x-forwarded-proto").eq_ignore_ascii_case("https") { "https" } else { "http" };
    format!("{scheme}://{}{}", header_value("host"), head.uri.path())
}

pub(super) fn parse_part(part: &Element) -> Result<RequestedPart, Error> {
    let (Some(number), Some(etag_text)) = (part.child_text("PartNumber")?, part.child_text("ETag")?) else {
        return Err(malformed_xml("a part needs PartNumber and ETag"));
    };
    if number.trim().parse::<i32>().is_err() {
        return Err(malformed_xml("a PartNumber must be a number"));
    }

    Ok(RequestedPart {
        number: parse_part_number(number.trim())?,
        etag: etag::parse(etag_text),
        checksum: parse_checksum(part)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{error::Code, head::tests::test_head};
    use bulkhead_cell_index::record::ChecksumAlgorithm;

    fn parse_part_xml(inner_xml: &str) -> Result<RequestedPart, Error> {
        parse_part(&Element::parse(format!("<Part>{inner_xml}</Part>").as_bytes(), "Part").expect("well formed"))
    }

    #[test]
    fn part_parses_with_number_etag_and_optional_checksum() {
        let etag_xml = format!("<ETag>&quot;{}&quot;</ETag>", "ab".repeat(16));
        let listed_part =
            parse_part_xml(&format!("<PartNumber> 3 </PartNumber>{etag_xml}<ChecksumCRC32>AAAAAQ==</ChecksumCRC32>"));
        let listed_part = listed_part.expect("the part is valid");
        assert_eq!((listed_part.number, listed_part.etag.map(|etag| etag.md5)), (3, Some([0xab; 16])));
        assert_eq!(listed_part.checksum, Some((ChecksumAlgorithm::Crc32, vec![0, 0, 0, 1])));

        // A malformed ETag is not a parse error. The operation rejects it later as an invalid part.
        assert_eq!(
            parse_part_xml("<PartNumber>1</PartNumber><ETag>strange</ETag>")
                .expect("a malformed ETag is accepted by the parser")
                .etag,
            None
        );

        for (inner_xml, code) in [
            (etag_xml.as_str(), Code::MalformedXML),
            ("<PartNumber>1</PartNumber>", Code::MalformedXML),
            ("<PartNumber>one</PartNumber><ETag>a</ETag>", Code::MalformedXML),
            ("<PartNumber>0</PartNumber><ETag>a</ETag>", Code::InvalidArgument),
        ] {
            assert_eq!(parse_part_xml(inner_xml).expect_err("refused").code, code, "{inner_xml}");
        }
    }

    #[test]
    fn location_uses_client_host_and_scheme() {
        let location_for = |headers| object_url(&test_head("POST", "/photos/a%20b?uploadId=1", headers));
        assert_eq!(location_for(&[]), "http://photos.s3.test:9000/photos/a%20b");
        assert_eq!(location_for(&[("x-forwarded-proto", "https")]), "https://photos.s3.test:9000/photos/a%20b");
    }
}
