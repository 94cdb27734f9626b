//! The ownership controls of a bucket, which determine who owns its objects and whether ACLs apply.

use super::{
    acl::{self, ownership_name},
    shared::{bucket_settings, change_bucket, with_no_content_status},
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{access::ObjectOwnership, command::BucketChange};
use bulkhead_s3::Call;

/// GetBucketOwnershipControls.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let access = bucket_settings(cx, Call::GetBucketOwnershipControls).await?.access;
    if !access.has_ownership_controls {
        return Err(Code::OwnershipControlsNotFoundError.into());
    }
    Ok(Reply::xml(XmlWriter::document("OwnershipControls", |xml| {
        xml.parent_element("Rule", |xml| xml.text("ObjectOwnership", ownership_name(access.ownership)));
    })))
}

/// PutBucketOwnershipControls: enables or disables ACLs. With either setting, the bucket's owner owns all its objects.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let controls = Element::parse(&cx.buffered_body, "OwnershipControls")?;
    controls.reject_unknown_children(&["Rule"])?;
    let rule = controls.children_named("Rule").next().ok_or_else(|| malformed_xml("Rule is missing"))?;
    let name = rule.child_text("ObjectOwnership")?.ok_or_else(|| malformed_xml("a Rule needs an ObjectOwnership"))?;
    let ownership = acl::parse_ownership(name)?;

    if ownership == ObjectOwnership::BucketOwnerEnforced {
        let access = bucket_settings(cx, Call::PutBucketOwnershipControls).await?.access;
        // Disabling ACLs would revoke the access that the bucket's ACL grants to others.
        if access.ownership != ObjectOwnership::BucketOwnerEnforced && !access.acl_grants.is_empty() {
            let code = Code::InvalidBucketAclWithObjectOwnership;
            let message = format!("{}. Make the bucket's ACL private first, with PutBucketAcl.", code.message());
            return Err(Error::new(code, message));
        }
    }

    change_bucket(cx, Call::PutBucketOwnershipControls, BucketChange::Ownership(ownership)).await
}

/// DeleteBucketOwnershipControls. The bucket's owner continues to own all objects.
pub async fn delete(cx: &mut RequestContext) -> Result<Reply, Error> {
    with_no_content_status(
        change_bucket(cx, Call::DeleteBucketOwnershipControls, BucketChange::OwnershipControls(false)).await,
    )
}
