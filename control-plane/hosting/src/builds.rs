//! The builds installed on a host. Each has its own directory, which upgrades of the agent or the package do not change.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use crate::{
    error::{HostError, at},
    home::{self, Home},
    limits::{BUILD_NAME_MAX, BUILDS_KEPT, CONFIG_CHECK_TIMEOUT},
    wire::Running,
};
use bulkhead_service::{build, directory, durable};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    fs::{self, File},
    io,
    os::unix::fs::{OpenOptionsExt as _, symlink},
    path::{Path, PathBuf},
};

const NAMES: [&str; 6] = [
    "bulkhead-cell",
    "bulkhead-router",
    "bulkhead-dns",
    "bulkhead-control-plane",
    "bulkhead-worker",
    "bulkhead-loadtest",
];

/// The build and the formats of a program (`bulkhead about`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct About {
    pub build: String,
    pub index: Formats,
    pub directory: Formats,
}

/// The formats that a build reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Formats {
    pub oldest: u8,
    pub newest: u8,
}

impl Formats {
    /// Whether there is a newer one than a group writes.
    ///
    /// # Errors
    /// The group's format is not among them, so the build skips a step.
    pub fn is_newer_than(self, writes: u8) -> Result<bool, String> {
        let Self { oldest, newest } = self;
        let help = match writes {
            _ if writes > newest => "choose a newer build",
            _ if writes < oldest => "first roll out and finish a build that reads both",
            _ => return Ok(newest > writes),
        };
        Err(format!("writes format {writes}, but the build reads {oldest} to {newest}; {help}"))
    }
}

impl About {
    /// No build has dropped a format yet.
    pub fn own(newest_of_index: u8, newest_of_directory: u8) -> Self {
        let reads = |newest| Formats { oldest: 1, newest };
        Self { build: build::own().into(), index: reads(newest_of_index), directory: reads(newest_of_directory) }
    }

    /// Asks a program.
    ///
    /// # Errors
    /// When it cannot be run here, or does not know the question.
    pub async fn of(program: &Path) -> Result<Self, HostError> {
        let mut command = tokio::process::Command::new(program);
        command.arg0("bulkhead").arg("about").stdin(std::process::Stdio::null()).kill_on_drop(true);
        let said = tokio::time::timeout(CONFIG_CHECK_TIMEOUT, command.output()).await;
        let said = said.map_err(io::Error::other).flatten().map_err(at(program))?;
        let why = "the program does not report which formats it reads; it is not `bulkhead`, or is too old to support rollouts";
        serde_json::from_slice(&said.stdout).map_err(|_| HostError::Invalid { file: program.into(), why: why.into() })
    }
}

impl fmt::Display for About {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

/// Checks that a text can name a build, and so is no path.
///
/// # Errors
/// [`HostError::BuildName`].
pub fn check_name(build: &str) -> Result<(), HostError> {
    let is_plain = build.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".+-".contains(&byte));
    let is_name = is_plain && build.len() <= BUILD_NAME_MAX && build.starts_with(|first: char| first.is_ascii_digit());
    if is_name { Ok(()) } else { Err(HostError::BuildName(build.into())) }
}

/// The linker's id in the name of a build.
pub fn id(build: &str) -> Option<&str> {
    build.split_once('+').map(|(_, id)| id)
}

/// The directory of a build.
///
/// # Errors
/// When `build` is no name, or a file cannot be read or written. The same holds for all calls below.
pub fn dir(home: &Home, build: &str) -> Result<PathBuf, HostError> {
    check_name(build).map(|()| home.file("builds").join(build))
}

/// The builds that are installed.
pub fn list(home: &Home) -> Result<Vec<String>, HostError> {
    let names =
        home::entries(&home.file("builds"))?.into_iter().filter_map(|dir| Some(dir.file_name()?.to_str()?.into()));
    Ok(names.filter(|name: &String| check_name(name).is_ok()).collect())
}

/// A build that is being installed.
pub struct Arrival {
    pub program: File,
    build: String,
    temporary: PathBuf,
    dir: PathBuf,
}

impl Arrival {
    /// `None` if the build is installed already.
    pub fn begin(home: &Home, build: &str) -> Result<Option<Self>, HostError> {
        let dir = dir(home, build)?;
        if dir.try_exists().map_err(at(&dir))? {
            return Ok(None);
        }
        let temporary = home.file("builds").join(format!("new-{build}"));
        let created = home::absent_is_none(fs::remove_dir_all(&temporary)).and_then(|_| {
            directory::make(&temporary)?;
            fs::OpenOptions::new().write(true).create_new(true).mode(0o755).open(temporary.join("bulkhead"))
        });
        Ok(Some(Self { program: created.map_err(at(&temporary))?, build: build.into(), temporary, dir }))
    }

