//! The local provisioner: runs each node of a cell as a detached process of this machine.
//!
//! The processes outlive the control plane that started them, which finds them again by their run files. There is no other state.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

pub mod endpoints;
pub mod files;
pub mod plan;
pub mod programs;

use super::{
    ProvisionError,
    blueprints::Blueprints,
    nodes::{Nodes, Of, Progress},
};
use crate::{directory::Directory, limits::CELL_STEP_DEADLINE};
use async_trait::async_trait;
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::{
    process::{self, End, Processes, Spec, Started, addresses, text},
    restarts::Restarts,
    run_file::{Role, RunFile},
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
    pub dir: PathBuf,
    /// Directory for the files that record each process's PID and command line.
    pub run: PathBuf,
    /// Directory containing the `bulkhead-cell` binary.
    pub binaries: PathBuf,
    /// Lowest port to assign to nodes. Ports that are in use are skipped.
    pub port_base: u16,
    /// Local addresses, assigned round-robin to each cell's nodes. For tests that put every node into its own network; by
    /// default all listen on the loopback interface.
    #[serde(default)]
    pub hosts: Vec<IpAddr>,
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
pub struct Local {
    config: LocalConfig,
    processes: Processes,
    surroundings: files::Surroundings,
    restarts: Mutex<Restarts>,
    directory: Directory,
    env: Env,
}

impl Local {
    /// `surroundings` goes into the configuration of every node.
    pub fn new(config: LocalConfig, surroundings: files::Surroundings, directory: Directory, env: Env) -> Self {
        let processes = Processes::new(config.run.clone());
        Self { config, processes, surroundings, restarts: Mutex::default(), directory, env }
    }

    /// Starts the routers and transfer workers of this machine that have ended, unless an operator stopped them.
    ///
    /// # Errors
    /// When one cannot be started.
    pub fn keep_routers_running(&self) -> Result<(), ProvisionError> {
        for run in self.processes.list()?.into_iter().filter(|run| matches!(run.role, Role::Router | Role::Worker)) {
            let name = run.name.clone();
            let now = self.env.clock.now();
            if run.is_alive() {
                self.restarts.lock().alive(&name, now);
            } else if !run.held
                && self.restarts.lock().may_start(&name, now)
                && self.processes.revive(run)? == Started::Now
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

    /// The processes of a cell's nodes, replaced ones included.
    fn runs(&self, cell: &CellId) -> Result<Vec<RunFile>, ProvisionError> {
        Ok(self.processes.list()?.into_iter().filter(|run| run.cell.as_ref() == Some(cell)).collect())
    }

    fn spec(&self, cell: &CellId, node: &CellNode) -> Result<Spec, ProvisionError> {
        let home = files::node_dir(&self.config.dir, cell, node.node);
        let binary = self.programs_of(&Self::process_name(cell, node.node), cell)?.join("bulkhead-cell");
        Ok(Spec {
            name: Self::process_name(cell, node.node),
            role: Role::Cell,
            cell: Some(cell.clone()),
            az: Some(node.az.clone()),
            node: node.node,
            argv: vec![text(&binary), "--config".into(), text(&home.join("config.toml"))],
            addresses: addresses([("s3", node.s3), ("admin", node.admin), ("peer", node.peer)]),
            log: home.join("log"),
        })
    }
}

#[async_trait]
impl Nodes for Local {
    fn patience(&self) -> Duration {
        CELL_STEP_DEADLINE
    }

    async fn plan(
        &self,
        _: Of<'_>,
        blueprint: &Blueprint,
        taken: &BTreeSet<u16>,
    ) -> Result<Progress<Vec<CellNode>>, ProvisionError> {
        let is_free = |port| !taken.contains(&port) && plan::is_free(port);
        plan::nodes(blueprint, self.config.port_base, &self.config.hosts, is_free).map(Progress::Done)
    }

    async fn plan_one(
        &self,
        _: Of<'_>,
        new: NodeId,
        old: &CellNode,
        taken: &BTreeSet<u16>,
    ) -> Result<Progress<CellNode>, ProvisionError> {
        let is_free = |port| !taken.contains(&port) && plan::is_free(port);
        plan::node(new, old.az.clone(), self.config.port_base, &self.config.hosts, is_free).map(Progress::Done)
    }

    fn prepare(&self, Of { id, cell }: Of<'_>, nodes: &[CellNode]) -> Result<(), ProvisionError> {
        files::claim(&self.config.dir.join(id.as_str()), cell.created, cell.state == CellState::Provisioning)?;
        // Records of version 1 have no region: such cells are in that of the configuration.
        let config = LocalConfig { region: cell.region(&self.config.region).into(), ..self.config.clone() };
        let blueprint = Blueprints::new(config.dir.clone(), None).of(id, &cell.blueprint, &cell.blueprint_hash)?;
        files::write_cell(&config, &self.surroundings, id, &blueprint, nodes)
    }

    async fn keep_running(&self, Of { id, cell }: Of<'_>, node: &CellNode) -> Result<(), ProvisionError> {
        let name = Self::process_name(id, node.node);
        let now = self.env.clock.now();
        let run = self.processes.find(&name)?;
        if run.as_ref().is_some_and(RunFile::is_alive) {
            let mut restarts = self.restarts.lock();
            restarts.alive(&name, now);
            if cell.state == CellState::Certifying {
                restarts.forgive(&name);
            }
            return Ok(());
        }
        // The first start does not count as a restart.
        let due = run.is_none() || self.restarts.lock().may_start(&name, now);
        if due && self.processes.start(&self.spec(id, node)?, process::Hold::Respect)? == Started::Now {
            tracing::info!(cell = %id, node = %node.node, "node process started");
            metrics::counter!("bulkhead_control_plane_processes_started_total", "cell" => id.to_string()).increment(1);
        }
        Ok(())
    }

    fn may_run(&self, of: Of<'_>, node: NodeId, _: bool) -> Result<bool, ProvisionError> {
        Ok(self.processes.find(&Self::process_name(of.id, node))?.is_some_and(|run| run.is_alive()))
    }

    /// The process is held, so that it is not restarted.
    async fn retire(&self, of: Of<'_>, node: NodeId) -> Result<(), ProvisionError> {
        let name = Self::process_name(of.id, node);
        match self.processes.find(&name)? {
            Some(run) if run.is_alive() || !run.held => {
                Ok(self.processes.end(&name, End::Stop, &self.env.clock).await?)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Its directory is kept for an operator to delete.
    async fn release(&self, of: Of<'_>, node: NodeId) -> Result<Progress<()>, ProvisionError> {
        Ok(self.processes.forget(&Self::process_name(of.id, node)).map(Progress::Done)?)
    }

    async fn end_given_up(&self, of: Of<'_>) -> Result<(), ProvisionError> {
        for run in self.runs(of.id)?.into_iter().filter(|run| run.role == Role::Cell && !of.has(run.node)) {
            self.retire(of, run.node).await?;
            self.release(of, run.node).await?;
        }
        Ok(())
    }

    async fn stop(&self, of: Of<'_>) -> Result<(), ProvisionError> {
        for node in &of.cell.nodes {
            if let Some(run) = self.processes.find(&Self::process_name(of.id, node.node))? {
                run.signal(rustix::process::Signal::TERM)?;
            }
        }
        Ok(())
    }

    /// The nodes' directories lie in that of the cell, which the caller removes.
    async fn dismantle(&self, of: Of<'_>) -> Result<Progress<()>, ProvisionError> {
        for run in self.runs(of.id)? {
            if run.is_alive() {
                self.processes.end(&run.name, End::Kill, &self.env.clock).await?;
            }
            self.processes.forget(&run.name)?;
        }
        Ok(Progress::Done(()))
    }

    fn known_nodes(&self) -> Result<Vec<(CellId, CellNode)>, ProvisionError> {
        let node = |run: RunFile| {
            let at = |listener: &str| run.addresses.get(listener).copied();
            let node = CellNode { node: run.node, az: run.az?, s3: at("s3")?, admin: at("admin")?, peer: at("peer")? };
            Some((run.cell?, node))
        };
        Ok(self.processes.list()?.into_iter().filter(|run| run.role == Role::Cell).filter_map(node).collect())
    }
}
