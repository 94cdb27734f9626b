//! Provisioners start the nodes of a recorded cell: as processes of this machine, or on machines that Terraform creates.
//!
//! Both share the handling of blueprints, tokens and certifications.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

pub mod blueprints;
pub mod certifications;
pub mod local;
pub mod terraform;
pub mod tokens;

use crate::{
    limits::{CELL_STEP_DEADLINE, MACHINE_STEP_DEADLINE},
    store::record::Cell,
};
use blueprints::Blueprints;
use bulkhead_model::{
    Blueprint, CellId, NodeId,
    api::control_plane::{CellNode, CellState},
    blueprint::BlueprintError,
};
use bulkhead_replica::StoreError;
use bulkhead_service::{Env, env::Clock};
use certifications::Certifications;
use local::{
    Local, LocalConfig,
    files::{self, Surroundings},
    process::ProcessError,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeSet, fs, io, path::PathBuf, time::Duration};
use terraform::{Terraform, TerraformConfig, TerraformError};
use tokens::{TokenError, Tokens};

/// How cells are made: `[provision.local]` or `[provision.terraform]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Provision {
    Local(LocalConfig),
    Terraform(TerraformConfig),
}

/// Why a cell cannot be provisioned. The text becomes the cause of the cell's failure.
#[derive(Debug, thiserror::Error)]
pub enum ProvisionError {
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: io::Error },
    #[error(transparent)]
    Blueprint(#[from] BlueprintError),
    #[error("there is no blueprint {name}; there are: {}", known.join(", "))]
    NoBlueprint { name: String, known: Vec<String> },
    #[error("the blueprint in {file}.toml has the name {named:?}, but must have that of its file")]
    OtherName { named: String, file: String },
    #[error(
        "blueprint {blueprint} has changed since cell {cell} was requested: its hash is {found}, but was {expected}"
    )]
    BlueprintChanged { cell: CellId, blueprint: String, found: String, expected: String },
    #[error("no {wanted} free ports among the {tried} from {base} upward")]
    NoPorts { wanted: usize, tried: u16, base: u16 },
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Terraform(#[from] TerraformError),
    #[error("no admin token for the cell: {0}")]
    Token(#[from] TokenError),
    #[error("the blueprint cannot be read from the directory: {0}")]
    Directory(#[from] StoreError),
    #[error(
        "{} belongs to another cell of this name, so nothing is written or removed there. If that cell has tenants, the control plane has forgotten it: \
         `bulkhead control-plane restore --from-cells`. If it is left over, remove the directory",
        home.display()
    )]
    OtherCell { home: PathBuf },
    #[error("{} is lost, and a new key would not open the cell's data: put your copy of the file there", file.display())]
    KeyLost { file: PathBuf },
}

/// The provisioner that the configuration chose.
#[derive(Debug, Clone)]
enum Nodes {
    Local(Box<Local>),
    Terraform(Terraform),
}

/// Provisions, certifies and removes cells. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Provisioner {
    pub blueprints: Blueprints,
    pub certifications: Certifications,
    tokens: Tokens,
    /// Has a directory for each cell.
    cells: PathBuf,
    region: String,
    nodes: Nodes,
}

impl Provisioner {
    /// `surroundings` goes into the configuration of local nodes, `blueprints` the directory of blueprint files if those of the program are not used, and `key` the file of the
    /// key that signs certificates.
    pub fn new(
        config: &Provision,
        surroundings: Surroundings,
        blueprints: Option<PathBuf>,
        key: PathBuf,
        env: &Env,
    ) -> Self {
        let (cells, region, binaries, tokens) = match config {
            Provision::Local(LocalConfig { dir, region, binaries, .. }) => {
                (dir, region, binaries, Tokens::Files { cells: dir.clone() })
            }
            Provision::Terraform(TerraformConfig { dir, region, binaries, admin_token, .. }) => {
                (dir, region, binaries, Tokens::Command { argv: admin_token.clone(), cells: dir.clone() })
            }
        };
        let certifications =
            Certifications::new(cells.clone(), binaries.clone(), key, surroundings.tls.clone(), tokens.clone());
        let nodes = match config {
            Provision::Local(config) => Nodes::Local(Box::new(Local::new(config.clone(), surroundings))),
            Provision::Terraform(config) => Nodes::Terraform(Terraform::new(config.clone(), env.clone())),
        };
        let blueprints = Blueprints::new(cells.clone(), blueprints);
        Self { blueprints, certifications, tokens, cells: cells.clone(), region: region.clone(), nodes }
    }

    /// The region of cells for which none is given.
    pub fn region(&self) -> &str {
        &self.region
    }

    /// Finds the admin tokens of cells.
    pub fn tokens(&self) -> Tokens {
        self.tokens.clone()
    }

    /// The blueprint of a cell.
    ///
    /// # Errors
    /// When the blueprint was changed and the cell has no copy. The same holds for all calls below that need the blueprint.
    pub fn blueprint(&self, id: &CellId, cell: &Cell) -> Result<Blueprint, ProvisionError> {
        self.blueprints.of(id, &cell.blueprint, &cell.blueprint_hash)
    }

    /// How long the nodes of a cell may take to answer, and then to form their group. Longer for machines, which have to start first.
    pub fn patience(&self) -> Duration {
        match &self.nodes {
            Nodes::Local(_) => CELL_STEP_DEADLINE,
            Nodes::Terraform(_) => MACHINE_STEP_DEADLINE,
        }
    }

