//! Scenarios that run without other steps, and can therefore require a specific response to every request.
//!
//! Their writes are recorded, so the usual rules are checked afterwards.

use super::{Route, reach_all_accounts};
use crate::{
    fleet::{
        features::{Rule, objects, outages::outage, standbys},
        history::{DAY, Write},
        operator::WAIT,
        programs::{Cell, ROUTERS, data, region},
        scenario::Fleet,
        tenant::{Entrance, Reply, Request},
    },
    host::Down,
    net::HostId,
};
use bulkhead_api::Moves;
use bulkhead_router::limits::REPLAY_BODY_BYTES_MAX;
use futures::future::{join, join_all, join3};
use std::time::Duration;

const ACCOUNT: usize = 0;
/// Keys, with the minimum size of their objects.
const SMALL: (&str, usize) = ("small", 0);
const CHUNKED: (&str, usize) = ("chunked", objects::INLINE_MAX);
const STREAMED: (&str, usize) = ("streamed", REPLAY_BODY_BYTES_MAX as usize);
/// A node that reaches a router notices a changed route within this time.
const NOTICED_MS: u64 = 3_100;

/// Clients keep using the first cell's endpoint while their account moves away and back.
pub async fn move_under_load(fleet: &Fleet) {
    let (old, new) = prepare(fleet).await;
    expect_served(fleet, old, old, Route::Direct).await;
    for (to, route) in [(new, Route::Relayed), (old, Route::Direct)] {
        let has_moved = std::cell::Cell::new(false);
        let client = async |(object, writes_via, reads_via)| {
            let mut cells = Vec::new();
            while !has_moved.get() && !fleet.is_broken.get() {
                cells.extend(write_and_read(fleet, object, writes_via, reads_via).await.map(|reply| reply.cell()));
                fleet.sleep(fleet.env.rng.below(40)).await;
            }
            cells.dedup();
            fleet.require(cells.len() == 2, Rule::Endpoints, || format!("{object:?} was served by {cells:?}"));
        };
        let pinned = [SMALL, CHUNKED, STREAMED].into_iter().zip(endpoints(fleet, old).into_iter().cycle());
        let reader = (("routed", 0), ROUTERS[0].into(), endpoints(fleet, old)[0]);
        let clients = pinned.map(|(object, via)| (object, via, via)).chain([reader]).map(&client);
        let operator = async {
            move_to(fleet, to).await;
            fleet.sleep(100).await;
            has_moved.set(true);
        };
        let slow = [SMALL, STREAMED].map(|(_, size)| write_across_move(fleet, size, old, to));
        join3(join_all(clients), join_all(slow), operator).await;
        let Moves { moves, .. } = fleet.show("account moves").await.expect("the control plane is running");
        // The first move waits for the slow upload, which holds back new uploads for most of its three seconds.
        let pause = moves[0].pause_ms;
        fleet.require(to == old || pause > Some(1_000), Rule::Endpoints, || format!("the pause is {pause:?} ms"));
        fleet.sleep(NOTICED_MS).await;
        expect_served(fleet, old, to, route).await;
    }
}

/// Starts a slow write at `cell` before the move. The move waits for a streamed body. A buffered one follows it to `to`.
async fn write_across_move(fleet: &Fleet, size: usize, cell: Cell, to: Cell) {
    let write = new_version(fleet, ("slow", size));
    let mut request = objects::put_request(&write).via(endpoints(fleet, cell)[0]);
    let is_streamed = size >= STREAMED.1;
    request.body_delay = Duration::from_secs(if is_streamed { 3 } else { 5 });
    let reply = objects::store(fleet, write, request).await;
    let is_expected = reply.is_done() && (reply.cell() == Some(to)) != is_streamed;
    fleet.require(is_expected, Rule::Endpoints, || format!("a write that began before the move returns {reply}"));
}

/// An account is forced to its standby while its cell reaches only the clients.
pub async fn fail_over_while_cut_off(fleet: &Fleet) {
    let (old, _) = prepare(fleet).await;
    let standby = 2 - region(old);
    expect_served(fleet, old, old, Route::Direct).await;
    run(fleet, "add-standby", format!("account standby add {} --to c{standby}", fleet.id(ACCOUNT))).await;
    expect_served(fleet, old, old, Route::Relayed).await;
    let cut_off = async {
        force_failover(fleet, standby).await;
        expect_unavailable(fleet, old).await;
        fleet.jump(8 * DAY).await;
        restart(fleet, old).await;
        expect_unavailable(fleet, old).await;
    };
    outage(fleet, &format!("cell c{old}"), fleet.shape.nodes(old), None, cut_off).await;
}

