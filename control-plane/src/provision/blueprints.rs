//! Loads blueprints, either built in or from files. A cell keeps its original blueprint even if the file changes later.

use super::{ProvisionError, local::files::blueprint_file};
use crate::directory::{read, record::Cell, rules::cell};
use bulkhead_api::CellState;
use bulkhead_hosting::files::{private_dir, replace, to_toml};
use bulkhead_model::{Blueprint, CellId};
use bulkhead_replica::Reader;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The blueprints that come with the program, by name.
pub const BUILT_IN: [(&str, &str); 6] = [
    ("aws-small", include_str!("../../../blueprints/aws-small.toml")),
    ("dense", include_str!("../../../blueprints/dense.toml")),
    ("dense-coded", include_str!("../../../blueprints/dense-coded.toml")),
    ("dev", include_str!("../../../blueprints/dev.toml")),
    ("dev-coded", include_str!("../../../blueprints/dev-coded.toml")),
    ("small", include_str!("../../../blueprints/small.toml")),
];

/// The text of a blueprint that comes with the program.
pub fn built_in(name: &str) -> Option<&'static str> {
    BUILT_IN.into_iter().find_map(|(known, text)| (known == name).then_some(text))
}

/// Finds blueprints: the cells' own copies, and those that new cells are made from.
#[derive(Debug, Clone)]
pub struct Blueprints {
    /// Has a directory for each cell, with the cell's copy.
    cells: PathBuf,
    /// Has a file for each blueprint. `None` for those that come with the program.
    source: Option<PathBuf>,
}

impl Blueprints {
    pub fn new(cells: PathBuf, source: Option<PathBuf>) -> Self {
        Self { cells, source }
    }

    /// The blueprint a cell was requested with: its own copy, else the file of that name.
    ///
    /// # Errors
    /// When neither has the requested hash.
    pub fn of(&self, cell: &CellId, name: &str, hash: &str) -> Result<Blueprint, ProvisionError> {
        let own = blueprint_file(&self.cells, cell);
        // The copy may belong to an earlier cell of the same name.
        if own.exists()
            && let Some(blueprint) = Some(parse(&own)?).filter(|own| own.hash() == hash)
        {
            return Ok(blueprint);
        }
        let blueprint = self.fresh(name)?;
        if blueprint.hash() == hash {
            return Ok(blueprint);
        }
        let (blueprint, found) = (name.into(), blueprint.hash());
        Err(ProvisionError::BlueprintChanged { cell: cell.clone(), blueprint, found, expected: hash.into() })
    }

    /// The blueprint that the newest cell of this name uses; `None` if no cell does. All cells of one blueprint name are alike, so a changed
    /// blueprint needs another name.
    ///
    /// # Errors
    /// As for [`Blueprints::of`], if the directory, read through `view`, does not have the blueprint.
    pub fn in_use(
        &self,
        name: &str,
        view: &dyn Reader,
        cells: &[(CellId, Cell)],
    ) -> Result<Option<Blueprint>, ProvisionError> {
        let is_user = |cell: &Cell| match &cell.state {
            CellState::Active | CellState::Closed { .. } | CellState::Draining => true,
            state => cell::is_being_stamped(state),
        };
        let users = cells.iter().filter(|(_, cell)| cell.blueprint == name && is_user(cell));
        let Some((id, cell)) = users.max_by_key(|(_, cell)| cell.created) else { return Ok(None) };
        let known = match read::blueprint(view, &cell.blueprint_hash)? {
            Some(record) => Blueprint::parse(&record.text)?,
            None => self.of(id, name, &cell.blueprint_hash)?,
        };
        Ok(Some(known))
    }

    /// The blueprint with this hash: a cell's own copy, or one of the files. `None` when it is not on this machine.
    pub fn with_hash(&self, cell: &CellId, hash: &str) -> Option<Blueprint> {
        let own = parse(&blueprint_file(&self.cells, cell)).ok();
        let files = self.names().into_iter().filter_map(|name| self.fresh(&name).ok());
        own.into_iter().chain(files).find(|blueprint| blueprint.hash() == hash)
    }

