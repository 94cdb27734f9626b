//! GetObjectAttributes: returns the attributes that the client requests.

use super::shared::{parse_version_id, write_checksum};
use crate::{
    context::RequestContext,
    encryption,
    error::{Code, Error},
    headers::{VERSION_ID_HEADER, checksum_type_name},
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_index::{
    date::http_date,
    record::{Checksum, ChecksumKind},
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_cell_ops::{etag, get_object_attributes, version_id};
use http::header;

const ATTRIBUTE_NAMES: [&str; 5] = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"];

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let header_values = cx.head.headers.get_all("x-amz-object-attributes").iter();
    let requested_names: Vec<&str> = header_values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .collect();

    if requested_names.is_empty() || requested_names.iter().any(|name| !ATTRIBUTE_NAMES.contains(name)) {
        return Err(Error::new(
            Code::InvalidArgument,
            format!("Invalid attribute name specified. Valid names are {}.", ATTRIBUTE_NAMES.join(", ")),
        ));
    }

    let is_requested = |name| requested_names.contains(&name);
    let request = get_object_attributes::Request {
        bucket: cx.bucket(),
        key: cx.key(),
        version: parse_version_id(cx.head.query.get("versionId"))?,
        after_part: cx.head.parse_header("x-amz-part-number-marker")?.unwrap_or(0),
        max_parts: cx.head.parse_header("x-amz-max-parts")?.unwrap_or(LIST_KEYS_MAX),
        customer_key: encryption::CUSTOMER_KEY_HEADERS.parse_key(&cx.head)?,
    };

    let part_number_marker = request.after_part;
    let max_parts = request.max_parts.min(LIST_KEYS_MAX);
    let result = get_object_attributes::run(cx.node(), &cx.caller()?, request).await?;
    let metadata = &result.metadata;
    let checksum = result.metadata.checksum.as_ref();

    let document = XmlWriter::document("GetObjectAttributesResponse", |xml| {
        if is_requested("ETag") {
            xml.text("ETag", &etag::format(&metadata.etag));
        }

        if let Some(checksum) = checksum.filter(|_| is_requested("Checksum")) {
            xml.parent_element("Checksum", |xml| {
                // In this call, S3 returns a composite checksum without its `-<part count>` suffix.
                write_checksum(xml, Some(checksum), None);
                xml.text("ChecksumType", checksum_type_name(checksum.kind));
            });
        }

        if let Some(part_count) = metadata.part_count.filter(|_| is_requested("ObjectParts")) {
            xml.parent_element("ObjectParts", |xml| {
                xml.value("PartsCount", part_count);
                // Parts are listed only if the object has a composite checksum.
                let Some(checksum) = checksum.filter(|checksum| checksum.kind == ChecksumKind::Composite) else {
                    return;
                };
                xml.value("PartNumberMarker", part_number_marker);
                xml.value("NextPartNumberMarker", result.parts.last().map_or(part_number_marker, |part| part.number));
                xml.value("MaxParts", max_parts);
                xml.value("IsTruncated", result.next_part_number_marker.is_some());

                for part in &result.parts {
                    let part_checksum = part.checksum.clone().map(|value| Checksum { value, ..*checksum });
                    xml.parent_element("Part", |xml| {
                        xml.value("PartNumber", part.number);
                        xml.value("Size", part.len);
                        write_checksum(xml, part_checksum.as_ref(), None);
                    });
                }
            });
        }

        if is_requested("StorageClass") {
            xml.text("StorageClass", metadata.headers.storage_class().name());
        }
        if is_requested("ObjectSize") {
            xml.value("ObjectSize", metadata.len);
        }
    });

    let reply = Reply::xml(document).with_header(header::LAST_MODIFIED, http_date(metadata.modified_at));
    Ok(match metadata.version {
        Some(version) => reply.with_header(VERSION_ID_HEADER, version_id::format(version)),
        None => reply,
    })
}
