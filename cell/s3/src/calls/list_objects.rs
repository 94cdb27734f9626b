//! Handles the S3 ListObjects call. Also contains the code that it shares with ListObjectsV2 and ListObjectVersions.

use super::shared::{ListParameters, write_checksum_algorithm_and_type, write_etag, write_owner};
use crate::{context::RequestContext, error::Error, reply::Reply, xml::XmlWriter};
use bulkhead_cell_index::{date::xml_date, storage_class::StorageClass};
use bulkhead_cell_ops::{Owner, change_object::REPORTED_RESTORE_EXPIRY, list_objects};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let list_parameters = ListParameters::from_query(&cx.head.query, "max-keys")?;
    let marker = cx.head.query.get("marker").unwrap_or_default();
    let listing = list(cx, &list_parameters, Some(marker.to_owned())).await?;
    Ok(Reply::xml(XmlWriter::document("ListBucketResult", |xml| {
        xml.text("Name", &cx.bucket());
        list_parameters.write(xml, "MaxKeys");
        xml.text("Marker", &list_parameters.encode_key(marker));

        // Without a delimiter S3 sends no NextMarker: clients use the last key.
        if let Some(next_marker) = listing.next_marker.as_deref().filter(|_| list_parameters.delimiter.is_some()) {
            xml.text("NextMarker", &list_parameters.encode_key(next_marker));
        }

        xml.value("IsTruncated", listing.next_marker.is_some());
        listing.objects.iter().for_each(|entry| write_object(xml, &list_parameters, entry, Some(&listing.owner)));
        list_parameters.write_common_prefixes(xml, &listing.common_prefixes);
    })))
}

/// Lists one page of the keys that sort after `after`. With `max-keys=0`, the listing is never reported as truncated.
pub async fn list(
    cx: &RequestContext,
    list_parameters: &ListParameters,
    after: Option<String>,
) -> Result<list_objects::Response, Error> {
    let ListParameters { max_entries, prefix, delimiter, .. } = list_parameters;
    let request = list_objects::Request {
        bucket: cx.bucket(),
        prefix: prefix.clone(),
        delimiter: delimiter.clone(),
        start_after: after.filter(|key| !key.is_empty()),
        entries_max: *max_entries,
    };

    let listing = list_objects::run(cx.node(), &cx.caller()?, request).await?;
    Ok(list_objects::Response { next_marker: listing.next_marker.filter(|_| *max_entries > 0), ..listing })
}

pub fn write_object(
    xml: &mut XmlWriter,
    list_parameters: &ListParameters,
    entry: &list_objects::Entry,
    owner: Option<&Owner>,
) {
    xml.parent_element("Contents", |xml| {
        xml.text("Key", &list_parameters.encode_key(&entry.key));
        write_object_fields(xml, entry);
        if let Some(owner) = owner {
            write_owner(xml, "Owner", owner);
        }
    });
}

/// Writes a listed object's fields except its key and owner.
pub fn write_object_fields(xml: &mut XmlWriter, entry: &list_objects::Entry) {
    xml.text("LastModified", &xml_date(entry.modified_at));
    write_etag(xml, &entry.etag);
    write_checksum_algorithm_and_type(xml, entry.checksum);
    xml.value("Size", entry.len);
    write_storage_class(xml, entry.storage_class);
}

pub fn write_storage_class(xml: &mut XmlWriter, class: StorageClass) {
    xml.text("StorageClass", class.name());
    if class.is_archival() {
        xml.parent_element("RestoreStatus", |xml| {
            xml.value("IsRestoreInProgress", false);
            xml.text("RestoreExpiryDate", &xml_date(REPORTED_RESTORE_EXPIRY));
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
    fn listed_object_xml_matches_s3() {
        let owner =
            Owner { account: AccountId::new(AccountId::FIRST).expect("in range"), display_name: "me".to_owned() };
        let entry = list_objects::Entry {
            key: "a&b".to_owned(),
            len: 5,
            etag: Etag { md5: [0xab; 16], part_count: None },
            modified_at: Timestamp(784_111_777_123),
            checksum: None,
            storage_class: StorageClass::Standard,
        };

        let list_parameters = ListParameters::from_query(&Query::default(), "max-keys").expect("valid");
        let xml =
            XmlWriter::document("ListBucketResult", |xml| write_object(xml, &list_parameters, &entry, Some(&owner)));
        for expected_fragment in [
            "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Contents>",
            "<Key>a&amp;b</Key>",
            "<LastModified>1994-11-06T08:49:37.000Z</LastModified>",
            "<ETag>\"abababababababababababababababab\"</ETag>",
            "<Size>5</Size>",
            "<StorageClass>STANDARD</StorageClass>",
            "<DisplayName>me</DisplayName>",
        ] {
            assert!(xml.contains(expected_fragment), "{expected_fragment} is not in {xml}");
        }
    }
}
