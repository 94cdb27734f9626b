//! `chaos`: kills and stops processes while clients write, read and list through the router, then compares every
//! acknowledged object byte for byte.
//!
//! The test has its own account, and kills only processes that `bulkhead node list` reports. It fails at the first
//! response that a correct store cannot give, or if writes pause for too long after one node is killed.

use super::{
    runner::{Fixture, Scenario, run_round},
    traffic::{TrafficClients, TrafficProfile},
};
use crate::{
    faults::{ClusterOptions, Victims, outage},
    service_under_test::ServiceOptions,
};
use anyhow::{Context as _, ensure};
use bulkhead_loadtest::{clock, fleet::ProcessRole, limits::RESTART_TIMEOUT};
use clap::Args;
use std::{fmt, time::Duration};

/// The faults of one round, in order. Some kills happen while the control plane is stopped, because the leader, the
/// whole cell and the router must be able to restart without it.
const FAULTS: [Fault; 8] = [
    Fault::Kill(Victims::Follower),
    Fault::Kill(Victims::Leader),
    Fault::Kill(Victims::Routers),
    Fault::StopControlPlane,
    Fault::Kill(Victims::Leader),
    Fault::Kill(Victims::AllNodes),
    Fault::Kill(Victims::Routers),
    Fault::StartControlPlane,
];

#[derive(Debug, Args)]
pub struct ChaosOptions {
    #[command(flatten)]
    pub service: ServiceOptions,
    /// Number of rounds; each injects every fault once
    #[arg(long, default_value_t = 3)]
    pub rounds: u32,
    /// One round, with short pauses
    #[arg(long)]
    pub short: bool,
    /// Maximum time in seconds that writes may stall after a node is killed
    #[arg(long, default_value_t = 3)]
    pub pause_max: u64,
    /// Clients that write, read, delete and list
    #[arg(long, default_value_t = 6)]
    pub clients: u64,
    /// Seed for the clients' choices
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Kills processes with `kill -9` and restarts them.
    Kill(Victims),
    /// Stops the control plane and leaves it stopped.
    StopControlPlane,
    StartControlPlane,
}

/// Runs the chaos test and prints what it verified.
///
/// # Errors
/// Fails if a response was wrong, data was lost, or writes paused for too long.
pub async fn run(options: &ChaosOptions) -> anyhow::Result<()> {
    let scenario = Scenario::on_any_fleet("drill", ClusterOptions::default(), options.seed);
    scenario.run(&options.service, async |fixture| run_rounds(options, fixture).await).await
}

async fn run_rounds(options: &ChaosOptions, fixture: &Fixture) -> anyhow::Result<()> {
    let (rounds, downtime) =
        if options.short { (1, Duration::from_secs(2)) } else { (options.rounds, Duration::from_secs(5)) };
    let traffic = TrafficClients::start(&fixture.account, options.clients, options.seed, TrafficProfile::WideSizeRange);
    let mut longest_leader_pause = Duration::ZERO;
    let mut longest_limited_pause = Duration::ZERO;

    for round in 1..=rounds {
        let inject_faults = async {
            for fault in FAULTS {
                traffic.wait_for_writes().await.with_context(|| format!("before {fault}"))?;
                let pause = fault.inject(fixture, &traffic, downtime).await.context(fault)?;
                println!("round {round}: {fault}: longest pause between acknowledged writes {pause:.2?}");

                if fault.has_write_pause_limit() {
                    ensure!(pause <= Duration::from_secs(options.pause_max), "writes paused for {pause:?}");
                    longest_limited_pause = longest_limited_pause.max(pause);
                }
                if fault == Fault::Kill(Victims::Leader) {
                    longest_leader_pause = longest_leader_pause.max(pause);
                }
            }
            Ok(format!("{} faults", FAULTS.len()))
        };
        run_round(round, &traffic, inject_faults).await?;
    }

    let totals = traffic.stop().await?;
    println!("chaos test passed: {rounds} rounds, {} faults\n{totals}", rounds as usize * FAULTS.len());
    println!(
        "  longest pause of writes after a leader's death {longest_leader_pause:.2?}, after any one node's \
         {longest_limited_pause:.2?}"
    );
    Ok(())
}

impl Fault {
    /// Whether the router and a majority of the nodes keep running, so that writes must continue without a long pause.
    fn has_write_pause_limit(self) -> bool {
        match self {
            Self::Kill(victims) => victims.is_one_node(),
            Self::StopControlPlane | Self::StartControlPlane => true,
        }
    }

    /// Injects the fault, and restarts killed processes after `downtime`. Returns the longest time without an
    /// acknowledged write.
    async fn inject(self, fixture: &Fixture, traffic: &TrafficClients, downtime: Duration) -> anyhow::Result<Duration> {
        let cluster = &fixture.cluster;
        let mut processes = match self {
            Self::Kill(victims) => victims.find(cluster, &fixture.cell).await?,
            Self::StopControlPlane | Self::StartControlPlane => {
                cluster.processes_with_role(ProcessRole::ControlPlane, None).await?
            }
        };
        processes.retain(|process| process.alive || self == Self::StartControlPlane);
        ensure!(!processes.is_empty(), "no such process is running");
        let names = outage::names(&processes);

        traffic.write_acks.reset(clock::now());
        match self {
            Self::Kill(_) => {
                outage::kill(cluster, &processes).await?;
                tokio::time::sleep(downtime).await;
                outage::restart_in_degraded_fleet(cluster, &names, |name| names.contains(&name)).await?;

                let has_writes =
                    clock::wait_until(RESTART_TIMEOUT, async || traffic.write_acks.count_since_reset() > 0);
                ensure!(has_writes.await, "no write was acknowledged {RESTART_TIMEOUT:?} after the restart");
            }
            Self::StopControlPlane => {
                for name in names {
                    cluster.stop(name).await?;
                }
                tokio::time::sleep(downtime).await;
            }
            Self::StartControlPlane => outage::restart(cluster, &names).await?,
        }

        Ok(traffic.write_acks.longest_pause(clock::now()))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(victims) => write!(f, "kill -9 {victims}"),
            Self::StopControlPlane => f.write_str("stop the control plane"),
            Self::StartControlPlane => f.write_str("start the control plane"),
        }
    }
}
