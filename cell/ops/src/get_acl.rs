//! GetBucketAcl and GetObjectAcl: return the owner, and the grants to other accounts and groups that are in effect.

use super::{
    Caller, NodeContext, OpError, Owner,
    authorise::{Resource, mask_not_found},
    bucket, grantees, read,
};
use bulkhead_cell_index::{
    access::{Grants, ObjectOwnership},
    command::Rejection,
    version::ClientVersionId,
};
use bulkhead_s3::Call;
use std::collections::HashMap;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    /// The object's key and version (`None` for the current version). Absent when the bucket's ACL is requested.
    pub object: Option<(String, Option<ClientVersionId>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// The account that owns the bucket and all objects in it.
    pub owner: Owner,
    /// Empty if ACLs are disabled, regardless of earlier grants.
    pub grants: Grants,
    /// The display names of the grantee accounts that this cell knows, by canonical id.
    pub display_names: HashMap<String, String>,
}

/// # Errors
/// Fails with `NoSuchBucket`, `NoSuchKey`, `NoSuchVersion` or `IsDeleteMarker`.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { bucket: name, object } = request;
    let view = node.linearizable_view(caller).await?;
    let (call, resource) = match &object {
        None => (Call::GetBucketAcl, Resource::from(&name)),
        Some((key, version)) => (Call::GetObjectAcl, Resource::from((&name, key, *version))),
    };

    let bucket = bucket::find_and_authorise(&view, caller, call, resource)?;
    let owner = Owner::load(&view, bucket.owner)?;
    let access = view.bucket_access(bucket.id)?;
    let grants = match &object {
        None => access.acl_grants,
        Some((key, version)) => match read::find_version(&view, &bucket, key, *version) {
            Ok(object_version) => object_version.object.attributes.acl,
            // A delete marker has no ACL. Always report it as if the request had specified the marker's version id,
            // even if the request was for the current version.
            Err(OpError::Rejected(Rejection::IsDeleteMarker { version, .. })) => {
                return Err(Rejection::IsDeleteMarker { version, is_current: false }.into());
            }
            Err(error) => return Err(mask_not_found(&view, caller, &bucket, &name, error)),
        },
    };

    let grants = if access.ownership == ObjectOwnership::BucketOwnerEnforced { Grants::new() } else { grants };
    let display_names = grantees::display_names(node, &grants).await?;
    Ok(Response { owner, grants, display_names })
}
