//! Fleet simulation scenarios for cell endpoints (the nodes' own S3 listeners). No random actions or faults run
//! alongside them, so they can require a specific response to every request.
//!
//! Their writes are recorded in the history, so the simulation's usual invariants are checked afterwards.

use super::{EndpointRouting, check_all_accounts_reachable};
use crate::{
    fleet::{
        features::{Invariant, objects, outages::run_with_outage, standbys},
        history::{DAY_MS, ObjectWrite},
        operator::WAIT_OPTION,
        programs::{CellNumber, ROUTER_HOSTS, data_dir, region_index},
        run::Fleet,
        tenant::{EntryPoint, Reply, Request},
    },
    host::CrashKind,
    net::HostId,
};
use bulkhead_api::MoveOverview;
use bulkhead_router::limits::RESENDABLE_BODY_BYTES_MAX;
use futures::future::{join, join_all, join3};
use std::time::Duration;

const ACCOUNT: usize = 0;
/// Each of these three constants is the key and the minimum size of a test object.
const SMALL_OBJECT: (&str, usize) = ("small", 0);
const CHUNKED_OBJECT: (&str, usize) = ("chunked", objects::INLINE_BYTES_MAX);
const STREAMED_OBJECT: (&str, usize) = ("streamed", RESENDABLE_BODY_BYTES_MAX as usize);
/// A node that can reach a router notices within this time that an account is now routed to another cell.
const ROUTE_UPDATE_TIMEOUT_MS: u64 = 3_100;

/// Clients keep using the first cell's endpoint while their account moves away and back.
pub async fn move_under_load(fleet: &Fleet) {
    let (old_cell, new_cell) = wait_for_endpoints_and_pick_cells(fleet).await;
    expect_served(fleet, old_cell, old_cell, EndpointRouting::Direct).await;
    for (to, expected_routing) in [(new_cell, EndpointRouting::Relayed), (old_cell, EndpointRouting::Direct)] {
        let has_moved = std::cell::Cell::new(false);
        let run_client = async |(object, write_entry_point, read_entry_point)| {
            let mut serving_cells = Vec::new();
            while !has_moved.get() && !fleet.has_violation.get() {
                serving_cells.extend(
                    write_and_read(fleet, object, write_entry_point, read_entry_point).await.map(|reply| reply.cell()),
                );
                fleet.sleep_ms(fleet.env.rng.below(40)).await;
            }
            serving_cells.dedup();
            fleet.require(serving_cells.len() == 2, Invariant::EndpointsReachAccount, || {
                format!("{object:?} was served by {serving_cells:?}")
            });
        };

        let objects_with_endpoints = [SMALL_OBJECT, CHUNKED_OBJECT, STREAMED_OBJECT]
            .into_iter()
            .zip(endpoints(fleet, old_cell).into_iter().cycle());
        let client_writing_via_router = (("routed", 0), ROUTER_HOSTS[0].into(), endpoints(fleet, old_cell)[0]);
        let clients = objects_with_endpoints
            .map(|(object, entry_point)| (object, entry_point, entry_point))
            .chain([client_writing_via_router])
            .map(&run_client);
        let run_move = async {
            move_to(fleet, to).await;
            fleet.sleep_ms(100).await;
            has_moved.set(true);
        };

        let slow_writes = [SMALL_OBJECT, STREAMED_OBJECT].map(|(_, size)| write_across_move(fleet, size, old_cell, to));
        join3(join_all(clients), join_all(slow_writes), run_move).await;
        let MoveOverview { moves, .. } = fleet.query_cli("account moves").await.expect("the control plane is running");

        // The first move waits for the slow upload, so it must pause new uploads for most of the three seconds that the
        // upload takes.
        let pause_ms = moves[0].pause_ms;
        fleet.require(to == old_cell || pause_ms > Some(1_000), Invariant::EndpointsReachAccount, || {
            format!("the pause is {pause_ms:?} ms")
        });

        fleet.sleep_ms(ROUTE_UPDATE_TIMEOUT_MS).await;
        expect_served(fleet, old_cell, to, expected_routing).await;
    }
}

