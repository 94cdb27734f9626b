//! Quarantine for poison requests: those that crash the process that executes them (an abort, no memory, a stack overflow).
//! They are recognised by what was in flight at crashes, and refused for their account before they crash node after node.
//!
//! [`slots`] records the requests in flight. If the process crashed by itself ([`cause`]), the next one reports them to the
//! other nodes ([`exchange`]), and each node decides what it refuses ([`judge`]). A panic does not count: it only ends its
//! request. Must not know HTTP's answers, nor any store.

mod cause;
pub mod exchange;
mod judge;
mod shape;
mod slots;

#[cfg(any(test, fuzzing))]
pub use slots::fuzz as fuzz_slots;

pub use judge::{QuarantinedShape, Scope};
pub use shape::Shape;

use arc_swap::ArcSwap;
use bulkhead_cell_limits::SHAPES_PER_CRASH_MAX;
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_service::{durable, env::Clock};
use judge::{Crash, CrashLog};
use parking_lot::Mutex;
use slots::{Noted, Slots};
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
pub struct Poison(Arc<Shared>);

struct Shared {
    node: NodeId,
    clock: Clock,
    /// State that outlives the process; `None` if its files cannot be used.
    memory: Option<Memory>,
    known: Mutex<CrashLog>,
    /// Held by the one suspect that is being executed.
    alone: Arc<Semaphore>,
    /// Refused requests by hash. Read for each request, and rarely changed.
    refused: ArcSwap<HashMap<u64, QuarantinedShape>>,
    /// Hashes that a crash counts against. Executing one without a crash clears it.
    suspects: ArcSwap<BTreeSet<u64>>,
}

/// The files of a node.
struct Memory {
    dir: PathBuf,
    slots: Arc<Slots>,
    /// Held while crashes are saved, so that the last writer saves the latest state.
    saving: Mutex<()>,
}

/// A request that is being executed. Dropping it clears its slot.
pub struct InFlightRecord {
    poison: Poison,
    hashes: [u64; 2],
    /// The request was executed without a crash.
    harmless: AtomicBool,
    _noted: Option<Noted>,
    _alone: Option<OwnedSemaphorePermit>,
}

impl InFlightRecord {
    /// Records that the whole answer was sent. Otherwise the request remains a suspect if it was one: it may have been refused
    /// or cancelled before anything was executed.
    pub fn executed(&self) {
        self.harmless.store(true, Ordering::Relaxed);
    }
}

impl Drop for InFlightRecord {
    fn drop(&mut self) {
        if !*self.harmless.get_mut() {
            return;
        }
        let suspects = self.poison.0.suspects.load();
        if !suspects.is_empty() {
            self.poison.clear(self.hashes.into_iter().filter(|hash| suspects.contains(hash)).collect());
        }
    }
}

