//! `crash`: kills nodes under load, at random times and at fail points in their code, and verifies every key after each
//! crash.

use super::fault_rounds::{FailureScope, FaultRoundFixture, RoundOptions};
use crate::{
    faults::{ClusterOptions, SignalError, VictimProcess},
    limits::{FAIL_POINT_TIMEOUT, WRITES_TO_FORCE_LOG_TRUNCATION},
};
use anyhow::Context;
use bulkhead_loadtest::{clock, limits::RESTART_TIMEOUT};
use rand::RngExt as _;
use std::collections::BTreeMap;

/// A fail point: a named place in the server's code at which a node can be made to abort.
#[derive(Debug, Clone, Copy)]
struct FailPoint {
    /// The server's name for the fail point. Servers reject unknown names.
    name: &'static str,
    /// The node aborts when it reaches the point for the nth time, where n is random and at most this number.
    abort_on_hit_max: u64,
    /// Whether the point is reached only by a node that was down for so long that it must catch up from the leader's
    /// checkpoint.
    requires_checkpoint_catch_up: bool,
}

const FAIL_POINTS: [FailPoint; 10] = [
    FailPoint::frequently_reached("log-appended"),
    FailPoint::frequently_reached("log-synced"),
    FailPoint::frequently_reached("state-written"),
    FailPoint::frequently_reached("chunk-written"),
    FailPoint::frequently_reached("chunk-synced"),
    FailPoint::rarely_reached("checkpoint-made"),
    FailPoint::rarely_reached("log-purged"),
    FailPoint::reached_on_catch_up("checkpoint-received"),
    FailPoint::reached_on_catch_up("generation-linked"),
    FailPoint::reached_on_catch_up("generation-switched"),
];
/// In every third round a node crashes at a fail point instead of at a random moment.
const FAIL_POINT_ROUND_INTERVAL: u32 = 3;

/// For each fail point, the number of rounds in which it was reached in time, and the number in which it was not.
type FailPointStats = BTreeMap<&'static str, (u32, u32)>;

impl FailPoint {
    const fn frequently_reached(name: &'static str) -> Self {
        Self { name, abort_on_hit_max: 60, requires_checkpoint_catch_up: false }
    }

    const fn rarely_reached(name: &'static str) -> Self {
        Self { name, abort_on_hit_max: 1, requires_checkpoint_catch_up: false }
    }

    const fn reached_on_catch_up(name: &'static str) -> Self {
        Self { name, abort_on_hit_max: 1, requires_checkpoint_catch_up: true }
    }
}

/// Runs the rounds.
///
/// # Errors
/// Fails if any acknowledged write is lost, stale or damaged, or a node does not restart.
pub async fn run(options: &RoundOptions) -> anyhow::Result<()> {
    let mut stats = FailPointStats::new();
    let cluster_options = |_| ClusterOptions { small_logs_and_extents: true, ..ClusterOptions::default() };
    options
        .run_rounds("crash", cluster_options, async |fixture, round| run_round(fixture, round, &mut stats).await)
        .await?;
    for (name, (reached_count, missed_count)) in stats {
        println!("  {name}: {reached_count} times, and {missed_count} times not reached");
    }
    Ok(())
}

async fn run_round(fixture: &mut FaultRoundFixture, round: u32, stats: &mut FailPointStats) -> anyhow::Result<()> {
    let result = if round.is_multiple_of(FAIL_POINT_ROUND_INTERVAL) {
        let fail_point = FAIL_POINTS[(round / FAIL_POINT_ROUND_INTERVAL) as usize % FAIL_POINTS.len()];
        crash_at_fail_point(fixture, round, fail_point, stats).await
    } else {
        crash_at_random_time(fixture, round).await
    };
    result.with_context(|| format!("round {round}"))
}

async fn crash_at_random_time(fixture: &mut FaultRoundFixture, round: u32) -> anyhow::Result<()> {
    let scope = FailureScope::random(&mut fixture.rng);
    let victim_names = fixture.choose_victims(scope).await?;
    let victim_names: Vec<&str> = victim_names.iter().map(String::as_str).collect();
    let delay = fixture.run_traffic_for_random_time().await?;
    fixture.cluster.kill(&victim_names).await?;
    let restart_stats = fixture.restart_and_verify(&victim_names).await?;
    println!("round {round}: kill -9 {} after {} ms; {restart_stats}", victim_names.join(", "), delay.as_millis());
    Ok(())
}

async fn crash_at_fail_point(
    fixture: &mut FaultRoundFixture,
    round: u32,
    fail_point: FailPoint,
    stats: &mut FailPointStats,
) -> anyhow::Result<()> {
    let victim_names = fixture.choose_victims(FailureScope::OneNode).await?;
    let name = victim_names.first().context("a node was chosen")?;
    fixture.run_traffic_for_random_time().await?;
    fixture.cluster.kill(&[name]).await?;
    if fail_point.requires_checkpoint_catch_up {
        fixture.traffic.write_acks.reset(clock::now());
        let timeout = FAIL_POINT_TIMEOUT * 3;
        clock::wait_until(timeout, async || {
            fixture.traffic.write_acks.count_since_reset() > WRITES_TO_FORCE_LOG_TRUNCATION
        })
        .await;
    }

    let abort_on_hit = fixture.rng.random_range(1..=fail_point.abort_on_hit_max);
    fixture.cluster.start_with_fail_point(name, fail_point.name, abort_on_hit).await?;
    let has_aborted = wait_for_abort(fixture, name).await?;
    let counts = stats.entry(fail_point.name).or_default();
    if has_aborted {
        counts.0 += 1
    } else {
        counts.1 += 1
    }

    // Use `bulkhead node kill`, so that the control plane does not restart the node on its own. `restart_and_verify`
    // then starts it without a fail point.
    fixture.cluster.kill(&[name]).await?;

    let restart_stats = fixture.restart_and_verify(&[name]).await?;
    let verb = if has_aborted { "aborted at" } else { "did not reach" };
    println!("round {round}: {name} {verb} {} (passing {abort_on_hit}); {restart_stats}", fail_point.name);
    Ok(())
}

/// Waits for the node to exit. Returns `false` if it is still running after the timeout.
async fn wait_for_abort(fixture: &FaultRoundFixture, name: &str) -> anyhow::Result<bool> {
    let processes = fixture.cluster.all_processes().await?;
    let process =
        processes.iter().find(|process| process.name == name).with_context(|| format!("{name} is not listed"))?;
    let victim = match VictimProcess::identify(process) {
        Ok(victim) => victim,
        Err(SignalError::NotRunning(_)) => return Ok(true),
        Err(error @ (SignalError::PidReused { .. } | SignalError::Kill { .. } | SignalError::StillRunning(_))) => {
            return Err(error.into());
        }
    };

    match victim.wait_for_exit(FAIL_POINT_TIMEOUT.min(RESTART_TIMEOUT)).await {
        Ok(()) => Ok(true),
        Err(SignalError::StillRunning(_)) => Ok(false),
        Err(error @ (SignalError::PidReused { .. } | SignalError::Kill { .. } | SignalError::NotRunning(_))) => {
            Err(error.into())
        }
    }
}
