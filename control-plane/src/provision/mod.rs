//! Provisioners start the nodes of a recorded cell: as processes of this machine, on hosts, or on machines that Terraform creates.
//!
//! All implement [`Nodes`], and share the handling of blueprints, tokens and certifications.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

pub mod blueprints;
pub mod certifications;
pub mod hosts;
pub mod local;
pub mod long_poll;
pub mod nodes;
pub mod programs;
pub mod reports;
pub mod terraform;
pub mod tokens;

use crate::directory::{Directory, DirectoryError, read, record::Cell};
use blueprints::Blueprints;
use bulkhead_api::CellNode;
use bulkhead_hosting::{error::HostError, process::ProcessError, wire::FleetSecret};
use bulkhead_model::{Blueprint, CellId, blueprint::BlueprintError};
use bulkhead_replica::StoreError;
use bulkhead_service::{Env, env::Clock};
use certifications::Certifications;
use hosts::{Hosts, HostsConfig};
use local::{
    Local, LocalConfig,
    files::{self, Surroundings},
};
use nodes::{Nodes, Of, Progress};
use programs::Programs;
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeSet, fs, io, path::PathBuf, sync::Arc};
use terraform::{Terraform, TerraformConfig, TerraformError, programs::Supervisors};
use tokens::{TokenError, Tokens};

/// How cells are made: `[provision.local]`, `[provision.hosts]` or `[provision.terraform]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Provision {
    Local(LocalConfig),
    Terraform(TerraformConfig),
    Hosts(HostsConfig),
}

