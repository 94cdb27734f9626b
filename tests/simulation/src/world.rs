//! One run: steps machines, routers, clients and faults a millisecond at a time, in one thread.
//!
//! ```text
//!  each millisecond:  faults begin and end ─► due messages arrive ─► every machine runs ─► dead machines restart
//! ```

use crate::{
    book::{Book, Tally},
    client::Client,
    coding::scenarios::Scenario,
    entropy::mixed,
    faults::{Fault, SLOTS, Slot, Weather},
    furnish::BucketKind,
    hardware::Hardware,
    host::{CELLS, Host, Up},
    moves::Movers,
    net::{Act, CLIENTS, HostId, Message, ROUTERS, Wires, is_node},
    recount::recount,
    replace::Replacement,
    router::RouterHost,
    sharing::{SharedObjects, Sharing},
    trace::Trace,
    workload,
};
use bulkhead_model::{Epoch, routing::Home};
use bulkhead_service::env::Rng;
use futures::FutureExt as _;
use std::{sync::Arc, time::Duration};
use tokio::task::JoinHandle;

/// Timeout of everything that must end, milliseconds.
pub const TIMEOUT_MS: u64 = 240_000;
const WORKERS: usize = 5;
/// The additional clients of a run with [`Sharing`], and the milliseconds between its recounts.
const SHARING_WORKERS: usize = 3;
const RECOUNT_EVERY_MS: u64 = 2_000;
const ROUTER_COUNT: usize = 2;

/// The result of a run.
pub struct Report {
    pub seed: u64,
    pub weather: Weather,
    pub bucket: BucketKind,
    pub events: u64,
    pub hash: u64,
    pub simulated_ms: u64,
    pub tally: Tally,
    pub events_of: Events,
    pub wrong: Vec<String>,
}

/// Counts the events of a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Events {
    pub faults: u64,
    /// Times that a machine lost its power.
    pub power_cuts: u64,
    pub starts: u64,
    pub router_starts: u64,
    pub replaced: u64,
    pub moves: u64,
    pub terms: u64,
    pub purges: u64,
    pub checkpoints_sent: u64,
    pub log_records_lost: u64,
    pub bits_flipped: u64,
    pub copies_repaired: u64,
    pub disk_defects: u64,
    pub disks_added: u64,
    pub disks_exchanged: u64,
    /// Disks that stayed out until their chunks were restored elsewhere.
    pub disks_rebuilt: u64,
    /// Referenced blobs that had been coded by the time the faults ended.
    pub blobs_coded: u64,
}

pub struct World {
    pub wires: Wires,
    /// By id, from 1 on. Ids are not reused.
    pub hosts: Vec<Host>,
    host_seed: u64,
    pub routers: Vec<RouterHost>,
    /// Versions of the routing table so far.
    pub tables: u64,
    pub clients: Up,
    pub book: Arc<Book>,
    pub rng: Rng,
    pub weather: Weather,
    pub bucket: BucketKind,
    pub sharing: Sharing,
    pub hardware: Hardware,
    pub now: u64,
    /// The next fault: when it begins, how long it lasts, and which one it is.
    pub next: Option<(u64, u64, Fault)>,
    /// The faults in effect, and when each ends.
    pub on: Vec<(u64, Fault)>,
    /// The machines that will start again, and when.
    pub restarts: Vec<(u64, HostId)>,
    /// The power cut that follows a change of a disk: its time and its machine.
    pub power_cut: Option<(u64, HostId)>,
    /// The leader against which a [`Fault::Coup`] is in progress.
    pub overthrown: Option<HostId>,
    pub replacement: Option<Replacement>,
    /// Where the account is, as far as routers are told.
    pub home: Home,
    pub movers: Option<Movers>,
    /// The slot whose disks have bit rot.
    pub rotten: Slot,
    pub events: Events,
    dir: tempfile::TempDir,
}

/// Runs one seed. With `shown`, prints what happens.
pub fn run(seed: u64, shown: bool) -> Report {
    let mut world = World::new(seed, shown);
    if let Err(what) = world.live(Scenario::of(seed)) {
        world.book.violation(what);
    }
    let (events, hash) = world.wires.0.lock().trace.sum();
    Report {
        seed,
        weather: world.weather,
        bucket: world.bucket,
        events,
        hash,
        simulated_ms: world.now,
        tally: world.book.tally(),
        events_of: world.counted(),
        wrong: world.book.verdict(),
    }
}

