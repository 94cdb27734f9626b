//! Clients that run while faults happen. Each writes its own keys; all of them read and list everybody's keys. Every answer is checked
//! against the writes that were acknowledged.

mod acks;
pub mod pulse;
#[cfg(test)]
mod tests;
pub mod verify;

pub use acks::Acks;

use crate::{
    limits::{CLIENT_PAUSE, SCENARIO_REQUEST_TIMEOUT},
    oracle::{Fate, Ledger, Seen, Summary, WriteId},
};
use bulkhead_loadtest::{
    client::{Condition, ListQuery, Lost, Outcome, PayloadHash, Put, Refusal, Session, Target},
    clock,
    limits::{UNKNOWNS_PER_KEY_MAX, VIOLATIONS_MAX},
    workload::Content,
};
use parking_lot::Mutex;
use pulse::{Kind, Pulse};
use rand::{Rng as _, RngExt as _, SeedableRng, rngs::StdRng};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{sync::RwLock, task::JoinSet};

const KEYS_PER_CLIENT: u64 = 40;
/// Pause after an error, so that a dead server is not asked in a tight loop.
const AFTER_ERROR: Duration = Duration::from_millis(20);

/// Running clients.
pub struct Traffic {
    pub acks: Arc<Acks>,
    pub pulse: Arc<Pulse>,
    pub errors: Errors,
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

/// Counts failed requests by the kind of their failure. Clones share the counts.
#[derive(Clone, Default)]
pub struct Errors(Arc<Mutex<BTreeMap<String, u64>>>);

impl Errors {
    pub fn note<T>(&self, outcome: &Outcome<T>) {
        if let Some(failure) = outcome.failure().filter(|failure| failure != "404 NoSuchKey") {
            *self.0.lock().entry(failure).or_default() += 1;
        }
    }

    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.0.lock().clone()
    }
}

/// The distribution of object sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sizes {
    /// From nothing to 9 MiB.
    Wide,
    /// From nothing to 1 MiB, and rarely 9 MiB: for runs of hundreds of rounds, whose garbage must fit a disk.
    Small,
    /// From 4 KiB to 16 MiB, with a pause after each operation: for runs that look at latency.
    Served,
}

/// State shared by all clients.
struct Shared {
    sizes: Sizes,
    ledgers: Vec<Ledger>,
    acks: Arc<Acks>,
    pulse: Arc<Pulse>,
    errors: Errors,
    violations: Mutex<Vec<String>>,
    /// Held for reading during an operation. Holding it for writing pauses all clients.
    floor: RwLock<()>,
    stop: AtomicBool,
}

/// The next operation of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Deed {
    Put,
    Delete,
    Get,
    List,
}

impl Traffic {
    /// Starts `clients` clients on `bucket`.
    pub fn start(target: &Arc<Target>, bucket: &str, clients: u64, seed: u64, sizes: Sizes) -> Self {
        let acks = Arc::new(Acks::new());
        let pulse = Arc::new(Pulse::default());
        let shared = Arc::new(Shared {
            sizes,
            ledgers: (0..clients).map(|_| Ledger::default()).collect(),
            acks: acks.clone(),
            pulse: pulse.clone(),
            errors: Errors::default(),
            violations: Mutex::default(),
            floor: RwLock::default(),
            stop: AtomicBool::new(false),
        });
        let mut tasks = JoinSet::new();
        for (number, _) in shared.ledgers.iter().enumerate() {
            let client = Client {
                number,
                bucket: bucket.to_owned(),
                session: Session::new(target.clone(), PayloadHash::Signed).with_timeout(SCENARIO_REQUEST_TIMEOUT),
                rng: StdRng::seed_from_u64(seed ^ (number as u64) << 32),
                shared: shared.clone(),
            };
            tasks.spawn(client.run());
        }
        Self { acks, pulse, errors: shared.errors.clone(), shared, tasks }
    }

    /// The distribution of its object sizes.
    pub fn sizes(&self) -> Sizes {
        self.shared.sizes
    }

    /// The ledger of each client. Its keys begin with the client's [`prefix`].
    pub fn ledgers(&self) -> &[Ledger] {
        &self.shared.ledgers
    }

