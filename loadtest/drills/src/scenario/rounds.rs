//! Rounds of faults under load, shared by several scenarios: clients work, processes die and restart, and every key is verified. A round
//! takes seconds.

use super::traffic::{
    Sizes, Traffic,
    verify::{self, Verified},
};
use crate::{
    faults::ClusterOptions,
    limits::{DEAD_FOR_MAX, ROUNDS_PER_CLUSTER, STRIKE_WITHIN},
    oracle::Summary,
    settings::{Service, Site},
};
use bulkhead_loadtest::{
    client::Target,
    clock,
    fleet::{Cluster, ListedProcess, Role},
    limits::{RESTART_TIMEOUT, VERIFY_TIMEOUT},
};
use bulkhead_model::CellId;
use clap::Args;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use std::{fmt, ops::RangeInclusive, sync::Arc, time::Duration};

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    pub service: Service,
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

/// The processes that fail together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Who {
    OneNode,
    TwoNodes,
    AllNodes,
    /// The nodes of all cells, the router and the control plane.
    Everything,
}

/// A cluster under load.
pub struct FaultRun {
    site: Site,
    pub cluster: Cluster,
    pub cell: CellId,
    pub traffic: Traffic,
    pub dice: StdRng,
    target: Arc<Target>,
    bucket: String,
    total: Verified,
}

/// Totals over all clusters of a run.
#[derive(Debug, Default)]
pub struct Tally {
    seen: Summary,
    verified: Verified,
}

/// Results of a round after recovery.
#[derive(Debug, Clone, Copy)]
pub struct After {
    pub back: Duration,
    pub verified: Verified,
}

impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verified { objects, bytes, absent } = self.verified;
        let seconds = self.back.as_secs_f64();
        let mib = bytes >> 20;
        write!(
            f,
            "writes back after {seconds:.1} s; {objects} objects ({mib} MiB) equal, {absent} keys correctly absent"
        )
    }
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.seen += other.seen;
        self.verified += other.verified;
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { puts_acknowledged, deletes_acknowledged, writes_unknown, writes_refused, .. } = self.seen;
        let Summary { reads_checked, listings_checked, .. } = self.seen;
        let Verified { objects, bytes, absent } = self.verified;
        writeln!(
            f,
            "  acknowledged: {puts_acknowledged} puts, {deletes_acknowledged} deletes; unknown: {writes_unknown}; \
             refused or never sent: {writes_refused}"
        )?;
        writeln!(f, "  checked under load: {reads_checked} reads, {listings_checked} listings; none stale, none lost")?;
        let mib = bytes >> 20;
        write!(
            f,
            "  verified at rest: {objects} objects ({mib} MiB) equal byte for byte, {absent} keys correctly absent"
        )
    }
}

impl Options {
    /// Runs `round` for each round number, on clusters that `ground` configures from their seed.
    ///
    /// # Errors
    /// When a cluster does not start, or a round fails. The files of a failed round are kept.
    pub async fn play(
        &self,
        name: &str,
        ground: impl Fn(u64) -> ClusterOptions,
        mut round: impl AsyncFnMut(&mut FaultRun, u32) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut tally = Tally::default();
        for (numbers, seed) in self.clusters() {
            let mut arena = FaultRun::open(self, seed, ground(seed), name).await?;
            for number in numbers {
                round(&mut arena, number).await.inspect_err(|_| arena.explain())?;
            }
            tally += arena.close().await?;
        }
        println!("{name} passed: {} rounds, seed {}\n{tally}", self.rounds, self.seed);
        Ok(())
    }

    /// The rounds of each cluster and its seed. A cluster is replaced after some rounds, so that early states are tested again and its disk
    /// space is freed.
    pub fn clusters(&self) -> impl Iterator<Item = (RangeInclusive<u32>, u64)> + use<> {
        let rounds = self.rounds;
        let seed = self.seed;
        let firsts = (1..=rounds).step_by(ROUNDS_PER_CLUSTER);
        firsts.zip(seed..).map(move |(first, seed)| {
            let last = first.saturating_add(ROUNDS_PER_CLUSTER as u32 - 1).min(rounds);
            (first..=last, seed)
        })
    }
}

impl Who {
    /// Most often one node fails: its missing data must then come from the others.
    pub fn draw(dice: &mut StdRng) -> Self {
        match dice.random_range(0..100) {
            0..35 => Self::OneNode,
            35..60 => Self::TwoNodes,
            60..85 => Self::AllNodes,
            _ => Self::Everything,
        }
    }
}

