//! Conformance test for provisioners: plans a cell's nodes, starts them, replaces one and removes them all.
//!
//! Like the control plane, the test retries each call to the provisioner until it takes effect.

use super::fleet::{Fleet, FleetProvisioner, TIMEOUT};
use anyhow::{Context as _, ensure};
use bulkhead_agent::runner::Agent;
use bulkhead_api::{CellNode, CellState, NodeReplacement, ReplaceStep};
use bulkhead_control_plane::{
    directory::{
        Directory,
        command::{Command, hosts::HostCommand},
        read,
        record::hosts::{HostRecord, MaintenanceState},
    },
    machine::DirectoryMachine,
    provision::{
        ProvisionConfig, Provisioner,
        local::files::FleetNodeSettings,
        nodes::{CellRef, Progress},
    },
};
use bulkhead_hosting::{
    host_dir::{HostDir, HostIdentity},
    protocol::{FleetSecret, HostRoles, MachineHardware},
};
use bulkhead_model::{
    Blueprint, CellId, HostName, NodeId,
    api::{cell::Member, control_plane::ResourceAmounts},
};
use bulkhead_raft_store::{Replica, ReplicaConfig};
use bulkhead_service::Env;
use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, TcpStream},
    os::unix::fs::symlink,
    sync::Arc,
    time::Duration,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const BUILD: &str = "1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProvisionerKind {
    Local,
    Terraform,
    Hosts,
}

struct Fixture {
    kind: ProvisionerKind,
    fleet: Fleet,
    directory: Directory,
    provisioner: Provisioner,
    env: Env,
}

pub async fn run(kind: ProvisionerKind) -> anyhow::Result<()> {
    let fixture = Fixture::new(kind).await?;
    let result = fixture.run_lifecycle().await.with_context(|| format!("{kind:?}"));
    fixture.env.tasks.shutdown(TIMEOUT).await;
    result
}

impl Fixture {
    async fn new(kind: ProvisionerKind) -> anyhow::Result<Self> {
        let fleet = Fleet::new(
            1,
            if kind == ProvisionerKind::Terraform { FleetProvisioner::Terraform } else { FleetProvisioner::Local },
        )?;

        let env = Env::system();
        let member = Member { node: NodeId(1), az: "az-a".parse()?, peer_address: "127.0.0.1:0".parse()? };
        let replica_config = ReplicaConfig {
            dir: fleet.path("directory"),
            node_id: member.node,
            az: member.az.clone(),
            peer_address: member.peer_address,
            cache_bytes: 1 << 20,
            resources: Default::default(),
            checkpoint_log_bytes: 1 << 24,
            peer_token: None,
            transport_security: Default::default(),
        };

        let replica = Replica::open(replica_config, Arc::new(DirectoryMachine), env.clone()).await?;
        replica.form_group(&[member]).await?;
        let directory = Directory::new(replica, env.clone());
        let mut config: toml::Table = fs::read_to_string(fleet.path("control-plane-0.toml"))?.parse()?;
        if kind == ProvisionerKind::Hosts {
            let dir = fleet.path("").display().to_string();
            config = format!(
                "[provision.hosts]\ndir = {dir:?}\nbinaries = {dir:?}\nenrolment = \"127.0.0.1:1\"\nregion = \"r\""
            )
            .parse()?;
            fs::write(HostDir::new(&fleet.path(""))?.secret_file(FleetSecret::FleetKey), "7".repeat(64))?;
        }

        fs::create_dir_all(fleet.path("modules"))?;
        fs::write(fleet.path("modules/main.tf"), super::terraform::MODULE)?;
        let addresses = [1, 2, 3, 4].map(|port| format!("127.0.0.1:{port}"));
        fs::write(
            fleet.path("fleet.json"),
            format!("{{ \"ledger\": {:?}, \"addresses\": {addresses:?} }}", fleet.path("ledger")),
        )?;

        if let Some(toml::Value::Table(terraform)) = config["provision"].get_mut("terraform") {
            terraform.extend(format!("backend.path = {:?}", fleet.path("{cell}.tfstate")).parse::<toml::Table>()?);
        }

        let config: ProvisionConfig = config["provision"].clone().try_into()?;
        let machine_token_file = fleet.path("machine");
        let rng = env.rng.clone();
        let fleet_node_settings =
            FleetNodeSettings { control_plane_addresses: Vec::new(), machine_token_file, tls: None, rng };
        let provisioner = Provisioner::new(
            &config,
            fleet_node_settings,
            Some(fleet.path("blueprints")),
            fleet.path("certification"),
            &directory,
            &env,
        );

        let fixture = Self { kind, fleet, directory, provisioner, env };
        for number in (1..=4).filter(|_| kind == ProvisionerKind::Hosts) {
            fixture.add_host(number).await?;
        }
        Ok(fixture)
    }

