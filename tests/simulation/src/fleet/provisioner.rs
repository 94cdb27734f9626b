//! A provisioner that gives the control plane simulated machines for its cells.

use super::{
    certificate,
    features::disasters::faults::reassign_disks,
    installer::BuildInstaller,
    layout::{self, FleetLayout, LARGE_CELL_NODES},
    oracle::inventory::CellLoss,
    programs::{
        CellNumber, ENDPOINT_PORT, NodeProgram, Program, REGIONS, admin_address, cell_number, data_dir, parse_config,
        region_index, write_file,
    },
    world::WorldHandle,
};
use crate::{
    builds::OLD_FORMAT,
    disk_slots::DiskSlots,
    host::{CrashKind, TOKEN, token},
    net::{HostId, PEER_PORT, S3_PORT, host_address},
};
use async_trait::async_trait;
use bulkhead_api::{CellNode, CellState};
use bulkhead_cell::config::Config;
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_cell_index::cell_key::CellKey;
use bulkhead_cell_index::format;
use bulkhead_control_plane::provision::{
    ProvisionError,
    nodes::{CellRef, NodeProvisioner, Progress},
    rollout_provisioner::Process,
};
use bulkhead_model::{Az, Blueprint, CellId, NodeId};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The first host number for replacement nodes. One range is enough, because a run replaces nodes in only one cell.
pub const FIRST_REPLACEMENT_HOST: HostId = 700;

pub type CellLosses = Arc<Mutex<BTreeMap<CellNumber, CellLoss>>>;
type ProvisionResult<T> = Result<T, ProvisionError>;

/// Returns the host for a replacement node. Node ids jump by 1,000 after a directory recovery, but host numbers must
/// stay below 1,000 because they are added to port numbers.
fn replacement_host(node: usize) -> HostId {
    FIRST_REPLACEMENT_HOST + node % 1_000
}

pub struct SimulatedProvisioner {
    layout: FleetLayout,
    pub has_endpoints: bool,
    world: WorldHandle,
    pub installer: Arc<BuildInstaller>,
    /// Every cell that was ever created, with the nodes that still exist.
    cells: Mutex<BTreeMap<CellNumber, Vec<(CellId, CellNode)>>>,
    /// The cell that gets nine nodes, if any. It overrides the blueprint's node count, because a separate blueprint
    /// would have to be certified.
    pub large_cell: Mutex<Option<CellNumber>>,
    retired_nodes: Mutex<BTreeSet<NodeId>>,
    /// For each lost node, the surviving data disks that its replacement inherits.
    pub salvaged_disks: Mutex<BTreeMap<NodeId, DiskSlots>>,
    pub cell_losses: CellLosses,
    /// The machines of removed cells, which a run may switch on again.
    pub removed_machines: Arc<Mutex<BTreeMap<CellNumber, BTreeMap<HostId, Program>>>>,
}

impl SimulatedProvisioner {
    pub fn new(layout: FleetLayout, has_endpoints: bool, world: WorldHandle) -> Self {
        let (cells, large_cell, retired_nodes) = Default::default();
        let old_format = if layout.has_old_index_format { OLD_FORMAT } else { format::NEWEST_FORMAT };
        let installer = Arc::new(BuildInstaller::new(world.clone(), layout.control_plane_hosts()[0], old_format));
        Self {
            layout,
            has_endpoints,
            world,
            installer,
            cells,
            large_cell,
            retired_nodes,
            salvaged_disks: Mutex::default(),
            cell_losses: CellLosses::default(),
            removed_machines: Arc::default(),
        }
    }

    /// The cells whose machines exist.
    pub fn cells(&self) -> Vec<CellNumber> {
        self.cells.lock().iter().filter(|(_, nodes)| !nodes.is_empty()).map(|(cell, _)| *cell).collect()
    }

    pub fn next_cell(&self) -> CellNumber {
        self.cells.lock().len() + 1
    }

    /// Prepares for a new fleet, whose cells have the same names as those of the lost one.
    pub fn forget_cells(&self) {
        self.cells.lock().clear();
    }

    /// Removes the machines of a cell with their disks.
    pub fn destroy_cell(&self, cell: CellNumber) {
        if self.cells.lock().insert(cell, Vec::new()).is_none_or(|nodes| nodes.is_empty()) {
            return;
        }

        let cell_losses = Arc::clone(&self.cell_losses);
        let removed_machines = Arc::clone(&self.removed_machines);
        self.world.submit(move |world| {
            cell_losses.lock().insert(cell, CellLoss::capture(world, cell));
            for id in world.nodes_of(cell) {
                world.crash_host(id, CrashKind::Kill);
                removed_machines
                    .lock()
                    .entry(cell)
                    .or_default()
                    .extend(world.hosts.remove(&id).map(|host| (id, host.program)));
            }
        });
    }

    /// Starts the machines of a cell, unless the cell was created before.
    pub fn create_cell(&self, cell: CellNumber) -> Vec<CellNode> {
        let cell_id = self.layout.cell_id(cell);
        let blueprint = self.layout.blueprint_of(cell);
        let start = |(id, az): (HostId, _)| {
            (cell_id.clone(), self.start_node(cell, id, (NodeId(id as u64 % 10), az), &blueprint))
        };
        write_file(&format!("cells/{cell_id}/admin.token"), TOKEN);

        let is_large = *self.large_cell.lock() == Some(cell);
        let hosts =
            if is_large { layout::cell_hosts(cell, LARGE_CELL_NODES) } else { self.layout.initial_node_hosts(cell) };
        let azs = blueprint.topology.azs.iter().cloned().cycle();
        let mut cells = self.cells.lock();
        let nodes = cells.entry(cell).or_insert_with(|| hosts.into_iter().zip(azs).map(start).collect());
        nodes.iter().map(|(_, node)| node.clone()).collect()
    }

