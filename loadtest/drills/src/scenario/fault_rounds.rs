//! Runs rounds of faults under load, for the `crash`, `partition` and `powercut` tests. In each round, clients send
//! requests, a fault is injected and removed, and every key is verified.

use super::traffic::{
    TrafficClients, TrafficProfile,
    verify::{self, VerifyStats},
};
use crate::{
    faults::ClusterOptions,
    limits::{DOWNTIME_MAX, FAULT_DELAY_MAX, ROUNDS_PER_CLUSTER},
    oracle::OperationCounts,
    service_under_test::{ServiceOptions, ServiceUnderTest},
};
use bulkhead_loadtest::{
    client::S3Target,
    clock,
    fleet::{LocalCluster, ProcessInfo, ProcessRole},
    limits::{AVAILABILITY_TIMEOUT, RESTART_TIMEOUT},
};
use bulkhead_model::CellId;
use clap::Args;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use std::{fmt, ops::RangeInclusive, sync::Arc, time::Duration};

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

/// The processes that fail together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureScope {
    OneNode,
    TwoNodes,
    AllNodes,
    /// The nodes of all cells, the router and the control plane.
    Everything,
}

/// A test cluster with its running clients, on which rounds of faults are run.
pub struct FaultRoundFixture {
    service: ServiceUnderTest,
    pub cluster: LocalCluster,
    pub cell: CellId,
    pub traffic: TrafficClients,
    pub rng: StdRng,
    target: Arc<S3Target>,
    bucket: String,
    total_verify_stats: VerifyStats,
}

/// Totals over all clusters of a run.
#[derive(Debug, Default)]
pub struct RunTotals {
    operation_counts: OperationCounts,
    verify_stats: VerifyStats,
}

/// The results of a round after the killed processes were restarted.
#[derive(Debug, Clone, Copy)]
pub struct RestartStats {
    pub duration: Duration,
    pub verify_stats: VerifyStats,
}

impl fmt::Display for RestartStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let VerifyStats { objects, bytes, absent_keys } = self.verify_stats;
        let seconds = self.duration.as_secs_f64();
        let mib = bytes >> 20;
        write!(
            f,
            "writes back after {seconds:.1} s; {objects} objects ({mib} MiB) equal, {absent_keys} keys correctly absent"
        )
    }
}

impl std::ops::AddAssign for RunTotals {
    fn add_assign(&mut self, other: Self) {
        self.operation_counts += other.operation_counts;
        self.verify_stats += other.verify_stats;
    }
}

impl fmt::Display for RunTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OperationCounts {
            puts_acknowledged,
            deletes_acknowledged,
            writes_with_unknown_outcome: writes_unknown,
            writes_rejected,
            ..
        } = self.operation_counts;
        let OperationCounts { reads_checked, listings_checked, .. } = self.operation_counts;
        let VerifyStats { objects, bytes, absent_keys } = self.verify_stats;

        writeln!(
            f,
            "  acknowledged: {puts_acknowledged} puts, {deletes_acknowledged} deletes; unknown: {writes_unknown}; \
             refused or never sent: {writes_rejected}"
        )?;

        writeln!(f, "  checked under load: {reads_checked} reads, {listings_checked} listings; none stale, none lost")?;
        let mib = bytes >> 20;
        write!(
            f,
            "  verified at rest: {objects} objects ({mib} MiB) equal byte for byte, {absent_keys} keys correctly absent"
        )
    }
}

