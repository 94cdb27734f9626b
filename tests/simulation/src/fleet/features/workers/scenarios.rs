//! Scenarios that run without other steps, and can therefore require every command to succeed.

use super::{is_worker, isolate, next_caller};
use crate::{
    fleet::{
        features::{Feature as _, Rule, cells, objects, outages::outage, recovery, replication::Replication, standbys},
        history::{MINUTE, SKEW, Write},
        plan::Step,
        programs::{Cell, REGIONS, WORKERS, region},
        scenario::Fleet,
        tenant::Request,
    },
    host::Down,
    net::{CLIENTS, HostId},
};
use bulkhead_api::StoredBackups;
use bulkhead_control_plane::http::periods::exact;
use bulkhead_model::Timestamp;
use bulkhead_worker::limits::workers::DOWN_AFTER;
use futures::future::join;

pub const ACCOUNT: usize = 0;
/// The leader has reassigned the jobs of a silent worker after this time.
const TAKEOVER_MS: u64 = DOWN_AFTER.as_secs() * 1_000 + 1_500;
/// An idle standby has fetched a new write after this time.
const FOLLOWED_MS: u64 = 3_000;
pub const NO_WORKER: &str = "no transfer worker is running";

/// The control plane stops during a backup, and the account's cell is lost before the control plane returns.
///
/// A single node stops for ten minutes, during which the first tickets expire. Of three nodes, the leader stays up without a quorum for one minute.
pub async fn stop_control_plane(fleet: &Fleet, step: Step) {
    let home = fleet.home(ACCOUNT).await;
    let mut stopped = fleet.shape.control_planes();
    let (leader, standby) = join(next_caller(fleet, ACCOUNT, stopped.clone()), add_standby(fleet)).await;
    Replication.act(fleet, step).await;
    expect_replicated(fleet).await;
    let minutes = if stopped.len() == 1 {
        fast_forward(fleet, 25 * MINUTE).await;
        10
    } else {
        stopped.retain(|node| Some(*node) != leader);
        1
    };
    let worker = begin_backup(fleet, vec![CLIENTS]).await;
    let alone = async {
        fleet.sleep(TAKEOVER_MS).await;
        fleet.world.order(move |world| world.reconnect(&[(worker, CLIENTS)]));
        for _ in 0..minutes {
            fast_forward(fleet, MINUTE).await;
            expect_replicated(fleet).await;
        }
        fleet.sleep(FOLLOWED_MS).await;
        cells::lose(fleet, home);
    };
    outage(fleet, "the control plane", stopped, Some(Down::Kill), alone).await;
    fleet.require(stored_backups(fleet).await == 1, Rule::Settles, || "the backup has not completed".into());
    force_failover(fleet, standby).await;
    expect_all_writes(fleet).await;
}

/// A worker keeps running a standby's job while the standby is rebuilt, takes over, or is forced to take over.
pub async fn outdated_jobs(fleet: &Fleet) {
    let id = fleet.id(ACCOUNT);
    let home = fleet.home(ACCOUNT).await;
    let standby = add_standby(fleet).await;
    let switch = async || run(fleet, "failover", format!("account failover {id} --yes")).await;
    beside_outdated_job(fleet, async |worker| {
        remove_standby(fleet, standby).await;
        write(fleet).await;
        add_standby(fleet).await;
        write(fleet).await;
        fleet.sleep(FOLLOWED_MS).await;
        assert!(next_caller(fleet, ACCOUNT, vec![worker]).await.is_none(), "the old job works on the new standby");
    })
    .await;
    beside_outdated_job(fleet, async |_| switch().await).await;
    beside_outdated_job(fleet, async |_| {
        let hosts = fleet.shape.nodes(standby);
        outage(fleet, &format!("cell c{standby}"), hosts, None, force_failover(fleet, home)).await;
    })
    .await;
    switch().await;
    expect_all_writes(fleet).await;
}

async fn beside_outdated_job(fleet: &Fleet, change: impl AsyncFnOnce(HostId)) {
    let worker = next_caller(fleet, ACCOUNT, WORKERS.concat()).await.expect("the standby follows");
    isolate(fleet, worker, async {
        fleet.sleep(TAKEOVER_MS).await;
        assert!(next_caller(fleet, ACCOUNT, vec![worker]).await.is_some(), "the isolated worker has stopped its job");
        change(worker).await;
        for _ in 0..2 {
            write(fleet).await;
            fleet.sleep(FOLLOWED_MS).await;
        }
        let follows = fleet.eventually(async || standbys::Standbys.settle(fleet, false).await).await;
        fleet.require(follows.is_ok(), Rule::Settles, || format!("beside an outdated job: {follows:?}"));
        expect_all_writes(fleet).await;
    })
    .await;
    fleet.settle().await;
}

