//! Fleet simulation scenarios in which a transfer worker crashes at each step of a transfer and stays down. Another
//! worker must finish the transfer without help from the operator.

use super::{
    is_worker,
    scenarios::{
        ACCOUNT, add_standby, expect_all_writes, expect_replicated, neighbour, remove_standby, run_and_wait,
        write_version,
    },
};
use crate::{
    fleet::{
        features::{Feature as _, objects, replication::Replication},
        history::AccountRollback,
        plan::{ACCOUNT_COUNT, Step},
        scenario::Fleet,
        tenant::Request,
    },
    host::CrashKind,
};
use futures::future::join;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

pub async fn crash_during_moves(fleet: &Fleet) {
    let id = fleet.account_id(ACCOUNT);
    crash_at_each_step(fleet, &["WriteChunk", "in the fence"], async || {
        let to = neighbour(fleet.current_cell(ACCOUNT).await);
        // Write an object just before the source cell is fenced, so that there is data left to copy during the cutover.
        let cutover_signal = fleet.transfer_observer.watch_calls(id, |call| call.name == "Sample");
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
    crash_at_each_step(fleet, &["WriteChunk"], async || {
        let current_cell = fleet.current_cell(ACCOUNT).await;
        add_standby(fleet).await;
        write_version(fleet).await;
        run_and_wait(fleet, "failover", format!("account failover {} --yes", fleet.account_id(ACCOUNT))).await;
        remove_standby(fleet, current_cell).await;
    })
    .await;

    Replication.act(fleet, step).await;
    crash_at_each_step(fleet, &["Deliver", "WriteChunk", "Settle"], async || expect_replicated(fleet).await).await;
}

pub async fn crash_during_backups_and_restores(fleet: &Fleet) {
    let id = fleet.account_id(ACCOUNT);
    let bucket = objects::unversioned_bucket(ACCOUNT);
    crash_at_each_step(fleet, &["BackSealed", "ReadChunk"], async || {
        write_version(fleet).await;
        run_and_wait(fleet, "backup", format!("backup start {id}")).await;
    })
    .await;

    crash_at_each_step(fleet, &["RestoreObject"], async || {
        let path = format!("{bucket}/first");
        assert!(
            fleet.send_and_record("delete", ACCOUNT, path.clone(), Request::new("DELETE", path)).await.is_success()
        );
        run_and_wait(fleet, "restore-objects", format!("backup restore {id} --bucket {bucket} --yes")).await;
    })
    .await;

    crash_at_each_step(fleet, &["RestoreSealed", "WriteChunk"], async || {
        run_and_wait(fleet, "purge", format!("account delete {id} --purge --now --yes")).await;
        let event_index = fleet.history().events.len();
        fleet.history_mut().rollbacks.push(AccountRollback {
            event_index,
            account: ACCOUNT,
            target_cell: None,
            complete_until: 0,
        });

        run_and_wait(fleet, "restore", format!("backup restore {id}")).await;
    })
    .await;
}

/// Runs `transfer` repeatedly. Each run kills the first worker that sends a kind of call at which no worker has been
/// killed yet, until no such kind remains. The kinds in `expected` must all have been covered.
async fn crash_at_each_step(fleet: &Fleet, expected: &[&str], transfer: impl AsyncFn()) {
    let steps = Arc::new(Mutex::new(BTreeSet::new()));
    loop {
        let steps_covered = steps.lock().len();
        let watch_account = |account| {
            let steps = Arc::clone(&steps);
            let world = fleet.world.clone();
            // Alternate between the two kinds of crash. After a power cut the cell still finishes the call, whereas
            // after a kill the connection closes first.
            let crash_kind = [CrashKind::Kill, CrashKind::Power][(steps_covered + fleet.seed as usize) % 2];

            fleet.transfer_observer.watch_calls(fleet.account_id(account), move |call| {
                let mut steps = steps.lock();
                let worker = call.from;
                let step = format!("{}{}", call.name, if call.is_fenced { " in the fence" } else { "" });
                let should_crash = is_worker(&worker) && steps.len() == steps_covered && steps.insert(step);
                if should_crash {
                    world.submit(move |world| world.crash_host(worker, crash_kind));
                }
                should_crash
            })
        };

        let crash_signals: Vec<_> = (0..ACCOUNT_COUNT).map(watch_account).collect();
        transfer().await;
        expect_all_writes(fleet).await;

        let Some(worker) = crash_signals.into_iter().find_map(|mut crash_signal| crash_signal.try_recv().ok()) else {
            break;
        };
        fleet.log(format!("# back: worker {worker}; workers have died at {:?}", steps.lock()));
        fleet.world.submit(move |world| world.start_host(worker));
        fleet.sleep_ms(500).await;
    }

    for name in expected {
        assert!(steps.lock().iter().any(|step| step.contains(name)), "no worker has died at {name}");
    }
}
