//! Decides by access control lists. ACLs count only in buckets that have them switched on.
//!
//! The owner of a bucket owns all its objects and has full control, so an ACL has only the grants to others.

use super::{Caller, OpError, authorise::Resource};
use bulkhead_cell_index::{
    access::{BucketAccess, Grants, Ownership, Permission},
    history::Found,
    record::Bucket,
    restrictions::{ItemKind, is_paused_in},
    view::IndexView,
};
use bulkhead_replica::Reader;

/// The ACL that counts for an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Of {
    Bucket,
    Object,
}

/// The permission that allows an action; `None` if no ACL can allow it.
fn permission(action: &str) -> Option<(Of, Permission)> {
    Some(match action {
        "s3:GetObject" | "s3:GetObjectVersion" => (Of::Object, Permission::Read),
        "s3:GetObjectAcl" | "s3:GetObjectVersionAcl" => (Of::Object, Permission::ReadAcl),
        "s3:PutObjectAcl" | "s3:PutObjectVersionAcl" => (Of::Object, Permission::WriteAcl),
        "s3:ListBucket" | "s3:ListBucketVersions" | "s3:ListBucketMultipartUploads" => (Of::Bucket, Permission::Read),
        // New objects only: see [`super::bucket`]. Nobody but the owner can delete or replace an object by an ACL, since it owns all of them.
        "s3:PutObject" => (Of::Bucket, Permission::Write),
        "s3:GetBucketAcl" => (Of::Bucket, Permission::ReadAcl),
        "s3:PutBucketAcl" => (Of::Bucket, Permission::WriteAcl),
        _ => return None,
    })
}

/// Whether an ACL allows the caller an action.
///
/// # Errors
/// When the index cannot be read.
pub(super) fn allow<R: Reader>(
    view: &IndexView<R>,
    access: &BucketAccess,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    on: Resource<'_>,
) -> Result<bool, OpError> {
    if access.ownership == Ownership::Enforced {
        return Ok(false);
    }
    let Some((of, permission)) = permission(action) else { return Ok(false) };
    let grants = match (of, on.key) {
        (Of::Bucket, _) => access.grants.clone(),
        (Of::Object, Some(key)) => match view.version(bucket, key, on.version)?.and_then(Found::object) {
            Some(_) if is_paused_in(view.reader(), bucket.id, ItemKind::ObjectAcls)? => Grants::new(),
            Some(object) => object.marks.acl,
            // Callers who may list the bucket may learn that it has no such object.
            None if permission == Permission::Read => access.grants.clone(),
            None => Grants::new(),
        },
        (Of::Object, None) => return Ok(false),
    };
    let ignores_public = access.block.is_some_and(|block| block.acls);
    Ok(grants.iter().any(|grant| {
        let is_enough = grant.permission == permission || grant.permission == Permission::FullControl;
        is_enough && !(ignores_public && grant.to.is_public()) && grant.to.is(&caller.requester.identity)
    }))
}

/// Whether an ACL with these grants may be set in a bucket.
///
/// # Errors
/// [`OpError::AclsOff`], and [`OpError::AccessDenied`] if the bucket blocks public ones.
pub(super) fn check(access: &BucketAccess, grants: &Grants) -> Result<(), OpError> {
    if access.ownership == Ownership::Enforced {
        return Err(OpError::AclsOff);
    }
    if access.block.is_some_and(|block| block.new_acls) && grants.iter().any(|grant| grant.to.is_public()) {
        let why = "Public ACLs are blocked by the bucket's BlockPublicAcls setting.";
        return Err(OpError::AccessDenied(Some(why.into())));
    }
    Ok(())
}