/// An isolated worker copies a rewind to a standby. The directory then goes back to before that standby was added, and the account's cell is lost.
pub async fn rewind_and_recovery(fleet: &Fleet) {
    let id = fleet.id(ACCOUNT);
    let home = fleet.home(ACCOUNT).await;
    let recover = recovery::prepare(fleet).await;
    let good = write(fleet).await;
    let standby = add_standby(fleet).await;
    fleet.sleep(2 * SKEW).await;
    let rewind = format!("account rewind {id} --at {} --yes", exact(Timestamp(fleet.now())));
    fleet.sleep(2 * SKEW).await;
    let worker = next_caller(fleet, ACCOUNT, WORKERS.concat()).await.expect("the standby follows");
    let is_running = async || next_caller(fleet, ACCOUNT, vec![worker]).await.is_some();
    isolate(fleet, worker, async {
        write(fleet).await;
        run(fleet, "rewind", rewind.clone()).await;
        fleet.sleep(FOLLOWED_MS).await;
        assert!(is_running().await, "the isolated worker has stopped its job");
        recover().await;
        fleet.sleep(TAKEOVER_MS).await;
        // The old job finds out that it was replaced at the latest when it has a page to import.
        write(fleet).await;
        run(fleet, "rewind", rewind).await;
        fleet.sleep(FOLLOWED_MS).await;
        assert!(!is_running().await, "the recovered control plane has not ended the old job");
        cells::lose(fleet, home);
        force_failover(fleet, standby).await;
    })
    .await;
    let reply = fleet.insist(ACCOUNT, Request::new("GET", good.path())).await;
    fleet.require(reply.body == good.body(), Rule::Truthful, || format!("the standby lacks the rewind: {reply}"));
    expect_all_writes(fleet).await;
}

/// All workers in an account's only region are down. Its transfers wait, although other workers are idle.
pub async fn residency(fleet: &Fleet) {
    let id = fleet.id(ACCOUNT);
    let home = fleet.home(ACCOUNT).await;
    let allowed = WORKERS[region(home)];
    let to = neighbour(home);
    assert!(
        fleet.command("regions", ACCOUNT, format!("account regions {id} {}", REGIONS[region(home)])).await.is_done()
    );
    outage(fleet, "the workers of a region", allowed.into(), Some(Down::Kill), async {
        fleet.sleep(TAKEOVER_MS).await;
        let backup = fleet.command("backup", ACCOUNT, format!("backup start {id} --wait 4")).await;
        fleet.command("move", ACCOUNT, format!("account move {id} --to c{to} --wait 7")).await;
        for text in [backup.text, fleet.execute("account moves").await.text] {
            fleet.require(text.contains(NO_WORKER), Rule::Resident, || format!("the reason is missing from: {text}"));
        }
        fleet.expect_warning("worker-down", || true).await;
        write(fleet).await;
    })
    .await;
    fleet.settle().await;
    fleet.require(fleet.home(ACCOUNT).await == to, Rule::Settles, || "the move has not continued".into());
    run(fleet, "backup", format!("backup start {id}")).await;
    run(fleet, "restore-objects", format!("backup restore {id} --bucket {} --yes", objects::plain(ACCOUNT))).await;
    let carriers = fleet.traffic.carriers(id);
    let is_resident = !carriers.is_empty() && carriers.iter().all(|host| allowed.contains(host));
    fleet.require(is_resident, Rule::Resident, || format!("hosts {carriers:?} have carried data of {id}"));
}

/// A control plane in an allowed region transfers data only while no worker runs.
pub async fn built_in(fleet: &Fleet) {
    let id = fleet.id(ACCOUNT);
    add_standby(fleet).await;
    assert!(fleet.traffic.carriers(id).iter().all(is_worker), "the control plane has not used the workers");
    outage(fleet, "all workers", WORKERS.concat(), Some(Down::Kill), async {
        write(fleet).await;
        run(fleet, "backup", format!("backup start {id}")).await;
        run(fleet, "failover", format!("account failover {id} --yes")).await;
        fleet.sleep(FOLLOWED_MS).await;
    })
    .await;
    fleet.settle().await;
    assert!(next_caller(fleet, ACCOUNT, WORKERS.concat()).await.is_some(), "the job has not returned to a worker");
}

