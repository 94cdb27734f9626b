//! A standalone server in the fleet simulation: its cell serves the tenants through crashes and power cuts, and is then
//! drained into ordinary cells.

use super::{Action, Actor, Feature, Invariant, cells, leaks::admin_get, objects::Objects, outages::run_with_outage};
use crate::{
    fleet::{
        layout::STANDALONE_STEP,
        object_audit,
        programs::{Program, REGIONS, ROUTER_HOSTS, STANDALONE_CELL, region_index},
        run::Fleet,
        steps::{ACCOUNT_COUNT, Step},
        world::SimulatedWorld,
    },
    host::{CrashKind, RunningMachine, token},
    net::{HostId, SimTransport},
};
use async_trait::async_trait;
use bulkhead_api::{CellNode, RecoveryStatus};
use bulkhead_control_plane::{
    directory::{
        Directory,
        command::standalone::{RegisterStandaloneServer, StandaloneCell},
        record::hosts::{HostRecord, MaintenanceState},
    },
    machine::DirectoryMachine,
    node::replica_config,
    placement::plan::headroom::declared_capacity,
};
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{Blueprint, NodeId, api::cell::NodeStatus};
use bulkhead_raft_store::Replica;
use bulkhead_service::client::Client;
use futures::future::join_all;
use std::sync::Arc;

/// The tenants' actions around each crash and during the drain. They start `REQUEST_INTERVAL_MS` apart.
const TENANT_ACTIONS: [&str; 7] = ["put", "put", "upload", "get", "put", "delete", "put"];
const REQUEST_COUNT: usize = 28;
const REQUEST_INTERVAL_MS: u64 = 10;
/// The time that routers and workers are given to reconnect to a restarted control plane.
const RECONNECT_MS: u64 = 3_000;

pub struct Standalone;

#[async_trait(?Send)]
impl Feature for Standalone {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.action(STANDALONE_STEP, 0)]
    }

    async fn set_up(&self, fleet: &Fleet) {
        if !fleet.layout.has_standalone_cell {
            return;
        }

        let control_plane = fleet.layout.control_plane_hosts()[0];
        let node_host = fleet.layout.initial_node_hosts(STANDALONE_CELL)[0];
        fleet.world.submit_and_wait(move |world| world.crash_host(control_plane, CrashKind::Kill)).await;

        let node = fleet.provisioner.create_cell(STANDALONE_CELL).remove(0);
        let is_ready = async || {
            let status: NodeStatus = admin_get(node_host, "/admin/v1/status").await?;
            status.ready.then_some(()).ok_or_else(|| status.readiness_blockers.join("; "))
        };
        fleet.eventually(is_ready).await.expect("the standalone node starts");

        fleet.world.submit(move |world| {
            register(world, control_plane, node);
            world.start_host(control_plane);
        });
        let publishes_routes = async || {
            let recovery: RecoveryStatus = fleet.query_cli("control-plane recovery").await?;
            recovery.publishes_routes.then_some(()).ok_or_else(String::new)
        };
        fleet.eventually(publishes_routes).await.expect("the control plane accepts the standalone cell");
        fleet.sleep_ms(RECONNECT_MS).await;
    }

    async fn perform_action(&self, fleet: &Fleet, _: Step) {
        let crash_kinds = [CrashKind::Kill, CrashKind::Power, CrashKind::Power];
        for (round, crash_kind) in crash_kinds.into_iter().enumerate() {
            tokio::join!(send_requests(fleet, round), crash_server(fleet, crash_kind));
        }

        if !fleet.finish_operations().await {
            return;
        }
        object_audit::verify_all_objects(fleet).await;

        // Cell numbers have no gaps and alternate between the regions, so `c3` is the next in the server's region.
        for cell in [2, 3] {
            assert!(cells::stamp_cell(fleet, cell).await, "cell c{cell} cannot be stamped");
        }
        tokio::join!(send_requests(fleet, crash_kinds.len()), drain(fleet));
    }
}