impl Poison {
    /// Finds out how the last process on `dir` ended, and starts to record requests in flight.
    ///
    /// # Errors
    /// When the files in `dir` cannot be read or written.
    pub fn open(dir: &Path, node: NodeId, clock: Clock) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let (slots, left) = Slots::open(&dir.join("in-flight"))?;
        let ended_itself = cause::arm(dir)?;
        let poison = Self::remembering(slots, dir, node, clock);
        if ended_itself && !left.is_empty() {
            poison.died(left);
        }
        Ok(poison)
    }

    /// Records nothing and keeps nothing over a restart, but acts on crashes that other nodes report.
    pub fn forgetful(node: NodeId, clock: Clock) -> Self {
        Self::new(None, CrashLog::default(), node, clock)
    }

    fn remembering(slots: Slots, dir: &Path, node: NodeId, clock: Clock) -> Self {
        let memory = Memory { dir: dir.to_owned(), slots: Arc::new(slots), saving: Mutex::new(()) };
        let text = std::fs::read_to_string(memory.file()).unwrap_or_default();
        // Only a hint: without it, a poison request may crash this node once more.
        Self::new(Some(memory), serde_json::from_str(&text).unwrap_or_default(), node, clock)
    }

    fn new(memory: Option<Memory>, known: CrashLog, node: NodeId, clock: Clock) -> Self {
        let shared = Shared {
            node,
            clock,
            memory,
            known: Mutex::new(known),
            alone: Arc::new(Semaphore::new(1)),
            refused: ArcSwap::default(),
            suspects: ArcSwap::default(),
        };
        let poison = Self(Arc::new(shared));
        poison.conclude();
        poison
    }

    fn died(&self, mut shapes: Vec<Shape>) {
        for shape in &shapes {
            tracing::warn!(
                account = %shape.account, operation = shape.operation, shape = format_args!("{:016x}", shape.exact),
                "in flight when the last process crashed"
            );
        }
        shapes.truncate(SHAPES_PER_CRASH_MAX);
        let crash = Crash { node: self.0.node, at: self.0.clock.wall(), shapes };
        self.merge(CrashLog { crashes: vec![crash], lifted: Vec::new() });
    }

    /// Records that a request is about to be executed. Suspects with [`Scope::Alone`] are executed one at a time.
    ///
    /// # Errors
    /// When the request is refused, or must be executed alone while another suspect is.
    pub fn enter(&self, shape: &Shape) -> Result<InFlightRecord, QuarantinedShape> {
        let now = self.0.clock.wall();
        let refused = self.0.refused.load();
        let found = || refused.get(&shape.exact).or_else(|| refused.get(&shape.kind));
        let mut alone = None;
        if let Some(refused) = (!refused.is_empty()).then(found).flatten()
            && now < refused.until
        {
            alone = match refused.scope {
                Scope::Here | Scope::Cell => None,
                Scope::Alone => Arc::clone(&self.0.alone).try_acquire_owned().ok(),
            };
            if alone.is_none() {
                return Err(refused.clone());
            }
        }
        let noted = self.0.memory.as_ref().and_then(|memory| memory.slots.note(shape));
        let hashes = [shape.exact, shape.kind];
        Ok(InFlightRecord {
            poison: self.clone(),
            hashes,
            harmless: AtomicBool::new(false),
            _noted: noted,
            _alone: alone,
        })
    }

    /// The requests that this node refuses now.
    pub fn refused(&self) -> Vec<QuarantinedShape> {
        self.0.known.lock().judge(self.0.node, self.0.clock.wall())
    }

    /// Clears a shape, here at once and on the other nodes in the next round. Returns whether it was refused.
    pub fn lift(&self, hash: u64) -> bool {
        let was_refused = self.refused().iter().any(|refused| refused.hash == hash);
        if was_refused {
            let at = self.0.clock.wall();
            self.0.known.lock().lift(hash, at);
            self.conclude();
            self.save();
        }
        was_refused
    }

    /// Clears suspects that were executed without a crash.
    fn clear(&self, hashes: Vec<u64>) {
        if hashes.is_empty() {
            return;
        }
        let at = self.0.clock.wall();
        {
            let mut known = self.0.known.lock();
            hashes.into_iter().for_each(|hash| known.lift(hash, at));
            known.forget(at);
        }
        self.conclude();
        self.save();
    }

    fn known(&self) -> CrashLog {
        self.0.known.lock().clone()
    }

    fn merge(&self, other: CrashLog) {
        if self.0.known.lock().merge(other, self.0.clock.wall()) {
            self.conclude();
            self.save();
        }
    }

    /// Forgets old crashes.
    fn pass_time(&self, now: Timestamp) {
        self.0.known.lock().forget(now);
        self.conclude();
    }

    fn conclude(&self) {
        let refused: HashMap<u64, QuarantinedShape> =
            self.refused().into_iter().map(|refused| (refused.hash, refused)).collect();
        self.0.suspects.store(Arc::new(self.0.known.lock().suspects()));
        metrics::gauge!("bulkhead_quarantine_shapes").set(u32::try_from(refused.len()).unwrap_or(u32::MAX));
        let before = self.0.refused.swap(Arc::new(refused));
        for refused in self.0.refused.load().values().filter(|refused| !before.contains_key(&refused.hash)) {
            tracing::warn!(
                account = %refused.account, operation = refused.operation, shape = format_args!("{:016x}", refused.hash),
                crashes = refused.crashes, scope = ?refused.scope, "suspected of crashing nodes; temporarily rejected or run in isolation"
            );
        }
    }

    /// Not synced: it must survive the process, not the machine.
    fn save(&self) {
        let Some(memory) = &self.0.memory else { return };
        let _saving = memory.saving.lock();
        let text = serde_json::to_string(&self.known()).expect("numbers and strings");
        if let Err(error) = durable::replace_unsynced(&memory.file(), text.as_bytes()) {
            tracing::warn!(%error, "could not save the known crashes");
        }
    }

    /// Saves the machine's count of out-of-memory kills. None of them was this process.
    fn remember_kills(&self) {
        let Some(memory) = &self.0.memory else { return };
        if let Err(error) = cause::remember(&memory.dir) {
            tracing::debug!(%error, "could not save the count of out-of-memory kills");
        }
    }
}

