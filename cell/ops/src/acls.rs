//! Evaluates access control lists. ACLs apply only in buckets that have them enabled.
//!
//! The owner of a bucket owns all its objects and has full control, so an ACL contains only the grants to others.

use super::{Caller, OpError, authorise::Resource};
use bulkhead_cell_index::{
    access::{BucketAccess, Grants, ObjectOwnership, Permission},
    record::Bucket,
    restrictions::{ConfigItemKind, is_bucket_config_paused},
    version_lookup::StoredVersion,
    view::IndexView,
};
use bulkhead_raft_store::StateReader;

/// Which ACL applies to an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AclScope {
    Bucket,
    Object,
}

/// The permission that allows an action; `None` if no ACL can allow it.
fn required_permission(action: &str) -> Option<(AclScope, Permission)> {
    Some(match action {
        "s3:GetObject" | "s3:GetObjectVersion" => (AclScope::Object, Permission::Read),
        "s3:GetObjectAcl" | "s3:GetObjectVersionAcl" => (AclScope::Object, Permission::ReadAcl),
        "s3:PutObjectAcl" | "s3:PutObjectVersionAcl" => (AclScope::Object, Permission::WriteAcl),
        "s3:ListBucket" | "s3:ListBucketVersions" | "s3:ListBucketMultipartUploads" => {
            (AclScope::Bucket, Permission::Read)
        }
        // This allows only the creation of new objects: see [`super::bucket`]. The bucket owner owns all objects, so an
        // ACL never lets another account delete or replace one.
        "s3:PutObject" => (AclScope::Bucket, Permission::Write),
        "s3:GetBucketAcl" => (AclScope::Bucket, Permission::ReadAcl),
        "s3:PutBucketAcl" => (AclScope::Bucket, Permission::WriteAcl),
        _ => return None,
    })
}

/// Whether an ACL allows the caller to perform an action.
///
/// # Errors
/// Fails if the index cannot be read.
pub(super) fn allows<R: StateReader>(
    view: &IndexView<R>,
    access: &BucketAccess,
    caller: &Caller,
    action: &str,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<bool, OpError> {
    if access.ownership == ObjectOwnership::BucketOwnerEnforced {
        return Ok(false);
    }

    let Some((scope, permission)) = required_permission(action) else { return Ok(false) };
    let grants = match (scope, resource.key) {
        (AclScope::Bucket, _) => access.acl_grants.clone(),
        (AclScope::Object, Some(key)) => {
            match view.version(bucket, key, resource.version)?.and_then(StoredVersion::into_object) {
                Some(_) if is_bucket_config_paused(view.reader(), bucket.id, ConfigItemKind::ObjectAcls)? => {
                    Grants::new()
                }
                Some(object) => object.attributes.acl,
                // The object does not exist. Use the bucket's grants, so that a caller who may list the bucket gets
                // `NoSuchKey` instead of `AccessDenied`.
                None if permission == Permission::Read => access.acl_grants.clone(),
                None => Grants::new(),
            }
        }
        (AclScope::Object, None) => return Ok(false),
    };

    let ignores_public_acls = access.public_access_block.is_some_and(|block| block.ignore_public_acls);
    Ok(grants.iter().any(|grant| {
        let covers_permission = grant.permission == permission || grant.permission == Permission::FullControl;
        covers_permission
            && !(ignores_public_acls && grant.grantee.is_public())
            && grant.grantee.matches(&caller.requester.identity)
    }))
}

/// Checks that an ACL with these grants may be set in a bucket.
///
/// # Errors
/// Returns [`OpError::AclsDisabled`] if ACLs are disabled, and [`OpError::AccessDenied`] if the bucket blocks public
/// ACLs.
pub(super) fn check_grants(access: &BucketAccess, grants: &Grants) -> Result<(), OpError> {
    if access.ownership == ObjectOwnership::BucketOwnerEnforced {
        return Err(OpError::AclsDisabled);
    }

    if access.public_access_block.is_some_and(|block| block.block_public_acls)
        && grants.iter().any(|grant| grant.grantee.is_public())
    {
        let reason = "Public ACLs are blocked by the bucket's BlockPublicAcls setting.";
        return Err(OpError::AccessDenied(Some(reason.into())));
    }

    Ok(())
}