impl FaultRun {
    /// Starts a private cluster with its own account and clients.
    ///
    /// # Errors
    /// When it does not come up.
    pub async fn open(options: &Options, seed: u64, ground: ClusterOptions, name: &str) -> anyhow::Result<Self> {
        let site = options.service.open_on(ground).await?;
        let (target, cell) = site.new_account(name).await?;
        let bucket = super::new_bucket(&target, name).await?;
        println!("{name} in cell {cell}, bucket {bucket}, seed {seed}");
        let traffic = Traffic::start(&target, &bucket, options.clients, seed, Sizes::Small);
        let dice = StdRng::seed_from_u64(seed);
        let cluster = site.cluster.clone();
        let total = Verified::default();
        Ok(Self { site, cluster, cell, traffic, dice, target, bucket, total })
    }

    /// The site of the cluster.
    pub fn site(&mut self) -> &mut Site {
        &mut self.site
    }

    /// Lets the clients work for a random time.
    ///
    /// # Errors
    /// When no write succeeds, or a client got a wrong answer.
    pub async fn work(&mut self) -> anyhow::Result<Duration> {
        self.traffic.expect_flow(VERIFY_TIMEOUT).await?;
        let moment = self.dice.random_range(Duration::ZERO..STRIKE_WITHIN);
        tokio::time::sleep(moment).await;
        Ok(moment)
    }

    /// Chooses the processes that fail, by name.
    ///
    /// # Errors
    /// When the processes cannot be listed.
    pub async fn choose(&mut self, who: Who) -> anyhow::Result<Vec<String>> {
        let mut rows = self.cluster.list().await?;
        let is_node = |row: &ListedProcess| row.role == Role::Cell && row.cell.as_ref() == Some(&self.cell);
        rows.retain(|row| (who == Who::Everything && row.role != Role::Worker) || is_node(row));
        rows.shuffle(&mut self.dice);
        rows.truncate(match who {
            Who::OneNode => 1,
            Who::TwoNodes => 2,
            Who::AllNodes | Who::Everything => usize::MAX,
        });
        anyhow::ensure!(!rows.is_empty(), "cell {} has no nodes", self.cell);
        Ok(rows.into_iter().map(|row| row.name).collect())
    }

    /// Starts the dead processes after a random time, waits until writes are acknowledged, and verifies every key.
    ///
    /// # Errors
    /// When a process does not become ready, or anything acknowledged is missing.
    pub async fn recover(&mut self, dead: &[&str]) -> anyhow::Result<After> {
        tokio::time::sleep(self.dice.random_range(Duration::ZERO..DEAD_FOR_MAX)).await;
        let begun = clock::now();
        self.cluster.start_all(dead).await?;
        self.cluster.expect_ready(RESTART_TIMEOUT, &format!("not ready {RESTART_TIMEOUT:?} after the restart")).await?;
        self.traffic.expect_flow(VERIFY_TIMEOUT).await?;
        let back = clock::now() - begun;
        let verified = self.verify().await?;
        Ok(After { back, verified })
    }

    /// Verifies every key of every client.
    ///
    /// # Errors
    /// As [`verify::all`].
    pub async fn verify(&mut self) -> anyhow::Result<Verified> {
        let verified = verify::all(&self.traffic, &self.target, &self.bucket).await?;
        self.traffic.check()?;
        self.total += verified;
        Ok(verified)
    }

    /// Stops the clients and the cluster.
    ///
    /// # Errors
    /// As [`Traffic::stop`].
    pub async fn close(self) -> anyhow::Result<Tally> {
        Ok(Tally { seen: self.traffic.stop().await?, verified: self.total })
    }

    /// Prints the logs and keeps the files of a failed run.
    pub fn explain(&mut self) {
        eprintln!("{}", self.site.logs());
        match self.site.private().map(|private| private.keep()) {
            Some(Ok(copy)) => eprintln!("all files are kept in {}", copy.display()),
            Some(Err(error)) => eprintln!("the files could not be kept: {error:#}"),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn every_round_is_played_once_and_each_cluster_has_its_own_seed() {
        let program = Program::try_parse_from(["x", "--rounds", "95", "--seed", "7"]).expect("valid");
        let clusters: Vec<_> = program.options.clusters().collect();
        let rounds: Vec<u32> = clusters.iter().flat_map(|(rounds, _)| rounds.clone()).collect();
        assert_eq!(rounds, (1..=95).collect::<Vec<_>>());
        let seeds: Vec<u64> = clusters.iter().map(|(_, seed)| *seed).collect();
        assert_eq!(seeds, (7..7 + seeds.len() as u64).collect::<Vec<_>>());
    }
}
