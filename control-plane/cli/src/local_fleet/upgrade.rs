//! Upgrades an existing local fleet with a short rollout when `dev up` runs from a new build.

use super::{DevError, layout::Layout};
use crate::{
    CliError, Connection, Wait,
    endpoints::rollouts,
    limits::{DEV_STAMP_WAIT, DEV_WAVE_REQUESTS, DEV_WAVE_SECONDS},
    rollout,
};
use bulkhead_control_plane::directory::record::rollout::Pace;
use bulkhead_hosting::{
    files,
    limits::CONFIG_CHECK_TIMEOUT,
    process::{Processes, Spec},
    run_file::RunFile,
};
use bulkhead_service::build;
use std::{fs, io, path::Path, process::Stdio};
use tokio::time::timeout;

/// The file that records the build of the last `dev up`. Running the same build again does not undo a later `bulkhead rollout`.
const LAST_BUILD: &str = "build";

/// A process starts with the build that a rollout has given it, and otherwise with the programs beside this one.
pub fn with_its_program(layout: &Layout, run: RunFile) -> RunFile {
    if is_kept(layout, &run) { run } else { run.with_program_in(&layout.binaries) }
}

/// The same for a router or a control plane, unless that build cannot read the configuration that this one has written.
pub async fn with_its_build(layout: &Layout, processes: &Processes, spec: Spec) -> Result<Spec, CliError> {
    let Some(run) = processes.find(&spec.name)?.filter(|run| is_kept(layout, run) && !run.is_alive()) else {
        return Ok(spec);
    };
    let argv: Vec<String> = run.argv.into_iter().take(1).chain(spec.argv.iter().skip(1).cloned()).collect();
    let mut check = tokio::process::Command::new(&argv[0]);
    check.args(&argv[1..]).arg("--check").stdin(Stdio::null()).kill_on_drop(true);
    if matches!(timeout(CONFIG_CHECK_TIMEOUT, check.output()).await, Ok(Ok(said)) if said.status.success()) {
        return Ok(Spec { argv, ..spec });
    }
    eprintln!("Upgrading {} immediately, because its previous build cannot read the new configuration.", spec.name);
    Ok(spec)
}

fn is_kept(layout: &Layout, run: &RunFile) -> bool {
    run.starts_below(&layout.file("builds")) && Path::new(&run.argv[0]).is_file()
}

/// Whether this is the first `dev up` of this build here.
pub fn is_new(layout: &Layout) -> Result<bool, DevError> {
    let file = layout.file(LAST_BUILD);
    match fs::read_to_string(&file) {
        Ok(last) => Ok(last != build::own()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(why) => Err(DevError::File { file, why }),
    }
}

/// Rolls this build out, unless the fleet runs it and it is proven. Returns whether it did.
pub async fn upgrade(layout: &Layout, api: &Connection) -> Result<bool, CliError> {
    let status = api.call(rollouts::STATUS).await?;
    let is_needed = status.builds.keys().any(|build| build != build::own()) || !status.unproven.is_empty();
    if is_needed {
        eprintln!("Upgrading the fleet to build {}.", build::own());
        let pace = Pace { bake_seconds: DEV_WAVE_SECONDS, requests: DEV_WAVE_REQUESTS, finishes: true };
        let status =
            rollout::start(api, &layout.binaries, pace, false, Wait { wait: DEV_STAMP_WAIT.as_secs() }).await?;
        if let Some(rollout) = status.rollout.filter(|rollout| rollout.is_under_way()) {
            let why = format!("the upgrade has not finished ({}); check `bulkhead rollout status`", rollout.progress);
            return Err(CliError::Refused(why));
        }
    }
    files::replace(&layout.file(LAST_BUILD), build::own())?;
    Ok(is_needed)
}
