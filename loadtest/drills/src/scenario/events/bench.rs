//! `events-bench`: measures the CPU cost of bucket notifications, and the throughput, latency and memory use of queues.
//! Each measurement uses a new fleet.

use super::{cluster_options, create_notification_queues, new_session, parse_upload_events, queue_depth, retry};
use crate::{
    faults::PrivateCluster,
    limits::BENCH_VISIBILITY_TIMEOUT_SECONDS,
    scenario::runner::{Fixture, Scenario},
    service_under_test::{ServiceOptions, ServiceUnderTest},
};
use anyhow::{Context as _, ensure};
use bulkhead_loadtest::{
    client::{PutRequest, QueueMessage, Session},
    clock,
    compare::{self, BenchmarkCase, ComparedService, Operation, RateRatio, WindowOptions, WindowResult},
    latency::LatencyHistogram,
    limits::{LONG_POLL_SECONDS, MESSAGE_BATCH_SIZE},
    load::LoadAccount,
    machine,
    resource_meter::ResourceMeter,
};
use clap::{Args, ValueEnum, value_parser};
use futures::future::try_join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{path::PathBuf, time::Duration};

const OBJECT_BYTES: u64 = 4 << 10;
/// The message size in the memory measurement. A million messages of this size fit an account's quota in a development
/// cell.
const MESSAGE_BYTES: usize = 200;
const BACKLOG_GROWTH_STEPS: usize = 10;
/// The pause before each measurement window, in which background work can finish.
const PAUSE_BETWEEN_WINDOWS: Duration = Duration::from_millis(300);

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    service: ServiceOptions,
    /// Measurements to run
    #[arg(long, value_enum, value_delimiter = ',', default_value = "cpu,rate,latency,memory")]
    parts: Vec<Part>,
    /// Directory with the programs of another build, against which the `cpu` part compares PUTs without notifications
    #[arg(long)]
    previous: Option<PathBuf>,
    /// Number of clients; the `rate` and `memory` parts use multiples of this number
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=32))]
    clients: u16,
    /// Seconds per measurement window; ramp-up adds another 25%
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of alternating rounds of the `cpu` and `rate` parts
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Number of events in each measurement of the `latency` part
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u32).range(1..))]
    samples: u32,
    /// Number of messages that accumulate in the `memory` part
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

/// The state of one measurement: two buckets of one account, of which only `with_notifications` sends events to the
/// queue.
struct EventsBenchmark<'b> {
    options: &'b Options,
    fixture: &'b Fixture,
    window_options: WindowOptions,
    without_notifications: ComparedService,
    with_notifications: ComparedService,
    queue_url: String,
}

/// Runs the measurements and prints their results.
///
/// # Errors
/// Fails if a request fails for a reason other than overload, or messages are missing. Slow results are not errors.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    for part in &options.parts {
        let scenario = Scenario::new("events-bench", cluster_options(), 0).requiring_bytes(0);
        scenario.run(&options.service, async |fixture| measure(options, fixture, *part).await).await?;
    }
    Ok(())
}

async fn measure(options: &Options, fixture: &Fixture, part: Part) -> anyhow::Result<()> {
    let [queue_url] = create_notification_queues(fixture, [""]).await?;
    let plain_account = LoadAccount::with_new_bucket(&fixture.account.target, "plain").await?;
    let without_notifications = compared_service("without a notification", &fixture.service, plain_account).await?;
    let with_notifications = compared_service("with a notification", &fixture.service, fixture.account.clone()).await?;
    let window_duration = Duration::from_secs(options.seconds);
    let window_options = WindowOptions {
        duration: window_duration,
        rounds: options.rounds,
        pause: PAUSE_BETWEEN_WINDOWS,
        deletes_per_window: None,
    };
    let bench =
        EventsBenchmark { options, fixture, window_options, without_notifications, with_notifications, queue_url };
    ensure!(bench.drain_queue().await? > 0, "the queue did not receive the test event");

    match part {
        Part::Cpu => bench.measure_cpu().await,
        Part::Rate => bench.measure_rate().await,
        Part::Latency => {
            bench.measure_latency("in an idle cell").await?;
            tokio::select! {
                result = bench.measure_latency("during PUTs to another bucket") => result,
                result = bench.generate_background_load() => result,
            }
        }
        Part::Memory => bench.measure_memory().await,
    }
}

