//! Computes the machines that one cell should have, and runs Terraform to create or destroy them.
//!
//! Each cell has its own working directory, its own Terraform state and its own copy of the Terraform module, so a
//! changed module affects only cells that are stamped later. Every step is safe to retry.

use super::{
    TerraformConfig,
    command::{Subcommand, TerraformError, TerraformRunner},
};
use crate::{
    directory::record::Cell,
    limits::{TERRAFORM_ATTEMPTS_MAX, TERRAFORM_LOCK_TIMEOUT},
};
use bulkhead_api::CellNode;
use bulkhead_hosting::files::{create_private_dir, write_atomically};
use bulkhead_model::{Az, Blueprint, CellId, NodeId, Timestamp, error_text};
use bulkhead_service::durable;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
};

/// The Terraform variables that differ between cells. They are derived from the cell's record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CellVariables {
    pub cell: CellId,
    pub region: String,
    /// The file with the blueprint's canonical form, in the directory of the root module.
    blueprint_file: &'static str,
    blueprint_hash: String,
    /// `added` holds the nodes that were created in addition to the blueprint's initial nodes. `removed` holds the
    /// initial nodes that have been replaced. `kept_volumes` holds the nodes that are being replaced, whose volumes
    /// outlive their machines.
    added: BTreeMap<NodeId, Az>,
    removed: BTreeSet<NodeId>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    kept_volumes: BTreeMap<NodeId, Az>,
}

/// The machines that one cell should have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredMachines {
    /// The time at which the cell was requested. It distinguishes the cell from others of the same name.
    requested_at: Timestamp,
    variables: CellVariables,
    blueprint_json: String,
    nodes: BTreeMap<NodeId, Az>,
}

const BLUEPRINT_FILE: &str = "blueprint.json";

impl DesiredMachines {
    /// Returns the machines for the nodes in the cell's record, or for the blueprint's initial nodes if the record has
    /// none yet.
    pub fn for_cell(id: &CellId, cell: &Cell, blueprint: &Blueprint) -> Self {
        let azs = blueprint.topology.azs.iter().cycle().take(blueprint.node_count() as usize);
        let initial_nodes: BTreeMap<NodeId, Az> = (1..).map(NodeId).zip(azs.cloned()).collect();
        let replacement_nodes = cell.replacement.iter().filter_map(|replacement| replacement.planned_node.as_ref());
        let recorded_nodes = cell.nodes.iter().chain(replacement_nodes).map(|node| (node.node, node.az.clone()));
        let nodes = if cell.nodes.is_empty() { initial_nodes } else { recorded_nodes.collect() };

        let variables = CellVariables {
            cell: id.clone(),
            region: cell.region.clone(),
            blueprint_file: BLUEPRINT_FILE,
            blueprint_hash: cell.blueprint_hash.clone(),
            added: BTreeMap::new(),
            removed: BTreeSet::new(),
            kept_volumes: BTreeMap::new(),
        };

        Self { requested_at: cell.created, variables, blueprint_json: blueprint.canonical_json(), nodes }
            .recompute_added_and_removed(blueprint)
    }

    pub fn with_node(mut self, blueprint: &Blueprint, node: NodeId, az: &Az) -> Self {
        self.nodes.insert(node, az.clone());
        self.recompute_added_and_removed(blueprint)
    }

    pub fn without_node(mut self, blueprint: &Blueprint, node: NodeId) -> Self {
        self.nodes.remove(&node);
        self.recompute_added_and_removed(blueprint)
    }

    /// Keeps the volume of the node that the cell is replacing.
    pub fn with_replaced_node_volume(mut self, cell: &Cell) -> Self {
        let replaced_nodes = cell
            .replacement
            .iter()
            .filter_map(|replacement| Some((replacement.old, replacement.planned_node.as_ref()?.az.clone())));
        self.variables.kept_volumes.extend(replaced_nodes);
        self
    }

