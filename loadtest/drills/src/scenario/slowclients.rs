//! `slowclients`: opens thousands of connections that send headers or bodies byte by byte, and hundreds of clients that request a large
//! object and never read it. Prints what well-behaved clients of another account in the same cell see, and the memory of router and nodes.
//!
//! The slow clients use their own source addresses (127.0.0.2 and up), because a router limits connections per source. They run on a thread
//! with the lowest priority, so that their own CPU time does not distort the measurement.

use super::{neighbour, peaks::Peaks, pulse::Pulse};
use crate::{apart::apart, limits::SLOW_RESIDENT_BYTES_MAX, settings::Service};
use bulkhead_loadtest::{
    client::{Call, PayloadHash, Session, Target},
    clock,
    driver::join_tasks,
    machine,
    workload::Content,
};
use clap::Args;
use http::Method;
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    sync::oneshot,
    task::JoinSet,
    time::{sleep, timeout},
};

/// The object that is requested and never read.
const LARGE: &str = "large";
const LARGE_BYTES: u64 = 32 << 20;
/// Announced length of a body that is hardly sent.
const ANNOUNCED_BYTES: u64 = 1 << 20;
/// Pause between two bytes.
const TRICKLE: Duration = Duration::from_secs(2);
/// Pause before a disconnected client connects again.
const AGAIN: Duration = Duration::from_millis(500);
/// Interval between requests of a well-behaved client.
const BETWEEN_REQUESTS: Duration = Duration::from_millis(66);
/// Slow connections per source address.
const PER_SOURCE: usize = 500;

#[derive(Debug, Args)]
pub struct SlowClients {
    #[command(flatten)]
    service: Service,
    /// Number of normal clients; each sends 15 requests per second, half of them PUTs
    #[arg(long, default_value_t = 8)]
    clients: u64,
    /// Number of connections that send slowly (80% headers, 20% bodies)
    #[arg(long, default_value_t = 2000)]
    loris: usize,
    /// Number of clients that never read the response
    #[arg(long, default_value_t = 500)]
    deaf: usize,
    /// Seconds to measure before the slow clients connect, and again after they disconnect
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// Seconds over which the slow clients arrive
    #[arg(long, default_value_t = 5)]
    arrival_seconds: u64,
    /// Seconds measured with slow clients
    #[arg(long, default_value_t = 40)]
    slow_seconds: u64,
    /// Allowed increase in the normal clients' p99 latency, in percent; an increase of 20 ms is always allowed
    #[arg(long, default_value_t = 50)]
    tolerance_percent: u32,
}

/// The behaviour of a slow client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlowBehaviour {
    SlowHead,
    SlowBody,
    NeverReads,
}

/// Counts of slow connections.
#[derive(Debug, Default)]
struct Tally {
    open: AtomicUsize,
    most: AtomicUsize,
    closed: AtomicUsize,
    refused: AtomicUsize,
}

/// Runs the test.
///
/// # Errors
/// When well-behaved clients see errors or a higher p99, or a process uses too much memory.
pub async fn run(slow: &SlowClients) -> anyhow::Result<()> {
    machine::raise_open_files(slow.loris + slow.deaf + 256)?;
    let site = slow.service.open().await?;
    let (target, cell) = site.new_account("slowclients").await?;
    // Created before the cell is in use, because placement avoids busy cells.
    let (quiet, its_bucket) = neighbour(&site, &cell).await?;
    let bucket = super::new_bucket(&target, "slowclients").await?;
    let mut session = Session::new(target.clone(), PayloadHash::Unsigned);
    session
        .prepare(&bucket, LARGE, 1, Content::of(LARGE, 1, LARGE_BYTES))
        .await
        .required("writing the object that nobody reads")?;
    let peaks = Peaks::watch(&site.cluster).await?;
    let pulse = Pulse::start(&quiet, &its_bucket, slow.clients, BETWEEN_REQUESTS);
    sleep(Duration::from_secs(2)).await;

    let begun = clock::now();
    sleep(Duration::from_secs(slow.seconds)).await;
    let before = pulse.between(begun, clock::now());
    println!("cell {cell}\n  before    {before}\n  memory    {}", peaks.text());

    let tally = Arc::<Tally>::default();
    let (end, ended) = oneshot::channel();
    let mut slow_ones = JoinSet::new();
    slow_ones.spawn({
        let counts = (slow.loris, slow.deaf);
        let arrival = Duration::from_secs(slow.arrival_seconds);
        let tally = tally.clone();
        apart("slow clients", move || crowd(counts, arrival, (target, bucket), tally, ended))
    });
    let begun = clock::now();
    let span = Duration::from_secs(slow.slow_seconds);
    let mut p99s = Vec::new();
    for fifth in 1..=5 {
        tokio::time::sleep_until((begun + span * fifth / 5).into()).await;
        let seen = pulse.between(begun + span * (fifth - 1) / 5, clock::now());
        println!("  slow {fifth}/5  {seen}; {} slow connections", tally.open.load(Ordering::Relaxed));
        p99s.push(seen.p99);
    }
    p99s.sort_unstable();
    let during = pulse.between(begun, clock::now());
    let Tally { most, closed, refused, .. } = &*tally;
    let [most, closed, refused] = [most, closed, refused].map(|count| count.load(Ordering::Relaxed));
    println!("  with them {during}\n  memory    {}", peaks.text());
    println!("  slow connections: at most {most} at a time, {closed} closed by the server, {refused} refused");
    drop(end);
    join_tasks(slow_ones).await?;
    sleep(Duration::from_secs(2)).await;
    let begun = clock::now();
    sleep(Duration::from_secs(slow.seconds)).await;
    let after = pulse.between(begun, clock::now());
    println!("  after     {after}");
    pulse.stop().await?;

    anyhow::ensure!(during.failed() == 0, "{} requests of well-behaved clients failed", during.failed());
    let factor = 1.0 + f64::from(slow.tolerance_percent) / 100.0;
    // The machine's speed changes from minute to minute.
    let without = before.p99.max(after.p99);
    let allowed = without.mul_f64(factor).max(without + Duration::from_millis(20));
    // Disconnected clients return, so every fifth has the same load. The median ignores a stall of the machine.
    let with_them = p99s[p99s.len() / 2];
    println!(
        "  p99 without them {without:.1?}, with them {with_them:.1?} in the median of five windows; {allowed:.1?} are allowed"
    );
    anyhow::ensure!(with_them <= allowed, "p99 grew from {without:?} to {with_them:?}");
    peaks.check(SLOW_RESIDENT_BYTES_MAX)?;
    println!("slowclients passed");
    Ok(())
}

