//! ListObjectVersions

use super::{
    list_objects::write_class,
    shared::{Page, version, write_etag, write_method, write_owner},
};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::Xml,
};
use bulkhead_cell_index::{date::document_date, list::ListedVersion, version::VersionName};
use bulkhead_cell_ops::{list_object_versions, version_id};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let query = &cx.head.query;
    let page = Page::read(query, "max-keys")?;
    let key_marker = query.get("key-marker").unwrap_or_default();
    let version_marker = query.get("version-id-marker");
    if version_marker.is_some_and(|marker| !marker.is_empty()) && key_marker.is_empty() {
        let message = "A version-id marker cannot be specified without a key marker.";
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let asked = list_object_versions::Request {
        bucket: cx.bucket(),
        prefix: page.prefix.clone(),
        delimiter: page.delimiter.clone(),
        key_marker: Some(key_marker.to_owned()).filter(|marker| !marker.is_empty()),
        version_marker: version(version_marker.filter(|marker| !marker.is_empty()))?,
        max: page.max,
    };
    let list_object_versions::Response { page: listed, owner } =
        list_object_versions::run(cx.cell(), &cx.caller()?, asked).await?;
    Ok(Answer::document(Xml::document("ListVersionsResult", |xml| {
        xml.text("Name", &cx.bucket());
        page.write(xml, "MaxKeys");
        xml.text("KeyMarker", &page.name(key_marker));
        xml.text("VersionIdMarker", version_marker.unwrap_or_default());
        if let Some(next) = &listed.next {
            xml.text("NextKeyMarker", &page.name(&next.key));
            // By its id even if it is the `null` version, which may be gone when the next page is asked for.
            xml.maybe("NextVersionIdMarker", next.version.map(|id| version_id::show(VersionName::Id(id))).as_deref());
        }
        xml.value("IsTruncated", listed.next.is_some());
        for listed in &listed.versions {
            xml.group(if listed.head.is_some() { "Version" } else { "DeleteMarker" }, |xml| {
                write_version(xml, &page, listed);
                write_owner(xml, "Owner", &owner);
            });
        }
        page.write_prefixes(xml, &listed.common_prefixes);
    })))
}

fn write_version(xml: &mut Xml, page: &Page, listed: &ListedVersion) {
    xml.text("Key", &page.name(&listed.key));
    xml.text("VersionId", &version_id::show(listed.version.name()));
    xml.value("IsLatest", listed.is_latest);
    let Some(head) = &listed.head else {
        return xml.text("LastModified", &document_date(listed.version.id.written()));
    };
    xml.text("LastModified", &document_date(head.modified));
    write_etag(xml, &head.etag);
    write_method(xml, head.checksum.as_ref().map(|checksum| (checksum.algorithm, checksum.kind)));
    xml.value("Size", head.len);
    write_class(xml, listed.class);
}
