//! Handles the S3 ListMultipartUploads call.

use super::shared::{ListParameters, write_checksum_algorithm_and_type, write_owner};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_index::date::xml_date;
use bulkhead_cell_ops::{list_multipart_uploads, upload_id};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let query = &cx.head.query;
    let list_parameters = ListParameters::from_query(query, "max-uploads")?;
    let key_marker = query.get("key-marker").unwrap_or_default();
    let upload_id_marker = query.get("upload-id-marker").unwrap_or_default();

    // S3 ignores an upload id marker without a key marker.
    let start_after = match (key_marker, upload_id_marker) {
        ("", _) => None,
        (key, "") => Some((key.to_owned(), None)),
        (key, upload_id_text) => {
            let invalid = |_| Error::new(Code::InvalidArgument, "Invalid uploadId marker");
            Some((key.to_owned(), Some(upload_id::parse(upload_id_text).map_err(invalid)?)))
        }
    };

    let prefix = list_parameters.prefix.clone();
    let delimiter = list_parameters.delimiter.clone();
    let request = list_multipart_uploads::Request {
        bucket: cx.bucket(),
        prefix,
        delimiter,
        start_after,
        entries_max: list_parameters.max_entries,
    };

    let listing = list_multipart_uploads::run(cx.node(), &cx.caller()?, request).await?;
    let next_markers = listing.next_marker.filter(|_| list_parameters.max_entries > 0);
    Ok(Reply::xml(XmlWriter::document("ListMultipartUploadsResult", |xml| {
        xml.text("Bucket", &cx.bucket());
        xml.text("KeyMarker", &list_parameters.encode_key(key_marker));
        xml.text("UploadIdMarker", upload_id_marker);
        if let Some((key, upload)) = &next_markers {
            xml.text("NextKeyMarker", &list_parameters.encode_key(key));
            xml.text("NextUploadIdMarker", &upload.map(upload_id::format).unwrap_or_default());
        }

        list_parameters.write(xml, "MaxUploads");
        xml.value("IsTruncated", next_markers.is_some());
        for entry in &listing.uploads {
            xml.parent_element("Upload", |xml| {
                xml.text("Key", &list_parameters.encode_key(&entry.key));
                xml.text("UploadId", &upload_id::format(entry.upload_id));
                write_owner(xml, "Initiator", &listing.owner);
                write_owner(xml, "Owner", &listing.owner);
                xml.text("StorageClass", entry.storage_class.name());
                xml.text("Initiated", &xml_date(entry.initiated_at));
                write_checksum_algorithm_and_type(xml, entry.checksum);
            });
        }

        list_parameters.write_common_prefixes(xml, &listing.common_prefixes);
    })))
}
