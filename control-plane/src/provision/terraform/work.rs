//! The machines that Terraform should create for one cell, and the steps to get there.
//!
//! Each cell has its own directory, its own Terraform state and its own copy of the module: a changed module only affects cells that are
//! stamped later. Every step may be repeated.

use super::{
    TerraformConfig,
    command::{Program, Step, TerraformError},
};
use crate::{
    directory::record::Cell,
    limits::{TERRAFORM_ATTEMPTS, TERRAFORM_LOCK_TIMEOUT},
};
use bulkhead_api::CellNode;
use bulkhead_hosting::files::{private_dir, replace};
use bulkhead_model::{Az, Blueprint, CellId, NodeId, Timestamp, error_text};
use bulkhead_service::durable;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

/// The Terraform variables that differ between cells. They follow from the cell's record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Variables {
    pub cell: CellId,
    pub region: String,
    /// The file with the blueprint's canonical form, in the directory of the root module.
    blueprint_file: &'static str,
    blueprint_hash: String,
    /// Nodes that were added to the ones of the blueprint, and nodes of the blueprint that were replaced.
    added: BTreeMap<NodeId, Az>,
    removed: BTreeSet<NodeId>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    kept_volumes: BTreeMap<NodeId, Az>,
}

/// The machines that one cell should have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredMachines {
    /// The time at which the cell was requested. It tells the cell from others of the same name.
    life: Timestamp,
    variables: Variables,
    blueprint: String,
    nodes: BTreeMap<NodeId, Az>,
}

const BLUEPRINT: &str = "blueprint.json";

impl DesiredMachines {
    /// The nodes in the cell's record, or those of the blueprint if it has none yet.
    pub fn of(id: &CellId, cell: &Cell, blueprint: &Blueprint) -> Self {
        let azs = blueprint.topology.azs.iter().cycle().take(blueprint.nodes() as usize);
        let first: BTreeMap<NodeId, Az> = (1..).map(NodeId).zip(azs.cloned()).collect();
        let new = cell.replacement.iter().filter_map(|replacement| replacement.planned.as_ref());
        let recorded = cell.nodes.iter().chain(new).map(|node| (node.node, node.az.clone()));
        let nodes = if cell.nodes.is_empty() { first } else { recorded.collect() };
        let variables = Variables {
            cell: id.clone(),
            region: cell.region.clone(),
            blueprint_file: BLUEPRINT,
            blueprint_hash: cell.blueprint_hash.clone(),
            added: BTreeMap::new(),
            removed: BTreeSet::new(),
            kept_volumes: BTreeMap::new(),
        };
        Self { life: cell.created, variables, blueprint: blueprint.canonical(), nodes }.counted(blueprint)
    }

    /// Adds a node.
    pub fn with(mut self, blueprint: &Blueprint, node: NodeId, az: &Az) -> Self {
        self.nodes.insert(node, az.clone());
        self.counted(blueprint)
    }

    /// Removes a node.
    pub fn without(mut self, blueprint: &Blueprint, node: NodeId) -> Self {
        self.nodes.remove(&node);
        self.counted(blueprint)
    }

