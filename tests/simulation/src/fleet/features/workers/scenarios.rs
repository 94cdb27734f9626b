//! Fleet simulation scenarios for transfer workers. No random actions or faults run at the same time, so the scenarios
//! can require every command to succeed.

use super::{is_worker, isolate_from_control_plane, wait_for_transfer_call_from};
use crate::{
    fleet::{
        features::{
            Feature as _, Invariant, cells, objects, outages::run_with_outage, recovery, replication::Replication,
            standbys,
        },
        history::{CLOCK_SKEW_MS, MINUTE_MS, ObjectWrite},
        programs::{CellNumber, REGIONS, WORKER_HOSTS, region_index},
        run::Fleet,
        steps::Step,
        tenant::Request,
    },
    host::CrashKind,
    net::{CLIENT_HOST, HostId},
};
use bulkhead_api::{StoredBackups, periods::format_with_millis};
use bulkhead_model::Timestamp;
use bulkhead_worker::limits::workers::WORKER_DOWN_TIMEOUT;
use futures::future::join;

pub const ACCOUNT: usize = 0;
/// The time within which the control-plane leader reassigns the jobs of an unreachable worker.
const JOB_REASSIGNMENT_TIMEOUT_MS: u64 = WORKER_DOWN_TIMEOUT.as_secs() * 1_000 + 1_500;
/// The time within which an idle standby fetches a new write.
const STANDBY_SYNC_TIMEOUT_MS: u64 = 3_000;
pub const NO_WORKER_MESSAGE: &str = "no transfer worker is running";

/// Stops the control plane during a backup, and destroys the account's cell before the control plane returns.
///
/// A single-node control plane stops for ten minutes, during which the workers' first tickets (temporary permissions to
/// call a cell) expire. In a control plane of three nodes, the leader stays up without a quorum for one minute.
pub async fn stop_control_plane(fleet: &Fleet, step: Step) {
    let current_cell = fleet.current_cell(ACCOUNT).await;
    let mut stopped_nodes = fleet.layout.control_plane_hosts();
    let (leader, standby_cell) =
        join(wait_for_transfer_call_from(fleet, ACCOUNT, stopped_nodes.clone()), add_standby(fleet)).await;
    Replication.perform_action(fleet, step).await;
    write_and_expect_replica(fleet).await;

    let outage_minutes = if stopped_nodes.len() == 1 {
        fast_forward(fleet, 25 * MINUTE_MS).await;
        10
    } else {
        stopped_nodes.retain(|node| Some(*node) != leader);
        1
    };

    let worker = start_backup_and_cut_off_worker(fleet, vec![CLIENT_HOST]).await;
    let without_control_plane = async {
        fleet.sleep_ms(JOB_REASSIGNMENT_TIMEOUT_MS).await;
        fleet.world.submit(move |world| world.restore_links(&[(worker, CLIENT_HOST)]));
        for _ in 0..outage_minutes {
            fast_forward(fleet, MINUTE_MS).await;
            write_and_expect_replica(fleet).await;
        }
        fleet.sleep_ms(STANDBY_SYNC_TIMEOUT_MS).await;
        cells::destroy_cell_if_allowed(fleet, current_cell);
    };

    run_with_outage(fleet, "the control plane", stopped_nodes, Some(CrashKind::Kill), without_control_plane).await;
    fleet.require(count_stored_backups(fleet).await == 1, Invariant::OperationsFinish, || {
        "the backup has not completed".into()
    });
    force_failover(fleet, standby_cell).await;
    expect_all_writes_readable(fleet).await;
}

