//! Clients that run while faults are injected. Each client writes its own keys, and reads and lists the keys of all
//! clients. Every response is checked against the acknowledged writes.

pub mod latencies;
#[cfg(test)]
mod tests;
mod verify;

pub use verify::TrafficTotals;

use crate::limits::{PAUSE_BETWEEN_OPERATIONS, SCENARIO_REQUEST_TIMEOUT};
use bulkhead_loadtest::{
    client::{ListQuery, Outcome, PayloadSigning, Session, WriteCondition},
    clock,
    closed_loop::{BackgroundWorkers, LoadWorker},
    limits::{AVAILABILITY_TIMEOUT, REPORTED_VIOLATIONS_MAX, UNKNOWN_WRITES_PER_KEY_MAX},
    load::{CheckedOutcome, LoadAccount, TrackedBucket},
    oracle::{WriteLedger, WriteOutcome},
    workload::ObjectContent,
    write_acks::WriteAckTracker,
};
use latencies::{LatencyCategory, LatencyRecorder};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng, rngs::StdRng};
use std::{collections::BTreeMap, ops::Deref, sync::Arc, time::Duration};
use tokio::sync::RwLock;

const KEYS_PER_CLIENT: u32 = 40;
/// The pause after an error, which avoids sending requests to a dead server in a tight loop.
const ERROR_BACKOFF: Duration = Duration::from_millis(20);

/// Running clients.
pub struct TrafficClients {
    shared: Arc<SharedState>,
    workers: BackgroundWorkers,
}

/// Counts failed requests by the kind of their failure. Clones share the counts.
#[derive(Clone, Default)]
pub struct ErrorCounts(Arc<Mutex<BTreeMap<String, u64>>>);

