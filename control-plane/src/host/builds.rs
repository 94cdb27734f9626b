//! The builds of a host: a directory for each, with the program under all its names. The agent and the package may change without touching them.

use super::{
    HostError, at,
    home::{self, Home},
};
use crate::limits::hosts::BUILDS_KEPT;
use bulkhead_service::{build, directory};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{OpenOptionsExt as _, symlink},
    path::{Path, PathBuf},
};

const NAMES: [&str; 4] = ["bulkhead-cell", "bulkhead-router", "bulkhead-control-plane", "bulkhead-loadtest"];

/// Checks that a text can name a build, and so is no path.
///
/// # Errors
/// [`HostError::BuildName`].
pub fn check_name(build: &str) -> Result<(), HostError> {
    let is_plain = build.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".+-".contains(&byte));
    let is_name = is_plain && build.len() <= 64 && build.starts_with(|first: char| first.is_ascii_digit());
    if is_name { Ok(()) } else { Err(HostError::BuildName(build.into())) }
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
        let id = |build: &str| build.split_once('+').map(|(_, id)| id.to_owned());
        if id(&found) != id(&build) {
            return Err(HostError::Build { build, why: format!("the program that arrived is {found}") });
        }
        let named = || -> io::Result<()> {
            NAMES.iter().try_for_each(|name| symlink("bulkhead", temporary.join(name)))?;
            File::open(&temporary)?.sync_all()?;
            fs::rename(&temporary, &dir)?;
            directory::make(&dir)
        };
        named().map_err(at(&dir))
    }
}

/// Opens the running program, for [`install_own`].
pub fn own_program() -> Result<File, HostError> {
    let own = Path::new("/proc/self/exe");
    File::open(own).map_err(at(own))
}

/// Installs the running program.
pub fn install_own(home: &Home, mut program: File) -> Result<(), HostError> {
    let Some(mut arrival) = Arrival::begin(home, build::own())? else { return Ok(()) };
    io::copy(&mut program, &mut arrival.program).map_err(at(&home.file("builds")))?;
    arrival.finish()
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
        let removed = home::absent_is_none(fs::remove_dir_all(&old)).and_then(|_| fs::rename(dir, &old));
        removed.and_then(|()| fs::remove_dir_all(&old)).map_err(at(dir))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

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