/// Runs slow clients, which arrive one after the other, until `ended` resolves.
async fn crowd(
    (loris, deaf): (usize, usize),
    arrival: Duration,
    (target, bucket): (Arc<Target>, String),
    tally: Arc<Tally>,
    ended: oneshot::Receiver<()>,
) {
    let begun = clock::now();
    let count = loris + deaf;
    let mut tasks = JoinSet::new();
    for number in 0..count {
        let vice = match number {
            // Spreads the clients that never read evenly among the others.
            number if number * deaf / count != (number + 1) * deaf / count => SlowBehaviour::NeverReads,
            number if !number.is_multiple_of(5) => SlowBehaviour::SlowHead,
            _ => SlowBehaviour::SlowBody,
        };
        let source = Ipv4Addr::new(127, 0, 0, u8::try_from(2 + number / PER_SOURCE).unwrap_or(255));
        let target = target.clone();
        let bucket = bucket.clone();
        let tally = tally.clone();
        let comes = begun + arrival.mul_f64(number as f64 / count as f64);
        tasks.spawn(async move {
            tokio::time::sleep_until(comes.into()).await;
            misbehave(vice, source.into(), target, bucket, tally).await;
        });
    }
    // Resolves when the sender is dropped.
    let _ = ended.await;
}

async fn misbehave(vice: SlowBehaviour, source: IpAddr, target: Arc<Target>, bucket: String, tally: Arc<Tally>) {
    let mut session = Session::new(target.clone(), PayloadHash::Unsigned);
    loop {
        let head = match vice {
            SlowBehaviour::SlowHead | SlowBehaviour::NeverReads => {
                session.head_text(Call::new(Method::GET, &bucket, LARGE), None)
            }
            SlowBehaviour::SlowBody => {
                session.head_text(Call::new(Method::PUT, &bucket, "never"), Some(ANNOUNCED_BYTES))
            }
        };
        match connect(source, target.address()).await {
            Ok(stream) => {
                let open = tally.open.fetch_add(1, Ordering::Relaxed) + 1;
                tally.most.fetch_max(open, Ordering::Relaxed);
                // Ends when the server closes the connection.
                let _ = linger(stream, vice, &head).await;
                tally.open.fetch_sub(1, Ordering::Relaxed);
                tally.closed.fetch_add(1, Ordering::Relaxed);
            }
            Err(_) => drop(tally.refused.fetch_add(1, Ordering::Relaxed)),
        }
        sleep(AGAIN).await;
    }
}

async fn connect(source: IpAddr, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // A small buffer, so that unread data soon blocks the server.
    socket.set_recv_buffer_size(4096)?;
    socket.bind(SocketAddr::new(source, 0))?;
    socket.connect(to).await
}

async fn linger(mut stream: TcpStream, vice: SlowBehaviour, head: &str) -> std::io::Result<()> {
    let trickle: Box<dyn Iterator<Item = u8> + Send> = match vice {
        SlowBehaviour::SlowHead => Box::new(head.bytes()),
        SlowBehaviour::SlowBody => {
            stream.write_all(head.as_bytes()).await?;
            Box::new(std::iter::repeat_n(b'x', ANNOUNCED_BYTES as usize))
        }
        SlowBehaviour::NeverReads => {
            stream.write_all(head.as_bytes()).await?;
            loop {
                sleep(TRICKLE).await;
                // Detects a closed connection without reading any of the answer.
                if stream.take_error()?.is_some()
                    || stream.ready(tokio::io::Interest::WRITABLE).await?.is_write_closed()
                {
                    return Ok(());
                }
            }
        }
    };
    for byte in trickle {
        stream.write_all(&[byte]).await?;
        let mut answer = [0; 1024];
        if let Ok(Ok(0) | Err(_)) = timeout(TRICKLE, stream.read(&mut answer)).await {
            return Ok(());
        }
    }
    Ok(())
}
