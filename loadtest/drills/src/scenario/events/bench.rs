//! `events-bench`: measures the CPU cost of notifications, and the throughput, latency and memory use of queues. Each part has a new fleet.

use super::{cluster_options, connect, depth, retry, subscribe, uploads_in};
use crate::{
    faults::PrivateCluster,
    limits::BENCH_VISIBILITY_SECONDS,
    scenario::{new_bucket, stage::Stage},
    settings::{Service, Site},
};
use anyhow::{Context as _, ensure};
use bulkhead_loadtest::{
    client::Put,
    clock,
    compare::{self, Case, Ratio, Side, Window, Windows},
    driver::{Done, Sample},
    limits::{LONG_POLL_SECONDS, MESSAGE_BATCH},
    machine,
};
use clap::{Args, ValueEnum, value_parser};
use futures::future::try_join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{path::PathBuf, time::Duration};

const OBJECT_BYTES: u64 = 4 << 10;
/// A million messages of this size fit an account's quota in a development cell.
const MESSAGE_BYTES: usize = 200;
const MEMORY_STEPS: usize = 10;
/// The pause before each window, in which background work can finish.
const PAUSE: Duration = Duration::from_millis(300);

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    service: Service,
    /// Measurements to run
    #[arg(long, value_enum, value_delimiter = ',', default_value = "cpu,rate,latency,memory")]
    parts: Vec<Part>,
    /// Directory with the programs of another build, against which `cpu` compares PUTs without notifications
    #[arg(long)]
    previous: Option<PathBuf>,
    /// Number of clients; `rate` and `memory` use multiples of this number
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=32))]
    clients: u16,
    /// Seconds per measurement window; ramp-up adds another 25%
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of alternating rounds of `cpu` and `rate`
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Number of events in each measurement of `latency`
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u32).range(1..))]
    samples: u32,
    /// Number of messages that accumulate in `memory`
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(100..))]
    messages: u32,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    Cpu,
    Rate,
    Latency,
    Memory,
}

/// Two buckets of one account, one of which notifies a queue.
struct Bench<'b> {
    options: &'b Options,
    stage: &'b Stage,
    windows: Windows,
    plain: Side,
    notifying: Side,
    queue: String,
}

/// Runs the measurements and prints their results.
///
/// # Errors
/// When a request fails for another reason than overload, or messages are missing. Slow results are not errors.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    for part in &options.parts {
        let mut stage = Stage::open(&options.service, cluster_options(), "events-bench", 0, 0).await?;
        stage.play(async |stage| measure(options, stage, *part).await).await?;
    }
    Ok(())
}

async fn measure(options: &Options, stage: &Stage, part: Part) -> anyhow::Result<()> {
    let [queue] = subscribe(stage, [""]).await?;
    let pids = pids(&stage.site).await?;
    let side = |name: &str, bucket| Side {
        name: name.into(),
        target: stage.target.clone(),
        bucket,
        pids: pids.clone(),
        data: None,
    };
    let plain = side("without a notification", new_bucket(&stage.target, "plain").await?);
    let notifying = side("with a notification", stage.bucket.clone());
    let lasts = Duration::from_secs(options.seconds);
    let windows = Windows { lasts, rounds: options.rounds, pause: PAUSE, delete_keys: 0 };
    let bench = Bench { options, stage, windows, plain, notifying, queue };
    ensure!(bench.drain().await? > 0, "the queue did not receive the test event");
    match part {
        Part::Cpu => bench.cpu().await,
        Part::Rate => bench.rate().await,
        Part::Latency => {
            bench.latency("in an idle cell").await?;
            tokio::select! {
                measured = bench.latency("during PUTs to another bucket") => measured,
                failed = bench.keep_busy() => failed,
            }
        }
        Part::Memory => bench.memory().await,
    }
}

