//! The builds (compiled versions of the program) that are installed on a host. Each has its own directory, which
//! upgrades of the agent or the package do not change.

use crate::{
    error::{HostError, io_error_at},
    host_dir::{self, HostDir},
    limits::{BUILD_NAME_LEN_MAX, CONFIG_CHECK_TIMEOUT, UNUSED_BUILDS_KEPT},
    protocol::RunningProcess,
};
use bulkhead_model::upgrade_floor::{DIRECTORY_FORMAT_FLOOR, INDEX_FORMAT_FLOOR};
use bulkhead_service::{build, durable, durable_dir};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{OpenOptionsExt as _, symlink},
    path::{Path, PathBuf},
};

pub use bulkhead_api::rollout::{BuildInfo, FormatRange};

const PROGRAM_NAMES: [&str; 6] = [
    "bulkhead-cell",
    "bulkhead-router",
    "bulkhead-dns",
    "bulkhead-control-plane",
    "bulkhead-worker",
    "bulkhead-loadtest",
];

/// Describes the running program.
pub fn current_info(newest_index_format: u8, newest_directory_format: u8) -> BuildInfo {
    BuildInfo {
        build: build::current_build().into(),
        index_formats: FormatRange { oldest: INDEX_FORMAT_FLOOR, newest: newest_index_format },
        directory_formats: FormatRange { oldest: DIRECTORY_FORMAT_FLOOR, newest: newest_directory_format },
    }
}

/// Runs `program` as `bulkhead about` and parses its output. Returns `None` if the program lacks that command.
///
/// # Errors
/// Fails if the program cannot be run on this machine, or prints something else.
pub async fn query_info(program: &Path) -> Result<Option<BuildInfo>, HostError> {
    const USAGE_ERROR_STATUS: i32 = 2;

    let mut command = tokio::process::Command::new(program);
    command.arg0("bulkhead").arg("about").stdin(std::process::Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(CONFIG_CHECK_TIMEOUT, command.output()).await;
    let output = output.map_err(io::Error::other).flatten().map_err(io_error_at(program))?;
    if output.status.code() == Some(USAGE_ERROR_STATUS) {
        return Ok(None);
    }

    let reason = "the program does not report which formats it reads; it is not `bulkhead`, or cannot run here";
    serde_json::from_slice(&output.stdout)
        .map_err(|_| HostError::InvalidFile { file: program.into(), reason: reason.into() })
}

/// Checks that `build` is a valid build name, which also ensures that it is not a path.
///
/// # Errors
/// Returns [`HostError::InvalidBuildName`] if it is not.
pub fn check_name(build: &str) -> Result<(), HostError> {
    let has_valid_chars = build.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".+-".contains(&byte));
    let is_valid =
        has_valid_chars && build.len() <= BUILD_NAME_LEN_MAX && build.starts_with(|first: char| first.is_ascii_digit());
    if is_valid { Ok(()) } else { Err(HostError::InvalidBuildName(build.into())) }
}

/// Returns the linker's build id, which follows the `+` in the name of a build.
pub fn linker_build_id(build: &str) -> Option<&str> {
    build.split_once('+').map(|(_, id)| id)
}

/// Returns the directory of a build.
///
/// # Errors
/// Fails if `build` is not a valid name, or if a file cannot be read or written. The same applies to all functions
/// below.
pub fn dir(host_dir: &HostDir, build: &str) -> Result<PathBuf, HostError> {
    check_name(build).map(|()| host_dir.file_path("builds").join(build))
}

/// Lists the names of the installed builds.
pub fn list(host_dir: &HostDir) -> Result<Vec<String>, HostError> {
    let names = host_dir::sorted_dir_entries(&host_dir.file_path("builds"))?
        .into_iter()
        .filter_map(|dir| Some(dir.file_name()?.to_str()?.into()));
    Ok(names.filter(|name: &String| check_name(name).is_ok()).collect())
}

/// A build that is being installed.
pub struct PendingInstall {
    pub program: File,
    build: String,
    temp_dir: PathBuf,
    dir: PathBuf,
}

impl PendingInstall {
    /// Starts an installation. Returns `None` if the build is already installed.
    pub fn start(host_dir: &HostDir, build: &str) -> Result<Option<Self>, HostError> {
        let dir = dir(host_dir, build)?;
        if dir.try_exists().map_err(io_error_at(&dir))? {
            return Ok(None);
        }

        let temp_dir = host_dir.file_path("builds").join(format!("new-{build}"));
        let program_file = host_dir::not_found_as_none(fs::remove_dir_all(&temp_dir)).and_then(|_| {
            durable_dir::create_durably(&temp_dir)?;
            fs::OpenOptions::new().write(true).create_new(true).mode(0o755).open(temp_dir.join("bulkhead"))
        });
        Ok(Some(Self { program: program_file.map_err(io_error_at(&temp_dir))?, build: build.into(), temp_dir, dir }))
    }

    /// Checks that the program is the expected build, and renames the temporary directory to its final name.
    pub fn finish(self) -> Result<(), HostError> {
        let Self { program, build, temp_dir, dir } = self;
        program.sync_all().map_err(io_error_at(&temp_dir))?;
        drop(program);

        let actual_build = build::build_of_program(&temp_dir.join("bulkhead")).map_err(io_error_at(&temp_dir))?;
        // Compare only the linker's build ids. The other part of a build's name, the version, cannot be read from the
        // program file.
        if linker_build_id(&actual_build) != linker_build_id(&build) {
            return Err(HostError::InstallFailed {
                build,
                reason: format!("the received program is build {actual_build}"),
            });
        }

        link_program_names(&temp_dir)?;
        durable::sync_and_rename(&temp_dir, &dir).map_err(io_error_at(&dir))
    }
}

