//! Converts errors of the directory and of cells to `BackupError`.

use crate::{cell_client::CellError, directory::DirectoryError};
use bulkhead_worker::backups::repository::BackupError;

impl From<DirectoryError> for BackupError {
    fn from(error: DirectoryError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<CellError> for BackupError {
    fn from(error: CellError) -> Self {
        Self::Unavailable(error.to_string())
    }
}
