//! `warp`: the closed loop of MinIO's `warp mixed`, with its mix, defaults, measuring window and result format, for comparison with
//! published figures.
//!
//! As in warp, a stalled service gets no new requests, and latency counts from when a client sent its request. Use `load` for the latency
//! that users would see. Unlike warp, every byte read is compared.

use crate::settings::Service;
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{PayloadHash, Put, Session, Target},
    clock,
    driver::{Done, Timed, WRONG_BYTES, Worker, run_worker},
    limits::COMPARE_FILLERS,
    populate::populate,
    report::{Summary, milliseconds, parse_size},
    workload::Content,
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
pub struct Warp {
    #[command(flatten)]
    service: Service,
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

/// An operation, by warp's name.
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
struct Request {
    thread: usize,
    op: Op,
    key: String,
    outcome: Done,
    /// When the answer's head arrived, for GET.
    first_byte: Option<Instant>,
}

/// A line of warp's benchmark data.
type Line = Timed<Request>;

/// Runs the test.
///
/// # Errors
/// When the service cannot be reached, or a read returned wrong bytes.
pub async fn run(warp: &Warp) -> anyhow::Result<()> {
    anyhow::ensure!(
        warp.concurrent > 0 && warp.objects > warp.concurrent as u64,
        "--objects must be larger than --concurrent, and --concurrent above 0"
    );
    let site = warp.service.open().await?;
    let bucket = super::new_bucket(&site.target, "warp").await?;
    let connections = COMPARE_FILLERS.min(warp.concurrent as u64);
    let bytes = warp.obj_size;
    populate(&site.target, &bucket, 0..warp.objects, connections, move |number| (key(number), bytes)).await?;

    let began = clock::now();
    let wall = clock::wall();
    let end = began + Duration::from_secs(warp.duration);
    let fresh = Arc::new(AtomicU64::new(warp.objects));
    let mut clients = JoinSet::new();
    for thread in 0..warp.concurrent {
        clients.spawn(Client::new(warp, &site.target, &bucket, thread, fresh.clone()).run(end));
    }
    let mut lines = Vec::new();
    while let Some(ended) = clients.join_next().await {
        lines.extend(ended?);
    }
    lines.sort_by_key(|line| line.started_at);
    println!("{}", summary(&lines));
    if let Some(file) = &warp.benchdata {
        let text = csv(&lines, &site.target.endpoint(), began, wall);
        std::fs::write(file, text).with_context(|| format!("writing {}", file.display()))?;
    }
    let errors = lines.iter().filter_map(|line| line.result.outcome.error.as_ref());
    let wrong = errors.filter(|error| error.starts_with(WRONG_BYTES)).count();
    anyhow::ensure!(wrong == 0, "{wrong} reads returned wrong bytes");
    Ok(())
}

fn key(number: u64) -> String {
    format!("{:02}/{number:08}.rnd", number % 100)
}

/// One client with its own share of the objects, so that no client reads what another deletes.
struct Client {
    session: Session,
    bucket: String,
    thread: usize,
    bytes: u64,
    shares: [u32; 4],
    keys: Vec<String>,
    fresh: Arc<AtomicU64>,
    dice: StdRng,
}

impl Client {
    fn new(warp: &Warp, target: &Arc<Target>, bucket: &str, thread: usize, fresh: Arc<AtomicU64>) -> Self {
        let own = (0..warp.objects).filter(|number| *number as usize % warp.concurrent == thread);
        Self {
            session: Session::new(target.clone(), PayloadHash::Unsigned),
            bucket: bucket.to_owned(),
            thread,
            bytes: warp.obj_size,
            shares: [warp.get_distrib, warp.stat_distrib, warp.put_distrib, warp.delete_distrib],
            keys: own.map(key).collect(),
            fresh,
            dice: StdRng::seed_from_u64(warp.seed ^ (thread as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)),
        }
    }

    async fn run(self, end: Instant) -> Vec<Line> {
        let mut lines = Vec::new();
        run_worker(self, None, |now| now >= end, |line| lines.push(line)).await;
        lines
    }

