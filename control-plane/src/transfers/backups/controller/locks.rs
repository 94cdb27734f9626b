//! Keeps a restore of objects from dropping their Object Lock retention periods and legal holds.

use super::jobs::{cell_access, to_unavailable_error};
use crate::context::Context;
use bulkhead_transfer::{
    CellClient,
    backup::ObjectLockCall,
    call::{Call, TransferFailure},
    terms::ChainPurpose,
    ticket::TicketGrant,
};
use bulkhead_worker::backups::{
    repository::{BackupError, BackupRepository},
    task::{FindLockedObject, RestoreObjects},
};

/// Returns whether the destination bucket can hold locks. If it cannot, none of the selected objects is locked.
///
/// # Errors
/// Returns [`BackupError::Refused`] if the restore would drop a lock.
pub(super) async fn check_destination(
    cx: &Context,
    repository: &BackupRepository,
    cell_client: &CellClient,
    RestoreObjects { chain, selection }: &RestoreObjects,
) -> Result<bool, BackupError> {
    let bucket = selection.destination_bucket.clone();
    let call = Call::ObjectLock(ObjectLockCall::CheckSupported { bucket: bucket.clone() });
    let reason = match cell_client.call::<()>(&call).await {
        Ok(()) => return Ok(true),
        Err(TransferFailure::Permanent(reason)) => reason,
        Err(TransferFailure::Transient(reason)) => return Err(BackupError::Unavailable(reason)),
    };

    let terms = repository.job_terms(chain, ChainPurpose::Read)?;
    let access = cell_access(cell_client, TicketGrant::RestoreObjects { bucket }, terms);
    let task = FindLockedObject { chain: chain.clone(), filter: selection.filter() };
    let job = cx.transfer_dispatcher.create_job(cell_client.account, vec![access], task);
    let report = job.run_to_completion().await.map_err(to_unavailable_error)?;
    repository.confirm_missing_files(&report.missing_files).await.and(report.result)?;

    match report.state {
        None => Ok(false),
        Some(key) => Err(BackupError::Refused(format!(
            "{}/{key} is locked in the backup, and its lock cannot be restored: {reason}. To restore the objects \
             without their locks, add --drop-locks",
            selection.bucket
        ))),
    }
}
