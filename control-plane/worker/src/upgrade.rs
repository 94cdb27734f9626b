//! What a worker needs beside control planes and cells of release 0.1.0. Release 0.3.0 deletes this module.

use crate::backups::repository::BackupError;
use bulkhead_model::{CellId, error_text::TransferErrorCode, tagged::Tagged};
use bulkhead_transfer::{
    CellClient,
    backup::{BackupPage, ExportBackup, FeedWitness},
    call::{Call, TransferFailure},
    response::FailureWithCode,
};

/// Returns the name of a job's kind without the suffix that release 0.1.0 adds to signed jobs.
pub(crate) fn task_kind_name(name: &str) -> &str {
    name.strip_suffix(" with signatures").unwrap_or(name)
}

/// Converts the failure of a search for locked objects, a call that the cells of release 0.1.0 do not have.
pub(crate) fn lock_search_error(cell: &CellId, error: FailureWithCode) -> BackupError {
    if error.code != TransferErrorCode::UnknownCall {
        return error.failure.into();
    }

    BackupError::Refused(format!(
        "cannot check whether the objects are locked, because cell {cell} runs an older build; upgrade it, or restore \
         without locks by adding --drop-locks"
    ))
}

/// A node of release 0.1.0 gives no witness, so the chain ends when that node is upgraded.
pub(crate) async fn export_backup_page(
    cell_client: &CellClient,
    request: ExportBackup,
) -> Result<(BackupPage, Option<FeedWitness>), TransferFailure> {
    let call = Call::ExportBackup(Tagged(request.clone()));
    match cell_client.call_with_error_code::<(BackupPage, FeedWitness)>(&call).await {
        Ok((page, witness)) => return Ok((page, Some(witness))),
        Err(FailureWithCode { code: TransferErrorCode::UnknownCall, .. }) => {}
        Err(error) => return Err(error.failure),
    }

    let ExportBackup { feed_consumer, position, committed_position, key, witness: _ } = request;
    Ok((cell_client.call(&Call::ExportBackupSealed { feed_consumer, position, committed_position, key }).await?, None))
}

/// A node of release 0.1.0 cannot compare the checksums of a backup. That says nothing about the backup.
pub(crate) fn scan_error(error: FailureWithCode) -> BackupError {
    if error.code == TransferErrorCode::UnknownCall {
        return BackupError::Unavailable(error.to_string());
    }
    error.failure.into()
}
