//! Handles ListDeletedObjects, a Bulkhead extension of S3 that lists recently deleted objects. It takes the parameters
//! of ListObjectsV2.

use super::{
    list_objects::write_object_fields,
    shared::{ListParameters, decode_token, encode_token},
};
use crate::{context::Context, error::Error, reply::Reply, xml::Xml};
use bulkhead_cell_index::date::exact_date;
use bulkhead_cell_ops::{list_deleted_objects, list_objects::Request};

pub async fn handle(cx: &mut Context) -> Result<Reply, Error> {
    let list_parameters = ListParameters::read(&cx.head.query, "max-keys")?;
    let request = Request {
        bucket: cx.bucket(),
        prefix: list_parameters.prefix.clone(),
        delimiter: list_parameters.delimiter.clone(),
        after: cx
            .head
            .query
            .get("continuation-token")
            .filter(|token| !token.is_empty())
            .map(decode_token)
            .transpose()?,
        max: list_parameters.max_entries,
    };

    let listing = list_deleted_objects::run(cx.cell(), &cx.caller()?, request).await?;
    Ok(Reply::document(Xml::document("ListDeletedObjectsResult", |xml| {
        xml.text("Name", &cx.bucket());
        list_parameters.write(xml, "MaxKeys");
        if let Some(window) = listing.window {
            xml.group("Window", |xml| {
                xml.value("Days", window.days);
                xml.text("Earliest", &exact_date(window.earliest));
                xml.text("Latest", &exact_date(window.latest));
            });
        }

        xml.value("IsTruncated", listing.next.is_some());
        xml.optional_text("NextContinuationToken", listing.next.as_deref().map(encode_token).as_deref());
        for entry in &listing.objects {
            xml.group("Contents", |xml| {
                xml.text("Key", &list_parameters.encode(&entry.object.key));
                write_object_fields(xml, &entry.object);
                xml.text("DeletedAt", &exact_date(entry.deleted_at));
                xml.text("ReadableAt", &exact_date(entry.readable_at));
                xml.text("Alias", &entry.alias);
            });
        }

        list_parameters.write_prefixes(xml, &listing.prefixes);
    })))
}
