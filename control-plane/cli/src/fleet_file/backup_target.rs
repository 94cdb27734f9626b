//! Sets the backup target, and fails unless the fleet can use it.

use super::plan::Report;
use crate::{CliError, Connection, endpoints::backups};
use bulkhead_api::BackupTarget;

/// Whether a warning of the control plane says that a process cannot use the target.
pub fn is_unusable(warning: &str) -> bool {
    warning.contains(" cannot use the target: ")
}

pub async fn set(
    api: &Connection,
    target: &BackupTarget,
    previous: Option<&BackupTarget>,
    report: &mut Report,
) -> Result<(), CliError> {
    let result = api.call_with_body(backups::SET_TARGET, target).await;

    // The control plane stores a target before it writes to it. If it stayed, the next run would find nothing to do.
    let error_text = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
    if let Some(previous) = previous.filter(|_| error_text.contains("is not writable")) {
        let outcome = match api.call_with_body(backups::SET_TARGET, previous).await {
            Ok(_) => "The previous target is in use again.".to_owned(),
            Err(error) => format!("Returning to the previous target failed too, so backups may not work: {error}"),
        };
        return Err(CliError::Failed(format!("{error_text}\n{outcome}")));
    }

    let overview = result?;
    report.has_foreign_target = overview.read_only_reason.is_some();
    report.warnings.extend(overview.read_only_reason);
    if let Some(problem) = overview.warnings.iter().find(|warning| is_unusable(warning)) {
        return Err(CliError::Failed(format!("the backup target is set, but {problem}")));
    }

    report.warnings.extend(overview.warnings);
    Ok(())
}
