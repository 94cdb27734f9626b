//! Sets the backup target, fails unless the fleet can use it, and checks that its key is saved.

use super::{plan::Report, run::Run, schema::Reference};
use crate::{
    CliError, Connection,
    endpoints::{backups, rotation},
    recovery_file::confirm_backup_key,
};
use bulkhead_api::BackupTarget;
use bulkhead_hosting::host_dir::HostDir;

const UNSAVED_KEY_WARNING: &str = "no account counts as backed up until the backup key is saved. Run `bulkhead \
    recovery-file save FILE`, and keep FILE on another machine.";

/// Counts the backup key as saved if the file supplies it from outside the data directory, and otherwise warns.
pub async fn check_key_is_saved(run: &Run<'_>, report: &mut Report) -> Result<(), CliError> {
    let Some(section) = run.file.backups.as_ref().filter(|_| !run.is_dry_run) else { return Ok(()) };
    if !run.api.call(rotation::LIST).await?.is_backup_key_unsaved {
        return Ok(());
    }

    let keys = ["backups", "key"];
    let is_supplied = match &section.key {
        Some(Reference::File(path)) => {
            !HostDir::new(&run.options.data)?.contains(&run.source.absolute_path(&keys, path)?)
        }
        Some(Reference::Env(_)) => true,
        Some(Reference::Stored(_)) | None => false,
    };

    // A key that can no longer be read does not count.
    let key = section.key.as_ref().filter(|_| is_supplied).and_then(|key| run.source.content(&keys, key).ok());
    let is_saved = match key {
        Some(key) => confirm_backup_key(&run.api, &key).await?,
        None => false,
    };
    report.warnings.extend((!is_saved).then(|| UNSAVED_KEY_WARNING.to_owned()));
    Ok(())
}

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
