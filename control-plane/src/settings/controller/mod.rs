//! Rolls out a setting to further cells while the updated cells stay healthy, and rolls it back otherwise.

#[cfg(test)]
mod tests;

use super::{
    plan::look,
    rules::{Next, next},
};
use crate::{
    context::{Context, controller::Controller, watch::Watch},
    directory::{Directory, DirectoryError, command::Command},
    limits::RECONCILE_INTERVAL,
};
use bulkhead_model::Timestamp;
use bulkhead_service::jobs::Job;
use std::time::Duration;

/// The controller of settings.
pub struct RollOutSettings(pub Context);

impl Job for RollOutSettings {
    const NAME: &'static str = "settings";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let cx = &self.0;
        pass(&cx.directory, &cx.watch, cx.env.clock.wall()).await.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for RollOutSettings {}

/// Takes the next step of every rollout.
pub async fn pass(directory: &Directory, watch: &Watch, now: Timestamp) -> Result<(), DirectoryError> {
    // The local view may be stale; the directory then refuses the step.
    let view = directory.local_view();
    let settings = super::read::settings(&view)?;
    let under_way: Vec<_> =
        settings.into_iter().filter_map(|(name, record)| Some((name, record.version, record.rollout?))).collect();
    if under_way.is_empty() {
        return Ok(());
    }
    let cells = directory.local_cells()?;
    for (setting, seen, rollout) in under_way {
        let next = next(&rollout, now, |id| look(cells.get(id), id, watch));
        let Some(command) = command(&setting, seen, next) else { continue };
        tracing::info!(?command, "next step of a setting's rollout");
        if let Err(error) = directory.propose(command).await {
            tracing::warn!(setting, %error, "failed to record a step of a setting's rollout");
        }
    }
    Ok(())
}

fn command(setting: &str, seen: u64, next: Next) -> Option<Command> {
    let setting = setting.to_owned();
    match next {
        Next::Bake | Next::Unseen { .. } => None,
        Next::Step { ready, .. } => Some(Command::StepSetting { setting, seen, ready: Some(ready) }),
        Next::Skip { .. } => Some(Command::StepSetting { setting, seen, ready: None }),
        Next::Finish => Some(Command::FinishSetting { setting, seen }),
        Next::Back { why } => Some(Command::RollBackSetting { setting, expected: Some(seen), why: Some(why) }),
    }
}
