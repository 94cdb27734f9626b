//! Gives the control plane simulated machines for its cells.

use super::{
    certificate,
    features::disasters::faults::hand_over,
    installer::Installer,
    oracle::copies::Loss,
    programs::{Cell, ENDPOINT_PORT, NodeProgram, Program, REGIONS, admin, data, number, parse, region, write},
    shape::{self, LARGE_CELL_NODES, Shape},
    world::Remote,
};
use crate::{
    bays::Bays,
    builds::OLD_FORMAT,
    host::{Down, TOKEN, token},
    net::{HostId, PEER_PORT, S3_PORT, address},
};
use async_trait::async_trait;
use bulkhead_api::{CellNode, CellState};
use bulkhead_cell::config::Config;
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_cell_index::format;
use bulkhead_control_plane::provision::{
    ProvisionError,
    nodes::{Nodes, Of, Progress},
    programs::Process,
};
use bulkhead_model::{Az, Blueprint, CellId, NodeId};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The first host for new nodes. A run replaces nodes in only one cell.
pub const SPARE_HOSTS: HostId = 700;

pub type Losses = Arc<Mutex<BTreeMap<Cell, Loss>>>;
type Provided<T> = Result<T, ProvisionError>;

/// A recovered directory skips a thousand node ids, but a host's number must fit into its ports.
fn spare_host(node: usize) -> HostId {
    SPARE_HOSTS + node % 1_000
}

fn name(cell: Cell) -> CellId {
    format!("c{cell}").parse().expect("a label")
}

pub struct Provisioner {
    shape: Shape,
    pub has_endpoints: bool,
    world: Remote,
    pub installer: Arc<Installer>,
    /// Every cell that was ever made, with the nodes that still exist.
    cells: Mutex<BTreeMap<Cell, Vec<(CellId, CellNode)>>>,
    /// The cell that gets nine nodes. A blueprint of its own would need a certification.
    pub large: Mutex<Option<Cell>>,
    retired: Mutex<BTreeSet<NodeId>>,
    /// The data disks that the replacement of each node gets.
    pub salvaged: Mutex<BTreeMap<NodeId, Bays>>,
    pub losses: Losses,
    /// The machines of removed cells, which a run may switch on again.
    pub removed: Arc<Mutex<BTreeMap<Cell, BTreeMap<HostId, Program>>>>,
}

impl Provisioner {
    pub fn new(shape: Shape, has_endpoints: bool, world: Remote) -> Self {
        let (cells, large, retired) = Default::default();
        let old_format = if shape.is_old { OLD_FORMAT } else { format::NEWEST };
        let installer = Arc::new(Installer::new(world.clone(), shape.control_planes()[0], old_format));
        Self {
            shape,
            has_endpoints,
            world,
            installer,
            cells,
            large,
            retired,
            salvaged: Mutex::default(),
            losses: Losses::default(),
            removed: Arc::default(),
        }
    }

    /// The cells whose machines exist.
    pub fn cells(&self) -> Vec<Cell> {
        self.cells.lock().iter().filter(|(_, nodes)| !nodes.is_empty()).map(|(cell, _)| *cell).collect()
    }

    pub fn next_cell(&self) -> Cell {
        self.cells.lock().len() + 1
    }

    /// Removes the machines of a cell with their disks.
    pub fn destroy(&self, cell: Cell) {
        if self.cells.lock().insert(cell, Vec::new()).is_none_or(|nodes| nodes.is_empty()) {
            return;
        }
        let losses = Arc::clone(&self.losses);
        let removed = Arc::clone(&self.removed);
        self.world.order(move |world| {
            losses.lock().insert(cell, Loss::of(world, cell));
            for id in world.nodes_of(cell) {
                world.stop(id, Down::Kill);
                removed.lock().entry(cell).or_default().extend(world.hosts.remove(&id).map(|host| (id, host.program)));
            }
        });
    }

    /// Starts the machines of a cell, unless it has had some.
    fn create(&self, cell: Cell) -> Vec<CellNode> {
        let blueprint = self.shape.blueprint_of(cell);
        let start =
            |(id, az): (HostId, _)| (name(cell), self.start(cell, id, (NodeId(id as u64 % 10), az), &blueprint));
        write(&format!("cells/c{cell}/admin.token"), TOKEN);
        let is_large = *self.large.lock() == Some(cell);
        let hosts = if is_large { shape::hosts(cell, LARGE_CELL_NODES) } else { self.shape.nodes(cell) };
        let azs = blueprint.topology.azs.iter().cloned().cycle();
        let mut cells = self.cells.lock();
        let nodes = cells.entry(cell).or_insert_with(|| hosts.into_iter().zip(azs).map(start).collect());
        nodes.iter().map(|(_, node)| node.clone()).collect()
    }

