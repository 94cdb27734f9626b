//! What a rollout from release 0.1.0 needs from the command line. Release 0.3.0 deletes this module.

use bulkhead_api::AccountBackupStatus;
use bulkhead_model::{Timestamp, clock::is_far_ahead};

/// Tells by its date whether a requested backup is done, because requests have no numbers until the upgrade is
/// finished. A backup that is dated in the future is an old one, from a clock that was ahead.
pub fn has_backup_since(status: &AccountBackupStatus, requested_at: Timestamp) -> bool {
    status.last_backup.as_ref().is_some_and(|last| last.at >= requested_at && !is_far_ahead(last.at, requested_at))
}
