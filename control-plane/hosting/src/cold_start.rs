//! Upgrades a machine whose builds are older than the [floor](bulkhead_model::upgrade_floor).
//!
//! A process normally starts with the build that the last rollout recorded. No rollout can leave a build below the
//! floor, so in a cold start such builds are *retired*: their directories are renamed, and the running program takes
//! their place.

use crate::{
    builds,
    error::{HostError, io_error_at},
    host_dir::HostDir,
    process_record::ProcessRecord,
};
use bulkhead_model::upgrade_floor::{DIRECTORY_FORMAT_FLOOR, FLOOR_RELEASE, INDEX_FORMAT_FLOOR};
use bulkhead_service::{build, durable};
use std::path::PathBuf;

/// What an operator does with a fleet that a rollout cannot upgrade.
pub const INSTRUCTIONS: &str = "A rollout must start from release 0.1.0 or later, with a finished upgrade. If the last \
    upgrade is on trial, run `bulkhead rollout finish`. To upgrade an older fleet, stop all of it, as \
    \"Upgrade by a cold start\" in the manual describes.";

/// Returns whether a build may be below the floor, judging by its name. All such builds have the floor's version.
pub fn may_be_below_floor(build: &str) -> bool {
    build.split('+').next() == Some(FLOOR_RELEASE)
}

/// Returns whether an installed build is below the floor.
///
/// # Errors
/// Fails if the answer is unknown, because the build's program cannot be run.
pub async fn is_below_floor(host_dir: &HostDir, build: &str) -> Result<bool, HostError> {
    if !may_be_below_floor(build) {
        return Ok(false);
    }

    let info = builds::query_info(&builds::dir(host_dir, build)?.join("bulkhead")).await?;
    Ok(info.is_none_or(|info| {
        info.index_formats.newest < INDEX_FORMAT_FLOOR || info.directory_formats.newest < DIRECTORY_FORMAT_FLOOR
    }))
}

/// Retires the installed builds that are below the floor, unless one of the machine's processes is running. Returns
/// their names.
///
/// # Errors
/// Fails if a build cannot be examined or renamed.
pub async fn retire_old_builds(host_dir: &HostDir) -> Result<Vec<String>, HostError> {
    let mut retired_builds = Vec::new();
    if host_dir.process_manager().list()?.iter().any(ProcessRecord::is_alive) {
        return Ok(retired_builds);
    }

    for build in builds::list(host_dir)? {
        if is_below_floor(host_dir, &build).await? {
            // The replacement must exist before anything is directed to it.
            builds::install_running_program(host_dir, builds::open_running_program()?)?;
            let dir = builds::dir(host_dir, &build)?;
            durable::sync_and_rename(&dir, &retired_dir(host_dir, &build)).map_err(io_error_at(&dir))?;
            retired_builds.push(build);
        }
    }
    Ok(retired_builds)
}

/// Like [`retire_old_builds`], but only if the operator has created the file `cold-start`, which is then deleted. A
/// host cannot see whether the others have stopped, and a mere reboot must not begin an irreversible upgrade.
///
/// # Errors
/// Fails like [`retire_old_builds`].
pub async fn retire_old_builds_if_requested(host_dir: &HostDir) -> Result<Vec<String>, HostError> {
    let request = host_dir.file_path("cold-start");
    if !request.try_exists().map_err(io_error_at(&request))? {
        return Ok(Vec::new());
    }

    let retired_builds = retire_old_builds(host_dir).await?;
    if !retired_builds.is_empty() {
        std::fs::remove_file(&request).map_err(io_error_at(&request))?;
    }
    Ok(retired_builds)
}

/// Returns the build to run where `build` is recorded: that of the running program if `build` was retired.
pub fn build_to_run<'a>(host_dir: &HostDir, build: &'a str) -> &'a str {
    if may_be_below_floor(build) && retired_dir(host_dir, build).is_dir() { build::current_build() } else { build }
}

fn retired_dir(host_dir: &HostDir, build: &str) -> PathBuf {
    host_dir.file_path("builds").join(format!("retired-{build}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::PermissionsExt as _};

    fn install_script(host_dir: &HostDir, build: &str, script: &str) {
        let dir = builds::dir(host_dir, build).expect("a valid name");
        fs::create_dir_all(&dir).expect("writable");
        fs::write(dir.join("bulkhead"), format!("#!/bin/sh\n{script}\n")).expect("writable");
        fs::set_permissions(dir.join("bulkhead"), fs::Permissions::from_mode(0o755)).expect("writable");
    }

    fn about(index: u8, directory: u8) -> String {
        let range = |newest| format!(r#"{{"oldest":1,"newest":{newest}}}"#);
        format!(r#"echo '{{"build":"0.1.0","index":{},"directory":{}}}'"#, range(index), range(directory))
    }

    #[tokio::test]
    async fn only_builds_that_are_known_to_be_below_the_floor_are_replaced() {
        let temp_dir = tempfile::tempdir().expect("a temporary directory");
        let host_dir = HostDir::new(temp_dir.path()).expect("absolute");
        install_script(&host_dir, "0.1.0+a", "exit 2");
        install_script(&host_dir, "0.1.0+b", &about(14, 12));
        install_script(&host_dir, "0.1.0+c", &about(15, 13));
        // Spares the test a copy of its own program.
        install_script(&host_dir, build::current_build(), "");

        let start = async || retire_old_builds_if_requested(&host_dir).await.expect("all builds answer");
        assert!(start().await.is_empty(), "a reboot retires nothing");
        fs::write(host_dir.file_path("cold-start"), "").expect("writable");
        assert_eq!(start().await, ["0.1.0+a", "0.1.0+b"]);
        assert_eq!(build_to_run(&host_dir, "0.1.0+b"), build::current_build());
        assert_eq!(build_to_run(&host_dir, "0.1.0+c"), "0.1.0+c");

        install_script(&host_dir, "0.1.0+d", "kill -KILL $$");
        assert!(retire_old_builds(&host_dir).await.is_err());
        assert_eq!(build_to_run(&host_dir, "0.1.0+d"), "0.1.0+d");
    }
}
