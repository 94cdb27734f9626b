//! Upgrades an existing local fleet with a short rollout when `dev up` runs from a new build.

use super::{DevError, layout::FleetLayout};
use crate::{
    CliError, Connection, WaitOption,
    endpoints::rollouts,
    limits::{DEV_STAMP_TIMEOUT, DEV_WAVE_REQUESTS, DEV_WAVE_SECONDS},
    rollout,
};
use bulkhead_control_plane::directory::record::rollout::RolloutPace;
use bulkhead_hosting::{
    files,
    limits::CONFIG_CHECK_TIMEOUT,
    process::{ProcessManager, ProcessSpec},
    run_file::ProcessRecord,
};
use bulkhead_service::build;
use std::{fs, io, path::Path, process::Stdio};
use tokio::time::timeout;

/// The file that records which build last ran `dev up`. If the same build runs it again, no upgrade is started, so that
/// the result of a manual `bulkhead rollout` is not undone.
const LAST_BUILD_FILE: &str = "build";

/// Returns `run_file` (the record of a process) with the program that the process should run: the build that a rollout
/// assigned to it, or else the binary next to this executable.
pub fn with_assigned_program(layout: &FleetLayout, run_file: ProcessRecord) -> ProcessRecord {
    if uses_rollout_build(layout, &run_file) { run_file } else { run_file.with_program_in(&layout.binary_dir) }
}

/// Like [`with_assigned_program`], but for a router or a control plane. The assigned build is not used if it cannot
/// read the configuration that this build has written.
pub async fn with_assigned_build(
    layout: &FleetLayout,
    processes: &ProcessManager,
    spec: ProcessSpec,
) -> Result<ProcessSpec, CliError> {
    let Some(run_file) =
        processes.find(&spec.name)?.filter(|run_file| uses_rollout_build(layout, run_file) && !run_file.is_alive())
    else {
        return Ok(spec);
    };

    let argv: Vec<String> = run_file.argv.into_iter().take(1).chain(spec.argv.iter().skip(1).cloned()).collect();
    let mut config_check = tokio::process::Command::new(&argv[0]);
    config_check.args(&argv[1..]).arg("--check").stdin(Stdio::null()).kill_on_drop(true);
    if matches!(timeout(CONFIG_CHECK_TIMEOUT, config_check.output()).await, Ok(Ok(output)) if output.status.success()) {
        return Ok(ProcessSpec { argv, ..spec });
    }

    eprintln!("Upgrading {} immediately, because its previous build cannot read the new configuration.", spec.name);
    Ok(spec)
}

fn uses_rollout_build(layout: &FleetLayout, run_file: &ProcessRecord) -> bool {
    run_file.has_program_under(&layout.file_path("builds")) && Path::new(&run_file.argv[0]).is_file()
}

/// Whether this is the first time that this build runs `dev up` for this fleet.
pub fn is_new_build(layout: &FleetLayout) -> Result<bool, DevError> {
    let file = layout.file_path(LAST_BUILD_FILE);
    match fs::read_to_string(&file) {
        Ok(last_build) => Ok(last_build != build::current_build()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(reason) => Err(DevError::File { file, error: reason }),
    }
}

/// Rolls out this build, unless the fleet already runs it and it is proven (known to work for every blueprint). Returns
/// whether a rollout was needed.
pub async fn upgrade(layout: &FleetLayout, api: &Connection) -> Result<bool, CliError> {
    let status = api.call(rollouts::STATUS).await?;
    let is_needed = status.processes_by_build.keys().any(|build| build != build::current_build())
        || !status.unproven_cells.is_empty();
    if is_needed {
        eprintln!("Upgrading the fleet to build {}.", build::current_build());
        let pace = RolloutPace {
            bake_seconds: DEV_WAVE_SECONDS,
            requests_min: DEV_WAVE_REQUESTS,
            finishes_automatically: true,
        };
        let status =
            rollout::start(api, &layout.binary_dir, pace, false, WaitOption { wait: DEV_STAMP_TIMEOUT.as_secs() })
                .await?;

        if let Some(rollout) = status.rollout.filter(|rollout| rollout.is_in_progress()) {
            let reason =
                format!("the upgrade has not finished ({}); check `bulkhead rollout status`", rollout.progress);
            return Err(CliError::Failed(reason));
        }
    }

    files::write_atomically(&layout.file_path(LAST_BUILD_FILE), build::current_build())?;
    Ok(is_needed)
}