    /// The local provisioner, if nodes are processes of this machine. Machines restart their own processes.
    pub fn local(&self) -> Option<&Local> {
        match &self.nodes {
            Nodes::Local(local) => Some(local),
            Nodes::Terraform(_) => None,
        }
    }

    /// The addresses of a cell's nodes, on ports outside `taken`; `None` while Terraform creates the machines.
    ///
    /// # Errors
    /// When there are not enough ports, or Terraform failed.
    pub fn plan(
        &self,
        id: &CellId,
        cell: &Cell,
        taken: &BTreeSet<u16>,
    ) -> Result<Option<Vec<CellNode>>, ProvisionError> {
        let blueprint = self.blueprint(id, cell)?;
        // Keep a copy before Terraform creates anything: the same blueprint is needed to destroy it, and the file may change.
        self.blueprints.keep(id, &blueprint)?;
        match &self.nodes {
            Nodes::Local(local) => local.plan(&blueprint, taken).map(Some),
            Nodes::Terraform(terraform) => Ok(terraform.nodes(id, cell, &blueprint)?),
        }
    }

    /// The addresses of the node that replaces `old`, in the same AZ; `None` while Terraform creates its machine.
    ///
    /// # Errors
    /// As for [`Provisioner::plan`].
    pub fn plan_one(
        &self,
        id: &CellId,
        cell: &Cell,
        node: NodeId,
        old: &CellNode,
        taken: &BTreeSet<u16>,
    ) -> Result<Option<CellNode>, ProvisionError> {
        match &self.nodes {
            Nodes::Local(local) => local.plan_one(node, old, taken).map(Some),
            Nodes::Terraform(terraform) => Ok(terraform.another(id, cell, &self.blueprint(id, cell)?, node, old)?),
        }
    }

    /// Writes the files that these nodes and the cell's certification need, unless they exist.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn prepare(&self, id: &CellId, cell: &Cell, nodes: &[CellNode]) -> Result<(), ProvisionError> {
        let blueprint = self.blueprint(id, cell)?;
        self.blueprints.keep(id, &blueprint)?;
        match &self.nodes {
            Nodes::Local(local) => {
                files::claim(&self.cells.join(id.as_str()), cell.created, cell.state == CellState::Provisioning)?;
                local.prepare(id, cell, nodes)
            }
            Nodes::Terraform(_) => Ok(()),
        }
    }

    /// Whether a replaced node may still be running.
    ///
    /// # Errors
    /// When its run file cannot be read.
    pub fn may_run(&self, id: &CellId, node: NodeId) -> Result<bool, ProvisionError> {
        match &self.nodes {
            Nodes::Local(local) => local.is_running(&Local::process_name(id, node)),
            Nodes::Terraform(terraform) => Ok(terraform.may_run(id, node)),
        }
    }

    /// Stops a replaced node for good: its process is held, or its machine destroyed.
    ///
    /// # Errors
    /// When it does not end.
    pub async fn retire(&self, id: &CellId, cell: &Cell, node: NodeId, clock: &Clock) -> Result<(), ProvisionError> {
        match &self.nodes {
            Nodes::Local(local) => local.retire(id, node, clock).await,
            Nodes::Terraform(terraform) => Ok(terraform.remove(id, cell, &self.blueprint(id, cell)?, node)?),
        }
    }

    /// Stops replacement nodes that were abandoned. Their machines are destroyed by the next run of Terraform for the cell.
    ///
    /// # Errors
    /// When a process does not end.
    pub async fn end_given_up(&self, id: &CellId, cell: &Cell, clock: &Clock) -> Result<(), ProvisionError> {
        match &self.nodes {
            Nodes::Local(local) => local.end_given_up(id, cell, clock).await,
            Nodes::Terraform(_) => Ok(()),
        }
    }

    /// Stops the local processes of a cell that failed: it never had tenants. Machines are kept for diagnosis until the cell is torn down.
    ///
    /// # Errors
    /// When a process cannot be signalled.
    pub fn stop(&self, id: &CellId, nodes: &[CellNode]) -> Result<(), ProvisionError> {
        match &self.nodes {
            Nodes::Local(local) => local.stop(id, nodes),
            Nodes::Terraform(terraform) => {
                terraform.forgive(id);
                Ok(())
            }
        }
    }

    /// Removes the processes or machines of a cell, then its files. Returns `false` while Terraform is still at work. May be repeated.
    ///
    /// # Errors
    /// When a process does not end, Terraform fails, or a file cannot be removed.
    pub async fn dismantle(&self, id: &CellId, cell: &Cell, clock: &Clock) -> Result<bool, ProvisionError> {
        if self.local().is_some() {
            files::claim(&self.cells.join(id.as_str()), cell.created, false)?;
        }
        self.certifications.end(id, None, clock).await?;
        match &self.nodes {
            Nodes::Local(local) => local.end_all(id, clock).await?,
            Nodes::Terraform(terraform) => {
                if !terraform.destroy(id, cell, &self.blueprint(id, cell)?)? {
                    return Ok(false);
                }
            }
        }
        let home = self.cells.join(id.as_str());
        match fs::remove_dir_all(&home) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => Err(ProvisionError::File { file: home, why }),
            Ok(()) | Err(_) => Ok(true),
        }
    }
}
