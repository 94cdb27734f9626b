//! Measures a real control plane and one real router against stand-in cells and routers. `make bench-fleet` runs it, and
//! docs/internals/fleet-scale.md describes the method.

mod callers;
mod cells;
mod processes;
mod records;

use anyhow::{Result, ensure};
use bulkhead_api::{
    Fleet, Recovery, Status,
    health::{Health, Kind},
};
use bulkhead_model::api::{
    cell::SUMMARY_PATH,
    control_plane::{ClaimBucket, Claimed},
};
use bulkhead_service::{Env, client::full};
use cells::StandIns;
use clap::Parser;
use http::Method;
use processes::Processes;
use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

const TOKEN: &str = "the-token-of-cells-and-routers-in-a-benchmark";
/// An address of its own keeps thousands of listeners out of the way of other programs.
const LOOPBACK: [u8; 4] = [127, 77, 0, 1];
const TIMEOUT: Duration = Duration::from_secs(30);
/// Each latency is the worst of this many samples.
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
        let fleet = StandIns::new(env.clone(), cells, arguments.accounts)?;
        let nodes = fleet.serve_cells().await?;
        let mut bench =
            Bench { real: Processes::prepare(&arguments.bin, &fleet, &nodes).await?, fleet, versions: Vec::new() };
        bench.run(&arguments).await.inspect_err(|_| eprintln!("The logs are in {}", bench.real.keep().display()))?;
        bench.real.stop().await?;
        env.tasks.shutdown(TIMEOUT).await;
    }
    Ok(())
}

struct Bench {
    fleet: Arc<StandIns>,
    real: Processes,
    versions: Vec<watch::Receiver<u64>>,
}

impl Bench {
    async fn run(&mut self, arguments: &Arguments) -> Result<()> {
        let accounts = self.fleet.cells.len() * arguments.accounts;
        self.real.start("control-plane")?;
        let restored = self.wait(60 * TIMEOUT, async || {
            let recovery: Recovery = self.real.get("/v1/recovery").await?;
            ensure!(recovery.whole && recovery.conflicts.is_empty(), "{recovery:?}");
            Ok(())
        });
        show("restore --from-cells", restored.await?);
        let status: Status = self.real.get("/v1/status").await?;
        ensure!(status.accounts == Some(accounts as u64), "{:?} accounts were restored", status.accounts);
        println!("  {:<44}{} MiB", "peak memory of the restore", self.real.memory_mib("VmHWM:")?);
        self.real.start("router")?;
        self.wait(10 * TIMEOUT, async || self.real.router_version(&self.fleet).await.map(drop)).await?;
        self.versions = callers::start(&self.fleet, &self.real, arguments.routers - 1).await?;
        self.wait(4 * TIMEOUT, async || self.check_health().await).await?;

        // A failed check is reported at the end, so that the other figures can help to explain it.
        let idle = self.measure_idle(Duration::from_secs(arguments.seconds)).await.and(self.check_health().await);
        self.measure_latencies("healthy").await?;
        if accounts <= 100_000 {
            let began = self.fleet.env.clock.now();
            let rows = self.real.command(&["usage", "--csv"]).await?.lines().count();
            show("usage", self.fleet.env.clock.now() - began);
            ensure!(rows == accounts + 1, "usage printed {rows} lines");
        }

        println!(" with one hung cell");
        self.fleet.cells[0].is_hung.store(true, Relaxed);
        let noticed = self.wait(TIMEOUT, async || {
            let health: Health = self.real.get("/v1/health").await?;
            let down: Vec<_> = health.problems.iter().filter(|one| one.kind == Kind::CellDown).collect();
            ensure!(matches!(down[..], [one] if one.subject == "cell c1"), "{} cells are down", down.len());
            Ok(())
        });
        show("until health reports the cell", noticed.await?);
        let hung = self.measure_idle(Duration::from_secs(arguments.seconds.min(15))).await;
        idle.and(hung).and(self.measure_latencies("hung").await)
    }

    /// Repeats a check until it succeeds. Returns how long that took.
    async fn wait(&self, most: Duration, check: impl AsyncFn() -> Result<()>) -> Result<Duration> {
        let clock = &self.fleet.env.clock;
        let began = self.fleet.env.clock.now();
        loop {
            let result = check().await;
            let took = clock.now() - began;
            if result.is_ok() || took > most {
                return result.map(|()| took);
            }
            sleep((took / 10).min(Duration::from_millis(250))).await;
        }
    }

