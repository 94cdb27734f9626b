//! Handles the S3 ListObjectVersions call.

use super::{
    list_objects::write_storage_class,
    shared::{ListParameters, parse_version_id, write_checksum_algorithm_and_type, write_etag, write_owner},
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_index::{date::xml_date, list::ListedVersion, version::ClientVersionId};
use bulkhead_cell_ops::{list_object_versions, version_id};

pub(super) fn parse_request(cx: &RequestContext) -> Result<(list_object_versions::Request, ListParameters), Error> {
    let query = &cx.head.query;
    let list_parameters = ListParameters::from_query(query, "max-keys")?;
    let key_marker = query.get("key-marker").unwrap_or_default();
    let version_marker = query.get("version-id-marker");
    if version_marker.is_some_and(|marker| !marker.is_empty()) && key_marker.is_empty() {
        let message = "A version-id marker cannot be specified without a key marker.";
        return Err(Error::new(Code::InvalidArgument, message));
    }

    let request = list_object_versions::Request {
        bucket: cx.bucket(),
        prefix: list_parameters.prefix.clone(),
        delimiter: list_parameters.delimiter.clone(),
        key_marker: Some(key_marker.to_owned()).filter(|marker| !marker.is_empty()),
        version_marker: parse_version_id(version_marker.filter(|marker| !marker.is_empty()))?,
        entries_max: list_parameters.max_entries,
    };
    Ok((request, list_parameters))
}

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let (request, list_parameters) = parse_request(cx)?;
    let key_marker = cx.head.query.get("key-marker").unwrap_or_default();
    let version_marker = cx.head.query.get("version-id-marker");

    let list_object_versions::Response { page: listing, owner } =
        list_object_versions::run(cx.node(), &cx.caller()?, request).await?;
    Ok(Reply::xml(XmlWriter::document("ListVersionsResult", |xml| {
        xml.text("Name", &cx.bucket());
        list_parameters.write(xml, "MaxKeys");
        xml.text("KeyMarker", &list_parameters.encode_key(key_marker));
        xml.text("VersionIdMarker", version_marker.unwrap_or_default());
        if let Some(next_marker) = &listing.next_marker {
            xml.text("NextKeyMarker", &list_parameters.encode_key(&next_marker.key));
            // Return the internal id even for the `null` version, so that the listing can continue at this position if
            // that version is deleted before the next page is requested.
            xml.optional_text(
                "NextVersionIdMarker",
                next_marker.version.map(|id| version_id::format(ClientVersionId::Id(id))).as_deref(),
            );
        }

        xml.value("IsTruncated", listing.next_marker.is_some());
        for entry in &listing.versions {
            xml.parent_element(if entry.object_head.is_some() { "Version" } else { "DeleteMarker" }, |xml| {
                write_version(xml, &list_parameters, entry);
                write_owner(xml, "Owner", &owner);
            });
        }

        list_parameters.write_common_prefixes(xml, &listing.common_prefixes);
    })))
}

fn write_version(xml: &mut XmlWriter, list_parameters: &ListParameters, entry: &ListedVersion) {
    xml.text("Key", &list_parameters.encode_key(&entry.key));
    xml.text("VersionId", &version_id::format(entry.version.client_version_id()));
    xml.value("IsLatest", entry.is_latest);
    xml.text("LastModified", &xml_date(entry.modified_at));

    let Some(object_head) = &entry.object_head else { return };
    write_etag(xml, &object_head.etag);
    write_checksum_algorithm_and_type(
        xml,
        object_head.checksum.as_ref().map(|checksum| (checksum.algorithm, checksum.kind)),
    );
    xml.value("Size", object_head.len);
    write_storage_class(xml, entry.storage_class);
}
