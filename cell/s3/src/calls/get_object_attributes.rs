//! GetObjectAttributes: returns the attributes that the client names.

use super::shared::{version, write_checksum};
use crate::{
    answer::Answer,
    context::Context,
    encryption,
    error::{Code, Error},
    headers::{VERSION_ID, kind_name},
    xml::Xml,
};
use bulkhead_cell_index::{
    date::http_date,
    record::{Checksum, ChecksumKind},
};
use bulkhead_cell_limits::LIST_KEYS_MAX;
use bulkhead_cell_ops::{etag, get_object_attributes, version_id};
use http::header;

const KNOWN: [&str; 5] = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"];

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let sent = cx.head.headers.get_all("x-amz-object-attributes").iter();
    let named: Vec<&str> =
        sent.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(',')).map(str::trim).collect();
    if named.is_empty() || named.iter().any(|name| !KNOWN.contains(name)) {
        return Err(Error::new(
            Code::InvalidArgument,
            format!("Invalid attribute name specified. Valid names are {}.", KNOWN.join(", ")),
        ));
    }
    let wants = |name| named.contains(&name);
    let asked = get_object_attributes::Request {
        bucket: cx.bucket(),
        key: cx.key(),
        version: version(cx.head.query.get("versionId"))?,
        after_part: cx.head.parsed("x-amz-part-number-marker")?.unwrap_or(0),
        max_parts: cx.head.parsed("x-amz-max-parts")?.unwrap_or(LIST_KEYS_MAX),
        customer_key: encryption::CUSTOMER.read(&cx.head)?,
    };
    let after = asked.after_part;
    let max = asked.max_parts.min(LIST_KEYS_MAX);
    let found = get_object_attributes::run(cx.cell(), &cx.caller()?, asked).await?;
    let head = &found.head;
    let checksum = found.head.checksum.as_ref();
    let document = Xml::document("GetObjectAttributesResponse", |xml| {
        if wants("ETag") {
            xml.text("ETag", &etag::show(&head.etag));
        }
        if let Some(checksum) = checksum.filter(|_| wants("Checksum")) {
            xml.group("Checksum", |xml| {
                // S3 omits `-<parts>` here.
                write_checksum(xml, Some(checksum), None);
                xml.text("ChecksumType", kind_name(checksum.kind));
            });
        }
        if let Some(parts) = head.parts.filter(|_| wants("ObjectParts")) {
            xml.group("ObjectParts", |xml| {
                xml.value("PartsCount", parts);
                // Parts are listed only if the object has a composite checksum.
                let Some(checksum) = checksum.filter(|checksum| checksum.kind == ChecksumKind::Composite) else {
                    return;
                };
                xml.value("PartNumberMarker", after);
                xml.value("NextPartNumberMarker", found.parts.last().map_or(after, |part| part.number));
                xml.value("MaxParts", max);
                xml.value("IsTruncated", found.next.is_some());
                for part in &found.parts {
                    let own = part.checksum.clone().map(|value| Checksum { value, ..*checksum });
                    xml.group("Part", |xml| {
                        xml.value("PartNumber", part.number);
                        xml.value("Size", part.len);
                        write_checksum(xml, own.as_ref(), None);
                    });
                }
            });
        }
        if wants("StorageClass") {
            xml.text("StorageClass", head.headers.class().name());
        }
        if wants("ObjectSize") {
            xml.value("ObjectSize", head.len);
        }
    });
    let answer = Answer::document(document).with(header::LAST_MODIFIED, http_date(head.modified));
    Ok(match head.version {
        Some(version) => answer.with(VERSION_ID, version_id::show(version)),
        None => answer,
    })
}