impl World {
    fn new(seed: u64, shown: bool) -> Self {
        let rng = Rng::from_seed(mixed(seed));
        // Only checkpoints are files, and they need no real disk.
        let memory = std::path::Path::new("/dev/shm");
        let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
        let wires = Wires::new(Rng::from_seed(rng.u64()), Trace::new(shown));
        let host_seed = rng.u64();
        let client_seed = rng.u64();
        let rotten = rng.below(SLOTS as u64);
        let (weather, bucket, sharing) = match Scenario::of(seed) {
            Some(_) => (Weather::Calm, BucketKind::Plain, Sharing::Off),
            None => (Weather::of(seed), BucketKind::of(seed), Sharing::of(seed)),
        };
        let mut world = Self {
            wires,
            hosts: Vec::new(),
            host_seed,
            routers: Vec::new(),
            tables: 1,
            clients: Up::bare(0, client_seed),
            book: Arc::default(),
            rng,
            weather,
            bucket,
            sharing,
            hardware: Hardware::of(seed),
            now: 0,
            next: None,
            on: Vec::new(),
            restarts: Vec::new(),
            power_cut: None,
            overthrown: None,
            replacement: None,
            home: Home { cell: CELLS[0].parse().expect("a label"), epoch: Epoch(1) },
            movers: None,
            rotten: 1 + usize::try_from(rotten).expect("few"),
            events: Events::default(),
            dir: dir.expect("a temporary directory"),
        };
        for slot in (1..=world.weather.slots()).cycle().take(world.node_count()) {
            world.add_host(slot);
        }
        let router = |at| RouterHost::new(ROUTERS + at, host_seed, world.table());
        world.routers = (1..=ROUTER_COUNT).map(router).collect();
        world
    }

    fn live(&mut self, scenario: Option<Scenario>) -> Result<(), String> {
        for id in self.ids() {
            self.start(id);
        }
        self.form()?;
        self.furnish()?;
        if let Some(scenario) = scenario {
            return scenario.run(self).map_err(|why| format!("{scenario:?}: {why}"));
        }
        // A feed ends with the account's time in a cell.
        let followed = (self.weather != Weather::Moves).then(|| self.follow()).transpose()?;
        if self.weather == Weather::Moves {
            self.begin_moves();
        }
        (0..self.routers.len()).for_each(|at| self.start_router(at));
        let until = self.now + self.weather.load_ms();
        let mut workers: Vec<_> =
            (1..=WORKERS).map(|id| self.clients.runtime.spawn(workload::work(self.client(id), until))).collect();
        let shared = (self.sharing != Sharing::Off).then(SharedObjects::default);
        if let Some(shared) = &shared {
            let work = |id| self.clients.runtime.spawn(shared.clone().work(self.client(WORKERS + id), until));
            workers.extend((1..=SHARING_WORKERS).map(work));
        }
        self.plan();
        while self.now < until {
            self.trouble();
            self.change_disks();
            self.step();
            if (shared.is_some() || self.hardware.erasure.is_some()) && self.now.is_multiple_of(RECOUNT_EVERY_MS) {
                self.check_references();
            }
        }
        self.events.blobs_coded = self.coded_blobs();
        self.recover_without_restart()?;
        self.calm();
        for worker in workers {
            self.wait(worker, "a client")?;
        }
        self.finish_replacement()?;
        self.finish_moves()?;
        self.finish_coding()?;
        self.settle()?;
        let last = self.clients.runtime.spawn(workload::read_everything(self.client(0)));
        self.wait(last, "the last reader")?;
        self.check_references();
        if let Some(shared) = shared {
            let last = self.clients.runtime.spawn(shared.read_and_delete(self.client(0)));
            self.wait(last, "the reading and deletion of the shared objects")?;
            self.check_references();
        }
        let counted = self.insist("the recount", |parts, deadline| recount(parts, deadline).boxed())?;
        counted.into_iter().for_each(|what| self.book.violation(what));
        followed.map_or(Ok(()), |followed| self.check_feed(followed))?;
        self.same_everywhere()?;
        self.read_degraded()
    }

    pub fn client(&self, id: usize) -> Client {
        let env = bulkhead_service::Env { rng: Rng::from_seed(self.rng.u64()), ..self.clients.env.clone() };
        let think = Duration::from_millis(self.weather.think_ms());
        let routers: Vec<HostId> = self.routers.iter().map(|router| router.id).collect();
        Client::new(id, env, self.wires.clone(), (Arc::clone(&self.book), self.bucket), think, &routers)
    }