/// Cuts a worker off from the control plane, so that it keeps running an outdated job that updates a standby. This is
/// done three times: while the standby is removed and added again, during a planned failover, and during a forced
/// failover.
pub async fn run_outdated_jobs(fleet: &Fleet) {
    let id = fleet.account_id(ACCOUNT);
    let current_cell = fleet.current_cell(ACCOUNT).await;
    let standby_cell = add_standby(fleet).await;
    let fail_over = async || run_and_wait(fleet, "failover", format!("account failover {id} --yes")).await;
    with_outdated_job(fleet, async |worker| {
        remove_standby(fleet, standby_cell).await;
        write_version(fleet).await;
        add_standby(fleet).await;
        write_version(fleet).await;
        fleet.sleep_ms(STANDBY_SYNC_TIMEOUT_MS).await;
        assert!(
            wait_for_transfer_call_from(fleet, ACCOUNT, vec![worker]).await.is_none(),
            "the outdated job made a call for the new standby"
        );
    })
    .await;

    with_outdated_job(fleet, async |_| fail_over().await).await;
    with_outdated_job(fleet, async |_| {
        let hosts = fleet.layout.initial_node_hosts(standby_cell);
        run_with_outage(fleet, &format!("cell c{standby_cell}"), hosts, None, force_failover(fleet, current_cell))
            .await;
    })
    .await;

    fail_over().await;
    expect_all_writes_readable(fleet).await;
}

async fn with_outdated_job(fleet: &Fleet, while_isolated: impl AsyncFnOnce(HostId)) {
    let worker = wait_for_transfer_call_from(fleet, ACCOUNT, WORKER_HOSTS.concat())
        .await
        .expect("a worker is updating the standby");
    isolate_from_control_plane(fleet, worker, async {
        fleet.sleep_ms(JOB_REASSIGNMENT_TIMEOUT_MS).await;
        assert!(
            wait_for_transfer_call_from(fleet, ACCOUNT, vec![worker]).await.is_some(),
            "the isolated worker has stopped its job"
        );
        while_isolated(worker).await;
        for _ in 0..2 {
            write_version(fleet).await;
            fleet.sleep_ms(STANDBY_SYNC_TIMEOUT_MS).await;
        }

        let result = fleet.eventually(async || standbys::Standbys.follow_runbook(fleet, false).await).await;
        fleet.require(result.is_ok(), Invariant::OperationsFinish, || format!("beside an outdated job: {result:?}"));
        expect_all_writes_readable(fleet).await;
    })
    .await;

    fleet.finish_operations().await;
}

/// A worker that is cut off from the control plane copies the changes of a rewind to a standby. The directory is then
/// recovered from a snapshot that predates that standby, and the account's cell is lost.
pub async fn run_rewind_and_recovery(fleet: &Fleet) {
    let id = fleet.account_id(ACCOUNT);
    let current_cell = fleet.current_cell(ACCOUNT).await;
    let recover = recovery::prepare_recovery(fleet).await;
    let surviving_write = write_version(fleet).await;
    let standby_cell = add_standby(fleet).await;
    fleet.sleep_ms(2 * CLOCK_SKEW_MS).await;

    let rewind_command = format!("account rewind {id} --at {} --yes", format_with_millis(Timestamp(fleet.now_ms())));
    fleet.sleep_ms(2 * CLOCK_SKEW_MS).await;
    let worker = wait_for_transfer_call_from(fleet, ACCOUNT, WORKER_HOSTS.concat())
        .await
        .expect("a worker is updating the standby");
    let is_running = async || wait_for_transfer_call_from(fleet, ACCOUNT, vec![worker]).await.is_some();
    isolate_from_control_plane(fleet, worker, async {
        write_version(fleet).await;
        run_and_wait(fleet, "rewind", rewind_command.clone()).await;
        fleet.sleep_ms(STANDBY_SYNC_TIMEOUT_MS).await;
        assert!(is_running().await, "the isolated worker has stopped its job");
        recover().await;
        fleet.sleep_ms(JOB_REASSIGNMENT_TIMEOUT_MS).await;

        // Write an object, because the old job may not detect that it was replaced until it has data to import.
        write_version(fleet).await;
        run_and_wait(fleet, "rewind", rewind_command).await;
        fleet.sleep_ms(STANDBY_SYNC_TIMEOUT_MS).await;
        assert!(!is_running().await, "the recovered control plane has not ended the old job");
        cells::destroy_cell_if_allowed(fleet, current_cell);
        force_failover(fleet, standby_cell).await;
    })
    .await;

    let reply = fleet.send_with_retries(ACCOUNT, Request::new("GET", surviving_write.path())).await;
    fleet.require(reply.body == surviving_write.body(), Invariant::CommandsReportAccurately, || {
        format!("the standby lacks the rewind: {reply}")
    });
    expect_all_writes_readable(fleet).await;
}

