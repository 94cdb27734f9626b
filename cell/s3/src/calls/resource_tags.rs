//! ListTagsForResource, TagResource and UntagResource of the S3 Control API. Terraform uses this API to read a bucket's
//! tags.
//!
//! The path of these calls is `/v20180820/tags/<ARN>`, which looks like the address of an object. The host name may
//! begin with the account id.

use super::tags::{self, TagTarget};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{command::BucketChange, version::Tags};
use bulkhead_cell_ops::{bucket_settings, change_bucket};
use bulkhead_s3::Call;
use http::StatusCode;
use percent_encoding::percent_decode_str;

const NAMESPACE: &str = "http://awss3control.amazonaws.com/doc/2018-08-20/";

/// ListTagsForResource.
pub async fn list(cx: &mut RequestContext) -> Result<Reply, Error> {
    let bucket = bucket_from_arn(cx)?;
    let settings = bucket_settings::run(cx.node(), &cx.caller()?, Call::ListTagsForResource, &bucket).await?;
    let document = XmlWriter::document_in_namespace("ListTagsForResourceResult", Some(NAMESPACE), |xml| {
        xml.parent_element("Tags", |xml| tags::write(xml, &settings.tags));
    });
    Ok(Reply::xml(document))
}

/// Returns the bucket named by the ARN in the request path.
pub fn bucket_from_arn(cx: &RequestContext) -> Result<String, Error> {
    let message = "S3 Control is supported only for bucket tags.";
    parse_bucket_path(cx.head.uri.path()).ok_or_else(|| Error::new(Code::NotImplemented, message))
}

fn parse_bucket_path(path: &str) -> Option<String> {
    let resource = percent_decode_str(path.strip_prefix("/v20180820/tags/")?).decode_utf8().ok()?;
    resource.strip_prefix("arn:aws:s3:::").map(str::to_owned)
}

/// TagResource of the S3 Control API: adds tags to a bucket, replacing existing tags with the same keys.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let request = Element::parse(&cx.buffered_body, "TagResourceRequest")?;
    let tags_element =
        request.children_named("Tags").next().ok_or_else(|| malformed_xml("TagResourceRequest needs Tags"))?;
    let new_tags = tags::validate(
        tags_element.children_named("Tag").map(tags::parse_tag).collect::<Result<Tags, _>>()?,
        TagTarget::Bucket,
    )?;
    change_tags(cx, Call::TagResource, BucketChange::MergeTags { put: new_tags, remove: Vec::new() }).await
}

/// Changes the tags of the bucket whose ARN is in the request path.
pub async fn change_tags(cx: &RequestContext, call: Call, change: BucketChange) -> Result<Reply, Error> {
    let request = change_bucket::Request { call, bucket: bucket_from_arn(cx)?, change };
    change_bucket::run(cx.node(), &cx.caller()?, request).await?;
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

/// UntagResource of the S3 Control API: removes tags of a bucket by their keys.
pub async fn remove(cx: &mut RequestContext) -> Result<Reply, Error> {
    let tag_keys = cx.head.query.iter().filter(|(name, _)| *name == "tagKeys").map(|(_, key)| key.to_owned());
    let change = BucketChange::MergeTags { put: Vec::new(), remove: tag_keys.collect() };
    change_tags(cx, Call::UntagResource, change).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bucket_arns_are_accepted() {
        assert_eq!(parse_bucket_path("/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Aphotos").as_deref(), Some("photos"));
        assert_eq!(parse_bucket_path("/v20180820/tags/arn:aws:s3:us-east-1:1:accesspoint/a"), None);
        assert_eq!(parse_bucket_path("/photos/tags/arn:aws:s3:::photos"), None);
    }
}
