//! Quarantine for poison requests, which crash the process that executes them through an abort, memory exhaustion or a
//! stack overflow. They are identified from the requests that were in flight at crashes, by a fingerprint called a
//! [`RequestShape`], and are rejected for their account before they can crash one node after another.
//!
//! [`in_flight_file`] records the requests in flight. If the process crashed ([`crash_detection`]), the next process
//! reports those requests to the other nodes ([`exchange`]), and each node decides which requests to reject
//! ([`crash_log`]). A panic does not count, because it only ends its request. This module must not know about HTTP
//! responses or any store.

mod crash_detection;
mod crash_log;
pub mod exchange;
mod in_flight_file;
mod shape;

#[cfg(any(test, fuzzing))]
pub use in_flight_file::fuzz as fuzz_in_flight_entry;

pub use crash_log::{EnforcementScope, QuarantinedShape};
pub use shape::RequestShape;

use arc_swap::ArcSwap;
use bulkhead_cell_limits::FINGERPRINTS_PER_CRASH_MAX;
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_service::{durable, env::Clock};
use crash_log::{Crash, CrashLog};
use in_flight_file::{EntryGuard, InFlightFile};
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, HashMap},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The quarantine of a node. Cheap to clone.
#[derive(Clone)]
pub struct Quarantine(Arc<Shared>);

struct Shared {
    node: NodeId,
    /// Whether the cell has no other node.
    is_standalone: AtomicBool,
    clock: Clock,
    /// State that outlives the process; `None` if its files cannot be used.
    persistent: Option<PersistentState>,
    crash_log: Mutex<CrashLog>,
    /// A semaphore with a single permit, so that suspected requests with [`EnforcementScope::OneAtATime`] are executed
    /// one at a time.
    suspect_semaphore: Arc<Semaphore>,
    /// The quarantined shapes by hash. Read for each request, and rarely changed.
    quarantined_shapes: ArcSwap<HashMap<u64, QuarantinedShape>>,
    /// The hashes of the shapes that were in flight at a crash. A shape stops being a suspect once it is executed
    /// without a crash.
    suspects: ArcSwap<BTreeSet<u64>>,
}

/// The files in which a node keeps its quarantine state across restarts.
struct PersistentState {
    dir: PathBuf,
    in_flight_file: Arc<InFlightFile>,
    /// Held while the crash log is saved, so that the last writer saves the latest state.
    save_lock: Mutex<()>,
}

/// Tracks a request that is being executed. Dropping it removes the request from the file of requests in flight.
pub struct InFlightGuard {
    quarantine: Quarantine,
    hashes: [u64; 2],
    /// Whether the request completed without a crash.
    is_completed: AtomicBool,
    _entry_guard: Option<EntryGuard>,
    _suspect_permit: Option<OwnedSemaphorePermit>,
}

impl InFlightGuard {
    /// Records that the whole response was sent. Without this call a suspect remains a suspect, because the request may
    /// have been rejected or cancelled before anything was executed.
    pub fn mark_completed(&self) {
        self.is_completed.store(true, Ordering::Relaxed);
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        if !*self.is_completed.get_mut() {
            return;
        }
        let suspects = self.quarantine.0.suspects.load();
        if !suspects.is_empty() {
            self.quarantine.clear_suspects(self.hashes.into_iter().filter(|hash| suspects.contains(hash)).collect());
        }
    }
}

