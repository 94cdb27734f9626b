//! ListParts

use super::shared::{page_size, write_checksum, write_etag, write_method, write_owner};
use crate::{
    answer::Answer,
    context::Context,
    encryption,
    error::{Code, Error},
    xml::Xml,
};
use bulkhead_cell_index::date::document_date;
use bulkhead_cell_ops::{list_parts, upload_id};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let query = &cx.head.query;
    let max = page_size(query, "max-parts")?;
    let id = query.get("uploadId").unwrap_or_default();
    let after: u16 = query.get("part-number-marker").unwrap_or("0").parse().map_err(|_| {
        Error::new(Code::InvalidArgument, "Argument part-number-marker must be an integer between 0 and 65535")
    })?;
    let customer_key = encryption::CUSTOMER.read(&cx.head)?;
    let asked = list_parts::Request {
        bucket: cx.bucket(),
        key: cx.key(),
        upload: upload_id::parse(id)?,
        after,
        max,
        customer_key,
    };
    let listed = list_parts::run(cx.cell(), &cx.caller()?, asked).await?;
    Ok(Answer::document(Xml::document("ListPartsResult", |xml| {
        xml.text("Bucket", &cx.bucket());
        xml.text("Key", &cx.key());
        xml.text("UploadId", id);
        write_owner(xml, "Initiator", &listed.owner);
        write_owner(xml, "Owner", &listed.owner);
        xml.text("StorageClass", listed.class.name());
        xml.value("PartNumberMarker", after);
        xml.value("NextPartNumberMarker", listed.parts.last().map_or(after, |part| part.number));
        xml.value("MaxParts", max);
        xml.value("IsTruncated", listed.next.is_some() && max > 0);
        write_method(xml, listed.checksum);
        for part in &listed.parts {
            xml.group("Part", |xml| {
                xml.value("PartNumber", part.number);
                xml.text("LastModified", &document_date(part.modified));
                write_etag(xml, &part.etag);
                xml.value("Size", part.len);
                write_checksum(xml, part.checksum.as_ref(), None);
            });
        }
    })))
}
