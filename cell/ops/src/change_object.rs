//! Changes the tags, locks or ACL of an object's version: PutObjectTagging, PutObjectRetention, PutObjectLegalHold and
//! PutObjectAcl. RestoreObject is also handled here, so that it produces its event notifications.

use super::{Caller, NodeContext, OpError, bucket, context::unexpected_response_error, retention};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, ObjectChange},
    version::ClientVersionId,
    version_lookup::StoredVersion,
};
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;

/// The restore expiry date that is reported for objects in archival storage classes (the year 2100). Such objects are
/// always readable, but clients expect a date.
pub const REPORTED_RESTORE_EXPIRY: Timestamp = Timestamp(4_102_444_800_000);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub call: Call,
    pub bucket: String,
    pub key: String,
    /// `None` selects the current version.
    pub version: Option<ClientVersionId>,
    pub change: ObjectChange,
}

/// Returns the id of the changed version, if the bucket has versioning.
///
/// # Errors
/// Returns [`OpError::InvalidArgument`] if retention would end in the past. Can also fail with `NoSuchBucket`,
/// `NoSuchKey`, `NoSuchVersion` or `IsDeleteMarker`, or if Object Lock is not enabled or forbids the change.
pub async fn run(node: &NodeContext, caller: &Caller, request: Request) -> Result<Option<ClientVersionId>, OpError> {
    let Request { call, bucket, key, version, change } = request;
    let target = bucket::authorise_write(node, caller, call, (&bucket, &key, version)).await?;
    if let ObjectChange::Retention { retention, bypass_governance } = &change {
        if *bypass_governance {
            target.check_governance_bypass(node, caller).await?;
        }
        retention::check_date_in_future(node, caller, *retention).await?;
    }

    if let ObjectChange::Acl(grants) = &change {
        target.check_acl(node, caller, grants).await?;
    }
    if change == ObjectChange::RestoreObject {
        let stored_version = node.linearizable_view(caller).await?.version(&target.bucket, &key, version)?;
        if stored_version
            .and_then(StoredVersion::into_object)
            .is_some_and(|object| !object.headers.storage_class().is_archival())
        {
            return Err(OpError::NotArchived);
        }
    }

    let build_command = |bucket| Command::ChangeObject { bucket, key: key.clone(), version, change: change.clone() };
    match target.execute(node, caller, caller.request_id, caller.deadline, build_command).await?.split_version() {
        (CommandResponse::Ok, version) => Ok(version.map(ClientVersionId::Id)),
        (CommandResponse::ImportedVersionChanged(version), _) => Ok(Some(version)),
        (other, _) => Err(unexpected_response_error(&other)),
    }
}