    /// Keeps the volume of the node that the cell is replacing.
    pub fn keeping_volume(mut self, cell: &Cell) -> Self {
        let replaced = cell.replacement.iter().filter_map(|one| Some((one.old, one.planned.as_ref()?.az.clone())));
        self.variables.kept_volumes.extend(replaced);
        self
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Computes `added` and `removed` by comparing `nodes` with the ones of the blueprint.
    fn counted(mut self, blueprint: &Blueprint) -> Self {
        let is_first = |node: &NodeId| (1..=blueprint.nodes() as u64).contains(&node.0);
        let added = self.nodes.iter().filter(|(node, _)| !is_first(node));
        self.variables.added = added.map(|(node, az)| (*node, az.clone())).collect();
        let first = (1..=blueprint.nodes() as u64).map(NodeId);
        self.variables.removed = first.filter(|node| !self.nodes.contains_key(node)).collect();
        self
    }
}

/// The fields of the module's output `cell` that are needed here.
#[derive(Debug, Deserialize)]
struct Made {
    cell: CellId,
    blueprint_hash: String,
    nodes: Vec<CellNode>,
}

/// Creates and destroys machines until the cell has the wanted ones, and returns the addresses of its nodes.
///
/// # Errors
/// [`TerraformError`]. Another attempt continues where this one failed.
pub async fn make(config: &TerraformConfig, wanted: &DesiredMachines) -> Result<Vec<CellNode>, TerraformError> {
    let program = prepare(config, wanted).await?;
    apply(&program, &[]).await?;
    let answer = program.run(Step::Output, &["-json".into(), "cell".into()]).await?;
    let cell = &wanted.variables.cell;
    let failed = |why: String| TerraformError::Answer { cell: cell.to_string(), why };
    let made: Made = serde_json::from_str(&answer).map_err(|error| failed(format!("its output `cell`: {error}")))?;
    if made.cell != *cell || made.blueprint_hash != wanted.variables.blueprint_hash {
        return Err(failed(format!("it describes cell {} with blueprint {}", made.cell, made.blueprint_hash)));
    }
    let found: BTreeMap<NodeId, Az> = made.nodes.iter().map(|node| (node.node, node.az.clone())).collect();
    if found != wanted.nodes {
        return Err(failed(format!("it has the nodes {found:?}, but should have {:?}", wanted.nodes)));
    }
    Ok(made.nodes)
}

/// Destroys everything that was created for a cell.
///
/// # Errors
/// As for [`make`].
pub async fn destroy(config: &TerraformConfig, wanted: &DesiredMachines) -> Result<(), TerraformError> {
    let program = prepare(config, wanted).await?;
    apply(&program, &["-destroy".into()]).await
}

/// Writes the cell's directory and runs `terraform init` there.
async fn prepare(config: &TerraformConfig, wanted: &DesiredMachines) -> Result<Program, TerraformError> {
    // Named after the time of the request: files of an earlier cell of the same name may still be here.
    let home = config.dir.join(wanted.variables.cell.as_str()).join("terraform").join(wanted.life.0.to_string());
    let failed = |file: &Path, why: &dyn ToString| TerraformError::File { file: file.into(), why: why.to_string() };
    private_dir(&home).map_err(|error| failed(&home, &error))?;
    let module = home.join("module");
    if !module.try_exists().map_err(|why| failed(&module, &why))? {
        let new = home.join("module.new");
        copy(&config.modules, &new)
            .and_then(|()| durable::publish(&new, &module))
            .map_err(|why| failed(&config.modules, &why))?;
    }
    let root = module.join(&config.root);
    let variables = serde_json::to_string(&wanted.variables).map_err(|error| failed(&root, &error))?;
    let mut files = vec![(BLUEPRINT, wanted.blueprint.clone()), ("cell.auto.tfvars.json", variables)];
    if let Some(file) = &config.variables {
        files.push(("fleet.auto.tfvars.json", fs::read_to_string(file).map_err(|why| failed(file, &why))?));
    }
    for (name, content) in files {
        replace(&root.join(name), &content).map_err(|error| failed(&root, &error))?;
    }
    let program = Program { file: config.program.clone(), root, logs: home };
    let backend = config.backend.iter().map(|(name, value)| {
        format!("-backend-config={name}={}", value.replace("{cell}", wanted.variables.cell.as_str()))
    });
    let plugins = config.plugins.iter().map(|dir| format!("-plugin-dir={}", dir.display()));
    let arguments: Vec<String> =
        ["-no-color".into(), "-reconfigure".into()].into_iter().chain(backend).chain(plugins).collect();
    program.run(Step::Init, &arguments).await?;
    Ok(program)
}

/// Plans and applies. Plans again if another run changed the state in between.
async fn apply(program: &Program, how: &[String]) -> Result<(), TerraformError> {
    let lock = || format!("-lock-timeout={}s", TERRAFORM_LOCK_TIMEOUT.as_secs());
    let mut attempts = 0;
    loop {
        attempts += 1;
        let plan = ["-no-color".into(), lock(), "-out=plan".into()];
        program.run(Step::Plan, &[&plan, how].concat()).await?;
        match program.run(Step::Apply, &["-no-color".into(), lock(), "plan".into()]).await {
            Err(TerraformError::Failed { why, .. })
                if error_text::is_stale_terraform_plan(&why) && attempts < TERRAFORM_ATTEMPTS => {}
            other => return other.map(drop),
        }
    }
}

/// Copies a directory, except for Terraform's working files in `.terraform`.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        let target: PathBuf = to.join(entry.file_name());
        if entry.path().is_dir() {
            if name != ".terraform" {
                copy(&entry.path(), &target)?;
            }
        } else {
            durable::replace(&target, durable::ORDINARY, &fs::read(entry.path())?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::BLUEPRINT;
    use bulkhead_api::CellState;

    fn node(number: u64) -> CellNode {
        let any = ([127, 0, 0, 1], 1).into();
        CellNode { node: NodeId(number), az: "az-a".parse().expect("a label"), s3: any, admin: any, peer: any }
    }

    fn variables(wanted: DesiredMachines) -> String {
        let Variables { added, removed, .. } = wanted.variables;
        serde_json::to_string(&(added, removed)).expect("plain values")
    }

    #[test]
    fn what_terraform_is_asked_for_follows_from_what_is_recorded() {
        let id = "c1".parse().expect("a label");
        let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
        let mut cell = Cell::new("dev".into(), blueprint.hash(), CellState::Requested, 0, Timestamp(1));
        let begun = DesiredMachines::of(&id, &cell, &blueprint);
        assert_eq!(begun.nodes.len(), 3, "what the blueprint begins with");
        assert_eq!(variables(begun), r#"[{},[]]"#);
        cell.nodes = (1..=3).map(node).collect();
        let az = "az-a".parse().expect("a label");
        let more = DesiredMachines::of(&id, &cell, &blueprint).with(&blueprint, NodeId(4), &az);
        assert_eq!(variables(more.clone()), r#"[{"4":"az-a"},[]]"#);
        assert_eq!(variables(more.without(&blueprint, NodeId(1))), r#"[{"4":"az-a"},[1]]"#);
        cell.nodes = [2, 3, 5].map(node).into();
        let later = DesiredMachines::of(&id, &cell, &blueprint);
        assert_eq!(variables(later), r#"[{"5":"az-a"},[1]]"#, "node 4 was replaced too, and is added no more");
    }
}
