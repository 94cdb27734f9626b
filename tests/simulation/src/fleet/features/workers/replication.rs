//! Fleet simulation scenarios for bucket replication on transfer workers that cannot reach the control plane or the
//! source cell.

use super::{
    run_with_partition,
    scenarios::{ACCOUNT, NO_WORKER_MESSAGE, expect_replica, run_and_wait, write_and_expect_replica, write_version},
};
use crate::{
    fleet::{
        features::{Feature as _, replication::Replication, standbys},
        history::MINUTE_MS,
        programs::{CellNumber, REGIONS, WORKER_HOSTS, admin_address, region_index},
        run::Fleet,
        steps::Step,
        tenant::Request,
    },
    host::token,
};
use bulkhead_service::client::Client;
use bulkhead_transfer::CellClient;

const DESTINATION_ACCOUNT: usize = 1;
/// The time within which a replication job polls its queues at least once.
const QUEUE_POLL_INTERVAL_MAX_MS: u64 = 3_000;

/// Checks that `health` reports a destination that the control plane can reach, but the workers cannot.
async fn check_unreachable_destination(fleet: &Fleet, destination_cell: CellNumber) {
    write_and_expect_replica(fleet).await;
    let hosts = (WORKER_HOSTS.concat(), fleet.layout.initial_node_hosts(destination_cell));
    let delayed_write = run_with_partition(fleet, hosts, async {
        let write = write_version(fleet).await;
        expect_replication_stall(fleet, Some(&format!("cell c{destination_cell}"))).await;
        write
    })
    .await;

    expect_replica(fleet, delayed_write).await;
    expect_replication_stall(fleet, None).await;
}

/// Fails the destination account over while the workers can reach its old cell but not the control plane. Writes must
/// not be reported as replicated to that old cell.
pub async fn run_outdated_job(fleet: &Fleet, step: Step) {
    let old_cell = fleet.current_cell(DESTINATION_ACCOUNT).await;
    let standby_cell = 2 - region_index(old_cell);

    // `check_job_access_revocations` needs both accounts to be in the same region after the failover.
    if region_index(fleet.current_cell(ACCOUNT).await) != region_index(standby_cell) {
        let id = fleet.account_id(ACCOUNT);
        run_and_wait(fleet, "move", format!("account move {id} --to c{standby_cell}")).await;
        run_and_wait(fleet, "release", format!("account moves release {id} --yes")).await;
    }

    let source_cell = fleet.current_cell(ACCOUNT).await;
    Replication.perform_action(fleet, step).await;
    check_unreachable_destination(fleet, old_cell).await;

    let command_line =
        format!("account standby add {} --to c{standby_cell} --wait 60", fleet.account_id(DESTINATION_ACCOUNT));
    assert!(fleet.run_cli_and_record("add-standby", DESTINATION_ACCOUNT, command_line).await.is_success());
    write_and_expect_replica(fleet).await;
    let isolated_hosts = [WORKER_HOSTS.concat(), fleet.layout.initial_node_hosts(old_cell)].concat();
    let late_write = run_with_partition(fleet, (isolated_hosts, fleet.layout.control_plane_hosts()), async {
        expect_replication_stall(fleet, Some(NO_WORKER_MESSAGE)).await;
        write_and_expect_replica(fleet).await;
        let try_failover = async || {
            standbys::fail_over(fleet, DESTINATION_ACCOUNT, "--force").await.then_some(()).ok_or_else(String::new)
        };
        fleet.eventually(try_failover).await.expect("the standby can take over");

        let late_write = write_version(fleet).await;
        fleet.sleep_ms(QUEUE_POLL_INTERVAL_MAX_MS).await;
        let reply = fleet.send_with_retries(ACCOUNT, Request::for_version("HEAD", &late_write, None)).await;
        assert_eq!(reply.header("x-amz-replication-status"), Some("PENDING"));
        late_write
    })
    .await;

    expect_replica(fleet, late_write).await;
    expect_replication_stall(fleet, None).await;
    let reason = format!("cell c{source_cell}");
    run_with_partition(
        fleet,
        (WORKER_HOSTS.concat(), fleet.layout.initial_node_hosts(source_cell)),
        expect_replication_stall(fleet, Some(&reason)),
    )
    .await;
    expect_replication_stall(fleet, None).await;
    check_job_access_revocations(fleet).await;
}

/// Checks two events, other than a failover, that revoke a replication job's tickets. The first is a `BeginReplication`
/// call from a former control-plane leader, after which replication must resume. The second is a change of the
/// account's allowed regions, which must revoke the tickets even if the job's destinations stay allowed.
async fn check_job_access_revocations(fleet: &Fleet) {
    let id = fleet.account_id(ACCOUNT);
    let current_cell = fleet.current_cell(ACCOUNT).await;
    let nodes: Vec<_> = fleet.layout.initial_node_hosts(current_cell).into_iter().map(admin_address).collect();
    let cell_client = CellClient::new(
        format!("c{current_cell}").parse().expect("a valid name"),
        id,
        Client::new(Some(&token()), None),
        &nodes,
    );

    cell_client.begin_replication().await.expect("the cell is up");
    write_and_expect_replica(fleet).await;
    assert_eq!(region_index(current_cell), region_index(fleet.current_cell(DESTINATION_ACCOUNT).await));

    let mut begin_replication_signal = fleet.transfer_observer.watch_calls(id, |call| call.name == "BeginReplication");
    let command_line = format!("account regions {id} {}", REGIONS[region_index(current_cell)]);
    assert!(fleet.run_cli_and_record("regions", ACCOUNT, command_line).await.is_success());
    write_and_expect_replica(fleet).await;
    assert!(begin_replication_signal.try_recv().is_ok(), "the tickets of workers in other regions were not revoked");
}

/// Waits until `health` reports stalled replication with this reason or, if `reason` is `None`, no stalled replication.
async fn expect_replication_stall(fleet: &Fleet, reason: Option<&str>) {
    let expected = format!("bucket replication is stalled: {}", reason.unwrap_or_default());
    let check = async || {
        let command_result = fleet.run_cli("health").await;
        (command_result.json::<serde_json::Value>().is_ok()
            && command_result.text.contains(&expected) == reason.is_some())
        .then_some(())
        .ok_or(command_result.text)
    };

    assert_eq!(fleet.retry_for(MINUTE_MS, check).await, Ok(()), "expected the reason {reason:?}");
}