/// Why a cell cannot be provisioned. The text becomes the cause of the cell's failure.
#[derive(Debug, thiserror::Error)]
pub enum ProvisionError {
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: io::Error },
    #[error(transparent)]
    Blueprint(#[from] BlueprintError),
    #[error("blueprint {name} not found; available blueprints: {}", known.join(", "))]
    NoBlueprint { name: String, known: Vec<String> },
    #[error("the blueprint in {file}.toml is named {named:?}, but its name must match the file name")]
    OtherName { named: String, file: String },
    #[error(
        "blueprint {blueprint} has changed since cell {cell} was requested: its hash is {found}, but was {expected}"
    )]
    BlueprintChanged { cell: CellId, blueprint: String, found: String, expected: String },
    #[error("cannot find {wanted} free ports among the {tried} starting at {base}")]
    NoPorts { wanted: usize, tried: u16, base: u16 },
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Terraform(#[from] TerraformError),
    #[error("cannot get the cell's admin token: {0}")]
    Token(#[from] TokenError),
    #[error("the directory cannot be read: {0}")]
    Store(#[from] StoreError),
    /// Passes by itself, so it fails no cell.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("{0}")]
    NoHost(String),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error("a certificate cannot be issued: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error(
        "{} belongs to another cell with the same name and was not changed. If that cell has tenants, add it back \
         with `bulkhead control-plane recover --from-cells`. If the files are no longer needed, remove them",
        home.display()
    )]
    OtherCell { home: PathBuf },
    #[error("{} is missing, and a new key could not decrypt the cell's data; restore it from your copy", file.display())]
    KeyLost { file: PathBuf },
}

/// Provisions, certifies and removes cells. Cheap to clone.
#[derive(Clone)]
pub struct Provisioner {
    pub blueprints: Blueprints,
    pub certifications: Certifications,
    pub nodes: Arc<dyn Nodes>,
    directory: Directory,
    tokens: Tokens,
    /// Has a directory for each cell.
    cells: PathBuf,
    region: String,
    local: Option<Arc<Local>>,
    hosts: Option<Arc<Hosts>>,
    supervisors: Option<Arc<Supervisors>>,
    pub programs: Arc<dyn Programs>,
}

impl Provisioner {
    /// `surroundings` goes into the configuration of local nodes, `blueprints` the directory of blueprint files if those of the program are not used, and `key` the file of the
    /// key that signs certificates.
    pub fn new(
        config: &Provision,
        surroundings: Surroundings,
        blueprints: Option<PathBuf>,
        key: PathBuf,
        directory: &Directory,
        env: &Env,
    ) -> Self {
        let (cells, region, binaries, tokens) = match config {
            Provision::Local(LocalConfig { dir, region, binaries, .. }) => {
                (dir.clone(), region, binaries, Tokens::Files { cells: dir.clone() })
            }
            Provision::Terraform(TerraformConfig { dir, region, binaries, admin_token, .. }) => {
                (dir.clone(), region, binaries, Tokens::Command { argv: admin_token.clone(), cells: dir.clone() })
            }
            Provision::Hosts(config @ HostsConfig { dir, region, binaries, .. }) => {
                let cells = dir.join("cells");
                let key = config.home().secret(FleetSecret::FleetKey);
                (cells.clone(), region, binaries, Tokens::Derived { key, cells })
            }
        };
        let certifications =
            Certifications::new(cells.clone(), binaries.clone(), key, surroundings.tls.clone(), tokens.clone());
        let blueprints = Blueprints::new(cells.clone(), blueprints);
        let mut local = None;
        let mut hosts = None;
        let mut supervisors = None;
        let (nodes, programs): (Arc<dyn Nodes>, Arc<dyn Programs>) = match config {
            Provision::Local(config) => {
                let made = Local::new(config.clone(), surroundings, directory.clone(), env.clone());
                let made = local.insert(Arc::new(made));
                (made.clone(), made.clone())
            }
            Provision::Terraform(config) => {
                let terraform = Terraform::new(config.clone(), blueprints.clone(), env.clone());
                let made = Supervisors::new(config.supervisor_dir.clone(), directory.clone(), env.clock.clone());
                (Arc::new(terraform), supervisors.insert(Arc::new(made)).clone())
            }
            Provision::Hosts(config) => {
                let made = Hosts::new(config.clone(), directory.clone(), blueprints.clone(), env.clock.clone());
                let made = hosts.insert(Arc::new(made));
                (made.clone(), made.clone())
            }
        };
        let region = region.clone();
        let directory = directory.clone();
        Self {
            blueprints,
            certifications,
            nodes,
            directory,
            tokens,
            cells,
            region,
            local,
            hosts,
            supervisors,
            programs,
        }
    }

    /// Has a simulation start, stop and upgrade the nodes, if there is one.
    #[must_use]
    pub fn simulated_by(self, simulation: Option<(Arc<dyn Nodes>, Arc<dyn Programs>)>) -> Self {
        match simulation {
            Some((nodes, programs)) => Self { nodes, programs, local: None, ..self },
            None => self,
        }
    }

    /// The region of cells for which none is given.
    pub fn region(&self) -> &str {
        &self.region
    }

    /// Finds the admin tokens of cells.
    pub fn tokens(&self) -> Tokens {
        self.tokens.clone()
    }

    /// The blueprint of a cell. The directory's copy comes first, because a new leader may not have the file yet.
    ///
    /// # Errors
    /// When the blueprint was changed and the cell has no copy. The same holds for all calls below that need the blueprint.
    pub fn blueprint(&self, id: &CellId, cell: &Cell) -> Result<Blueprint, ProvisionError> {
        match read::blueprint(&self.directory.local_view(), &cell.blueprint_hash)? {
            Some(record) => Ok(Blueprint::parse(&record.text)?),
            None => self.blueprints.of(id, &cell.blueprint, &cell.blueprint_hash),
        }
    }

    /// When a cell of this machine was requested, according to its files. Only a record with that time may change or remove those files.
    pub fn requested(&self, id: &CellId) -> Option<bulkhead_model::Timestamp> {
        files::requested(&self.cells.join(id.as_str()))
    }

    /// The local provisioner, if nodes are processes of this machine.
    pub fn local(&self) -> Option<&Local> {
        self.local.as_deref()
    }

    /// The supervisors of machines, if Terraform makes them.
    pub fn supervisors(&self) -> Option<&Supervisors> {
        self.supervisors.as_deref()
    }

    /// The hosts, if nodes run on them.
    pub fn hosts(&self) -> Option<&Arc<Hosts>> {
        self.hosts.as_ref()
    }

    /// The addresses of a cell's nodes, on ports outside `taken`.
    ///
    /// # Errors
    /// When there are not enough ports or hosts, or Terraform failed.
    pub async fn plan(&self, of: Of<'_>, taken: &BTreeSet<u16>) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        let blueprint = self.blueprint(of.id, of.cell)?;
        // Keep a copy before Terraform creates anything: the same blueprint is needed to destroy it, and the file may change.
        self.blueprints.keep(of.id, &blueprint)?;
        self.nodes.plan(of, &blueprint, taken).await
    }

    /// Writes the files that these nodes and the cell's certification need, unless they exist.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn prepare(&self, of: Of<'_>, nodes: &[CellNode]) -> Result<(), ProvisionError> {
        self.blueprints.keep(of.id, &self.blueprint(of.id, of.cell)?)?;
        self.nodes.prepare(of, nodes)
    }

    /// Removes the processes or machines of a cell, then its files. May be repeated.
    ///
    /// # Errors
    /// When a process does not end, Terraform fails, or a file cannot be removed.
    pub async fn dismantle(&self, of: Of<'_>, clock: &Clock) -> Result<Progress<()>, ProvisionError> {
        let home = self.cells.join(of.id.as_str());
        if self.local.is_some() {
            files::claim(&home, of.cell.created, false)?;
        }
        self.certifications.end(of.id, None, clock).await?;
        if let waits @ Progress::Waits(_) = self.nodes.dismantle(of).await? {
            return Ok(waits);
        }
        match fs::remove_dir_all(&home) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => Err(ProvisionError::File { file: home, why }),
            Ok(()) | Err(_) => Ok(Progress::Done(())),
        }
    }
}