    /// The blueprint of this name as it is now, for the first cell that uses it.
    ///
    /// # Errors
    /// When there is none of that name, or it is not valid.
    pub fn fresh(&self, name: &str) -> Result<Blueprint, ProvisionError> {
        let absent = || ProvisionError::NoBlueprint { name: name.into(), known: self.names() };
        let blueprint = match &self.source {
            Some(dir) => match parse(&dir.join(format!("{name}.toml"))) {
                Err(ProvisionError::File { why, .. }) if why.kind() == io::ErrorKind::NotFound => return Err(absent()),
                parsed => parsed?,
            },
            None => Blueprint::parse(built_in(name).ok_or_else(absent)?)?,
        };
        if blueprint.name != name {
            return Err(ProvisionError::OtherName { named: blueprint.name, file: name.into() });
        }
        Ok(blueprint)
    }

    /// As [`Blueprints::fresh`], for stamping a cell.
    ///
    /// # Errors
    /// Also when the blueprint promises more than a cell can do.
    pub fn feasible(&self, name: &str) -> Result<Blueprint, ProvisionError> {
        let blueprint = self.fresh(name)?;
        blueprint.check_feasible()?;
        Ok(blueprint)
    }

    /// The names of all valid blueprints that new cells can be made from.
    pub fn names(&self) -> Vec<String> {
        let Some(dir) = &self.source else { return BUILT_IN.map(|(name, _)| name.into()).into() };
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
    /// When the copy cannot be written.
    pub fn keep(&self, cell: &CellId, blueprint: &Blueprint) -> Result<(), ProvisionError> {
        self.keep_text(cell, &to_toml(blueprint))
    }

    /// As [`Blueprints::keep`], from the text of an earlier copy.
    ///
    /// # Errors
    /// As above.
    pub fn keep_text(&self, cell: &CellId, text: &str) -> Result<(), ProvisionError> {
        let own = blueprint_file(&self.cells, cell);
        if fs::read_to_string(&own).is_ok_and(|known| known == text) {
            return Ok(());
        }
        private_dir(&self.cells.join(cell.as_str()))?;
        Ok(replace(&own, text)?)
    }
}

fn parse(file: &Path) -> Result<Blueprint, ProvisionError> {
    let text = fs::read_to_string(file).map_err(|why| ProvisionError::File { file: file.to_owned(), why })?;
    Ok(Blueprint::parse(&text)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::BLUEPRINT;

    #[test]
    fn a_cell_keeps_its_blueprint_whatever_becomes_of_the_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("dev.toml");
        fs::write(&file, BLUEPRINT).expect("writable");
        let cell = "c1".parse().expect("a label");
        let blueprints = Blueprints::new(dir.path().join("cells"), Some(dir.path().into()));
        let first = blueprints.fresh("dev").expect("valid");
        blueprints.keep(&cell, &first).expect("writable");
        fs::write(&file, BLUEPRINT.replace("accounts = 1000", "accounts = 999")).expect("writable");
        let later = blueprints.fresh("dev").expect("valid");
        assert_eq!(blueprints.of(&cell, "dev", &first.hash()).expect("its own").hash(), first.hash());
        assert_eq!(blueprints.of(&cell, "dev", &later.hash()).expect("a later cell of the name").hash(), later.hash());
        let error = blueprints.of(&cell, "dev", "another").expect_err("neither").to_string();
        assert!(error.contains("has changed since cell c1 was requested"), "{error}");
        fs::write(dir.path().join("config.toml"), "node = 1").expect("writable");
        assert_eq!(blueprints.names(), ["dev"], "what is no blueprint is not offered");
    }

    #[test]
    fn without_a_directory_there_are_the_blueprints_of_the_program() {
        let blueprints = Blueprints::new("/nowhere".into(), None);
        for name in blueprints.names() {
            assert_eq!(blueprints.fresh(&name).map(|blueprint| blueprint.name).ok(), Some(name));
        }
        let error = blueprints.fresh("huge").expect_err("there is none").to_string();
        assert!(error.contains("aws-small, dense, dense-coded, dev"), "{error}");
    }
}
