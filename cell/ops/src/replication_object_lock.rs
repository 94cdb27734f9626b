//! Rejects replication from a bucket with Object Lock to a bucket without it.
//!
//! A destination bucket of another account may be in any cell, so the control plane forwards the check to that cell.
//! That cell reveals whether the bucket has Object Lock only if the bucket's policy allows the replication role to
//! write to it.

use super::{Caller, NodeContext, OpError, authorise::authorise_action, replication::ReplicationRole};
use bulkhead_cell_index::{
    command::Rejection, identity::IdentityKind, move_state::UNSERVED_EPOCH, replication::ReplicationConfig,
    version::ClientVersionId, view::IndexView,
};
use bulkhead_model::{AccountId, api::control_plane::CheckReplicationDestination};
use std::collections::BTreeMap;

/// Checks the destinations of all enabled replication rules of `source_bucket`.
pub(super) async fn check_destinations(
    node: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    (source_bucket, account): (&str, AccountId),
    config: &ReplicationConfig,
) -> Result<(), OpError> {
    let role = view.identity(account, IdentityKind::Role, config.role_arn.rsplit('/').next().unwrap_or_default())?;
    let enabled_rules = config.rules.iter().filter(|rule| rule.is_enabled);
    let destinations: BTreeMap<_, _> =
        enabled_rules.map(|rule| (&rule.destination.bucket, &rule.filter.prefix)).collect();
    for (bucket, prefix) in destinations {
        let lacks_object_lock = match (view.bucket(bucket)?.filter(|destination| destination.owner == account), &role) {
            (Some(local_bucket), _) => local_bucket.mode.object_lock.is_none(),
            (None, Some(role)) => {
                let request = CheckReplicationDestination {
                    bucket: bucket.clone(),
                    prefix: prefix.clone().unwrap_or_default(),
                    source: source_bucket.to_owned(),
                    account,
                    role_path: role.path.clone(),
                    role_name: role.name.clone(),
                    role_id: role.id.clone(),
                };

                node.control_plane_client
                    .destination_lacks_object_lock(&request, caller.deadline)
                    .await
                    .map_err(OpError::DestinationUnavailable)?
            }
            // The replication role was deleted, so nothing will be replicated and the destination does not need to be
            // checked.
            (None, None) => false,
        };

        if lacks_object_lock {
            return Err(OpError::InvalidRequest(
                "A bucket with Object Lock cannot be replicated to a bucket without it. Enable Object Lock on every \
                 destination bucket first.",
            ));
        }
    }

    Ok(())
}

/// Runs in the destination's cell, and returns whether the destination bucket lacks Object Lock. Returns `false` if the
/// bucket does not exist or the replication role may not write to it.
///
/// # Errors
/// Fails if the index cannot be read or the bucket's account is moving.
pub fn destination_lacks_object_lock(
    node: &NodeContext,
    view: &IndexView,
    request: &CheckReplicationDestination,
) -> Result<bool, OpError> {
    let Some(bucket) = view.bucket(&request.bucket)? else { return Ok(false) };
    if view.is_fenced_or_copy(bucket.owner)? {
        return Err(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH }.into());
    }

    let role_caller = ReplicationRole::with_allow_all_policy(request).to_caller(node, bucket.owner)?;
    let resource = (&request.bucket, &request.prefix, None::<ClientVersionId>).into();
    match authorise_action(view, &role_caller, "s3:ReplicateObject", &bucket, resource) {
        Ok(()) => Ok(bucket.mode.object_lock.is_none()),
        Err(OpError::AccessDenied(_)) => Ok(false),
        Err(error) => Err(error),
    }
}
