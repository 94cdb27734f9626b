//! `slowclients`: opens thousands of connections that send headers or bodies byte by byte (a Slowloris attack,
//! `--loris`), and hundreds that request a large object and never read it (`--deaf`). Prints the latencies and errors
//! of well-behaved clients of another account in the same cell, and the memory use of the router and the nodes.
//!
//! The slow clients use their own source addresses (127.0.0.2 and up), because a router limits connections per source.
//! They run on a thread with the lowest priority, so that their own CPU time does not distort the measurement.

use super::{
    peak_memory::{self, PeakMemoryMonitor},
    probe_clients::{ProbeClients, p99_limit},
    runner::{Fixture, Scenario},
};
use crate::{
    faults::ClusterOptions, idle_priority::run_at_idle_priority, limits::SLOW_CLIENTS_RESIDENT_BYTES_MAX,
    service_under_test::ServiceOptions,
};
use bulkhead_loadtest::{client::RawRequest, clock, closed_loop::join_tasks, load::LoadAccount, machine};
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
const LARGE_OBJECT_KEY: &str = "large";
const LARGE_OBJECT_BYTES: u64 = 32 << 20;
/// The declared length of a body that is sent byte by byte.
const SLOW_BODY_BYTES: u64 = 1 << 20;
/// The pause between two bytes that a slow client sends.
const BYTE_INTERVAL: Duration = Duration::from_secs(2);
/// Pause before a disconnected client connects again.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// Interval between requests of a well-behaved client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(66);
/// Slow connections per source address.
const CONNECTIONS_PER_SOURCE: usize = 500;

#[derive(Debug, Args)]
pub struct SlowClientsOptions {
    #[command(flatten)]
    service: ServiceOptions,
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
    SlowHeaders,
    SlowBody,
    NeverReads,
}

/// Counts of slow connections.
#[derive(Debug, Default)]
struct ConnectionCounts {
    open: AtomicUsize,
    max_open: AtomicUsize,
    closed: AtomicUsize,
    rejected: AtomicUsize,
}

/// Runs the test.
///
/// # Errors
/// Fails if well-behaved clients see errors or a higher p99, or a process uses too much memory.
pub async fn run(options: &SlowClientsOptions) -> anyhow::Result<()> {
    machine::raise_open_file_limit(options.loris + options.deaf + 256)?;
    let scenario = Scenario::on_any_fleet("slowclients", ClusterOptions::default(), 0);
    scenario.run(&options.service, async |fixture| run_scenario(fixture, options).await).await
}

async fn run_scenario(fixture: &Fixture, options: &SlowClientsOptions) -> anyhow::Result<()> {
    let neighbour = fixture.create_neighbour().await?;
    fixture.account.populate(0..1, LARGE_OBJECT_BYTES, 1, |_| LARGE_OBJECT_KEY.into()).await?;

    let memory_monitor = PeakMemoryMonitor::start(&fixture.cluster).await?;
    let probe_clients = ProbeClients::start(&neighbour, options.clients, REQUEST_INTERVAL);
    sleep(Duration::from_secs(2)).await;
    let before = probe_clients.measure(Duration::from_secs(options.seconds)).await;
    println!("  before    {before}\n  memory    {}", memory_monitor.format_peaks());

    let connection_counts = Arc::<ConnectionCounts>::default();
    let (stop_sender, stop_receiver) = oneshot::channel();
    let mut slow_clients = JoinSet::new();
    slow_clients.spawn({
        let slow_client_counts = (options.loris, options.deaf);
        let ramp_up = Duration::from_secs(options.arrival_seconds);
        let connection_counts = connection_counts.clone();
        let account = fixture.account.clone();
        run_at_idle_priority("slow clients", move || {
            run_slow_clients(slow_client_counts, ramp_up, account, connection_counts, stop_receiver)
        })
    });

    let started_at = clock::now();
    let slow_duration = Duration::from_secs(options.slow_seconds);
    let mut p99s = Vec::new();
    for window_number in 1..=5 {
        let stats = probe_clients.measure(slow_duration / 5).await;
        println!(
            "  slow {window_number}/5  {stats}; {} slow connections",
            connection_counts.open.load(Ordering::Relaxed)
        );
        p99s.push(stats.p99);
    }

    p99s.sort_unstable();
    let during = probe_clients.stats_between(started_at, clock::now());
    let ConnectionCounts { max_open, closed, rejected, .. } = &*connection_counts;
    let [max_open, closed, rejected] = [max_open, closed, rejected].map(|count| count.load(Ordering::Relaxed));
    println!("  with them {during}\n  memory    {}", memory_monitor.format_peaks());
    println!("  slow connections: at most {max_open} at a time, {closed} closed by the server, {rejected} refused");
    drop(stop_sender);
    join_tasks(slow_clients).await?;
    sleep(Duration::from_secs(2)).await;

    let after = probe_clients.measure(Duration::from_secs(options.seconds)).await;
    println!("  after     {after}");
    probe_clients.stop().await?;

    anyhow::ensure!(during.failed_count() == 0, "{} requests of well-behaved clients failed", during.failed_count());
    // Use the higher p99 of the phases before and after as the baseline, because the machine's speed changes from
    // minute to minute.
    let baseline_p99 = before.p99.max(after.p99);
    let max_p99 = p99_limit(baseline_p99, options.tolerance_percent);

    // Disconnected clients reconnect, so all five windows have the same load. Take their median, so that a brief stall
    // of the machine does not fail the test.
    let p99_with_slow_clients = p99s[p99s.len() / 2];
    println!(
        "  p99 without them {baseline_p99:.1?}, with them {p99_with_slow_clients:.1?} in the median of five windows; \
         {max_p99:.1?} are allowed"
    );

    anyhow::ensure!(p99_with_slow_clients <= max_p99, "p99 grew from {baseline_p99:?} to {p99_with_slow_clients:?}");
    peak_memory::check_limit(&memory_monitor.take_peaks(), SLOW_CLIENTS_RESIDENT_BYTES_MAX)?;
    println!("slowclients passed");
    Ok(())
}