/// Stops all workers in an account's only allowed region. The account's transfers must wait, although workers in other
/// regions are idle.
pub async fn check_data_residency(fleet: &Fleet) {
    let id = fleet.account_id(ACCOUNT);
    let current_cell = fleet.current_cell(ACCOUNT).await;
    let allowed_workers = WORKER_HOSTS[region_index(current_cell)];
    let to = other_cell_in_region(current_cell);
    assert!(
        fleet
            .run_cli_and_record(
                "regions",
                ACCOUNT,
                format!("account regions {id} {}", REGIONS[region_index(current_cell)])
            )
            .await
            .is_success()
    );

    run_with_outage(fleet, "the workers of a region", allowed_workers.into(), Some(CrashKind::Kill), async {
        fleet.sleep_ms(JOB_REASSIGNMENT_TIMEOUT_MS).await;
        let backup_result = fleet.run_cli_and_record("backup", ACCOUNT, format!("backup start {id} --wait 4")).await;
        fleet.run_cli_and_record("move", ACCOUNT, format!("account move {id} --to c{to} --wait 7")).await;
        for text in [backup_result.text, fleet.run_cli("account moves").await.text] {
            fleet.require(text.contains(NO_WORKER_MESSAGE), Invariant::DataResidency, || {
                format!("the reason is missing from: {text}")
            });
        }
        fleet.expect_health_warning("worker-down", || true).await;
        write_version(fleet).await;
    })
    .await;

    fleet.finish_operations().await;
    fleet.require(fleet.current_cell(ACCOUNT).await == to, Invariant::OperationsFinish, || {
        "the move has not continued".into()
    });
    run_and_wait(fleet, "backup", format!("backup start {id}")).await;
    run_and_wait(
        fleet,
        "restore-objects",
        format!("backup restore {id} --bucket {} --yes", objects::unversioned_bucket(ACCOUNT)),
    )
    .await;

    let data_hosts = fleet.transfer_observer.hosts_that_carried_data(id);
    let stayed_in_allowed_region =
        !data_hosts.is_empty() && data_hosts.iter().all(|host| allowed_workers.contains(host));
    fleet.require(stayed_in_allowed_region, Invariant::DataResidency, || {
        format!("hosts {data_hosts:?} have carried data of {id}")
    });
}

/// Checks that the control plane's built-in worker transfers data only while no separate worker is running.
pub async fn check_built_in_worker(fleet: &Fleet) {
    let id = fleet.account_id(ACCOUNT);
    add_standby(fleet).await;
    assert!(
        fleet.transfer_observer.hosts_that_carried_data(id).iter().all(is_worker),
        "the control plane has not used the workers"
    );
    run_with_outage(fleet, "all workers", WORKER_HOSTS.concat(), Some(CrashKind::Kill), async {
        write_version(fleet).await;
        run_and_wait(fleet, "backup", format!("backup start {id}")).await;
        run_and_wait(fleet, "failover", format!("account failover {id} --yes")).await;
        fleet.sleep_ms(STANDBY_SYNC_TIMEOUT_MS).await;
    })
    .await;

    fleet.finish_operations().await;
    assert!(
        wait_for_transfer_call_from(fleet, ACCOUNT, WORKER_HOSTS.concat()).await.is_some(),
        "the job has not returned to a worker"
    );
}

/// Advances the clocks in jumps that are too short for the control plane to consider a worker down.
async fn fast_forward(fleet: &Fleet, duration_ms: u64) {
    let deadline_ms = fleet.now_ms() + duration_ms;
    while fleet.now_ms() < deadline_ms {
        fleet.world.submit_and_wait(|world| world.jump_clocks(1_500)).await;
        fleet.sleep_ms(50).await;
    }
}

/// The other cell of the same region.
pub fn other_cell_in_region(cell: CellNumber) -> CellNumber {
    if cell > 2 { cell - 2 } else { cell + 2 }
}