impl ErrorCounts {
    pub fn record<T>(&self, outcome: &Outcome<T>) {
        if let Some(failure) = outcome.failure_label() {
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
pub struct SharedState {
    pub write_acks: WriteAckTracker,
    pub latencies: LatencyRecorder,
    pub errors: ErrorCounts,
    profile: TrafficProfile,
    /// The keys of each client.
    keys: Vec<Arc<TrackedBucket>>,
    totals: Mutex<TrafficTotals>,
    violations: Mutex<Vec<String>>,
    /// Held for reading during an operation. Holding it for writing pauses all clients.
    pause_lock: RwLock<()>,
}

impl Deref for TrafficClients {
    type Target = SharedState;

    fn deref(&self) -> &SharedState {
        &self.shared
    }
}

impl TrafficClients {
    /// Starts `clients` clients.
    pub fn start(account: &LoadAccount, clients: u64, seed: u64, profile: TrafficProfile) -> Self {
        let keys_of_client = |number| TrackedBucket {
            account: account.clone(),
            ledger: WriteLedger::new(&format!("client-{number:02}/"), KEYS_PER_CLIENT),
            content_for: Box::new(move |key, version| profile.content_for(key, version)),
            allows_only_temporary_failures: true,
        };
        let shared = Arc::new(SharedState {
            write_acks: WriteAckTracker::starting_at(clock::now()),
            latencies: LatencyRecorder::default(),
            errors: ErrorCounts::default(),
            profile,
            keys: (0..clients).map(keys_of_client).map(Arc::new).collect(),
            totals: Mutex::default(),
            violations: Mutex::default(),
            pause_lock: RwLock::default(),
        });

        let mut workers = BackgroundWorkers::default();
        for number in 0..shared.keys.len() {
            let rng = StdRng::seed_from_u64(seed ^ (number as u64) << 32);
            let client = Client { number, session: signed_session(account), rng, shared: shared.clone() };
            workers.spawn(client, None, |_| ());
        }

        Self { shared, workers }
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
        Ok(self.totals.lock().clone())
    }
}

/// Returns a session that signs its payloads and has the timeout of fault tests.
pub fn signed_session(account: &LoadAccount) -> Session {
    Session::new(account.target.clone(), PayloadSigning::Signed).with_timeout(SCENARIO_REQUEST_TIMEOUT)
}

impl TrafficProfile {
    /// Returns the content of one version of a key. Its bytes and length are derived from the key and the version.
    pub fn content_for(self, key: &str, version: u64) -> ObjectContent {
        ObjectContent::with_random_length(key, version, |random| choose_length(random, self))
    }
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

impl SharedState {
    /// Returns the value of a success, `None` after a temporary failure, which is counted, or the wrong response.
    fn check<T>(&self, outcome: CheckedOutcome<T>) -> Result<Option<T>, String> {
        self.errors.record(&outcome);
        outcome.into_result().ok().transpose()
    }

    /// Like [`Self::check`], and counts the write.
    fn check_write(
        &self,
        outcome: Option<CheckedOutcome<u64>>,
        acknowledged_count: fn(&mut TrafficTotals) -> &mut u64,
    ) -> Result<Option<u64>, String> {
        let outcome = outcome.expect("a client writes only one of its keys at a time");
        let mut totals = self.totals.lock();
        match outcome.write_outcome() {
            WriteOutcome::Acknowledged => {
                *acknowledged_count(&mut totals) += 1;
                self.write_acks.record(clock::now());
            }
            WriteOutcome::Rejected => totals.writes_rejected += 1,
            WriteOutcome::Unknown => totals.writes_with_unknown_outcome += 1,
        }
        self.check(outcome)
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
        let Self { number, session, rng, shared } = self;
        let own_keys = &shared.keys[*number];
        let any_keys = &shared.keys[rng.random_range(0..shared.keys.len())];
        let key_number = rng.random_range(0..KEYS_PER_CLIENT);
        let may_write = own_keys.ledger.pending_write_count(key_number) < UNKNOWN_WRITES_PER_KEY_MAX;
        let started_at = clock::now();

        match rng.random_range(0..100) {
            0..50 if may_write => {
                let outcome = own_keys.put(session, key_number, WriteCondition::Unconditional).await;
                let written = shared.check_write(outcome, |totals| &mut totals.puts_acknowledged)?;
                if let Some(bytes) = written {
                    shared.latencies.record_success(LatencyCategory::for_put(bytes), clock::now() - started_at);
                }
                Ok(written.is_some())
            }
            50..58 if may_write => {
                let outcome = own_keys.delete(session, key_number).await;
                Ok(shared.check_write(outcome, |totals| &mut totals.deletes_acknowledged)?.is_some())
            }
            58..62 => {
                // A single page holds all keys of a client. Several pages would be read at different times, and could
                // not be checked as one snapshot.
                let outcome = list_and_check(any_keys, session, None).await;
                let is_listed = shared.check(any_keys.check_failure(&any_keys.ledger.prefix, outcome))?.is_some();
                shared.totals.lock().listings_checked += u64::from(is_listed);
                Ok(is_listed)
            }
            _ => {
                let read = shared.check(any_keys.get(session, key_number).await)?;
                if let Some(Some(bytes)) = read {
                    shared.latencies.record_success(LatencyCategory::for_get(bytes), clock::now() - started_at);
                }
                shared.totals.lock().reads_checked += u64::from(read.is_some());
                Ok(read.is_some())
            }
        }
    }
}

/// Lists all of `keys` in pages of `max_keys`, and checks the listing.
async fn list_and_check(keys: &TrackedBucket, session: &mut Session, max_keys: Option<u32>) -> CheckedOutcome<()> {
    let query = ListQuery { bucket: &keys.account.bucket, prefix: &keys.ledger.prefix, max_keys, delimiter: None };
    let reads = keys.ledger.begin_list();
    let outcome = session.list_all(&query).await;
    outcome.map(|listing| keys.ledger.end_list(&reads, listing.objects.into_iter().map(|object| object.key).collect()))
}
