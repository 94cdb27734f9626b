//! Clients that run while faults are injected. Each client writes its own keys, and reads and lists the keys of all
//! clients. Every response is checked against the acknowledged writes.

mod acks;
pub mod latencies;
#[cfg(test)]
mod tests;
mod verify;

pub use acks::WriteAckTracker;
pub use verify::TrafficTotals;

use crate::{
    limits::{PAUSE_BETWEEN_OPERATIONS, SCENARIO_REQUEST_TIMEOUT},
    oracle::{ReadResult, WriteId, WriteLedger},
};
use bulkhead_loadtest::{
    client::{ListQuery, Outcome, PayloadSigning, PutRequest, ResponseError, Session},
    clock,
    closed_loop::{BackgroundWorkers, LoadWorker},
    limits::{AVAILABILITY_TIMEOUT, REPORTED_VIOLATIONS_MAX, UNKNOWN_WRITES_PER_KEY_MAX},
    load::LoadAccount,
    workload::ObjectContent,
};
use latencies::{LatencyCategory, LatencyRecorder};
use parking_lot::Mutex;
use rand::{Rng as _, RngExt as _, SeedableRng, rngs::StdRng};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::RwLock;
use verify::VerifyStats;

const KEYS_PER_CLIENT: u64 = 40;
/// The pause after an error, which avoids sending requests to a dead server in a tight loop.
const ERROR_BACKOFF: Duration = Duration::from_millis(20);

/// Running clients.
pub struct TrafficClients {
    pub write_acks: Arc<WriteAckTracker>,
    pub latencies: Arc<LatencyRecorder>,
    pub errors: ErrorCounts,
    shared: Arc<SharedState>,
    workers: BackgroundWorkers,
    /// The sum of all verifications.
    verify_stats: Mutex<VerifyStats>,
}

/// Counts failed requests by the kind of their failure. Clones share the counts.
#[derive(Clone, Default)]
pub struct ErrorCounts(Arc<Mutex<BTreeMap<String, u64>>>);

impl ErrorCounts {
    pub fn record<T>(&self, outcome: &Outcome<T>) {
        if let Some(failure) = outcome.failure_label().filter(|failure| failure != "404 NoSuchKey") {
            *self.0.lock().entry(failure).or_default() += 1;
        }
    }

    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.0.lock().clone()
    }
}

/// The object sizes that the clients use, and whether they pause between operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrafficProfile {
    /// From 0 to 9 MiB.
    WideSizeRange,
    /// From 0 to 1 MiB, and rarely up to 9 MiB. For runs of hundreds of rounds, in which overwritten data that has not
    /// been collected yet must fit on the disk.
    MostlySmall,
    /// From 4 KiB to 16 MiB, with a pause after each operation. For runs that measure latency.
    WithPauses,
}

/// State shared by all clients.
struct SharedState {
    account: LoadAccount,
    profile: TrafficProfile,
    ledgers: Vec<WriteLedger>,
    write_acks: Arc<WriteAckTracker>,
    latencies: Arc<LatencyRecorder>,
    errors: ErrorCounts,
    violations: Mutex<Vec<String>>,
    /// Held for reading during an operation. Holding it for writing pauses all clients.
    pause_lock: RwLock<()>,
}

impl TrafficClients {
    /// Starts `clients` clients.
    pub fn start(account: &LoadAccount, clients: u64, seed: u64, profile: TrafficProfile) -> Self {
        let write_acks = Arc::new(WriteAckTracker::new());
        let latencies = Arc::new(LatencyRecorder::default());
        let shared = Arc::new(SharedState {
            account: account.clone(),
            profile,
            ledgers: (0..clients).map(|_| WriteLedger::default()).collect(),
            write_acks: write_acks.clone(),
            latencies: latencies.clone(),
            errors: ErrorCounts::default(),
            violations: Mutex::default(),
            pause_lock: RwLock::default(),
        });

        let mut workers = BackgroundWorkers::default();
        for number in 0..shared.ledgers.len() {
            let rng = StdRng::seed_from_u64(seed ^ (number as u64) << 32);
            workers.spawn(
                Client { number, session: signed_session(account), rng, shared: shared.clone() },
                None,
                |_| (),
            );
        }

        Self { write_acks, latencies, errors: shared.errors.clone(), shared, workers, verify_stats: Mutex::default() }
    }

