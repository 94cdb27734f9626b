//! `warp`: reproduces MinIO's `warp mixed` benchmark, with the same request mix, defaults, measurement window and
//! result format, for comparison with published results.
//!
//! As in warp, the load is closed-loop: a stalled service gets no new requests, and latency is measured from when a
//! client sent its request. Use `load` for the latency that users would see. Unlike in warp, every byte read is
//! verified.

use crate::service_under_test::ServiceOptions;
use anyhow::Context as _;
use bulkhead_loadtest::{
    clock,
    closed_loop::{LoadWorker, OperationResult, TimedResult, WRONG_BYTES_ERROR, run_worker},
    limits::COMPARE_FILL_CONNECTIONS,
    load::{BucketClient, LoadAccount, Request, choose_weighted},
    report::{RequestLatencySummary, milliseconds, parse_size},
};
use clap::Args;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{
    fmt::Write as _,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

#[derive(Debug, Args)]
pub struct WarpOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 20)]
    concurrent: usize,
    /// Object size
    #[arg(long, value_parser = parse_size, default_value = "10MiB")]
    obj_size: u64,
    /// Objects written before the run
    #[arg(long, default_value_t = 2_500)]
    objects: u64,
    /// Duration of the run in seconds
    #[arg(long, default_value_t = 300)]
    duration: u64,
    /// Relative share of GET requests
    #[arg(long, default_value_t = 45)]
    get_distrib: u32,
    /// Relative share of HEAD requests
    #[arg(long, default_value_t = 30)]
    stat_distrib: u32,
    /// Relative share of PUT requests
    #[arg(long, default_value_t = 15)]
    put_distrib: u32,
    /// Relative share of DELETE requests
    #[arg(long, default_value_t = 10)]
    delete_distrib: u32,
    /// Seed for the operations and keys
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Also log every request to this file, in warp's benchmark data format (uncompressed)
    #[arg(long)]
    benchdata: Option<PathBuf>,
}

/// An operation, named as in warp. `Stat` is a HEAD request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Op {
    Get,
    Stat,
    Put,
    Delete,
}

impl Op {
    const ALL: [Self; 4] = [Self::Get, Self::Stat, Self::Put, Self::Delete];

    fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Stat => "STAT",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
        }
    }
}

/// One request and its outcome.
#[derive(Debug, Clone)]
struct CompletedRequest {
    client_index: usize,
    op: Op,
    key: String,
    outcome: OperationResult,
    /// For a GET, the time at which the response headers arrived.
    first_byte_at: Option<Instant>,
}

/// A request with its start and end times. Each becomes one line of warp's benchmark data file.
type RequestRecord = TimedResult<CompletedRequest>;

/// Runs the test.
///
/// # Errors
/// Fails if the service is unreachable, or a read returns wrong bytes.
pub async fn run(options: &WarpOptions) -> anyhow::Result<()> {
    anyhow::ensure!(
        options.concurrent > 0 && options.objects > options.concurrent as u64,
        "--objects must be larger than --concurrent, and --concurrent above 0"
    );

    let service = options.service.connect_or_start().await?;
    let account = LoadAccount::with_new_bucket(&service.target, "warp").await?;
    let connections = COMPARE_FILL_CONNECTIONS.min(options.concurrent as u64);
    account.populate(0..options.objects, options.obj_size, connections, key).await?;

    let started_at = clock::now();
    let wall_clock_start = clock::wall_time();
    let end = started_at + Duration::from_secs(options.duration);
    let next_key_number = Arc::new(AtomicU64::new(options.objects));
    let mut clients = JoinSet::new();
    for client_index in 0..options.concurrent {
        clients.spawn(Client::new(options, &account, client_index, next_key_number.clone()).run(end));
    }

    let mut records = clients.join_all().await.concat();
    records.sort_by_key(|record| record.started_at);
    println!("{}", format_summary(&records));
    if let Some(file) = &options.benchdata {
        let text = format_benchdata(&records, &service.target.endpoint(), started_at, wall_clock_start);
        std::fs::write(file, text).with_context(|| format!("writing {}", file.display()))?;
    }

    let errors = records.iter().filter_map(|record| record.result.outcome.error.as_ref());
    let wrong_reads = errors.filter(|error| error.starts_with(WRONG_BYTES_ERROR)).count();
    anyhow::ensure!(wrong_reads == 0, "{wrong_reads} reads returned wrong bytes");
    Ok(())
}

