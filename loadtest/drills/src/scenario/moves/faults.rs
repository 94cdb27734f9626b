//! Crashes in a move. The control plane, which is directory and mover, aborts after a step, and other processes are killed while it is down.

use super::{BUCKET, Tenant};
use crate::limits::{FAIL_POINT_TIMEOUT, MOVE_TIMEOUT};
use anyhow::{Context as _, ensure};
use bulkhead_loadtest::{
    client::{Outcome, PayloadHash, Session},
    clock,
    fleet::{Cluster, Role},
    limits::{RESTART_TIMEOUT, VERIFY_TIMEOUT},
};

const FENCED: &str = "move-fenced";
const STEP: &str = "move-step";

/// Fail points with their passings, those that matter most first. With none the control plane lives, and the others die while it copies.
const STEPS: [(Option<(&str, u64)>, &str); 9] = [
    (Some((FENCED, 1)), "after the fence"),
    (Some((STEP, 4)), "after the decision"),
    (None, "while it copies"),
    (Some((STEP, 5)), "after the activation"),
    (Some((STEP, 3)), "after the proof"),
    (Some((STEP, 2)), "before the fence"),
    (Some((STEP, 6)), "after the source has given the account up"),
    (Some((STEP, 1)), "after the preparation"),
    (Some((STEP, 7)), "at the end"),
];

/// The processes that are killed beside the control plane: the source's leader, the target's leader, and the router.
const VICTIMS: [[bool; 3]; 5] =
    [[true, true, false], [false, false, true], [true, false, false], [false, true, false], [false, false, false]];

pub async fn round(tenant: &mut Tenant<'_>, round: usize) -> anyhow::Result<()> {
    let cluster = &tenant.site.cluster;
    let (abort, when) = STEPS[round % STEPS.len()];
    let name = async |role| anyhow::Ok(cluster.of(role, None).await?.pop().context("it is not listed")?.name);
    let mover = name(Role::ControlPlane).await?;
    let all = [
        cluster.wait_for_leader(&tenant.cell, RESTART_TIMEOUT).await?.name,
        cluster.wait_for_leader(&tenant.other().parse()?, RESTART_TIMEOUT).await?.name,
        name(Role::Router).await?,
    ];
    let mut names: Vec<&str> =
        all.iter().zip(VICTIMS[round % VICTIMS.len()]).filter(|(_, dies)| *dies).map(|(name, _)| &**name).collect();
    if let Some((point, passing)) = abort {
        cluster.kill(&[&mover]).await?;
        cluster.start_to_fail(&mover, point, passing).await?;
        ready(cluster).await?;
    }
    let is_dead =
        async || cluster.of(Role::ControlPlane, None).await.is_ok_and(|rows| rows.iter().all(|row| !row.alive));
    // A control plane that has just started takes no move before it has heard from the cells. And it may abort before it has answered.
    let begun = clock::retry(FAIL_POINT_TIMEOUT, async || match tenant.begin().await {
        Err(_) if is_dead().await => Ok(()),
        begun => begun,
    });
    begun.await?;
    if let Some((point, _)) = abort {
        ensure!(clock::wait_until(MOVE_TIMEOUT, is_dead).await, "the control plane did not abort {when}");
        names.push(&mover);
        if point == FENCED {
            waits(tenant).await?;
        }
    }
    if !names.is_empty() {
        cluster.kill(&names).await?;
        cluster.start_all(&names).await?;
    }
    ready(cluster).await?;
    tenant.arrival().await?;
    tenant.traffic.expect_flow(VERIFY_TIMEOUT).await?;
    tenant.verify().await?;
    println!("round {round}: {} died {when}; the account has moved, and every key is right", names.join(", "));
    Ok(())
}

/// Inside the fence and without a directory, no cell may answer for the account.
async fn waits(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let mut session = Session::new(tenant.target.clone(), PayloadHash::Signed);
    let read = session.get(BUCKET, "no-such-key").await.map(drop);
    ensure!(matches!(&read, Outcome::Refused(refusal) if refusal.is_slow_down()), "a read inside the fence: {read:?}");
    Ok(())
}

async fn ready(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.expect_ready(RESTART_TIMEOUT, "not ready again").await
}
