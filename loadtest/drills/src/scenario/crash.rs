//! `crash`: kills nodes under load, at random times and at fail points in their code, and verifies every key after each
//! crash.

use super::{fault_rounds::RoundOptions, runner::Fixture, traffic::TrafficClients};
use crate::{
    faults::{ClusterOptions, SignalError, VictimProcess, outage},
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
    let crash = async |fixture: &mut Fixture, traffic: &TrafficClients, round: u32| {
        if !round.is_multiple_of(FAIL_POINT_ROUND_INTERVAL) {
            return kill_random_victims(fixture).await;
        }
        let fail_point = FAIL_POINTS[(round / FAIL_POINT_ROUND_INTERVAL) as usize % FAIL_POINTS.len()];
        crash_at_fail_point(fixture, traffic, fail_point, &mut stats).await
    };

    options.run_rounds("crash", |_| ClusterOptions::small(), crash).await?;
    for (name, (reached_count, missed_count)) in stats {
        println!("  {name}: {reached_count} times, and {missed_count} times not reached");
    }
    Ok(())
}

async fn kill_random_victims(fixture: &mut Fixture) -> anyhow::Result<String> {
    let victims = fixture.random_victims().await?;
    let names = outage::names(&victims);
    fixture.cluster.kill(&names).await?;
    Ok(format!("kill -9 {}; {}", names.join(", "), fixture.restart_after_random_time(&names).await?))
}

async fn crash_at_fail_point(
    fixture: &mut Fixture,
    traffic: &TrafficClients,
    fail_point: FailPoint,
    stats: &mut FailPointStats,
) -> anyhow::Result<String> {
    let name = &fixture.shuffled_nodes().await?.remove(0).name;
    fixture.cluster.kill(&[name]).await?;
    if fail_point.requires_checkpoint_catch_up {
        traffic.write_acks.reset(clock::now());
        let is_log_truncated = async || traffic.write_acks.count_since_reset() > WRITES_TO_FORCE_LOG_TRUNCATION;
        clock::wait_until(FAIL_POINT_TIMEOUT * 3, is_log_truncated).await;
    }

    let abort_on_hit = fixture.rng.random_range(1..=fail_point.abort_on_hit_max);
    fixture.cluster.start_with_fail_point(name, fail_point.name, abort_on_hit).await?;
    let has_aborted = wait_for_abort(fixture, name).await?;
    let (reached_count, missed_count) = stats.entry(fail_point.name).or_default();
    *reached_count += u32::from(has_aborted);
    *missed_count += u32::from(!has_aborted);

    // Use `bulkhead node kill`, so that the control plane does not restart the node on its own. It is then started
    // without a fail point.
    fixture.cluster.kill(&[name]).await?;

    let restart = fixture.restart_after_random_time(&[name]).await?;
    let verb = if has_aborted { "aborted at" } else { "did not reach" };
    Ok(format!("{name} {verb} {} (passing {abort_on_hit}); {restart}", fail_point.name))
}

/// Waits for the node to exit. Returns `false` if it is still running after the timeout.
async fn wait_for_abort(fixture: &Fixture, name: &str) -> anyhow::Result<bool> {
    let processes = fixture.cluster.all_processes().await?;
    let process =
        processes.iter().find(|process| process.name == name).with_context(|| format!("{name} is not listed"))?;
    let exit = async { VictimProcess::identify(process)?.wait_for_exit(FAIL_POINT_TIMEOUT.min(RESTART_TIMEOUT)).await };
    match exit.await {
        Ok(()) | Err(SignalError::NotRunning(_)) => Ok(true),
        Err(SignalError::StillRunning(_)) => Ok(false),
        Err(error @ (SignalError::PidReused { .. } | SignalError::Kill { .. })) => Err(error.into()),
    }
}
