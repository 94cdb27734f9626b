//! A fleet simulation scenario in which a transfer worker finishes a backup from a cell that no longer serves the
//! account.

use super::{
    run_with_partition,
    scenarios::{ACCOUNT, add_standby, force_failover, run_and_wait, start_backup_and_cut_off_worker, write_version},
};
use crate::{
    fleet::{
        features::outages::run_with_outage,
        history::{CLOCK_SKEW_MS, MINUTE_MS},
        run::Fleet,
    },
    host::CrashKind,
};
use bulkhead_api::StoredBackups;
use bulkhead_transfer::limits::CALL_TIMEOUT;

/// Checks that a backup which is read from the old cell after a forced failover is dated before the failover. When the
/// old cell restarts, both it and the worker are cut off from the control plane, but they can reach each other.
pub async fn run_outdated_job(fleet: &Fleet) {
    let current_cell = fleet.current_cell(ACCOUNT).await;
    let standby_cell = add_standby(fleet).await;
    write_version(fleet).await;

    let nodes = fleet.layout.initial_node_hosts(current_cell);
    let worker = start_backup_and_cut_off_worker(fleet, nodes.clone()).await;
    run_with_partition(fleet, ([&nodes[..], &[worker]].concat(), fleet.layout.control_plane_hosts()), async {
        let mut failed_over_at = 0;
        run_with_outage(fleet, &format!("cell c{current_cell}"), nodes.clone(), Some(CrashKind::Kill), async {
            force_failover(fleet, standby_cell).await;
            failed_over_at = fleet.now_ms();
            // Wait until the worker's first call has timed out, so that it reads the backup's data after the failover.
            fleet.sleep_ms(CALL_TIMEOUT.as_secs() * 1_000).await;
            let links: Vec<_> = nodes.iter().map(|node| (worker, *node)).collect();
            fleet.world.submit(move |world| world.restore_links(&links));
        })
        .await;

        let find_backup = async || {
            let stored_backups: Vec<StoredBackups> = fleet.query_cli_with_retries("backup list --stored").await;
            let mut backup_points = stored_backups.into_iter().flat_map(|backups| backups.points);
            backup_points.find(|point| point.cell.as_str() == format!("c{current_cell}")).ok_or_else(String::new)
        };

        let late_backup = fleet.retry_for(5 * MINUTE_MS, find_backup).await.expect("the worker finishes the backup");
        assert!(
            late_backup.at.0 <= failed_over_at + CLOCK_SKEW_MS,
            "{late_backup:?} is dated after the failover at {failed_over_at}"
        );
    })
    .await;

    run_and_wait(fleet, "backup", format!("backup start {}", fleet.account_id(ACCOUNT))).await;
}