    /// Waits until no operation is running, and pauses the clients until the guard is dropped.
    pub async fn pause(&self) -> impl Drop + use<'_> {
        self.shared.pause_lock.write().await
    }

    /// Waits until several writes are acknowledged, for at most [`AVAILABILITY_TIMEOUT`].
    pub async fn wait_for_writes(&self) -> anyhow::Result<()> {
        self.write_acks.reset(clock::now());
        let has_writes =
            clock::wait_until(AVAILABILITY_TIMEOUT, async || self.write_acks.count_since_reset() >= 3).await;
        self.check_no_violations()?;
        anyhow::ensure!(has_writes, "no writes were acknowledged for {AVAILABILITY_TIMEOUT:?}");
        Ok(())
    }

    /// Checks that no client has received a wrong response so far.
    ///
    /// # Errors
    /// Lists all wrong responses.
    pub fn check_no_violations(&self) -> anyhow::Result<()> {
        let violations = self.shared.violations.lock();
        anyhow::ensure!(violations.is_empty(), "the store gave wrong answers:\n{}", violations.join("\n"));
        Ok(())
    }

    /// Stops the clients. Fails if one of them has received a wrong response.
    pub async fn stop(mut self) -> anyhow::Result<TrafficTotals> {
        self.workers.stop().await?;
        self.check_no_violations()?;

        let mut totals = TrafficTotals { verify_stats: *self.verify_stats.lock(), ..TrafficTotals::default() };
        for ledger in &self.shared.ledgers {
            totals.operation_counts += ledger.operation_counts();
        }
        Ok(totals)
    }
}

/// Returns a session that signs its payloads and has the timeout of fault tests.
pub fn signed_session(account: &LoadAccount) -> Session {
    Session::new(account.target.clone(), PayloadSigning::Signed).with_timeout(SCENARIO_REQUEST_TIMEOUT)
}

/// The prefix of all keys of client `number`.
pub fn key_prefix(number: usize) -> String {
    format!("client-{number:02}/")
}

/// Returns the content of one version of a key. Its bytes and length are derived from the key and the version.
pub fn content_of_version(key: &str, version: WriteId, profile: TrafficProfile) -> ObjectContent {
    let mut random = [0; 8];
    ObjectContent::new(key, version.0, 0).fill(0, &mut random);
    let random = u64::from_le_bytes(random);
    ObjectContent::new(key, version.0, choose_length(random, profile))
}

fn choose_length(random: u64, profile: TrafficProfile) -> u64 {
    let permille = random % 1000;
    let random = random / 1000;
    let (below_8_kib_permille, below_100_kib_permille, below_1_mib_permille) = match profile {
        TrafficProfile::WideSizeRange => (600, 850, 970),
        TrafficProfile::MostlySmall => (700, 980, 998),
        TrafficProfile::WithPauses => {
            let (from, to): (u64, u64) = match permille {
                0..600 => (4 << 10, 64 << 10),
                600..900 => (64 << 10, 1 << 20),
                _ => (1 << 20, 16 << 20),
            };
            return from + random % (to - from + 1);
        }
    };

    match permille {
        permille if permille < below_8_kib_permille => random % (8 << 10),
        permille if permille < below_100_kib_permille => random % (100 << 10),
        permille if permille < below_1_mib_permille => random % (1 << 20),
        _ => (4 << 20) + random % (5 << 20),
    }
}

/// Reads `key`, checks it against `ledger`, and returns its state and length. Returns `None` if the read failed, and
/// `Err` for a response that a correct store cannot give.
async fn read_key(
    session: &mut Session,
    shared: &SharedState,
    ledger: &WriteLedger,
    key: &str,
    errors: &ErrorCounts,
) -> Result<Option<(ReadResult, u64)>, String> {
    let in_flight_read = ledger.begin_read(key);
    let read = session.get(&shared.account.bucket, key).await;
    let outcome = read
        .and_then(async |download| match download.content_version.map(WriteId) {
            None => Outcome::Unknown(ResponseError::Malformed("the object has no version".into())),
            Some(version) => {
                let outcome = download.verify(content_of_version(key, version, shared.profile), 0).await;
                outcome.map(|result| (version, result))
            }
        })
        .await;

    let (observed, bytes) = match outcome {
        Outcome::Rejected(rejection) if rejection.code == "NoSuchKey" => (ReadResult::Absent, 0),
        outcome => match check_outcome(key, outcome, errors)? {
            Some((version, Ok(bytes))) => (ReadResult::Version(version), bytes),
            Some((version, Err(mismatch))) => return Err(format!("{key} version {}: {mismatch}", version.0)),
            None => return Ok(None),
        },
    };

    ledger.end_read(key, &in_flight_read, observed)?;
    Ok(Some((observed, bytes)))
}

/// Returns the value of a success, and counts a failure in `errors`. A valid request may fail only if the server was
/// temporarily unable to serve it, which gives `None`.
fn check_outcome<T>(key: &str, outcome: Outcome<T>, errors: &ErrorCounts) -> Result<Option<T>, String> {
    errors.record(&outcome);
    match outcome {
        Outcome::Ok(value) => Ok(Some(value)),
        Outcome::Rejected(rejection) if matches!(rejection.status, 500..|408| 429) => Ok(None),
        Outcome::Rejected(rejection) => Err(format!("{key}: a valid request was refused with {rejection}")),
        Outcome::Unknown(ResponseError::Malformed(reason)) => Err(format!("{key}: {reason}")),
        Outcome::Unsent(_) | Outcome::Unknown(ResponseError::TimedOut | ResponseError::Disconnected(_)) => Ok(None),
    }
}