    /// Adds a host with a real host agent. The agent runs in this process and is called directly instead of over the
    /// network.
    async fn add_host(&self, number: u8) -> anyhow::Result<()> {
        let name: HostName = format!("h{number}").parse()?;
        let az: bulkhead_model::Az = ["az-c", "az-a", "az-b"][usize::from(number % 3)].parse()?;
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = IpAddr::from([127, high | 1, low, number]);
        let token_digest = name.to_string();

        let record = HostRecord {
            az: az.clone(),
            address,
            token_digest: token_digest.clone(),
            public_key: String::new(),
            machine: MachineHardware { memory_bytes: 1 << 40, ..MachineHardware::default() },
            control_plane_node_id: None,
            runs_router: false,
            build: BUILD.into(),
            maintenance_state: MaintenanceState::None,
            nodes: Vec::new(),
            version: 1,
        };

        let invite = HostCommand::InviteHost {
            invitation_digest: token_digest.clone(),
            az: az.clone(),
            roles: HostRoles::default(),
            lifetime_seconds: 3_600,
            worker: None,
        };

        self.wait_until("the directory has a leader", async || Ok(self.directory.linearizable_view().await.ok()))
            .await?;
        for command in [
            invite,
            HostCommand::EnrolHost { invitation_digest: token_digest, name: name.clone(), record: Box::new(record) },
        ] {
            self.directory.propose(command).await?;
        }

        let host_dir = HostDir::new(&self.fleet.path(name.as_str()))?;
        fs::create_dir_all(host_dir.file_path("builds"))?;
        symlink(self.fleet.path("bin"), host_dir.file_path("builds").join(BUILD))?;

        let identity = HostIdentity {
            name: name.clone(),
            az,
            address,
            control_plane_addresses: Vec::new(),
            region: "r".into(),
            domains: Vec::new(),
            serves_cell_endpoint: true,
        };

        let mut agent = Agent::new(host_dir, identity, self.fleet.path("no-overrides"), self.env.clone());
        let host_provisioner = Arc::clone(self.provisioner.host_provisioner().context("hosts")?);
        let directory = self.directory.clone();
        let shutdown_token = self.env.tasks.stop_token();
        self.env.tasks.spawn("agent", async move {
            while shutdown_token.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
                let view = directory.local_view();
                let record = read::hosts::host(&view, &name).expect("readable").expect("enrolled");
                let desired_state = host_provisioner.build_desired_state(&view, &name, &record).expect("readable");
                let mut report = agent.reconcile(Some(&desired_state)).await.report;
                report.free_bytes = 1 << 50;
                report.disks.iter_mut().for_each(|disk| (disk.free_bytes, disk.total_bytes) = (1 << 50, 1 << 50));
                host_provisioner.reports.record(name.clone(), report);
            }
        });