/// A cell returns after a failover to a kept copy. The control plane is down and cannot fence the cell.
pub async fn return_after_failover(fleet: &Fleet) {
    let (kept, old) = prepare(fleet).await;
    move_to(fleet, old).await;
    fleet.sleep(NOTICED_MS).await;
    expect_served(fleet, old, old, Route::Direct).await;
    stop(fleet, fleet.shape.nodes(old), Down::Kill).await;
    force_failover(fleet, kept).await;
    stop(fleet, fleet.shape.control_planes(), Down::Kill).await;
    let cut_off = async {
        start(fleet, fleet.shape.nodes(old)).await;
        expect_unavailable(fleet, old).await;
        stop(fleet, fleet.shape.nodes(old), Down::Kill).await;
    };
    outage(fleet, &format!("cell c{old}"), fleet.shape.nodes(old), None, cut_off).await;
    start(fleet, fleet.shape.nodes(old)).await;
    // From the first moment, every response must come from the new cell.
    for _ in 0..20 {
        for reply in probe(fleet, old).await {
            let is_safe = reply.status == 0 || reply.is_done() && reply.cell() == Some(kept);
            fleet.require(is_safe, Rule::OneWriter, || format!("c{old} has just returned, and answers {reply}"));
        }
    }
    await_quorum(fleet, old).await;
    expect_served(fleet, old, kept, Route::Relayed).await;
    let alone = async {
        restart(fleet, old).await;
        confirm_routes(fleet, old).await;
        expect_unavailable(fleet, old).await;
    };
    outage(fleet, "the routers", ROUTERS.into(), Some(Down::Kill), alone).await;
    start(fleet, fleet.shape.control_planes()).await;
}

/// The control plane stops, then one router after the other. Finally the account's cell restarts.
pub async fn stop_shared_services(fleet: &Fleet) {
    let (home, other) = prepare(fleet).await;
    stop(fleet, fleet.shape.control_planes(), Down::Power).await;
    stop(fleet, vec![ROUTERS[0]], Down::Power).await;
    expect_served(fleet, other, home, Route::Relayed).await;
    stop(fleet, vec![ROUTERS[1]], Down::Kill).await;
    expect_served(fleet, home, home, Route::Direct).await;
    for reply in probe(fleet, other).await {
        fleet.require(reply.status == 503, Rule::Endpoints, || format!("without routers, c{other} answers {reply}"));
    }
    fleet.jump(DAY).await;
    await_quorum(fleet, home).await;
    expect_served(fleet, home, home, Route::Direct).await;
    // A jump skips the rotation of upload epochs. After 25 hours the leader may close them, which fails a streamed write.
    fleet.jump(DAY).await;
    await_quorum(fleet, home).await;
    for via in endpoints(fleet, home) {
        write_and_read(fleet, SMALL, via, via).await;
    }

    // The account could have failed over while the whole cell was down.
    restart(fleet, home).await;
    expect_unavailable(fleet, home).await;
    confirm_routes(fleet, home).await;
    expect_served(fleet, home, home, Route::Direct).await;
    start(fleet, [fleet.shape.control_planes(), ROUTERS.into()].concat()).await;
}

/// The operator confirms the saved routes on one node, which confirms the others.
async fn confirm_routes(fleet: &Fleet, cell: Cell) {
    std::fs::write(data(fleet.shape.nodes(cell)[0]).join("confirm-routes"), "").expect("a writable directory");
    fleet.sleep(NOTICED_MS).await;
}

/// Waits for all endpoints. Returns the account's cell, and the other cell of the same region.
async fn prepare(fleet: &Fleet) -> (Cell, Cell) {
    fleet.eventually(async || reach_all_accounts(fleet).await).await.expect("the endpoints of a new fleet work");
    let home = fleet.home(ACCOUNT).await;
    (home, if home > 2 { home - 2 } else { home + 2 })
}

async fn run(fleet: &Fleet, kind: &'static str, line: String) {
    let told = fleet.command(kind, ACCOUNT, format!("{line} {WAIT}")).await;
    assert!(told.is_done(), "{line}: {}", told.text);
}

async fn move_to(fleet: &Fleet, cell: Cell) {
    run(fleet, "move", format!("account move {} --to c{cell}", fleet.id(ACCOUNT))).await;
}

