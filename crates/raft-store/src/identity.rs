//! A node's identity: its id, and the *incarnation* of its data directory.
//!
//! A new directory gets a random incarnation number, which the group's membership records. Every call between peers
//! carries the id and incarnation of its target. A node that restarts with an empty directory therefore accepts no
//! calls, and does not participate until it is replaced under a new id. Otherwise it could vote twice in a term, and
//! entries that it had acknowledged would be lost. This module must not depend on consensus.

use crate::{
    handle::OpenError,
    limits::{LOCK_POLL_INTERVAL, LOCK_WAIT_MAX},
    log_repair::REPLACEMENT_ADVICE,
    open::open_error,
    store::files,
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_service::env::{Clock, Rng};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File, TryLockError},
    io,
    path::Path,
};
use tokio::time;

/// The file that contains the id and the incarnation, as text. It is written last when a directory is created.
const NODE_FILE: &str = "NODE";

/// The identity that a node reports to its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeIdentity {
    pub node: u64,
    pub incarnation: u64,
    /// The newest format that the node can read; see [`crate::format_version`].
    pub newest_format: u8,
    /// The machine's wall clock.
    pub wall_clock_time: Timestamp,
}

/// Returns the value of the header that identifies the target node of a call.
pub(crate) fn target_header_value(node: u64, incarnation: u64) -> String {
    format!("{node}/{incarnation:016x}")
}

/// Locks a directory against other processes, until the file is dropped.
///
/// A killed process holds the lock until its last disk write has finished. A child process that it had just forked
/// holds the lock until the child calls `exec`. A node that is restarted immediately waits for both.
///
/// # Errors
/// Fails if another process holds the lock for [`LOCK_WAIT_MAX`].
pub(crate) async fn lock_directory(dir: &Path, clock: &Clock) -> Result<File, OpenError> {
    let file = File::open(dir).map_err(|error| OpenError(format!("cannot open {}: {error}", dir.display())))?;
    let deadline = clock.now() + LOCK_WAIT_MAX;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if clock.now() < deadline => time::sleep(LOCK_POLL_INTERVAL).await,
            Err(TryLockError::WouldBlock) => {
                let reason = "is used by another process; stop that process or configure a different data directory";
                return Err(OpenError(format!("{} {reason}", dir.display())));
            }
            Err(TryLockError::Error(error)) => return Err(open_error("the directory")(error)),
        }
    }
}

/// Returns whether a directory has been given an incarnation.
pub(crate) fn exists(dir: &Path) -> io::Result<bool> {
    dir.join(NODE_FILE).try_exists()
}

/// Returns the incarnation of a directory, or `None` if the directory is new.
///
/// # Errors
/// Fails if the directory belongs to another node, or if its log or state is missing: the node must not continue with
/// an empty log.
pub(crate) fn load_incarnation(dir: &Path, node: NodeId) -> Result<Option<u64>, OpenError> {
    let text = match fs::read_to_string(dir.join(NODE_FILE)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(open_error("the NODE file")(error)),
    };

    let Some((stored_node, incarnation)) = parse_node_file(&text) else {
        return Err(OpenError(format!("{}/{NODE_FILE} is damaged: {text:?}", dir.display())));
    };
    if stored_node != node.0 {
        return Err(OpenError(format!("{} belongs to node {stored_node}, not {node}", dir.display())));
    }

    let log_files = files::list_dir(&dir.join("log")).unwrap_or_default();
    if !dir.join("state").join("CURRENT").exists() || !log_files.iter().any(|file| file.extension().is_some()) {
        return Err(OpenError(format!("{} has lost this node's log or state{REPLACEMENT_ADVICE}", dir.display())));
    }
    Ok(Some(incarnation))
}

/// Assigns an incarnation to a new directory whose empty log and state are on stable storage.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) fn create_incarnation(dir: &Path, node: NodeId, rng: &Rng) -> Result<u64, OpenError> {
    let incarnation = rng.u64();
    files::replace_atomically(&dir.join(NODE_FILE), format_node_file(node, incarnation).as_bytes())
        .map_err(open_error("the NODE file"))?;
    Ok(incarnation)
}

fn format_node_file(node: NodeId, incarnation: u64) -> String {
    format!("{} {incarnation:016x}\n", node.0)
}

fn parse_node_file(text: &str) -> Option<(u64, u64)> {
    let (node, incarnation) = text.trim_end().split_once(' ')?;
    Some((node.parse().ok()?, u64::from_str_radix(incarnation, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    #[test]
    fn node_file_format_is_stable() {
        assert_eq!(format_node_file(NodeId(3), 0xAB), "3 00000000000000ab\n");
        assert_eq!(parse_node_file("3 00000000000000ab\n"), Some((3, 0xAB)));
        assert_eq!(target_header_value(3, 0xAB), "3/00000000000000ab");
    }

    #[tokio::test(start_paused = true)]
    async fn lock_is_acquired_once_the_previous_process_releases_it() {
        let dir = TempDir::new().expect("a directory");
        let clock = Clock::system();
        let first_lock = lock_directory(dir.path(), &clock).await.expect("the directory is not locked");
        let release_after = LOCK_WAIT_MAX / 2;
        let next_lock = lock_directory(dir.path(), &clock);
        let release = async {
            time::sleep(release_after).await;
            drop(first_lock);
        };

        let (next_lock, ()) = futures::future::join(next_lock, release).await;
        let _lock = next_lock.expect("the lock is free in time");
        let error = lock_directory(dir.path(), &clock).await.expect_err("the lock is still held").to_string();
        assert!(error.contains("used by another process"), "{error}");
    }

    #[test]
    fn directory_keeps_incarnation_and_fails_without_log_or_state() {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path();
        let node = NodeId(3);
        assert_eq!(load_incarnation(path, node).ok(), Some(None));
        for subdir in ["log", "state"] {
            fs::create_dir(path.join(subdir)).expect("the directory is created");
        }

        fs::write(path.join("log/a.wal"), "").expect("written");
        fs::write(path.join("state/CURRENT"), "").expect("written");
        let incarnation = create_incarnation(path, node, &Rng::from_seed(1)).expect("written");
        assert_eq!(load_incarnation(path, node).ok(), Some(Some(incarnation)));
        assert!(load_incarnation(path, NodeId(4)).is_err(), "the directory belongs to another node");
        fs::remove_file(path.join("log/a.wal")).expect("the file exists");
        assert!(load_incarnation(path, node).is_err(), "the log is missing");
        fs::write(path.join("log/a.wal"), "").expect("written");
        fs::remove_file(path.join("state/CURRENT")).expect("the file exists");
        assert!(load_incarnation(path, node).is_err(), "the state is missing");
    }
}