/// Proposes the server's registration on the disk of the stopped control plane. The API route for it requires a fleet
/// of hosts, which are not simulated.
fn register(world: &SimulatedWorld, control_plane: HostId, node: CellNode) {
    let Program::ControlPlane(config, disk, _) = &world.hosts[&control_plane].program else {
        panic!("host {control_plane} does not run the control plane");
    };
    let replica_config = replica_config(config, Some(token()), Default::default());
    let transport = SimTransport { host: control_plane, network: world.network.clone() };
    let client = Client::with_transport(Arc::new(transport), Some(&token()));

    let machine = RunningMachine::new(world.now_ms, 0);
    let env = machine.env.clone();
    machine.runtime.block_on(async {
        let replica = Replica::open_simulated(replica_config, Arc::new(DirectoryMachine), env.clone(), disk, client);
        let replica = replica.await.expect("the directory opens");
        replica.prepare_sole_node(config.peer).await.expect("the only node elects itself");

        let directory = Directory::new(replica.clone(), env);
        directory.propose(registration(config.node, node)).await.expect("an empty fleet accepts a standalone server");
        replica.shutdown().await;
    });
}

fn registration(control_plane_node: NodeId, node: CellNode) -> RegisterStandaloneServer {
    let host = HostRecord {
        az: node.az.clone(),
        address: node.admin.ip(),
        token_digest: "simulated".into(),
        public_key: "simulated".into(),
        machine: Default::default(),
        control_plane_node_id: Some(control_plane_node),
        runs_router: true,
        build: "simulated".into(),
        maintenance_state: MaintenanceState::None,
        nodes: Vec::new(),
        version: 1,
    };

    let blueprint = Blueprint::standalone();
    let cell = StandaloneCell {
        node,
        blueprint: blueprint.name.clone(),
        blueprint_hash: blueprint.hash(),
        blueprint_text: to_toml(&blueprint),
        region: REGIONS[region_index(STANDALONE_CELL)].into(),
        capacity: declared_capacity(&blueprint.capacity),
    };

    let name = "server".parse().expect("a valid name");
    RegisterStandaloneServer { name, host: Box::new(host), cell: Some(cell), is_new: true }
}

/// Sends overlapping requests of both tenants. Each `round` makes different choices.
async fn send_requests(fleet: &Fleet, round: usize) {
    let requests = (0..REQUEST_COUNT).map(|index| async move {
        let start_ms = index as u64 * REQUEST_INTERVAL_MS;
        let action = TENANT_ACTIONS[index % TENANT_ACTIONS.len()];
        let account = index % ACCOUNT_COUNT;
        let variant = round * REQUEST_COUNT + index;
        let step: Step = format!("{start_ms}:{action}:{account}:{variant}").parse().expect("a valid step");

        fleet.sleep_ms(step.start_ms).await;
        Objects.perform_action(fleet, step).await;
    });
    join_all(requests).await;
}

/// Crashes the node, the control plane and a router at the same moment, while [`send_requests`] is running.
async fn crash_server(fleet: &Fleet, crash_kind: CrashKind) {
    let mut hosts = fleet.layout.initial_node_hosts(STANDALONE_CELL);
    hosts.extend(fleet.layout.control_plane_hosts());
    hosts.push(ROUTER_HOSTS[region_index(STANDALONE_CELL)]);

    fleet.sleep_ms(REQUEST_COUNT as u64 * REQUEST_INTERVAL_MS * 3 / 4).await;
    run_with_outage(fleet, "the standalone server", hosts, Some(crash_kind), fleet.sleep_ms(500)).await;
    fleet.sleep_ms(RECONNECT_MS).await;
}

async fn drain(fleet: &Fleet) {
    let command_line = format!("cell drain {} --wait 60", fleet.layout.cell_id(STANDALONE_CELL));
    let drain_result = fleet.run_cli_and_record("drain", None, command_line).await;
    fleet.require(drain_result.is_success(), Invariant::OperationsFinish, || drain_result.text.clone());

    for account in 0..ACCOUNT_COUNT {
        let has_moved = fleet.current_cell(account).await != STANDALONE_CELL;
        fleet.require(has_moved, Invariant::CommandsReportAccurately, || {
            format!("{} is still in the standalone cell after: {}", fleet.account_id(account), drain_result.text)
        });
    }
}