impl Bench<'_> {
    fn clients(&self, factor: usize) -> usize {
        usize::from(self.options.clients) * factor
    }

    async fn cpu(&self) -> anyhow::Result<()> {
        // The builds are compared first, while both fleets are equally empty.
        if let Some(programs) = &self.options.previous {
            let site = Site::of(PrivateCluster::up_on(&std::path::absolute(programs)?, cluster_options()).await?)?;
            let target = site.account("previous").await?.target;
            let bucket = new_bucket(&target, "plain").await?;
            let pids = pids(&site).await?;
            let previous = Side { name: "with the previous build".into(), target, bucket, pids, data: None };
            self.compare_cpu([&self.plain, &previous]).await?;
        }
        let uploads = self.compare_cpu([&self.notifying, &self.plain]).await?;
        let events = depth(&mut connect(&self.stage.target), &self.queue).await?;
        ensure!(events as u64 >= uploads, "{uploads} uploads produced only {events} events");
        Ok(())
    }

    /// Returns the number of measured PUTs of the first side.
    async fn compare_cpu(&self, sides: [&Side; 2]) -> anyhow::Result<u64> {
        let case = Case::Put { bytes: OBJECT_BYTES, clients: self.clients(1) };
        let compared = compare::compare(case, sides, self.windows).await?;
        let cpu = |window: &Window| {
            check(window)?;
            window.cost.server_cpu_ms_per_operation.context("the CPU time of a server is unknown")
        };
        let pairs = compared.a.iter().zip(&compared.b).map(|(a, b)| Ok((cpu(a)?, cpu(b)?)));
        let pairs = pairs.collect::<anyhow::Result<Vec<_>>>()?;
        report(&format!("CPU ms per {case}"), sides.map(|side| side.name.as_str()), &pairs, 3)?;
        Ok(compared.a.iter().map(|window| window.operations).sum())
    }

    async fn put_rate(&self, side: &Side, clients: usize) -> anyhow::Result<f64> {
        let window = compare::window(Case::Put { bytes: OBJECT_BYTES, clients }, side, self.windows).await?;
        check(&window)?;
        Ok(window.per_second)
    }

    async fn keep_busy(&self) -> anyhow::Result<()> {
        loop {
            self.put_rate(&self.plain, self.clients(1)).await?;
        }
    }

    async fn rate(&self) -> anyhow::Result<()> {
        let mut pairs = Vec::new();
        for _ in 0..self.options.rounds {
            let mut highest = 0.0_f64;
            for (side, factor) in [(&self.plain, 4), (&self.plain, 16), (&self.notifying, 8)] {
                highest = highest.max(self.put_rate(side, self.clients(factor)).await?);
                tokio::time::sleep(PAUSE).await;
            }
            let begun = clock::now();
            let deleted: usize = try_join_all((0..self.clients(2)).map(|_| self.drain())).await?.into_iter().sum();
            pairs.push((deleted as f64 / (clock::now() - begun).as_secs_f64(), highest));
            let left = depth(&mut connect(&self.stage.target), &self.queue).await?;
            ensure!(left == 0, "the consumers received nothing more, but {left} messages are left");
        }
        report("Per second", ["events received and deleted", "PUTs at the highest rate"], &pairs, 0)
    }

    /// Receives and deletes batches until no message is visible. Returns the number of deleted messages.
    async fn drain(&self) -> anyhow::Result<usize> {
        let mut session = connect(&self.stage.target);
        let mut total = 0;
        loop {
            let receive = async || session.receive_messages(&self.queue, 0, BENCH_VISIBILITY_SECONDS).await;
            let messages = retry("receiving messages", receive).await?;
            if messages.is_empty() {
                return Ok(total);
            }
            total += retry("deleting messages", async || session.delete_messages(&self.queue, &messages).await).await?;
        }
    }

    /// Measures the time from the acknowledgement of a PUT to the end of a long poll. An event that arrives first counts as zero.
    async fn latency(&self, condition: &str) -> anyhow::Result<()> {
        let mut uploader = connect(&self.stage.target);
        let mut consumer = connect(&self.stage.target);
        let mut sample = Sample::empty();
        let mut rng = StdRng::seed_from_u64(0);
        for number in 0..self.options.samples {
            let key = format!("latency-{number}");
            let upload = async {
                // The consumer starts to wait first. The pause varies so that uploads do not synchronise with the node's timers.
                tokio::time::sleep(Duration::from_millis(rng.random_range(10..20))).await;
                let put = Put::generated(&self.stage.bucket, &key, 1, OBJECT_BYTES);
                retry("uploading", async || uploader.put(&put).await).await.map(|_| clock::now())
            };
            let receive = async {
                let poll =
                    async || consumer.receive_messages(&self.queue, LONG_POLL_SECONDS, BENCH_VISIBILITY_SECONDS).await;
                retry("receiving messages", poll).await.map(|messages| (messages, clock::now()))
            };
            let (acknowledged, (messages, received)) = futures::future::try_join(upload, receive).await?;
            let events = uploads_in(&messages)?;
            ensure!(
                matches!(&events[..], [(found, _)] if *found == key),
                "expected the event of {key}, got {events:?}"
            );
            sample.record(Done { bytes: 0, error: None }, received.saturating_duration_since(acknowledged));
            retry("deleting messages", async || consumer.delete_messages(&self.queue, &messages).await).await?;
        }
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| sample.latency.quantile_ms(quantile));
        println!(
            "Latency of {} events {condition}: p50 {p50:.1} ms, p99 {p99:.1} ms, max {max:.1} ms",
            sample.operations
        );
        Ok(())
    }

    async fn memory(&self) -> anyhow::Result<()> {
        let nodes = self.stage.nodes().await?;
        let clients = self.clients(4);
        let body = "x".repeat(MESSAGE_BYTES);
        let batches = (self.options.messages as usize).div_ceil(MEMORY_STEPS * MESSAGE_BATCH);
        let send = async |client: usize, consumes: bool| {
            let mut session = connect(&self.stage.target);
            for _ in (client..batches).step_by(clients) {
                let sent = retry("sending messages", async || session.send_messages(&self.queue, &body).await).await?;
                ensure!(sent == MESSAGE_BATCH, "the queue accepted only {sent} of {MESSAGE_BATCH} messages");
                if consumes {
                    let poll = async || {
                        session.receive_messages(&self.queue, LONG_POLL_SECONDS, BENCH_VISIBILITY_SECONDS).await
                    };
                    let messages = retry("receiving messages", poll).await?;
                    retry("deleting messages", async || session.delete_messages(&self.queue, &messages).await).await?;
                }
            }
            anyhow::Ok(())
        };
        // Any traffic fills the node's bounded caches, so the baseline follows the same traffic without a backlog.
        for _ in 0..MEMORY_STEPS {
            try_join_all((0..clients).map(|client| send(client, true))).await?;
        }
        let begun = clock::now();
        for step in 0..=MEMORY_STEPS {
            if step > 0 {
                try_join_all((0..clients).map(|client| send(client, false))).await?;
            }
            let waiting = depth(&mut connect(&self.stage.target), &self.queue).await?;
            let sent = step * batches * MESSAGE_BATCH;
            ensure!(waiting >= sent, "the queue has only {waiting} of {sent} messages");
            print!("{waiting:>8} messages after {:>3} s:", (clock::now() - begun).as_secs());
            for node in &nodes {
                let bytes = node.pid.and_then(machine::resident_bytes).context("a node is not running")?;
                print!("   {} {:>4} MiB", node.name, bytes >> 20);
            }
            println!();
        }
        Ok(())
    }
}

