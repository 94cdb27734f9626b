//! Handles the S3 ListParts call.

use super::shared::{parse_page_size, write_checksum, write_checksum_algorithm_and_type, write_etag, write_owner};
use crate::{
    context::RequestContext,
    encryption,
    error::{Code, Error},
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_index::date::xml_date;
use bulkhead_cell_ops::{list_parts, upload_id};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let query = &cx.head.query;
    let max_parts = parse_page_size(query, "max-parts")?;
    let upload_id_text = query.get("uploadId").unwrap_or_default();
    let part_number_marker: u16 = query.get("part-number-marker").unwrap_or("0").parse().map_err(|_| {
        Error::new(Code::InvalidArgument, "Argument part-number-marker must be an integer between 0 and 65535")
    })?;
    let customer_key = encryption::CUSTOMER_KEY_HEADERS.parse_key(&cx.head)?;

    let request = list_parts::Request {
        bucket: cx.bucket(),
        key: cx.key(),
        upload_id: upload_id::parse(upload_id_text)?,
        start_after: part_number_marker,
        entries_max: max_parts,
        customer_key,
    };

    let listing = list_parts::run(cx.node(), &cx.caller()?, request).await?;
    Ok(Reply::xml(XmlWriter::document("ListPartsResult", |xml| {
        xml.text("Bucket", &cx.bucket());
        xml.text("Key", &cx.key());
        xml.text("UploadId", upload_id_text);
        write_owner(xml, "Initiator", &listing.owner);
        write_owner(xml, "Owner", &listing.owner);
        xml.text("StorageClass", listing.storage_class.name());
        xml.value("PartNumberMarker", part_number_marker);
        xml.value("NextPartNumberMarker", listing.parts.last().map_or(part_number_marker, |part| part.number));
        xml.value("MaxParts", max_parts);
        xml.value("IsTruncated", listing.next_marker.is_some() && max_parts > 0);
        write_checksum_algorithm_and_type(xml, listing.checksum);

        for part in &listing.parts {
            xml.parent_element("Part", |xml| {
                xml.value("PartNumber", part.number);
                xml.text("LastModified", &xml_date(part.modified_at));
                write_etag(xml, &part.etag);
                xml.value("Size", part.len);
                write_checksum(xml, part.checksum.as_ref(), None);
            });
        }
    })))
}
