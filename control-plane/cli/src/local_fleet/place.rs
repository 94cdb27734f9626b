//! Checks that a data directory can hold a fleet, before anything is written there.

use super::{DevError, layout::Layout};
use crate::limits::{ELSEWHERE_WAIT, NEW_FLEET_FREE_BYTES_MIN, OTHER_START_WAIT};
use bulkhead_hosting::{limits::POLL_PAUSE, process::Processes};
use bulkhead_model::text::bytes;
use bulkhead_service::env::Clock;
use rustix::{fs::statvfs, process::geteuid};
use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Error, ErrorKind},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

const ELSE: &str = "choose another directory with --data";

/// Creates the directory if necessary, and checks that it is writable and has enough space.
///
/// # Errors
/// When the directory is unusable.
pub fn check(data: &Path) -> Result<(), DevError> {
    let is_known = data.join("port").is_file();
    let unusable = |why: String| DevError::Unusable { data: data.into(), why };
    let probe = data.join("probe");
    let tried = fs::create_dir_all(data).and_then(|()| {
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&probe)?;
        fs::remove_file(&probe)
    });
    tried.map_err(|error| unusable(advice(data, &error)))?;
    let own = geteuid().as_raw();
    // Root may use all files.
    let other = if own == 0 { Ok(None) } else { of_somebody_else(data, own) };
    if let Some((file, owner)) = other.map_err(|error| unusable(advice(data, &error)))? {
        let file = file.display();
        let data = data.display();
        return Err(unusable(format!(
            "{file} belongs to user id {owner}, but you are user id {own}. Switch to that user, or run `sudo chown -R {own} {data}`"
        )));
    }
    let room = statvfs(data).map_err(|error| unusable(error.to_string()))?;
    let free = room.f_bavail.saturating_mul(room.f_frsize);
    if free < NEW_FLEET_FREE_BYTES_MIN && !is_known {
        let free = bytes(free);
        let least = bytes(NEW_FLEET_FREE_BYTES_MIN);
        return Err(unusable(format!("only {free} is free, but a new fleet needs {least}; {ELSE}")));
    }
    Ok(())
}

fn advice(data: &Path, error: &Error) -> String {
    match error.kind() {
        ErrorKind::ReadOnlyFilesystem => format!("the file system is mounted read-only; {ELSE}"),
        ErrorKind::StorageFull => format!("the disk is full. Free some space, or {ELSE}"),
        ErrorKind::PermissionDenied => {
            // The nearest directory that exists decides.
            let there = data.ancestors().find_map(|dir| Some((dir, fs::metadata(dir).ok()?)));
            let owner = there.map(|(dir, found)| format!("{} belongs to user id {}", dir.display(), found.uid()));
            let own = geteuid().as_raw();
            format!("{}, but you are user id {own}; {ELSE}", owner.unwrap_or_else(|| error.to_string()))
        }
        _ => format!("{error}; {ELSE}"),
    }
}

/// A file of the fleet that does not belong to `own`, and its owner: somebody else set the fleet up, or once started it with `sudo`.
fn of_somebody_else(data: &Path, own: u32) -> io::Result<Option<(PathBuf, u32)>> {
    for dir in [data.to_owned(), data.join("run")] {
        let entries = match fs::read_dir(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let owner = entry.metadata()?.uid();
            if owner != own {
                return Ok(Some((entry.path(), owner)));
            }
        }
    }
    Ok(None)
}

/// Locks the directory against other `dev up` commands until the file is dropped. Waits if it is already locked.
///
/// # Errors
/// When the lock is not released in time.
pub async fn alone(data: &Path, clock: &Clock) -> Result<File, DevError> {
    let why = || format!("another `bulkhead dev up` is using it. Wait for that command to finish, or {ELSE}");
    lock(data, OTHER_START_WAIT, clock).await?.ok_or_else(|| DevError::Unusable { data: data.into(), why: why() })
}

/// Fails if the fleet is running where its processes are not visible, such as in another container. Starting it here would
/// overwrite the run files of those processes.
///
/// # Errors
/// When the directory of a control plane is in use, although its process does not run here.
pub async fn not_elsewhere(layout: &Layout, clock: &Clock) -> Result<(), DevError> {
    let processes = Processes::new(layout.file("run"));
    for one in layout.control_planes() {
        let directory = layout.file(&one.files).join("directory");
        let runs = processes.find(&layout.control_plane(&one).name)?.is_some_and(|run| run.is_alive());
        if !runs && directory.is_dir() && lock(&directory, ELSEWHERE_WAIT, clock).await?.is_none() {
            let why = format!(
                "the fleet is running elsewhere, perhaps in another container ({} is locked). Stop it there, or {ELSE}",
                directory.display()
            );
            return Err(DevError::Unusable { data: layout.data.clone(), why });
        }
    }
    Ok(())
}

/// Locks a directory. `None` if another process has it locked all the time.
async fn lock(dir: &Path, patience: Duration, clock: &Clock) -> Result<Option<File>, DevError> {
    let failed = |why| DevError::File { file: dir.into(), why };
    let file = File::open(dir).map_err(failed)?;
    let deadline = clock.now() + patience;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) if clock.now() < deadline => tokio::time::sleep(POLL_PAUSE).await,
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(why)) => return Err(failed(why)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_that_cannot_hold_a_fleet_is_refused_with_the_reason() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        check(&dir.path().join("new/place")).expect("there is room");
        assert_eq!(fs::read_dir(dir.path().join("new/place")).expect("made").count(), 0, "nothing is left there");
        let file = dir.path().join("file");
        fs::write(&file, "").expect("writable");
        let error = check(&file).expect_err("it is a file").to_string();
        assert!(error.contains("cannot use data directory") && error.contains("--data"), "{error}");
        let refused = |kind: ErrorKind| advice(dir.path(), &kind.into());
        assert!(refused(ErrorKind::ReadOnlyFilesystem).contains("read-only"));
        assert!(refused(ErrorKind::StorageFull).contains("Free some space"));
        assert!(refused(ErrorKind::PermissionDenied).contains("belongs to user id"));
    }

    #[test]
    fn a_file_of_somebody_else_is_found() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let own = geteuid().as_raw();
        fs::create_dir(dir.path().join("run")).expect("writable");
        fs::write(dir.path().join("run/lock"), "").expect("writable");
        assert_eq!(of_somebody_else(dir.path(), own).expect("readable"), None);
        let (_, owner) = of_somebody_else(dir.path(), own + 1).expect("readable").expect("none is theirs");
        assert_eq!(owner, own);
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_start_waits_and_a_fleet_that_runs_elsewhere_is_left_alone() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let clock = Clock::system();
        let first = alone(dir.path(), &clock).await.expect("nobody else");
        let error = alone(dir.path(), &clock).await.expect_err("the first has not ended").to_string();
        assert!(error.contains("another `bulkhead dev up`"), "{error}");
        drop(first);
        alone(dir.path(), &clock).await.expect("the first has ended");

        let layout = Layout::resolve(dir.path(), None).expect("new");
        not_elsewhere(&layout, &clock).await.expect("there is no fleet yet");
        let directory = dir.path().join("control-plane/directory");
        fs::create_dir_all(&directory).expect("writable");
        not_elsewhere(&layout, &clock).await.expect("it does not run");
        let _running = lock(&directory, Duration::ZERO, &clock).await.expect("readable").expect("nobody else");
        let error = not_elsewhere(&layout, &clock).await.expect_err("it runs, but not here").to_string();
        assert!(error.contains("is running elsewhere"), "{error}");
    }
}
