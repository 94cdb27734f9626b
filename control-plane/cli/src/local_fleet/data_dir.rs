//! Checks that a data directory can hold a fleet, before anything is written there.

use super::{LocalFleetError, layout::FleetLayout};
use crate::limits::{DATABASE_UNLOCK_TIMEOUT, DEV_UP_LOCK_TIMEOUT, NEW_FLEET_FREE_BYTES_MIN};
use bulkhead_hosting::{limits::POLL_INTERVAL, process::ProcessManager, server_state::ServerState};
use bulkhead_model::text::format_bytes;
use bulkhead_service::env::Clock;
use rustix::{fs::statvfs, process::geteuid};
use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Error, ErrorKind},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

const OTHER_DIRECTORY_HINT: &str = "choose another directory with --data";

/// Creates the directory if necessary, and checks that it is writable and has enough space.
///
/// # Errors
/// Fails if the directory is unusable.
pub fn check(data_dir: &Path) -> Result<(), LocalFleetError> {
    let is_set_up = data_dir.join("port").is_file();
    let unusable_dir_error = |reason: String| LocalFleetError::UnusableDataDir { data_dir: data_dir.into(), reason };
    if ServerState::exists_at(data_dir) {
        return Err(unusable_dir_error("it belongs to a standalone server; run `bulkhead server`".into()));
    }

    let writability_test_file = data_dir.join("probe");
    let result = fs::create_dir_all(data_dir).and_then(|()| {
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&writability_test_file)?;
        fs::remove_file(&writability_test_file)
    });

    result.map_err(|error| unusable_dir_error(explain_error(data_dir, &error)))?;
    let own_uid = geteuid().as_raw();
    // Skip the ownership check for root, which can access all files.
    let file_of_other_user = if own_uid == 0 { Ok(None) } else { find_file_of_other_user(data_dir, own_uid) };
    if let Some((file, owner)) =
        file_of_other_user.map_err(|error| unusable_dir_error(explain_error(data_dir, &error)))?
    {
        let file = file.display();
        let data_dir = data_dir.display();
        return Err(unusable_dir_error(format!(
            "{file} belongs to user id {owner}, but you are user id {own_uid}. Switch to that user, or run `sudo chown \
             -R {own_uid} {data_dir}`"
        )));
    }

    let fs_stats = statvfs(data_dir).map_err(|error| unusable_dir_error(error.to_string()))?;
    let free_bytes = fs_stats.f_bavail.saturating_mul(fs_stats.f_frsize);
    if free_bytes < NEW_FLEET_FREE_BYTES_MIN && !is_set_up {
        let free_bytes = format_bytes(free_bytes);
        let required_bytes = format_bytes(NEW_FLEET_FREE_BYTES_MIN);
        return Err(unusable_dir_error(format!(
            "only {free_bytes} is free, but a new fleet needs {required_bytes}; {OTHER_DIRECTORY_HINT}"
        )));
    }

    Ok(())
}

fn explain_error(data_dir: &Path, error: &Error) -> String {
    match error.kind() {
        ErrorKind::ReadOnlyFilesystem => format!("the file system is mounted read-only; {OTHER_DIRECTORY_HINT}"),
        ErrorKind::StorageFull => format!("the disk is full. Free some space, or {OTHER_DIRECTORY_HINT}"),
        ErrorKind::PermissionDenied => {
            // The permissions of the nearest existing ancestor determine access.
            let nearest_ancestor = data_dir.ancestors().find_map(|dir| Some((dir, fs::metadata(dir).ok()?)));
            let owner = nearest_ancestor
                .map(|(dir, metadata)| format!("{} belongs to user id {}", dir.display(), metadata.uid()));
            let own_uid = geteuid().as_raw();
            format!(
                "{}, but you are user id {own_uid}; {OTHER_DIRECTORY_HINT}",
                owner.unwrap_or_else(|| error.to_string())
            )
        }
        _ => format!("{error}; {OTHER_DIRECTORY_HINT}"),
    }
}

/// Finds a file of the fleet that does not belong to `own_uid`, and returns it with its owner. Such a file exists if
/// another user set the fleet up, or if it was once started with `sudo`.
fn find_file_of_other_user(data_dir: &Path, own_uid: u32) -> io::Result<Option<(PathBuf, u32)>> {
    for dir in [data_dir.to_owned(), data_dir.join("run")] {
        let entries = match fs::read_dir(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };

        for entry in entries {
            let entry = entry?;
            let owner = entry.metadata()?.uid();
            if owner != own_uid {
                return Ok(Some((entry.path(), owner)));
            }
        }
    }

    Ok(None)
}

