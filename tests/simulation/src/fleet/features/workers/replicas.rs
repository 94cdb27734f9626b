//! Bucket replication on workers that cannot reach the control plane or the source cell.

use super::{
    scenarios::{ACCOUNT, NO_WORKER, expect_replica, expect_replicated, write},
    separate,
};
use crate::{
    fleet::{
        features::{Feature as _, replication::Replication, standbys},
        history::MINUTE,
        plan::Step,
        programs::{REGIONS, WORKERS, admin, region},
        scenario::Fleet,
        tenant::Request,
    },
    host::token,
};
use bulkhead_moves::Link;
use bulkhead_service::client::Client;

const DESTINATION: usize = 1;
/// A job has polled its queues at least once after this time.
const POLLED_MS: u64 = 3_000;

/// The destination fails over while all workers, but not the control plane, reach its old cell.
pub async fn outdated_job(fleet: &Fleet, step: Step) {
    let source = fleet.home(ACCOUNT).await;
    let old = fleet.home(DESTINATION).await;
    assert_ne!(source, old);
    Replication.act(fleet, step).await;
    let line = format!("account standby add {} --to c{} --wait 60", fleet.id(DESTINATION), 2 - region(old));
    assert!(fleet.command("add-standby", DESTINATION, line).await.is_done());
    expect_replicated(fleet).await;
    let unreachable = [WORKERS.concat(), fleet.shape.nodes(old)].concat();
    let late = separate(fleet, (unreachable, fleet.shape.control_planes()), async {
        expect_stall(fleet, Some(NO_WORKER)).await;
        expect_replicated(fleet).await;
        let force =
            async || standbys::fail_over(fleet, DESTINATION, "--force").await.then_some(()).ok_or_else(String::new);
        fleet.eventually(force).await.expect("the standby can take over");
        let late = write(fleet).await;
        fleet.sleep(POLLED_MS).await;
        let reply = fleet.insist(ACCOUNT, Request::of_version("HEAD", &late, None)).await;
        assert_eq!(reply.header("x-amz-replication-status"), Some("PENDING"));
        late
    })
    .await;
    expect_replica(fleet, late).await;
    expect_stall(fleet, None).await;
    let reason = format!("cell c{source}");
    separate(fleet, (WORKERS.concat(), fleet.shape.nodes(source)), expect_stall(fleet, Some(&reason))).await;
    expect_stall(fleet, None).await;
    other_revocations(fleet).await;
}

/// A job recovers from a deposed leader's call, and a change of regions revokes it even if its destinations stay allowed.
async fn other_revocations(fleet: &Fleet) {
    let id = fleet.id(ACCOUNT);
    let home = fleet.home(ACCOUNT).await;
    let nodes: Vec<_> = fleet.shape.nodes(home).into_iter().map(admin).collect();
    let link = Link::new(format!("c{home}").parse().expect("a label"), id, Client::new(Some(&token()), None), &nodes);
    link.begin_replication().await.expect("the cell is up").expect("the cell knows the call");
    expect_replicated(fleet).await;
    assert_eq!(region(home), region(fleet.home(DESTINATION).await));
    let mut revoked = fleet.traffic.trap(id, |sent| sent.name == "BeginReplication");
    let line = format!("account regions {id} {}", REGIONS[region(home)]);
    assert!(fleet.command("regions", ACCOUNT, line).await.is_done());
    expect_replicated(fleet).await;
    assert!(revoked.try_recv().is_ok(), "workers in other regions keep their tickets");
}

/// Waits until `health` reports stalled replication with this reason, or none at all.
async fn expect_stall(fleet: &Fleet, reason: Option<&str>) {
    let expected = format!("bucket replication is stalled: {}", reason.unwrap_or_default());
    let check = async || {
        let told = fleet.execute("health").await;
        (told.json::<serde_json::Value>().is_ok() && told.text.contains(&expected) == reason.is_some())
            .then_some(())
            .ok_or(told.text)
    };
    assert_eq!(fleet.within(MINUTE, check).await, Ok(()), "expected the reason {reason:?}");
}