fn key(number: u64) -> String {
    format!("{:02}/{number:08}.rnd", number % 100)
}

/// A client with its own share of the objects, so that no client reads an object that another deletes.
struct Client {
    client: BucketClient,
    client_index: usize,
    object_bytes: u64,
    operation_weights: [u32; 4],
    keys: Vec<String>,
    next_key_number: Arc<AtomicU64>,
    rng: StdRng,
}

impl Client {
    fn new(options: &WarpOptions, account: &LoadAccount, client_index: usize, next_key_number: Arc<AtomicU64>) -> Self {
        let key_numbers = (0..options.objects).filter(|number| *number as usize % options.concurrent == client_index);
        Self {
            client: account.client(),
            client_index,
            object_bytes: options.obj_size,
            operation_weights: [options.get_distrib, options.stat_distrib, options.put_distrib, options.delete_distrib],
            keys: key_numbers.map(key).collect(),
            next_key_number,
            rng: StdRng::seed_from_u64(options.seed ^ (client_index as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)),
        }
    }

    async fn run(self, end: Instant) -> Vec<RequestRecord> {
        let mut records = Vec::new();
        run_worker(self, None, |now| now >= end, |record| records.push(record)).await;
        records
    }

    fn choose_op(&mut self) -> Op {
        let weighted_ops = Op::ALL.into_iter().zip(self.operation_weights.map(f64::from));
        let op = choose_weighted(weighted_ops.filter(|(_, weight)| *weight > 0.0), self.rng.random());
        let op = op.unwrap_or(Op::Get);

        // Each client keeps at least one object, so that there is something to read.
        if op == Op::Delete && self.keys.len() < 2 { Op::Put } else { op }
    }
}

impl LoadWorker<CompletedRequest> for Client {
    async fn run_operation(&mut self) -> CompletedRequest {
        let op = self.choose_op();
        let index = self.rng.random_range(0..self.keys.len().max(1));
        let key = match op {
            Op::Put => key(self.next_key_number.fetch_add(1, Ordering::Relaxed)),
            Op::Delete => self.keys.swap_remove(index),
            Op::Get | Op::Stat => self.keys.get(index).cloned().unwrap_or_default(),
        };

        let request = match op {
            Op::Put => Request::Put { key: key.clone(), bytes: self.object_bytes },
            Op::Get => Request::Get { key: key.clone(), bytes: self.object_bytes },
            Op::Stat => Request::Head { key: key.clone() },
            Op::Delete => Request::Delete { key: key.clone() },
        };

        let mut first_byte_at = None;
        let outcome = self.client.send_observing(&request, || first_byte_at = Some(clock::now())).await;
        let outcome = OperationResult::from(outcome);
        if op == Op::Put && outcome.error.is_none() {
            self.keys.push(key.clone());
        }
        CompletedRequest { client_index: self.client_index, op, key, outcome, first_byte_at }
    }
}

/// The time in which all clients are busy: from when the last client finished its first request until the first client
/// begins its last.
fn measurement_window(records: &[RequestRecord]) -> Option<(Instant, Instant)> {
    let client_count = records.iter().map(|record| record.result.client_index).max()? + 1;
    let records_of =
        |client_index: usize| records.iter().filter(move |record| record.result.client_index == client_index);
    let from = (0..client_count)
        .filter_map(|client_index| records_of(client_index).map(|record| record.ended_at).min())
        .max()?;
    let to = (0..client_count)
        .filter_map(|client_index| records_of(client_index).map(|record| record.started_at).max())
        .min()?;
    (to > from).then_some((from, to))
}