    fn start_node(&self, cell: CellNumber, id: HostId, (node, az): (NodeId, Az), blueprint: &Blueprint) -> CellNode {
        let node = CellNode {
            node,
            az,
            s3: host_address(S3_PORT, id),
            admin: admin_address(id),
            peer: host_address(PEER_PORT, id),
        };
        self.installer.install(id, Process::for_node(&self.layout.cell_id(cell), &node));
        let program = self.node_program(cell, id, &node, blueprint);
        self.world.submit(move |world| world.add_and_start_host(id, program));
        node
    }

    fn node_program(&self, cell: CellNumber, id: HostId, node: &CellNode, blueprint: &Blueprint) -> Program {
        let CellNode { node, az, s3, admin, peer } = node;
        let cell_id = self.layout.cell_id(cell);
        let data = data_dir(id);
        let api_addresses = self.layout.control_plane_addresses();
        let region = REGIONS[region_index(cell)];
        let listen = host_address(ENDPOINT_PORT, id);
        let endpoint = if self.has_endpoints { format!("endpoint.listen = '{listen}'") } else { String::new() };

        let disk_slots = self
            .salvaged_disks
            .lock()
            .remove(node)
            .unwrap_or_else(|| DiskSlots::new(id as u64, self.layout.data_disk_count));

        let mount_points = disk_slots.mount_points();
        let file = parse_config(&format!(
            "cell = '{cell_id}'
             node = {node}
             az = '{az}'
             region = '{region}'
             data = {data:?}
             disks = {mount_points:?}
             s3 = '{s3}'
             admin = '{admin}'
             peer = '{peer}'
             control_plane = {api_addresses:?}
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
            cell_key: CellKey::watch(&super::programs::cell_key_file(cell)).expect("a valid key"),
            endpoint_error: None,
        };

        let chunk_disk = FaultyDisk::new(id as u64, 100 << 30);
        let installer = Arc::clone(&self.installer);
        Program::Node(Box::new(NodeProgram {
            host: id,
            config,
            index_disk: Default::default(),
            chunk_disk,
            disk_slots,
            installer,
        }))
    }
}

#[async_trait]
impl NodeProvisioner for SimulatedProvisioner {
    fn startup_timeout(&self) -> Duration {
        Duration::from_secs(90)
    }

    async fn plan_nodes(
        &self,
        cell_ref: CellRef<'_>,
        _: &Blueprint,
        _: &BTreeSet<u16>,
    ) -> ProvisionResult<Progress<Vec<CellNode>>> {
        Ok(Progress::Done(self.create_cell(cell_number(cell_ref.id.as_str()))))
    }

    async fn plan_replacement(
        &self,
        cell_ref: CellRef<'_>,
        new: NodeId,
        old: &CellNode,
        _: &BTreeSet<u16>,
    ) -> ProvisionResult<Progress<CellNode>> {
        let blueprint = self.layout.blueprint_of(cell_number(cell_ref.id.as_str()));
        let id = replacement_host(new.0 as usize);
        let salvaged_disks = self.salvaged_disks.lock().remove(&old.node);
        if let Some(disk_slots) = salvaged_disks {
            reassign_disks(&disk_slots, new);
            self.salvaged_disks.lock().insert(new, disk_slots);
        }
        Ok(Progress::Done(self.start_node(cell_number(cell_ref.id.as_str()), id, (new, old.az.clone()), &blueprint)))
    }

    fn prepare_node_files(&self, cell_ref: CellRef<'_>, _: &[CellNode]) -> ProvisionResult<()> {
        if self.layout.is_single_large_cell() && cell_ref.record.state == CellState::Certifying {
            certificate::issue(cell_ref);
        }
        Ok(())
    }

    async fn ensure_running(&self, _: CellRef<'_>, _: &CellNode) -> ProvisionResult<()> {
        Ok(())
    }

    fn may_be_running(&self, _: CellRef<'_>, node: NodeId, _: bool) -> ProvisionResult<bool> {
        Ok(!self.retired_nodes.lock().contains(&node))
    }

    async fn retire_node(&self, cell_ref: CellRef<'_>, node: NodeId) -> ProvisionResult<()> {
        self.retired_nodes.lock().insert(node);
        let original_hosts = layout::cell_hosts(cell_number(cell_ref.id.as_str()), LARGE_CELL_NODES);
        let node = node.0 as usize;
        let host = original_hosts.get(node - 1).copied().unwrap_or(replacement_host(node));
        self.world.submit(move |world| world.destroy_host(host));
        Ok(())
    }

    async fn free_retired_node(&self, _: CellRef<'_>, _: NodeId) -> ProvisionResult<Progress<()>> {
        Ok(Progress::Done(()))
    }

    async fn stop_abandoned_replacements(&self, _: CellRef<'_>) -> ProvisionResult<()> {
        Ok(())
    }

    async fn stop(&self, cell_ref: CellRef<'_>) -> ProvisionResult<()> {
        self.destroy_cell(cell_number(cell_ref.id.as_str()));
        Ok(())
    }

    async fn dismantle(&self, cell_ref: CellRef<'_>) -> ProvisionResult<Progress<()>> {
        self.stop(cell_ref).await.map(Progress::Done)
    }

    fn discover_nodes(&self) -> ProvisionResult<Vec<(CellId, CellNode)>> {
        Ok(self.cells.lock().values().flatten().cloned().collect())
    }
}