    /// Waits until no operation is running, and pauses the clients until the guard is dropped.
    pub async fn silence(&self) -> impl Drop + use<'_> {
        self.shared.floor.write().await
    }

    /// Waits until several writes are acknowledged.
    ///
    /// # Errors
    /// When that does not happen within `patience`.
    pub async fn expect_flow(&self, patience: Duration) -> anyhow::Result<()> {
        self.acks.mark(clock::now());
        let flows = clock::wait_until(patience, async || self.acks.since_mark() >= 3).await;
        self.check()?;
        anyhow::ensure!(flows, "no writes were acknowledged for {patience:?}");
        Ok(())
    }

    /// Checks that no client got a wrong answer so far.
    ///
    /// # Errors
    /// All wrong answers.
    pub fn check(&self) -> anyhow::Result<()> {
        let violations = self.shared.violations.lock();
        anyhow::ensure!(violations.is_empty(), "the store gave wrong answers:\n{}", violations.join("\n"));
        Ok(())
    }

    /// Stops the clients and returns their counts.
    ///
    /// # Errors
    /// As [`Traffic::check`].
    pub async fn stop(mut self) -> anyhow::Result<Summary> {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended?;
        }
        self.check()?;
        let mut total = Summary::default();
        for ledger in &self.shared.ledgers {
            total += ledger.summary();
        }
        Ok(total)
    }
}

/// The prefix of all keys of client `number`.
pub fn prefix(number: usize) -> String {
    format!("client-{number:02}/")
}

/// The content of a key's version. Bytes and length are derived from key and version.
pub fn content_of(key: &str, version: WriteId, sizes: Sizes) -> Content {
    let mut dice = [0; 8];
    Content::of(key, version.0, 0).fill(0, &mut dice);
    let dice = u64::from_le_bytes(dice);
    Content::of(key, version.0, length_of(dice, sizes))
}

fn length_of(dice: u64, sizes: Sizes) -> u64 {
    let part = dice % 1000;
    let dice = dice / 1000;
    let (tiny, medium, large) = match sizes {
        Sizes::Wide => (600, 850, 970),
        Sizes::Small => (700, 980, 998),
        Sizes::Served => {
            let (from, to): (u64, u64) = match part {
                0..600 => (4 << 10, 64 << 10),
                600..900 => (64 << 10, 1 << 20),
                _ => (1 << 20, 16 << 20),
            };
            return from + dice % (to - from + 1);
        }
    };
    match part {
        part if part < tiny => dice % (8 << 10),
        part if part < medium => dice % (100 << 10),
        part if part < large => dice % (1 << 20),
        _ => (4 << 20) + dice % (5 << 20),
    }
}

/// Reads `key` and reports what it holds. `None` if the read failed; `Err` if a correct store cannot answer so.
pub async fn look(session: &mut Session, bucket: &str, key: &str, sizes: Sizes) -> Result<Option<(Seen, u64)>, String> {
    look_counting(session, (bucket, key), sizes, &Errors::default()).await
}

async fn look_counting(
    session: &mut Session,
    (bucket, key): (&str, &str),
    sizes: Sizes,
    errors: &Errors,
) -> Result<Option<(Seen, u64)>, String> {
    let read = session.get(bucket, key).await;
    let checked = read
        .and_then(async |download| match download.version.map(WriteId) {
            None => Outcome::Unknown(Lost::Malformed("the object has no version".into())),
            Some(version) => {
                let verified = download.verify(content_of(key, version, sizes), 0).await;
                verified.map(|checked| (version, checked))
            }
        })
        .await;
    errors.note(&checked);
    match checked {
        Outcome::Ok((version, Ok(bytes))) => Ok(Some((Seen::Version(version), bytes))),
        Outcome::Ok((version, Err(mismatch))) => Err(format!("{key} version {}: {mismatch}", version.0)),
        Outcome::Refused(refusal) if refusal.code == "NoSuchKey" => Ok(Some((Seen::Absent, 0))),
        Outcome::Unknown(Lost::Malformed(what)) => Err(format!("{key}: {what}")),
        Outcome::Refused(refusal) => blameless(&refusal).map(|()| None).map_err(|why| format!("{key}: {why}")),
        Outcome::Unsent(_) | Outcome::Unknown(Lost::TimedOut | Lost::Disconnected(_)) => Ok(None),
    }
}

/// Accepts a refusal of a valid request only if the server could not serve it at that time.
fn blameless(refusal: &Refusal) -> Result<(), String> {
    match refusal.status {
        500.. | 408 | 429 => Ok(()),
        _ => Err(format!("a valid request was refused with {refusal}")),
    }
}

struct Client {
    number: usize,
    bucket: String,
    session: Session,
    rng: StdRng,
    shared: Arc<Shared>,
}

impl Client {
    async fn run(mut self) {
        let shared = self.shared.clone();
        while !shared.stop.load(Ordering::Relaxed) {
            let guard = shared.floor.read().await;
            let step = self.step().await;
            drop(guard);
            match step {
                Ok(true) if shared.sizes == Sizes::Served => tokio::time::sleep(CLIENT_PAUSE).await,
                Ok(true) => {}
                Ok(false) => {
                    shared.pulse.miss();
                    tokio::time::sleep(AFTER_ERROR).await;
                }
                Err(violation) => {
                    let mut violations = shared.violations.lock();
                    if violations.len() < VIOLATIONS_MAX {
                        violations.push(violation);
                    }
                }
            }
        }
    }

