//! Keeps a standalone server away from the files and the process of the server that its directory was copied from.
//!
//! The records in a data directory contain absolute paths and internal addresses. In a copy they lead to the original,
//! which accepts the copy's credentials.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The default restricts nothing.
#[derive(Debug, Default)]
pub struct Isolation {
    pub dir: MovedDir,
    pub peers: Peers,
}

/// The addresses to which a process may open connections with mutual TLS.
#[derive(Debug, Clone, Default)]
pub enum Peers {
    #[default]
    Any,
    Only(Vec<SocketAddr>),
    AllExcept(Vec<SocketAddr>),
}

impl Peers {
    /// Returns the peers of a standalone server. On the loopback interface it has none but itself. Otherwise hosts may
    /// join it, so only its former addresses are excluded.
    pub fn of_server(own_addresses: Vec<SocketAddr>, recorded_addresses: &[SocketAddr]) -> Self {
        if own_addresses.iter().all(|address| address.ip().is_loopback()) {
            return Self::Only(own_addresses);
        }
        Self::AllExcept(recorded_addresses.iter().filter(|address| !own_addresses.contains(address)).copied().collect())
    }

    /// `authority` is the host and port of a URL.
    pub(crate) fn include(&self, authority: &str) -> bool {
        let is_among = |addresses: &[SocketAddr]| authority.parse().is_ok_and(|address| addresses.contains(&address));
        match self {
            Self::Any => true,
            Self::Only(addresses) => is_among(addresses),
            Self::AllExcept(addresses) => !is_among(addresses),
        }
    }
}

/// A data directory, and the paths at which it has been before.
#[derive(Debug, Clone, Default)]
pub struct MovedDir {
    pub path: PathBuf,
    pub earlier_paths: Vec<PathBuf>,
}

/// The folder in a data directory that receives the files of a fleet file.
pub const FLEET_FILES_DIR: &str = "fleet.d";

impl MovedDir {
    /// Returns this directory's own copy of a file that a record has stored under an earlier path.
    ///
    /// The earlier path may have another use by now. So apart from the files that only the server writes, a path is
    /// changed only if this directory has such a file.
    pub fn own_copy(&self, file: &Path) -> Option<PathBuf> {
        let containing_dirs = self.earlier_paths.iter().chain([&self.path]).filter(|dir| file.starts_with(dir));
        let containing_dirs = containing_dirs.filter(|dir| dir.is_absolute());
        let Some(dir) = containing_dirs.max_by_key(|dir| dir.components().count()) else {
            return self.replacement_for_missing(file);
        };

        let name = file.strip_prefix(dir).ok()?;
        let copy = self.path.join(name);
        (*dir != self.path && (name.starts_with(FLEET_FILES_DIR) || copy.exists())).then_some(copy)
    }

    /// Finds a file of the fleet file whose directory is unknown, because it is on another machine or its path was not
    /// recorded. A path that exists is never changed.
    fn replacement_for_missing(&self, file: &Path) -> Option<PathBuf> {
        let name = file.file_name()?;
        let copy = match file.parent()?.ends_with(FLEET_FILES_DIR) {
            true => self.path.join(FLEET_FILES_DIR).join(name),
            false => (name == "acme.key").then(|| self.path.join(name))?,
        };
        (file.is_absolute() && copy.is_absolute() && !file.exists() && copy.exists()).then_some(copy)
    }

    /// Returns the path at which to open a file that a record has stored.
    pub fn resolve(&self, file: impl AsRef<Path>) -> PathBuf {
        self.own_copy(file.as_ref()).unwrap_or_else(|| file.as_ref().to_owned())
    }

    /// Like [`MovedDir::resolve`], for a folder that contains a file named `marker`.
    pub fn resolve_folder(&self, folder: &Path, marker: &str) -> PathBuf {
        let copy = self.own_copy(&folder.join(marker));
        copy.as_deref().and_then(Path::parent).unwrap_or(folder).to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn copy_never_connects_to_the_addresses_of_its_original() {
        let address = |text: &str| text.parse::<SocketAddr>().expect("an address");
        for original in ["127.0.0.1:1", "192.0.2.1:1"] {
            for (own, admits_hosts) in [("127.0.0.1:2", false), ("192.0.2.2:1", true)] {
                let peers = Peers::of_server(vec![address(own)], &[address(original), address(own)]);
                assert!(peers.include(own) && !peers.include(original), "{original} {own}");
                assert_eq!(peers.include("192.0.2.3:1"), admits_hosts);
            }
        }
    }

    #[test]
    fn copy_uses_its_own_files_and_leaves_other_paths_alone() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| root.path().join(name);
        for file in ["old/fleet.d/key", "old/own.key", "old/new/own.key", "old/new/target/marker", "old/new/backups/x"]
        {
            fs::create_dir_all(path(file).parent().expect("a parent")).expect("writable");
            fs::write(path(file), "").expect("writable");
        }

        let dir = MovedDir { path: path("old/new"), earlier_paths: vec![path("old")] };
        for (stored, expected) in [
            ("old/fleet.d/key", "old/new/fleet.d/key"),
            ("old/own.key", "old/new/own.key"),
            ("old/new/fleet.d/key", "old/new/fleet.d/key"),
            ("old/added-later.key", "old/added-later.key"),
            ("older/fleet.d/key", "older/fleet.d/key"),
        ] {
            assert_eq!(dir.resolve(path(stored)), path(expected), "{stored}");
        }

        assert_eq!(dir.resolve_folder(&path("old/target"), "marker"), path("old/new/target"));
        assert_eq!(dir.resolve_folder(&path("old/backups"), "marker"), path("old/backups"));
        assert_eq!(MovedDir::default().resolve(path("old/own.key")), path("old/own.key"));
    }
}
