//! The local provisioner, which runs each node of a cell as a detached process on this machine.
//!
//! The processes outlive the control plane that started them. It finds them again through their run files, which record
//! each process's PID and command line. There is no other state.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

pub mod endpoints;
pub mod files;
pub mod plan;
pub mod rollouts;

use super::{
    ProvisionError,
    blueprints::BlueprintStore,
    nodes::{CellRef, NodeProvisioner, Progress},
};
use crate::{directory::Directory, limits::STAMPING_STEP_TIMEOUT};
use async_trait::async_trait;
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::{
    process::{self, ProcessManager, ProcessSpec, StartOutcome, StopMode, listener_addresses, path_to_string},
    process_record::{ProcessRecord, ProcessRole},
    restart_backoff::RestartBackoff,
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
    restart_backoff: Mutex<RestartBackoff>,
    directory: Directory,
    env: Env,
}

impl LocalProvisioner {
    /// `fleet_settings` goes into the configuration of every node.
    pub fn new(config: LocalConfig, fleet_settings: files::FleetNodeSettings, directory: Directory, env: Env) -> Self {
        let processes = ProcessManager::new(config.run_dir.clone());
        Self { config, processes, fleet_settings, restart_backoff: Mutex::default(), directory, env }
    }

    /// Restarts the routers and transfer workers of this machine that have exited, unless an operator stopped them.
    ///
    /// # Errors
    /// Fails if a process cannot be started.
    pub fn restart_exited_routers_and_workers(&self) -> Result<(), ProvisionError> {
        for process_record in self
            .processes
            .list()?
            .into_iter()
            .filter(|process_record| matches!(process_record.role, ProcessRole::Router | ProcessRole::Worker))
        {
            let name = process_record.name.clone();
            let now = self.env.clock.now();
            if process_record.is_alive() {
                self.restart_backoff.lock().record_alive(&name, now);
            } else if !process_record.is_stopped_by_operator
                && self.restart_backoff.lock().record_dead_and_should_restart(&name, now)
                && self.processes.restart_unless_stopped(process_record)? == StartOutcome::Started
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

    /// Returns the process records of a cell's nodes, including nodes that have been replaced.
    fn process_records(&self, cell: &CellId) -> Result<Vec<ProcessRecord>, ProvisionError> {
        Ok(self
            .processes
            .list()?
            .into_iter()
            .filter(|process_record| process_record.cell.as_ref() == Some(cell))
            .collect())
    }

    fn process_spec(&self, cell: &CellId, node: &CellNode) -> Result<ProcessSpec, ProvisionError> {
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
        STAMPING_STEP_TIMEOUT
    }

    async fn plan_nodes(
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
        plan::plan_node(new, old.az.clone(), self.config.port_base, &self.config.node_addresses, is_free)
            .map(Progress::Done)
    }

    fn prepare_node_files(
        &self,
        CellRef { id, record: cell }: CellRef<'_>,
        nodes: &[CellNode],
    ) -> Result<(), ProvisionError> {
        files::mark_cell_dir_owner(
            &self.config.cells_dir.join(id.as_str()),
            cell.created,
            cell.state == CellState::Provisioning,
        )?;
        // Cell records in directory format 1 have no region, so use the configured region for them.
        let config = LocalConfig { region: cell.region_or(&self.config.region).into(), ..self.config.clone() };
        let blueprint =
            BlueprintStore::new(config.cells_dir.clone(), None).for_cell(id, &cell.blueprint, &cell.blueprint_hash)?;
        files::write_cell_files(&config, &self.fleet_settings, id, &blueprint, nodes)
    }

    async fn ensure_running(
        &self,
        CellRef { id, record: cell }: CellRef<'_>,
        node: &CellNode,
    ) -> Result<(), ProvisionError> {
        let name = Self::process_name(id, node.node);
        let now = self.env.clock.now();
        let process_record = self.processes.find(&name)?;
        if process_record.as_ref().is_some_and(ProcessRecord::is_alive) {
            let mut restart_backoff = self.restart_backoff.lock();
            restart_backoff.record_alive(&name, now);
            if cell.state == CellState::Certifying {
                restart_backoff.reset(&name);
            }
            return Ok(());
        }

        // The first start does not count as a restart.
        let may_start =
            process_record.is_none() || self.restart_backoff.lock().record_dead_and_should_restart(&name, now);
        if may_start
            && self.processes.start(&self.process_spec(id, node)?, process::OperatorStopPolicy::LeaveStopped)?
                == StartOutcome::Started
        {
            tracing::info!(cell = %id, node = %node.node, "node process started");
            metrics::counter!("bulkhead_control_plane_processes_started_total", "cell" => id.to_string()).increment(1);
        }

        Ok(())
    }

    fn may_be_running(&self, cell_ref: CellRef<'_>, node: NodeId, _: bool) -> Result<bool, ProvisionError> {
        Ok(self
            .processes
            .find(&Self::process_name(cell_ref.id, node))?
            .is_some_and(|process_record| process_record.is_alive()))
    }

    /// Stops the process and marks it as stopped by an operator, so that it is not restarted.
    async fn retire_node(&self, cell_ref: CellRef<'_>, node: NodeId) -> Result<(), ProvisionError> {
        let name = Self::process_name(cell_ref.id, node);
        match self.processes.find(&name)? {
            Some(process_record) if process_record.is_alive() || !process_record.is_stopped_by_operator => {
                Ok(self.processes.stop(&name, StopMode::Graceful, &self.env.clock).await?)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Removes the node's run file. Its directory is kept for an operator to delete.
    async fn free_retired_node(&self, cell_ref: CellRef<'_>, node: NodeId) -> Result<Progress<()>, ProvisionError> {
        Ok(self.processes.remove_record(&Self::process_name(cell_ref.id, node)).map(Progress::Done)?)
    }

    async fn stop_abandoned_replacements(&self, cell_ref: CellRef<'_>) -> Result<(), ProvisionError> {
        for process_record in self.process_records(cell_ref.id)?.into_iter().filter(|process_record| {
            process_record.role == ProcessRole::Cell && !cell_ref.has_node(process_record.node)
        }) {
            self.retire_node(cell_ref, process_record.node).await?;
            self.free_retired_node(cell_ref, process_record.node).await?;
        }

        Ok(())
    }

    async fn stop(&self, cell_ref: CellRef<'_>) -> Result<(), ProvisionError> {
        for node in &cell_ref.record.nodes {
            if let Some(process_record) = self.processes.find(&Self::process_name(cell_ref.id, node.node))? {
                process_record.send_signal(rustix::process::Signal::TERM)?;
            }
        }
        Ok(())
    }

    /// Kills the nodes and removes their run files. Their directories are inside the cell's directory, which the caller
    /// removes.
    async fn dismantle(&self, cell_ref: CellRef<'_>) -> Result<Progress<()>, ProvisionError> {
        for process_record in self.process_records(cell_ref.id)? {
            if process_record.is_alive() {
                self.processes.stop(&process_record.name, StopMode::Kill, &self.env.clock).await?;
            }
            self.processes.remove_record(&process_record.name)?;
        }
        Ok(Progress::Done(()))
    }

    fn discover_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError> {
        let to_cell_node = |process_record: ProcessRecord| {
            let address_of = |listener: &str| process_record.addresses.get(listener).copied();
            let node = CellNode {
                node: process_record.node,
                az: process_record.az?,
                s3: address_of("s3")?,
                admin: address_of("admin")?,
                peer: address_of("peer")?,
            };

            Some((process_record.cell?, node))
        };

        Ok(self
            .processes
            .list()?
            .into_iter()
            .filter(|process_record| process_record.role == ProcessRole::Cell)
            .filter_map(to_cell_node)
            .collect())
    }
}