/// Starts a slow write at `cell` before the move. If its body is streamed, the move must wait for it to finish in the
/// old cell. If its body is buffered, it must be served by the new cell, `to`.
async fn write_across_move(fleet: &Fleet, size: usize, cell: CellNumber, to: CellNumber) {
    let write = new_object_write(fleet, ("slow", size));
    let mut request = objects::put_request(&write).via(endpoints(fleet, cell)[0]);
    let is_streamed = size >= STREAMED_OBJECT.1;
    request.body_delay = Duration::from_secs(if is_streamed { 3 } else { 5 });
    let reply = objects::send_and_record_write(fleet, write, request).await;
    let is_expected = reply.is_success() && (reply.cell() == Some(to)) != is_streamed;
    fleet.require(is_expected, Invariant::EndpointsReachAccount, || {
        format!("a write that began before the move returns {reply}")
    });
}

/// An account is forced to fail over to its standby while its cell can reach only the clients.
pub async fn fail_over_while_cut_off(fleet: &Fleet) {
    let (old_cell, _) = wait_for_endpoints_and_pick_cells(fleet).await;
    let standby_cell = 2 - region_index(old_cell);
    expect_served(fleet, old_cell, old_cell, EndpointRouting::Direct).await;
    run_and_wait(
        fleet,
        "add-standby",
        format!("account standby add {} --to c{standby_cell}", fleet.account_id(ACCOUNT)),
    )
    .await;

    expect_served(fleet, old_cell, old_cell, EndpointRouting::Relayed).await;
    let while_cut_off = async {
        force_failover(fleet, standby_cell).await;
        expect_unavailable(fleet, old_cell).await;
        fleet.jump_clocks(8 * DAY_MS).await;
        restart_cell(fleet, old_cell).await;
        expect_unavailable(fleet, old_cell).await;
    };

    run_with_cell_cut_off(fleet, old_cell, while_cut_off).await;
}

/// A cell restarts after its account has failed over to the copy that was kept from an earlier move. The control plane
/// is down, and so cannot fence the restarted cell.
pub async fn restart_old_cell_after_failover(fleet: &Fleet) {
    let (kept_copy_cell, old_cell) = wait_for_endpoints_and_pick_cells(fleet).await;
    move_to(fleet, old_cell).await;
    fleet.sleep_ms(ROUTE_UPDATE_TIMEOUT_MS).await;
    expect_served(fleet, old_cell, old_cell, EndpointRouting::Direct).await;
    stop_hosts(fleet, fleet.layout.initial_node_hosts(old_cell), CrashKind::Kill).await;
    force_failover(fleet, kept_copy_cell).await;
    stop_hosts(fleet, fleet.layout.control_plane_hosts(), CrashKind::Kill).await;

    let while_cut_off = async {
        start_hosts(fleet, fleet.layout.initial_node_hosts(old_cell)).await;
        expect_unavailable(fleet, old_cell).await;
        stop_hosts(fleet, fleet.layout.initial_node_hosts(old_cell), CrashKind::Kill).await;
    };

    run_with_cell_cut_off(fleet, old_cell, while_cut_off).await;
    start_hosts(fleet, fleet.layout.initial_node_hosts(old_cell)).await;
    // From the moment the old cell restarts, every response must come from the cell that took over.
    for _ in 0..20 {
        for reply in read_and_write_at_each_node(fleet, old_cell).await {
            let is_safe = reply.status == 0 || reply.is_success() && reply.cell() == Some(kept_copy_cell);
            fleet.require(is_safe, Invariant::SingleWritableCell, || {
                format!("c{old_cell} has just returned, and answers {reply}")
            });
        }
    }

    await_quorum(fleet, old_cell).await;
    expect_served(fleet, old_cell, kept_copy_cell, EndpointRouting::Relayed).await;
    let without_routers = async {
        restart_cell(fleet, old_cell).await;
        confirm_routes(fleet, old_cell).await;
        expect_unavailable(fleet, old_cell).await;
    };

    run_with_outage(fleet, "the routers", ROUTER_HOSTS.into(), Some(CrashKind::Kill), without_routers).await;
    start_hosts(fleet, fleet.layout.control_plane_hosts()).await;
}