    /// Checks that the program is the build, and gives the directory its name.
    pub fn finish(self) -> Result<(), HostError> {
        let Self { program, build, temporary, dir } = self;
        program.sync_all().map_err(at(&temporary))?;
        drop(program);
        let found = build::of(&temporary.join("bulkhead")).map_err(at(&temporary))?;
        // Only the linker's id is read from the file.
        if id(&found) != id(&build) {
            return Err(HostError::Build { build, why: format!("the received program is build {found}") });
        }
        add_names(&temporary)?;
        durable::publish(&temporary, &dir).map_err(at(&dir))
    }
}

/// Links the missing program names in a build's directory. An older build that installed it did not know all of them.
pub fn add_names(dir: &Path) -> Result<(), HostError> {
    NAMES.iter().try_for_each(|name| match symlink("bulkhead", dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        linked => linked.map_err(at(dir)),
    })
}

/// Opens the running program, for [`install_own`].
pub fn own_program() -> Result<File, HostError> {
    let own = Path::new("/proc/self/exe");
    File::open(own).map_err(at(own))
}

/// Installs the running program.
pub fn install_own(home: &Home, program: File) -> Result<(), HostError> {
    install(home, build::own(), program)
}

/// Installs the program of a process, even if its file is gone. Returns `false` if the process has ended.
pub fn install_running(home: &Home, running: &Running) -> Result<bool, HostError> {
    let program = PathBuf::from(format!("/proc/{}/exe", running.instance.pid));
    let opened = home::absent_is_none(File::open(&program)).map_err(at(&program))?;
    opened.map_or(Ok(false), |program| install(home, &running.build, program).map(|()| true))
}

/// Installs a program, unless its build is there.
pub fn install(home: &Home, build: &str, mut program: File) -> Result<(), HostError> {
    let Some(mut arrival) = Arrival::begin(home, build)? else { return Ok(()) };
    io::copy(&mut program, &mut arrival.program).map_err(at(&home.file("builds")))?;
    arrival.finish()
}

/// Marks one build as being on trial, and no other: see [`build::is_on_trial`].
pub fn set_on_trial(home: &Home, on_trial: Option<&str>) -> Result<(), HostError> {
    for build in list(home)? {
        let dir = dir(home, &build)?;
        let mark = dir.join(build::ON_TRIAL);
        let changed = match (mark.try_exists().map_err(at(&mark))?, on_trial == Some(&build)) {
            (false, true) => File::create(&mark).and_then(|_| File::open(&dir)?.sync_all()),
            (true, false) => fs::remove_file(&mark),
            (true, true) | (false, false) => Ok(()),
        };
        changed.map_err(at(&mark))?;
    }
    Ok(())
}

/// Deletes all but the newest [`BUILDS_KEPT`] of the builds that are not `needed`.
pub fn prune(home: &Home, needed: &[&str]) -> Result<(), HostError> {
    let mut spare = Vec::new();
    for build in list(home)?.into_iter().filter(|build| !needed.contains(&build.as_str())) {
        let dir = dir(home, &build)?;
        spare.push((dir.metadata().and_then(|found| found.modified()).map_err(at(&dir))?, dir));
    }
    spare.sort_unstable();
    spare.iter().rev().skip(BUILDS_KEPT).try_for_each(|(_, dir)| {
        // Under its own name, half of a build would count as installed.
        let old = home.file("builds").join("old");
        let removed = home::absent_is_none(fs::remove_dir_all(&old)).and_then(|_| durable::publish(dir, &old));
        removed.and_then(|()| fs::remove_dir_all(&old)).map_err(at(dir))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn a_build_that_skips_a_step_of_a_format_is_refused() {
        let reads = Formats { oldest: 3, newest: 5 };
        assert_eq!([3, 5].map(|writes| reads.is_newer_than(writes)), [Ok(true), Ok(false)]);
        assert!(reads.is_newer_than(2).is_err_and(|why| why.ends_with("a build that reads both")));
        assert!(reads.is_newer_than(6).is_err_and(|why| why.ends_with("choose a newer build")));
    }

    #[test]
    fn an_order_cannot_name_a_path_and_another_program_is_not_installed() {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let home = Home::new(temporary.path()).expect("absolute");
        for path in ["../../usr/bin", "/bin", "..", "0/../..", "", "0 ; reboot"] {
            assert!(matches!(dir(&home, path), Err(HostError::BuildName(_))), "{path}");
        }
        let mut arrival = Arrival::begin(&home, "0.1.0+0123456789ab").expect("writable").expect("new");
        arrival.program.write_all(&fs::read("/bin/sh").expect("a program")).expect("writable");
        assert!(matches!(arrival.finish(), Err(HostError::Build { .. })));
        assert!(list(&home).expect("readable").is_empty());
    }
}
