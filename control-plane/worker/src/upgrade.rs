//! What a worker needs beside control planes and cells of release 0.1.0. Release 0.3.0 deletes this module.

use crate::backups::repository::BackupError;
use bulkhead_model::{CellId, error_text::TransferErrorCode};
use bulkhead_transfer::response::FailureWithCode;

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
