//! A worker dies at each step of a transfer and stays down. Another must finish the transfer without help from the operator.

use super::{
    is_worker,
    scenarios::{ACCOUNT, add_standby, expect_all_writes, expect_replicated, neighbour, remove_standby, run, write},
};
use crate::{
    fleet::{
        features::{Feature as _, objects, replication::Replication},
        history::Setback,
        plan::{ACCOUNTS, Step},
        scenario::Fleet,
        tenant::Request,
    },
    host::Down,
};
use futures::future::join;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc};

pub async fn moves(fleet: &Fleet) {
    let id = fleet.id(ACCOUNT);
    at_each_step(fleet, &["WriteChunk", "in the fence"], async || {
        let to = neighbour(fleet.home(ACCOUNT).await);
        // A write just before the fence leaves data for the cutover.
        let is_near = fleet.traffic.trap(id, |sent| sent.name == "Sample");
        let late = async {
            is_near.await.expect("the trap stays until it matches");
            write(fleet).await
        };
        join(run(fleet, "move", format!("account move {id} --to c{to}")), late).await;
        run(fleet, "release", format!("account moves release {id} --yes")).await;
    })
    .await;
}

pub async fn standbys_and_replication(fleet: &Fleet, step: Step) {
    at_each_step(fleet, &["WriteChunk"], async || {
        let home = fleet.home(ACCOUNT).await;
        add_standby(fleet).await;
        write(fleet).await;
        run(fleet, "failover", format!("account failover {} --yes", fleet.id(ACCOUNT))).await;
        remove_standby(fleet, home).await;
    })
    .await;
    Replication.act(fleet, step).await;
    at_each_step(fleet, &["Deliver", "WriteChunk", "Settle"], async || expect_replicated(fleet).await).await;
}

pub async fn backups_and_restores(fleet: &Fleet) {
    let id = fleet.id(ACCOUNT);
    let bucket = objects::plain(ACCOUNT);
    at_each_step(fleet, &["BackSealed", "ReadChunk"], async || {
        write(fleet).await;
        run(fleet, "backup", format!("backup start {id}")).await;
    })
    .await;
    at_each_step(fleet, &["RestoreObject"], async || {
        let path = format!("{bucket}/first");
        assert!(fleet.change("delete", ACCOUNT, path.clone(), Request::new("DELETE", path)).await.is_done());
        run(fleet, "restore-objects", format!("backup restore {id} --bucket {bucket} --yes")).await;
    })
    .await;
    at_each_step(fleet, &["RestoreSealed", "WriteChunk"], async || {
        run(fleet, "purge", format!("account delete {id} --purge --now --yes")).await;
        let event = fleet.history().events.len();
        fleet.history_mut().setbacks.push(Setback { event, account: ACCOUNT, to: None, complete_until: 0 });
        run(fleet, "restore", format!("backup restore {id}")).await;
    })
    .await;
}

/// Repeats `transfer`, and each time kills the first worker that sends a new kind of call. The `expected` steps must be among them.
async fn at_each_step(fleet: &Fleet, expected: &[&str], transfer: impl AsyncFn()) {
    let steps = Arc::new(Mutex::new(BTreeSet::new()));
    loop {
        let known = steps.lock().len();
        let trap = |account| {
            let steps = Arc::clone(&steps);
            let world = fleet.world.clone();
            // After a power cut, the cell finishes the call. After a kill, the connection closes first.
            let how = [Down::Kill, Down::Power][(known + fleet.seed as usize) % 2];
            fleet.traffic.trap(fleet.id(account), move |sent| {
                let mut steps = steps.lock();
                let worker = sent.from;
                let step = format!("{}{}", sent.name, if sent.is_fenced { " in the fence" } else { "" });
                let dies = is_worker(&worker) && steps.len() == known && steps.insert(step);
                if dies {
                    world.order(move |world| world.stop(worker, how));
                }
                dies
            })
        };
        let traps: Vec<_> = (0..ACCOUNTS).map(trap).collect();
        transfer().await;
        expect_all_writes(fleet).await;
        let Some(worker) = traps.into_iter().find_map(|mut trap| trap.try_recv().ok()) else { break };
        fleet.log(format!("# back: worker {worker}; workers have died at {:?}", steps.lock()));
        fleet.world.order(move |world| world.start(worker));
        fleet.sleep(500).await;
    }
    for name in expected {
        assert!(steps.lock().iter().any(|step| step.contains(name)), "no worker has died at {name}");
    }
}
