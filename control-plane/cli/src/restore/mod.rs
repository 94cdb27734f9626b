//! `--restore` of `bulkhead server` and `bulkhead init`: restores a new fleet from the backups of a lost one.
//!
//! Every step can be repeated. A file in the data directory records that a restore has begun, so that a partial one is
//! never served, and that it has finished, so that the option can stay in place.

mod accounts;
pub(crate) mod unused_accounts;

use crate::{
    CliError, Connection, GlobalOptions, WaitOption,
    declarations::Declaration,
    endpoints::{backups, settings},
    fleet_file::restore_target::{self, RestoreTarget},
    host::agent_service::run_as_agent_user,
    limits::OPERATION_WAIT_SECONDS,
    paused_actions::paused_actions_notice,
    recovery_file,
    server_code::{BackupError, SavedSettings},
    setting,
};
use bulkhead_api::{BackupScope, SetSetting, SettingTarget, periods::parse_time};
use bulkhead_hosting::host_dir::{self, HostDir};
use bulkhead_model::{Timestamp, api::declarations::ItemUpdates};
use clap::Args;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

const STATE_FILE: &str = "restore.json";
const REHEARSAL_NOTE: &str = "This is a rehearsal. It makes no backups, orders no certificates and ignores [backups] in \
    the fleet file. Webhooks, replication and scheduled deletions are paused. To make it the real one, run `bulkhead \
    backup take-over`, and apply the fleet file again.";

#[derive(Debug, Clone, Default, Args)]
pub struct RestoreOptions {
    /// Recovery file, or backup key, with which to restore all accounts first. Has no effect once that is done.
    #[arg(long = "restore", env = "BULKHEAD_RESTORE", value_name = "FILE")]
    keys_file: Option<PathBuf>,
    /// With --restore: use the backups up to this time.
    #[arg(long, env = "BULKHEAD_RESTORE_AT", value_name = "TIME", value_parser = |text: &str| parse_time("--at", text))]
    at: Option<Timestamp>,
    /// With --restore: only test, and leave production unchanged.
    #[arg(long, env = "BULKHEAD_REHEARSE")]
    rehearse: bool,
    /// With --restore: skip damaged backups and restore the rest.
    #[arg(long)]
    skip_damaged: bool,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct RestoreState {
    is_rehearsal: bool,
    is_finished: bool,
    at: Option<Timestamp>,
}

impl RestoreState {
    fn load(host_dir: &HostDir) -> Result<Option<Self>, CliError> {
        Ok(host_dir::read_json(&host_dir.file_path(STATE_FILE))?)
    }

    fn save(self, host_dir: &HostDir) -> Result<(), CliError> {
        run_as_agent_user(host_dir, || Ok(host_dir::write_json(&host_dir.file_path(STATE_FILE), &self)?))
    }
}

impl RestoreOptions {
    /// Checks the options against the directory. For a new one, also checks the files and the target. Changes nothing.
    ///
    /// # Errors
    /// Fails with what the operator must do. The same applies to the following methods.
    pub async fn check(&self, host_dir: &HostDir, fleet_file: Option<&Path>, is_new: bool) -> Result<(), CliError> {
        if let Some(reason) = self.conflict(RestoreState::load(host_dir)?, is_new) {
            return Err(CliError::Failed(format!("{}: {reason}", host_dir.dir.display())));
        }

        match (&self.keys_file, fleet_file) {
            (Some(_), _) if is_new => self.find_target(fleet_file).await.map(drop),
            (None, Some(file)) if is_new => Box::pin(restore_target::check_target_is_unused(file)).await,
            (_, _) => Ok(()),
        }
    }

    fn conflict(&self, state: Option<RestoreState>, is_new: bool) -> Option<&'static str> {
        let is_requested = self.keys_file.is_some();
        match state {
            None if !is_requested && (self.at.is_some() || self.rehearse || self.skip_damaged) => {
                Some("--at, --rehearse and --skip-damaged require --restore")
            }
            None | Some(RestoreState { is_rehearsal: false, .. }) if self.rehearse && (state.is_some() || !is_new) => {
                Some("this directory is in use, and is not that of a rehearsal; choose an empty one")
            }
            Some(RestoreState { is_finished: false, is_rehearsal: true, .. }) if !is_requested || !self.rehearse => {
                Some(
                    "a rehearsal has not finished; continue it with --restore and --rehearse, or choose an empty directory",
                )
            }
            Some(RestoreState { is_finished: false, .. }) if !is_requested => {
                Some("a restore has not finished; run the command with --restore again to continue it")
            }
            Some(RestoreState { is_finished, at, .. }) if at != self.at && (self.at.is_some() || !is_finished) => {
                Some("the restore into this directory was begun with a different --at; choose an empty directory")
            }
            Some(_) | None => None,
        }
    }

    /// Returns whether a restore is requested and has not finished.
    ///
    /// # Errors
    /// See [`Self::check`].
    pub fn is_pending(&self, host_dir: &HostDir) -> Result<bool, CliError> {
        Ok(self.keys_file.is_some() && RestoreState::load(host_dir)?.is_none_or(|state| !state.is_finished))
    }

    /// Returns the region of the lost fleet, if the recovery file has it.
    pub(crate) fn region(&self) -> Result<Option<String>, CliError> {
        let saved = self.keys_file.as_deref().map(recovery_file::read_for_restore).transpose()?;
        Ok(saved.and_then(|saved| saved.region))
    }

