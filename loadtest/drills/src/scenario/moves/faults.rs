//! Crashes processes during an account move. The control plane, which holds the directory and directs the move, aborts
//! at a fail point (a named place in its code). Other processes are killed while it is down.

use super::MovingAccount;
use crate::{
    faults::outage,
    limits::{FAIL_POINT_TIMEOUT, MOVE_TIMEOUT},
    scenario::traffic::signed_session,
};
use anyhow::{Context as _, ensure};
use bulkhead_loadtest::{client::Outcome, clock, fleet::ProcessRole, limits::RESTART_TIMEOUT, load::LoadAccount};

const FENCED_FAIL_POINT: &str = "move-fenced";
const STEP_FAIL_POINT: &str = "move-step";

/// The points in a move at which the control plane aborts, most important first. Each entry has a fail point with a
/// number n, and a description. The control plane aborts when it reaches the fail point for the nth time. With `None`,
/// it keeps running and the other processes are killed during the copy.
const CRASH_POINTS: [(Option<(&str, u64)>, &str); 9] = [
    (Some((FENCED_FAIL_POINT, 1)), "after the fence"),
    (Some((STEP_FAIL_POINT, 4)), "after the decision"),
    (None, "while it copies"),
    (Some((STEP_FAIL_POINT, 5)), "after the activation"),
    (Some((STEP_FAIL_POINT, 3)), "after the proof"),
    (Some((STEP_FAIL_POINT, 2)), "before the fence"),
    (Some((STEP_FAIL_POINT, 6)), "after the source has given the account up"),
    (Some((STEP_FAIL_POINT, 1)), "after the preparation"),
    (Some((STEP_FAIL_POINT, 7)), "at the end"),
];

/// The combinations of processes that are killed in addition to the control plane. The three flags stand for the source
/// cell's leader, the target cell's leader, and the router.
const VICTIM_COMBINATIONS: [[bool; 3]; 5] =
    [[true, true, false], [false, false, true], [true, false, false], [false, true, false], [false, false, false]];

pub async fn crash_during_move(moving_account: &MovingAccount<'_>, round: usize) -> anyhow::Result<String> {
    let cluster = &moving_account.fixture.cluster;
    let (fail_point, description) = CRASH_POINTS[round % CRASH_POINTS.len()];
    let process_name =
        async |role| anyhow::Ok(cluster.processes_with_role(role, None).await?.pop().context("it is not listed")?.name);
    let control_plane = process_name(ProcessRole::ControlPlane).await?;

    let possible_victims = [
        cluster.wait_for_leader(&moving_account.cell(), RESTART_TIMEOUT).await?.name,
        cluster.wait_for_leader(&moving_account.other_cell().parse()?, RESTART_TIMEOUT).await?.name,
        process_name(ProcessRole::Router).await?,
    ];

    let mut victims: Vec<&str> = possible_victims
        .iter()
        .zip(VICTIM_COMBINATIONS[round % VICTIM_COMBINATIONS.len()])
        .filter(|(_, is_victim)| *is_victim)
        .map(|(name, _)| &**name)
        .collect();

    if let Some((fail_point_name, abort_on_hit)) = fail_point {
        cluster.kill(&[&control_plane]).await?;
        cluster.start_with_fail_point(&control_plane, fail_point_name, abort_on_hit).await?;
        cluster.wait_until_ready(RESTART_TIMEOUT, "the control plane did not restart").await?;
    }

    let is_control_plane_down = async || {
        cluster
            .processes_with_role(ProcessRole::ControlPlane, None)
            .await
            .is_ok_and(|processes| processes.iter().all(|process| !process.alive))
    };

    // A control plane that has just started rejects moves until the cells have reported to it. It may also abort before
    // it responds.
    let start_move = clock::retry(FAIL_POINT_TIMEOUT, async || match moving_account.start_move().await {
        Err(_) if is_control_plane_down().await => Ok(()),
        result => result,
    });

    start_move.await?;
    if let Some((fail_point_name, _)) = fail_point {
        ensure!(
            clock::wait_until(MOVE_TIMEOUT, is_control_plane_down).await,
            "the control plane did not abort {description}"
        );
        victims.push(&control_plane);
        if fail_point_name == FENCED_FAIL_POINT {
            expect_slow_down_while_fenced(&moving_account.fixture.account).await?;
        }
    }

    if !victims.is_empty() {
        cluster.kill(&victims).await?;
    }
    outage::restart(cluster, &victims).await?;
    moving_account.wait_for_move().await?;
    Ok(format!("{} died {description}; the account has moved", victims.join(", ")))
}

/// Checks that a read gets `503 SlowDown` while the source cell is fenced (no longer serves the account) and the
/// control plane is down, so that the target cell cannot take over.
async fn expect_slow_down_while_fenced(account: &LoadAccount) -> anyhow::Result<()> {
    let read = signed_session(account).get(&account.bucket, "no-such-key").await.map(drop);
    ensure!(
        matches!(&read, Outcome::Rejected(rejection) if rejection.is_slow_down()),
        "a read inside the fence: {read:?}"
    );
    Ok(())
}
