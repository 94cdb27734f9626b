//! Opens and finishes [bucket imports](crate::bucket_import), and decides who may change a bucket in between.

use super::{
    ApplyResult, execute,
    transaction::Transaction,
    usage,
    write::{self, UsageLimit},
};
use crate::{
    bucket_import::{BucketImportAction, BucketImportCommand, BucketImportRecord, VersionOrigin},
    command::{Command, CommandResponse, Rejection},
    keys,
    record::BucketId,
};
use bulkhead_model::AccessKeyId;

pub(super) fn run(transaction: &mut Transaction<'_>, command: BucketImportCommand) -> ApplyResult {
    match command.action {
        BucketImportAction::SetState { bucket, source, is_open } => {
            set_state(transaction, bucket, command.key, source, is_open)
        }
        BucketImportAction::Write { origin, command: write } => run_write(transaction, &command.key, origin, *write),
    }
}

/// Rejects a command that does not come from an import key, if it would change a bucket that is open for importing.
pub(super) fn reject_other_writers(transaction: &Transaction<'_>, command: &Command) -> ApplyResult<()> {
    let Some(bucket) = command.changed_bucket() else { return Ok(()) };
    if !transaction.get(&keys::buckets::import(bucket))?.is_some_and(|record| record.is_open) {
        return Ok(());
    }

    // An account is suspended while it is purged.
    let owner = usage::load_bucket_state(transaction, bucket)?.owner;
    let is_suspended = transaction.get(&keys::accounts::settings(owner))?.is_some_and(|settings| settings.is_suspended);
    let is_deletion = matches!(command, Command::DeleteObjects { .. } | Command::DeleteBucket { .. });
    if is_suspended && is_deletion { Ok(()) } else { Err(Rejection::BucketImportInProgress.into()) }
}

fn set_state(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    key: AccessKeyId,
    source: String,
    is_open: bool,
) -> ApplyResult {
    let state = usage::load_bucket_state(transaction, bucket)?;
    let row = keys::buckets::import(bucket);
    match transaction.get(&row)? {
        Some(record) if record.is_open => {
            if record.source != source || (!is_open && record.key != key) {
                return Err(Rejection::BucketImportInProgress.into());
            }
        }
        Some(record) if !is_open && record.source == source => return Ok(CommandResponse::Ok),
        Some(_) | None if !is_open => return Err(Rejection::NoBucketImport.into()),
        Some(_) | None if state.usage.objects > 0 || state.upload_count > 0 => {
            return Err(Rejection::BucketNotEmpty.into());
        }
        Some(_) | None => {}
    }

    transaction.put(row, &BucketImportRecord { source, key, changed_at: transaction.time(), is_open });
    Ok(CommandResponse::Ok)
}

fn run_write(
    transaction: &mut Transaction<'_>,
    key: &AccessKeyId,
    origin: Option<VersionOrigin>,
    command: Command,
) -> ApplyResult {
    let bucket = command.changed_bucket().ok_or(Rejection::NoBucketImport)?;
    let state = usage::load_bucket_state(transaction, bucket)?;
    match transaction.get(&keys::buckets::import(bucket))?.filter(|record| record.is_open) {
        Some(record) if record.key == *key => {}
        Some(_) => return Err(Rejection::BucketImportInProgress.into()),
        None => return Err(Rejection::NoBucketImport.into()),
    }

    if let (Some(origin), Command::DeleteObjects { objects, .. }) = (origin, &command)
        && let [object] = objects.as_slice()
        && object.version.is_none()
    {
        let result = write::run_batch(transaction, (bucket, state), UsageLimit::QuotaAndCapacity, |writer| {
            writer.put_imported_delete_marker(&object.key, origin)
        })?;
        return Ok(CommandResponse::VersionsDeleted(vec![Ok(result)]));
    }

    transaction.version_origin = origin;
    let response = execute(transaction, command)?;

    // An import causes no events.
    transaction.take_events();
    Ok(response)
}
