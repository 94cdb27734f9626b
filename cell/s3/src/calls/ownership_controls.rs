//! The ownership controls of a bucket, which determine who owns its objects and whether ACLs apply.

use super::{
    acl::{self, ownership_name},
    shared::{bucket_settings, change_bucket, no_content},
};
use crate::{
    context::Context,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{access::Ownership, command::BucketChange};
use bulkhead_s3::Call;

/// GetBucketOwnershipControls.
pub async fn get(cx: &mut Context) -> Result<Reply, Error> {
    let access = bucket_settings(cx, Call::GetBucketOwnershipControls).await?.access;
    if !access.has_ownership_controls {
        return Err(Code::OwnershipControlsNotFoundError.into());
    }
    Ok(Reply::document(Xml::document("OwnershipControls", |xml| {
        xml.group("Rule", |xml| xml.text("ObjectOwnership", ownership_name(access.ownership)));
    })))
}

/// PutBucketOwnershipControls: switches ACLs on or off. The bucket's owner owns all its objects in any case.
pub async fn put(cx: &mut Context) -> Result<Reply, Error> {
    let controls = Element::parse(&cx.document, "OwnershipControls")?;
    controls.allow_only(&["Rule"])?;
    let rule = controls.children_named("Rule").next().ok_or_else(|| malformed("Rule is missing"))?;
    let name = rule.get("ObjectOwnership")?.ok_or_else(|| malformed("a Rule needs an ObjectOwnership"))?;
    let ownership = acl::parse_ownership(name)?;

    if ownership == Ownership::Enforced {
        let access = bucket_settings(cx, Call::PutBucketOwnershipControls).await?.access;
        // Disabling ACLs would revoke the access that the bucket's ACL grants to others.
        if access.ownership != Ownership::Enforced && !access.grants.is_empty() {
            let code = Code::InvalidBucketAclWithObjectOwnership;
            let message = format!("{}. Make the bucket's ACL private first, with PutBucketAcl.", code.message());
            return Err(Error::new(code, message));
        }
    }

    let change = match ownership {
        // Use `OwnershipControls` instead of the newer `Ownership` variant, because nodes that run older builds can
        // decode it.
        Ownership::Enforced => BucketChange::OwnershipControls(true),
        ownership @ Ownership::Preferred => BucketChange::Ownership(ownership),
    };

    change_bucket(cx, Call::PutBucketOwnershipControls, change).await
}

/// DeleteBucketOwnershipControls. The bucket's owner continues to own all objects.
pub async fn delete(cx: &mut Context) -> Result<Reply, Error> {
    no_content(change_bucket(cx, Call::DeleteBucketOwnershipControls, BucketChange::OwnershipControls(false)).await)
}