/// Creates any missing symbolic links from the program names to the `bulkhead` executable in a build's directory. Links
/// can be missing if an older build, which had fewer programs, did the installation.
pub fn link_program_names(dir: &Path) -> Result<(), HostError> {
    PROGRAM_NAMES.iter().try_for_each(|name| match symlink("bulkhead", dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result.map_err(io_error_at(dir)),
    })
}

/// Opens the running program, for [`install_running_program`].
pub fn open_running_program() -> Result<File, HostError> {
    let path = Path::new("/proc/self/exe");
    File::open(path).map_err(io_error_at(path))
}

/// Installs the running program.
pub fn install_running_program(host_dir: &HostDir, program: File) -> Result<(), HostError> {
    install(host_dir, build::current_build(), program)
}

/// Installs the program of a running process, even if the program's file was deleted. Returns `false` if the process
/// has exited.
pub fn install_program_of_process(host_dir: &HostDir, process: &RunningProcess) -> Result<bool, HostError> {
    let program = PathBuf::from(format!("/proc/{}/exe", process.instance.pid));
    let program_file = host_dir::not_found_as_none(File::open(&program)).map_err(io_error_at(&program))?;
    program_file.map_or(Ok(false), |program| install(host_dir, &process.build, program).map(|()| true))
}

/// Installs a program, unless its build is already installed.
pub fn install(host_dir: &HostDir, build: &str, mut program: File) -> Result<(), HostError> {
    let Some(mut pending_install) = PendingInstall::start(host_dir, build)? else { return Ok(()) };
    io::copy(&mut program, &mut pending_install.program).map_err(io_error_at(&host_dir.file_path("builds")))?;
    pending_install.finish()
}

/// Marks one build as on trial (it can still be rolled back) and clears the mark of all others. See
/// [`build::is_on_trial`].
pub fn set_on_trial(host_dir: &HostDir, trial_build: Option<&str>) -> Result<(), HostError> {
    for build in list(host_dir)? {
        let dir = dir(host_dir, &build)?;
        let marker_file = dir.join(build::ON_TRIAL_FILE);
        let result = match (marker_file.try_exists().map_err(io_error_at(&marker_file))?, trial_build == Some(&build)) {
            (false, true) => File::create(&marker_file).and_then(|_| File::open(&dir)?.sync_all()),
            (true, false) => fs::remove_file(&marker_file),
            (true, true) | (false, false) => Ok(()),
        };
        result.map_err(io_error_at(&marker_file))?;
    }

    Ok(())
}

/// Deletes the builds that are not in `needed_builds`, except for the newest [`UNUSED_BUILDS_KEPT`] of them.
pub fn prune(host_dir: &HostDir, needed_builds: &[&str]) -> Result<(), HostError> {
    let mut unneeded_builds = Vec::new();
    for build in list(host_dir)?.into_iter().filter(|build| !needed_builds.contains(&build.as_str())) {
        let dir = dir(host_dir, &build)?;
        unneeded_builds
            .push((dir.metadata().and_then(|metadata| metadata.modified()).map_err(io_error_at(&dir))?, dir));
    }

    unneeded_builds.sort_unstable();
    unneeded_builds.iter().rev().skip(UNUSED_BUILDS_KEPT).try_for_each(|(_, dir)| {
        // Rename the directory first, because a partly deleted directory that still had the build's name would count as
        // an installed build.
        let deleting_dir = host_dir.file_path("builds").join("old");
        let result = host_dir::not_found_as_none(fs::remove_dir_all(&deleting_dir))
            .and_then(|_| durable::sync_and_rename(dir, &deleting_dir));
        result.and_then(|()| fs::remove_dir_all(&deleting_dir)).map_err(io_error_at(dir))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn build_that_cannot_read_stored_format_is_rejected() {
        let readable_formats = FormatRange { oldest: 3, newest: 5 };
        assert_eq!(
            [3, 5].map(|stored_format| readable_formats.supports_newer_format_than(stored_format)),
            [Ok(true), Ok(false)]
        );
        assert!(
            readable_formats
                .supports_newer_format_than(2)
                .is_err_and(|reason| reason.ends_with("a build that reads both"))
        );
        assert!(
            readable_formats
                .supports_newer_format_than(6)
                .is_err_and(|reason| reason.ends_with("choose a newer build"))
        );
    }

    #[test]
    fn path_as_build_name_and_wrong_program_are_rejected() {
        let temp_dir = tempfile::tempdir().expect("a temporary directory");
        let host_dir = HostDir::new(temp_dir.path()).expect("absolute");
        for path in ["../../usr/bin", "/bin", "..", "0/../..", "", "0 ; reboot"] {
            assert!(matches!(dir(&host_dir, path), Err(HostError::InvalidBuildName(_))), "{path}");
        }

        let mut pending_install =
            PendingInstall::start(&host_dir, "0.1.0+0123456789ab").expect("writable").expect("new");
        pending_install.program.write_all(&fs::read("/bin/sh").expect("a program")).expect("writable");
        assert!(matches!(pending_install.finish(), Err(HostError::InstallFailed { .. })));
        assert!(list(&host_dir).expect("readable").is_empty());
    }
}
