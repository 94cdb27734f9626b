//! A worker finishes a backup of a cell that has lost the account.

use super::{
    scenarios::{ACCOUNT, add_standby, begin_backup, force_failover, run, write},
    separate,
};
use crate::{
    fleet::{
        features::outages::outage,
        history::{MINUTE, SKEW},
        scenario::Fleet,
    },
    host::Down,
};
use bulkhead_api::StoredBackups;
use bulkhead_moves::limits::CALL_TIMEOUT;

/// The old cell restarts after a forced failover, and only the isolated worker reaches it.
pub async fn outdated_job(fleet: &Fleet) {
    let home = fleet.home(ACCOUNT).await;
    let standby = add_standby(fleet).await;
    write(fleet).await;
    let nodes = fleet.shape.nodes(home);
    let worker = begin_backup(fleet, nodes.clone()).await;
    separate(fleet, ([&nodes[..], &[worker]].concat(), fleet.shape.control_planes()), async {
        let mut failed_over = 0;
        outage(fleet, &format!("cell c{home}"), nodes.clone(), Some(Down::Kill), async {
            force_failover(fleet, standby).await;
            failed_over = fleet.now();
            // The worker's first call times out, so the backup is read after the failover.
            fleet.sleep(CALL_TIMEOUT.as_secs() * 1_000).await;
            let links: Vec<_> = nodes.iter().map(|node| (worker, *node)).collect();
            fleet.world.order(move |world| world.reconnect(&links));
        })
        .await;
        let stored = async || {
            let all: Vec<StoredBackups> = fleet.read("backup list --stored").await;
            let mut points = all.into_iter().flat_map(|stored| stored.points);
            points.find(|point| point.cell.as_str() == format!("c{home}")).ok_or_else(String::new)
        };
        let late = fleet.within(5 * MINUTE, stored).await.expect("the worker finishes the backup");
        assert!(late.at.0 <= failed_over + SKEW, "{late:?} is dated after the failover at {failed_over}");
    })
    .await;
    run(fleet, "backup", format!("backup start {}", fleet.id(ACCOUNT))).await;
}
