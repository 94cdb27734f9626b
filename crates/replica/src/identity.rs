//! A node's identity: its id, and the *life* (incarnation) of its data directory.
//!
//! A new directory gets a random life, which the group's membership records. Every call between peers names the id and life it is meant for. So a node that
//! comes back with an empty directory gets no calls, and takes no part until it is replaced under a new id. Otherwise it could vote twice in a term, and what
//! it had acknowledged would be lost. Must not know consensus.

use crate::{
    handle::OpenError,
    limits::{LOCK_PAUSE, LOCK_WAIT_MAX},
    open::failed,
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

/// The file with id and life, as text. Written last when a directory is created.
const NODE: &str = "NODE";

/// What a node reports about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub node: u64,
    pub life: u64,
    /// The newest format it reads; see [`crate::version`].
    pub newest_format: u8,
    /// The machine's wall clock.
    pub clock: Timestamp,
}

/// The value of the header that names the node a call is meant for.
pub(crate) fn address(node: u64, life: u64) -> String {
    format!("{node}/{life:016x}")
}

/// Locks a directory against other processes, until the file is dropped.
///
/// A killed process holds the lock until its last disk write has ended, and a child that it was just starting until that runs its own program. A
/// node that is started again at once waits for both.
///
/// # Errors
/// When another process holds the lock for [`LOCK_WAIT_MAX`].
pub(crate) async fn lock(dir: &Path, clock: &Clock) -> Result<File, OpenError> {
    let file = File::open(dir).map_err(|error| OpenError(format!("cannot open {}: {error}", dir.display())))?;
    let deadline = clock.now() + LOCK_WAIT_MAX;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if clock.now() < deadline => time::sleep(LOCK_PAUSE).await,
            Err(TryLockError::WouldBlock) => {
                let why = "is used by another process; stop that process or configure a different data directory";
                return Err(OpenError(format!("{} {why}", dir.display())));
            }
            Err(TryLockError::Error(error)) => return Err(failed("the directory")(error)),
        }
    }
}

/// The life of a directory; `None` if it is new.
///
/// # Errors
/// When the directory belongs to another node, or its log or state is gone: the node must not go on with an empty log.
pub(crate) fn find(dir: &Path, node: NodeId) -> Result<Option<u64>, OpenError> {
    let text = match fs::read_to_string(dir.join(NODE)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("the NODE file")(error)),
    };
    let Some((found, life)) = parse(&text) else {
        return Err(OpenError(format!("{}/{NODE} is damaged: {text:?}", dir.display())));
    };
    if found != node.0 {
        return Err(OpenError(format!("{} belongs to node {found}, not {node}", dir.display())));
    }
    let log = files::children(&dir.join("log")).unwrap_or_default();
    if !dir.join("state").join("CURRENT").exists() || !log.iter().any(|file| file.extension().is_some()) {
        let why = "has lost this node's log or state: replace the node under a new id";
        return Err(OpenError(format!("{} {why}", dir.display())));
    }
    Ok(Some(life))
}

/// Gives a life to a new directory whose empty log and state are on stable storage.
///
/// # Errors
/// When the file cannot be written.
pub(crate) fn begin(dir: &Path, node: NodeId, rng: &Rng) -> Result<u64, OpenError> {
    let life = rng.u64();
    files::replace(&dir.join(NODE), text(node, life).as_bytes()).map_err(failed("the NODE file"))?;
    Ok(life)
}

fn text(node: NodeId, life: u64) -> String {
    format!("{} {life:016x}\n", node.0)
}

fn parse(text: &str) -> Option<(u64, u64)> {
    let (node, life) = text.trim_end().split_once(' ')?;
    Some((node.parse().ok()?, u64::from_str_radix(life, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    #[test]
    fn the_claim_of_version_one_stays_as_it_is() {
        assert_eq!(text(NodeId(3), 0xAB), "3 00000000000000ab\n");
        assert_eq!(parse("3 00000000000000ab\n"), Some((3, 0xAB)));
        assert_eq!(address(3, 0xAB), "3/00000000000000ab");
    }

    #[tokio::test(start_paused = true)]
    async fn a_directory_is_locked_as_soon_as_a_dying_process_lets_go_of_it() {
        let dir = TempDir::new().expect("a directory");
        let clock = Clock::system();
        let dying = lock(dir.path(), &clock).await.expect("nobody else");
        let lets_go = LOCK_WAIT_MAX / 2;
        let next = lock(dir.path(), &clock);
        let release = async {
            time::sleep(lets_go).await;
            drop(dying);
        };
        let (next, ()) = futures::future::join(next, release).await;
        let _held = next.expect("the lock is free in time");
        let refused = lock(dir.path(), &clock).await.expect_err("a living process keeps it").to_string();
        assert!(refused.contains("used by another process"), "{refused}");
    }

    #[test]
    fn a_directory_keeps_its_life_and_refuses_to_go_on_without_its_data() {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path();
        let node = NodeId(3);
        assert_eq!(find(path, node).ok(), Some(None));
        for made in ["log", "state"] {
            fs::create_dir(path.join(made)).expect("made");
        }
        fs::write(path.join("log/a.wal"), "").expect("written");
        fs::write(path.join("state/CURRENT"), "").expect("written");
        let life = begin(path, node, &Rng::from_seed(1)).expect("written");
        assert_eq!(find(path, node).ok(), Some(Some(life)));
        assert!(find(path, NodeId(4)).is_err(), "another node's");
        fs::remove_file(path.join("log/a.wal")).expect("there");
        assert!(find(path, node).is_err(), "the log is gone");
        fs::write(path.join("log/a.wal"), "").expect("written");
        fs::remove_file(path.join("state/CURRENT")).expect("there");
        assert!(find(path, node).is_err(), "the state is gone");
    }
}