/// Also overwrites an object, so that the old cell's data is stale.
async fn force_failover(fleet: &Fleet, to: Cell) {
    assert!(standbys::fail_over(fleet, ACCOUNT, &format!("--to c{to} --force")).await, "the failover is refused");
    assert!(fleet.history().setbacks(ACCOUNT).next().is_some(), "the failover was not forced");
    write_and_read(fleet, SMALL, ROUTERS[0].into(), ROUTERS[1].into()).await;
}

async fn stop(fleet: &Fleet, hosts: Vec<HostId>, how: Down) {
    fleet.happen("crash", None, format!("hosts {hosts:?}"));
    fleet.world.with(move |world| hosts.into_iter().for_each(|id| world.stop(id, how))).await;
    // Lets the peers of a killed process see their connections close.
    fleet.sleep(10).await;
}

async fn start(fleet: &Fleet, hosts: Vec<HostId>) {
    fleet.log(format!("# back: hosts {hosts:?}"));
    fleet.world.with(move |world| hosts.into_iter().for_each(|id| world.start(id))).await;
}

async fn restart(fleet: &Fleet, cell: Cell) {
    stop(fleet, fleet.shape.nodes(cell), Down::Power).await;
    start(fleet, fleet.shape.nodes(cell)).await;
    await_quorum(fleet, cell).await;
}

/// Waits until the internal listeners serve the account. Only the endpoint can then be the reason for a refusal.
async fn await_quorum(fleet: &Fleet, cell: Cell) {
    for node in fleet.shape.nodes(cell) {
        let served = fleet.eventually(async || {
            let reply = fleet.send(ACCOUNT, Request::new("GET", "").via(node)).await;
            reply.is_done().then_some(()).ok_or_else(|| reply.to_string())
        });
        served.await.expect("the cell has a quorum and has not been fenced");
    }
}

fn endpoints(fleet: &Fleet, cell: Cell) -> Vec<Entrance> {
    fleet.shape.nodes(cell).into_iter().map(Entrance::Endpoint).collect()
}

fn new_version(fleet: &Fleet, (key, size): (&'static str, usize)) -> Write {
    let write = objects::new_write(fleet, ACCOUNT, objects::versioned(ACCOUNT), key, false);
    Write { size: write.size + size, ..write }
}

/// Writes a version and reads it back. Both requests must succeed without a retry.
async fn write_and_read(
    fleet: &Fleet,
    object: (&'static str, usize),
    writes_via: Entrance,
    reads_via: Entrance,
) -> [Reply; 2] {
    let write = new_version(fleet, object);
    let put = objects::store(fleet, write.clone(), objects::put_request(&write).via(writes_via)).await;
    let get = fleet.send(ACCOUNT, Request::new("GET", write.path()).via(reads_via)).await;
    fleet.require(put.is_done() && get.body == write.body(), Rule::Endpoints, || {
        format!("PUT {} returns {put}; GET then returns {} bytes, {get}", write.name(), get.body.len())
    });
    [put, get]
}

/// Sends a read and a write to every node of a cell at the same time.
async fn probe(fleet: &Fleet, cell: Cell) -> Vec<Reply> {
    let both = endpoints(fleet, cell).into_iter().map(|via| {
        let write = new_version(fleet, SMALL);
        let get = Request::new("GET", write.path()).via(via);
        let put = objects::put_request(&write).via(via);
        join(fleet.send(ACCOUNT, get), objects::store(fleet, write, put))
    });
    join_all(both).await.into_iter().flat_map(<[Reply; 2]>::from).collect()
}

/// Requires that every node of `cell` has its requests served by `home`.
async fn expect_served(fleet: &Fleet, cell: Cell, home: Cell, route: Route) {
    for via in endpoints(fleet, cell) {
        let replies = join_all([SMALL, STREAMED].map(|object| write_and_read(fleet, object, via, via))).await;
        for reply in replies.iter().flatten() {
            fleet.require(reply.cell() == Some(home) && reply.route == Some(route), Rule::Endpoints, || {
                format!("{via:?} answers {reply}; expected c{home} ({route:?})")
            });
        }
    }
}

/// Requires server errors or timeouts from a cell that has lost the account without being fenced.
async fn expect_unavailable(fleet: &Fleet, cell: Cell) {
    await_quorum(fleet, cell).await;
    for reply in probe(fleet, cell).await {
        let is_unavailable = matches!(reply.status, 0 | 500..);
        fleet.require(is_unavailable, Rule::OneWriter, || format!("c{cell} has lost the account, but answers {reply}"));
    }
}