impl Memory {
    /// The file with the known crashes.
    fn file(&self) -> PathBuf {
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

    fn shape(exact: u64) -> Shape {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        Shape { account, operation: "PutObject".into(), exact, kind: 7 }
    }

    /// Starts a process of a node on `dir`. `died`: the last one crashed by itself.
    fn open(dir: &TempDir, node: u64, clock: &Clock, died: bool) -> Poison {
        let (slots, left) = Slots::open(&dir.path().join("in-flight")).expect("writable");
        let poison = Poison::remembering(slots, dir.path(), NodeId(node), clock.clone());
        if died && !left.is_empty() {
            poison.died(left);
        }
        poison
    }

    fn dir() -> TempDir {
        TempDir::new().expect("a temporary directory")
    }

    /// The scope in which a request is refused, if it is.
    fn scope(poison: &Poison, exact: u64) -> Option<Scope> {
        poison.enter(&shape(exact)).err().map(|refused| refused.scope)
    }

    /// Executes a request without a crash.
    fn execute(poison: &Poison, exact: u64) {
        poison.enter(&shape(exact)).expect("it is not refused").executed();
    }

    #[test]
    fn a_poison_request_ends_one_node_then_another_and_no_third() {
        let clock = Clock::manual(START);
        let dirs = [dir(), dir(), dir()];
        let first = open(&dirs[0], 1, &clock, false);
        let _gone = ManuallyDrop::new([first.enter(&shape(1)).ok(), first.enter(&shape(2)).ok()]);
        let first = open(&dirs[0], 1, &clock, true);
        assert_eq!((scope(&first, 1), scope(&first, 2)), (Some(Scope::Here), Some(Scope::Here)));

        let second = open(&dirs[1], 2, &clock, false);
        second.merge(first.known());
        execute(&second, 2);
        let _gone = ManuallyDrop::new(second.enter(&shape(1)).ok());
        clock.set_wall(START.plus(Duration::from_secs(5)));
        let second = open(&dirs[1], 2, &clock, true);
        let third = open(&dirs[2], 3, &clock, false);
        for poison in [&first, &third] {
            poison.merge(second.known());
        }
        for poison in [&first, &second, &third] {
            assert_eq!(scope(poison, 1), Some(Scope::Cell));
        }
        assert_eq!(scope(&third, 2), None);

        clock.set_wall(START.plus(bulkhead_cell_limits::QUARANTINE + Duration::from_secs(6)));
        assert_eq!(scope(&third, 1), None, "the quarantine ends by itself");
    }

    #[test]
    fn a_request_that_is_executed_and_does_no_harm_is_no_suspect_any_more() {
        let clock = Clock::manual(START);
        let dirs = [dir(), dir()];
        let first = open(&dirs[0], 1, &clock, false);
        let crash = |node, at| Crash { node: NodeId(node), at, shapes: vec![shape(1)] };
        first.merge(CrashLog { crashes: vec![crash(2, START)], lifted: Vec::new() });
        execute(&first, 1);
        let later = START.plus(Duration::from_secs(5));
        clock.set_wall(later);
        first.merge(CrashLog { crashes: vec![crash(3, later)], lifted: Vec::new() });
        assert_eq!(scope(&first, 1), None, "only one crash counts against it");
        let second = open(&dirs[1], 2, &clock, false);
        second.merge(first.known());
        assert_eq!(scope(&second, 1), None);
    }

    #[test]
    fn what_was_not_executed_stays_suspected() {
        let clock = Clock::manual(START);
        let dir = dir();
        let node = open(&dir, 1, &clock, false);
        let crash = |node, at| Crash { node: NodeId(node), at, shapes: vec![shape(1)] };
        node.merge(CrashLog { crashes: vec![crash(2, START)], lifted: Vec::new() });
        drop(node.enter(&shape(1)).expect("it may be executed here"));
        node.merge(CrashLog { crashes: vec![crash(3, START)], lifted: Vec::new() });
        assert_eq!(scope(&node, 1), Some(Scope::Cell), "only an execution clears it");
    }

    #[test]
    fn suspects_are_executed_one_at_a_time_and_clear_themselves() {
        let clock = Clock::manual(START);
        let dir = dir();
        let node = open(&dir, 1, &clock, false);
        let shape = |exact| Shape { kind: 70 + exact, ..shape(exact) };
        let crashes = [2, 3].map(|node| Crash { node: NodeId(node), at: START, shapes: vec![shape(1), shape(2)] });
        node.merge(CrashLog { crashes: crashes.to_vec(), lifted: Vec::new() });
        let first = node.enter(&shape(1)).expect("the first is executed");
        let second = node.enter(&shape(2)).err().expect("alone");
        assert_eq!(second.scope, Scope::Alone);
        drop(node.enter(&shape(3)).expect("other requests are served meanwhile"));
        first.executed();
        drop(first);
        assert_eq!(node.enter(&shape(2)).err().expect("it is the cause").scope, Scope::Cell);
        assert!(node.enter(&shape(1)).is_ok());
    }

    #[test]
    fn a_node_without_memory_heeds_what_others_tell_it() {
        let node = Poison::forgetful(NodeId(1), Clock::manual(START));
        let crashes = [2, 3].map(|node| Crash { node: NodeId(node), at: START, shapes: vec![shape(1)] });
        node.merge(CrashLog { crashes: crashes.to_vec(), lifted: Vec::new() });
        assert_eq!((scope(&node, 1), scope(&node, 2)), (Some(Scope::Cell), None));
    }

    #[test]
    fn an_operator_lets_go_of_a_shape_on_all_nodes() {
        let clock = Clock::manual(START);
        let dirs = [dir(), dir()];
        let first = open(&dirs[0], 1, &clock, false);
        let crashes = [1, 2].map(|node| Crash { node: NodeId(node), at: START, shapes: vec![shape(1)] });
        first.merge(CrashLog { crashes: crashes.to_vec(), lifted: Vec::new() });
        let second = open(&dirs[1], 2, &clock, false);
        second.merge(first.known());
        assert_eq!(scope(&second, 1), Some(Scope::Cell));
        assert!(first.lift(1) && !first.lift(1) && !first.lift(99));
        second.merge(first.known());
        assert_eq!((scope(&first, 1), scope(&second, 1)), (None, None));
    }

    #[test]
    fn a_node_that_was_killed_from_outside_blames_nobody() {
        let clock = Clock::manual(START);
        let dir = dir();
        let killed = open(&dir, 1, &clock, false);
        let _gone = ManuallyDrop::new(killed.enter(&shape(1)).ok());
        let next = open(&dir, 1, &clock, false);
        assert_eq!(scope(&next, 1), None);
    }

    #[test]
    fn noting_a_request_waits_for_no_disk() {
        let clock = Clock::manual(START);
        let dir = dir();
        // Takes every write, and fails every sync.
        let (slots, _) = Slots::open(Path::new("/dev/null")).expect("Linux has it");
        let poison = Poison::remembering(slots, dir.path(), NodeId(1), clock);
        for request in 0..=bulkhead_cell_limits::NOTED_REQUESTS_MAX {
            let entered = poison.enter(&shape(1)).expect("it is not refused");
            assert!(entered._noted.is_some(), "request {request} is not noted");
        }
    }
}