    /// Records the start of the restore, and returns true, unless the fleet is in use.
    ///
    /// # Errors
    /// See [`Self::check`].
    pub async fn begin(&self, options: &GlobalOptions, fleet_file: Option<&Path>) -> Result<bool, CliError> {
        let host_dir = HostDir::new(&options.data)?;
        if RestoreState::load(&host_dir)?.is_some() {
            return Ok(true);
        }
        if !unused_accounts::is_fleet_unused(&options.connect()?).await? {
            return Ok(false);
        }

        self.find_target(fleet_file).await?;
        self.record(&host_dir, false).map(|()| true)
    }

    /// # Errors
    /// See [`Self::check`].
    pub fn record(&self, host_dir: &HostDir, is_finished: bool) -> Result<(), CliError> {
        RestoreState { is_rehearsal: self.rehearse, is_finished, at: self.at }.save(host_dir)
    }

    async fn find_target(&self, fleet_file: Option<&Path>) -> Result<RestoreTarget, CliError> {
        let keys_file = self.keys_file.as_deref().ok_or_else(|| CliError::Failed("--restore is missing".into()))?;
        Box::pin(RestoreTarget::find(keys_file, fleet_file, self.at)).await
    }

    /// Restores the settings and all accounts, and returns a summary. The caller then applies the fleet file.
    ///
    /// # Errors
    /// See [`Self::check`].
    pub async fn run(&self, options: &GlobalOptions, fleet_file: Option<&Path>) -> Result<String, CliError> {
        // An idempotency key covers only one request.
        let options = &GlobalOptions { idempotency_key: None, ..options.clone() };
        let api = &options.connect()?;
        let target = self.find_target(fleet_file).await?;

        // Without a record, a fleet with restored accounts would take its fleet file as already applied.
        Declaration::unattended_fleet_file().save(api, None, &ItemUpdates::new()).await?;

        if self.rehearse {
            api.call(backups::DETACH).await?;
        }
        Box::pin(target.install(api, options)).await?;

        let host_dir = HostDir::new(&options.data)?;
        if self.keys_file.as_ref().is_some_and(|file| !host_dir.contains(file)) {
            recovery_file::confirm_backup_key(api, &target.key).await?;
        }

        let mut summary = String::new();
        match &target.settings {
            Ok(saved) => restore_settings(api, saved).await?,
            Err(error @ BackupError::Damaged { .. }) if self.skip_damaged => {
                summary += &format!("The settings were not restored: {error}\n");
            }
            Err(error) => {
                let advice = "Run the command again, with --skip-damaged to do without damaged settings";
                return Err(CliError::Failed(format!("cannot restore the settings: {error}. {advice}")));
            }
        }

        summary += &Box::pin(accounts::restore_all(api, self, &target.start_times)).await?;
        if let Some(file) = fleet_file {
            Box::pin(restore_target::record_earlier_accounts(api, file)).await?;
        }
        if self.rehearse {
            return Ok(summary + REHEARSAL_NOTE);
        }

        api.call(backups::TAKE_OVER_TARGET).await?;
        if target.backs_up_all_accounts {
            api.call_with_body(backups::START, &BackupScope::All).await?;
        }

        let restored = api.list_accounts().await?.into_iter().map(|account| account.account_id).collect();
        summary += "The backup target was taken over, and backups continue.\n";
        Ok(summary + &paused_actions_notice(api, restored).await)
    }
}

async fn restore_settings(api: &Connection, saved: &SavedSettings) -> Result<(), CliError> {
    let wait = WaitOption { wait: OPERATION_WAIT_SECONDS };
    for current in api.call(settings::LIST).await? {
        let current = setting::watch(api, current, wait).await?;
        let Some(value) = saved.get(&current.name).filter(|value| current.values.fleet.as_ref() != Some(*value)) else {
            continue;
        };

        let request = SetSetting {
            value: Some(value.value.clone()),
            percent_overrides: value.percent_overrides.clone(),
            target: SettingTarget::Fleet,
            expected_version: Some(current.version),
            bake_seconds: Some(0),
        };
        let changing = api.call_with_body(settings::SET.with_ids(&current.name), &request).await?;
        setting::watch(api, changing, wait).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_restore_is_not_served_and_production_is_never_a_rehearsal() {
        let options = |restores: bool, rehearse| RestoreOptions {
            keys_file: restores.then(|| "recovery.toml".into()),
            at: None,
            rehearse,
            skip_damaged: false,
        };
        let state = |is_rehearsal, is_finished| Some(RestoreState { is_rehearsal, is_finished, at: None });

        // The columns are no option, --restore, and --restore with --rehearse.
        for (state, is_new, expected) in [
            (None, true, [true, true, true]),
            (None, false, [true, true, false]),
            (state(false, false), false, [false, true, false]),
            (state(false, true), false, [true, true, false]),
            (state(true, false), false, [false, false, true]),
            (state(true, true), false, [true, true, true]),
        ] {
            let choices = [options(false, false), options(true, false), options(true, true)];
            assert_eq!(choices.map(|options| options.conflict(state, is_new).is_none()), expected, "{state:?}");
        }
        assert!(options(false, true).conflict(None, true).is_some());

        // A restore keeps its time, which can be omitted once it has finished.
        for (is_finished, expected) in [(false, [false, true, false]), (true, [true, true, false])] {
            let state = Some(RestoreState { is_rehearsal: false, is_finished, at: Some(Timestamp(1)) });
            let choices =
                [None, Some(1), Some(2)].map(|at| RestoreOptions { at: at.map(Timestamp), ..options(true, false) });
            assert_eq!(choices.map(|options| options.conflict(state, false).is_none()), expected, "{state:?}");
        }
    }
}
