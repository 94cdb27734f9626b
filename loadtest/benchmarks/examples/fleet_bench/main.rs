//! Measures a real control plane and one real router against mock cells and routers. `make bench-fleet` runs it, and
//! docs/internals/fleet-scale.md describes the method.

mod cells;
mod mock_clients;
mod processes;
mod records;

use anyhow::{Result, ensure};
use bulkhead_api::{
    ControlPlaneStatus, FleetOverview, RecoveryStatus,
    health::{HealthReport, ProblemKind},
};
use bulkhead_loadtest::machine;
use bulkhead_model::api::{
    cell::CELL_SUMMARY,
    control_plane::{ClaimBucket, ClaimResponse},
};
use bulkhead_service::{Env, client::full_body};
use cells::MockFleet;
use clap::Parser;
use http::Method;
use processes::Processes;
use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

const MACHINE_TOKEN: &str = "the-token-of-cells-and-routers-in-a-benchmark";
/// The address on which the benchmark's servers listen. It differs from 127.0.0.1, so that thousands of mock nodes do
/// not use up the ports of other programs.
const LOOPBACK_IP: [u8; 4] = [127, 77, 0, 1];
const TIMEOUT: Duration = Duration::from_secs(30);
/// Each reported latency is the worst of this many samples.
const SAMPLES: usize = 5;

#[derive(Parser)]
struct Arguments {
    /// Directory containing the programs.
    #[arg(long)]
    bin: PathBuf,
    #[arg(long, value_delimiter = ',', default_value = "10,100,1000")]
    cells: Vec<usize>,
    /// Accounts per cell.
    #[arg(long, default_value_t = 1_000)]
    accounts: usize,
    #[arg(long, default_value_t = 200)]
    routers: usize,
    /// How long the idle leader is measured. Some periodic work runs only once a minute.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    for &cells in &arguments.cells {
        println!("\n{cells} cells, {} accounts, {} routers", cells * arguments.accounts, arguments.routers);
        let env = Env::system();
        let fleet = MockFleet::new(env.clone(), cells, arguments.accounts)?;
        let node_arguments = fleet.serve_cells().await?;
        let mut bench = Bench {
            processes: Processes::prepare(&arguments.bin, &fleet, &node_arguments).await?,
            fleet,
            routing_table_versions: Vec::new(),
        };

        bench
            .run(&arguments)
            .await
            .inspect_err(|_| eprintln!("The logs are in {}", bench.processes.disable_dir_cleanup().display()))?;

        bench.processes.stop().await?;
        env.tasks.shutdown(TIMEOUT).await;
    }

    Ok(())
}

struct Bench {
    fleet: Arc<MockFleet>,
    processes: Processes,
    routing_table_versions: Vec<watch::Receiver<u64>>,
}

impl Bench {
    async fn run(&mut self, arguments: &Arguments) -> Result<()> {
        let accounts = self.fleet.cells.len() * arguments.accounts;
        self.processes.start("control-plane")?;
        let recovery_time = self.retry_until_ok(60 * TIMEOUT, async || {
            let recovery: RecoveryStatus = self.processes.get("/v1/recovery").await?;
            ensure!(recovery.is_complete && recovery.conflicts.is_empty(), "{recovery:?}");
            Ok(())
        });

        print_duration("restore --from-cells", recovery_time.await?);
        let status: ControlPlaneStatus = self.processes.get("/v1/status").await?;
        ensure!(status.accounts == Some(accounts as u64), "{:?} accounts were restored", status.accounts);
        print_memory("peak memory of the restore", self.processes.control_plane_stat(machine::peak_resident_bytes)?);
        self.processes.start("router")?;
        self.retry_until_ok(10 * TIMEOUT, async || self.processes.router_table_version(&self.fleet).await.map(drop))
            .await?;
        self.routing_table_versions = mock_clients::start(&self.fleet, &self.processes, arguments.routers - 1).await?;
        self.retry_until_ok(4 * TIMEOUT, async || self.check_health().await).await?;

        // A failed check is reported at the end, so that the other measurements can help to explain it.
        let idle_result =
            self.measure_idle(Duration::from_secs(arguments.seconds)).await.and(self.check_health().await);
        self.measure_latencies("healthy").await?;
        if accounts <= 100_000 {
            let started_at = self.fleet.env.clock.now();
            let line_count = self.processes.run_cli(&["usage", "--csv"]).await?.lines().count();
            print_duration("usage", self.fleet.env.clock.now() - started_at);
            ensure!(line_count == accounts + 1, "usage printed {line_count} lines");
        }

        println!(" with one hung cell");
        self.fleet.cells[0].is_hung.store(true, Relaxed);
        let detection_time = self.retry_until_ok(TIMEOUT, async || {
            let health: HealthReport = self.processes.get("/v1/health").await?;
            let down_cells: Vec<_> =
                health.problems.iter().filter(|problem| problem.kind == ProblemKind::CellDown).collect();
            ensure!(
                matches!(down_cells[..], [problem] if problem.subject == "cell c1"),
                "{} cells are down",
                down_cells.len()
            );

            Ok(())
        });

        print_duration("until health reports the cell", detection_time.await?);
        let hung_cell_result = self.measure_idle(Duration::from_secs(arguments.seconds.min(15))).await;
        idle_result.and(hung_cell_result).and(self.measure_latencies("hung").await)
    }

