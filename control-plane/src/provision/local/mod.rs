//! The local provisioner, which runs each node of a cell as a detached process on this machine.
//!
//! The processes outlive the control plane that started them. It finds them again through their run files, which record
//! each process's PID and command line. There is no other state.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

pub mod endpoints;
pub mod files;
pub mod plan;
pub mod programs;

use super::{
    ProvisionError,
    blueprints::BlueprintStore,
    nodes::{CellRef, NodeProvisioner, Progress},
};
use crate::{directory::Directory, limits::CELL_STEP_DEADLINE};
use async_trait::async_trait;
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::{
    process::{self, ProcessManager, ProcessSpec, StartOutcome, StopMode, listener_addresses, path_to_string},
    restarts::RestartBackoff,
    run_file::{ProcessRecord, ProcessRole},
};
use bulkhead_model::{Blueprint, CellId, NodeId};
use bulkhead_service::Env;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeSet, net::IpAddr, path::PathBuf, time::Duration};

/// Runs the nodes of new cells as processes on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LocalConfig {
    /// Directory containing one subdirectory per cell.
    #[serde(rename = "dir")]
    pub cells_dir: PathBuf,
    /// Directory for the files that record each process's PID and command line.
    #[serde(rename = "run")]
    pub run_dir: PathBuf,
    /// Directory containing the `bulkhead-cell` binary.
    #[serde(rename = "binaries")]
    pub binaries_dir: PathBuf,
    /// Lowest port to assign to nodes. Ports that are in use are skipped.
    pub port_base: u16,
    /// Local addresses, assigned round-robin to each cell's nodes. For tests that put every node into its own network;
    /// by default all listen on the loopback interface.
    #[serde(default)]
    #[serde(rename = "hosts")]
    pub node_addresses: Vec<IpAddr>,
    /// The region that cells report to S3 clients.
    pub region: String,
    /// Base domains for virtual-host style requests.
    #[serde(default)]
    pub domains: Vec<String>,
    /// OTLP/HTTP endpoint that receives traces from the nodes of new cells.
    #[serde(default)]
    pub otlp_endpoint: Option<String>,
}

/// The local provisioner.
pub struct LocalProvisioner {
    config: LocalConfig,
    processes: ProcessManager,
    fleet_settings: files::FleetNodeSettings,
    restarts: Mutex<RestartBackoff>,
    directory: Directory,
    env: Env,
}

impl LocalProvisioner {
    /// `fleet_settings` goes into the configuration of every node.
    pub fn new(config: LocalConfig, fleet_settings: files::FleetNodeSettings, directory: Directory, env: Env) -> Self {
        let processes = ProcessManager::new(config.run_dir.clone());
        Self { config, processes, fleet_settings, restarts: Mutex::default(), directory, env }
    }

    /// Restarts the routers and transfer workers of this machine that have exited, unless an operator stopped them.
    ///
    /// # Errors
    /// Fails if a process cannot be started.
    pub fn keep_routers_running(&self) -> Result<(), ProvisionError> {
        for run_file in self
            .processes
            .list()?
            .into_iter()
            .filter(|run_file| matches!(run_file.role, ProcessRole::Router | ProcessRole::Worker))
        {
            let name = run_file.name.clone();
            let now = self.env.clock.now();
            if run_file.is_alive() {
                self.restarts.lock().record_alive(&name, now);
            } else if !run_file.is_stopped_by_operator
                && self.restarts.lock().poll_restart(&name, now)
                && self.processes.restart_unless_stopped(run_file)? == StartOutcome::Started
            {
                tracing::warn!(name, "restarted the process after it exited");
            }
        }

        Ok(())
    }

    /// The name of a node's process and run file.
    pub fn process_name(cell: &CellId, node: NodeId) -> String {
        format!("{cell}-{node}")
    }

    /// Returns the run files of a cell's nodes, including nodes that have been replaced.
    fn run_files(&self, cell: &CellId) -> Result<Vec<ProcessRecord>, ProvisionError> {
        Ok(self.processes.list()?.into_iter().filter(|run_file| run_file.cell.as_ref() == Some(cell)).collect())
    }

    fn spec(&self, cell: &CellId, node: &CellNode) -> Result<ProcessSpec, ProvisionError> {
        let node_dir = files::node_dir(&self.config.cells_dir, cell, node.node);
        let binary = self.program_dir(&Self::process_name(cell, node.node), cell)?.join("bulkhead-cell");
        Ok(ProcessSpec {
            name: Self::process_name(cell, node.node),
            role: ProcessRole::Cell,
            cell: Some(cell.clone()),
            az: Some(node.az.clone()),
            node: node.node,
            argv: vec![path_to_string(&binary), "--config".into(), path_to_string(&node_dir.join("config.toml"))],
            addresses: listener_addresses([("s3", node.s3), ("admin", node.admin), ("peer", node.peer)]),
            log_file: node_dir.join("log"),
        })
    }
}

#[async_trait]
impl NodeProvisioner for LocalProvisioner {
    fn startup_timeout(&self) -> Duration {
        CELL_STEP_DEADLINE
    }

