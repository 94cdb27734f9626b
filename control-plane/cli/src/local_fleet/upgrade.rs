//! Upgrades an existing local fleet with a short rollout when `dev up` runs from a new build.

use super::{LocalFleetError, layout::FleetLayout};
use crate::{
    CliError, Connection, WaitOption,
    endpoints::rollouts,
    limits::{DEV_BAKE_REQUESTS, DEV_BAKE_SECONDS, DEV_OPERATION_TIMEOUT},
    rollout,
};
use bulkhead_api::rollout::RolloutCriteria;
use bulkhead_hosting::{
    cold_start, files,
    host_dir::HostDir,
    limits::CONFIG_CHECK_TIMEOUT,
    process::{ProcessManager, ProcessSpec},
    process_record::ProcessRecord,
};
use bulkhead_service::build;
use std::{fs, io, path::Path, process::Stdio};
use tokio::time::timeout;

/// The file that records which build last ran `dev up`. If the same build runs it again, no upgrade is started, so that
/// the result of a manual `bulkhead rollout` is not undone.
const LAST_BUILD_FILE: &str = "build";

/// If the fleet is stopped, makes it start with this executable in place of builds that no rollout can upgrade.
pub async fn retire_old_builds(layout: &FleetLayout) -> Result<(), CliError> {
    for build in cold_start::retire_old_builds(&HostDir { dir: layout.file_path("") }).await? {
        eprintln!("Build {build} is too old for a rollout, so the fleet starts with {}.", build::current_build());
    }
    Ok(())
}

/// Returns `process_record` with its program set to the build that a rollout assigned to the process, or else to the
/// binary next to this executable.
pub fn record_with_assigned_build(layout: &FleetLayout, process_record: ProcessRecord) -> ProcessRecord {
    if uses_rollout_build(layout, &process_record) {
        process_record
    } else {
        process_record.with_program_in(&layout.binary_dir)
    }
}

/// Like [`record_with_assigned_build`], but for the specification of a process other than a cell node. The assigned
/// build is not used if it cannot read the configuration that this executable has written.
pub async fn spec_with_assigned_build(
    layout: &FleetLayout,
    processes: &ProcessManager,
    spec: ProcessSpec,
) -> Result<ProcessSpec, CliError> {
    let Some(process_record) = processes
        .find(&spec.name)?
        .filter(|process_record| uses_rollout_build(layout, process_record) && !process_record.is_alive())
    else {
        return Ok(spec);
    };

    let argv: Vec<String> = process_record.argv.into_iter().take(1).chain(spec.argv.iter().skip(1).cloned()).collect();
    let mut config_check = tokio::process::Command::new(&argv[0]);
    config_check.args(&argv[1..]).arg("--check").stdin(Stdio::null()).kill_on_drop(true);
    if matches!(timeout(CONFIG_CHECK_TIMEOUT, config_check.output()).await, Ok(Ok(output)) if output.status.success()) {
        return Ok(ProcessSpec { argv, ..spec });
    }

    eprintln!("Upgrading {} immediately, because its previous build cannot read the new configuration.", spec.name);
    Ok(spec)
}

fn uses_rollout_build(layout: &FleetLayout, process_record: &ProcessRecord) -> bool {
    process_record.has_program_under(&layout.file_path("builds")) && Path::new(&process_record.argv[0]).is_file()
}

/// Whether this is the first time that this build runs `dev up` for this fleet.
pub fn is_new_build(layout: &FleetLayout) -> Result<bool, LocalFleetError> {
    let file = layout.file_path(LAST_BUILD_FILE);
    match fs::read_to_string(&file) {
        Ok(last_build) => Ok(last_build != build::current_build()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(LocalFleetError::File { file, error }),
    }
}

/// Rolls out this build, unless all processes already run it and it has been tested with the blueprint of every cell.
/// Returns whether a rollout was needed.
pub async fn upgrade_if_needed(layout: &FleetLayout, api: &Connection) -> Result<bool, CliError> {
    let status = api.call(rollouts::STATUS).await?;
    let is_rollout_needed = status.processes_by_build.keys().any(|build| build != build::current_build())
        || !status.unproven_cells.is_empty();
    if is_rollout_needed {
        eprintln!("Upgrading the fleet to build {}.", build::current_build());
        let criteria = RolloutCriteria {
            bake_seconds: DEV_BAKE_SECONDS,
            requests_min: DEV_BAKE_REQUESTS,
            finishes_automatically: true,
        };
        let status = rollout::start(
            api,
            &layout.binary_dir,
            criteria,
            false,
            WaitOption { wait: DEV_OPERATION_TIMEOUT.as_secs() },
        )
        .await?;

        if let Some(rollout) = status.rollout.filter(|rollout| rollout.is_in_progress()) {
            let reason =
                format!("the upgrade has not finished ({}); check `bulkhead rollout status`", rollout.progress);
            return Err(CliError::Failed(reason));
        }
    }

    files::write_atomically(&layout.file_path(LAST_BUILD_FILE), build::current_build())?;
    Ok(is_rollout_needed)
}