async fn pids(site: &Site) -> anyhow::Result<Vec<u32>> {
    let rows = site.cluster.list().await?;
    rows.iter().map(|row| row.pid.with_context(|| format!("{} is not running", row.name))).collect()
}

/// Fails unless PUTs succeeded in the window, and the only errors were caused by overload.
fn check(Window { operations, errors, .. }: &Window) -> anyhow::Result<()> {
    let summary = format!("a window had {operations} successful PUTs and the errors {errors:?}");
    ensure!(*operations > 0 && errors.keys().all(|error| error == "503 SlowDown"), "{summary}");
    if !errors.is_empty() {
        println!("  {summary}");
    }
    Ok(())
}

/// Prints the geometric means of paired measurements, and their ratio.
fn report(title: &str, [first, second]: [&str; 2], pairs: &[(f64, f64)], digits: usize) -> anyhow::Result<()> {
    let Ratio { ratio, low, high, drift, .. } = Ratio::of(pairs).context("a measurement is zero")?;
    let mean = (pairs.iter().map(|pair| pair.0.ln()).sum::<f64>() / pairs.len() as f64).exp();
    println!("{title}: {mean:.digits$} {first}, {:.digits$} {second}", mean / ratio);
    println!("  ratio {ratio:.2}, 95% interval {low:.2} to {high:.2}, drift {:.0}%", drift * 100.0);
    Ok(())
}