fn format_summary(records: &[RequestRecord]) -> String {
    let Some((from, to)) = measurement_window(records) else {
        return "no window: a client has not ended a second request".into();
    };
    let seconds = (to - from).as_secs_f64();
    let mut text = format!(
        "{:<7} {:>9} {:>10} {:>10} {:>9} {:>9} {:>9} {:>7}\n",
        "op", "requests", "obj/s", "MiB/s", "avg ms", "p50 ms", "p99 ms", "errors"
    );

    for op in Op::ALL {
        let in_window = records
            .iter()
            .filter(|record| record.result.op == op && record.started_at >= from && record.ended_at <= to);
        let stats = RequestLatencySummary::new(in_window.map(|record| (&record.result.outcome, record.latency())));
        let succeeded = stats.requests - stats.failed_count();

        writeln!(
            text,
            "{:<7} {:>9} {:>10.2} {:>10.2} {:>9.2} {:>9.2} {:>9.2} {:>7}",
            op.name(),
            succeeded,
            succeeded as f64 / seconds,
            stats.bytes as f64 / f64::from(1 << 20) / seconds,
            milliseconds(stats.mean),
            milliseconds(stats.p50),
            milliseconds(stats.p99),
            stats.failed_count()
        )
        .expect("writing to a String cannot fail");
    }

    text.push_str(&format!("window of {seconds:.1} s, in which all clients were at work"));
    text
}

/// Formats all requests in warp's tab-separated benchmark data format.
fn format_benchdata(
    records: &[RequestRecord],
    endpoint: &str,
    started_at: Instant,
    wall_clock_start: time::OffsetDateTime,
) -> String {
    let mut text =
        "idx\tthread\top\tclient_id\tn_objects\tbytes\tendpoint\tfile\terror\tstart\tfirst_byte\tend\tduration_ns\n"
            .to_owned();
    let format = time::format_description::well_known::Rfc3339;
    let format_time = |moment: Instant| {
        let moment = wall_clock_start + (moment.saturating_duration_since(started_at));
        moment.format(&format).unwrap_or_default()
    };

    for (number, record) in records.iter().enumerate() {
        let first_byte_time = record.result.first_byte_at.map(format_time).unwrap_or_default();
        writeln!(
            text,
            "{number}\t{}\t{}\t\t1\t{}\t{endpoint}\t{}\t{}\t{}\t{first_byte_time}\t{}\t{}",
            record.result.client_index,
            record.result.op.name(),
            record.result.outcome.bytes,
            record.result.key,
            record.result.outcome.error.as_deref().unwrap_or_default().replace(['\t', '\n'], " "),
            format_time(record.started_at),
            format_time(record.ended_at),
            record.latency().as_nanos()
        )
        .expect("writing to a String cannot fail");
    }

    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(client_index: usize, started_at: Instant, from_ms: u64, to_ms: u64) -> RequestRecord {
        let outcome = OperationResult { bytes: 10, error: None };
        RequestRecord {
            started_at: started_at + Duration::from_millis(from_ms),
            ended_at: started_at + Duration::from_millis(to_ms),
            result: CompletedRequest {
                client_index,
                op: Op::Put,
                key: "00/00000001.rnd".into(),
                outcome,
                first_byte_at: None,
            },
        }
    }

    #[test]
    fn window_covers_the_time_when_all_clients_are_busy() {
        let started_at = clock::now();
        let records = [
            record(0, started_at, 0, 10),
            record(0, started_at, 10, 90),
            record(0, started_at, 90, 99),
            record(1, started_at, 5, 30),
            record(1, started_at, 70, 95),
        ];

        let (from, to) = measurement_window(&records).expect("two clients");
        assert_eq!((from - started_at, to - started_at), (Duration::from_millis(30), Duration::from_millis(70)));
        assert!(measurement_window(&records[..1]).is_none());
    }

    #[test]
    fn every_request_is_a_row_of_thirteen_columns() {
        let started_at = clock::now();
        let wall_clock_start = time::macros::datetime!(2026-01-02 03:04:05 UTC);
        let text = format_benchdata(&[record(3, started_at, 0, 1_500)], "http://x:1", started_at, wall_clock_start);
        let rows: Vec<Vec<&str>> = text.lines().map(|row| row.split('\t').collect()).collect();
        assert_eq!((rows[0].len(), rows[1].len()), (13, 13));
        assert_eq!(rows[1][1..3], ["3", "PUT"]);
        assert_eq!(rows[1][9..], ["2026-01-02T03:04:05Z", "", "2026-01-02T03:04:06.5Z", "1500000000"]);
    }
}
