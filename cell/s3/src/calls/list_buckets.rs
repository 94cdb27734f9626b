//! Handles the S3 ListBuckets call.

use super::shared::{DEFAULT_REGION, decode_continuation_token, encode_continuation_token, write_owner};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_index::date::xml_date;
use bulkhead_cell_ops::list_buckets;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let query = &cx.head.query;
    let max_buckets = match query.get("max-buckets") {
        None => None,
        Some(text) => Some(text.parse().ok().filter(|max| (1..=10_000).contains(max)).ok_or_else(|| {
            Error::new(Code::InvalidArgument, "Argument max-buckets must be an integer between 1 and 10000")
        })?),
    };

    let region = query.get("bucket-region");
    let prefix = query.get("prefix");
    let start_after =
        query.get("continuation-token").filter(|token| !token.is_empty()).map(decode_continuation_token).transpose()?;
    let request = list_buckets::Request { prefix: prefix.map(str::to_owned), start_after, entries_max: max_buckets };
    let listing = list_buckets::run(cx.node(), &cx.caller()?, request).await?;

    Ok(Reply::xml(XmlWriter::document("ListAllMyBucketsResult", |xml| {
        write_owner(xml, "Owner", &listing.owner);
        xml.parent_element("Buckets", |xml| {
            for bucket in &listing.buckets {
                let bucket_region = bucket.location.as_deref().unwrap_or(DEFAULT_REGION);
                if region.is_some_and(|region| region != bucket_region) {
                    continue;
                }

                xml.parent_element("Bucket", |xml| {
                    xml.text("Name", &bucket.name);
                    xml.text("CreationDate", &xml_date(bucket.created_at));
                    // As in S3, the region is returned only to clients that paginate or filter by region.
                    xml.optional_text(
                        "BucketRegion",
                        (max_buckets.is_some() || region.is_some()).then_some(bucket_region),
                    );
                });
            }
        });

        xml.optional_text(
            "ContinuationToken",
            listing.next_marker.as_deref().map(encode_continuation_token).as_deref(),
        );
        xml.optional_text("Prefix", prefix);
    })))
}
