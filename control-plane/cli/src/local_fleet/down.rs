//! `dev down`: stops the fleet's processes.

use crate::{CliError, Output};
use bulkhead_control_plane::provision::certifications;
use bulkhead_hosting::process::{End, Processes};
use bulkhead_model::text::count;
use bulkhead_service::env::Clock;
use std::path::Path;

/// Stops the control plane, then the router, then the cells. Each process finishes its requests first. The data is kept.
///
/// # Errors
/// When a process does not end.
pub async fn down(data: &Path) -> Result<Output, CliError> {
    let processes = Processes::new(data.join("run"));
    let clock = Clock::system();
    let mut roles = processes.list()?;
    roles.retain(|run| run.is_alive());
    let stopped = roles.len();
    // The list is sorted by role: control plane and routers, which start and use the cells, end before them.
    while let Some(role) = roles.first().map(|run| run.role) {
        let now: Vec<_> = roles.extract_if(.., |run| run.role == role).map(|run| run.name).collect();
        futures::future::try_join_all(now.iter().map(|name| processes.end(name, End::Stop, &clock))).await?;
    }
    let certifications = certifications::end_all(&data.join("cells"), &clock).await?;
    let stopped = stopped + certifications;
    Ok(Output::done(match stopped {
        0 => format!("The fleet in {} is not running.", data.display()),
        _ => format!("Stopped {}. The data is kept in {}.", count(stopped, "process"), data.display()),
    }))
}