pub async fn run_and_wait(fleet: &Fleet, kind: &'static str, command_line: String) {
    let command_result = fleet.run_cli_and_record(kind, ACCOUNT, format!("{command_line} --wait 60")).await;
    assert!(command_result.is_success(), "{command_line}: {}", command_result.text);
}

pub async fn add_standby(fleet: &Fleet) -> CellNumber {
    let cell = 2 - region_index(fleet.current_cell(ACCOUNT).await);
    run_and_wait(fleet, "add-standby", format!("account standby add {} --to c{cell}", fleet.account_id(ACCOUNT))).await;
    cell
}

/// Removes a standby, and waits until its copy is deleted.
pub async fn remove_standby(fleet: &Fleet, cell: CellNumber) {
    let command_line = format!("account standby remove {} c{cell} --yes", fleet.account_id(ACCOUNT));
    assert!(fleet.run_cli_and_record("remove-standby", ACCOUNT, command_line).await.is_success());
    fleet.sleep_ms(STANDBY_SYNC_TIMEOUT_MS).await;
}

/// Starts a backup, and cuts its worker off from `hosts` when the worker asks the cell for the first page of the
/// account's data. Returns the worker.
pub async fn start_backup_and_cut_off_worker(fleet: &Fleet, hosts: Vec<HostId>) -> HostId {
    let id = fleet.account_id(ACCOUNT);
    let first_page_signal = fleet.transfer_observer.watch_calls(id, |call| call.name == "ExportBackup");
    let (_, worker) =
        join(fleet.run_cli_and_record("begin-backup", ACCOUNT, format!("backup start {id} --wait 0")), async {
            let worker = first_page_signal.await.expect("the watcher stays registered until a call matches");
            fleet.world.submit(move |world| world.cut_links(hosts.into_iter().map(|host| (worker, host)).collect()));
            worker
        })
        .await;

    assert_eq!(count_stored_backups(fleet).await, 0, "the worker was cut off too late");
    worker
}

pub async fn force_failover(fleet: &Fleet, to: CellNumber) {
    let options = format!("--to c{to} --force");
    let attempt = async || standbys::fail_over(fleet, ACCOUNT, &options).await.then_some(()).ok_or_else(String::new);
    fleet.eventually(attempt).await.expect("the standby can take over");
}

async fn count_stored_backups(fleet: &Fleet) -> usize {
    let backups: Vec<StoredBackups> = fleet.query_cli_with_retries("backup list --stored").await;
    backups.iter().map(|account_backups| account_backups.points.len()).sum()
}

/// Writes a version that is stored as a chunk.
pub async fn write_version(fleet: &Fleet) -> ObjectWrite {
    let write = objects::new_write(fleet, ACCOUNT, objects::versioned_bucket(ACCOUNT), "second", true);
    let reply = objects::send_and_record_write(fleet, write.clone(), objects::put_request(&write)).await;
    assert!(reply.is_success(), "PUT {} returns {reply}", write.label());
    write
}

/// Writes a version and waits for its replica.
pub async fn write_and_expect_replica(fleet: &Fleet) {
    expect_replica(fleet, write_version(fleet).await).await;
}

/// Waits until a write is the current version in the destination bucket of the replication.
pub async fn expect_replica(fleet: &Fleet, write: ObjectWrite) {
    let replica = ObjectWrite { bucket: "replicas-1".into(), ..write };
    let replica_check = fleet.eventually(async || {
        let reply = fleet.send(1, Request::new("GET", replica.path())).await;
        (reply.body == replica.body()).then_some(()).ok_or_else(|| reply.to_string())
    });
    fleet.require(replica_check.await.is_ok(), Invariant::OperationsFinish, || {
        format!("{} has not arrived", replica.label())
    });
}

/// Checks that every acknowledged write is readable. This is stricter than the `object_audit` module, which allows a
/// forced failover or a restore to lose recent writes.
pub async fn expect_all_writes_readable(fleet: &Fleet) {
    let writes = fleet.history().acknowledged_writes(ACCOUNT);
    for write in writes {
        let reply = fleet.send_with_retries(ACCOUNT, Request::for_version("GET", &write, None)).await;
        fleet.require(reply.body == write.body(), Invariant::WritesReadable, || {
            format!("GET {} returns {reply}", write.label())
        });
    }
}