impl RoundOptions {
    /// Calls `run_round` for each round number. `cluster_options` configures each cluster from its seed.
    ///
    /// # Errors
    /// Fails if a cluster does not start or a round fails. The files of a failed round are kept.
    pub async fn run_rounds(
        &self,
        name: &str,
        cluster_options: impl Fn(u64) -> ClusterOptions,
        mut run_round: impl AsyncFnMut(&mut FaultRoundFixture, u32) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut totals = RunTotals::default();
        for (round_numbers, seed) in self.rounds_and_seed_per_cluster() {
            let mut fixture = FaultRoundFixture::start(self, seed, cluster_options(seed), name).await?;
            for number in round_numbers {
                run_round(&mut fixture, number).await.inspect_err(|_| fixture.report_failure())?;
            }
            totals += fixture.stop().await?;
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

impl FailureScope {
    /// Chooses a scope at random. The most likely is a single node, which must then recover its missing data from the
    /// others.
    pub fn random(rng: &mut StdRng) -> Self {
        match rng.random_range(0..100) {
            0..35 => Self::OneNode,
            35..60 => Self::TwoNodes,
            60..85 => Self::AllNodes,
            _ => Self::Everything,
        }
    }
}

impl FaultRoundFixture {
    /// Starts a private (temporary) cluster with its own account and clients.
    ///
    /// # Errors
    /// Fails if the cluster does not start.
    pub async fn start(
        options: &RoundOptions,
        seed: u64,
        cluster_options: ClusterOptions,
        name: &str,
    ) -> anyhow::Result<Self> {
        let service = options.service.start_private_cluster(cluster_options).await?;
        let (target, cell) = service.new_account_target_and_cell(name).await?;
        let bucket = super::create_unique_bucket(&target, name).await?;
        println!("{name} in cell {cell}, bucket {bucket}, seed {seed}");

        let traffic = TrafficClients::start(&target, &bucket, options.clients, seed, TrafficProfile::MostlySmall);
        let rng = StdRng::seed_from_u64(seed);
        let cluster = service.cluster.clone();
        let total_verify_stats = VerifyStats::default();
        Ok(Self { service, cluster, cell, traffic, rng, target, bucket, total_verify_stats })
    }

    /// Returns the service under test.
    pub fn service(&mut self) -> &mut ServiceUnderTest {
        &mut self.service
    }

    /// Lets the clients run for a random time, and returns that time.
    ///
    /// # Errors
    /// Fails if no write succeeds, or a client receives a wrong response.
    pub async fn run_traffic_for_random_time(&mut self) -> anyhow::Result<Duration> {
        self.traffic.wait_for_writes(AVAILABILITY_TIMEOUT).await?;
        let delay = self.rng.random_range(Duration::ZERO..FAULT_DELAY_MAX);
        tokio::time::sleep(delay).await;
        Ok(delay)
    }

    /// Chooses the processes that fail, and returns their names.
    ///
    /// # Errors
    /// Fails if the processes cannot be listed.
    pub async fn choose_victims(&mut self, scope: FailureScope) -> anyhow::Result<Vec<String>> {
        let mut processes = self.cluster.all_processes().await?;
        let is_node =
            |process: &ProcessInfo| process.role == ProcessRole::Cell && process.cell.as_ref() == Some(&self.cell);
        processes.retain(|process| {
            (scope == FailureScope::Everything && process.role != ProcessRole::Worker) || is_node(process)
        });
        processes.shuffle(&mut self.rng);

        processes.truncate(match scope {
            FailureScope::OneNode => 1,
            FailureScope::TwoNodes => 2,
            FailureScope::AllNodes | FailureScope::Everything => usize::MAX,
        });

        anyhow::ensure!(!processes.is_empty(), "cell {} has no nodes", self.cell);
        Ok(processes.into_iter().map(|process| process.name).collect())
    }

    /// Restarts the killed processes after a random time, waits until writes are acknowledged, and verifies every key.
    ///
    /// # Errors
    /// Fails if a process does not become ready, or an acknowledged write is missing.
    pub async fn restart_and_verify(&mut self, killed_names: &[&str]) -> anyhow::Result<RestartStats> {
        tokio::time::sleep(self.rng.random_range(Duration::ZERO..DOWNTIME_MAX)).await;
        let started_at = clock::now();
        self.cluster.start_all(killed_names).await?;
        self.cluster
            .wait_until_ready(RESTART_TIMEOUT, &format!("not ready {RESTART_TIMEOUT:?} after the restart"))
            .await?;
        self.traffic.wait_for_writes(AVAILABILITY_TIMEOUT).await?;
        let duration = clock::now() - started_at;
        let verify_stats = self.verify().await?;
        Ok(RestartStats { duration, verify_stats })
    }

    /// Verifies every key of every client.
    ///
    /// # Errors
    /// See [`verify::verify_all_keys`].
    pub async fn verify(&mut self) -> anyhow::Result<VerifyStats> {
        let verify_stats = verify::verify_all_keys(&self.traffic, &self.target, &self.bucket).await?;
        self.traffic.check_no_violations()?;
        self.total_verify_stats += verify_stats;
        Ok(verify_stats)
    }

    /// Stops the clients and the cluster.
    ///
    /// # Errors
    /// See [`TrafficClients::stop`].
    pub async fn stop(self) -> anyhow::Result<RunTotals> {
        Ok(RunTotals { operation_counts: self.traffic.stop().await?, verify_stats: self.total_verify_stats })
    }

    /// Prints the logs and keeps the files of a failed run.
    pub fn report_failure(&mut self) {
        eprintln!("{}", self.service.log_tails());
        match self.service.private_cluster().map(|private_cluster| private_cluster.preserve_files()) {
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
