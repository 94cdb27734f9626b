//! Finishes the upgrade of a standalone server, which is upgraded by a restart instead of a rollout.

use crate::{
    context::Context,
    declarations,
    directory::read,
    http::error::HttpError,
    limits::{POLL_INTERVAL, rollouts::FORMAT_SWITCH_TIMEOUT},
    provision::restart_safety::is_in_service,
};
use bulkhead_hosting::protocol::standalone_cell;
use bulkhead_service::server_upgrade::ServerUpgrade;

/// Returns once the new formats are in use. Safe to repeat.
pub async fn finish_upgrade(cx: &Context, upgrade: &'static ServerUpgrade) -> Result<(), HttpError> {
    let saved = cx.env.tasks.run_blocking_work(|| upgrade.finish()).await.map_err(HttpError::unavailable)?;
    saved.map_err(|error| {
        HttpError::unavailable(format!(
            "cannot finish the upgrade, because the data directory is not writable: {error}"
        ))
    })?;

    let deadline = cx.env.clock.now() + FORMAT_SWITCH_TIMEOUT;
    while !uses_new_formats(cx, upgrade).await? {
        if cx.env.clock.now() >= deadline {
            return Err(HttpError::unavailable(
                "the upgrade is finished, but the new formats are not in use yet; see `bulkhead health`",
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    // This moves the records of declarations into the directory, where hosts that join will find them.
    declarations::plan::record_file(cx).await.map(drop)
}

async fn uses_new_formats(cx: &Context, upgrade: &ServerUpgrade) -> Result<bool, HttpError> {
    if cx.directory.raft_replica().format_version() < upgrade.formats.directory {
        return Ok(false);
    }

    let id = standalone_cell();
    let cell = read::cell(&cx.directory.linearizable_view().await?, &id)?;
    let Some(cell) = cell.filter(is_in_service) else { return Ok(true) };
    Ok(cx.cell_admin.index_format(&id, &cell.nodes).await.is_ok_and(|format| format >= upgrade.formats.index))
}
