//! Conformance test for provisioners: plans a cell's nodes, starts them, replaces one and removes them all.
//!
//! Like the controller, the test retries each call until it takes effect.

use super::fleet::{Fleet, Provisioned, TIMEOUT};
use anyhow::{Context as _, ensure};
use bulkhead_agent::runner::Agent;
use bulkhead_api::{CellNode, CellState, ReplaceStep, Replacement};
use bulkhead_control_plane::{
    directory::{
        Directory,
        command::{Command, hosts::HostCommand},
        read,
        record::hosts::{HostRecord, Turn},
    },
    machine::DirectoryMachine,
    provision::{
        Provision, Provisioner,
        local::files::Surroundings,
        nodes::{Of, Progress},
    },
};
use bulkhead_hosting::{
    home::{Home, Identity},
    wire::{FleetSecret, Machine, Roles},
};
use bulkhead_model::{
    Blueprint, CellId, HostName, NodeId,
    api::{cell::Member, control_plane::Figures},
};
use bulkhead_replica::{Replica, ReplicaConfig};
use bulkhead_service::Env;
use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, TcpStream},
    os::unix::fs::symlink,
    sync::Arc,
    time::Duration,
};

const PAUSE: Duration = Duration::from_millis(50);
const BUILD: &str = "1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Local,
    Terraform,
    Hosts,
}

struct Bench {
    kind: Kind,
    fleet: Fleet,
    directory: Directory,
    provisioner: Provisioner,
    env: Env,
}

pub async fn run(kind: Kind) -> anyhow::Result<()> {
    let bench = Bench::new(kind).await?;
    let lived = bench.life().await.with_context(|| format!("{kind:?}"));
    bench.env.tasks.shutdown(TIMEOUT).await;
    lived
}

impl Bench {
    async fn new(kind: Kind) -> anyhow::Result<Self> {
        let fleet = Fleet::new(1, if kind == Kind::Terraform { Provisioned::ByTerraform } else { Provisioned::Here })?;
        let env = Env::system();
        let member = Member { node: NodeId(1), az: "az-a".parse()?, peer: "127.0.0.1:0".parse()? };
        let replica = ReplicaConfig {
            dir: fleet.at("directory"),
            node: member.node,
            az: member.az.clone(),
            peer: member.peer,
            cache_bytes: 1 << 20,
            resources: Default::default(),
            checkpoint_log_bytes: 1 << 24,
            peer_token: None,
            wire: Default::default(),
        };
        let replica = Replica::open(replica, Arc::new(DirectoryMachine), env.clone()).await?;
        replica.form(&[member]).await?;
        let directory = Directory::new(replica, env.clone());
        let mut config: toml::Table = fs::read_to_string(fleet.at("control-plane-0.toml"))?.parse()?;
        if kind == Kind::Hosts {
            let dir = fleet.at("").display().to_string();
            config = format!(
                "[provision.hosts]\ndir = {dir:?}\nbinaries = {dir:?}\nenrolment = \"127.0.0.1:1\"\nregion = \"r\""
            )
            .parse()?;
            fs::write(Home::new(&fleet.at(""))?.secret(FleetSecret::FleetKey), "7".repeat(64))?;
        }
        fs::create_dir_all(fleet.at("modules"))?;
        fs::write(fleet.at("modules/main.tf"), super::terraform::MODULE)?;
        let addresses = [1, 2, 3, 4].map(|port| format!("127.0.0.1:{port}"));
        fs::write(
            fleet.at("fleet.json"),
            format!("{{ \"ledger\": {:?}, \"addresses\": {addresses:?} }}", fleet.at("ledger")),
        )?;
        if let Some(toml::Value::Table(terraform)) = config["provision"].get_mut("terraform") {
            terraform.extend(format!("backend.path = {:?}", fleet.at("{cell}.tfstate")).parse::<toml::Table>()?);
        }
        let config: Provision = config["provision"].clone().try_into()?;
        let machine_token_file = fleet.at("machine");
        let rng = env.rng.clone();
        let surroundings = Surroundings { control_plane: Vec::new(), machine_token_file, tls: None, rng };
        let provisioner = Provisioner::new(
            &config,
            surroundings,
            Some(fleet.at("blueprints")),
            fleet.at("certification"),
            &directory,
            &env,
        );
        let bench = Self { kind, fleet, directory, provisioner, env };
        for number in (1..=4).filter(|_| kind == Kind::Hosts) {
            bench.add_host(number).await?;
        }
        Ok(bench)
    }

