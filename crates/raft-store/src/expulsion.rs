//! The nodes that a [recovery](crate::recovery) has expelled from the Raft group.
//!
//! A remaining node neither calls these nodes nor accepts their calls. A node that learns of its own expulsion stops
//! communicating with all other nodes, so it cannot vote, become leader or confirm a read.

use crate::store::files;
use parking_lot::RwLock;
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

/// The file that lists the ids of the expelled nodes, one per line.
const EXPELLED_FILE: &str = "EXPELLED";

#[derive(Debug, Default)]
pub(crate) struct ExpelledNodes {
    pub own_id: u64,
    path: PathBuf,
    nodes: RwLock<BTreeSet<u64>>,
}

impl ExpelledNodes {
    pub fn load(dir: &Path, own_id: u64) -> io::Result<Self> {
        let path = dir.join(EXPELLED_FILE);
        let text = match fs::read_to_string(&path) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                String::new()
            }
            text => text?,
        };

        let nodes = text.lines().map(str::parse).collect::<Result<_, _>>().map_err(io::Error::other)?;
        Ok(Self { own_id, path, nodes: RwLock::new(nodes) })
    }

    /// Adds expelled nodes. Takes effect at once, and blocks until the change is durable.
    pub fn add(&self, expelled: impl IntoIterator<Item = u64>) -> io::Result<()> {
        self.update(|nodes| nodes.extend(expelled))
    }

    pub fn remove_self(&self) -> io::Result<()> {
        self.update(|nodes| nodes.retain(|node| *node != self.own_id))
    }

    fn update(&self, change: impl FnOnce(&mut BTreeSet<u64>)) -> io::Result<()> {
        let mut nodes = self.nodes.write();
        change(&mut nodes);
        let lines: Vec<_> = nodes.iter().map(|node| format!("{node}\n")).collect();
        files::replace_atomically(&self.path, lines.concat().as_bytes())
    }

    pub fn contains(&self, node: u64) -> bool {
        self.nodes.read().contains(&node)
    }

    pub fn contains_self(&self) -> bool {
        self.contains(self.own_id)
    }

    /// Returns whether the calling node is expelled. `caller` is `None` for older builds, which do not send their id.
    /// They cannot be members of a recovered group, so they count as expelled once any node has been expelled.
    pub fn is_caller_expelled(&self, caller: Option<u64>) -> bool {
        caller.map_or_else(|| !self.nodes.read().is_empty(), |caller| self.contains(caller))
    }
}
