//! Keeps the storage formats of the previous program until the upgrade is finished, and finishes it after enough
//! healthy running.
//!
//! Time is counted in health checks that passed, so neither a clock jump nor a suspended machine shortens the wait.

use crate::limits::{UPGRADE_CHECK_INTERVAL, UPGRADE_SAVE_INTERVAL};
use anyhow::Context as _;
use bulkhead_api::{endpoints::monitoring::HEALTH, health::Severity};
use bulkhead_cli::GlobalOptions;
use bulkhead_hosting::host_dir::HostDir;
use bulkhead_service::{
    Env,
    server_upgrade::{self, Formats, ServerUpgrade},
};
use std::time::Duration;

/// Decides whether this build is on trial. `has_way_back` is false if no earlier program could open the data anyway.
pub fn begin(host_dir: &HostDir, has_way_back: bool, is_held: bool) -> anyhow::Result<()> {
    let formats = Formats {
        index: bulkhead_cell::node::standalone::NEWEST_INDEX_FORMAT,
        directory: bulkhead_control_plane::directory::format::NEWEST,
    };
    let upgrade = ServerUpgrade::load(&host_dir.dir, formats, is_held).context("cannot read upgrade.json")?;
    if !has_way_back && !upgrade.is_finished() {
        upgrade.finish().context("cannot write upgrade.json")?;
    }
    upgrade.install();
    Ok(())
}

/// Starts the task that finishes the upgrade when it is due. Data that has the newest formats has nothing to wait for.
pub fn finish_when_due(has_newest_formats: bool, env: &Env) {
    let Some(upgrade) = server_upgrade::unfinished() else { return };
    if has_newest_formats {
        if let Err(error) = upgrade.finish() {
            tracing::warn!(%error, "cannot write upgrade.json");
        }
        return;
    }

    tracing::info!("Note that {}.", upgrade.describe());
    let task_env = env.clone();
    env.tasks.spawn("upgrade", async move {
        task_env.tasks.stop_token().run_until_cancelled(count_healthy_time(upgrade, &task_env)).await;
    });
}

async fn count_healthy_time(upgrade: &'static ServerUpgrade, env: &Env) {
    let mut unsaved_time = Duration::ZERO;
    while !upgrade.is_finished() {
        tokio::time::sleep(UPGRADE_CHECK_INTERVAL).await;
        if upgrade.is_finished() || !is_healthy(upgrade).await {
            continue;
        }

        upgrade.add_healthy_time(UPGRADE_CHECK_INTERVAL);
        unsaved_time += UPGRADE_CHECK_INTERVAL;
        let is_due = upgrade.remaining_time().is_some_and(|time| time.is_zero());
        if !is_due && unsaved_time < UPGRADE_SAVE_INTERVAL {
            continue;
        }

        unsaved_time = Duration::ZERO;
        match env.tasks.run_blocking_work(move || if is_due { upgrade.finish() } else { upgrade.save() }).await {
            Ok(Ok(())) if is_due => tracing::info!("The upgrade is finished. The previous program cannot be used now."),
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot write upgrade.json"),
            Err(error) => tracing::warn!(%error, "cannot write upgrade.json"),
        }
    }
}

/// Warnings do not count, because some of them last for ever, such as that of a server without backups.
async fn is_healthy(upgrade: &ServerUpgrade) -> bool {
    let Ok(api) = GlobalOptions::for_data_dir(upgrade.dir.clone()).connect() else { return false };
    api.call(HEALTH).await.is_ok_and(|health| health.worst_severity() != Some(Severity::Outage))
}
