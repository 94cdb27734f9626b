//! `crash`: kills nodes under load, at random times and at fail points in their code, and verifies every key after each
//! crash.

use super::rounds::{FailureScope, FaultRun, RoundOptions};
use crate::{
    faults::{ClusterOptions, KillError, VictimProcess},
    limits::{FAIL_POINT_TIMEOUT, WRITES_TO_FORCE_CHECKPOINT},
};
use anyhow::Context;
use bulkhead_loadtest::{clock, limits::RESTART_TIMEOUT};
use rand::RngExt as _;
use std::collections::BTreeMap;

/// A fail point: a named place in the server's code at which a node can be made to abort.
#[derive(Debug, Clone, Copy)]
struct CrashPoint {
    /// The server's name for the point. Servers reject unknown names.
    name: &'static str,
    /// The node aborts when it reaches the point for the nth time, where n is random and at most this number.
    hit_count_max: u64,
    /// Whether the point is reached only by a node that was down for so long that it needs a checkpoint.
    requires_checkpoint: bool,
}

const CRASH_POINTS: [CrashPoint; 10] = [
    CrashPoint::frequent("log-appended"),
    CrashPoint::frequent("log-synced"),
    CrashPoint::frequent("state-written"),
    CrashPoint::frequent("chunk-written"),
    CrashPoint::frequent("chunk-synced"),
    CrashPoint::rare("checkpoint-made"),
    CrashPoint::rare("log-purged"),
    CrashPoint::on_catch_up("checkpoint-received"),
    CrashPoint::on_catch_up("generation-linked"),
    CrashPoint::on_catch_up("generation-switched"),
];
/// In every third round a node crashes at a named point instead of at a random moment.
const ROUNDS_PER_CRASH_POINT: u32 = 3;

/// For each point, the number of rounds in which it was reached in time, and the number in which it was not.
type PointStats = BTreeMap<&'static str, (u32, u32)>;

impl CrashPoint {
    const fn frequent(name: &'static str) -> Self {
        Self { name, hit_count_max: 60, requires_checkpoint: false }
    }

    const fn rare(name: &'static str) -> Self {
        Self { name, hit_count_max: 1, requires_checkpoint: false }
    }

    const fn on_catch_up(name: &'static str) -> Self {
        Self { name, hit_count_max: 1, requires_checkpoint: true }
    }
}

/// Runs the rounds.
///
/// # Errors
/// Fails if any acknowledged write is lost, stale or damaged, or a node does not restart.
pub async fn run(options: &RoundOptions) -> anyhow::Result<()> {
    let mut stats = PointStats::new();
    let cluster_options = |_| ClusterOptions { small_logs_and_extents: true, ..ClusterOptions::default() };
    options
        .run_rounds("crash", cluster_options, async |fault_run, round| run_round(fault_run, round, &mut stats).await)
        .await?;
    for (name, (reached_count, missed_count)) in stats {
        println!("  {name}: {reached_count} times, and {missed_count} times not reached");
    }
    Ok(())
}

async fn run_round(fault_run: &mut FaultRun, round: u32, stats: &mut PointStats) -> anyhow::Result<()> {
    let result = if round.is_multiple_of(ROUNDS_PER_CRASH_POINT) {
        let point = CRASH_POINTS[(round / ROUNDS_PER_CRASH_POINT) as usize % CRASH_POINTS.len()];
        crash_at_point(fault_run, round, point, stats).await
    } else {
        crash_at_random_time(fault_run, round).await
    };
    result.with_context(|| format!("round {round}"))
}

async fn crash_at_random_time(fault_run: &mut FaultRun, round: u32) -> anyhow::Result<()> {
    let scope = FailureScope::random(&mut fault_run.rng);
    let names = fault_run.choose_victims(scope).await?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let delay = fault_run.run_traffic().await?;
    fault_run.cluster.kill(&names).await?;
    let recovery = fault_run.restart_and_verify(&names).await?;
    println!("round {round}: kill -9 {} after {} ms; {recovery}", names.join(", "), delay.as_millis());
    Ok(())
}

async fn crash_at_point(
    fault_run: &mut FaultRun,
    round: u32,
    point: CrashPoint,
    stats: &mut PointStats,
) -> anyhow::Result<()> {
    let names = fault_run.choose_victims(FailureScope::OneNode).await?;
    let name = names.first().context("a node was chosen")?;
    fault_run.run_traffic().await?;
    fault_run.cluster.kill(&[name]).await?;
    if point.requires_checkpoint {
        fault_run.traffic.acks.reset(clock::now());
        let timeout = FAIL_POINT_TIMEOUT * 3;
        clock::wait_until(timeout, async || fault_run.traffic.acks.count_since_reset() > WRITES_TO_FORCE_CHECKPOINT)
            .await;
    }

    let hit_count = fault_run.rng.random_range(1..=point.hit_count_max);
    fault_run.cluster.start_with_fail_point(name, point.name, hit_count).await?;
    let has_aborted = wait_for_abort(fault_run, name).await?;
    let counts = stats.entry(point.name).or_default();
    if has_aborted {
        counts.0 += 1
    } else {
        counts.1 += 1
    }

    // Use `node kill`, so that the control plane does not restart the node on its own. `restart_and_verify` then starts
    // it without a fail point.
    fault_run.cluster.kill(&[name]).await?;

    let recovery = fault_run.restart_and_verify(&[name]).await?;
    let verb = if has_aborted { "aborted at" } else { "did not reach" };
    println!("round {round}: {name} {verb} {} (passing {hit_count}); {recovery}", point.name);
    Ok(())
}

/// Waits for the node to exit. Returns `false` if it is still running after the timeout.
async fn wait_for_abort(fault_run: &FaultRun, name: &str) -> anyhow::Result<bool> {
    let processes = fault_run.cluster.all_processes().await?;
    let process =
        processes.iter().find(|process| process.name == name).with_context(|| format!("{name} is not listed"))?;
    let victim = match VictimProcess::identify(process) {
        Ok(victim) => victim,
        Err(KillError::NotRunning(_)) => return Ok(true),
        Err(error @ (KillError::PidReused { .. } | KillError::Kill { .. } | KillError::StillRunning(_))) => {
            return Err(error.into());
        }
    };

    match victim.wait_for_exit(FAIL_POINT_TIMEOUT.min(RESTART_TIMEOUT)).await {
        Ok(()) => Ok(true),
        Err(KillError::StillRunning(_)) => Ok(false),
        Err(error @ (KillError::PidReused { .. } | KillError::Kill { .. } | KillError::NotRunning(_))) => {
            Err(error.into())
        }
    }
}
