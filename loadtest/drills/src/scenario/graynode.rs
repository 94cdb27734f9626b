//! `graynode`: pauses one node of a cell for a while, then slows it down; first a follower, then the leader. Prints every second what
//! clients see.
//!
//! A paused process keeps its connections, so only its silence shows that it is gone. A slowed process runs for a part of the time.

use super::pulse::Pulse;
use crate::{faults::Victim, settings::Service};
use anyhow::Context;
use bulkhead_loadtest::{
    clock,
    fleet::{Cluster, Role},
    limits::VERIFY_TIMEOUT,
    report::Summary,
};
use bulkhead_model::CellId;
use clap::Args;
use std::time::{Duration, Instant};

/// Latency must be back to normal this soon. Detecting the node takes a second and a probe.
const RECOVERY_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct GrayNode {
    #[command(flatten)]
    service: Service,
    /// Number of clients; each sends 50 requests per second
    #[arg(long, default_value_t = 8)]
    clients: u64,
    /// Seconds for which the node is paused
    #[arg(long, default_value_t = 20)]
    pause_seconds: u64,
    /// Seconds for which the node is slowed
    #[arg(long, default_value_t = 15)]
    slow_seconds: u64,
    /// Percentage of the time that a slowed node is stopped
    #[arg(long, default_value_t = 90)]
    slow_percent: u64,
    /// Fail only on request errors, not on high latency
    #[arg(long)]
    lenient: bool,
}

/// Resumes a paused process when dropped.
struct Resumed<'a>(&'a Victim);

impl Drop for Resumed<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.resume() {
            eprintln!("{} could not be resumed: {error}", self.0.name);
        }
    }
}

/// Runs the test.
///
/// # Errors
/// When a request failed, or latency did not recover in time.
pub async fn run(gray: &GrayNode) -> anyhow::Result<()> {
    let site = gray.service.open().await?;
    let (target, cell) = site.new_account("graynode").await?;
    let bucket = super::new_bucket(&target, "graynode").await?;
    let pulse = Pulse::start(&target, &bucket, gray.clients, Duration::from_millis(20));
    let mut complaints = Vec::new();
    for leads in [false, true] {
        anyhow::ensure!(calm(&pulse).await, "the clients' requests did not become steady within {VERIFY_TIMEOUT:?}");
        let begun = clock::now();
        let before = phase(&pulse, "before", Duration::from_secs(6)).await;
        let node = choose(&site.cluster, &cell, leads).await?;
        println!("the {} is {}", if leads { "leader" } else { "follower" }, node.name);
        let resumed = Resumed(&node);
        let paused = node.pause()?;
        phase(&pulse, "paused", Duration::from_secs(gray.pause_seconds)).await;
        complaints.extend(late(&pulse, paused, gray.pause_seconds, &before));
        drop(resumed);
        phase(&pulse, "back", Duration::from_secs(8)).await;
        let slowed = clock::now();
        slow(gray, &pulse, &node).await?;
        complaints.extend(late(&pulse, slowed, gray.slow_seconds, &before));
        phase(&pulse, "well", Duration::from_secs(6)).await;
        let all = pulse.between(begun, clock::now());
        println!("in all: {all}");
        if all.failed() > 0 {
            complaints.push(format!("{} of {} requests failed", all.failed(), all.requests));
        }
    }
    pulse.stop().await?;
    if gray.lenient {
        complaints.retain(|complaint| complaint.contains("failed"));
    }
    anyhow::ensure!(complaints.is_empty(), "{}", complaints.join("; "));
    println!("graynode passed");
    Ok(())
}

/// Waits until the service is steady: in the last second all clients kept their rate, and no request failed or was slow. `false` if that
/// does not happen in time.
async fn calm(pulse: &Pulse) -> bool {
    const LOOKS_BACK: Duration = Duration::from_secs(1);
    // Each client sends fifty per second; a tenth may be late.
    let enough = pulse.clients() * 45;
    clock::wait_until(VERIFY_TIMEOUT, async || {
        let now = clock::now();
        let Some(from) = now.checked_sub(LOOKS_BACK) else { return false };
        let last = pulse.between(from, now);
        last.requests as u64 >= enough && last.failed() == 0 && last.max < LOOKS_BACK / 2
    })
    .await
}

async fn choose(cluster: &Cluster, cell: &CellId, leads: bool) -> anyhow::Result<Victim> {
    let leader = cluster.wait_for_leader(cell, VERIFY_TIMEOUT).await?;
    let rows = cluster.of(Role::Cell, Some(cell)).await?;
    let row = rows.into_iter().find(|row| row.alive && (row.name == leader.name) == leads);
    Ok(Victim::identify(&row.with_context(|| format!("cell {cell} has no such node"))?)?)
}

/// Waits for `time`, printing the figures of each second. Returns those of the whole phase.
async fn phase(pulse: &Pulse, name: &str, time: Duration) -> Summary {
    let begun = clock::now();
    let mut second = begun;
    while second < begun + time {
        let next = second + Duration::from_secs(1);
        tokio::time::sleep_until(next.into()).await;
        println!("  {name:7} {:3} s: {}", (next - begun).as_secs(), pulse.between(second, next));
        second = next;
    }
    pulse.between(begun, second)
}

/// Slows the node down for the configured time.
async fn slow(gray: &GrayNode, pulse: &Pulse, node: &Victim) -> anyhow::Result<()> {
    let _resumed = Resumed(node);
    let stopped = Duration::from_millis(gray.slow_percent.min(99));
    tokio::select! {
        _ = phase(pulse, "slowed", Duration::from_secs(gray.slow_seconds)) => Ok(()),
        Err(error) = limp(node, stopped) => Err(error),
    }
}

/// Pauses and resumes the node in a loop.
async fn limp(node: &Victim, stopped: Duration) -> anyhow::Result<()> {
    loop {
        node.pause()?;
        tokio::time::sleep(stopped).await;
        node.resume()?;
        tokio::time::sleep(Duration::from_millis(100).saturating_sub(stopped)).await;
    }
}

/// A complaint if p99 took too long to return to normal.
fn late(pulse: &Pulse, begun: Instant, seconds: u64, before: &Summary) -> Option<String> {
    let usual = (before.p99 * 3).max(Duration::from_millis(50));
    let slow = (0..seconds).rev().find(|second| {
        let from = begun + Duration::from_secs(*second);
        pulse.between(from, from + Duration::from_secs(1)).p99 > usual
    });
    let back = slow.map_or(0, |second| second + 1);
    println!("  p99 within {:.0} ms again after {back} s", usual.as_secs_f64() * 1000.0);
    let is_late = Duration::from_secs(back) > RECOVERY_MAX;
    is_late.then(|| format!("p99 was above {} ms for {back} s", usual.as_millis()))
}
