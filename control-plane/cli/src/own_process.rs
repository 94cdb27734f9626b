//! Ensures that `--data DIR` reaches only the processes that run in that directory.
//!
//! A copy of a directory has the original's addresses, tokens and process ids. But it does not have its locks: a
//! control plane node locks its database while it runs, and every process that sees the directory can test that.

use crate::CliError;
use bulkhead_hosting::{
    bootstrap::database_path, earlier_paths::path_at_last_start, host_dir, protocol::CONTROL_PLANE_PROCESS,
};
use bulkhead_service::client::ClientError;
use std::{
    fs::{self, File, TryLockError},
    io,
    net::SocketAddr,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// Addresses that belong to a directory only while a control plane node runs in it.
#[derive(Debug, Clone)]
pub struct OwnAddresses {
    pub dir: PathBuf,
    pub addresses: Vec<SocketAddr>,
}

impl OwnAddresses {
    /// Fails if whatever listens at `address` may belong to another directory.
    pub fn check(&self, address: SocketAddr) -> Result<(), ClientError> {
        if !self.addresses.contains(&address) {
            return Ok(());
        }

        let dir = self.dir.display();
        match is_running(&self.dir) {
            Ok(true) => Ok(()),
            Ok(false) => Err(ClientError::Unreachable(format!("it is not running in {dir}"))),
            Err(error) => Err(ClientError::Unreachable(format!("cannot tell whether it is running in {dir}: {error}"))),
        }
    }
}

fn is_running(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(CONTROL_PLANE_PROCESS) || !entry.path().is_dir() {
            continue;
        }

        let Some(database) = host_dir::not_found_as_none(File::open(database_path(&entry.path())))? else { continue };
        // A node that is starting waits for this lock, and other commands share it.
        match database.try_lock_shared() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(true),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Ok(false)
}

/// Returns whether the directory holds a fleet of `bulkhead dev up`.
pub fn is_local_fleet(dir: &Path) -> bool {
    dir.join("port").is_file()
}

/// Returns the directory from which a local fleet was copied, if its records still describe that one's processes.
pub fn original_of(dir: &Path) -> Option<PathBuf> {
    let file_id = |dir: &Path| fs::metadata(dir).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let last_path = path_at_last_start(&dir.join("control-plane.toml")).filter(|_| is_local_fleet(dir))?;
    (is_local_fleet(&last_path) && file_id(&last_path) != file_id(dir)).then_some(last_path)
}

/// Refuses a command that would stop or start the processes of another directory.
pub fn refuse_copy(dir: &Path) -> Result<(), CliError> {
    let Some(original) = original_of(dir) else { return Ok(()) };
    Err(CliError::Failed(format!(
        "nothing was changed, because {} is a copy of the fleet in {}, and has never run. To start it, stop the \
         original and run `bulkhead dev up`",
        dir.display(),
        original.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server_code::loopback;

    #[test]
    fn address_is_used_only_while_the_database_in_the_directory_is_locked() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let own = OwnAddresses { dir: dir.path().to_owned(), addresses: vec![loopback(1)] };
        let database_dir = database_path(&dir.path().join("control-plane"));
        fs::create_dir_all(&database_dir).expect("writable");
        assert!(own.check(loopback(1)).is_err() && own.check(loopback(2)).is_ok());

        let database = File::open(database_dir).expect("readable");
        database.lock().expect("nobody else keeps it");
        assert!(own.check(loopback(1)).is_ok());
    }

    #[test]
    fn copy_of_a_local_fleet_is_refused_but_a_moved_one_is_not() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let [original, copy] = ["original", "copy"].map(|name| root.path().join(name));
        for dir in [&original, &copy] {
            fs::create_dir(dir).expect("writable");
            fs::write(dir.join("port"), "9000").expect("writable");
            fs::write(dir.join("control-plane.toml"), format!("data = \"{}/control-plane\"", original.display()))
                .expect("writable");
        }
        assert!(refuse_copy(&original).is_ok() && refuse_copy(&copy).is_err());

        fs::remove_dir_all(original).expect("writable");
        assert!(refuse_copy(&copy).is_ok());
    }
}
