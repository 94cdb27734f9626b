//! Rolls out a setting to further cells while the updated cells stay healthy, and rolls it back otherwise.

#[cfg(test)]
mod tests;

use super::{
    plan::cell_health,
    rules::{NextStep, next_step},
};
use crate::{
    context::{Context, cell_monitor::CellMonitor, controller::Controller},
    directory::{Directory, DirectoryError, command::Command},
    limits::RECONCILE_INTERVAL,
};
use bulkhead_model::Timestamp;
use bulkhead_service::jobs::Job;
use std::time::Duration;

/// The controller that rolls out settings.
pub struct SettingsController(pub Context);

impl Job for SettingsController {
    const NAME: &'static str = "settings";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let cx = &self.0;
        advance_rollouts(&cx.directory, &cx.cell_monitor, cx.env.clock.wall_time()).await.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for SettingsController {}

/// Takes the next step of every rollout.
pub async fn advance_rollouts(
    directory: &Directory,
    cell_monitor: &CellMonitor,
    now: Timestamp,
) -> Result<(), DirectoryError> {
    // The local view may be stale. In that case the command has an outdated expected version, and the directory rejects
    // it.
    let view = directory.local_view();
    let settings = super::read::settings(&view)?;
    let in_progress: Vec<_> =
        settings.into_iter().filter_map(|(name, record)| Some((name, record.version, record.rollout?))).collect();
    if in_progress.is_empty() {
        return Ok(());
    }

    let cells = directory.local_cells()?;
    for (setting, expected_version, rollout) in in_progress {
        let next = next_step(&rollout, now, |id| cell_health(cells.get(id), id, cell_monitor));
        let Some(command) = step_command(&setting, expected_version, next) else { continue };
        tracing::info!(?command, "next step of a setting's rollout");
        if let Err(error) = directory.propose(command).await {
            tracing::warn!(setting, %error, "failed to record a step of a setting's rollout");
        }
    }

    Ok(())
}

fn step_command(setting: &str, expected_version: u64, next: NextStep) -> Option<Command> {
    let setting = setting.to_owned();
    match next {
        NextStep::Bake | NextStep::WaitForCell { .. } => None,
        NextStep::UpdateCell { ready_nodes, .. } => {
            Some(Command::AdvanceSettingRollout { setting, expected_version, ready_nodes: Some(ready_nodes) })
        }
        NextStep::SkipCell { .. } => {
            Some(Command::AdvanceSettingRollout { setting, expected_version, ready_nodes: None })
        }
        NextStep::Finish => Some(Command::FinishSettingRollout { setting, expected_version }),
        NextStep::RollBack { reason } => {
            Some(Command::RollBackSetting { setting, expected_version: Some(expected_version), reason: Some(reason) })
        }
    }
}
