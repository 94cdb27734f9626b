//! Handles ListDeletedObjects, a Bulkhead extension of S3 that lists recently deleted objects. It takes the parameters
//! of ListObjectsV2.

use super::{
    list_objects::write_object_fields,
    shared::{ListParameters, decode_continuation_token, encode_continuation_token},
};
use crate::{context::RequestContext, error::Error, reply::Reply, xml::XmlWriter};
use bulkhead_cell_index::date::xml_date_with_millis;
use bulkhead_cell_ops::{list_deleted_objects, list_objects::Request};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let list_parameters = ListParameters::from_query(&cx.head.query, "max-keys")?;
    let request = Request {
        bucket: cx.bucket(),
        prefix: list_parameters.prefix.clone(),
        delimiter: list_parameters.delimiter.clone(),
        start_after: cx
            .head
            .query
            .get("continuation-token")
            .filter(|token| !token.is_empty())
            .map(decode_continuation_token)
            .transpose()?,
        entries_max: list_parameters.max_entries,
    };

    let listing = list_deleted_objects::run(cx.node(), &cx.caller()?, request).await?;
    Ok(Reply::xml(XmlWriter::document("ListDeletedObjectsResult", |xml| {
        xml.text("Name", &cx.bucket());
        list_parameters.write(xml, "MaxKeys");
        if let Some(readable_period) = listing.readable_period {
            xml.parent_element("Window", |xml| {
                xml.value("Days", readable_period.days);
                xml.text("Earliest", &xml_date_with_millis(readable_period.earliest));
                xml.text("Latest", &xml_date_with_millis(readable_period.latest));
            });
        }

        xml.value("IsTruncated", listing.next_marker.is_some());
        xml.optional_text(
            "NextContinuationToken",
            listing.next_marker.as_deref().map(encode_continuation_token).as_deref(),
        );
        for entry in &listing.objects {
            xml.parent_element("Contents", |xml| {
                xml.text("Key", &list_parameters.encode_key(&entry.object.key));
                write_object_fields(xml, &entry.object);
                xml.text("DeletedAt", &xml_date_with_millis(entry.deleted_at));
                xml.text("ReadableAt", &xml_date_with_millis(entry.last_readable_at));
                xml.text("Alias", &entry.point_in_time_alias);
            });
        }

        list_parameters.write_common_prefixes(xml, &listing.common_prefixes);
    })))
}