/// Lets time pass in jumps that are too short to disconnect a worker.
async fn fast_forward(fleet: &Fleet, ms: u64) {
    let until = fleet.now() + ms;
    while fleet.now() < until {
        fleet.world.with(|world| world.jump(1_500)).await;
        fleet.sleep(50).await;
    }
}

/// The other cell of the same region.
pub fn neighbour(cell: Cell) -> Cell {
    if cell > 2 { cell - 2 } else { cell + 2 }
}

pub async fn run(fleet: &Fleet, kind: &'static str, line: String) {
    let told = fleet.command(kind, ACCOUNT, format!("{line} --wait 60")).await;
    assert!(told.is_done(), "{line}: {}", told.text);
}

pub async fn add_standby(fleet: &Fleet) -> Cell {
    let cell = 2 - region(fleet.home(ACCOUNT).await);
    run(fleet, "add-standby", format!("account standby add {} --to c{cell}", fleet.id(ACCOUNT))).await;
    cell
}

/// Also waits until the copy is deleted.
pub async fn remove_standby(fleet: &Fleet, cell: Cell) {
    let line = format!("account standby remove {} c{cell} --yes", fleet.id(ACCOUNT));
    assert!(fleet.command("remove-standby", ACCOUNT, line).await.is_done());
    fleet.sleep(FOLLOWED_MS).await;
}

/// Starts a backup, and cuts its worker off from `hosts` when it asks for the first page.
pub async fn begin_backup(fleet: &Fleet, hosts: Vec<HostId>) -> HostId {
    let id = fleet.id(ACCOUNT);
    let begun = fleet.traffic.trap(id, |sent| sent.name == "BackSealed");
    let (_, worker) = join(fleet.command("begin-backup", ACCOUNT, format!("backup start {id} --wait 0")), async {
        let worker = begun.await.expect("the trap stays until it matches");
        fleet.world.order(move |world| world.cut(hosts.into_iter().map(|host| (worker, host)).collect()));
        worker
    })
    .await;
    assert_eq!(stored_backups(fleet).await, 0, "the worker was cut off too late");
    worker
}

pub async fn force_failover(fleet: &Fleet, to: Cell) {
    let options = format!("--to c{to} --force");
    let attempt = async || standbys::fail_over(fleet, ACCOUNT, &options).await.then_some(()).ok_or_else(String::new);
    fleet.eventually(attempt).await.expect("the standby can take over");
}

async fn stored_backups(fleet: &Fleet) -> usize {
    let all: Vec<StoredBackups> = fleet.read("backup list --stored").await;
    all.iter().map(|stored| stored.points.len()).sum()
}

/// Writes a version that is stored as a chunk.
pub async fn write(fleet: &Fleet) -> Write {
    let write = objects::new_write(fleet, ACCOUNT, objects::versioned(ACCOUNT), "second", true);
    let reply = objects::store(fleet, write.clone(), objects::put_request(&write)).await;
    assert!(reply.is_done(), "PUT {} returns {reply}", write.name());
    write
}

/// Writes a version and waits for its replica.
pub async fn expect_replicated(fleet: &Fleet) {
    expect_replica(fleet, write(fleet).await).await;
}

/// Waits until a write is the current version in the destination.
pub async fn expect_replica(fleet: &Fleet, write: Write) {
    let replica = Write { bucket: "replicas-1".into(), ..write };
    let arrived = fleet.eventually(async || {
        let reply = fleet.send(1, Request::new("GET", replica.path())).await;
        (reply.body == replica.body()).then_some(()).ok_or_else(|| reply.to_string())
    });
    fleet.require(arrived.await.is_ok(), Rule::Settles, || format!("{} has not arrived", replica.name()));
}

/// Stricter than the audit, which allows a forced failover or a restore to lose recent writes.
pub async fn expect_all_writes(fleet: &Fleet) {
    let writes = fleet.history().acknowledged(ACCOUNT);
    for write in writes {
        let reply = fleet.insist(ACCOUNT, Request::of_version("GET", &write, None)).await;
        fleet.require(reply.body == write.body(), Rule::Readable, || format!("GET {} returns {reply}", write.name()));
    }
}