    pub fn has_node(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Computes `added` and `removed` by comparing `nodes` with the ones of the blueprint.
    fn recompute_added_and_removed(mut self, blueprint: &Blueprint) -> Self {
        let is_initial = |node: &NodeId| (1..=blueprint.node_count() as u64).contains(&node.0);
        let added = self.nodes.iter().filter(|(node, _)| !is_initial(node));
        self.variables.added = added.map(|(node, az)| (*node, az.clone())).collect();
        let initial_nodes = (1..=blueprint.node_count() as u64).map(NodeId);
        self.variables.removed = initial_nodes.filter(|node| !self.nodes.contains_key(node)).collect();
        self
    }
}

/// The fields that the control plane reads from the Terraform module's output value named `cell`.
#[derive(Debug, Deserialize)]
struct CellOutput {
    cell: CellId,
    blueprint_hash: String,
    nodes: Vec<CellNode>,
}

/// Creates and destroys machines until the cell has the desired ones, and returns the addresses of its nodes.
///
/// # Errors
/// Returns a [`TerraformError`] if a step fails. Another attempt continues where this one failed.
pub async fn reconcile(config: &TerraformConfig, desired: &DesiredMachines) -> Result<Vec<CellNode>, TerraformError> {
    let terraform_runner = init_working_dir(config, desired).await?;
    apply(&terraform_runner, &[]).await?;
    let json = terraform_runner.run(Subcommand::Output, &["-json".into(), "cell".into()]).await?;
    let cell = &desired.variables.cell;
    let invalid_output = |reason: String| TerraformError::InvalidOutput { cell: cell.to_string(), reason };
    let output: CellOutput =
        serde_json::from_str(&json).map_err(|error| invalid_output(format!("its output `cell`: {error}")))?;

    if output.cell != *cell || output.blueprint_hash != desired.variables.blueprint_hash {
        return Err(invalid_output(format!(
            "it describes cell {} with blueprint {}",
            output.cell, output.blueprint_hash
        )));
    }

    let actual: BTreeMap<NodeId, Az> = output.nodes.iter().map(|node| (node.node, node.az.clone())).collect();
    if actual != desired.nodes {
        return Err(invalid_output(format!("it has the nodes {actual:?}, but should have {:?}", desired.nodes)));
    }
    Ok(output.nodes)
}

/// Destroys everything that was created for a cell.
///
/// # Errors
/// Fails like [`reconcile`].
pub async fn destroy(config: &TerraformConfig, desired: &DesiredMachines) -> Result<(), TerraformError> {
    let terraform_runner = init_working_dir(config, desired).await?;
    apply(&terraform_runner, &["-destroy".into()]).await
}

/// Writes the cell's Terraform working directory and runs `terraform init` there.
async fn init_working_dir(
    config: &TerraformConfig,
    desired: &DesiredMachines,
) -> Result<TerraformRunner, TerraformError> {
    // Name the work directory after the time at which the cell was requested, because files of an earlier cell of the
    // same name may still exist.
    let work_dir =
        config.dir.join(desired.variables.cell.as_str()).join("terraform").join(desired.requested_at.0.to_string());
    let file_error =
        |file: &Path, reason: &dyn ToString| TerraformError::File { file: file.into(), reason: reason.to_string() };
    create_private_dir(&work_dir).map_err(|error| file_error(&work_dir, &error))?;

    let module = work_dir.join("module");
    if !module.try_exists().map_err(|reason| file_error(&module, &reason))? {
        let temp_dir = work_dir.join("module.new");
        copy_dir(&config.modules, &temp_dir)
            .and_then(|()| durable::sync_and_rename(&temp_dir, &module))
            .map_err(|reason| file_error(&config.modules, &reason))?;
    }

    let root_module_dir = module.join(&config.root);
    let variables = serde_json::to_string(&desired.variables).map_err(|error| file_error(&root_module_dir, &error))?;
    let mut files = vec![(BLUEPRINT_FILE, desired.blueprint_json.clone()), ("cell.auto.tfvars.json", variables)];
    if let Some(file) = &config.variables {
        files.push(("fleet.auto.tfvars.json", fs::read_to_string(file).map_err(|reason| file_error(file, &reason))?));
    }
    for (name, content) in files {
        write_atomically(&root_module_dir.join(name), &content)
            .map_err(|error| file_error(&root_module_dir, &error))?;
    }

    let terraform_runner = TerraformRunner { program: config.program.clone(), root_module_dir, log_dir: work_dir };
    let backend = config.backend.iter().map(|(name, value)| {
        format!("-backend-config={name}={}", value.replace("{cell}", desired.variables.cell.as_str()))
    });
    let plugins = config.plugins.iter().map(|dir| format!("-plugin-dir={}", dir.display()));
    let arguments: Vec<String> =
        ["-no-color".into(), "-reconfigure".into()].into_iter().chain(backend).chain(plugins).collect();
    terraform_runner.run(Subcommand::Init, &arguments).await?;
    Ok(terraform_runner)
}

/// Runs `terraform plan` and `terraform apply`. Repeats both if another run changed the Terraform state in between.
async fn apply(terraform_runner: &TerraformRunner, plan_arguments: &[String]) -> Result<(), TerraformError> {
    let lock_argument = || format!("-lock-timeout={}s", TERRAFORM_LOCK_TIMEOUT.as_secs());
    let mut attempts = 0;
    loop {
        attempts += 1;
        let plan = ["-no-color".into(), lock_argument(), "-out=plan".into()];
        terraform_runner.run(Subcommand::Plan, &[&plan, plan_arguments].concat()).await?;
        match terraform_runner.run(Subcommand::Apply, &["-no-color".into(), lock_argument(), "plan".into()]).await {
            Err(TerraformError::Failed { reason, .. })
                if error_text::is_stale_terraform_plan(&reason) && attempts < TERRAFORM_ATTEMPTS_MAX => {}
            other => return other.map(drop),
        }
    }
}

/// Copies a directory, except for Terraform's working files in `.terraform`.
fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        let target: PathBuf = to.join(entry.file_name());
        if entry.path().is_dir() {
            if name != ".terraform" {
                copy_dir(&entry.path(), &target)?;
            }
        } else {
            durable::replace(&target, durable::DEFAULT_MODE, &fs::read(entry.path())?)?;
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
        CellNode { node: NodeId(number), ..crate::machine::tests::node() }
    }

