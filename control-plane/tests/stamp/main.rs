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

use bulkhead_model::api::control_plane::CellState;
use fleet::{End, Fleet, Provisioned};
use std::process::ExitCode;

const STAMP: &str = "a_stamp_that_is_killed_at_any_step_comes_to_the_same_end";
const LOST_LEADER: &str = "a_control_plane_that_loses_its_leader_loses_nothing_it_said_and_goes_on_without_help";
const TERRAFORM: &str = "a_cell_that_terraform_makes_is_made_once_whatever_dies_and_leaves_nothing_behind";
const REMOVAL: &str = "a_removal_that_is_killed_at_any_step_leaves_nothing_behind";
const LOST_CELL: &str = "a_lost_cell_is_written_off_by_a_control_plane_that_is_killed";
const CONFORMANCE: &str = "every_provisioner_plans_starts_replaces_and_removes_nodes_in_the_same_way";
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

fn main() -> ExitCode {
    let called = std::env::args().next().unwrap_or_default();
    let name = called.rsplit('/').next().unwrap_or_default();
    if name == "bulkhead-control-plane" {
        return bulkhead_control_plane::program::main();
    }
    match run(name) {
        Ok(()) => ExitCode::SUCCESS,
        // Without the backtrace that a returned error has, which would bury it.
        Err(error) => {
            println!("FAILED {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(name: &str) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    match name {
        "bulkhead-cell" => runtime.block_on(node::run()),
        "bulkhead-loadtest" => load_test::run(),
        _ => {
            let only = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
            let (only, has) = (only.unwrap_or_default(), |flag| std::env::args().any(|argument| argument == flag));
            if !has("--clients") {
                runtime.block_on(own(&only))?;
            }
            if !has("--own") && TERRAFORM.contains(&only) {
                match runtime.block_on(terraform::run())? {
                    None => println!("test {TERRAFORM} ... ok"),
                    Some(why) => println!("test {TERRAFORM} ... SKIPPED: {why}"),
                }
            }
            Ok(())
        }
    }
}

/// Every test that needs no outside tool and whose name has `only` in it.
async fn own(only: &str) -> anyhow::Result<()> {
    if STAMP.contains(only) || REMOVAL.contains(only) {
        walk().await?;
    }
    if LOST_LEADER.contains(only) {
        let silence = lost_leader::run().await?;
        println!("test {LOST_LEADER} ... ok (nothing could be made for {} ms at most)", silence.as_millis());
    }
    if LOST_CELL.contains(only) {
        let steps = lost_cell::run().await?;
        println!("test {LOST_CELL} ... ok ({steps} steps)");
    }
    if CONFORMANCE.contains(only) {
        // Terraform's turn is in its own test, which is skipped without it.
        conformance::run(conformance::Kind::Local).await?;
        conformance::run(conformance::Kind::Hosts).await?;
        println!("test {CONFORMANCE} ... ok");
    }
    Ok(())
}

/// All points at once, each on a fleet of its own: they wait mostly for elections.
async fn walk() -> anyhow::Result<()> {
    let [before, after] = POINTS;
    let walks = futures::future::try_join3(walk_of(0, before), walk_of(1, after), walk_of(2, STARTS));
    let (before, after, starts) = walks.await?;
    let steps = before.min(after);
    anyhow::ensure!(steps >= STEPS_MIN, "only {steps} steps were met: the walk does not see all of them");
    anyhow::ensure!(starts >= STARTS_MIN, "only {starts} starts were met: the walk does not see all of them");
    println!("test {STAMP} ... ok ({steps} steps, before and after each is written down)");
    println!("test {REMOVAL} ... ok");
    Ok(())
}

/// Every passing of one point. Answers how many there are.
async fn walk_of(number: u16, point: &str) -> anyhow::Result<u64> {
    let mut fleet = Fleet::new(number, 1, Provisioned::Here)?;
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
