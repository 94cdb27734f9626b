//! Crashes the control plane at every recorded step of a stamp, and checks that the stamp finishes without orphans or duplicates. Also tests losing
//! the leader.
//!
//! The control plane is the real program, aborted by a fail point before and after each step. This test binary stands in for the nodes and the load
//! test, so a stamp takes only seconds.

mod conformance;
mod fleet;
mod load_test;
mod lost_cell;
mod lost_leader;
mod node;
mod terraform;

use bulkhead_api::CellState;
use conformance::Kind;
use fleet::{End, Fleet, Provisioned};
use futures::future::{FutureExt as _, LocalBoxFuture, TryFutureExt as _};
use libtest_mimic::{Arguments, Trial};
use std::process::{Command, ExitCode};

/// Before a step is written down, and after.
const POINTS: [&str; 2] = ["cell-step-taken", "cell-step-recorded"];
/// Between the start of a process and the note which it is.
const STARTS: &str = "process-started";
/// Three nodes, and a load test.
const STARTS_MIN: u64 = 4;
/// A stamp has fewer steps than this; the walk ends when one comes to its end without meeting its point.
const STEPS_MAX: u64 = 20;
/// And at least so many: plan, provision, form, certify, begin the certification, judge it.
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
        test("a_stamp_or_removal_finishes_after_a_crash_at_any_step", || walk().boxed_local()),
        test("a_control_plane_that_loses_its_leader_loses_nothing_it_said_and_goes_on_without_help", || {
            lost_leader::run().map_ok(|pause| println!("the longest pause was {pause:?}")).boxed_local()
        }),
        test("a_lost_cell_is_written_off_by_a_control_plane_that_is_killed", || {
            lost_cell::run().map_ok(|steps| println!("killed at {steps} steps")).boxed_local()
        }),
        // The next test covers the Terraform provisioner.
        test("every_provisioner_plans_starts_replaces_and_removes_nodes_in_the_same_way", || {
            conformance::run(Kind::Local).and_then(|()| conformance::run(Kind::Hosts)).boxed_local()
        }),
        test("a_cell_that_terraform_makes_is_made_once_whatever_dies_and_leaves_nothing_behind", || {
            terraform::run().boxed_local()
        })
        .with_ignored_flag(skips_terraform),
    ]
}

/// All points at once, each on a fleet of its own: they wait mostly for elections.
async fn walk() -> anyhow::Result<()> {
    let [before, after] = POINTS;
    let walks = futures::future::try_join3(walk_of(before), walk_of(after), walk_of(STARTS));
    let (before, after, starts) = walks.await?;
    let steps = before.min(after);
    anyhow::ensure!(steps >= STEPS_MIN, "only {steps} steps were met: the walk does not see all of them");
    anyhow::ensure!(starts >= STARTS_MIN, "only {starts} starts were met: the walk does not see all of them");
    Ok(())
}

/// Every passing of one point. Answers how many there are.
async fn walk_of(point: &str) -> anyhow::Result<u64> {
    let mut fleet = Fleet::new(1, Provisioned::Here)?;
    let mut steps = 0;
    while stamp(&mut fleet, &format!("w{steps}"), point, steps + 1).await? {
        steps += 1;
        anyhow::ensure!(steps < STEPS_MAX, "a stamp has no end");
    }
    // Nothing is started where something is removed.
    if POINTS.contains(&point) {
        remove(&mut fleet, "r", point).await?;
    }
    Ok(steps)
}

/// Stamps a cell with a control plane that dies at the `count`th passing of a point, and has another go on. Says whether it died.
async fn stamp(fleet: &mut Fleet, cell: &str, point: &str, count: u64) -> anyhow::Result<bool> {
    fleet.start(Some(&format!("{point}:{count}"))).await?;
    fleet.request(cell).await?;
    let died = match fleet.end_or(cell, |state| *state == CellState::Active).await? {
        End::Died => {
            fleet.start(None).await?;
            fleet.wait(cell, |state| *state == CellState::Active).await?;
            true
        }
        End::There => false,
    };
    fleet.check_whole(cell)?;
    let (_, steps) = fleet.operation(cell).await?;
    anyhow::ensure!(steps.last().is_some_and(|step| step.starts_with("certified")), "{cell}: {steps:?}");
    if !died {
        fleet.kill()?;
        fleet.start(None).await?;
    }
    fleet.call(cell, "drain").await?;
    fleet.call(cell, "retire").await?;
    fleet.wait(cell, |state| *state == CellState::Retired).await?;
    fleet.check_nothing(cell)?;
    fleet.kill()?;
    println!("killed at {point}:{count}: {}", if died { "resumed to the same end" } else { "there is no such step" });
    Ok(died)
}

/// Fails a cell, and tears it down with a control plane that dies on the way.
async fn remove(fleet: &mut Fleet, cell: &str, point: &str) -> anyhow::Result<()> {
    fleet.refuse_certificates(true)?;
    fleet.start(None).await?;
    fleet.request(cell).await?;
    fleet.wait(cell, |state| matches!(state, CellState::Failed { .. })).await?;
    fleet.kill()?;
    fleet.start(Some(&format!("{point}:1"))).await?;
    fleet.call(cell, "teardown").await?;
    fleet.died().await?;
    fleet.start(None).await?;
    fleet.gone(cell).await?;
    fleet.check_nothing(cell)?;
    fleet.kill()?;
    fleet.refuse_certificates(false)
}
