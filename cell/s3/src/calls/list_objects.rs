//! ListObjects, and what it shares with ListObjectsV2 and ListObjectVersions.

use super::shared::{Page, write_etag, write_method, write_owner};
use crate::{answer::Answer, context::Context, error::Error, headers::RESTORED_UNTIL, xml::Xml};
use bulkhead_cell_index::{date::document_date, storage_class::StorageClass};
use bulkhead_cell_ops::{Owner, list_objects};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let page = Page::read(&cx.head.query, "max-keys")?;
    let marker = cx.head.query.get("marker").unwrap_or_default();
    let listed = list(cx, &page, Some(marker.to_owned())).await?;
    Ok(Answer::document(Xml::document("ListBucketResult", |xml| {
        xml.text("Name", &cx.bucket());
        page.write(xml, "MaxKeys");
        xml.text("Marker", &page.name(marker));
        // Without a delimiter S3 sends no NextMarker: clients use the last key.
        if let Some(next) = listed.next.as_deref().filter(|_| page.delimiter.is_some()) {
            xml.text("NextMarker", &page.name(next));
        }
        xml.value("IsTruncated", listed.next.is_some());
        listed.objects.iter().for_each(|entry| write_object(xml, &page, entry, Some(&listed.owner)));
        page.write_prefixes(xml, &listed.prefixes);
    })))
}

/// The page that follows `after`. With `max-keys=0` it counts as the last one.
pub async fn list(cx: &Context, page: &Page, after: Option<String>) -> Result<list_objects::Response, Error> {
    let Page { max, prefix, delimiter, .. } = page;
    let asked = list_objects::Request {
        bucket: cx.bucket(),
        prefix: prefix.clone(),
        delimiter: delimiter.clone(),
        after: after.filter(|key| !key.is_empty()),
        max: *max,
    };
    let listed = list_objects::run(cx.cell(), &cx.caller()?, asked).await?;
    Ok(list_objects::Response { next: listed.next.filter(|_| *max > 0), ..listed })
}

pub fn write_object(xml: &mut Xml, page: &Page, entry: &list_objects::Entry, owner: Option<&Owner>) {
    xml.group("Contents", |xml| {
        xml.text("Key", &page.name(&entry.key));
        write_facts(xml, entry);
        if let Some(owner) = owner {
            write_owner(xml, "Owner", owner);
        }
    });
}

/// Writes a listed object's fields except its key and owner.
pub fn write_facts(xml: &mut Xml, entry: &list_objects::Entry) {
    xml.text("LastModified", &document_date(entry.modified));
    write_etag(xml, &entry.etag);
    write_method(xml, entry.checksum);
    xml.value("Size", entry.len);
    write_class(xml, entry.class);
}

pub fn write_class(xml: &mut Xml, class: StorageClass) {
    xml.text("StorageClass", class.name());
    if class.is_archival() {
        xml.group("RestoreStatus", |xml| {
            xml.value("IsRestoreInProgress", false);
            xml.text("RestoreExpiryDate", &document_date(RESTORED_UNTIL));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::record::Etag;
    use bulkhead_model::{AccountId, Timestamp};
    use bulkhead_s3::Query;

    #[test]
    fn a_listed_object_is_written_as_s3_writes_it() {
        let owner =
            Owner { account: AccountId::new(AccountId::FIRST).expect("in range"), display_name: "me".to_owned() };
        let entry = list_objects::Entry {
            key: "a&b".to_owned(),
            len: 5,
            etag: Etag { md5: [0xab; 16], parts: None },
            modified: Timestamp(784_111_777_123),
            checksum: None,
            class: StorageClass::Standard,
        };
        let page = Page::read(&Query::default(), "max-keys").expect("valid");
        let xml = Xml::document("ListBucketResult", |xml| write_object(xml, &page, &entry, Some(&owner)));
        for part in [
            "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Contents>",
            "<Key>a&amp;b</Key>",
            "<LastModified>1994-11-06T08:49:37.000Z</LastModified>",
            "<ETag>\"abababababababababababababababab\"</ETag>",
            "<Size>5</Size>",
            "<StorageClass>STANDARD</StorageClass>",
            "<DisplayName>me</DisplayName>",
        ] {
            assert!(xml.contains(part), "{part} is not in {xml}");
        }
    }
}