impl EventsBenchmark<'_> {
    fn client_count(&self, client_multiplier: usize) -> usize {
        usize::from(self.options.clients) * client_multiplier
    }

    async fn receive(&self, session: &mut Session, wait_seconds: u32) -> anyhow::Result<Vec<QueueMessage>> {
        let receive =
            async || session.receive_messages(&self.queue_url, wait_seconds, BENCH_VISIBILITY_TIMEOUT_SECONDS).await;
        retry("receiving messages", receive).await
    }

    async fn delete(&self, session: &mut Session, messages: &[QueueMessage]) -> anyhow::Result<usize> {
        retry("deleting messages", async || session.delete_messages(&self.queue_url, messages).await).await
    }

    async fn queue_depth(&self) -> anyhow::Result<usize> {
        queue_depth(&mut new_session(&self.fixture.account.target), &self.queue_url).await
    }

    async fn measure_cpu(&self) -> anyhow::Result<()> {
        // The builds are compared first, while both fleets are equally empty.
        if let Some(previous_binaries_dir) = &self.options.previous {
            let service = ServiceUnderTest::from_private_cluster(
                PrivateCluster::start(&std::path::absolute(previous_binaries_dir)?, cluster_options()).await?,
            )?;
            let account = service.create_tenant("previous").await?.account;
            let previous_build_service = compared_service("with the previous build", &service, account).await?;
            self.compare_cpu([&self.without_notifications, &previous_build_service]).await?;
        }

        let uploads = self.compare_cpu([&self.with_notifications, &self.without_notifications]).await?;
        let events = self.queue_depth().await?;
        ensure!(events as u64 >= uploads, "{uploads} uploads produced only {events} events");
        Ok(())
    }

    /// Compares the CPU time per PUT of two services and prints the ratio. Returns the number of measured PUTs of the
    /// first service.
    async fn compare_cpu(&self, services: [&ComparedService; 2]) -> anyhow::Result<u64> {
        let case = BenchmarkCase::new(Operation::Put, OBJECT_BYTES, self.client_count(1));
        let comparison = compare::compare(case, services, self.window_options).await?;
        let cpu_ms = |window: &WindowResult| {
            check_window(window)?;
            window.cost.server_cpu_ms_per_operation.context("the CPU time of a server is unknown")
        };

        let measurement_pairs =
            comparison.windows_a.iter().zip(&comparison.windows_b).map(|(a, b)| Ok((cpu_ms(a)?, cpu_ms(b)?)));
        let measurement_pairs = measurement_pairs.collect::<anyhow::Result<Vec<_>>>()?;
        print_ratio(
            &format!("CPU ms per {case}"),
            services.map(|service| service.name.as_str()),
            &measurement_pairs,
            3,
        )?;
        Ok(comparison.windows_a.iter().map(|window| window.operations).sum())
    }

    async fn put_rate(&self, service: &ComparedService, clients: usize) -> anyhow::Result<f64> {
        let case = BenchmarkCase::new(Operation::Put, OBJECT_BYTES, clients);
        let window = compare::measure_window(case, service, self.window_options).await?;
        check_window(&window)?;
        Ok(window.per_second)
    }

    async fn generate_background_load(&self) -> anyhow::Result<()> {
        loop {
            self.put_rate(&self.without_notifications, self.client_count(1)).await?;
        }
    }

    async fn measure_rate(&self) -> anyhow::Result<()> {
        let mut measurement_pairs = Vec::new();
        for _ in 0..self.options.rounds {
            let mut highest_put_rate = 0.0_f64;
            for (service, client_multiplier) in
                [(&self.without_notifications, 4), (&self.without_notifications, 16), (&self.with_notifications, 8)]
            {
                highest_put_rate =
                    highest_put_rate.max(self.put_rate(service, self.client_count(client_multiplier)).await?);
                tokio::time::sleep(PAUSE_BETWEEN_WINDOWS).await;
            }

            let started_at = clock::now();
            let deleted_count: usize =
                try_join_all((0..self.client_count(2)).map(|_| self.drain_queue())).await?.into_iter().sum();
            measurement_pairs
                .push((deleted_count as f64 / (clock::now() - started_at).as_secs_f64(), highest_put_rate));

            let remaining = self.queue_depth().await?;
            ensure!(remaining == 0, "the consumers received nothing more, but {remaining} messages are left");
        }

        print_ratio("Per second", ["events received and deleted", "PUTs at the highest rate"], &measurement_pairs, 0)
    }

    /// Receives and deletes batches until no message is visible. Returns the number of deleted messages.
    async fn drain_queue(&self) -> anyhow::Result<usize> {
        let mut session = new_session(&self.fixture.account.target);
        let mut total = 0;
        loop {
            let messages = self.receive(&mut session, 0).await?;
            if messages.is_empty() {
                return Ok(total);
            }
            total += self.delete(&mut session, &messages).await?;
        }
    }

    /// Measures the time from the acknowledgement of a PUT until a long poll returns its event. If the event arrives
    /// before the acknowledgement, the latency counts as zero.
    async fn measure_latency(&self, load_description: &str) -> anyhow::Result<()> {
        let mut uploader = new_session(&self.fixture.account.target);
        let mut consumer = new_session(&self.fixture.account.target);
        let mut latencies = LatencyHistogram::default();
        let mut rng = StdRng::seed_from_u64(0);
        for number in 0..self.options.samples {
            let key = format!("latency-{number}");
            let upload = async {
                // Pause, so that the consumer's long poll starts before the upload. The pause varies so that uploads do
                // not synchronise with the node's timers.
                tokio::time::sleep(Duration::from_millis(rng.random_range(10..20))).await;
                let put = PutRequest::with_generated_content(&self.fixture.account.bucket, &key, 1, OBJECT_BYTES);
                retry("uploading", async || uploader.put(&put).await).await.map(|_| clock::now())
            };

            let receive = async { Ok((self.receive(&mut consumer, LONG_POLL_SECONDS).await?, clock::now())) };

            let (acknowledged_at, (messages, received_at)) = futures::future::try_join(upload, receive).await?;
            let events = parse_upload_events(&messages)?;
            ensure!(
                matches!(&events[..], [(event_key, _)] if *event_key == key),
                "expected the event of {key}, got {events:?}"
            );

            latencies.record(received_at.saturating_duration_since(acknowledged_at));
            self.delete(&mut consumer, &messages).await?;
        }

        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| latencies.quantile_ms(quantile));
        println!(
            "Latency of {} events {load_description}: p50 {p50:.1} ms, p99 {p99:.1} ms, max {max:.1} ms",
            latencies.count()
        );
        Ok(())
    }

    async fn measure_memory(&self) -> anyhow::Result<()> {
        let nodes = self.fixture.nodes().await?;
        let clients = self.client_count(4);
        let body = "x".repeat(MESSAGE_BYTES);
        let batches_per_step = (self.options.messages as usize).div_ceil(BACKLOG_GROWTH_STEPS * MESSAGE_BATCH_SIZE);
        let send = async |client: usize, should_consume: bool| {
            let mut session = new_session(&self.fixture.account.target);
            for _ in (client..batches_per_step).step_by(clients) {
                let sent_count =
                    retry("sending messages", async || session.send_messages(&self.queue_url, &body).await).await?;
                ensure!(
                    sent_count == MESSAGE_BATCH_SIZE,
                    "the queue accepted only {sent_count} of {MESSAGE_BATCH_SIZE} messages"
                );

                if should_consume {
                    let messages = self.receive(&mut session, LONG_POLL_SECONDS).await?;
                    self.delete(&mut session, &messages).await?;
                }
            }

            anyhow::Ok(())
        };

        // Any traffic fills the node's bounded caches. To keep them out of the measured memory growth, first send the
        // same number of messages while consuming them, so that no backlog forms.
        for _ in 0..BACKLOG_GROWTH_STEPS {
            try_join_all((0..clients).map(|client| send(client, true))).await?;
        }

        let started_at = clock::now();
        for step in 0..=BACKLOG_GROWTH_STEPS {
            if step > 0 {
                try_join_all((0..clients).map(|client| send(client, false))).await?;
            }

            let queue_depth = self.queue_depth().await?;
            let sent_count = step * batches_per_step * MESSAGE_BATCH_SIZE;
            ensure!(queue_depth >= sent_count, "the queue has only {queue_depth} of {sent_count} messages");
            print!("{queue_depth:>8} messages after {:>3} s:", (clock::now() - started_at).as_secs());
            for node in &nodes {
                let bytes = node.pid.and_then(machine::resident_bytes).context("a node is not running")?;
                print!("   {} {:>4} MiB", node.name, bytes >> 20);
            }
            println!();
        }

        Ok(())
    }
}

