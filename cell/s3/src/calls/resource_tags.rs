//! ListTagsForResource of the S3 Control API, with which Terraform reads a bucket's tags.
//!
//! The path of its calls is `/v20180820/tags/<ARN>`, which looks like the address of an object, and the host may begin with the account's id.

use super::tags::{self, Tagged};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{command::BucketChange, version::Tags};
use bulkhead_cell_ops::{bucket_settings, change_bucket};
use bulkhead_s3::Call;
use http::StatusCode;
use percent_encoding::percent_decode_str;

const NAMESPACE: &str = "http://awss3control.amazonaws.com/doc/2018-08-20/";

/// ListTagsForResource.
pub async fn list(cx: &mut Context) -> Result<Answer, Error> {
    let bucket = tagged(cx)?;
    let settings = bucket_settings::run(cx.cell(), &cx.caller()?, Call::ListTagsForResource, &bucket).await?;
    let document = Xml::in_namespace("ListTagsForResourceResult", Some(NAMESPACE), |xml| {
        xml.group("Tags", |xml| tags::write(xml, &settings.tags));
    });
    Ok(Answer::document(document))
}

/// The bucket in the ARN of the path.
pub fn tagged(cx: &Context) -> Result<String, Error> {
    let message = "S3 Control is supported only for bucket tags.";
    bucket_of(cx.head.uri.path()).ok_or_else(|| Error::new(Code::NotImplemented, message))
}

fn bucket_of(path: &str) -> Option<String> {
    let resource = percent_decode_str(path.strip_prefix("/v20180820/tags/")?).decode_utf8().ok()?;
    resource.strip_prefix("arn:aws:s3:::").map(str::to_owned)
}

/// TagResource of the S3 Control API: adds tags to a bucket, and replaces those of the same key.
pub async fn put(cx: &mut Context) -> Result<Answer, Error> {
    let request = Element::parse(&cx.document, "TagResourceRequest")?;
    let list = request.all("Tags").next().ok_or_else(|| malformed("TagResourceRequest needs Tags"))?;
    let put = tags::check(list.all("Tag").map(tags::tag).collect::<Result<Tags, _>>()?, Tagged::Bucket)?;
    merge(cx, Call::TagResource, BucketChange::MergeTags { put, remove: Vec::new() }).await
}

/// Changes the tags of the bucket in the path.
pub async fn merge(cx: &Context, call: Call, change: BucketChange) -> Result<Answer, Error> {
    let asked = change_bucket::Request { call, bucket: tagged(cx)?, change };
    change_bucket::run(cx.cell(), &cx.caller()?, asked).await?;
    Ok(Answer::empty(StatusCode::NO_CONTENT))
}

/// UntagResource of the S3 Control API: removes tags of a bucket by their keys.
pub async fn remove(cx: &mut Context) -> Result<Answer, Error> {
    let named = cx.head.query.iter().filter(|(name, _)| *name == "tagKeys").map(|(_, key)| key.to_owned());
    let change = BucketChange::MergeTags { put: Vec::new(), remove: named.collect() };
    merge(cx, Call::UntagResource, change).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_buckets_have_tags_here() {
        assert_eq!(bucket_of("/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Aphotos").as_deref(), Some("photos"));
        assert_eq!(bucket_of("/v20180820/tags/arn:aws:s3:us-east-1:1:accesspoint/a"), None);
        assert_eq!(bucket_of("/photos/tags/arn:aws:s3:::photos"), None);
    }
}
