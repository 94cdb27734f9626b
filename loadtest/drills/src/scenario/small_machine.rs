//! A standalone server on a small machine: `memory-cap` offers it more than its memory can hold, and `idle-memory`
//! measures what it needs without requests.

use super::{
    backup_target::set_backup_target, objects::ObjectSet, performance_targets::PerformanceTargets, traffic::ErrorCounts,
};
use crate::{
    faults::{ServerOptions, StandaloneServer, connect_as_distant_client},
    limits::{
        MEMORY_CAP_BACKUP_TIMEOUT, SDK_BACKOFF_MAX, SDK_TIMEOUT, UNFINISHED_ARRIVAL_DURATION, UNFINISHED_HEADER_BYTES,
        UNFINISHED_SEND_TIMEOUT, UPLOADS_PER_EARLIER_OBJECT,
    },
};
use bulkhead_loadtest::{
    client::Outcome,
    clock,
    limits::CONNECT_TIMEOUT,
    load::{BucketClient, LoadAccount, Request, VerifiedOutcome},
    machine,
    report::{format_size, parse_size},
};
use clap::{Args, value_parser};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::AsyncWriteExt as _,
    net::TcpStream,
    task::JoinSet,
    time::{sleep, timeout},
};

#[derive(Debug, Args)]
pub struct MemoryCapOptions {
    /// The server's memory cap
    #[arg(long, value_parser = parse_size, default_value = "256MiB")]
    memory: u64,
    /// Number of concurrent uploads
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(..=100_000))]
    uploads: u32,
    /// Size of each upload
    #[arg(long, value_parser = parse_size, default_value = "8MiB")]
    size: u64,
    /// Number of connections that never finish their headers
    #[arg(long, default_value_t = 7000, value_parser = value_parser!(u32).range(..=100_000))]
    unfinished: u32,
    /// Attempts for each upload; the default and the pauses are those of boto3
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=30))]
    attempts: u32,
}

#[derive(Debug, Args)]
pub struct IdleMemoryOptions {
    /// Time to wait after the first start
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The most resident memory that passes
    #[arg(long, value_parser = parse_size, default_value = "60MiB")]
    max: u64,
}

/// Runs `idle-memory` on a temporary server.
///
/// # Errors
/// Fails if the server needs too much memory, or exits.
pub async fn measure_idle_memory(options: &IdleMemoryOptions) -> anyhow::Result<()> {
    StandaloneServer::run(ServerOptions::default(), async |server| {
        sleep(Duration::from_secs(options.seconds)).await;
        let bytes = server.resident_bytes()?;
        let mib = bytes as f64 / f64::from(1 << 20);

        let mut targets = PerformanceTargets::default();
        let message =
            format!("{mib:.1} MiB resident after {} s (target {})", options.seconds, format_size(options.max));
        targets.record(bytes <= options.max, message);
        targets.ensure_all_met("idle-memory")
    })
    .await
}

/// Runs `memory-cap` on a temporary server.
///
/// # Errors
/// Fails if the server exits, an upload fails in all its attempts, the backup fails, or an object is wrong.
pub async fn exceed_memory_cap(options: &MemoryCapOptions) -> anyhow::Result<()> {
    machine::raise_open_file_limit((options.uploads + options.unfinished) as usize + 256)?;
    let server_options = ServerOptions {
        memory_bytes: Some(options.memory),
        // The backup may contain every object.
        required_bytes: options.size.saturating_mul(u64::from(options.uploads + options.earlier_objects()) * 2),
        ..ServerOptions::default()
    };
    StandaloneServer::run(server_options, async |server| overload(options, server).await).await
}

impl MemoryCapOptions {
    fn earlier_objects(&self) -> u32 {
        self.uploads.div_ceil(UPLOADS_PER_EARLIER_OBJECT)
    }
}