    fn draw(&mut self) -> Op {
        let mut left = self.dice.random_range(0..self.shares.iter().sum::<u32>().max(1));
        let drawn = Op::ALL.into_iter().zip(self.shares).find(|(_, share)| {
            let found = left < *share;
            left = left.saturating_sub(*share);
            found
        });
        let op = drawn.map_or(Op::Get, |(op, _)| op);
        // Each client keeps at least one object, so that there is something to read.
        if op == Op::Delete && self.keys.len() < 2 { Op::Put } else { op }
    }
}

impl Worker<Request> for Client {
    async fn step(&mut self) -> Request {
        let op = self.draw();
        let place = self.dice.random_range(0..self.keys.len().max(1));
        let key = match op {
            Op::Put => key(self.fresh.fetch_add(1, Ordering::Relaxed)),
            Op::Delete => self.keys.swap_remove(place),
            Op::Get | Op::Stat => self.keys.get(place).cloned().unwrap_or_default(),
        };
        let mut first_byte = None;
        let outcome = match op {
            Op::Put => {
                self.session.put(&Put::generated(&self.bucket, &key, 1, self.bytes)).await.map(|_| Ok(self.bytes))
            }
            Op::Delete => self.session.delete(&self.bucket, &key).await.map(|()| Ok(0)),
            Op::Stat => self.session.head(&self.bucket, &key).await.map(|_| Ok(0)),
            Op::Get => {
                let expected = Content::of(&key, 1, self.bytes);
                let read = self.session.get(&self.bucket, &key).await;
                first_byte = Some(clock::now());
                read.and_then(async |download| download.verify(expected, 0).await).await
            }
        };
        let outcome = Done::from(outcome);
        if op == Op::Put && outcome.error.is_none() {
            self.keys.push(key.clone());
        }
        Request { thread: self.thread, op, key, outcome, first_byte }
    }
}

/// The time in which all clients are busy: from when the last client finished its first request until the first client begins its last.
fn window(lines: &[Line]) -> Option<(Instant, Instant)> {
    let threads = lines.iter().map(|line| line.result.thread).max()? + 1;
    let of = |thread: usize| lines.iter().filter(move |line| line.result.thread == thread);
    let from = (0..threads).filter_map(|thread| of(thread).map(|line| line.ended_at).min()).max()?;
    let to = (0..threads).filter_map(|thread| of(thread).map(|line| line.started_at).max()).min()?;
    (to > from).then_some((from, to))
}

fn summary(lines: &[Line]) -> String {
    let Some((from, to)) = window(lines) else { return "no window: a client has not ended a second request".into() };
    let seconds = (to - from).as_secs_f64();
    let mut text = format!(
        "{:<7} {:>9} {:>10} {:>10} {:>9} {:>9} {:>9} {:>7}\n",
        "op", "requests", "obj/s", "MiB/s", "avg ms", "p50 ms", "p99 ms", "errors"
    );
    for op in Op::ALL {
        let inside = lines.iter().filter(|line| line.result.op == op && line.started_at >= from && line.ended_at <= to);
        let stats = Summary::new(inside.map(|line| (&line.result.outcome, line.latency())));
        let succeeded = stats.requests - stats.failed();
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
            stats.failed()
        )
        .expect("writing to a String cannot fail");
    }
    text.push_str(&format!("window of {seconds:.1} s, in which all clients were at work"));
    text
}

/// All requests in the columns of warp's data.
fn csv(lines: &[Line], endpoint: &str, began: Instant, wall: time::OffsetDateTime) -> String {
    let mut text =
        "idx\tthread\top\tclient_id\tn_objects\tbytes\tendpoint\tfile\terror\tstart\tfirst_byte\tend\tduration_ns\n"
            .to_owned();
    let format = time::format_description::well_known::Rfc3339;
    let at = |moment: Instant| {
        let moment = wall + (moment.saturating_duration_since(began));
        moment.format(&format).unwrap_or_default()
    };
    for (number, line) in lines.iter().enumerate() {
        let first = line.result.first_byte.map(at).unwrap_or_default();
        writeln!(
            text,
            "{number}\t{}\t{}\t\t1\t{}\t{endpoint}\t{}\t{}\t{}\t{first}\t{}\t{}",
            line.result.thread,
            line.result.op.name(),
            line.result.outcome.bytes,
            line.result.key,
            line.result.outcome.error.as_deref().unwrap_or_default().replace(['\t', '\n'], " "),
            at(line.started_at),
            at(line.ended_at),
            line.latency().as_nanos()
        )
        .expect("writing to a String cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(thread: usize, began: Instant, from_ms: u64, to_ms: u64) -> Line {
        let outcome = Done { bytes: 10, error: None };
        Line {
            started_at: began + Duration::from_millis(from_ms),
            ended_at: began + Duration::from_millis(to_ms),
            result: Request { thread, op: Op::Put, key: "00/00000001.rnd".into(), outcome, first_byte: None },
        }
    }

    #[test]
    fn the_window_is_that_in_which_all_clients_are_at_work() {
        let began = clock::now();
        let lines = [
            line(0, began, 0, 10),
            line(0, began, 10, 90),
            line(0, began, 90, 99),
            line(1, began, 5, 30),
            line(1, began, 70, 95),
        ];
        let (from, to) = window(&lines).expect("two clients");
        assert_eq!((from - began, to - began), (Duration::from_millis(30), Duration::from_millis(70)));
        assert!(window(&lines[..1]).is_none());
    }

    #[test]
    fn every_request_is_a_row_of_thirteen_columns() {
        let began = clock::now();
        let wall = time::macros::datetime!(2026-01-02 03:04:05 UTC);
        let text = csv(&[line(3, began, 0, 1_500)], "http://x:1", began, wall);
        let rows: Vec<Vec<&str>> = text.lines().map(|row| row.split('\t').collect()).collect();
        assert_eq!((rows[0].len(), rows[1].len()), (13, 13));
        assert_eq!(rows[1][1..3], ["3", "PUT"]);
        assert_eq!(rows[1][9..], ["2026-01-02T03:04:05Z", "", "2026-01-02T03:04:06.5Z", "1500000000"]);
    }
}