    async fn check_health(&self) -> Result<()> {
        let Health { problems, .. } = self.real.get("/v1/health").await?;
        ensure!(problems.is_empty(), "{} problems, including {:?}", problems.len(), problems[0]);
        ensure!(self.fleet.cells.iter().all(|cell| cell.probed.lock().last.is_some()), "some cells were never probed");
        Ok(())
    }

    /// Fails if the leader has neglected a cell, because its CPU time would then be too low.
    async fn measure_idle(&self, time: Duration) -> Result<()> {
        let clock = &self.fleet.env.clock;
        let cells = &self.fleet.cells[1..];
        let longest_gaps = || {
            let observed = cells.iter().map(|cell| cell.observed.lock().take_longest(clock.now())).max();
            let probed = cells.iter().map(|cell| cell.probed.lock().take_longest(clock.now())).max();
            (observed.unwrap_or_default(), probed.unwrap_or_default())
        };
        longest_gaps();
        self.fleet.calls.lock().clear();
        let before = self.real.cpu_time()?;
        sleep(time).await;
        println!("  {:<44}{:.3} cores", "idle leader", (self.real.cpu_time()? - before).div_duration_f64(time));
        println!("  {:<44}{} MiB", "resident memory", self.real.memory_mib("VmRSS:")?);
        let (observed, probed) = longest_gaps();
        let calls = self.fleet.calls.lock().clone();
        show("longest gap between summaries of a cell", observed);
        show("longest gap between probes of a cell", probed);
        for (call, count) in &calls {
            println!("    {call:<42}{:.1}/s", *count as f64 / time.as_secs_f64());
        }
        ensure!(calls.contains_key(SUMMARY_PATH) && observed.as_secs() < 4, "not all cells were observed in time");
        ensure!(probed.as_secs() < 10, "not all cells were probed in time");
        ensure!(!calls.keys().any(|call| call.starts_with("failed")), "some calls to the control plane failed");
        Ok(())
    }

    async fn measure_latencies(&self, phase: &str) -> Result<()> {
        let Self { fleet, real, versions } = self;
        self.worst("health", async |_| {
            serde_json::from_str::<Health>(&real.command(&["health", "--json"]).await?)?;
            Ok(())
        })
        .await?;
        self.worst("fleet", async |_| {
            let Fleet { cells, .. } = serde_json::from_str(&real.command(&["fleet", "--json"]).await?)?;
            let running = fleet.cells.iter().filter(|cell| !cell.is_hung.load(Relaxed)).count();
            ensure!(cells.iter().filter(|cell| cell.ready == 3).count() == running, "some cells are not ready");
            Ok(())
        })
        .await?;
        self.worst("/metrics", async |_| {
            let request = real.admin.request(Method::GET, real.api, "/metrics", full(""))?;
            ensure!(real.admin.call(request, TIMEOUT, usize::MAX).await?.status().is_success());
            Ok(())
        })
        .await?;
        self.worst("routing change at all routers", async |sample| {
            let before = real.router_version(fleet).await?;
            let claim = ClaimBucket { bucket: format!("{phase}-{sample}"), account: fleet.cells[1].accounts[0] };
            let _: Claimed = real.admin.json(Method::POST, real.api, "/v1/buckets", Some(&claim), TIMEOUT).await?;
            let arrived = self.wait(TIMEOUT, async || {
                ensure!(real.router_version(fleet).await? > before, "the router did not get the change");
                ensure!(versions.iter().all(|one| *one.borrow() > before), "a stand-in router did not get the change");
                Ok(())
            });
            arrived.await.map(drop)
        })
        .await
    }

    async fn worst(&self, name: &str, run: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
        let clock = &self.fleet.env.clock;
        let mut worst = Duration::ZERO;
        for sample in 0..SAMPLES {
            let began = clock.now();
            run(sample).await?;
            worst = worst.max(clock.now() - began);
        }
        show(name, worst);
        Ok(())
    }
}

fn show(name: &str, time: Duration) {
    println!("  {name:<44}{:.3} s", time.as_secs_f64());
}
