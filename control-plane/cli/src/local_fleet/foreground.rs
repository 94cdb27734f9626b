//! `dev up --foreground`: detects that the control plane has exited. It restarts the other processes, but nothing
//! restarts it, so the command must fail for its own supervisor to act.

use crate::{CliError, limits::DEV_CONTROL_PLANE_MISSING_SECONDS_MAX};
use bulkhead_hosting::{
    process::ProcessManager,
    process_record::{ProcessRecord, ProcessRole},
};
use std::{path::Path, time::Duration};

/// Runs for as long as a control-plane node is running or was stopped by an operator.
///
/// # Errors
/// Fails once all control-plane nodes have exited.
pub async fn watch_control_plane(data_dir: &Path) -> Result<(), CliError> {
    let process_manager = ProcessManager::new(data_dir.join("run"));
    let is_running_or_stopped = |process: &ProcessRecord| {
        process.role == ProcessRole::ControlPlane && (process.is_alive() || process.is_stopped_by_operator)
    };

    let mut missing_seconds = 0;
    while missing_seconds < DEV_CONTROL_PLANE_MISSING_SECONDS_MAX {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // If the records cannot be read, the state is unknown, which is no reason to stop the fleet.
        let is_missing = process_manager.list().is_ok_and(|processes| !processes.iter().any(is_running_or_stopped));
        missing_seconds = if is_missing { missing_seconds + 1 } else { 0 };
    }

    Err(CliError::Failed(format!(
        "the control plane has exited, so the fleet was stopped; see the logs in {}, and run the command again",
        data_dir.display()
    )))
}