async fn overload(options: &MemoryCapOptions, server: &mut StandaloneServer) -> anyhow::Result<()> {
    let account = server.account()?;
    let cluster = server.cluster();
    let mut objects = ObjectSet::new(&account);
    objects.write("earlier", &vec![options.size; options.earlier_objects() as usize]).await?;
    set_backup_target(&cluster, &cluster.data_dir().with_file_name("backups")).await?;

    let connections = send_unfinished_requests(account.target.address(), options.unfinished).await;
    println!("{} of {} unfinished requests were sent", connections.len(), options.unfinished);
    println!("the server had at most {} MiB resident", server.peak_resident_bytes()? >> 20);

    let started_at = clock::now();
    let failed_attempts = ErrorCounts::default();
    let mut uploads = JoinSet::new();
    for number in 0..options.uploads {
        let upload = Upload { number, bytes: options.size, attempts: options.attempts };
        uploads.spawn(upload.send_like_an_sdk(account.clone(), failed_attempts.clone()));
    }

    let backup = cluster.run_cli_with_timeout(MEMORY_CAP_BACKUP_TIMEOUT, &["backup", "start", "root"], &[]);
    let (outcomes, backup_output) = tokio::join!(uploads.join_all(), backup);
    println!("backup: {}", backup_output?.trim());

    let mut failures = BTreeMap::new();
    for (key, outcome) in outcomes {
        match outcome.failure_label() {
            None => drop(objects.length_by_key.insert(key, options.size)),
            Some(failure) => *failures.entry(failure).or_default() += 1,
        }
    }
    drop(connections);

    let mut targets = PerformanceTargets::default();
    targets.record_failures(
        "uploads",
        objects.length_by_key.len() as u64 - u64::from(options.earlier_objects()),
        &failures,
    );
    println!("       in {:.1?}; failed attempts: {:?}", clock::now() - started_at, failed_attempts.counts());
    println!("the server had at most {} MiB resident", server.peak_resident_bytes()? >> 20);
    println!("verified: {}", objects.verify().await?);
    targets.ensure_all_met("memory-cap")
}

/// Returns the connections on which the bytes were sent. The server is free to refuse or close any of them.
async fn send_unfinished_requests(server: SocketAddr, count: u32) -> Vec<TcpStream> {
    let head: Arc<str> = format!("GET / HTTP/1.1\r\nx: {}", "a".repeat(UNFINISHED_HEADER_BYTES)).into();
    let mut tasks = JoinSet::new();
    for number in 0..count {
        let head = head.clone();
        tasks.spawn(async move {
            sleep(UNFINISHED_ARRIVAL_DURATION * number / count).await;
            let send = async {
                let mut stream = connect_as_distant_client(number, server).await?;
                stream.write_all(head.as_bytes()).await.map(|()| stream)
            };
            timeout(UNFINISHED_SEND_TIMEOUT, send).await.ok()?.ok()
        });
    }
    tasks.join_all().await.into_iter().flatten().collect()
}

struct Upload {
    number: u32,
    bytes: u64,
    attempts: u32,
}

impl Upload {
    /// Returns the key and the outcome of the last attempt. The pause before a retry is random, and its maximum
    /// doubles from one second.
    async fn send_like_an_sdk(self, account: LoadAccount, failed_attempts: ErrorCounts) -> (String, VerifiedOutcome) {
        let key = format!("upload/{}", self.number);
        let request = Request::Put { key: key.clone(), bytes: self.bytes };
        let mut client = BucketClient::new(vec![account.session().with_timeout(SDK_TIMEOUT)], &account.bucket);
        let mut rng = StdRng::seed_from_u64(self.number.into());

        let mut outcome = attempt(&mut client, &request).await;
        failed_attempts.record(&outcome);
        for retry in 0..self.attempts - 1 {
            if !is_retryable(&outcome) {
                break;
            }
            sleep(Duration::from_secs(1 << retry).min(SDK_BACKOFF_MAX).mul_f64(rng.random())).await;
            outcome = attempt(&mut client, &request).await;
            failed_attempts.record(&outcome);
        }
        (key, outcome)
    }
}

/// Sends a request once. An SDK waits longer for a connection than a session does, so a timeout there does not count.
async fn attempt(client: &mut BucketClient, request: &Request) -> VerifiedOutcome {
    let deadline = clock::now() + SDK_TIMEOUT;
    loop {
        let started_at = clock::now();
        match client.send(request).await {
            Outcome::Unsent(_) if (started_at + CONNECT_TIMEOUT..deadline).contains(&clock::now()) => {}
            outcome => return outcome,
        }
    }
}

fn is_retryable(outcome: &VerifiedOutcome) -> bool {
    match outcome {
        Outcome::Ok(_) => false,
        Outcome::Rejected(rejection) => {
            matches!(rejection.status, 429 | 500 | 502..=504) || rejection.code == "RequestTimeout"
        }
        Outcome::Unsent(_) | Outcome::Unknown(_) => true,
    }
}
