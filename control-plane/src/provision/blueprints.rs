//! Loads blueprints (the definitions of a cell's topology and capacity), either built in or from files. A cell keeps
//! its original blueprint even if the file changes later.

use super::{ProvisionError, local::files::blueprint_file};
use crate::directory::{
    read,
    record::Cell,
    rules::{cell, standalone},
};
use bulkhead_api::CellState;
use bulkhead_hosting::files::{create_private_dir, to_toml, write_atomically};
use bulkhead_model::{Blueprint, CellId};
use bulkhead_raft_store::StateReader;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub use bulkhead_hosting::blueprints::{BUILT_IN, built_in};

/// Loads the blueprints from which new cells are stamped, and the copy that each existing cell keeps of its blueprint.
#[derive(Debug, Clone)]
pub struct BlueprintStore {
    /// Contains a subdirectory for each cell, which holds the cell's copy of its blueprint.
    cells_dir: PathBuf,
    /// Contains a file for each blueprint. If `None`, the built-in blueprints are used.
    source_dir: Option<PathBuf>,
}

impl BlueprintStore {
    pub fn new(cells_dir: PathBuf, source_dir: Option<PathBuf>) -> Self {
        Self { cells_dir, source_dir }
    }

    /// Returns the blueprint with which a cell was requested: its own copy, or otherwise the file of that name.
    ///
    /// # Errors
    /// Fails if neither has the requested hash.
    pub fn for_cell(&self, cell: &CellId, name: &str, hash: &str) -> Result<Blueprint, ProvisionError> {
        if standalone::is_blueprint_hash(hash) {
            return Ok(Blueprint::standalone());
        }

        let cell_copy = blueprint_file(&self.cells_dir, cell);
        // Check the hash, because the copy may belong to an earlier cell of the same name.
        if cell_copy.exists()
            && let Some(blueprint) = Some(parse(&cell_copy)?).filter(|blueprint| blueprint.hash() == hash)
        {
            return Ok(blueprint);
        }

        let blueprint = self.load_current(name)?;
        if blueprint.hash() == hash {
            return Ok(blueprint);
        }

        let actual_hash = blueprint.hash();
        let blueprint_name = name.into();
        Err(ProvisionError::BlueprintChanged {
            cell: cell.clone(),
            blueprint: blueprint_name,
            found: actual_hash,
            expected: hash.into(),
        })
    }

    /// Returns the blueprint of the newest ordinary cell that uses this blueprint name, or `None` if there is none. All
    /// cells with the same blueprint name must be identical, so a changed blueprint needs a new name.
    ///
    /// # Errors
    /// Fails like [`BlueprintStore::for_cell`] if the control plane's directory, read through `view`, does not have the
    /// blueprint.
    pub fn find_in_use(
        &self,
        name: &str,
        view: &dyn StateReader,
        cells: &[(CellId, Cell)],
    ) -> Result<Option<Blueprint>, ProvisionError> {
        let is_live = |cell: &Cell| match &cell.state {
            CellState::Active | CellState::Closed { .. } | CellState::Draining => true,
            state => cell::is_being_stamped(state),
        };

        let matching_cells =
            cells.iter().filter(|(_, cell)| cell.blueprint == name && is_live(cell) && !cell.is_standalone());
        let Some((id, cell)) = matching_cells.max_by_key(|(_, cell)| cell.created) else { return Ok(None) };
        let blueprint = match read::blueprint(view, &cell.blueprint_hash)? {
            Some(record) => Blueprint::parse(&record.text)?,
            None => self.for_cell(id, name, &cell.blueprint_hash)?,
        };
        Ok(Some(blueprint))
    }

    /// Finds the blueprint with this hash, either in the cell's own copy or among the blueprints for new cells. Returns
    /// `None` if it is not on this machine.
    pub fn find_by_hash(&self, cell: &CellId, hash: &str) -> Option<Blueprint> {
        let cell_copy = parse(&blueprint_file(&self.cells_dir, cell)).ok();
        let files = self.names().into_iter().filter_map(|name| self.load_current(&name).ok());
        cell_copy.into_iter().chain([Blueprint::standalone()]).chain(files).find(|blueprint| blueprint.hash() == hash)
    }

    /// Returns the current version of the blueprint with this name, regardless of the copies that existing cells keep.
    ///
    /// # Errors
    /// Fails if there is no blueprint with that name, or if it is invalid.
    pub fn load_current(&self, name: &str) -> Result<Blueprint, ProvisionError> {
        let not_found = || ProvisionError::NoBlueprint { name: name.into(), available: self.names() };
        let blueprint = match &self.source_dir {
            Some(dir) => match parse(&dir.join(format!("{name}.toml"))) {
                Err(ProvisionError::File { reason, .. }) if reason.kind() == io::ErrorKind::NotFound => {
                    return Err(not_found());
                }
                parsed => parsed?,
            },
            None => Blueprint::parse(built_in(name).ok_or_else(not_found)?)?,
        };

        if blueprint.name != name {
            return Err(ProvisionError::NameMismatch { declared_name: blueprint.name, file: name.into() });
        }
        Ok(blueprint)
    }