    /// A host with its real agent, which this process calls in place of the network.
    async fn add_host(&self, number: u8) -> anyhow::Result<()> {
        let name: HostName = format!("h{number}").parse()?;
        let az: bulkhead_model::Az = ["az-c", "az-a", "az-b"][usize::from(number % 3)].parse()?;
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = IpAddr::from([127, high | 1, low, number]);
        let digest = name.to_string();
        let record = HostRecord {
            az: az.clone(),
            address,
            token_digest: digest.clone(),
            public_key: String::new(),
            machine: Machine { memory_bytes: 1 << 40, ..Machine::default() },
            control_plane: None,
            router: false,
            build: BUILD.into(),
            turn: Turn::None,
            nodes: Vec::new(),
            version: 1,
        };
        let invite =
            HostCommand::InviteHost { digest: digest.clone(), az: az.clone(), roles: Roles::default(), seconds: 3_600 };
        self.until("the directory has a leader", async || Ok(self.directory.view().await.ok())).await?;
        for command in
            [invite, HostCommand::EnrolHost { invitation: digest, name: name.clone(), record: Box::new(record) }]
        {
            self.directory.propose(command).await?;
        }
        let home = Home::new(&self.fleet.at(name.as_str()))?;
        fs::create_dir_all(home.file("builds"))?;
        symlink(self.fleet.at("bin"), home.file("builds").join(BUILD))?;
        let identity = Identity {
            name: name.clone(),
            az,
            address,
            control_plane: Vec::new(),
            region: "r".into(),
            domains: Vec::new(),
            opens_endpoint: true,
        };
        let mut agent = Agent::new(home, identity, self.fleet.at("no-overrides"), self.env.clone());
        let hosts = Arc::clone(self.provisioner.hosts().context("hosts")?);
        let directory = self.directory.clone();
        let stopping = self.env.tasks.stopping();
        self.env.tasks.spawn("agent", async move {
            while stopping.run_until_cancelled(tokio::time::sleep(PAUSE)).await.is_some() {
                let view = directory.local_view();
                let record = read::hosts::host(&view, &name).expect("readable").expect("enrolled");
                let orders = hosts.orders(&view, &name, &record).expect("readable");
                let mut report = agent.pass(Some(&orders)).await.report;
                report.free_bytes = 1 << 50;
                hosts.reports.hear(name.clone(), report);
            }
        });
        Ok(())
    }

