//! ListDeletedObjects, an extension of S3 with the parameters of ListObjectsV2.

use super::{
    list_objects::write_facts,
    shared::{Page, token, untoken},
};
use crate::{answer::Answer, context::Context, error::Error, xml::Xml};
use bulkhead_cell_index::date::exact_date;
use bulkhead_cell_ops::{list_deleted_objects, list_objects::Request};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let page = Page::read(&cx.head.query, "max-keys")?;
    let request = Request {
        bucket: cx.bucket(),
        prefix: page.prefix.clone(),
        delimiter: page.delimiter.clone(),
        after: cx.head.query.get("continuation-token").filter(|token| !token.is_empty()).map(untoken).transpose()?,
        max: page.max,
    };
    let listed = list_deleted_objects::run(cx.cell(), &cx.caller()?, request).await?;
    Ok(Answer::document(Xml::document("ListDeletedObjectsResult", |xml| {
        xml.text("Name", &cx.bucket());
        page.write(xml, "MaxKeys");
        if let Some(window) = listed.window {
            xml.group("Window", |xml| {
                xml.value("Days", window.days);
                xml.text("Earliest", &exact_date(window.earliest));
                xml.text("Latest", &exact_date(window.latest));
            });
        }
        xml.value("IsTruncated", listed.next.is_some());
        xml.maybe("NextContinuationToken", listed.next.as_deref().map(token).as_deref());
        for entry in &listed.objects {
            xml.group("Contents", |xml| {
                xml.text("Key", &page.name(&entry.object.key));
                write_facts(xml, &entry.object);
                xml.text("DeletedAt", &exact_date(entry.deleted));
                xml.text("ReadableAt", &exact_date(entry.readable));
                xml.text("Alias", &entry.alias);
            });
        }
        page.write_prefixes(xml, &listed.prefixes);
    })))
}
