//! ListMultipartUploads

use super::shared::{Page, write_method, write_owner};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::Xml,
};
use bulkhead_cell_index::date::document_date;
use bulkhead_cell_ops::{list_multipart_uploads, upload_id};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let query = &cx.head.query;
    let page = Page::read(query, "max-uploads")?;
    let key_marker = query.get("key-marker").unwrap_or_default();
    let upload_marker = query.get("upload-id-marker").unwrap_or_default();
    // S3 ignores an upload id marker without a key marker.
    let after = match (key_marker, upload_marker) {
        ("", _) => None,
        (key, "") => Some((key.to_owned(), None)),
        (key, upload) => {
            let invalid = |_| Error::new(Code::InvalidArgument, "Invalid uploadId marker");
            Some((key.to_owned(), Some(upload_id::parse(upload).map_err(invalid)?)))
        }
    };
    let prefix = page.prefix.clone();
    let delimiter = page.delimiter.clone();
    let asked = list_multipart_uploads::Request { bucket: cx.bucket(), prefix, delimiter, after, max: page.max };
    let listed = list_multipart_uploads::run(cx.cell(), &cx.caller()?, asked).await?;
    let next = listed.next.filter(|_| page.max > 0);
    Ok(Answer::document(Xml::document("ListMultipartUploadsResult", |xml| {
        xml.text("Bucket", &cx.bucket());
        xml.text("KeyMarker", &page.name(key_marker));
        xml.text("UploadIdMarker", upload_marker);
        if let Some((key, upload)) = &next {
            xml.text("NextKeyMarker", &page.name(key));
            xml.text("NextUploadIdMarker", &upload.map(upload_id::show).unwrap_or_default());
        }
        page.write(xml, "MaxUploads");
        xml.value("IsTruncated", next.is_some());
        for entry in &listed.uploads {
            xml.group("Upload", |xml| {
                xml.text("Key", &page.name(&entry.key));
                xml.text("UploadId", &upload_id::show(entry.upload));
                write_owner(xml, "Initiator", &listed.owner);
                write_owner(xml, "Owner", &listed.owner);
                xml.text("StorageClass", entry.class.name());
                xml.text("Initiated", &document_date(entry.initiated));
                write_method(xml, entry.checksum);
            });
        }
        page.write_prefixes(xml, &listed.prefixes);
    })))
}