        Ok(())
    }

    async fn wait_until<T>(
        &self,
        description: &str,
        mut poll: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        let deadline = self.env.clock.now() + TIMEOUT;
        loop {
            if let Some(value) = poll().await.with_context(|| description.to_owned())? {
                return Ok(value);
            }
            ensure!(self.env.clock.now() < deadline, "timed out waiting until {description}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn read_node_event_log(&self) -> String {
        fs::read_to_string(self.fleet.path("ledger")).unwrap_or_default()
    }

    /// Whether a node is running, checked independently of the provisioner's own state.
    fn is_running(&self, node: &CellNode) -> bool {
        match self.kind {
            ProvisionerKind::Local | ProvisionerKind::Hosts => TcpStream::connect(node.admin).is_ok(),
            ProvisionerKind::Terraform => {
                ["made", "gone"].map(|word| self.read_node_event_log().contains(&format!("{word} {}", node.node)))
                    == [true, false]
            }
        }
    }

    async fn start_nodes(&self, cell_ref: CellRef<'_>, nodes: &[CellNode]) -> anyhow::Result<()> {
        let try_start = async || {
            self.provisioner.prepare_files(cell_ref, nodes)?;
            for node in nodes {
                self.provisioner.node_provisioner.ensure_running(cell_ref, node).await?;
            }
            Ok(nodes.iter().all(|node| self.is_running(node)).then_some(()))
        };
        self.wait_until("the nodes run", try_start).await
    }

    async fn run_lifecycle(&self) -> anyhow::Result<()> {
        let id: CellId = "t2".parse()?;
        let node_provisioner = &self.provisioner.node_provisioner;
        let blueprint = Blueprint::parse(&fs::read_to_string(self.fleet.path("blueprints/dev.toml"))?)?;
        let name = blueprint.name.clone();
        let blueprint_hash = blueprint.hash();
        let capacity = ResourceAmounts::default();
        self.wait_until("the directory has a leader", async || Ok(self.directory.linearizable_view().await.ok()))
            .await?;

        self.directory
            .propose(Command::RequestCell {
                cell: id.clone(),
                blueprint: name,
                blueprint_hash,
                region: "r".into(),
                capacity,
            })
            .await?;

        let mut cell = read::cell(&self.directory.linearizable_view().await?, &id)?.context("requested")?;

        let plan = async || {
            Ok(value_if_done(self.provisioner.plan_nodes(CellRef { id: &id, record: &cell }, &BTreeSet::new()).await?))
        };
        let planned_nodes = self.wait_until("it is planned", plan).await?;
        ensure!(
            self.wait_until("it is planned again", plan).await? == planned_nodes,
            "planning again returned different nodes"
        );

        let layout: Vec<_> = planned_nodes.iter().map(|node| (node.node.0, node.az.as_str())).collect();
        ensure!(layout == [(1, "az-a"), (2, "az-b"), (3, "az-c")], "{planned_nodes:?}");
        cell.nodes = planned_nodes;
        cell.last_node_id = NodeId(3);
        cell.state = CellState::Active;
        self.start_nodes(CellRef { id: &id, record: &cell }, &cell.nodes).await?;

        let old_node = cell.nodes[0].clone();
        let new_node_id = NodeId(4);
        cell.replacement = Some(NodeReplacement {
            old: old_node.node,
            new: new_node_id,
            planned_node: None,
            step: ReplaceStep::Joining,
            step_entered_at: cell.state_entered_at,
        });

        let cell_ref = CellRef { id: &id, record: &cell };
        let used_ports =
            cell.nodes.iter().flat_map(|node| [node.s3, node.admin, node.peer]).map(|address| address.port()).collect();
        let new_node = self
            .wait_until("a fourth is planned", async || {
                Ok(value_if_done(
                    node_provisioner.plan_replacement(cell_ref, new_node_id, &old_node, &used_ports).await?,
                ))
            })
            .await?;

        ensure!(
            new_node.az == old_node.az && cell.nodes.iter().all(|node| node.admin != new_node.admin),
            "{new_node:?} is not a valid replacement for {old_node:?}"
        );

        cell.replacement.iter_mut().for_each(|replacement| replacement.planned_node = Some(new_node.clone()));
        let cell_ref = CellRef { id: &id, record: &cell };
        self.start_nodes(cell_ref, std::slice::from_ref(&new_node)).await?;
        ensure!(
            self.is_running(&old_node) && node_provisioner.may_be_running(cell_ref, old_node.node, false)?,
            "the old node must keep running until it is retired"
        );

        let retire = async || {
            node_provisioner.retire_node(cell_ref, old_node.node).await?;
            node_provisioner.ensure_running(cell_ref, &old_node).await?;
            Ok((!node_provisioner.may_be_running(cell_ref, old_node.node, false)?).then_some(()))
        };

        self.wait_until("the old node is retired", retire).await?;
        ensure!(!self.is_running(&old_node), "the retired node is still running");

        cell.nodes[0] = new_node;
        self.free_old_node_and_remove_cell(CellRef { id: &id, record: &cell }, old_node.node).await
    }

    /// Frees the resources of the node that was replaced, and removes the cell.
    async fn free_old_node_and_remove_cell(&self, cell_ref: CellRef<'_>, old_node: NodeId) -> anyhow::Result<()> {
        let cell = cell_ref.record;
        let node_provisioner = &self.provisioner.node_provisioner;
        self.wait_until("the old node is released", async || {
            Ok(value_if_done(node_provisioner.free_retired_node(cell_ref, old_node).await?))
        })
        .await?;
        ensure!(cell.nodes.iter().all(|node| self.is_running(node)), "freeing the old node stopped another node");
        ensure!(
            self.kind != ProvisionerKind::Terraform || self.fleet.path("t2.tfstate").exists(),
            "the Terraform state is not at the backend's configured path"
        );

        for _ in 0..2 {
            self.wait_until("it is removed", async || {
                Ok(value_if_done(self.provisioner.dismantle(cell_ref, &self.env.clock).await?))
            })
            .await?;
        }

        ensure!(
            !cell.nodes.iter().any(|node| self.is_running(node)) && node_provisioner.discover_nodes()?.is_empty(),
            "nodes remain after the cell was removed"
        );

        ensure!(
            !self.fleet.path("cells/t2").exists() && !self.fleet.path("h1/nodes/t2-1").exists(),
            "the cell's files were not removed"
        );

        ensure!(
            self.kind != ProvisionerKind::Terraform || self.read_node_event_log().lines().count() == 8,
            "each node must be created and destroyed exactly once: {}",
            self.read_node_event_log()
        );

        Ok(())
    }
}

fn value_if_done<T>(progress: Progress<T>) -> Option<T> {
    match progress {
        Progress::Done(value) => Some(value),
        Progress::Pending(_) => None,
    }
}
