//! Who owns the objects of a bucket, and whether ACLs count.

use super::{
    acl::{self, ownership_name},
    shared::{bucket_settings, change_bucket, no_content},
};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{access::Ownership, command::BucketChange};
use bulkhead_s3::Call;

/// GetBucketOwnershipControls.
pub async fn get(cx: &mut Context) -> Result<Answer, Error> {
    let access = bucket_settings(cx, Call::GetBucketOwnershipControls).await?.access;
    if !access.has_ownership_controls {
        return Err(Code::OwnershipControlsNotFoundError.into());
    }
    Ok(Answer::document(Xml::document("OwnershipControls", |xml| {
        xml.group("Rule", |xml| xml.text("ObjectOwnership", ownership_name(access.ownership)));
    })))
}

/// PutBucketOwnershipControls: switches ACLs on or off. The bucket's owner owns all its objects in any case.
pub async fn put(cx: &mut Context) -> Result<Answer, Error> {
    let controls = Element::parse(&cx.document, "OwnershipControls")?;
    controls.has_only(&["Rule"])?;
    let rule = controls.all("Rule").next().ok_or_else(|| malformed("Rule is missing"))?;
    let name = rule.get("ObjectOwnership")?.ok_or_else(|| malformed("a Rule needs an ObjectOwnership"))?;
    let ownership = acl::ownership(name)?;
    if ownership == Ownership::Enforced {
        let access = bucket_settings(cx, Call::PutBucketOwnershipControls).await?.access;
        // Others would lose the access that the ACL grants them.
        if access.ownership != Ownership::Enforced && !access.grants.is_empty() {
            let code = Code::InvalidBucketAclWithObjectOwnership;
            let message = format!("{}. Make the bucket's ACL private first, with PutBucketAcl.", code.message());
            return Err(Error::new(code, message));
        }
    }
    let change = match ownership {
        // Nodes of older builds can read this.
        Ownership::Enforced => BucketChange::OwnershipControls(true),
        ownership @ Ownership::Preferred => BucketChange::Ownership(ownership),
    };
    change_bucket(cx, Call::PutBucketOwnershipControls, change).await
}

/// DeleteBucketOwnershipControls: the owner goes on owning all objects.
pub async fn delete(cx: &mut Context) -> Result<Answer, Error> {
    no_content(change_bucket(cx, Call::DeleteBucketOwnershipControls, BucketChange::OwnershipControls(false)).await)
}
