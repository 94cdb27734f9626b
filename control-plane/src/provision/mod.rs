//! Provisioners start the nodes of a cell that is recorded in the directory: as processes of this machine, on hosts, or
//! on machines that Terraform creates.
//!
//! All implement [`NodeProvisioner`], and share the handling of blueprints, the cells' admin tokens and certifications.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

pub mod blueprints;
pub mod certifications;
pub mod fleet_key;
pub mod hosts;
pub mod local;
pub mod long_poll;
pub mod nodes;
pub mod reports;
pub mod restart_safety;
pub mod rollout_provisioner;
pub mod temporary;
pub mod terraform;
pub mod tokens;

use crate::directory::{
    Directory, DirectoryError, read,
    record::{Cell, hosts::DesiredState},
};
use blueprints::BlueprintStore;
use bulkhead_api::CellNode;
use bulkhead_hosting::{error::HostError, process::ProcessError, protocol::FleetSecret};
use bulkhead_model::{Blueprint, CellId, NodeId, blueprint::BlueprintError};
use bulkhead_raft_store::StoreError;
use bulkhead_service::{Env, env::Clock};
use certifications::CertificationRunner;
use hosts::{HostProvisioner, HostsConfig};
use local::{
    LocalConfig, LocalProvisioner,
    files::{self, FleetNodeSettings},
};
use nodes::{CellRef, NodeProvisioner, Progress};
use rollout_provisioner::RolloutProvisioner;
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeSet, fs, io, path::PathBuf, sync::Arc};
use terraform::{TerraformConfig, TerraformError, TerraformProvisioner, supervisors::Supervisors};
use tokens::{CellTokens, TokenError};

/// How the nodes of cells are provisioned: `[provision.local]`, `[provision.hosts]` or `[provision.terraform]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Provision")]
pub enum ProvisionConfig {
    Local(LocalConfig),
    Terraform(TerraformConfig),
    Hosts(HostsConfig),
}

/// An error in provisioning a cell. Its message is recorded as the reason for the cell's failure.
#[derive(Debug, thiserror::Error)]
pub enum ProvisionError {
    #[error("{}: {reason}", file.display())]
    File { file: PathBuf, reason: io::Error },
    #[error(transparent)]
    Blueprint(#[from] BlueprintError),
    #[error("blueprint {name} not found; available blueprints: {}", available.join(", "))]
    NoBlueprint { name: String, available: Vec<String> },
    #[error("the blueprint in {file}.toml is named {declared_name:?}, but its name must match the file name")]
    NameMismatch { declared_name: String, file: String },
    #[error(
        "blueprint {blueprint} has changed since cell {cell} was requested: its hash is {found}, but was {expected}"
    )]
    BlueprintChanged { cell: CellId, blueprint: String, found: String, expected: String },
    #[error("cannot find {needed} free ports among the {tried} starting at {base}")]
    NoPorts { needed: usize, tried: u16, base: u16 },
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Terraform(#[from] TerraformError),
    #[error("cannot get the cell's admin token: {0}")]
    Token(#[from] TokenError),
    #[error("the directory cannot be read: {0}")]
    Store(#[from] StoreError),
    /// This error is transient, so it does not put the cell into the failed state.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("{0}")]
    NoSuitableHost(String),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error("the configuration of the hosts cannot be decrypted; check that this host has the fleet's fleet.key")]
    HostConfigUnreadable,
    #[error("a certificate cannot be issued: {0}")]
    TlsCertificate(#[from] rcgen::Error),
    #[error(
        "{} belongs to another cell with the same name and was not changed. If that cell has tenants, add it back with \
         `bulkhead control-plane recover --from-cells`. If the files are no longer needed, remove them",
        cell_dir.display()
    )]
    DirBelongsToOtherCell { cell_dir: PathBuf },
    #[error("{} is missing, and a new key could not decrypt the cell's data; restore it from your copy", file.display())]
    KeyLost { file: PathBuf },
}

/// Provisions, certifies and removes cells. Cheap to clone.
#[derive(Clone)]
pub struct Provisioner {
    pub blueprints: BlueprintStore,
    pub certifications: CertificationRunner,
    pub node_provisioner: Arc<dyn NodeProvisioner>,
    directory: Directory,
    tokens: CellTokens,
    /// Contains a subdirectory for each cell.
    cells_dir: PathBuf,
    default_region: String,
    local: Option<Arc<LocalProvisioner>>,
    hosts: Option<Arc<HostProvisioner>>,
    supervisors: Option<Arc<Supervisors>>,
    pub rollout_provisioner: Arc<dyn RolloutProvisioner>,
}