struct Client {
    number: usize,
    session: Session,
    rng: StdRng,
    shared: Arc<SharedState>,
}

impl LoadWorker<()> for Client {
    async fn run_operation(&mut self) {
        let shared = self.shared.clone();
        let guard = shared.pause_lock.read().await;
        let operation_result = self.random_operation().await;
        drop(guard);

        match operation_result {
            Ok(true) if shared.profile == TrafficProfile::WithPauses => {
                tokio::time::sleep(PAUSE_BETWEEN_OPERATIONS).await
            }
            Ok(true) => {}
            Ok(false) => {
                shared.latencies.record_failure();
                tokio::time::sleep(ERROR_BACKOFF).await;
            }
            Err(violation) => {
                let mut violations = shared.violations.lock();
                if violations.len() < REPORTED_VIOLATIONS_MAX {
                    violations.push(violation);
                }
            }
        }
    }
}

impl Client {
    /// Performs one random operation. Returns `false` if the service could not serve it.
    async fn random_operation(&mut self) -> Result<bool, String> {
        let key = format!("{}{:03}", key_prefix(self.number), self.rng.random_range(0..KEYS_PER_CLIENT));
        let has_too_many_pending_writes = self.ledger().pending_write_count(&key) >= UNKNOWN_WRITES_PER_KEY_MAX;
        match self.rng.random_range(0..100) {
            0..50 if !has_too_many_pending_writes => self.put(&key).await,
            50..58 if !has_too_many_pending_writes => self.delete(&key).await,
            58..62 => self.list().await,
            _ => self.get().await,
        }
    }

    fn ledger(&self) -> &WriteLedger {
        &self.shared.ledgers[self.number]
    }

    async fn put(&mut self, key: &str) -> Result<bool, String> {
        let version = self.ledger().begin_put(key);
        let content = content_of_version(key, version, self.shared.profile);
        let put = PutRequest::with_generated_content(&self.shared.account.bucket, key, version.0, content.len());
        let started_at = clock::now();
        let outcome = self.session.put(&put).await;
        if let Outcome::Ok(_) = &outcome {
            self.shared.latencies.record_success(LatencyCategory::for_put(content.len()), clock::now() - started_at);
        }

        self.ledger().end_put(key, outcome.write_outcome());
        self.check_write(key, outcome)
    }

    async fn delete(&mut self, key: &str) -> Result<bool, String> {
        self.ledger().begin_delete(key);
        let outcome = self.session.delete(&self.shared.account.bucket, key).await;
        self.ledger().end_delete(key, outcome.write_outcome());
        self.check_write(key, outcome)
    }

    fn check_write<T>(&self, key: &str, outcome: Outcome<T>) -> Result<bool, String> {
        let is_acknowledged = check_outcome(key, outcome, &self.shared.errors)?.is_some();
        if is_acknowledged {
            self.shared.write_acks.record(clock::now());
        }
        Ok(is_acknowledged)
    }

    async fn get(&mut self) -> Result<bool, String> {
        let owner_client = self.rng.random_range(0..self.shared.ledgers.len());
        let key = format!("{}{:03}", key_prefix(owner_client), self.rng.next_u64() % KEYS_PER_CLIENT);
        let shared = &*self.shared;
        let started_at = clock::now();
        let read = read_key(&mut self.session, shared, &shared.ledgers[owner_client], &key, &shared.errors).await?;
        if let Some((ReadResult::Version(_), bytes)) = read {
            shared.latencies.record_success(LatencyCategory::for_get(bytes), clock::now() - started_at);
        }
        Ok(read.is_some())
    }

    async fn list(&mut self) -> Result<bool, String> {
        let owner_client = self.rng.random_range(0..self.shared.ledgers.len());
        let in_flight_listing = self.shared.ledgers[owner_client].begin_list();
        // Request a single page, which holds all keys of a client. Several pages would be read at different times, and
        // could not be checked as one snapshot.
        let prefix = key_prefix(owner_client);
        let query = ListQuery { bucket: &self.shared.account.bucket, prefix: &prefix, ..Default::default() };
        let outcome = self.session.list_page(&query, None).await;
        let Some(page) = check_outcome(&prefix, outcome, &self.shared.errors)? else { return Ok(false) };

        let keys: BTreeSet<String> = page.objects.into_iter().map(|object| object.key).collect();
        self.shared.ledgers[owner_client].end_list(&in_flight_listing, &keys).map(|()| true)
    }
}
