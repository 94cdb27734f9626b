//! Fleet simulation scenarios in which a transfer worker crashes and stays down, once for each kind of call that it
//! makes to a cell. Another worker must finish the transfer without help from the operator.

use super::{
    is_worker,
    scenarios::{
        ACCOUNT, add_standby, expect_all_writes_readable, other_cell_in_region, remove_standby, run_and_wait,
        write_and_expect_replica, write_version,
    },
};
use crate::{
    fleet::{
        features::{Feature as _, objects, replication::Replication},
        history::AccountRollback,
        run::Fleet,
        steps::{ACCOUNT_COUNT, Step},
        tenant::Request,
    },
    host::CrashKind,
};
use futures::future::join;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

pub async fn crash_during_moves(fleet: &Fleet) {
    let id = fleet.account_id(ACCOUNT);
    crash_at_each_call_kind(fleet, &["WriteChunk", "in the fence"], async || {
        let to = other_cell_in_region(fleet.current_cell(ACCOUNT).await);
        // Write an object just before the source cell is fenced, so that there is data left to copy during the cutover.
        let cutover_signal = fleet.transfer_observer.watch_calls(id, |call| call.name == "ExportSample");
        let late_write = async {
            cutover_signal.await.expect("the watcher stays registered until a call matches");
            write_version(fleet).await
        };

        join(run_and_wait(fleet, "move", format!("account move {id} --to c{to}")), late_write).await;
        run_and_wait(fleet, "release", format!("account moves release {id} --yes")).await;
    })
    .await;
}

pub async fn crash_during_standby_sync_and_replication(fleet: &Fleet, step: Step) {
    crash_at_each_call_kind(fleet, &["WriteChunk"], async || {
        let current_cell = fleet.current_cell(ACCOUNT).await;
        add_standby(fleet).await;
        write_version(fleet).await;
        run_and_wait(fleet, "failover", format!("account failover {} --yes", fleet.account_id(ACCOUNT))).await;
        remove_standby(fleet, current_cell).await;
    })
    .await;

    Replication.perform_action(fleet, step).await;
    crash_at_each_call_kind(fleet, &["StoreReplica", "WriteChunk", "RecordReplicationOutcomes"], async || {
        write_and_expect_replica(fleet).await
    })
    .await;
}

pub async fn crash_during_backups_and_restores(fleet: &Fleet) {
    let id = fleet.account_id(ACCOUNT);
    let bucket = objects::unversioned_bucket(ACCOUNT);
    crash_at_each_call_kind(fleet, &["ExportBackup", "ReadChunk"], async || {
        write_version(fleet).await;
        run_and_wait(fleet, "backup", format!("backup start {id}")).await;
    })
    .await;

    crash_at_each_call_kind(fleet, &["RestoreObject"], async || {
        let path = format!("{bucket}/first");
        assert!(
            fleet.send_and_record("delete", ACCOUNT, path.clone(), Request::new("DELETE", path)).await.is_success()
        );
        run_and_wait(fleet, "restore-objects", format!("backup restore {id} --bucket {bucket} --yes")).await;
    })
    .await;

    crash_at_each_call_kind(fleet, &["RestoreSigned", "WriteChunk"], async || {
        run_and_wait(fleet, "purge", format!("account delete {id} --purge --now --yes")).await;
        let event_index = fleet.history().events.len();
        fleet.history_mut().rollbacks.push(AccountRollback::to_unknown_copy(event_index, ACCOUNT));

        run_and_wait(fleet, "restore", format!("backup restore {id}")).await;
    })
    .await;
}

/// Runs `transfer` repeatedly. Each run kills a worker when it sends a kind of call that has not been tested yet, until
/// every kind has been tested. All of `required_call_kinds` must be among them.
async fn crash_at_each_call_kind(fleet: &Fleet, required_call_kinds: &[&str], transfer: impl AsyncFn()) {
    let covered_call_kinds = Arc::new(Mutex::new(BTreeSet::new()));
    loop {
        let covered_count = covered_call_kinds.lock().len();
        let watch_account = |account| {
            let covered_call_kinds = Arc::clone(&covered_call_kinds);
            let world = fleet.world.clone();
            // Alternate between the two kinds of crash. After a power cut the cell still finishes the call, whereas
            // after a kill the connection closes first.
            let crash_kind = [CrashKind::Kill, CrashKind::Power][(covered_count + fleet.seed as usize) % 2];

            fleet.transfer_observer.watch_calls(fleet.account_id(account), move |call| {
                let mut covered_call_kinds = covered_call_kinds.lock();
                let worker = call.from;
                let call_kind = format!("{}{}", call.name, if call.is_fenced { " in the fence" } else { "" });
                let should_crash = is_worker(&worker)
                    && covered_call_kinds.len() == covered_count
                    && covered_call_kinds.insert(call_kind);
                if should_crash {
                    world.submit(move |world| world.crash_host(worker, crash_kind));
                }
                should_crash
            })
        };

        let crash_signals: Vec<_> = (0..ACCOUNT_COUNT).map(watch_account).collect();
        transfer().await;
        expect_all_writes_readable(fleet).await;

        let Some(worker) = crash_signals.into_iter().find_map(|mut crash_signal| crash_signal.try_recv().ok()) else {
            break;
        };
        fleet.log(format!("# back: worker {worker}; workers have died at {:?}", covered_call_kinds.lock()));
        fleet.world.submit(move |world| world.start_host(worker));
        fleet.sleep_ms(500).await;
    }

    for name in required_call_kinds {
        assert!(
            covered_call_kinds.lock().iter().any(|call_kind| call_kind.contains(name)),
            "no worker has died at {name}"
        );
    }
}
