//! Gives the control plane simulated machines for its cells.

use super::{
    programs::{Cell, ENDPOINT_PORT, Program, REGIONS, Shape, admin, data, number, parse, region, write},
    world::Remote,
};
use crate::{
    host::{TOKEN, token},
    net::{HostId, PEER_PORT, S3_PORT, address},
};
use async_trait::async_trait;
use bulkhead_cell::{config::Config, node::SimulatedDisks};
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_control_plane::provision::{
    ProvisionError,
    nodes::{Nodes, Of, Progress},
};
use bulkhead_model::{Az, Blueprint, CellId, NodeId, api::control_plane::CellNode};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The first host for new nodes. A run replaces nodes in only one cell, and only dead ones.
const SPARE_HOSTS: HostId = 700;

type Provided<T> = Result<T, ProvisionError>;

pub struct Provisioner {
    shape: Shape,
    pub has_endpoints: bool,
    world: Remote,
    /// Every cell that was ever made, with the nodes that still exist.
    cells: Mutex<BTreeMap<Cell, Vec<(CellId, CellNode)>>>,
    /// The cell that gets nine nodes. A blueprint of its own would need a certification.
    pub large: Mutex<Option<Cell>>,
    retired: Mutex<BTreeSet<NodeId>>,
}

impl Provisioner {
    pub fn new(shape: Shape, has_endpoints: bool, world: Remote) -> Self {
        let (cells, large, retired) = Default::default();
        Self { shape, has_endpoints, world, cells, large, retired }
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
        self.cells.lock().insert(cell, Vec::new());
        let nodes = self.shape.nodes(cell);
        self.world.order(move |world| nodes.into_iter().for_each(|id| world.destroy(id)));
    }

    fn start(&self, cell: Cell, id: HostId, (node, az): (NodeId, Az), blueprint: &Blueprint) -> CellNode {
        let node = CellNode { node, az, s3: address(S3_PORT, id), admin: admin(id), peer: address(PEER_PORT, id) };
        let program = self.program(cell, id, &node, blueprint);
        self.world.order(move |world| world.add(id, program));
        node
    }

    fn program(&self, cell: Cell, id: HostId, node: &CellNode, blueprint: &Blueprint) -> Program {
        let CellNode { node, az, s3, admin, peer } = node;
        let (data, apis, region) = (data(id), self.shape.apis(), REGIONS[region(cell)]);
        let listen = address(ENDPOINT_PORT, id);
        let endpoint = if self.has_endpoints { format!("endpoint.listen = '{listen}'") } else { String::new() };
        let file = parse(&format!(
            "cell = 'c{cell}'
             node = {node}
             az = '{az}'
             region = '{region}'
             data = {data:?}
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
        let disks = SimulatedDisks { index: Default::default(), chunks: FaultyDisk::new(id as u64, 100 << 30) };
        Program::Node(Box::new(config), disks)
    }
}

#[async_trait]
impl Nodes for Provisioner {
    fn patience(&self) -> Duration {
        Duration::from_secs(90)
    }

    async fn plan(&self, of: Of<'_>, blueprint: &Blueprint, _: &BTreeSet<u16>) -> Provided<Progress<Vec<CellNode>>> {
        let cell = number(of.id.as_str());
        let start =
            |(id, az): (HostId, _)| (of.id.clone(), self.start(cell, id, (NodeId(id as u64 % 10), az), blueprint));
        write(&format!("cells/c{cell}/admin.token"), TOKEN);
        let hosts = if *self.large.lock() == Some(cell) { Shape::LARGE } else { self.shape }.nodes(cell);
        let (azs, mut cells) = (blueprint.topology.azs.iter().cloned().cycle(), self.cells.lock());
        let nodes = cells.entry(cell).or_insert_with(|| hosts.into_iter().zip(azs).map(start).collect());
        Ok(Progress::Done(nodes.iter().map(|(_, node)| node.clone()).collect()))
    }

    async fn plan_one(
        &self,
        of: Of<'_>,
        new: NodeId,
        old: &CellNode,
        _: &BTreeSet<u16>,
    ) -> Provided<Progress<CellNode>> {
        let blueprint = super::programs::blueprint();
        let id = SPARE_HOSTS + new.0 as usize;
        Ok(Progress::Done(self.start(number(of.id.as_str()), id, (new, old.az.clone()), &blueprint)))
    }

    fn prepare(&self, _: Of<'_>, _: &[CellNode]) -> Provided<()> {
        Ok(())
    }

    async fn keep_running(&self, _: Of<'_>, _: &CellNode) -> Provided<()> {
        Ok(())
    }

    fn may_run(&self, _: Of<'_>, node: NodeId, _: bool) -> Provided<bool> {
        Ok(!self.retired.lock().contains(&node))
    }

    async fn retire(&self, _: Of<'_>, node: NodeId) -> Provided<()> {
        self.retired.lock().insert(node);
        Ok(())
    }

    async fn release(&self, _: Of<'_>, _: NodeId) -> Provided<()> {
        Ok(())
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
