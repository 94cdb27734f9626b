//! Finds the backup target from which a new fleet is restored, and gives it to that fleet.
//!
//! The fleet file says where the target is, and the recovery file supplies the key and whatever the fleet file omits.

use super::{
    accounts, backup_target, backups,
    host_files::{CurrentHosts, HostFiles},
    host_wait,
    plan::Report,
    planner::EXISTS,
    run::ACCOUNT_PREFIX,
    schema::{Backups, Reference},
    source::Source,
};
use crate::{
    CliError, Connection, GlobalOptions,
    backup_selection::list_stored_backups,
    declarations::Declaration,
    endpoints::{self, host_config::SetHostConfig},
    output::format_time,
    recovery_file::{self, SavedTarget},
    server_code::{BackupError, BackupRepository, SavedSettings},
};
use bulkhead_api::BackupTarget;
use bulkhead_hosting::{files::write_atomically, host_config::HostConfig, process::path_to_string};
use bulkhead_model::Timestamp;
use bulkhead_service::Env;
use std::path::Path;
use tempfile::TempDir;

/// A target that has backups, with a key that opens them.
pub struct RestoreTarget {
    candidate: Candidate,
    pub key: String,
    pub settings: Result<SavedSettings, BackupError>,
    /// See [`BackupRepository::start_times`].
    pub start_times: Vec<Timestamp>,
    /// False if the fleet file selects the accounts to back up.
    pub backs_up_all_accounts: bool,
}

/// A `[backups]` section whose secrets are temporary files.
struct Candidate {
    source: Source,
    section: Backups,
    dir: TempDir,
}

impl RestoreTarget {
    /// Opens the target from this machine, and writes nothing to it. `at` selects earlier backups.
    pub async fn find(keys_file: &Path, fleet_file: Option<&Path>, at: Option<Timestamp>) -> Result<Self, CliError> {
        let name = keys_file.display().to_string();
        let saved = recovery_file::read_for_restore(keys_file)?;
        let (source, declared) = match fleet_file.map(Source::read).transpose()? {
            Some((source, file)) => (source, file.backups),
            None => (Source::named(&name), None),
        };

        let mut keys = saved.keys;
        let declared_key = declared.as_ref().and_then(|section| section.key.as_ref());
        keys.extend(declared_key.and_then(|key| source.content(&["backups", "key"], key).ok()));
        let backs_up_all_accounts = declared.as_ref().is_none_or(|section| section.accounts.is_none());

        let newest = saved.targets.first().map(|saved| saved.target.location.clone());
        let section = declared.or(newest.map(|target| Backups { target, ..Backups::default() })).ok_or_else(|| {
            CliError::Failed(format!(
                "{name} does not say where the backups are; use a newer recovery file, or add --file with a fleet file \
                 that has [backups]"
            ))
        })?;

        let candidate = Candidate::new(source, &section, &saved.targets)?;
        let location = &candidate.section.target;
        if !candidate.has_accounts().await? {
            return Err(CliError::Failed(format!(
                "there are no backups in {location}, so nothing was restored. Check that it is mounted, or set `target` \
                 under [backups] in the fleet file to the place where they are"
            )));
        }

        let mut reason = "it has no backup key".to_owned();
        for key in keys {
            let target = candidate.with_key(&key)?;
            let key_file = target.key_file.clone();
            reason = match BackupRepository::open(target, &Env::system()).await {
                Ok(repository)
                    if repository.has_newest_keys().await.map_err(|error| cannot_read(location, &error))? =>
                {
                    if let Some(at) = at
                        && !repository.has_backup_until(at).await.map_err(|error| cannot_read(location, &error))?
                    {
                        return Err(CliError::Failed(format!(
                            "{location} has no backup up to {}, so nothing was restored. Choose a later time with --at",
                            format_time(at)
                        )));
                    }

                    let settings = repository.load_settings(at).await;
                    let start_times = repository.start_times().await.map_err(|error| cannot_read(location, &error))?;
                    return Ok(Self { candidate, key, settings, start_times, backs_up_all_accounts });
                }
                Ok(_) => "the backup key has been rotated since the file was saved".to_owned(),
                Err(BackupError::Refused(text)) => text.replace(&key_file, "the file"),
                Err(error) => return Err(cannot_read(location, &error)),
            };
        }

        Err(CliError::Failed(format!(
            "{name} cannot decrypt the backups, so nothing was restored: {reason}. Use the newest recovery file of the \
             server or fleet that wrote to {location}"
        )))
    }

    /// Sets the target. Its files become part of the hosts' configuration, so that the key can be rotated.
    pub async fn install(&self, api: &Connection, options: &GlobalOptions) -> Result<(), CliError> {
        let Candidate { source, section, .. } = &self.candidate;
        let hosts = CurrentHosts::fetch(api, options).await?;
        let hosts = hosts.ok_or_else(|| CliError::Failed("this fleet does not run on hosts".into()))?;

        let mut files = HostFiles::new(source, &hosts);
        let target = backups::desired_target(source, section, None, Some(&mut files))?;
        let config = HostConfig { overrides: hosts.summary.overrides.clone(), files: files.into_changed_files() };
        if !config.files.is_empty() {
            let request = SetHostConfig { expected_changed_at: hosts.summary.changed_at, config };
            host_wait::configure(api, &request).await?;
        }

        if api.call(endpoints::backups::OVERVIEW).await?.target.as_ref() != Some(&target) {
            backup_target::set(api, &target, None, &mut Report::default()).await?;
        }
        Ok(())
    }
}