    fn start(&self, cell: Cell, id: HostId, (node, az): (NodeId, Az), blueprint: &Blueprint) -> CellNode {
        let node = CellNode { node, az, s3: address(S3_PORT, id), admin: admin(id), peer: address(PEER_PORT, id) };
        self.installer.install(id, Process::of_node(&name(cell), &node));
        let program = self.program(cell, id, &node, blueprint);
        self.world.order(move |world| world.add(id, program));
        node
    }

    fn program(&self, cell: Cell, id: HostId, node: &CellNode, blueprint: &Blueprint) -> Program {
        let CellNode { node, az, s3, admin, peer } = node;
        let data = data(id);
        let apis = self.shape.apis();
        let region = REGIONS[region(cell)];
        let listen = address(ENDPOINT_PORT, id);
        let endpoint = if self.has_endpoints { format!("endpoint.listen = '{listen}'") } else { String::new() };
        let bays = self.salvaged.lock().remove(node).unwrap_or_else(|| Bays::new(id as u64, self.shape.data_disks));
        let disks = bays.mount_points();
        let file = parse(&format!(
            "cell = 'c{cell}'
             node = {node}
             az = '{az}'
             region = '{region}'
             data = {data:?}
             disks = {disks:?}
             s3 = '{s3}'
             admin = '{admin}'
             peer = '{peer}'
             control_plane = {apis:?}
             root_keys_file = 'root-keys-{cell}.toml'
             blueprint = ''
             admin_token_file = ''
             peer_token_file = ''
             cell_key_file = ''
             control_plane_token_file = ''
             {endpoint}"
        ));
        let config = Config {
            file,
            blueprint: blueprint.clone(),
            admin_token: token(),
            peer_token: token(),
            control_plane_token: token(),
            cell_key: [cell as u8; 32],
            endpoint_problem: None,
        };
        let chunks = FaultyDisk::new(id as u64, 100 << 30);
        let installer = Arc::clone(&self.installer);
        Program::Node(Box::new(NodeProgram { host: id, config, index: Default::default(), chunks, bays, installer }))
    }
}

#[async_trait]
impl Nodes for Provisioner {
    fn patience(&self) -> Duration {
        Duration::from_secs(90)
    }

    async fn plan(&self, of: Of<'_>, _: &Blueprint, _: &BTreeSet<u16>) -> Provided<Progress<Vec<CellNode>>> {
        Ok(Progress::Done(self.create(number(of.id.as_str()))))
    }

    async fn plan_one(
        &self,
        of: Of<'_>,
        new: NodeId,
        old: &CellNode,
        _: &BTreeSet<u16>,
    ) -> Provided<Progress<CellNode>> {
        let blueprint = self.shape.blueprint_of(number(of.id.as_str()));
        let id = spare_host(new.0 as usize);
        let salvaged = self.salvaged.lock().remove(&old.node);
        if let Some(bays) = salvaged {
            hand_over(&bays, new);
            self.salvaged.lock().insert(new, bays);
        }
        Ok(Progress::Done(self.start(number(of.id.as_str()), id, (new, old.az.clone()), &blueprint)))
    }

    fn prepare(&self, of: Of<'_>, _: &[CellNode]) -> Provided<()> {
        if self.shape.is_single_cell() && of.cell.state == CellState::Certifying {
            certificate::issue(of);
        }
        Ok(())
    }

    async fn keep_running(&self, _: Of<'_>, _: &CellNode) -> Provided<()> {
        Ok(())
    }

    fn may_run(&self, _: Of<'_>, node: NodeId, _: bool) -> Provided<bool> {
        Ok(!self.retired.lock().contains(&node))
    }

    async fn retire(&self, of: Of<'_>, node: NodeId) -> Provided<()> {
        self.retired.lock().insert(node);
        let stamped = shape::hosts(number(of.id.as_str()), LARGE_CELL_NODES);
        let node = node.0 as usize;
        let host = stamped.get(node - 1).copied().unwrap_or(spare_host(node));
        self.world.order(move |world| world.destroy(host));
        Ok(())
    }

    async fn release(&self, _: Of<'_>, _: NodeId) -> Provided<Progress<()>> {
        Ok(Progress::Done(()))
    }

    async fn end_given_up(&self, _: Of<'_>) -> Provided<()> {
        Ok(())
    }

    async fn stop(&self, of: Of<'_>) -> Provided<()> {
        self.destroy(number(of.id.as_str()));
        Ok(())
    }

    async fn dismantle(&self, of: Of<'_>) -> Provided<Progress<()>> {
        self.stop(of).await.map(Progress::Done)
    }

    fn known_nodes(&self) -> Provided<Vec<(CellId, CellNode)>> {
        Ok(self.cells.lock().values().flatten().cloned().collect())
    }
}
