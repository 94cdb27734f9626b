//! Runs a drill. A drill consists of a workload, a fault and a check, on the fleet that its [`Scenario`] describes.
//!
//! | Workload | Check |
//! |---|---|
//! | [`TrafficClients`] write, read and list | Every response and every key agrees with the acknowledged writes |
//! | [`ProbeClients`](super::probe_clients::ProbeClients) send small requests at a steady rate | Errors and latency |
//! | An [`ObjectSet`](super::objects::ObjectSet) is written once | Every object reads back unchanged |
//!
//! A fault is a future that uses [`crate::faults`] and undoes its damage. [`run_round`] runs it under traffic, and then
//! checks every key.

use super::traffic::TrafficClients;
use crate::{
    faults::ClusterOptions,
    limits::{MACHINE_FREE_BYTES_MIN, PROGRESS_INTERVAL, STATUS_POLL_INTERVAL},
    service_under_test::{ServiceOptions, ServiceUnderTest, Tenant},
};
use anyhow::Context as _;
use bulkhead_api::{AccountMove, CellStorage, MoveOverview};
use bulkhead_loadtest::{
    clock,
    fleet::{LocalCluster, ProcessInfo, ProcessRole},
    load::LoadAccount,
    machine,
};
use bulkhead_model::{AccountId, CellId};
use rand::{SeedableRng as _, rngs::StdRng};
use std::time::Duration;

/// The fleet that a drill needs.
#[derive(Debug, Clone, Copy, Default)]
pub struct Scenario {
    name: &'static str,
    cluster_options: ClusterOptions,
    seed: u64,
    required_bytes: Option<u64>,
    allows_running_fleet: bool,
    keeps_files: bool,
}

/// A running fleet, and the account that the drill uses.
pub struct Fixture {
    pub service: ServiceUnderTest,
    pub cluster: LocalCluster,
    pub cell: CellId,
    pub account_id: AccountId,
    pub account: LoadAccount,
    pub rng: StdRng,
}

impl Scenario {
    /// A drill that requires `--private-cluster`.
    pub fn new(name: &'static str, cluster_options: ClusterOptions, seed: u64) -> Self {
        Self { name, cluster_options, seed, ..Self::default() }
    }

    /// A drill that can also use a fleet that is already running.
    pub fn on_any_fleet(name: &'static str, cluster_options: ClusterOptions, seed: u64) -> Self {
        Self { allows_running_fleet: true, ..Self::new(name, cluster_options, seed) }
    }

    /// Requires this much free disk space, in addition to [`MACHINE_FREE_BYTES_MIN`].
    pub fn requiring_bytes(self, bytes: u64) -> Self {
        Self { required_bytes: Some(bytes), ..self }
    }

    /// Keeps a copy of the fleet's files if the drill fails.
    pub fn keeping_files(self) -> Self {
        Self { keeps_files: true, ..self }
    }

    /// Creates an account with a bucket, and runs `drill`. If that fails, prints the cell's storage state and the logs.
    pub async fn run<T>(
        self,
        options: &ServiceOptions,
        drill: impl AsyncFnOnce(&mut Fixture) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let service = if self.allows_running_fleet {
            options.connect_or_start_with(self.cluster_options).await?
        } else {
            options.start_private_cluster(self.cluster_options).await?
        };
        let cluster = service.cluster.clone();
        if let Some(bytes) = self.required_bytes {
            machine::check_free_space(cluster.data_dir(), bytes.saturating_add(MACHINE_FREE_BYTES_MIN))?;
        }

        let Tenant { id: account_id, cell, account } = service.create_tenant(self.name).await?;
        println!("{} in cell {cell}, bucket {}, seed {}", self.name, account.bucket, self.seed);
        let rng = StdRng::seed_from_u64(self.seed);
        let mut fixture = Fixture { service, cluster, cell, account_id, account, rng };

        match drill(&mut fixture).await {
            Ok(value) => Ok(value),
            Err(error) => Err(self.diagnose(&mut fixture, error).await),
        }
    }