    /// Retries a check until it succeeds. Returns the elapsed time.
    async fn retry_until_ok(&self, timeout: Duration, check: impl AsyncFn() -> Result<()>) -> Result<Duration> {
        let clock = &self.fleet.env.clock;
        let started_at = self.fleet.env.clock.now();
        loop {
            let result = check().await;
            let elapsed = clock.now() - started_at;
            if result.is_ok() || elapsed > timeout {
                return result.map(|()| elapsed);
            }
            sleep((elapsed / 10).min(Duration::from_millis(250))).await;
        }
    }

    async fn check_health(&self) -> Result<()> {
        let HealthReport { problems, .. } = self.processes.get("/v1/health").await?;
        ensure!(problems.is_empty(), "{} problems, including {:?}", problems.len(), problems[0]);
        ensure!(
            self.fleet.cells.iter().all(|cell| cell.probe_gaps.lock().last_event_at.is_some()),
            "some cells were never probed"
        );
        Ok(())
    }

    /// Measures the CPU time and memory of the idle control plane. Fails if it did not poll and probe every cell on
    /// schedule, because skipped work would make the CPU time look too low.
    async fn measure_idle(&self, duration: Duration) -> Result<()> {
        let clock = &self.fleet.env.clock;
        let cells = &self.fleet.cells[1..];
        let take_longest_gaps = || {
            let summary_gap = cells.iter().map(|cell| cell.summary_poll_gaps.lock().take_longest(clock.now())).max();
            let probe_gap = cells.iter().map(|cell| cell.probe_gaps.lock().take_longest(clock.now())).max();
            (summary_gap.unwrap_or_default(), probe_gap.unwrap_or_default())
        };

        take_longest_gaps();
        self.fleet.call_counts.lock().clear();
        let cpu_before = self.processes.control_plane_cpu_time()?;
        sleep(duration).await;
        println!(
            "  {:<44}{:.3} cores",
            "idle leader",
            (self.processes.control_plane_cpu_time()? - cpu_before).div_duration_f64(duration)
        );

        print_memory("resident memory", self.processes.control_plane_stat(machine::resident_bytes)?);
        let (summary_gap, probe_gap) = take_longest_gaps();
        let calls = self.fleet.call_counts.lock().clone();
        print_duration("longest gap between summaries of a cell", summary_gap);
        print_duration("longest gap between probes of a cell", probe_gap);
        for (call, count) in &calls {
            println!("    {call:<42}{:.1}/s", *count as f64 / duration.as_secs_f64());
        }

        ensure!(
            calls.contains_key(CELL_SUMMARY.spec.path) && summary_gap.as_secs() < 4,
            "not all cells were observed in time"
        );
        ensure!(probe_gap.as_secs() < 10, "not all cells were probed in time");
        ensure!(!calls.keys().any(|call| call.starts_with("failed")), "some calls to the control plane failed");
        Ok(())
    }

    async fn measure_latencies(&self, phase: &str) -> Result<()> {
        let Self { fleet, processes, routing_table_versions } = self;
        self.measure_worst_latency("health", async |_| {
            serde_json::from_str::<HealthReport>(&processes.run_cli(&["health", "--json"]).await?)?;
            Ok(())
        })
        .await?;

        self.measure_worst_latency("fleet", async |_| {
            let FleetOverview { cells, .. } = serde_json::from_str(&processes.run_cli(&["fleet", "--json"]).await?)?;
            let running_cells = fleet.cells.iter().filter(|cell| !cell.is_hung.load(Relaxed)).count();
            ensure!(
                cells.iter().filter(|cell| cell.ready_nodes == 3).count() == running_cells,
                "some cells are not ready"
            );
            Ok(())
        })
        .await?;

        self.measure_worst_latency("/metrics", async |_| {
            let request =
                processes.admin_client.build_request(Method::GET, processes.api_address, "/metrics", full_body(""))?;
            ensure!(processes.admin_client.call(request, TIMEOUT, usize::MAX).await?.status().is_success());
            Ok(())
        })
        .await?;

        self.measure_worst_latency("routing change at all routers", async |sample| {
            let version_before = processes.router_table_version(fleet).await?;
            let claim = ClaimBucket { bucket: format!("{phase}-{sample}"), account: fleet.cells[1].accounts[0] };
            let _: ClaimResponse = processes
                .admin_client
                .call_json(Method::POST, processes.api_address, "/v1/buckets", Some(&claim), TIMEOUT)
                .await?;

            let propagation = self.retry_until_ok(TIMEOUT, async || {
                ensure!(
                    processes.router_table_version(fleet).await? > version_before,
                    "the router did not get the change"
                );
                ensure!(
                    routing_table_versions.iter().all(|version| *version.borrow() > version_before),
                    "a stand-in router did not get the change"
                );
                Ok(())
            });

            propagation.await.map(drop)
        })
        .await
    }

    async fn measure_worst_latency(&self, name: &str, run: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
        let clock = &self.fleet.env.clock;
        let mut worst_latency = Duration::ZERO;
        for sample in 0..SAMPLES {
            let started_at = clock.now();
            run(sample).await?;
            worst_latency = worst_latency.max(clock.now() - started_at);
        }

        print_duration(name, worst_latency);
        Ok(())
    }
}

fn print_duration(name: &str, duration: Duration) {
    println!("  {name:<44}{:.3} s", duration.as_secs_f64());
}

fn print_memory(name: &str, bytes: u64) {
    println!("  {name:<44}{} MiB", bytes >> 20);
}