/// The control plane stops, then one router after the other. Finally the account's cell restarts.
pub async fn stop_control_plane_and_routers(fleet: &Fleet) {
    let (current_cell, other_cell) = wait_for_endpoints_and_pick_cells(fleet).await;
    stop_hosts(fleet, fleet.layout.control_plane_hosts(), CrashKind::Power).await;
    stop_hosts(fleet, vec![ROUTER_HOSTS[0]], CrashKind::Power).await;
    expect_served(fleet, other_cell, current_cell, EndpointRouting::Relayed).await;
    stop_hosts(fleet, vec![ROUTER_HOSTS[1]], CrashKind::Kill).await;
    expect_served(fleet, current_cell, current_cell, EndpointRouting::Direct).await;

    for reply in read_and_write_at_each_node(fleet, other_cell).await {
        fleet.require(reply.status == 503, Invariant::EndpointsReachAccount, || {
            format!("without routers, c{other_cell} answers {reply}")
        });
    }

    fleet.jump_clocks(DAY_MS).await;
    await_quorum(fleet, current_cell).await;
    expect_served(fleet, current_cell, current_cell, EndpointRouting::Direct).await;

    // A clock jump skips the regular start of new upload epochs. The leader may close an upload epoch that is 25 hours
    // old, which would fail a streamed write, so write only small objects from here on.
    fleet.jump_clocks(DAY_MS).await;
    await_quorum(fleet, current_cell).await;
    for entry_point in endpoints(fleet, current_cell) {
        write_and_read(fleet, SMALL_OBJECT, entry_point, entry_point).await;
    }

    // After the whole cell restarts, it must not serve the account until it is told that the account is still routed to
    // it, because the account could have failed over in the meantime.
    restart_cell(fleet, current_cell).await;
    expect_unavailable(fleet, current_cell).await;
    confirm_routes(fleet, current_cell).await;
    expect_served(fleet, current_cell, current_cell, EndpointRouting::Direct).await;
    start_hosts(fleet, [fleet.layout.control_plane_hosts(), ROUTER_HOSTS.into()].concat()).await;
}

/// Tells one node, as the operator would, that the accounts in its index are still routed to its cell. That node passes
/// the confirmation on to the others.
async fn confirm_routes(fleet: &Fleet, cell: CellNumber) {
    std::fs::write(data_dir(fleet.layout.initial_node_hosts(cell)[0]).join("confirm-routes"), "")
        .expect("a writable directory");
    fleet.sleep_ms(ROUTE_UPDATE_TIMEOUT_MS).await;
}

/// Waits until all endpoints work. Returns the account's cell, and the other cell of the same region.
async fn wait_for_endpoints_and_pick_cells(fleet: &Fleet) -> (CellNumber, CellNumber) {
    fleet
        .eventually(async || check_all_accounts_reachable(fleet).await)
        .await
        .expect("the endpoints of a new fleet work");
    let current_cell = fleet.current_cell(ACCOUNT).await;
    (current_cell, if current_cell > 2 { current_cell - 2 } else { current_cell + 2 })
}

async fn run_with_cell_cut_off(fleet: &Fleet, cell: CellNumber, action: impl Future<Output = ()>) {
    run_with_outage(fleet, &format!("cell c{cell}"), fleet.layout.initial_node_hosts(cell), None, action).await;
}

async fn run_and_wait(fleet: &Fleet, kind: &'static str, command_line: String) {
    let command_result = fleet.run_cli_and_record(kind, ACCOUNT, format!("{command_line} {WAIT_OPTION}")).await;
    assert!(command_result.is_success(), "{command_line}: {}", command_result.text);
}

async fn move_to(fleet: &Fleet, cell: CellNumber) {
    run_and_wait(fleet, "move", format!("account move {} --to c{cell}", fleet.account_id(ACCOUNT))).await;
}

/// Forces a failover and then overwrites an object, so that the old cell's data is stale.
async fn force_failover(fleet: &Fleet, to: CellNumber) {
    assert!(standbys::fail_over(fleet, ACCOUNT, &format!("--to c{to} --force")).await, "the failover is refused");
    assert!(fleet.history().rollbacks(ACCOUNT).next().is_some(), "the failover was not forced");
    write_and_read(fleet, SMALL_OBJECT, ROUTER_HOSTS[0].into(), ROUTER_HOSTS[1].into()).await;
}

async fn stop_hosts(fleet: &Fleet, hosts: Vec<HostId>, crash_kind: CrashKind) {
    fleet.record_fault("crash", None, format!("hosts {hosts:?}"));
    fleet.world.submit_and_wait(move |world| hosts.into_iter().for_each(|id| world.crash_host(id, crash_kind))).await;
    // Give the peers of a killed process time to see their connections close.
    fleet.sleep_ms(10).await;
}