    /// Like [`BlueprintStore::load_current`], but also checks that a cell can be stamped from the blueprint.
    ///
    /// # Errors
    /// Also fails if no cell could meet the capacity and objectives that the blueprint declares.
    pub fn load_feasible(&self, name: &str) -> Result<Blueprint, ProvisionError> {
        let blueprint = self.load_current(name)?;
        blueprint.check_feasible()?;
        Ok(blueprint)
    }

    /// The names of all valid blueprints that new cells can be made from.
    pub fn names(&self) -> Vec<String> {
        let Some(dir) = &self.source_dir else { return BUILT_IN.map(|(name, _)| name.into()).into() };
        let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut names: Vec<String> = files.filter_map(|file| Some(file.file_stem()?.to_str()?.to_owned())).collect();
        names.retain(|name| parse(&dir.join(format!("{name}.toml"))).is_ok());
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Writes the cell's copy of its blueprint, unless it exists.
    ///
    /// # Errors
    /// Fails if the copy cannot be written.
    pub fn save_copy(&self, cell: &CellId, blueprint: &Blueprint) -> Result<(), ProvisionError> {
        self.save_copy_text(cell, &to_toml(blueprint))
    }

    /// Like [`BlueprintStore::save_copy`], but takes the blueprint as TOML text.
    ///
    /// # Errors
    /// Fails if the copy cannot be written.
    pub fn save_copy_text(&self, cell: &CellId, text: &str) -> Result<(), ProvisionError> {
        let cell_copy = blueprint_file(&self.cells_dir, cell);
        if fs::read_to_string(&cell_copy).is_ok_and(|existing| existing == text) {
            return Ok(());
        }
        create_private_dir(&self.cells_dir.join(cell.as_str()))?;
        Ok(write_atomically(&cell_copy, text)?)
    }
}

/// Finds the blueprint with this hash among the copies that a host keeps for its nodes.
pub fn find_on_host(host_dir: &Path, hash: &str) -> Option<Blueprint> {
    let node_dirs = fs::read_dir(host_dir.join("nodes")).into_iter().flatten().flatten();
    let mut blueprints = node_dirs.filter_map(|entry| parse(&entry.path().join("blueprint.toml")).ok());
    blueprints.find(|blueprint| blueprint.hash() == hash)
}

fn parse(file: &Path) -> Result<Blueprint, ProvisionError> {
    let text = fs::read_to_string(file).map_err(|reason| ProvisionError::File { file: file.to_owned(), reason })?;
    Ok(Blueprint::parse(&text)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::BLUEPRINT;

    #[test]
    fn cell_keeps_its_blueprint_when_file_changes() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("dev.toml");
        fs::write(&file, BLUEPRINT).expect("writable");

        let cell = "c1".parse().expect("a valid name");
        let blueprints = BlueprintStore::new(dir.path().join("cells"), Some(dir.path().into()));
        let original = blueprints.load_current("dev").expect("valid");
        blueprints.save_copy(&cell, &original).expect("writable");
        fs::write(&file, BLUEPRINT.replace("accounts = 1000", "accounts = 999")).expect("writable");

        let modified = blueprints.load_current("dev").expect("valid");
        assert_eq!(
            blueprints.for_cell(&cell, "dev", &original.hash()).expect("the cell's own copy is found").hash(),
            original.hash()
        );
        assert_eq!(
            blueprints
                .for_cell(&cell, "dev", &modified.hash())
                .expect("a later cell of the same name uses the modified file")
                .hash(),
            modified.hash()
        );

        let error = blueprints
            .for_cell(&cell, "dev", "another")
            .expect_err("neither the copy nor the file has this hash")
            .to_string();
        assert!(error.contains("has changed since cell c1 was requested"), "{error}");
        fs::write(dir.path().join("config.toml"), "node = 1").expect("writable");
        assert_eq!(blueprints.names(), ["dev"], "a file that is not a blueprint is not listed");
    }

    #[test]
    fn built_in_blueprints_are_used_without_source_dir() {
        let blueprints = BlueprintStore::new("/nowhere".into(), None);
        for name in blueprints.names() {
            assert_eq!(blueprints.load_current(&name).map(|blueprint| blueprint.name).ok(), Some(name));
        }
        let error = blueprints.load_current("huge").expect_err("there is no such blueprint").to_string();
        assert!(error.contains("aws-small, dense, dense-coded, dev"), "{error}");
    }

    #[test]
    fn copy_of_a_node_is_found_only_by_its_hash() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for (node, text) in [("c1-1", "damaged"), ("c2-1", BLUEPRINT)] {
            let node_dir = dir.path().join("nodes").join(node);
            fs::create_dir_all(&node_dir).expect("writable");
            fs::write(node_dir.join("blueprint.toml"), text).expect("writable");
        }

        let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
        assert_eq!(find_on_host(dir.path(), &blueprint.hash()), Some(blueprint));
        assert_eq!(find_on_host(dir.path(), "another"), None);
    }
}
