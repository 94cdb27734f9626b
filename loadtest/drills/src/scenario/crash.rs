//! `crash`: kills nodes under load at random moments and at named points of their code, and verifies every key after each crash.

use super::rounds::{FaultRun, Options, Who};
use crate::{
    faults::{ClusterOptions, KillError, Victim},
    limits::{ENTRIES_TO_LAG, FAIL_POINT_TIMEOUT},
};
use anyhow::Context;
use bulkhead_loadtest::{clock, limits::RESTART_TIMEOUT};
use rand::RngExt as _;
use std::collections::BTreeMap;

/// A named point of the server's code at which a node aborts.
#[derive(Debug, Clone, Copy)]
struct Point {
    /// The server's name for the point. Servers refuse unknown names.
    name: &'static str,
    /// The node aborts at a random passing up to this one.
    passing_max: u64,
    /// Only a node that needs a checkpoint, because it was down for long, passes this point.
    lagging: bool,
}

const POINTS: [Point; 10] = [
    Point::often("log-appended"),
    Point::often("log-synced"),
    Point::often("state-written"),
    Point::often("chunk-written"),
    Point::often("chunk-synced"),
    Point::once("checkpoint-made"),
    Point::once("log-purged"),
    Point::lagging("checkpoint-received"),
    Point::lagging("generation-linked"),
    Point::lagging("generation-switched"),
];
/// In every third round a node crashes at a named point instead of at a random moment.
const POINT_EVERY: u32 = 3;

/// For each point, how often it was reached in time and how often not.
type Reached = BTreeMap<&'static str, (u32, u32)>;

impl Point {
    const fn often(name: &'static str) -> Self {
        Self { name, passing_max: 60, lagging: false }
    }

    const fn once(name: &'static str) -> Self {
        Self { name, passing_max: 1, lagging: false }
    }

    const fn lagging(name: &'static str) -> Self {
        Self { name, passing_max: 1, lagging: true }
    }
}

/// Runs the rounds.
///
/// # Errors
/// When anything acknowledged is lost, stale or damaged, or a node does not come back.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let mut reached = Reached::new();
    let ground = |_| ClusterOptions { small: true, ..ClusterOptions::default() };
    options.play("crash", ground, async |arena, round| run_round(arena, round, &mut reached).await).await?;
    for (name, (in_time, not)) in reached {
        println!("  {name}: {in_time} times, and {not} times not reached");
    }
    Ok(())
}

async fn run_round(arena: &mut FaultRun, round: u32, reached: &mut Reached) -> anyhow::Result<()> {
    let done = if round.is_multiple_of(POINT_EVERY) {
        let point = POINTS[(round / POINT_EVERY) as usize % POINTS.len()];
        at_point(arena, round, point, reached).await
    } else {
        at_random(arena, round).await
    };
    done.with_context(|| format!("round {round}"))
}

async fn at_random(arena: &mut FaultRun, round: u32) -> anyhow::Result<()> {
    let who = Who::draw(&mut arena.dice);
    let names = arena.choose(who).await?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let moment = arena.work().await?;
    arena.cluster.kill(&names).await?;
    let after = arena.recover(&names).await?;
    println!("round {round}: kill -9 {} after {} ms; {after}", names.join(", "), moment.as_millis());
    Ok(())
}

async fn at_point(arena: &mut FaultRun, round: u32, point: Point, reached: &mut Reached) -> anyhow::Result<()> {
    let names = arena.choose(Who::OneNode).await?;
    let name = names.first().context("a node was chosen")?;
    arena.work().await?;
    arena.cluster.kill(&[name]).await?;
    if point.lagging {
        arena.traffic.acks.mark(clock::now());
        let patience = FAIL_POINT_TIMEOUT * 3;
        clock::wait_until(patience, async || arena.traffic.acks.since_mark() > ENTRIES_TO_LAG).await;
    }
    let passing = arena.dice.random_range(1..=point.passing_max);
    arena.cluster.start_to_fail(name, point.name, passing).await?;
    let died = died(arena, name).await?;
    let counts = reached.entry(point.name).or_default();
    if died {
        counts.0 += 1
    } else {
        counts.1 += 1
    }
    // From here on only this round starts the node, without a fail point.
    arena.cluster.kill(&[name]).await?;
    let after = arena.recover(&[name]).await?;
    let how = if died { "aborted at" } else { "did not reach" };
    println!("round {round}: {name} {how} {} (passing {passing}); {after}", point.name);
    Ok(())
}

/// Waits for the node's death. `false` if it is still running.
async fn died(arena: &FaultRun, name: &str) -> anyhow::Result<bool> {
    let rows = arena.cluster.list().await?;
    let row = rows.iter().find(|row| row.name == name).with_context(|| format!("{name} is not listed"))?;
    let victim = match Victim::identify(row) {
        Ok(victim) => victim,
        Err(KillError::NotRunning(_)) => return Ok(true),
        Err(error @ (KillError::Another { .. } | KillError::Kill { .. } | KillError::Lives(_))) => {
            return Err(error.into());
        }
    };
    match victim.gone(FAIL_POINT_TIMEOUT.min(RESTART_TIMEOUT)).await {
        Ok(()) => Ok(true),
        Err(KillError::Lives(_)) => Ok(false),
        Err(error @ (KillError::Another { .. } | KillError::Kill { .. } | KillError::NotRunning(_))) => {
            Err(error.into())
        }
    }
}