    async fn plan(
        &self,
        _: CellRef<'_>,
        blueprint: &Blueprint,
        used_ports: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        let is_free = |port| !used_ports.contains(&port) && plan::is_port_free(port);
        plan::plan_nodes(blueprint, self.config.port_base, &self.config.node_addresses, is_free).map(Progress::Done)
    }

    async fn plan_replacement(
        &self,
        _: CellRef<'_>,
        new: NodeId,
        old: &CellNode,
        used_ports: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError> {
        let is_free = |port| !used_ports.contains(&port) && plan::is_port_free(port);
        plan::node(new, old.az.clone(), self.config.port_base, &self.config.node_addresses, is_free).map(Progress::Done)
    }

    fn prepare(&self, CellRef { id, record: cell }: CellRef<'_>, nodes: &[CellNode]) -> Result<(), ProvisionError> {
        files::claim_cell_dir(
            &self.config.cells_dir.join(id.as_str()),
            cell.created,
            cell.state == CellState::Provisioning,
        )?;
        // Cell records in format version 1 have no region, so use the configured region for them.
        let config = LocalConfig { region: cell.region_or(&self.config.region).into(), ..self.config.clone() };
        let blueprint =
            BlueprintStore::new(config.cells_dir.clone(), None).for_cell(id, &cell.blueprint, &cell.blueprint_hash)?;
        files::write_cell(&config, &self.fleet_settings, id, &blueprint, nodes)
    }

    async fn ensure_running(
        &self,
        CellRef { id, record: cell }: CellRef<'_>,
        node: &CellNode,
    ) -> Result<(), ProvisionError> {
        let name = Self::process_name(id, node.node);
        let now = self.env.clock.now();
        let run_file = self.processes.find(&name)?;
        if run_file.as_ref().is_some_and(ProcessRecord::is_alive) {
            let mut restarts = self.restarts.lock();
            restarts.record_alive(&name, now);
            if cell.state == CellState::Certifying {
                restarts.reset(&name);
            }
            return Ok(());
        }

        // The first start does not count as a restart.
        let may_start = run_file.is_none() || self.restarts.lock().poll_restart(&name, now);
        if may_start
            && self.processes.start(&self.spec(id, node)?, process::OperatorStopPolicy::Respect)?
                == StartOutcome::Started
        {
            tracing::info!(cell = %id, node = %node.node, "node process started");
            metrics::counter!("bulkhead_control_plane_processes_started_total", "cell" => id.to_string()).increment(1);
        }

        Ok(())
    }

    fn may_be_running(&self, target: CellRef<'_>, node: NodeId, _: bool) -> Result<bool, ProvisionError> {
        Ok(self.processes.find(&Self::process_name(target.id, node))?.is_some_and(|run_file| run_file.is_alive()))
    }

    /// Stops the process and marks it as held, so that it is not restarted.
    async fn retire(&self, target: CellRef<'_>, node: NodeId) -> Result<(), ProvisionError> {
        let name = Self::process_name(target.id, node);
        match self.processes.find(&name)? {
            Some(run_file) if run_file.is_alive() || !run_file.is_stopped_by_operator => {
                Ok(self.processes.stop(&name, StopMode::Graceful, &self.env.clock).await?)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Removes the node's run file. Its directory is kept for an operator to delete.
    async fn release(&self, target: CellRef<'_>, node: NodeId) -> Result<Progress<()>, ProvisionError> {
        Ok(self.processes.remove_record(&Self::process_name(target.id, node)).map(Progress::Done)?)
    }

    async fn stop_abandoned_replacements(&self, target: CellRef<'_>) -> Result<(), ProvisionError> {
        for run_file in self
            .run_files(target.id)?
            .into_iter()
            .filter(|run_file| run_file.role == ProcessRole::Cell && !target.has_node(run_file.node))
        {
            self.retire(target, run_file.node).await?;
            self.release(target, run_file.node).await?;
        }

        Ok(())
    }

    async fn stop(&self, target: CellRef<'_>) -> Result<(), ProvisionError> {
        for node in &target.record.nodes {
            if let Some(run_file) = self.processes.find(&Self::process_name(target.id, node.node))? {
                run_file.send_signal(rustix::process::Signal::TERM)?;
            }
        }
        Ok(())
    }

    /// Kills the nodes and removes their run files. Their directories are inside the cell's directory, which the caller
    /// removes.
    async fn dismantle(&self, target: CellRef<'_>) -> Result<Progress<()>, ProvisionError> {
        for run_file in self.run_files(target.id)? {
            if run_file.is_alive() {
                self.processes.stop(&run_file.name, StopMode::Kill, &self.env.clock).await?;
            }
            self.processes.remove_record(&run_file.name)?;
        }
        Ok(Progress::Done(()))
    }

    fn known_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError> {
        let to_cell_node = |run_file: ProcessRecord| {
            let address_of = |listener: &str| run_file.addresses.get(listener).copied();
            let node = CellNode {
                node: run_file.node,
                az: run_file.az?,
                s3: address_of("s3")?,
                admin: address_of("admin")?,
                peer: address_of("peer")?,
            };

            Some((run_file.cell?, node))
        };

        Ok(self
            .processes
            .list()?
            .into_iter()
            .filter(|run_file| run_file.role == ProcessRole::Cell)
            .filter_map(to_cell_node)
            .collect())
    }
}
