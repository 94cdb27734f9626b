//! `dev down`: stops the fleet's processes.

use crate::{CliError, Output, own_process, server_code::certifications};
use bulkhead_hosting::process::{ProcessManager, StopMode};
use bulkhead_model::text::format_count;
use bulkhead_service::env::Clock;
use std::path::Path;

/// Stops the control plane, then the router, then the cells. Each process finishes its requests first. The data is
/// kept.
///
/// # Errors
/// Fails if a process does not exit.
pub async fn down(data_dir: &Path) -> Result<Output, CliError> {
    own_process::refuse_copy(data_dir)?;
    let process_manager = ProcessManager::new(data_dir.join("run"));
    let clock = Clock::system();
    let mut running_processes = process_manager.list()?;
    running_processes.retain(|process| process.is_alive());

    let stopped_count = running_processes.len();
    // Stop one role at a time. The list is sorted by role, so the control plane (which would restart cell nodes) and
    // the routers (which send requests to cell nodes) are stopped before the cells.
    while let Some(role) = running_processes.first().map(|process| process.role) {
        let names: Vec<_> =
            running_processes.extract_if(.., |process| process.role == role).map(|process| process.name).collect();
        futures::future::try_join_all(names.iter().map(|name| process_manager.stop(name, StopMode::Graceful, &clock)))
            .await?;
    }

    let stopped_load_test_count = certifications::stop_all(&data_dir.join("cells"), &clock).await?;
    let stopped_count = stopped_count + stopped_load_test_count;
    Ok(Output::message(match stopped_count {
        0 => format!("The fleet in {} is not running.", data_dir.display()),
        _ => format!("Stopped {}. The data is kept in {}.", format_count(stopped_count, "process"), data_dir.display()),
    }))
}
