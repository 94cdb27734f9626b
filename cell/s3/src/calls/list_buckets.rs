//! ListBuckets

use super::shared::{DEFAULT_REGION, token, untoken, write_owner};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::Xml,
};
use bulkhead_cell_index::date::document_date;
use bulkhead_cell_ops::list_buckets;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let query = &cx.head.query;
    let max = match query.get("max-buckets") {
        None => None,
        Some(text) => Some(text.parse().ok().filter(|max| (1..=10_000).contains(max)).ok_or_else(|| {
            Error::new(Code::InvalidArgument, "Argument max-buckets must be an integer between 1 and 10000")
        })?),
    };
    let region = query.get("bucket-region");
    let prefix = query.get("prefix");
    let after = query.get("continuation-token").filter(|token| !token.is_empty()).map(untoken).transpose()?;
    let asked = list_buckets::Request { prefix: prefix.map(str::to_owned), after, max };
    let listed = list_buckets::run(cx.cell(), &cx.caller()?, asked).await?;
    Ok(Answer::document(Xml::document("ListAllMyBucketsResult", |xml| {
        write_owner(xml, "Owner", &listed.owner);
        xml.group("Buckets", |xml| {
            for bucket in &listed.buckets {
                let own = bucket.location.as_deref().unwrap_or(DEFAULT_REGION);
                if region.is_some_and(|region| region != own) {
                    continue;
                }
                xml.group("Bucket", |xml| {
                    xml.text("Name", &bucket.name);
                    xml.text("CreationDate", &document_date(bucket.created));
                    // Only for clients that page or filter, as in S3.
                    xml.maybe("BucketRegion", (max.is_some() || region.is_some()).then_some(own));
                });
            }
        });
        xml.maybe("ContinuationToken", listed.next.as_deref().map(token).as_deref());
        xml.maybe("Prefix", prefix);
    })))
}