async fn compared_service(
    name: &str,
    service: &ServiceUnderTest,
    account: LoadAccount,
) -> anyhow::Result<ComparedService> {
    let processes = service.cluster.all_processes().await?;
    let pids = processes.iter().map(|process| process.pid.with_context(|| format!("{} is not running", process.name)));
    let meter = ResourceMeter::for_pids(pids.collect::<anyhow::Result<_>>()?, None);
    Ok(ComparedService { name: name.into(), account, meter })
}

/// Fails unless PUTs succeeded in the window, and the only errors were caused by overload.
fn check_window(WindowResult { operations, errors, .. }: &WindowResult) -> anyhow::Result<()> {
    let summary = format!("a window had {operations} successful PUTs and the errors {errors:?}");
    ensure!(*operations > 0 && errors.keys().all(|error| error == "503 SlowDown"), "{summary}");
    if !errors.is_empty() {
        println!("  {summary}");
    }
    Ok(())
}

/// Prints the geometric means of paired measurements, and their ratio.
fn print_ratio(
    title: &str,
    [first, second]: [&str; 2],
    measurement_pairs: &[(f64, f64)],
    decimal_places: usize,
) -> anyhow::Result<()> {
    let RateRatio { ratio, low, high, drift, .. } =
        RateRatio::from_pairs(measurement_pairs).context("a measurement is zero")?;
    let mean = (measurement_pairs.iter().map(|pair| pair.0.ln()).sum::<f64>() / measurement_pairs.len() as f64).exp();
    println!("{title}: {mean:.decimal_places$} {first}, {:.decimal_places$} {second}", mean / ratio);
    println!("  ratio {ratio:.2}, 95% interval {low:.2} to {high:.2}, drift {:.0}%", drift * 100.0);
    Ok(())
}