/// Records the file's accounts that have backups as already created. One that was purged, or could not be restored, is
/// then reported as missing, and does not come back empty with its declared keys and grants.
pub async fn record_earlier_accounts(api: &Connection, fleet_file: &Path) -> Result<(), CliError> {
    let (source, file) = Source::read(fleet_file)?;
    let mut stored = list_stored_backups(api).await?;
    stored.retain(|backups| backups.cell.is_none() && (backups.purged || !backups.points.is_empty()));

    let items = accounts::parse(&source, &file)?
        .iter()
        .filter(|account| stored.iter().any(|backups| backups.display_name.as_deref() == Some(account.name())))
        .map(|account| (format!("{ACCOUNT_PREFIX}{}", account.table.email.to_lowercase()), Some(EXISTS.to_owned())))
        .collect();
    Declaration::unattended_fleet_file().save(api, None, &items).await
}

/// Fails if a new fleet would generate a key for a target that already has backups.
pub async fn check_target_is_unused(fleet_file: &Path) -> Result<(), CliError> {
    // Applying the file reports every other error.
    let Ok((source, file)) = Source::read(fleet_file) else { return Ok(()) };
    let section = file.backups.filter(|section| section.key.is_none());
    let Some(Ok(candidate)) = section.map(|section| Candidate::new(source, &section, &[])) else { return Ok(()) };
    if !matches!(candidate.has_accounts().await, Ok(true)) {
        return Ok(());
    }

    Err(CliError::Failed(format!(
        "the backup target {} already has backups, and nothing was changed. To restore them, run this command again \
         with `--restore RECOVERY_FILE`, and add --rehearse for a test. To start empty, give {} another target",
        candidate.section.target,
        fleet_file.display()
    )))
}

fn cannot_read(location: &str, error: &BackupError) -> CliError {
    CliError::Failed(format!("cannot read the backups in {location}, so nothing was restored: {error}"))
}

impl Candidate {
    fn new(source: Source, declared: &Backups, saved_targets: &[SavedTarget]) -> Result<Self, CliError> {
        let dir =
            tempfile::tempdir().map_err(|error| CliError::Failed(format!("cannot create a directory: {error}")))?;
        let location = match declared.target.contains("://") {
            true => declared.target.clone(),
            false => path_to_string(&source.absolute_path(&["backups", "target"], &declared.target)?),
        };

        let saved = saved_targets.iter().find(|saved| saved.target.location == location);
        let copy = |name: &str, reference: Option<&Reference>, saved_content: Option<String>| {
            let content = match reference {
                Some(Reference::Stored(_)) | None => saved_content,
                Some(reference) => Some(source.content(&["backups", name], reference)?),
            };
            let Some(content) = content else { return Ok(None) };

            let file = dir.path().join(name);
            write_atomically(&file, &content)?;
            Ok::<_, CliError>(Some(Reference::File(path_to_string(&file))))
        };

        let saved_credentials = saved.and_then(|saved| saved.credentials.clone()).map(|secret| secret.0);
        let saved_ca = saved.and_then(|saved| saved.ca.clone()).map(|secret| secret.0);
        let saved_target = saved.map(|saved| &saved.target);
        let schedule = saved_target.or(saved_targets.first().map(|saved| &saved.target));
        let section = Backups {
            target: location,
            key: Some(Reference::File(path_to_string(&dir.path().join("key")))),
            credentials: copy("credentials", declared.credentials.as_ref(), saved_credentials)?,
            ca: copy("ca", declared.ca.as_ref(), saved_ca)?,
            signing_region: declared.signing_region.clone().or(saved_target.map(|saved| saved.signing_region.clone())),
            compliance: declared.compliance.or(saved_target.map(|saved| saved.use_compliance_mode)),
            region: declared.region.clone().or(saved_target.and_then(|saved| saved.region.clone())),
            every_hours: declared.every_hours.or(schedule.map(|saved| saved.interval_hours)),
            full_days: declared.full_days.or(schedule.map(|saved| saved.full_interval_days)),
            keep_days: declared.keep_days.or(schedule.map(|saved| saved.keep_days)),
            drill_days: declared.drill_days.or(schedule.map(|saved| saved.drill_interval_days)),
            ..Backups::default()
        };
        Ok(Self { source, section, dir })
    }

    /// Replaces the key, and returns the target with the paths of the temporary files.
    fn with_key(&self, key: &str) -> Result<BackupTarget, CliError> {
        write_atomically(&self.dir.path().join("key"), key)?;
        backups::desired_target(&self.source, &self.section, None, None)
    }

    async fn has_accounts(&self) -> Result<bool, CliError> {
        let target = self.with_key(&"0".repeat(64))?;
        BackupRepository::has_accounts(&target, &Env::system())
            .await
            .map_err(|error| cannot_read(&target.location, &error))
    }
}