/// Starts the slow clients one after another, and runs them until `stop_receiver` resolves.
async fn run_slow_clients(
    (slow_senders, non_readers): (usize, usize),
    ramp_up: Duration,
    account: LoadAccount,
    connection_counts: Arc<ConnectionCounts>,
    stop_receiver: oneshot::Receiver<()>,
) {
    let started_at = clock::now();
    let count = slow_senders + non_readers;
    let mut tasks = JoinSet::new();
    for number in 0..count {
        let behaviour = match number {
            // Spreads the clients that never read evenly among the others.
            number if number * non_readers / count != (number + 1) * non_readers / count => SlowBehaviour::NeverReads,
            number if !number.is_multiple_of(5) => SlowBehaviour::SlowHeaders,
            _ => SlowBehaviour::SlowBody,
        };

        let source_ip = Ipv4Addr::new(127, 0, 0, u8::try_from(2 + number / CONNECTIONS_PER_SOURCE).unwrap_or(255));
        let account = account.clone();
        let connection_counts = connection_counts.clone();
        let starts_at = started_at + ramp_up.mul_f64(number as f64 / count as f64);
        tasks.spawn(async move {
            tokio::time::sleep_until(starts_at.into()).await;
            run_slow_client(behaviour, source_ip.into(), account, connection_counts).await;
        });
    }

    // Resolves when the sender is dropped.
    let _ = stop_receiver.await;
}

async fn run_slow_client(
    behaviour: SlowBehaviour,
    source_ip: IpAddr,
    account: LoadAccount,
    connection_counts: Arc<ConnectionCounts>,
) {
    let mut session = account.session();
    loop {
        let request_head = match behaviour {
            SlowBehaviour::SlowHeaders | SlowBehaviour::NeverReads => {
                session.format_request_head(RawRequest::new(Method::GET, &account.bucket, LARGE_OBJECT_KEY), None)
            }
            SlowBehaviour::SlowBody => session
                .format_request_head(RawRequest::new(Method::PUT, &account.bucket, "never"), Some(SLOW_BODY_BYTES)),
        };

        match connect(source_ip, account.target.address()).await {
            Ok(stream) => {
                let open = connection_counts.open.fetch_add(1, Ordering::Relaxed) + 1;
                connection_counts.max_open.fetch_max(open, Ordering::Relaxed);
                // Returns when the server closes the connection.
                let _ = hold_connection(stream, behaviour, &request_head).await;
                connection_counts.open.fetch_sub(1, Ordering::Relaxed);
                connection_counts.closed.fetch_add(1, Ordering::Relaxed);
            }
            Err(_) => drop(connection_counts.rejected.fetch_add(1, Ordering::Relaxed)),
        }

        sleep(RECONNECT_DELAY).await;
    }
}

async fn connect(source_ip: IpAddr, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    // A small buffer, so that unread data soon blocks the server.
    socket.set_recv_buffer_size(4096)?;
    socket.bind(SocketAddr::new(source_ip, 0))?;
    socket.connect(to).await
}

async fn hold_connection(mut stream: TcpStream, behaviour: SlowBehaviour, request_head: &str) -> std::io::Result<()> {
    let slow_bytes: Box<dyn Iterator<Item = u8> + Send> = match behaviour {
        SlowBehaviour::SlowHeaders => Box::new(request_head.bytes()),
        SlowBehaviour::SlowBody => {
            stream.write_all(request_head.as_bytes()).await?;
            Box::new(std::iter::repeat_n(b'x', SLOW_BODY_BYTES as usize))
        }
        SlowBehaviour::NeverReads => {
            stream.write_all(request_head.as_bytes()).await?;
            loop {
                sleep(BYTE_INTERVAL).await;
                // Detects a closed connection without reading any of the response.
                if stream.take_error()?.is_some()
                    || stream.ready(tokio::io::Interest::WRITABLE).await?.is_write_closed()
                {
                    return Ok(());
                }
            }
        }
    };

    for byte in slow_bytes {
        stream.write_all(&[byte]).await?;
        let mut response = [0; 1024];
        if let Ok(Ok(0) | Err(_)) = timeout(BYTE_INTERVAL, stream.read(&mut response)).await {
            return Ok(());
        }
    }

    Ok(())
}