async fn start_hosts(fleet: &Fleet, hosts: Vec<HostId>) {
    fleet.log(format!("# back: hosts {hosts:?}"));
    fleet.world.submit_and_wait(move |world| hosts.into_iter().for_each(|id| world.start_host(id))).await;
}

async fn restart_cell(fleet: &Fleet, cell: CellNumber) {
    stop_hosts(fleet, fleet.layout.initial_node_hosts(cell), CrashKind::Power).await;
    start_hosts(fleet, fleet.layout.initial_node_hosts(cell)).await;
    await_quorum(fleet, cell).await;
}

/// Waits until the nodes serve the account on the internal S3 listeners that routers use. Any later rejection must then
/// come from the cell endpoint, and not from a missing quorum.
async fn await_quorum(fleet: &Fleet, cell: CellNumber) {
    for node in fleet.layout.initial_node_hosts(cell) {
        let attempts = fleet.eventually(async || {
            let reply = fleet.send(ACCOUNT, Request::new("GET", "").via(node)).await;
            reply.is_success().then_some(()).ok_or_else(|| reply.to_string())
        });
        attempts.await.expect("the cell has a quorum and has not been fenced");
    }
}

fn endpoints(fleet: &Fleet, cell: CellNumber) -> Vec<EntryPoint> {
    fleet.layout.initial_node_hosts(cell).into_iter().map(EntryPoint::CellEndpoint).collect()
}

fn new_object_write(fleet: &Fleet, (key, size): (&'static str, usize)) -> ObjectWrite {
    let write = objects::new_write(fleet, ACCOUNT, objects::versioned_bucket(ACCOUNT), key, false);
    ObjectWrite { size: write.size + size, ..write }
}

/// Writes a version and reads it back. Both requests must succeed without a retry.
async fn write_and_read(
    fleet: &Fleet,
    object: (&'static str, usize),
    write_entry_point: EntryPoint,
    read_entry_point: EntryPoint,
) -> [Reply; 2] {
    let write = new_object_write(fleet, object);
    let put_reply =
        objects::send_and_record_write(fleet, write.clone(), objects::put_request(&write).via(write_entry_point)).await;
    let get_reply = fleet.send(ACCOUNT, Request::new("GET", write.path()).via(read_entry_point)).await;
    fleet.require(put_reply.is_success() && get_reply.body == write.body(), Invariant::EndpointsReachAccount, || {
        format!(
            "PUT {} returns {put_reply}; GET then returns {} bytes, {get_reply}",
            write.label(),
            get_reply.body.len()
        )
    });
    [put_reply, get_reply]
}

/// Sends a read and a write to every node of a cell at the same time.
async fn read_and_write_at_each_node(fleet: &Fleet, cell: CellNumber) -> Vec<Reply> {
    let requests = endpoints(fleet, cell).into_iter().map(|entry_point| {
        let write = new_object_write(fleet, SMALL_OBJECT);
        let get = Request::new("GET", write.path()).via(entry_point);
        let put = objects::put_request(&write).via(entry_point);
        join(fleet.send(ACCOUNT, get), objects::send_and_record_write(fleet, write, put))
    });
    join_all(requests).await.into_iter().flat_map(<[Reply; 2]>::from).collect()
}

/// Requires that requests to every node of `cell` are served by `serving_cell`.
async fn expect_served(fleet: &Fleet, cell: CellNumber, serving_cell: CellNumber, expected_routing: EndpointRouting) {
    for entry_point in endpoints(fleet, cell) {
        let replies = join_all(
            [SMALL_OBJECT, STREAMED_OBJECT].map(|object| write_and_read(fleet, object, entry_point, entry_point)),
        )
        .await;
        for reply in replies.iter().flatten() {
            fleet.require(
                reply.cell() == Some(serving_cell) && reply.endpoint_routing == Some(expected_routing),
                Invariant::EndpointsReachAccount,
                || format!("{entry_point:?} answers {reply}; expected c{serving_cell} ({expected_routing:?})"),
            );
        }
    }
}

/// Requires server errors or timeouts from the endpoints of a cell whose account may have failed over without the cell
/// being told.
async fn expect_unavailable(fleet: &Fleet, cell: CellNumber) {
    await_quorum(fleet, cell).await;
    for reply in read_and_write_at_each_node(fleet, cell).await {
        let is_unavailable = matches!(reply.status, 0 | 500..);
        fleet.require(is_unavailable, Invariant::SingleWritableCell, || {
            format!("c{cell} has lost the account, but answers {reply}")
        });
    }
}