    /// Performs one random operation. `false` if the service could not do it.
    async fn step(&mut self) -> Result<bool, String> {
        let key = format!("{}{:03}", prefix(self.number), self.rng.random_range(0..KEYS_PER_CLIENT));
        let full = self.ledger().unknown(&key) >= UNKNOWNS_PER_KEY_MAX;
        let deed = match self.rng.random_range(0..100) {
            0..50 if !full => Deed::Put,
            50..58 if !full => Deed::Delete,
            58..62 => Deed::List,
            _ => Deed::Get,
        };
        match deed {
            Deed::Put => self.put(&key).await,
            Deed::Delete => self.delete(&key).await,
            Deed::Get => self.get().await,
            Deed::List => self.list().await,
        }
    }

    fn ledger(&self) -> &Ledger {
        &self.shared.ledgers[self.number]
    }

    async fn put(&mut self, key: &str) -> Result<bool, String> {
        let version = self.ledger().begin_put(key);
        let content = content_of(key, version, self.shared.sizes);
        let put = Put { bucket: &self.bucket, key, version: version.0, content, condition: Condition::Always };
        let begun = clock::now();
        let outcome = self.session.put(&put).await;
        if let Outcome::Ok(_) = &outcome {
            self.shared.pulse.beat(Kind::put(content.len()), clock::now() - begun);
        }
        let (fate, verdict) = self.fate(outcome, key);
        self.ledger().end_put(key, fate);
        verdict
    }

    async fn delete(&mut self, key: &str) -> Result<bool, String> {
        self.ledger().begin_delete(key);
        let outcome = self.session.delete(&self.bucket, key).await;
        let (fate, verdict) = self.fate(outcome, key);
        self.ledger().end_delete(key, fate);
        verdict
    }

    fn fate<T>(&self, outcome: Outcome<T>, key: &str) -> (Fate, Result<bool, String>) {
        self.shared.errors.note(&outcome);
        match outcome {
            Outcome::Ok(_) => {
                self.shared.acks.hit(clock::now());
                (Fate::Took, Ok(true))
            }
            Outcome::Refused(refusal) => {
                let fate = if refusal.certain() { Fate::Refused } else { Fate::Unknown };
                (fate, blameless(&refusal).map(|()| false).map_err(|why| format!("{key}: {why}")))
            }
            Outcome::Unsent(_) => (Fate::Refused, Ok(false)),
            Outcome::Unknown(Lost::Malformed(what)) => (Fate::Unknown, Err(format!("{key}: {what}"))),
            Outcome::Unknown(Lost::TimedOut | Lost::Disconnected(_)) => (Fate::Unknown, Ok(false)),
        }
    }

    async fn get(&mut self) -> Result<bool, String> {
        let whose = self.rng.random_range(0..self.shared.ledgers.len());
        let key = format!("{}{:03}", prefix(whose), self.rng.next_u64() % KEYS_PER_CLIENT);
        let reading = self.shared.ledgers[whose].begin_read(&key);
        let begun = clock::now();
        let Some((seen, bytes)) =
            look_counting(&mut self.session, (&self.bucket, &key), self.shared.sizes, &self.shared.errors).await?
        else {
            return Ok(false);
        };
        if let Seen::Version(_) = seen {
            self.shared.pulse.beat(Kind::get(bytes), clock::now() - begun);
        }
        self.shared.ledgers[whose].end_read(&key, &reading, seen)?;
        Ok(true)
    }

    async fn list(&mut self) -> Result<bool, String> {
        let whose = self.rng.random_range(0..self.shared.ledgers.len());
        let listing = self.shared.ledgers[whose].begin_list();
        // One page holds all keys of a client. Pages are separate reads at different moments, so several could not be judged as one.
        let prefix = prefix(whose);
        let query = ListQuery { bucket: &self.bucket, prefix: &prefix, ..Default::default() };
        let listed = self.session.list_page(&query, None).await;
        self.shared.errors.note(&listed);
        match listed {
            Outcome::Ok(page) => {
                let keys: BTreeSet<String> = page.objects.into_iter().map(|object| object.key).collect();
                self.shared.ledgers[whose].end_list(&listing, &keys).map(|()| true)
            }
            Outcome::Refused(refusal) => blameless(&refusal).map(|()| false),
            Outcome::Unknown(Lost::Malformed(what)) => Err(what),
            Outcome::Unsent(_) | Outcome::Unknown(Lost::TimedOut | Lost::Disconnected(_)) => Ok(false),
        }
    }
}
