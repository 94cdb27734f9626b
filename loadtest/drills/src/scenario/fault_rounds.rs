//! Runs rounds of faults under load, for the `crash`, `partition` and `powercut` tests. In each round, clients send
//! requests, a fault is injected and removed, and every key is verified.

use super::{
    runner::{Fixture, Scenario, run_round},
    traffic::{TrafficClients, TrafficProfile, TrafficTotals},
};
use crate::{
    faults::{ClusterOptions, outage},
    limits::{DOWNTIME_MAX, FAULT_DELAY_MAX, ROUNDS_PER_CLUSTER},
    service_under_test::ServiceOptions,
};
use anyhow::Context as _;
use bulkhead_loadtest::{
    clock,
    fleet::{ProcessInfo, ProcessRole},
    limits::RESTART_TIMEOUT,
};
use clap::Args;
use rand::{RngExt as _, seq::SliceRandom as _};
use std::{ops::RangeInclusive, time::Duration};

#[derive(Debug, Args)]
pub struct RoundOptions {
    #[command(flatten)]
    pub service: ServiceOptions,
    /// Number of rounds
    #[arg(long, default_value_t = 20)]
    pub rounds: u32,
    /// Clients that write, read, delete and list
    #[arg(long, default_value_t = 4)]
    pub clients: u64,
    /// Seed for the clients' choices and for the faults
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

impl RoundOptions {
    /// Injects `fault` at a random time in each round. `cluster_options` configures each cluster from its seed.
    pub async fn run_rounds(
        &self,
        name: &'static str,
        cluster_options: impl Fn(u64) -> ClusterOptions,
        mut fault: impl AsyncFnMut(&mut Fixture, &TrafficClients, u32) -> anyhow::Result<String>,
    ) -> anyhow::Result<()> {
        let mut totals = TrafficTotals::default();
        for (rounds, seed) in self.rounds_and_seed_per_cluster() {
            let drill = async |fixture: &mut Fixture| {
                let traffic = TrafficClients::start(&fixture.account, self.clients, seed, TrafficProfile::MostlySmall);
                for round in rounds {
                    let delayed_fault = async {
                        let delay = fixture.rng.random_range(Duration::ZERO..FAULT_DELAY_MAX);
                        tokio::time::sleep(delay).await;
                        Ok(format!("after {} ms, {}", delay.as_millis(), fault(fixture, &traffic, round).await?))
                    };
                    run_round(round, &traffic, delayed_fault).await?;
                    fixture
                        .cluster
                        .wait_until_ready(RESTART_TIMEOUT, &format!("not ready after round {round}"))
                        .await?;
                }
                traffic.stop().await
            };
            totals +=
                Scenario::new(name, cluster_options(seed), seed).keeping_files().run(&self.service, drill).await?;
        }

        println!("{name} passed: {} rounds, seed {}\n{totals}", self.rounds, self.seed);
        Ok(())
    }

    /// Returns the round numbers and the seed of each cluster. A new cluster is started every [`ROUNDS_PER_CLUSTER`]
    /// rounds, so that faults also hit clusters with little history, and the old cluster's disk space is freed.
    pub fn rounds_and_seed_per_cluster(&self) -> impl Iterator<Item = (RangeInclusive<u32>, u64)> + use<> {
        let rounds = self.rounds;
        let seed = self.seed;
        let first_round_numbers = (1..=rounds).step_by(ROUNDS_PER_CLUSTER);
        first_round_numbers.zip(seed..).map(move |(first, seed)| {
            let last = first.saturating_add(ROUNDS_PER_CLUSTER as u32 - 1).min(rounds);
            (first..=last, seed)
        })
    }
}

impl Fixture {
    /// Returns the cell's nodes in random order.
    pub async fn shuffled_nodes(&mut self) -> anyhow::Result<Vec<ProcessInfo>> {
        let mut nodes = self.nodes().await?;
        anyhow::ensure!(!nodes.is_empty(), "cell {} has no nodes", self.cell);
        nodes.shuffle(&mut self.rng);
        Ok(nodes)
    }

    /// Chooses the processes that fail together: one node, two nodes, the whole cell, or all processes that store data.
    /// The most likely is a single node, which must then recover its missing data from the others.
    pub async fn random_victims(&mut self) -> anyhow::Result<Vec<ProcessInfo>> {
        let mut victims = self.shuffled_nodes().await?;
        match self.rng.random_range(0..100) {
            0..35 => victims.truncate(1),
            35..60 => victims.truncate(2),
            60..85 => {}
            _ => {
                victims = self.cluster.all_processes().await?;
                victims.retain(|process| process.role != ProcessRole::Worker);
                victims.shuffle(&mut self.rng);
            }
        }
        Ok(victims)
    }

    /// Restarts killed processes after a random time, and describes how long they took to become ready.
    pub async fn restart_after_random_time(&mut self, names: &[&str]) -> anyhow::Result<String> {
        tokio::time::sleep(self.rng.random_range(Duration::ZERO..DOWNTIME_MAX)).await;
        let started_at = clock::now();
        outage::restart(&self.cluster, names).await.with_context(|| format!("restarting {}", names.join(", ")))?;
        Ok(format!("ready after {:.1?}", clock::now() - started_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        options: RoundOptions,
    }

    #[test]
    fn each_round_runs_once_and_each_cluster_has_its_own_seed() {
        let program = Program::try_parse_from(["x", "--rounds", "95", "--seed", "7"]).expect("valid");
        let rounds_and_seed_per_cluster: Vec<_> = program.options.rounds_and_seed_per_cluster().collect();
        let rounds: Vec<u32> = rounds_and_seed_per_cluster.iter().flat_map(|(rounds, _)| rounds.clone()).collect();
        assert_eq!(rounds, (1..=95).collect::<Vec<_>>());
        let seeds: Vec<u64> = rounds_and_seed_per_cluster.iter().map(|(_, seed)| *seed).collect();
        assert_eq!(seeds, (7..7 + seeds.len() as u64).collect::<Vec<_>>());
    }
}