impl Quarantine {
    /// Determines how the previous process that used `dir` ended, and starts to record requests in flight.
    ///
    /// # Errors
    /// Fails if the files in `dir` cannot be read or written.
    pub fn open(dir: &Path, node: NodeId, clock: Clock) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let (in_flight_file, in_flight_at_exit) = InFlightFile::open(&dir.join("in-flight"))?;
        let did_crash = crash_detection::detect_crash_and_reset_indicators(dir)?;
        let quarantine = Self::with_persistence(in_flight_file, dir, node, clock);
        if did_crash && !in_flight_at_exit.is_empty() {
            quarantine.record_crash(in_flight_at_exit);
        }
        Ok(quarantine)
    }

    /// Creates a quarantine that records no requests and keeps no state across a restart, but acts on crashes that
    /// other nodes report.
    pub fn without_persistence(node: NodeId, clock: Clock) -> Self {
        Self::new(None, CrashLog::default(), node, clock)
    }

    /// Makes the node execute suspects one at a time where it would otherwise leave them to the other nodes, because a
    /// standalone cell has none.
    pub fn mark_standalone(&self) {
        self.0.is_standalone.store(true, Ordering::Relaxed);
        self.recompute_from_crash_log();
    }

    fn with_persistence(in_flight_file: InFlightFile, dir: &Path, node: NodeId, clock: Clock) -> Self {
        let persistent = PersistentState {
            dir: dir.to_owned(),
            in_flight_file: Arc::new(in_flight_file),
            save_lock: Mutex::new(()),
        };
        let text = std::fs::read_to_string(persistent.crash_log_path()).unwrap_or_default();
        // An unreadable crash log is ignored. The only consequence is that a poison request may crash this node once
        // more.
        Self::new(Some(persistent), serde_json::from_str(&text).unwrap_or_default(), node, clock)
    }

    fn new(persistent: Option<PersistentState>, crash_log: CrashLog, node: NodeId, clock: Clock) -> Self {
        let shared = Shared {
            node,
            is_standalone: AtomicBool::new(false),
            clock,
            persistent,
            crash_log: Mutex::new(crash_log),
            suspect_semaphore: Arc::new(Semaphore::new(1)),
            quarantined_shapes: ArcSwap::default(),
            suspects: ArcSwap::default(),
        };

        let quarantine = Self(Arc::new(shared));
        quarantine.recompute_from_crash_log();
        quarantine
    }

    fn record_crash(&self, mut shapes: Vec<RequestShape>) {
        for shape in &shapes {
            tracing::warn!(
                account = %shape.account, operation = shape.operation, shape = format_args!("{:016x}", shape.exact_hash),
                "in flight when the last process crashed"
            );
        }

        shapes.truncate(FINGERPRINTS_PER_CRASH_MAX);
        let crash = Crash { node: self.0.node, restarted_at: self.0.clock.wall_time(), shapes };
        self.merge(CrashLog { crashes: vec![crash], cleared_suspects: Vec::new() });
    }

    /// Records that a request is about to be executed. Suspects with [`EnforcementScope::OneAtATime`] are executed one
    /// at a time.
    ///
    /// # Errors
    /// Fails if the request is quarantined, or if it must run alone and another suspect is running.
    pub fn start_request(&self, shape: &RequestShape) -> Result<InFlightGuard, QuarantinedShape> {
        let now = self.0.clock.wall_time();
        let quarantined_shapes = self.0.quarantined_shapes.load();
        let lookup =
            || quarantined_shapes.get(&shape.exact_hash).or_else(|| quarantined_shapes.get(&shape.similarity_hash));
        let mut suspect_permit = None;
        if let Some(quarantined_shape) = (!quarantined_shapes.is_empty()).then(lookup).flatten()
            && now < quarantined_shape.expires_at
        {
            suspect_permit = match quarantined_shape.scope {
                EnforcementScope::ThisNode | EnforcementScope::Cell => None,
                EnforcementScope::OneAtATime => Arc::clone(&self.0.suspect_semaphore).try_acquire_owned().ok(),
            };
            if suspect_permit.is_none() {
                return Err(quarantined_shape.clone());
            }
        }

        let entry_guard = self.0.persistent.as_ref().and_then(|persistent| persistent.in_flight_file.record(shape));
        let hashes = [shape.exact_hash, shape.similarity_hash];
        Ok(InFlightGuard {
            quarantine: self.clone(),
            hashes,
            is_completed: AtomicBool::new(false),
            _entry_guard: entry_guard,
            _suspect_permit: suspect_permit,
        })
    }

    /// Returns the shapes that are currently quarantined on this node.
    pub fn quarantined_shapes(&self) -> Vec<QuarantinedShape> {
        let mut shapes = self.0.crash_log.lock().quarantined_shapes(self.0.node, self.0.clock.wall_time());
        if self.0.is_standalone.load(Ordering::Relaxed) {
            for shape in &mut shapes {
                shape.scope = shape.scope.max(EnforcementScope::OneAtATime);
            }
        }
        shapes
    }

    /// Lifts the quarantine of a shape, immediately on this node, and on the other nodes at the next exchange of crash
    /// logs. Returns whether the shape was quarantined.
    pub fn lift(&self, hash: u64) -> bool {
        let was_quarantined = self.quarantined_shapes().iter().any(|shape| shape.hash == hash);
        if was_quarantined {
            let now = self.0.clock.wall_time();
            self.0.crash_log.lock().clear_suspect(hash, now);
            self.recompute_from_crash_log();
            self.save_crash_log();
        }
        was_quarantined
    }

    /// Clears suspects that were executed without a crash.
    fn clear_suspects(&self, hashes: Vec<u64>) {
        if hashes.is_empty() {
            return;
        }

        let now = self.0.clock.wall_time();
        {
            let mut crash_log = self.0.crash_log.lock();
            hashes.into_iter().for_each(|hash| crash_log.clear_suspect(hash, now));
            crash_log.prune(now);
        }

        self.recompute_from_crash_log();
        self.save_crash_log();
    }

    fn crash_log(&self) -> CrashLog {
        self.0.crash_log.lock().clone()
    }

    fn merge(&self, other: CrashLog) {
        if self.0.crash_log.lock().merge(other, self.0.clock.wall_time()) {
            self.recompute_from_crash_log();
            self.save_crash_log();
        }
    }

    /// Removes expired crashes.
    fn prune_crashes(&self, now: Timestamp) {
        self.0.crash_log.lock().prune(now);
        self.recompute_from_crash_log();
    }

    fn recompute_from_crash_log(&self) {
        let quarantined_shapes: HashMap<u64, QuarantinedShape> =
            self.quarantined_shapes().into_iter().map(|quarantined| (quarantined.hash, quarantined)).collect();
        self.0.suspects.store(Arc::new(self.0.crash_log.lock().suspects()));
        metrics::gauge!("bulkhead_quarantine_shapes").set(u32::try_from(quarantined_shapes.len()).unwrap_or(u32::MAX));

        let previous_shapes = self.0.quarantined_shapes.swap(Arc::new(quarantined_shapes));
        for quarantined in self
            .0
            .quarantined_shapes
            .load()
            .values()
            .filter(|quarantined| !previous_shapes.contains_key(&quarantined.hash))
        {
            tracing::warn!(
                account = %quarantined.account, operation = quarantined.operation, shape = format_args!("{:016x}", quarantined.hash),
                crashes = quarantined.crash_count, scope = ?quarantined.scope, "suspected of crashing nodes; \
                    temporarily rejected or run in isolation"
            );
        }
    }

    /// Saves the crash log. The file is not synced, because it must survive a process crash but need not survive a
    /// machine crash.
    fn save_crash_log(&self) {
        let Some(persistent) = &self.0.persistent else { return };
        let _save_guard = persistent.save_lock.lock();
        let text = serde_json::to_string(&self.crash_log())
            .expect("a crash log contains only numbers and strings, which always serialize");
        if let Err(error) = durable::replace_unsynced(&persistent.crash_log_path(), text.as_bytes()) {
            tracing::warn!(%error, "could not save the known crashes");
        }
    }

    /// Saves the machine's count of out-of-memory kills, so that kills of other processes are not later mistaken for a
    /// crash of this one.
    fn save_oom_kill_count(&self) {
        let Some(persistent) = &self.0.persistent else { return };
        if let Err(error) = crash_detection::save_oom_kill_count(&persistent.dir) {
            tracing::debug!(%error, "could not save the count of out-of-memory kills");
        }
    }
}

