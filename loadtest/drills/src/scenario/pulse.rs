//! Clients that read and write small objects at a steady rate and record every request: the measure of what a fault elsewhere affects.

use super::objects::put;
use crate::limits::BEATS_MAX;
use bulkhead_loadtest::{
    client::{Outcome, PayloadHash, Session, Target},
    driver::{Done, Timed, WRONG_BYTES, Worker, run_worker},
    report::Summary,
    workload::Content,
};
use parking_lot::Mutex;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

const OBJECT_BYTES: u64 = 4 << 10;
const KEYS: u64 = 8;
/// Time-out of a client's request, longer than any time-out of a router.
const TIMEOUT: Duration = Duration::from_secs(40);

/// A group of running clients.
pub struct Pulse {
    clients: u64,
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    beats: Mutex<Vec<Timed>>,
}

impl Shared {
    fn note(&self, beat: Timed) {
        let mut beats = self.beats.lock();
        if beats.len() < BEATS_MAX {
            beats.push(beat);
        }
    }
}

impl Pulse {
    /// Starts `clients` clients on `bucket`. Each sends a request every `every`, or after its last one has ended.
    pub fn start(target: &Arc<Target>, bucket: &str, clients: u64, every: Duration) -> Self {
        let shared = Arc::<Shared>::default();
        let mut tasks = JoinSet::new();
        for number in 0..clients {
            let session = Session::new(target.clone(), PayloadHash::Unsigned).with_timeout(TIMEOUT);
            let client = Client { session, bucket: bucket.to_owned(), number, turn: 0 };
            let shared = shared.clone();
            tasks.spawn(async move {
                let is_stopped = |_| shared.stop.load(Ordering::Relaxed);
                run_worker(client, Some(every), is_stopped, |request| shared.note(request)).await;
            });
        }
        Self { clients, shared, tasks }
    }

    /// Number of clients.
    pub fn clients(&self) -> u64 {
        self.clients
    }

    /// Results of the requests that ended between two moments.
    pub fn between(&self, from: Instant, to: Instant) -> Summary {
        self.within(std::slice::from_ref(&(from..to)))
    }

    /// Results of the requests that ended in any of these spans.
    pub fn within(&self, spans: &[Range<Instant>]) -> Summary {
        let beats = self.shared.beats.lock();
        let is_within = |beat: &&Timed| spans.iter().any(|span| span.contains(&beat.ended_at));
        let within: Vec<Timed> = beats.iter().filter(is_within).cloned().collect();
        drop(beats);
        Summary::new(within.iter().map(|request| (&request.result, request.latency())))
    }

    /// Stops the clients.
    ///
    /// # Errors
    /// When one of them panicked.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended?;
        }
        Ok(())
    }
}

/// A client that alternately writes an object and reads it back.
struct Client {
    session: Session,
    bucket: String,
    number: u64,
    turn: u64,
}

impl Worker for Client {
    async fn step(&mut self) -> Done {
        let key = format!("pulse/{}/{}", self.number, self.turn / 2 % KEYS);
        let error = if self.turn.is_multiple_of(2) {
            put(&mut self.session, &self.bucket, &key, OBJECT_BYTES).await.failure()
        } else {
            get(&mut self.session, &self.bucket, &key).await
        };

        // After a failed write there is nothing to read.
        self.turn += if error.is_some() { 2 } else { 1 };
        Done { bytes: OBJECT_BYTES, error }
    }
}

async fn get(session: &mut Session, bucket: &str, key: &str) -> Option<String> {
    let expected = Content::of(key, 1, OBJECT_BYTES);
    match session.get_verified(bucket, key, expected).await {
        Outcome::Ok(Err(mismatch)) => Some(format!("{WRONG_BYTES}: {mismatch}")),
        other => other.failure(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Defect, Fake};
    use bulkhead_loadtest::clock;

    #[tokio::test]
    async fn a_well_behaved_store_gives_a_pulse_without_errors() {
        let fake = Fake::start(Defect::None).await;
        let begun = clock::now();
        let pulse = Pulse::start(&fake.target, "b", 2, Duration::from_millis(1));
        assert!(clock::wait_until(TIMEOUT, async || pulse.between(begun, clock::now()).requests > 20).await);
        assert_eq!(pulse.between(begun, clock::now()).failed(), 0);
        pulse.stop().await.expect("nobody panicked");
    }
}
