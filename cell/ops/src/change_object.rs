//! Changes the tags, locks or ACL of an object's version: PutObjectTagging, PutObjectRetention, PutObjectLegalHold, PutObjectAcl.
//! RestoreObject takes the same path to produce its events.

use super::{Caller, NodeContext, OpError, bucket, context::unexpected, retention, upgrade};
use bulkhead_cell_index::{
    command::{Command, Done, ObjectChange},
    format::V14,
    version::{VersionId, VersionName},
};
use bulkhead_s3::Call;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub call: Call,
    pub bucket: String,
    pub key: String,
    /// `None` is the current version.
    pub version: Option<VersionName>,
    pub change: ObjectChange,
}

/// Returns the id of the changed version, if the bucket has versioning.
///
/// # Errors
/// [`OpError::InvalidArgument`] if retention would end in the past; `NoSuchBucket`, `NoSuchKey`, `NoSuchVersion`, `IsMarker`, `NoObjectLock`, `Locked`.
pub async fn run(cell: &NodeContext, caller: &Caller, request: Request) -> Result<Option<VersionId>, OpError> {
    let Request { call, bucket, key, version, change } = request;
    let target = bucket::for_write(cell, caller, call, (&bucket, &key, version)).await?;
    if let ObjectChange::Retention { retention, bypass } = &change {
        if *bypass {
            target.check_bypass(cell, caller).await?;
        }
        retention::check(cell, caller, *retention).await?;
    }
    if let ObjectChange::Acl(grants) = &change {
        target.check_acl(cell, caller, grants).await?;
    }
    if change == ObjectChange::Restore {
        upgrade::require(cell, caller, V14, "RestoreObject").await?;
    }
    let command = |bucket| Command::ChangeObject { bucket, key: key.clone(), version, change: change.clone() };
    match target.execute(cell, caller, caller.request, caller.deadline, command).await?.and_version() {
        (Done::Ok, version) => Ok(version),
        (other, _) => Err(unexpected(&other)),
    }
}