impl PersistentState {
    fn crash_log_path(&self) -> PathBuf {
        self.dir.join("deaths.json")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::AccountId;
    use std::{mem::ManuallyDrop, time::Duration};
    use tempfile::TempDir;

    const START: Timestamp = Timestamp(1_750_000_000_000);

    fn shape(exact_hash: u64) -> RequestShape {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        RequestShape { account, operation: "PutObject".into(), exact_hash, similarity_hash: 7 }
    }

    /// Simulates the start of a node's process on `dir`. `did_crash` is true if the previous process crashed, and false
    /// if it was stopped or killed by another process.
    fn open(dir: &TempDir, node: u64, clock: &Clock, did_crash: bool) -> Quarantine {
        let (in_flight_file, in_flight_at_exit) = InFlightFile::open(&dir.path().join("in-flight")).expect("writable");
        let quarantine = Quarantine::with_persistence(in_flight_file, dir.path(), NodeId(node), clock.clone());
        if did_crash && !in_flight_at_exit.is_empty() {
            quarantine.record_crash(in_flight_at_exit);
        }
        quarantine
    }

    fn temp_dir() -> TempDir {
        TempDir::new().expect("a temporary directory")
    }

    /// Returns the scope of the quarantine that rejects a request, if any.
    fn rejection_scope(quarantine: &Quarantine, exact_hash: u64) -> Option<EnforcementScope> {
        quarantine.start_request(&shape(exact_hash)).err().map(|quarantined_shape| quarantined_shape.scope)
    }

    /// Executes a request without a crash.
    fn execute(quarantine: &Quarantine, exact_hash: u64) {
        quarantine.start_request(&shape(exact_hash)).expect("the request is not quarantined").mark_completed();
    }

    #[test]
    fn poison_request_crashes_at_most_two_nodes() {
        let clock = Clock::manual(START);
        let dirs = [temp_dir(), temp_dir(), temp_dir()];
        let first_node = open(&dirs[0], 1, &clock, false);
        let _leaked =
            ManuallyDrop::new([first_node.start_request(&shape(1)).ok(), first_node.start_request(&shape(2)).ok()]);
        let first_node = open(&dirs[0], 1, &clock, true);
        assert_eq!(
            (rejection_scope(&first_node, 1), rejection_scope(&first_node, 2)),
            (Some(EnforcementScope::ThisNode), Some(EnforcementScope::ThisNode))
        );

        let second_node = open(&dirs[1], 2, &clock, false);
        second_node.merge(first_node.crash_log());
        execute(&second_node, 2);

        let _leaked = ManuallyDrop::new(second_node.start_request(&shape(1)).ok());
        clock.set_manual_time(START.plus(Duration::from_secs(5)));
        let second_node = open(&dirs[1], 2, &clock, true);
        let third_node = open(&dirs[2], 3, &clock, false);
        for quarantine in [&first_node, &third_node] {
            quarantine.merge(second_node.crash_log());
        }
        for quarantine in [&first_node, &second_node, &third_node] {
            assert_eq!(rejection_scope(quarantine, 1), Some(EnforcementScope::Cell));
        }
        assert_eq!(rejection_scope(&third_node, 2), None);

        clock.set_manual_time(START.plus(bulkhead_cell_limits::QUARANTINE_DURATION + Duration::from_secs(6)));
        assert_eq!(rejection_scope(&third_node, 1), None, "the quarantine ends by itself");
    }

    #[test]
    fn standalone_node_rejects_a_request_only_after_its_second_crash() {
        let clock = Clock::manual(START);
        let dir = temp_dir();
        let node = open(&dir, 1, &clock, false);
        let _leaked = ManuallyDrop::new([node.start_request(&shape(1)).ok(), node.start_request(&shape(2)).ok()]);

        let node = open(&dir, 1, &clock, true);
        node.mark_standalone();
        execute(&node, 2);
        let _leaked = ManuallyDrop::new(node.start_request(&shape(1)).expect("no other node can execute it"));

        clock.set_manual_time(START.plus(Duration::from_secs(5)));
        let node = open(&dir, 1, &clock, true);
        node.mark_standalone();
        assert_eq!((rejection_scope(&node, 1), rejection_scope(&node, 2)), (Some(EnforcementScope::Cell), None));
    }

    #[test]
    fn execution_without_crash_clears_suspect() {
        let clock = Clock::manual(START);
        let dirs = [temp_dir(), temp_dir()];
        let first_node = open(&dirs[0], 1, &clock, false);
        let crash = |node, restarted_at| Crash { node: NodeId(node), restarted_at, shapes: vec![shape(1)] };
        first_node.merge(CrashLog { crashes: vec![crash(2, START)], cleared_suspects: Vec::new() });
        execute(&first_node, 1);

        let later = START.plus(Duration::from_secs(5));
        clock.set_manual_time(later);
        first_node.merge(CrashLog { crashes: vec![crash(3, later)], cleared_suspects: Vec::new() });
        assert_eq!(rejection_scope(&first_node, 1), None, "only one crash counts against the request");

        let second_node = open(&dirs[1], 2, &clock, false);
        second_node.merge(first_node.crash_log());
        assert_eq!(rejection_scope(&second_node, 1), None);
    }

    #[test]
    fn unexecuted_request_stays_suspect() {
        let clock = Clock::manual(START);
        let dir = temp_dir();
        let node = open(&dir, 1, &clock, false);
        let crash = |node, restarted_at| Crash { node: NodeId(node), restarted_at, shapes: vec![shape(1)] };
        node.merge(CrashLog { crashes: vec![crash(2, START)], cleared_suspects: Vec::new() });
        drop(node.start_request(&shape(1)).expect("this node does not reject the request"));
        node.merge(CrashLog { crashes: vec![crash(3, START)], cleared_suspects: Vec::new() });
        assert_eq!(rejection_scope(&node, 1), Some(EnforcementScope::Cell), "only an execution clears a suspect");
    }

    #[test]
    fn suspects_run_one_at_a_time_and_are_cleared_by_execution() {
        let clock = Clock::manual(START);
        let dir = temp_dir();
        let node = open(&dir, 1, &clock, false);
        let shape = |exact_hash| RequestShape { similarity_hash: 70 + exact_hash, ..shape(exact_hash) };
        let crashes =
            [2, 3].map(|node| Crash { node: NodeId(node), restarted_at: START, shapes: vec![shape(1), shape(2)] });
        node.merge(CrashLog { crashes: crashes.to_vec(), cleared_suspects: Vec::new() });

        let first_guard = node.start_request(&shape(1)).expect("the first suspect is executed");
        let rejection = node.start_request(&shape(2)).err().expect("only one suspect runs at a time");
        assert_eq!(rejection.scope, EnforcementScope::OneAtATime);
        drop(node.start_request(&shape(3)).expect("other requests are served meanwhile"));
        first_guard.mark_completed();
        drop(first_guard);
        assert_eq!(
            node.start_request(&shape(2)).err().expect("the remaining suspect is quarantined").scope,
            EnforcementScope::Cell
        );
        assert!(node.start_request(&shape(1)).is_ok());
    }

    #[test]
    fn node_without_persistence_acts_on_crashes_of_other_nodes() {
        let node = Quarantine::without_persistence(NodeId(1), Clock::manual(START));
        let crashes = [2, 3].map(|node| Crash { node: NodeId(node), restarted_at: START, shapes: vec![shape(1)] });
        node.merge(CrashLog { crashes: crashes.to_vec(), cleared_suspects: Vec::new() });
        assert_eq!((rejection_scope(&node, 1), rejection_scope(&node, 2)), (Some(EnforcementScope::Cell), None));
    }

    #[test]
    fn lifting_quarantine_applies_to_all_nodes() {
        let clock = Clock::manual(START);
        let dirs = [temp_dir(), temp_dir()];
        let first_node = open(&dirs[0], 1, &clock, false);
        let crashes = [1, 2].map(|node| Crash { node: NodeId(node), restarted_at: START, shapes: vec![shape(1)] });
        first_node.merge(CrashLog { crashes: crashes.to_vec(), cleared_suspects: Vec::new() });

        let second_node = open(&dirs[1], 2, &clock, false);
        second_node.merge(first_node.crash_log());
        assert_eq!(rejection_scope(&second_node, 1), Some(EnforcementScope::Cell));
        assert!(first_node.lift(1) && !first_node.lift(1) && !first_node.lift(99));
        second_node.merge(first_node.crash_log());
        assert_eq!((rejection_scope(&first_node, 1), rejection_scope(&second_node, 1)), (None, None));
    }

    #[test]
    fn external_kill_quarantines_no_request() {
        let clock = Clock::manual(START);
        let dir = temp_dir();
        let killed_process = open(&dir, 1, &clock, false);
        let _leaked = ManuallyDrop::new(killed_process.start_request(&shape(1)).ok());
        let next_process = open(&dir, 1, &clock, false);
        assert_eq!(rejection_scope(&next_process, 1), None);
    }

    #[test]
    fn recording_request_does_not_sync_disk() {
        let clock = Clock::manual(START);
        let dir = temp_dir();
        // `/dev/null` accepts every write, and fails every sync.
        let (in_flight_file, _) = InFlightFile::open(Path::new("/dev/null")).expect("/dev/null can be opened");
        let quarantine = Quarantine::with_persistence(in_flight_file, dir.path(), NodeId(1), clock);
        for request in 0..=bulkhead_cell_limits::TRACKED_REQUESTS_MAX {
            let guard = quarantine.start_request(&shape(1)).expect("the request is not quarantined");
            assert!(guard._entry_guard.is_some(), "request {request} was not recorded");
        }
    }
}
