//! GetBucketAcl and GetObjectAcl: the owner, and the grants to others that have an effect.

use super::{
    Caller, NodeContext, OpError, Owner,
    authorise::{Resource, hide_absence},
    bucket, grantees, read,
};
use bulkhead_cell_index::{
    access::{Grants, Ownership},
    command::Refusal,
    version::VersionName,
};
use bulkhead_s3::Call;
use std::collections::HashMap;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    /// The object and its version (`None`: the current one), unless the bucket's own ACL is asked for.
    pub object: Option<(String, Option<VersionName>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// Owns the bucket and all objects in it.
    pub owner: Owner,
    /// Empty where ACLs are switched off, whatever was granted before.
    pub grants: Grants,
    /// The display names of the accounts in the grants, by canonical id, as far as they are known here.
    pub names: HashMap<String, String>,
}

/// # Errors
/// `NoSuchBucket`, `NoSuchKey`, `NoSuchVersion`, `IsMarker`.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Response, OpError> {
    let Request { bucket: name, object } = request;
    let view = cell.view(caller).await?;
    let (call, on) = match &object {
        None => (Call::GetBucketAcl, Resource::from(&name)),
        Some((key, version)) => (Call::GetObjectAcl, Resource::from((&name, key, *version))),
    };
    let bucket = bucket::in_view(&view, caller, call, on)?;
    let owner = Owner::of(&view, bucket.owner)?;
    let access = view.bucket_access(bucket.id)?;
    let grants = match &object {
        None => access.grants,
        Some((key, version)) => match read::find(&view, &bucket, key, *version) {
            Ok(found) => found.object.marks.acl,
            // A delete marker has no ACL, also if it is not named.
            Err(OpError::Refused(Refusal::IsMarker { version, .. })) => {
                return Err(Refusal::IsMarker { version, is_current: false }.into());
            }
            Err(error) => return Err(hide_absence(&view, caller, &bucket, &name, error)),
        },
    };
    let grants = if access.ownership == Ownership::Enforced { Grants::new() } else { grants };
    let names = grantees::names(cell, &grants).await?;
    Ok(Response { owner, grants, names })
}