    async fn until<T>(
        &self,
        what: &str,
        mut look: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        let deadline = self.env.clock.now() + TIMEOUT;
        loop {
            if let Some(found) = look().await.with_context(|| what.to_owned())? {
                return Ok(found);
            }
            ensure!(self.env.clock.now() < deadline, "waited in vain until {what}");
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn ledger(&self) -> String {
        fs::read_to_string(self.fleet.at("ledger")).unwrap_or_default()
    }

    /// Whether a node runs, by something else than what the provisioner says.
    fn runs(&self, node: &CellNode) -> bool {
        match self.kind {
            Kind::Local | Kind::Hosts => TcpStream::connect(node.admin).is_ok(),
            Kind::Terraform => {
                ["made", "gone"].map(|word| self.ledger().contains(&format!("{word} {}", node.node))) == [true, false]
            }
        }
    }

    async fn start(&self, of: Of<'_>, nodes: &[CellNode]) -> anyhow::Result<()> {
        let start = async || {
            self.provisioner.prepare(of, nodes)?;
            for node in nodes {
                self.provisioner.nodes.keep_running(of, node).await?;
            }
            Ok(nodes.iter().all(|node| self.runs(node)).then_some(()))
        };
        self.until("the nodes run", start).await
    }

    async fn life(&self) -> anyhow::Result<()> {
        let id: CellId = "t2".parse()?;
        let nodes = &self.provisioner.nodes;
        let blueprint = Blueprint::parse(&fs::read_to_string(self.fleet.at("blueprints/dev.toml"))?)?;
        let name = blueprint.name.clone();
        let blueprint_hash = blueprint.hash();
        let capacity = Figures::default();
        self.until("the directory has a leader", async || Ok(self.directory.view().await.ok())).await?;
        self.directory
            .propose(Command::RequestCell {
                cell: id.clone(),
                blueprint: name,
                blueprint_hash,
                region: "r".into(),
                capacity,
            })
            .await?;
        let mut cell = read::cell(&self.directory.view().await?, &id)?.context("requested")?;

        let plan = async || Ok(done(self.provisioner.plan(Of { id: &id, cell: &cell }, &BTreeSet::new()).await?));
        let planned = self.until("it is planned", plan).await?;
        ensure!(
            self.until("it is planned again", plan).await? == planned,
            "a plan that was not recorded is made again as it was"
        );
        let shape: Vec<_> = planned.iter().map(|node| (node.node.0, node.az.as_str())).collect();
        ensure!(shape == [(1, "az-a"), (2, "az-b"), (3, "az-c")], "{planned:?}");
        cell.nodes = planned;
        cell.last_node = NodeId(3);
        cell.state = CellState::Active;
        self.start(Of { id: &id, cell: &cell }, &cell.nodes).await?;

        let old = cell.nodes[0].clone();
        let new = NodeId(4);
        cell.replacement =
            Some(Replacement { old: old.node, new, planned: None, step: ReplaceStep::Joining, since: cell.since });
        let of = Of { id: &id, cell: &cell };
        let taken =
            cell.nodes.iter().flat_map(|node| [node.s3, node.admin, node.peer]).map(|address| address.port()).collect();
        let new =
            self.until("a fourth is planned", async || Ok(done(nodes.plan_one(of, new, &old, &taken).await?))).await?;
        ensure!(
            new.az == old.az && cell.nodes.iter().all(|node| node.admin != new.admin),
            "{new:?} takes the place of {old:?}"
        );
        cell.replacement.iter_mut().for_each(|replacement| replacement.planned = Some(new.clone()));
        let of = Of { id: &id, cell: &cell };
        self.start(of, std::slice::from_ref(&new)).await?;
        ensure!(self.runs(&old) && nodes.may_run(of, old.node, false)?, "the old node serves until it is retired");
        let retire = async || {
            nodes.retire(of, old.node).await?;
            nodes.keep_running(of, &old).await?;
            Ok((!nodes.may_run(of, old.node, false)?).then_some(()))
        };
        self.until("the old node is retired", retire).await?;
        ensure!(!self.runs(&old), "a node that may not run does not");

        cell.nodes[0] = new;
        self.end(Of { id: &id, cell: &cell }, old.node).await
    }

    /// Releases the node that was replaced, and removes the cell.
    async fn end(&self, of: Of<'_>, old: NodeId) -> anyhow::Result<()> {
        let cell = of.cell;
        let nodes = &self.provisioner.nodes;
        self.until("the old node is released", async || Ok(done(nodes.release(of, old).await?))).await?;
        ensure!(cell.nodes.iter().all(|node| self.runs(node)), "the other nodes are left alone");
        ensure!(
            self.kind != Kind::Terraform || self.fleet.at("t2.tfstate").exists(),
            "its state is not where the backend was told to keep it"
        );
        for _ in 0..2 {
            self.until("it is removed", async || Ok(done(self.provisioner.dismantle(of, &self.env.clock).await?)))
                .await?;
        }
        ensure!(
            !cell.nodes.iter().any(|node| self.runs(node)) && nodes.known_nodes()?.is_empty(),
            "nothing runs any more"
        );
        ensure!(!self.fleet.at("cells/t2").exists() && !self.fleet.at("h1/nodes/t2-1").exists(), "its files are left");
        ensure!(
            self.kind != Kind::Terraform || self.ledger().lines().count() == 8,
            "each is made once: {}",
            self.ledger()
        );
        Ok(())
    }
}

fn done<T>(progress: Progress<T>) -> Option<T> {
    match progress {
        Progress::Done(done) => Some(done),
        Progress::Waits(_) => None,
    }
}
