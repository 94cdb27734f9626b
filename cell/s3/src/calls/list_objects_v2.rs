//! Handles the S3 ListObjectsV2 call.

use super::{
    list_objects::{list, write_object},
    shared::{ListParameters, decode_continuation_token, encode_continuation_token},
};
use crate::{context::RequestContext, error::Error, reply::Reply, xml::XmlWriter};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let query = &cx.head.query;
    let list_parameters = ListParameters::from_query(query, "max-keys")?;
    let continuation_token = query.get("continuation-token");
    let start_after = query.get("start-after");
    let after = match continuation_token {
        // An empty token requests the first page.
        None | Some("") => start_after.map(str::to_owned),
        Some(token) => Some(decode_continuation_token(token)?),
    };

    let listing = list(cx, &list_parameters, after).await?;
    let owner =
        query.get("fetch-owner").is_some_and(|text| text.eq_ignore_ascii_case("true")).then_some(&listing.owner);
    Ok(Reply::xml(XmlWriter::document("ListBucketResult", |xml| {
        xml.text("Name", &cx.bucket());
        list_parameters.write(xml, "MaxKeys");
        xml.optional_text("ContinuationToken", continuation_token);
        xml.optional_text(
            "NextContinuationToken",
            listing.next_marker.as_deref().map(encode_continuation_token).as_deref(),
        );
        if let Some(start_after) = start_after {
            xml.text("StartAfter", &list_parameters.encode_key(start_after));
        }

        xml.value("KeyCount", listing.objects.len() + listing.common_prefixes.len());
        xml.value("IsTruncated", listing.next_marker.is_some());
        listing.objects.iter().for_each(|entry| write_object(xml, &list_parameters, entry, owner));
        list_parameters.write_common_prefixes(xml, &listing.common_prefixes);
    })))
}
