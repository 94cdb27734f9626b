//! CompleteMultipartUpload

use super::shared::{checksum_of, kind_in, part_number, write_checksum, write_condition, write_etag};
use crate::{
    answer::Answer,
    context::Context,
    encryption,
    error::Error,
    head::Head,
    headers::{kind_name, written},
    stated::checksum_header,
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_limits::PART_NUMBER_MAX;
use bulkhead_cell_ops::{
    complete_multipart_upload::{self, Listed},
    etag, upload_id,
};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let list = Element::parse(&cx.document, "CompleteMultipartUpload")?;
    if list.all("Part").count() > PART_NUMBER_MAX.into() {
        return Err(malformed("the list must have at most 10,000 parts"));
    }
    let head = &cx.head;
    let asked = complete_multipart_upload::Request {
        bucket: cx.bucket(),
        key: cx.key(),
        upload: upload_id::parse(head.query.get("uploadId").unwrap_or_default())?,
        parts: list.all("Part").map(part).collect::<Result<_, _>>()?,
        condition: write_condition(head)?,
        checksum: checksum_header(head)?,
        kind: kind_in(head)?,
        len: head.parsed("x-amz-mp-object-size")?,
        encryption: encryption::wanted(head)?,
    };
    let completed = complete_multipart_upload::run(cx.cell(), &cx.caller()?, asked).await?;
    let answer = Answer::document(Xml::document("CompleteMultipartUploadResult", |xml| {
        xml.text("Location", &location(head));
        xml.text("Bucket", &cx.bucket());
        xml.text("Key", &cx.key());
        write_etag(xml, &completed.etag);
        write_checksum(xml, completed.checksum.as_ref(), completed.etag.parts);
        xml.maybe("ChecksumType", completed.checksum.as_ref().map(|checksum| kind_name(checksum.kind)));
    }));
    let answer = encryption::shown(answer, completed.encryption.as_ref(), head);
    Ok(written(answer, completed.version, completed.expiry.as_ref()))
}

/// The object's URL as the client sees it. A TLS proxy in front of the router sets `x-forwarded-proto`.
fn location(head: &Head) -> String {
    let said = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let scheme = if said("x-forwarded-proto").eq_ignore_ascii_case("https") { "https" } else { "http" };
    format!("{scheme}://{}{}", said("host"), head.uri.path())
}

pub(super) fn part(part: &Element) -> Result<Listed, Error> {
    let (Some(number), Some(tag)) = (part.get("PartNumber")?, part.get("ETag")?) else {
        return Err(malformed("a part needs PartNumber and ETag"));
    };
    if number.trim().parse::<i32>().is_err() {
        return Err(malformed("a PartNumber must be a number"));
    }
    Ok(Listed { number: part_number(number.trim())?, etag: etag::parse(tag), checksum: checksum_of(part)? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{error::Code, head::tests::head};
    use bulkhead_cell_index::record::ChecksumAlgorithm;

    fn read(inner: &str) -> Result<Listed, Error> {
        part(&Element::parse(format!("<Part>{inner}</Part>").as_bytes(), "Part").expect("well formed"))
    }

    #[test]
    fn a_listed_part_has_a_number_a_tag_and_perhaps_a_checksum() {
        let tag = format!("<ETag>&quot;{}&quot;</ETag>", "ab".repeat(16));
        let whole = read(&format!("<PartNumber> 3 </PartNumber>{tag}<ChecksumCRC32>AAAAAQ==</ChecksumCRC32>"));
        let whole = whole.expect("whole");
        assert_eq!((whole.number, whole.etag.map(|etag| etag.md5)), (3, Some([0xab; 16])));
        assert_eq!(whole.checksum, Some((ChecksumAlgorithm::Crc32, vec![0, 0, 0, 1])));
        // An ETag that no part can have is refused later, as an invalid part.
        assert_eq!(read("<PartNumber>1</PartNumber><ETag>strange</ETag>").expect("listed").etag, None);
        for (inner, code) in [
            (tag.as_str(), Code::MalformedXML),
            ("<PartNumber>1</PartNumber>", Code::MalformedXML),
            ("<PartNumber>one</PartNumber><ETag>a</ETag>", Code::MalformedXML),
            ("<PartNumber>0</PartNumber><ETag>a</ETag>", Code::InvalidArgument),
        ] {
            assert_eq!(read(inner).expect_err("refused").code, code, "{inner}");
        }
    }

    #[test]
    fn an_objects_location_is_where_its_client_finds_it() {
        let at = |headers| location(&head("POST", "/photos/a%20b?uploadId=1", headers));
        assert_eq!(at(&[]), "http://photos.s3.test:9000/photos/a%20b");
        assert_eq!(at(&[("x-forwarded-proto", "https")]), "https://photos.s3.test:9000/photos/a%20b");
    }
}