    /// Adds a machine with a new id.
    pub fn add_host(&mut self, slot: Slot) -> HostId {
        let id = self.hosts.len() + 1;
        let dir = self.dir.path().join(id.to_string());
        self.hosts.push(Host::new(id, slot, self.host_seed, dir, self.weather.checkpoint_log_bytes(), self.hardware));
        id
    }

    /// The number of nodes in all cells, outside of a replacement.
    pub fn node_count(&self) -> usize {
        self.weather.slots() * self.hardware.nodes_per_az
    }

    /// One of the options. A single option uses no random number, so that small cells keep their runs.
    pub fn any<T: Clone>(&self, options: &[T]) -> T {
        let at = if options.len() > 1 { self.rng.below(options.len() as u64) } else { 0 };
        options[usize::try_from(at).expect("few")].clone()
    }

    /// The nodes that are not retired.
    pub fn ids(&self) -> Vec<HostId> {
        self.hosts.iter().filter(|host| !host.retired).map(|host| host.id).collect()
    }

    pub fn ids_in(&self, cell: &str) -> Vec<HostId> {
        self.ids().into_iter().filter(|id| CELLS[self.hosts[id - 1].cell()] == cell).collect()
    }

    /// The nodes in a slot, including both nodes of a replacement.
    pub fn ids_of(&self, slot: Slot) -> Vec<HostId> {
        self.ids().into_iter().filter(|id| self.hosts[id - 1].slot == slot).collect()
    }

    pub fn start(&mut self, id: HostId) {
        let host = &mut self.hosts[id - 1];
        if host.up.is_some() || host.retired {
            return;
        }
        self.wires.note(format_args!("node {id} starts"));
        self.events.starts += 1;
        self.wires.lighten(id);
        host.start(self.now, &self.wires);
    }

    pub fn start_router(&mut self, at: usize) {
        let router = &mut self.routers[at];
        if router.up.is_some() {
            return;
        }
        self.wires.note(format_args!("router {} starts", router.id));
        self.events.router_starts += 1;
        self.wires.lighten(router.id);
        router.start(self.now, &self.wires);
        self.tell_router(at);
    }

    /// A host's running machine, if it is up.
    fn up(&self, id: HostId) -> Option<&Up> {
        match id {
            CLIENTS => Some(&self.clients),
            id if is_node(id) => self.hosts[id - 1].up.as_ref(),
            id => self.routers[id - ROUTERS - 1].up.as_ref(),
        }
    }

    /// Simulates one millisecond.
    pub fn step(&mut self) {
        self.now += 1;
        self.wires.0.lock().now = self.now;
        while let Some(message) = self.wires.due() {
            match (message.act, self.up(message.to)) {
                (Act::Begin { start, .. }, Some(up)) => start(up),
                (Act::Begin { refused, .. }, None) => {
                    let from = message.to;
                    let to = message.from;
                    let label = format!("refused: {}", message.label);
                    self.wires.send(Message { from, to, label, act: Act::End(refused), of: None });
                }
                (Act::End(end), _) => end(),
            }
        }
        for host in &self.hosts {
            if let Some(up) = &host.up {
                up.run(self.now, host.skew_ms);
            }
        }
        self.routers.iter().filter_map(|router| router.up.as_ref()).for_each(|up| up.run(self.now, 0));
        self.clients.run(self.now, 0);
        self.supervise();
        self.advance_replacement();
        self.advance_moves();
    }

    /// Simulates until `task` ends.
    pub fn wait<T>(&mut self, task: JoinHandle<T>, what: &str) -> Result<T, String> {
        let until = self.now + TIMEOUT_MS;
        while !task.is_finished() {
            if self.now >= until {
                return Err(format!("{what} does not end within {TIMEOUT_MS} ms"));
            }
            self.step();
        }
        self.clients.runtime.block_on(task).map_err(|error| format!("{what}: {error}"))
    }

    /// Simulates until `done` returns true.
    pub fn until(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) -> Result<(), String> {
        let until = self.now + TIMEOUT_MS;
        while !done(self) {
            if self.now >= until {
                return Err(format!("{what} within {TIMEOUT_MS} ms"));
            }
            for _ in 0..50 {
                self.step();
            }
        }
        Ok(())
    }

    fn counted(&self) -> Events {
        let mut events = self.events;
        events.checkpoints_sent = self.wires.0.lock().checkpoints;
        for host in &self.hosts {
            let counts = host.log_counts();
            events.purges += counts.purges;
            events.log_records_lost += counts.lost;
            events.copies_repaired += host.repaired();
            let term = host.parts().map_or(0, |parts| parts.replica.status().term);
            events.terms = events.terms.max(term);
        }
        events
    }
}
