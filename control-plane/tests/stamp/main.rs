//! Crashes the control plane at every recorded step of a stamp (the creation of a cell), and checks that the stamp
//! finishes without orphaned or duplicate processes. Also tests the loss of the control plane's leader.
//!
//! The control plane is the real program, aborted by a fail point before and after each step. This test binary also
//! acts as the cell's nodes and as the load test, depending on the name under which it is started, so a stamp takes
//! only seconds.

mod conformance;
mod fleet;
mod load_test;
mod lost_cell;
mod lost_leader;
mod node;
mod terraform;

use bulkhead_api::CellState;
use conformance::ProvisionerKind;
use fleet::{Fleet, FleetProvisioner, WaitOutcome};
use futures::future::{FutureExt as _, LocalBoxFuture, TryFutureExt as _};
use libtest_mimic::{Arguments, Trial};
use std::process::{Command, ExitCode};

/// The fail points before and after a step of a stamp is recorded in the directory.
const STEP_FAIL_POINTS: [&str; 2] = ["cell-step-taken", "cell-step-recorded"];
/// The fail point between starting a process and recording its pid.
const PROCESS_START_FAIL_POINT: &str = "process-started";
/// A stamp starts at least three nodes and a load test.
const PROCESS_STARTS_MIN: u64 = 4;
/// A stamp has fewer steps than this. The test stops when a stamp finishes without reaching its fail point.
const STEPS_MAX: u64 = 20;
/// A stamp has at least these steps: plan, provision, form the Raft group, certify, start the load test, and evaluate
/// its result.
const STEPS_MIN: u64 = 6;

fn main() -> anyhow::Result<ExitCode> {
    let program = std::env::args().next().unwrap_or_default();
    match program.rsplit('/').next() {
        Some("bulkhead-control-plane") => Ok(bulkhead_control_plane::program::main()),
        Some("bulkhead-cell") => block_on(node::run()).map(|()| ExitCode::SUCCESS),
        Some("bulkhead-loadtest") => load_test::run().map(|()| ExitCode::SUCCESS),
        _ => Ok(libtest_mimic::run(&Arguments::from_args(), tests()).exit_code()),
    }
}

fn block_on(future: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(future)
}

fn test(name: &str, body: fn() -> LocalBoxFuture<'static, anyhow::Result<()>>) -> Trial {
    Trial::test(name, move || block_on(body()).map_err(|error| format!("{error:#}").into()))
}

fn tests() -> Vec<Trial> {
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    let skips_terraform = !is_ci && Command::new("terraform").arg("-help").output().is_err();

    vec![
        test("stamp_or_removal_finishes_after_a_crash_at_any_step", || crash_at_all_fail_points().boxed_local()),
        test("new_leader_keeps_acknowledged_changes_and_continues_operations", || {
            lost_leader::run().map_ok(|pause| println!("the longest pause was {pause:?}")).boxed_local()
        }),
        test("write_off_finishes_after_a_crash_at_any_step", || {
            lost_cell::run().map_ok(|steps| println!("killed at {steps} steps")).boxed_local()
        }),
        // The Terraform provisioner's conformance is checked at the end of `terraform::run`.
        test("all_provisioners_pass_the_conformance_checks", || {
            conformance::run(ProvisionerKind::Local)
                .and_then(|()| conformance::run(ProvisionerKind::Hosts))
                .boxed_local()
        }),
        test("terraform_stamp_leaves_no_duplicates_or_orphans_after_crashes", || terraform::run().boxed_local())
            .with_ignored_flag(skips_terraform),
    ]
}

/// Tests all fail points concurrently, each on its own fleet, because most of the time is spent waiting for elections.
async fn crash_at_all_fail_points() -> anyhow::Result<()> {
    let [before_record_fail_point, after_record_fail_point] = STEP_FAIL_POINTS;
    let runs = futures::future::try_join3(
        crash_at_each_hit(before_record_fail_point),
        crash_at_each_hit(after_record_fail_point),
        crash_at_each_hit(PROCESS_START_FAIL_POINT),
    );

    let (hits_before_record, hits_after_record, process_starts) = runs.await?;
    let steps = hits_before_record.min(hits_after_record);
    anyhow::ensure!(steps >= STEPS_MIN, "the fail points were hit at only {steps} steps");
    anyhow::ensure!(
        process_starts >= PROCESS_STARTS_MIN,
        "the fail point was hit at only {process_starts} process starts"
    );
    Ok(())
}