impl Provisioner {
    /// Creates the provisioner that `config` selects. `fleet_settings` goes into the configuration of local nodes.
    /// `blueprints_dir` is the directory of blueprint files, or `None` to use the built-in blueprints.
    /// `signing_key_file` contains the key that signs the results of cell certifications.
    pub fn new(
        config: &ProvisionConfig,
        fleet_settings: FleetNodeSettings,
        blueprints_dir: Option<PathBuf>,
        signing_key_file: PathBuf,
        directory: &Directory,
        env: &Env,
    ) -> Self {
        let (cells_dir, region, binaries_dir, tokens) = match config {
            ProvisionConfig::Local(LocalConfig { cells_dir: dir, region, binaries_dir, .. }) => {
                (dir.clone(), region, binaries_dir, CellTokens::Files { cells_dir: dir.clone() })
            }
            ProvisionConfig::Terraform(TerraformConfig {
                dir, region, binaries: binaries_dir, admin_token, ..
            }) => (
                dir.clone(),
                region,
                binaries_dir,
                CellTokens::Command { argv: admin_token.clone(), cells_dir: dir.clone() },
            ),
            ProvisionConfig::Hosts(config @ HostsConfig { dir, region, binaries_dir, .. }) => {
                let cells_dir = dir.join("cells");
                let fleet_key_file = config.host_dir().secret_file(FleetSecret::FleetKey);
                (cells_dir.clone(), region, binaries_dir, CellTokens::Derived { key_file: fleet_key_file, cells_dir })
            }
        };

        let certifications = CertificationRunner::new(
            cells_dir.clone(),
            binaries_dir.clone(),
            signing_key_file,
            fleet_settings.tls.clone(),
            tokens.clone(),
        );

        let blueprints = BlueprintStore::new(cells_dir.clone(), blueprints_dir);
        let mut local = None;
        let mut hosts = None;
        let mut supervisors = None;
        let (node_provisioner, rollout_provisioner): (Arc<dyn NodeProvisioner>, Arc<dyn RolloutProvisioner>) =
            match config {
                ProvisionConfig::Local(config) => {
                    let provisioner =
                        LocalProvisioner::new(config.clone(), fleet_settings, directory.clone(), env.clone());
                    let provisioner = local.insert(Arc::new(provisioner));
                    (provisioner.clone(), provisioner.clone())
                }
                ProvisionConfig::Terraform(config) => {
                    let terraform = TerraformProvisioner::new(config.clone(), blueprints.clone(), env.clone());
                    let new_supervisors =
                        Supervisors::new(config.supervisor_dir.clone(), directory.clone(), env.clock.clone());
                    (Arc::new(terraform), supervisors.insert(Arc::new(new_supervisors)).clone())
                }
                ProvisionConfig::Hosts(config) => {
                    let provisioner =
                        HostProvisioner::new(config.clone(), directory.clone(), blueprints.clone(), env.clock.clone());
                    let provisioner = hosts.insert(Arc::new(provisioner));
                    (provisioner.clone(), provisioner.clone())
                }
            };

        let region = region.clone();
        let directory = directory.clone();
        Self {
            blueprints,
            certifications,
            node_provisioner,
            directory,
            tokens,
            cells_dir,
            default_region: region,
            local,
            hosts,
            supervisors,
            rollout_provisioner,
        }
    }

    /// Replaces the provisioners that start, stop and upgrade nodes with those in `simulation`, if it is set.
    #[must_use]
    pub fn with_simulation(self, simulation: Option<(Arc<dyn NodeProvisioner>, Arc<dyn RolloutProvisioner>)>) -> Self {
        match simulation {
            Some((node_provisioner, rollout_provisioner)) => {
                Self { node_provisioner, rollout_provisioner, local: None, ..self }
            }
            None => self,
        }
    }

    /// The default region of cells.
    pub fn default_region(&self) -> &str {
        &self.default_region
    }

    /// Returns the source of the cells' admin tokens.
    pub fn cell_tokens(&self) -> CellTokens {
        self.tokens.clone()
    }

    /// Returns the blueprint of a cell. The directory's copy takes precedence, because a new leader may not have the
    /// file yet.
    ///
    /// # Errors
    /// Fails if the blueprint was changed and the cell has no copy. The same applies to all methods below that need the
    /// blueprint.
    pub fn blueprint(&self, id: &CellId, cell: &Cell) -> Result<Blueprint, ProvisionError> {
        match read::blueprint(&self.directory.local_view(), &cell.blueprint_hash)? {
            Some(record) => Ok(Blueprint::parse(&record.text)?),
            None => self.blueprints.for_cell(id, &cell.blueprint, &cell.blueprint_hash),
        }
    }

