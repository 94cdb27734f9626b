//! DeleteObjects: deletes up to 1,000 keys, and reports a separate outcome for each.

use super::{
    Caller, NodeContext, OpError,
    authorise::{Resource, authorise, authorise_action},
    bucket::{self, WriteTarget},
    context::unexpected_response_error,
    validate,
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, DeleteObject, DeleteResult, Rejection},
    record::Bucket,
    restrictions::{ConfigItemKind, is_bucket_config_paused},
    view::IndexView,
};
use bulkhead_cell_limits::{DELETE_COMMAND_KEYS_MAX, DELETE_KEYS_MAX};
use bulkhead_model::rejection::Reason;
use bulkhead_s3::Call;
use std::collections::BTreeMap;

const LOCKS_LOST_MESSAGE: &str = "Versions in this bucket cannot be deleted, because a recovery may have lost some of \
    their locks. Set the locks again, and ask your operator to confirm the recovery.";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub objects: Vec<DeleteObject>,
    /// Whether to bypass governance retention.
    pub bypass_governance: bool,
}

/// Returns one outcome for each object, in request order.
///
/// # Errors
/// Returns `NoSuchBucket` if the bucket does not exist, and [`OpError::MalformedXml`] if there are no objects or too
/// many.
pub async fn run(
    node: &NodeContext,
    caller: &Caller,
    request: Request,
) -> Result<Vec<Result<DeleteResult, OpError>>, OpError> {
    if request.objects.is_empty() || request.objects.len() > DELETE_KEYS_MAX {
        return Err(OpError::MalformedXml("the list must have 1 to 1,000 objects"));
    }
    delete_authorised_objects(node, caller, request).await
}

/// Deletes the objects that the caller may delete. The others get [`OpError::AccessDenied`].
pub(super) async fn delete_authorised_objects(
    node: &NodeContext,
    caller: &Caller,
    request: Request,
) -> Result<Vec<Result<DeleteResult, OpError>>, OpError> {
    for object in &request.objects {
        validate::check_key(&object.key)?;
    }

    let target = bucket::authorise_write(node, caller, Call::DeleteObjects, &request.bucket).await?;
    let mut denial_errors = find_denials(node, caller, &target.bucket, &request).await?;
    if denial_errors.is_empty() {
        return delete_in_batches(node, caller, &target, &request.objects, request.bypass_governance).await;
    }

    let objects = request.objects.iter().enumerate().filter(|(index, _)| !denial_errors.contains_key(index));
    let objects: Vec<DeleteObject> = objects.map(|(_, object)| object.clone()).collect();
    let mut delete_results =
        delete_in_batches(node, caller, &target, &objects, request.bypass_governance).await?.into_iter();
    let outcome_at = |index| denial_errors.remove(&index).map(Err).or_else(|| delete_results.next());
    Ok((0..request.objects.len()).filter_map(outcome_at).collect())
}

/// Returns the errors for objects that the caller may not delete, keyed by position in the request. The node's local
/// view may be stale, so denials are confirmed with a linearizable view.
async fn find_denials(
    node: &NodeContext,
    caller: &Caller,
    bucket: &Bucket,
    request: &Request,
) -> Result<BTreeMap<usize, OpError>, OpError> {
    let denials_in_view = |view: IndexView| async move {
        let view = &view;
        let authorise_deletion = |object: &DeleteObject| {
            let resource = Resource::from((&request.bucket, &object.key, object.version));
            authorise(view, caller, Call::DeleteObject, bucket, resource)?;
            // A recovery may have lost some of the bucket's object locks, so versions must not be deleted until an
            // operator confirms the recovery. The index would reject the deletion too, but without telling the client
            // why.
            if object.version.is_some()
                && bucket.mode.object_lock.is_some()
                && is_bucket_config_paused(view.reader(), bucket.id, ConfigItemKind::LostObjectLocks)?
            {
                return Err(OpError::AccessDenied(Some(LOCKS_LOST_MESSAGE.into())));
            }

            match request.bypass_governance {
                true => authorise_action(view, caller, "s3:BypassGovernanceRetention", bucket, resource),
                false => Ok(()),
            }
        };

        let mut denial_errors = BTreeMap::new();
        for (index, object) in request.objects.iter().enumerate() {
            if let Err(error) = caller.yield_if_charged(|| authorise_deletion(object)).await {
                denial_errors.insert(index, error);
            }
        }
        denial_errors
    };

    let denial_errors = denials_in_view(node.index.local_view()).await;
    if denial_errors.is_empty() {
        Ok(denial_errors)
    } else {
        Ok(denials_in_view(node.linearizable_view(caller).await?).await)
    }
}

/// Deletes the objects in batches of [`DELETE_COMMAND_KEYS_MAX`], so that a command fits in a Raft entry even with the
/// longest keys. If the first batch fails, the whole call fails. If a later batch fails, only its keys get the error.
async fn delete_in_batches(
    node: &NodeContext,
    caller: &Caller,
    target: &WriteTarget,
    objects: &[DeleteObject],
    bypass_governance: bool,
) -> Result<Vec<Result<DeleteResult, OpError>>, OpError> {
    let mut outcomes = Vec::with_capacity(objects.len());
    for (batch_index, batch) in objects.chunks(DELETE_COMMAND_KEYS_MAX).enumerate() {
        let build_command = |bucket| Command::DeleteObjects { bucket, objects: batch.to_vec(), bypass_governance };
        match target.execute(node, caller, caller.nth_request_id(batch_index), caller.deadline, build_command).await {
            Ok(CommandResponse::ObjectsDeleted(delete_results)) => {
                let delete_results = delete_results.into_iter().map(|result| result.map(|()| DeleteResult::default()));
                outcomes
                    .extend(batch.iter().zip(delete_results).map(|(object, result)| to_client_result(object, result)));
            }
            Ok(CommandResponse::VersionsDeleted(delete_results)) => {
                outcomes
                    .extend(batch.iter().zip(delete_results).map(|(object, result)| to_client_result(object, result)));
            }
            Ok(other) => return Err(unexpected_response_error(&other)),
            Err(error) if batch_index == 0 => return Err(error),
            // The account moved to another cell after earlier batches were executed. The router can redirect only a
            // whole request, so these keys get a retryable error.
            Err(OpError::Rejected(Rejection::AccountMoved { .. })) => {
                outcomes.extend(batch.iter().map(|_| Err(OpError::Overloaded(Reason::AccountMoving))));
            }
            Err(error) => outcomes.extend(batch.iter().map(|_| Err(error.clone()))),
        }
    }

    Ok(outcomes)
}

/// Converts an outcome for the client. As S3 documents, a missing key fails `If-Match` but satisfies conditions on size
/// and time. Neither case adds a delete marker.
fn to_client_result(object: &DeleteObject, result: Result<DeleteResult, Rejection>) -> Result<DeleteResult, OpError> {
    match result {
        // If the request specified a version, `NoSuchKey` can also mean that the version is a delete marker, which is
        // not deleted.
        Err(Rejection::NoSuchKey) if object.version.is_none() && object.condition.if_match.is_none() => {
            Ok(DeleteResult::default())
        }
        other => other.map_err(OpError::from),
    }
}
