//! Holds locks and queued messages during a clock jump while the index still has format 15.
//!
//! In that format, `apply` lets things expire by the index's time, which follows the date. So the proposer checks each
//! command that could end something against its own expiry time instead. From format 16 on, `apply` does that.

use crate::{
    apply::locks,
    command::{Command, CommandResponse, DeleteObject, ObjectChange, Outcome, Rejection},
    keys::{buckets, objects, queues},
    queue::{command::QueueCommand, read::needs_message_cleanup},
    record::{BucketId, Object},
    replication::ReplicationCommand,
    version::ClientVersionId,
    version_lookup::{self, StoredVersion},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};

/// What the proposer does with a command.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Submit it, and then apply these corrections to its outcome.
    Submit(HeldDeletions),
    Reject(Rejection),
    /// The command is unsafe during a clock jump, unless the upgrade is finished.
    Postpone,
}

/// The deletions in a batch that a lock forbids, by their position.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HeldDeletions(Vec<(usize, Rejection)>);

impl HeldDeletions {
    /// Reports the lock as the reason why each held deletion failed.
    pub fn correct(self, mut outcome: Outcome) -> Outcome {
        if let Ok(CommandResponse::VersionsDeleted(results)) = &mut outcome {
            for (position, rejection) in self.0 {
                if let Some(Err(reason)) = results.get_mut(position) {
                    *reason = rejection;
                }
            }
        }
        outcome
    }
}

/// Returns whether the effect of a command can depend on whether a lock or a message has expired.
pub fn needs_check(command: &Command) -> bool {
    match command.without_import() {
        Command::DeleteObjects { objects, .. } => objects.iter().any(|object| object.version.is_some()),
        Command::ChangeObject { change: ObjectChange::Retention { .. }, .. }
        | Command::ExpireByLifecycle { .. }
        | Command::Replication(ReplicationCommand::StoreVersion { .. } | ReplicationCommand::MergeUnsentWrite { .. })
        | Command::Queue(_, QueueCommand::Receive { .. } | QueueCommand::CleanUpMessages { .. }) => true,
        _ => false,
    }
}

/// Checks a command for which [`needs_check`] is true, and which will be applied at `date`. A deletion of a locked
/// version gets a precondition that no object meets, so that the rest of its batch still runs.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn check(
    view: &impl StateReader,
    command: &mut Command,
    date: Timestamp,
    expiry_time: Timestamp,
) -> Result<Verdict, StoreError> {
    let must_postpone = match command {
        Command::DeleteObjects { bucket, objects, bypass_governance } => {
            return hold_deletions(view, *bucket, objects, *bypass_governance, expiry_time).map(Verdict::Submit);
        }
        Command::ChangeObject {
            bucket,
            key,
            version,
            change: ObjectChange::Retention { retention, bypass_governance },
        } => {
            let old = find_object(view, *bucket, key, *version)?.and_then(|object| object.attributes.retention);
            if let Err(rejection) = locks::check_retention_change(old, *retention, expiry_time, *bypass_governance) {
                return Ok(Verdict::Reject(rejection));
            }
            false
        }
        Command::Queue(account, queue_command) => {
            // One message that has really expired does not show that those behind it have. Work that is due at any
            // time, such as emptying a deleted queue, is not held.
            would_expire_messages(view, *account, queue_command, date)?
                && !would_expire_messages(view, *account, queue_command, Timestamp(0))?
        }
        Command::Replication(ReplicationCommand::StoreVersion { bucket, .. }) => has_object_lock(view, *bucket)?,
        other => other.without_import().changed_bucket().map_or(Ok(true), |bucket| has_object_lock(view, bucket))?,
    };
    Ok(if must_postpone { Verdict::Postpone } else { Verdict::Submit(HeldDeletions::default()) })
}

fn hold_deletions(
    view: &impl StateReader,
    bucket: BucketId,
    deletions: &mut [DeleteObject],
    bypass_governance: bool,
    expiry_time: Timestamp,
) -> Result<HeldDeletions, StoreError> {
    let mut held = Vec::new();
    for (position, deletion) in deletions.iter_mut().enumerate().filter(|(_, deletion)| deletion.version.is_some()) {
        if let Some(object) = find_object(view, bucket, &deletion.key, deletion.version)?
            && let Err(rejection) = locks::check_deletion_allowed(&object.attributes, expiry_time, bypass_governance)
        {
            deletion.if_match_size = Some(u64::MAX);
            held.push((position, rejection));
        }
    }
    Ok(HeldDeletions(held))
}

fn find_object(
    view: &impl StateReader,
    bucket: BucketId,
    key: &str,
    version: Option<ClientVersionId>,
) -> Result<Option<Object>, StoreError> {
    let Some(version) = version else { return objects::row(bucket, key).get(view) };
    Ok(version_lookup::find_version(view, bucket, key, version)?.and_then(StoredVersion::into_object))
}

fn has_object_lock(view: &impl StateReader, bucket: BucketId) -> Result<bool, StoreError> {
    Ok(buckets::state(bucket).get(view)?.is_some_and(|state| state.mode.object_lock.is_some()))
}

fn would_expire_messages(
    view: &impl StateReader,
    account: AccountId,
    command: &QueueCommand,
    now: Timestamp,
) -> Result<bool, StoreError> {
    let queue_id = match command {
        QueueCommand::Receive { queue, .. } => queues::queue(account, &queue.name).get(view)?.map(|queue| queue.id),
        QueueCommand::CleanUpMessages { queue_id } => Some(*queue_id),
        _ => None,
    };
    let Some(queue_id) = queue_id else { return Ok(false) };
    let backlog = queues::backlog(account, queue_id).get(view)?;
    backlog.map_or(Ok(false), |backlog| needs_message_cleanup(view, account, &backlog, now))
}