    /// Finds the blueprint of a cell that has no record yet: in the directory, or anywhere on this machine.
    ///
    /// # Errors
    /// Fails with instructions for the operator if the blueprint is not found.
    pub fn find_blueprint(&self, id: &CellId, hash: &str) -> Result<Blueprint, String> {
        let stored = read::blueprint(&self.directory.local_view(), hash).map_err(|error| error.to_string())?;
        let host_dir = self.hosts.as_ref().map(|hosts| hosts.config.dir.as_path());
        let found = stored
            .and_then(|record| Blueprint::parse(&record.text).ok())
            .or_else(|| self.blueprints.find_by_hash(id, hash))
            .or_else(|| blueprints::find_on_host(host_dir?, hash));

        found.ok_or_else(|| {
            let remedy = match host_dir {
                Some(dir) => format!(
                    "copy {}/nodes/{id}-*/blueprint.toml from one of the cell's hosts to {} on the control plane's \
                     hosts",
                    dir.display(),
                    files::blueprint_file(&self.cells_dir, id).display()
                ),
                None => "add its file to the blueprints directory".to_owned(),
            };
            format!("the blueprint of cell {id} (hash {hash}) was not found; {remedy}")
        })
    }

    /// Returns whether a node's host is known to have been told to remove the node.
    pub fn is_removing_node(&self, id: &CellId, node: NodeId) -> bool {
        let Some(provisioner) = &self.hosts else { return false };
        let all_hosts = provisioner.observed_hosts(&self.directory.local_view()).unwrap_or_default();
        all_hosts.iter().flat_map(|host| &host.record.nodes).any(|placed| {
            placed.node_ref.cell == *id && placed.node_ref.node.node == node && placed.desired == DesiredState::Remove
        })
    }

    /// Returns the time at which the cell was requested, as recorded in a marker file next to the cell's files on this
    /// machine. The time distinguishes cells of the same name: only the cell whose record has this creation time may
    /// change or remove those files.
    pub fn cell_requested_at(&self, id: &CellId) -> Option<bulkhead_model::Timestamp> {
        files::requested_at(&self.cells_dir.join(id.as_str()))
    }

    /// The local provisioner, if nodes are processes of this machine.
    pub fn local_provisioner(&self) -> Option<&LocalProvisioner> {
        self.local.as_deref()
    }

    /// The supervisors of the machines, if Terraform creates the machines.
    pub fn supervisors(&self) -> Option<&Supervisors> {
        self.supervisors.as_deref()
    }

    /// The host provisioner, if nodes run on hosts.
    pub fn host_provisioner(&self) -> Option<&Arc<HostProvisioner>> {
        self.hosts.as_ref()
    }

    /// Plans the addresses of a cell's nodes, on ports outside `used_ports`.
    ///
    /// # Errors
    /// Fails if there are not enough ports or hosts, or if Terraform failed.
    pub async fn plan_nodes(
        &self,
        cell_ref: CellRef<'_>,
        used_ports: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        let blueprint = self.blueprint(cell_ref.id, cell_ref.record)?;
        // Save a copy of the blueprint before Terraform creates anything. The same blueprint is needed to destroy the
        // machines, and the original file may change.
        self.blueprints.save_copy(cell_ref.id, &blueprint)?;
        self.node_provisioner.plan_nodes(cell_ref, &blueprint, used_ports).await
    }

    /// Writes the files that these nodes and the cell's certification need, unless they exist.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn prepare_files(&self, cell_ref: CellRef<'_>, nodes: &[CellNode]) -> Result<(), ProvisionError> {
        self.blueprints.save_copy(cell_ref.id, &self.blueprint(cell_ref.id, cell_ref.record)?)?;
        self.node_provisioner.prepare_node_files(cell_ref, nodes)
    }

    /// Removes the processes or machines of a cell, then its files. Safe to retry.
    ///
    /// # Errors
    /// Fails if a process does not exit, Terraform fails, or a file cannot be removed.
    pub async fn dismantle(&self, cell_ref: CellRef<'_>, clock: &Clock) -> Result<Progress<()>, ProvisionError> {
        let cell_dir = self.cells_dir.join(cell_ref.id.as_str());
        if self.local.is_some() {
            files::mark_cell_dir_owner(&cell_dir, cell_ref.record.created, false)?;
        }

        self.certifications.delete_attempts(cell_ref.id, None, clock).await?;
        if let pending @ Progress::Pending(_) = self.node_provisioner.dismantle(cell_ref).await? {
            return Ok(pending);
        }

        match fs::remove_dir_all(&cell_dir) {
            Err(reason) if reason.kind() != io::ErrorKind::NotFound => {
                Err(ProvisionError::File { file: cell_dir, reason })
            }
            Ok(()) | Err(_) => Ok(Progress::Done(())),
        }
    }
}