    async fn diagnose(self, fixture: &mut Fixture, error: anyhow::Error) -> anyhow::Error {
        // Clients may write as fast as they can, so the space that they need is not always known in advance.
        let free_space = machine::check_free_space(fixture.cluster.data_dir(), MACHINE_FREE_BYTES_MIN);
        eprintln!("{}", fixture.service.log_tails());
        if self.keeps_files {
            match fixture.service.private_cluster().and_then(|cluster| cluster.preserve_files()) {
                Ok(copy) => eprintln!("all files are kept in {}", copy.display()),
                Err(error) => eprintln!("the files could not be kept: {error:#}"),
            }
        }

        match fixture.storage().await {
            Ok(storage) => eprintln!("{storage:#?}"),
            Err(error) => eprintln!("the cell cannot be shown: {error:#}"),
        }
        match free_space {
            Ok(()) => error,
            Err(shortage) => error.context(format!("the disk may have filled up: {shortage}")),
        }
    }
}

impl Fixture {
    /// The processes of the cell.
    pub async fn nodes(&self) -> anyhow::Result<Vec<ProcessInfo>> {
        self.cluster.processes_with_role(ProcessRole::Cell, Some(&self.cell)).await
    }

    /// The storage reports of the cell's nodes.
    pub async fn storage(&self) -> anyhow::Result<CellStorage> {
        Ok(self.cluster.cell_details(&self.cell).await?.storage)
    }

    /// Runs `bulkhead account COMMAND ACCOUNT OPTIONS` for the drill's account.
    pub async fn account_command(&self, command: &[&str], options: &[&str]) -> anyhow::Result<String> {
        let account = self.account_id.to_string();
        self.cluster.run_cli(&[&["account"], command, &[&account], options].concat()).await
    }

    /// Raises the account's rate limits, which are a share of what the blueprint declares, beyond this machine's speed.
    pub async fn lift_rate_limits(&self) -> anyhow::Result<()> {
        let requests = ["--read-requests=1000000", "--write-requests=1000000"];
        let bytes = ["--bytes-in=1024GiB", "--bytes-out=1024GiB"];
        self.cluster.set_account_limits(self.account_id, &[requests, bytes].concat()).await
    }

    /// The move of the drill's account out of the cell `from`, if one is listed.
    pub async fn account_move(&self, from: &CellId) -> anyhow::Result<Option<AccountMove>> {
        let overview: MoveOverview = self.cluster.run_cli_json(&["account", "moves"]).await?;
        Ok(overview.moves.into_iter().find(|entry| entry.account_id == self.account_id && entry.from == *from))
    }

    /// Creates another account in the same cell. Call it before the cell has data or load, because the control plane
    /// then places new accounts elsewhere.
    pub async fn create_neighbour(&self) -> anyhow::Result<LoadAccount> {
        Ok(self.service.create_tenant_in("quiet", |cell| *cell == self.cell).await?.account)
    }
}

/// Runs `fault` while the clients write, and verifies every key after writes have resumed. `fault` returns a
/// description of what it did.
pub async fn run_round(
    round: u32,
    traffic: &TrafficClients,
    fault: impl Future<Output = anyhow::Result<String>>,
) -> anyhow::Result<()> {
    let steps = async {
        traffic.wait_for_writes().await?;
        let description = fault.await?;

        let repaired_at = clock::now();
        traffic.wait_for_writes().await.with_context(|| description.clone())?;
        let delay = clock::now() - repaired_at;

        let verify_stats = traffic.verify().await.with_context(|| description.clone())?;
        println!("round {round}: {description}; writes resumed {delay:.1?} later; {verify_stats}");
        anyhow::Ok(())
    };
    steps.await.with_context(|| format!("round {round}"))
}

/// Calls `attempt` until it succeeds, and reports slow progress. After `timeout`, fails with `problem` and the last
/// error.
pub async fn poll<T>(
    problem: &str,
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let started_at = clock::now();
    let mut next_report = PROGRESS_INTERVAL;
    loop {
        let result = attempt().await;
        let waited = clock::now() - started_at;
        match result {
            Err(error) if waited < timeout && waited >= next_report => {
                println!("  after {waited:.0?}: {error:#}");
                next_report = waited + PROGRESS_INTERVAL;
            }
            Err(_) if waited < timeout => {}
            result => return result.with_context(|| format!("{problem} after {waited:.0?}")),
        }
        tokio::time::sleep(STATUS_POLL_INTERVAL).await;
    }
}
