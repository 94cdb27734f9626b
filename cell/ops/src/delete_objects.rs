//! DeleteObjects: up to 1,000 keys, each with its own outcome.

use super::{
    Caller, NodeContext, OpError,
    authorise::{Resource, authorise, authorise_action},
    bucket::{self, Target},
    context::unexpected,
    validate,
};
use bulkhead_cell_index::{
    command::{Command, DeleteObject, Deleted, Done, Refusal},
    format::FORMAT_OF_VERSIONS,
    record::Bucket,
    restrictions::{ItemKind, is_paused_in},
    version::VersionName,
    view::IndexView,
};
use bulkhead_cell_limits::{DELETE_COMMAND_KEYS_MAX, DELETE_KEYS_MAX};
use bulkhead_model::refusal::Reason;
use bulkhead_s3::Call;
use std::collections::BTreeMap;

const LOCKS_LOST: &str = "Versions in this bucket cannot be deleted, because a recovery may have lost some of their \
    locks. Set the locks again, and ask your operator to confirm the recovery.";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub bucket: String,
    pub objects: Vec<DeleteObject>,
    /// Governance retention does not count.
    pub bypass: bool,
}

/// One outcome for each object of the request, in its order.
///
/// # Errors
/// `NoSuchBucket`, [`OpError::MalformedXml`] when there are no objects or too many.
pub async fn run(
    cell: &NodeContext,
    caller: &Caller,
    request: Request,
) -> Result<Vec<Result<Deleted, OpError>>, OpError> {
    if request.objects.is_empty() || request.objects.len() > DELETE_KEYS_MAX {
        return Err(OpError::MalformedXml("the list must have 1 to 1,000 objects"));
    }
    delete(cell, caller, request).await
}

/// Deletes the objects that the caller may delete. The others get [`OpError::AccessDenied`].
pub(super) async fn delete(
    cell: &NodeContext,
    caller: &Caller,
    request: Request,
) -> Result<Vec<Result<Deleted, OpError>>, OpError> {
    for object in &request.objects {
        validate::key(&object.key)?;
    }
    let target = bucket::for_write(cell, caller, Call::DeleteObjects, &request.bucket).await?;
    let mut denied = denials(cell, caller, &target.bucket, &request).await?;
    if denied.is_empty() {
        return execute(cell, caller, &target, &request.objects, request.bypass).await;
    }
    let objects = request.objects.iter().enumerate().filter(|(at, _)| !denied.contains_key(at));
    let objects: Vec<DeleteObject> = objects.map(|(_, object)| object.clone()).collect();
    let mut deleted = execute(cell, caller, &target, &objects, request.bypass).await?.into_iter();
    let outcome = |at| denied.remove(&at).map(Err).or_else(|| deleted.next());
    Ok((0..request.objects.len()).filter_map(outcome).collect())
}

/// The objects that the caller may not delete, by their places. The node's own view may be stale, so its denials are checked again.
async fn denials(
    cell: &NodeContext,
    caller: &Caller,
    bucket: &Bucket,
    request: &Request,
) -> Result<BTreeMap<usize, OpError>, OpError> {
    let check = |view: &IndexView| {
        let may_delete = |object: &DeleteObject| {
            let on = Resource::from((&request.bucket, &object.key, object.version));
            authorise(view, caller, Call::DeleteObject, bucket, on)?;
            // The index refuses this too, but without an explanation.
            if object.version.is_some()
                && bucket.mode.object_lock.is_some()
                && is_paused_in(view.reader(), bucket.id, ItemKind::ObjectLocks)?
            {
                return Err(OpError::AccessDenied(Some(LOCKS_LOST.into())));
            }
            match request.bypass {
                true => authorise_action(view, caller, "s3:BypassGovernanceRetention", bucket, on),
                false => Ok(()),
            }
        };
        let each = request.objects.iter().enumerate();
        each.filter_map(|(at, object)| Some((at, may_delete(object).err()?))).collect::<BTreeMap<_, _>>()
    };
    let denied = check(&cell.index.local());
    if denied.is_empty() { Ok(denied) } else { Ok(check(&cell.view(caller).await?)) }
}

/// Deletes in commands of [`DELETE_COMMAND_KEYS_MAX`] keys, so that the longest keys fit a Raft entry. If a command after the first fails, its
/// keys get the error and the others keep their outcomes.
async fn execute(
    cell: &NodeContext,
    caller: &Caller,
    target: &Target,
    objects: &[DeleteObject],
    bypass: bool,
) -> Result<Vec<Result<Deleted, OpError>>, OpError> {
    // Before the cell has format 4 no bucket has versions, so a deletion of the `null` version is a plain one, which nodes of older builds can read.
    let is_old = cell.index.replica().version() < FORMAT_OF_VERSIONS;
    let as_then = |mut object: DeleteObject| {
        object.version = object.version.filter(|version| !is_old || *version != VersionName::Null);
        object
    };
    let mut outcomes = Vec::with_capacity(objects.len());
    for (n, batch) in objects.chunks(DELETE_COMMAND_KEYS_MAX).enumerate() {
        let objects: Vec<_> = batch.iter().cloned().map(as_then).collect();
        let command = |bucket| Command::DeleteObjects { bucket, objects: objects.clone(), bypass };
        match target.execute(cell, caller, caller.nth_request(n), caller.deadline, command).await {
            Ok(Done::ObjectsDeleted(deleted)) => {
                let deleted = deleted.into_iter().map(|one| one.map(|()| Deleted::default()));
                outcomes.extend(batch.iter().zip(deleted).map(|(object, one)| outcome(object, one)));
            }
            Ok(Done::VersionsDeleted(deleted)) => {
                outcomes.extend(batch.iter().zip(deleted).map(|(object, one)| outcome(object, one)));
            }
            Ok(other) => return Err(unexpected(&other)),
            Err(error) if n == 0 => return Err(error),
            // The router sends only whole requests to the next cell. Clients repeat these keys.
            Err(OpError::Refused(Refusal::Moved { .. })) => {
                outcomes.extend(batch.iter().map(|_| Err(OpError::Overloaded(Reason::AccountMoves))));
            }
            Err(error) => outcomes.extend(batch.iter().map(|_| Err(error.clone()))),
        }
    }
    Ok(outcomes)
}

/// The outcome for a client: a missing key fails `If-Match`, but satisfies conditions on size and time, as S3 documents. Neither adds a delete marker.
fn outcome(object: &DeleteObject, applied: Result<Deleted, Refusal>) -> Result<Deleted, OpError> {
    match applied {
        // Of a named version, this also says that it is a delete marker, which stays.
        Err(Refusal::NoSuchKey) if object.version.is_none() && object.condition.if_match.is_none() => {
            Ok(Deleted::default())
        }
        other => other.map_err(OpError::from),
    }
}