/// Stamps one cell for each time that a stamp reaches the fail point (each *hit*), and crashes the control plane at
/// that hit. Returns the number of hits in a stamp.
async fn crash_at_each_hit(fail_point: &str) -> anyhow::Result<u64> {
    let mut fleet = Fleet::new(1, FleetProvisioner::Local)?;
    let mut hits = 0;
    while stamp_with_crash(&mut fleet, &format!("w{hits}"), fail_point, hits + 1).await? {
        hits += 1;
        anyhow::ensure!(hits < STEPS_MAX, "the stamp has more steps than expected");
    }

    // Removing a cell starts no process, so it reaches only the fail points in `STEP_FAIL_POINTS`.
    if STEP_FAIL_POINTS.contains(&fail_point) {
        tear_down_with_crash(&mut fleet, "r", fail_point).await?;
    }
    Ok(hits)
}

/// Stamps a cell with a control plane that aborts at hit number `crash_hit` of a fail point, and then restarts the
/// control plane. Returns whether it aborted.
async fn stamp_with_crash(fleet: &mut Fleet, cell: &str, fail_point: &str, crash_hit: u64) -> anyhow::Result<bool> {
    fleet.start_control_plane(Some(&format!("{fail_point}:{crash_hit}"))).await?;
    fleet.request_stamp(cell).await?;
    let has_crashed = match fleet.wait_for_state_or_crash(cell, |state| *state == CellState::Active).await? {
        WaitOutcome::ControlPlaneDied => true,
        // The last step makes the cell active just before it reaches its fail point.
        WaitOutcome::StateReached => fleet.last_operation(cell).await.is_err(),
    };
    if has_crashed {
        fleet.wait_for_crash().await?;
        fleet.start_control_plane(None).await?;
        fleet.wait_for_state(cell, |state| *state == CellState::Active).await?;
    }

    fleet.check_stamped_once(cell)?;
    let (_, steps) = fleet.last_operation(cell).await?;
    anyhow::ensure!(steps.last().is_some_and(|step| step.starts_with("certified")), "{cell}: {steps:?}");
    if !has_crashed {
        fleet.kill_control_plane()?;
        fleet.start_control_plane(None).await?;
    }

    fleet.request_cell_action(cell, "drain").await?;
    fleet.request_cell_action(cell, "retire").await?;
    fleet.wait_for_state(cell, |state| *state == CellState::Retired).await?;
    fleet.check_removed(cell)?;
    fleet.kill_control_plane()?;
    println!(
        "killed at {fail_point}:{crash_hit}: {}",
        if has_crashed { "resumed to the same end" } else { "there is no such step" }
    );
    Ok(has_crashed)
}

/// Makes a stamp fail, and tears the cell down with a control plane that aborts during the teardown.
async fn tear_down_with_crash(fleet: &mut Fleet, cell: &str, fail_point: &str) -> anyhow::Result<()> {
    fleet.set_certification_fails(true)?;
    fleet.start_control_plane(None).await?;
    fleet.request_stamp(cell).await?;
    fleet.wait_for_state(cell, |state| matches!(state, CellState::Failed { .. })).await?;
    fleet.kill_control_plane()?;
    fleet.start_control_plane(Some(&format!("{fail_point}:1"))).await?;
    fleet.request_cell_action(cell, "teardown").await?;
    fleet.wait_for_crash().await?;
    fleet.start_control_plane(None).await?;
    fleet.wait_for_removal(cell).await?;
    fleet.check_removed(cell)?;
    fleet.kill_control_plane()?;
    fleet.set_certification_fails(false)
}
