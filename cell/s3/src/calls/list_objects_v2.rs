//! ListObjectsV2

use super::{
    list_objects::{list, write_object},
    shared::{Page, token, untoken},
};
use crate::{answer::Answer, context::Context, error::Error, xml::Xml};

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let query = &cx.head.query;
    let page = Page::read(query, "max-keys")?;
    let token_sent = query.get("continuation-token");
    let start_after = query.get("start-after");
    let after = match token_sent {
        // An empty token is that of the first page.
        None | Some("") => start_after.map(str::to_owned),
        Some(token) => Some(untoken(token)?),
    };
    let listed = list(cx, &page, after).await?;
    let owner = query.get("fetch-owner").is_some_and(|text| text.eq_ignore_ascii_case("true")).then_some(&listed.owner);
    Ok(Answer::document(Xml::document("ListBucketResult", |xml| {
        xml.text("Name", &cx.bucket());
        page.write(xml, "MaxKeys");
        xml.maybe("ContinuationToken", token_sent);
        xml.maybe("NextContinuationToken", listed.next.as_deref().map(token).as_deref());
        if let Some(start_after) = start_after {
            xml.text("StartAfter", &page.name(start_after));
        }
        xml.value("KeyCount", listed.objects.len() + listed.prefixes.len());
        xml.value("IsTruncated", listed.next.is_some());
        listed.objects.iter().for_each(|entry| write_object(xml, &page, entry, owner));
        page.write_prefixes(xml, &listed.prefixes);
    })))
}