/// Locks the directory against other `dev up` commands until the returned file is dropped. Waits if it is already
/// locked.
///
/// # Errors
/// Fails if the lock is not released in time.
pub async fn lock_for_dev_up(data_dir: &Path, clock: &Clock) -> Result<File, LocalFleetError> {
    let reason =
        || format!("another `bulkhead dev up` is using it. Wait for that command to finish, or {OTHER_DIRECTORY_HINT}");
    lock(data_dir, DEV_UP_LOCK_TIMEOUT, clock)
        .await?
        .ok_or_else(|| LocalFleetError::UnusableDataDir { data_dir: data_dir.into(), reason: reason() })
}

/// Fails if the fleet is running where its processes are not visible, such as in another container. Starting it here
/// would overwrite the files that record the PIDs of those processes.
///
/// # Errors
/// Fails if the database of a control plane node is locked although the node's process is not running here.
pub async fn check_not_running_elsewhere(layout: &FleetLayout, clock: &Clock) -> Result<(), LocalFleetError> {
    let processes = ProcessManager::new(layout.file_path("run"));
    for node in layout.control_plane_nodes() {
        let database_dir = layout.file_path(&node.file_stem).join("directory");
        let is_running =
            processes.find(&layout.control_plane_spec(&node).name)?.is_some_and(|process| process.is_alive());
        if !is_running && database_dir.is_dir() && lock(&database_dir, DATABASE_UNLOCK_TIMEOUT, clock).await?.is_none()
        {
            let reason = format!(
                "the fleet is running elsewhere, perhaps in another container ({} is locked). Stop it there, or \
                 {OTHER_DIRECTORY_HINT}",
                database_dir.display()
            );
            return Err(LocalFleetError::UnusableDataDir { data_dir: layout.data_dir.clone(), reason });
        }
    }

    Ok(())
}

/// Locks a directory. Returns `None` if another process holds the lock for the whole timeout.
async fn lock(dir: &Path, timeout: Duration, clock: &Clock) -> Result<Option<File>, LocalFleetError> {
    let file_error = |error| LocalFleetError::File { file: dir.into(), error };
    let file = File::open(dir).map_err(file_error)?;
    let deadline = clock.now() + timeout;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) if clock.now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(file_error(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_data_directory_is_rejected_with_reason() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        check(&dir.path().join("new/place")).expect("the directory is writable and has enough space");
        assert_eq!(fs::read_dir(dir.path().join("new/place")).expect("made").count(), 0, "nothing is left there");

        let file = dir.path().join("file");
        fs::write(&file, "").expect("writable");
        let error = check(&file).expect_err("it is a file").to_string();
        assert!(error.contains("cannot use data directory") && error.contains("--data"), "{error}");

        let explanation_for = |kind: ErrorKind| explain_error(dir.path(), &kind.into());
        assert!(explanation_for(ErrorKind::ReadOnlyFilesystem).contains("read-only"));
        assert!(explanation_for(ErrorKind::StorageFull).contains("Free some space"));
        assert!(explanation_for(ErrorKind::PermissionDenied).contains("belongs to user id"));
    }

    #[test]
    fn file_owned_by_other_user_is_detected() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let own_uid = geteuid().as_raw();
        fs::create_dir(dir.path().join("run")).expect("writable");
        fs::write(dir.path().join("run/lock"), "").expect("writable");
        assert_eq!(find_file_of_other_user(dir.path(), own_uid).expect("readable"), None);
        let (_, owner) = find_file_of_other_user(dir.path(), own_uid + 1).expect("readable").expect("none is theirs");
        assert_eq!(owner, own_uid);
    }

    #[tokio::test(start_paused = true)]
    async fn second_start_waits_and_fleet_running_elsewhere_is_rejected() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let clock = Clock::system();
        let first_lock = lock_for_dev_up(dir.path(), &clock).await.expect("the directory is not locked");
        let error = lock_for_dev_up(dir.path(), &clock).await.expect_err("the first lock is still held").to_string();
        assert!(error.contains("another `bulkhead dev up`"), "{error}");
        drop(first_lock);
        lock_for_dev_up(dir.path(), &clock).await.expect("the first lock was released");

        let layout = FleetLayout::resolve(dir.path(), None).expect("a valid layout");
        check_not_running_elsewhere(&layout, &clock).await.expect("there is no fleet yet");
        let database_dir = dir.path().join("control-plane/directory");
        fs::create_dir_all(&database_dir).expect("writable");
        check_not_running_elsewhere(&layout, &clock).await.expect("the database is not locked");

        let _database_lock = lock(&database_dir, Duration::ZERO, &clock).await.expect("readable").expect("nobody else");
        let error = check_not_running_elsewhere(&layout, &clock)
            .await
            .expect_err("the database is locked, but no local process is running")
            .to_string();
        assert!(error.contains("is running elsewhere"), "{error}");
    }
}