    fn added_and_removed_json(desired: DesiredMachines) -> String {
        let CellVariables { added, removed, .. } = desired.variables;
        serde_json::to_string(&(added, removed)).expect("serializable")
    }

    #[test]
    fn terraform_variables_follow_from_cell_record() {
        let id = "c1".parse().expect("a valid name");
        let blueprint = Blueprint::parse(BLUEPRINT).expect("valid");
        let mut cell = Cell::new("dev".into(), blueprint.hash(), CellState::Requested, 0, Timestamp(1));
        let initial = DesiredMachines::for_cell(&id, &cell, &blueprint);
        assert_eq!(initial.nodes.len(), 3, "the blueprint defines three initial nodes");
        assert_eq!(added_and_removed_json(initial), r#"[{},[]]"#);
        cell.nodes = (1..=3).map(node).collect();

        let az = "az-a".parse().expect("a valid name");
        let with_new_node = DesiredMachines::for_cell(&id, &cell, &blueprint).with_node(&blueprint, NodeId(4), &az);
        assert_eq!(added_and_removed_json(with_new_node.clone()), r#"[{"4":"az-a"},[]]"#);
        assert_eq!(added_and_removed_json(with_new_node.without_node(&blueprint, NodeId(1))), r#"[{"4":"az-a"},[1]]"#);
        cell.nodes = [2, 3, 5].map(node).into();

        let after_replacements = DesiredMachines::for_cell(&id, &cell, &blueprint);
        assert_eq!(
            added_and_removed_json(after_replacements),
            r#"[{"5":"az-a"},[1]]"#,
            "node 4 was replaced too, so it is no longer listed as added"
        );
    }
}
