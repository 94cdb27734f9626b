//! The machines of a fleet and the network between them, advanced a millisecond at a time.

use super::programs::{Cell, Program};
use crate::{
    entropy::mixed,
    host::{Down, EPOCH_MS, Up},
    line::{self, Door},
    net::{Act, CLIENTS, HostId, Message, S3_PORT, Wires, address},
    trace::Trace,
};
use bulkhead_cell::node::Node;
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_model::Timestamp;
use bulkhead_replica::Replica;
use bulkhead_service::{
    client::{Dial, Line},
    env::{Clock, Rng},
    simulated::{self, Acceptor, Machine},
};
use futures::future::BoxFuture;
use http::Uri;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Notify, oneshot};

/// A process runs every millisecond for this long after a message, and otherwise at the longer interval.
const BUSY_MS: u64 = 6;
const IDLE_MS: u64 = 16;
/// The longest run, not counting jumps of the time.
const RUN_MS_MAX: u64 = 30 * 60_000;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The host that is running and the time without jumps, for logs and for waiting.
pub static RUNNING: AtomicUsize = AtomicUsize::new(CLIENTS);
static ELAPSED: AtomicU64 = AtomicU64::new(0);

pub fn elapsed() -> u64 {
    ELAPSED.load(Ordering::Relaxed)
}

struct Sockets {
    host: HostId,
    wires: Wires,
    clock: Clock,
    listeners: Mutex<BTreeMap<u16, Acceptor>>,
}

impl Dial for Sockets {
    fn dial(&self, to: &Uri) -> BoxFuture<'static, io::Result<Box<dyn Line>>> {
        let port = to.port_u16().expect("every simulated address has a port");
        let opening = line::connect(self.wires.clone(), self.host, HostId::from(port % 1_000), port);
        Box::pin(async move { Ok(Box::new(opening.await?) as Box<dyn Line>) })
    }
}

impl Machine for Sockets {
    fn listen(&self, address: SocketAddr, acceptor: Acceptor) {
        self.listeners.lock().insert(address.port(), acceptor);
    }

    fn clock(&self) -> Clock {
        self.clock.clone()
    }
}

pub struct Process {
    pub up: Up,
    sockets: Arc<Sockets>,
    /// Set once a node of a cell has started.
    stores: Arc<OnceLock<(Replica, ChunkStore)>>,
    /// Tells a node to shut down and start again.
    restart: Arc<Notify>,
    ran_until: u64,
    busy_until: u64,
}

impl Process {
    fn new(host: HostId, now: u64, seed: u64, wires: &Wires) -> Self {
        let up = Up::bare(now, seed);
        up.pace.set(Duration::from_millis(1));
        let sockets = Sockets { host, wires: wires.clone(), clock: up.clock.clone(), listeners: Mutex::default() };
        let (stores, restart) = Default::default();
        Self { up, sockets: Arc::new(sockets), stores, restart, ran_until: now, busy_until: now + 50 }
    }

    fn door(&self) -> Door {
        let sockets = Arc::clone(&self.sockets);
        Arc::new(move |line| {
            let accept = Arc::clone(&sockets.listeners.lock()[&line.port()]);
            let peer = address(S3_PORT, line.caller());
            accept(Box::new(line), peer)
        })
    }

    fn enter<T>(&self, work: impl FnOnce(&Up) -> T) -> T {
        RUNNING.store(self.sockets.host, Ordering::Relaxed);
        simulated::enter(self.sockets.clone(), || work(&self.up))
    }

    fn run(&mut self, until: u64) {
        if self.ran_until < until {
            self.ran_until = until;
            self.enter(|up| up.run(until, 0));
        }
    }

    fn is_due(&self, now: u64) -> bool {
        now <= self.busy_until || now >= self.ran_until + IDLE_MS
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The listeners refer to the program, and the program to its sockets.
        drop(std::mem::take(&mut *self.sockets.listeners.lock()));
    }
}

pub struct Host {
    pub program: Program,
    process: Option<Process>,
    /// The number of faults that keep the host down.
    outages: u32,
}

type Order = Box<dyn FnOnce(&mut World) + Send>;

/// Lets tasks change the world between two steps. A task cannot stop a machine itself, because one runtime cannot be dropped inside another.
#[derive(Clone, Default)]
pub struct Remote(Arc<Mutex<Vec<Order>>>);

impl Remote {
    pub fn order(&self, order: impl FnOnce(&mut World) + Send + 'static) {
        self.0.lock().push(Box::new(order));
    }

    pub async fn with<T: Send + 'static>(&self, work: impl FnOnce(&mut World) -> T + Send + 'static) -> T {
        let (result, wait) = oneshot::channel();
        self.order(move |world| drop(result.send(work(world))));
        wait.await.expect("the world executes every order")
    }
}

pub struct World {
    pub wires: Wires,
    pub remote: Remote,
    pub hosts: BTreeMap<HostId, Host>,
    /// Runs the tenants, the operator, the backup store and the key service.
    pub clients: Process,
    /// Groups of hosts that reach only each other and the clients.
    partitions: Vec<Vec<HostId>>,
    /// Sets of links on which nothing passes in either direction.
    cuts: Vec<Vec<(HostId, HostId)>>,
    rng: Rng,
    now: u64,
}

impl World {
    pub fn new(seed: u64, shows_messages: bool) -> Self {
        let rng = Rng::from_seed(mixed(seed));
        let wires = Wires::new(Rng::from_seed(rng.u64()), Trace::new(shows_messages));
        let clients = Process::new(CLIENTS, 0, rng.u64(), &wires);
        drop(clients.up.door.set(clients.door()));
        let (remote, hosts, partitions, cuts) = Default::default();
        Self { wires, remote, hosts, clients, partitions, cuts, rng, now: 0 }
    }

    /// Simulates until `scenario` has finished on the clients' machine.
    pub fn run(&mut self, scenario: impl Future<Output = ()>) {
        let mut scenario = pin!(scenario);
        while ELAPSED.fetch_add(1, Ordering::Relaxed) < RUN_MS_MAX {
            let orders = std::mem::take(&mut *self.remote.0.lock());
            orders.into_iter().for_each(|order| order(self));
            self.now += 1;
            self.deliver();
            let now = self.now;
            for process in self.hosts.values_mut().filter_map(|host| host.process.as_mut()) {
                if process.is_due(now) {
                    process.run(now);
                }
            }
            if self.clients.is_due(now) {
                self.clients.ran_until = now;
                if self.clients.enter(|up| up.drive(now, scenario.as_mut())) {
                    return;
                }
            }
        }
        panic!("the run has not finished after {RUN_MS_MAX} ms");
    }

    fn deliver(&mut self) {
        let now = self.now;
        self.wires.0.lock().now = now;
        while let Some(message) = self.wires.due() {
            let mut process = match message.to {
                CLIENTS => Some(&mut self.clients),
                id => self.hosts.get_mut(&id).and_then(|host| host.process.as_mut()),
            };
            if let Some(process) = &mut process {
                process.run(now - 1);
                process.busy_until = now + BUSY_MS;
            }
            match (message.act, process) {
                (Act::Begin { start, .. }, Some(process)) => start(&process.up),
                (Act::Begin { refused, .. }, None) => {
                    let from = message.to;
                    let to = message.from;
                    self.wires.send(Message { from, to, label: "refused".into(), act: Act::End(refused), of: None });
                }
                (Act::End(end), _) => end(),
            }
        }
    }

    /// Adds a machine and starts it.
    pub fn add(&mut self, id: HostId, program: Program) {
        self.hosts.insert(id, Host { program, process: None, outages: 1 });
        self.start(id);
    }

    /// Ends one outage of a host, and starts the host if that was the last.
    pub fn start(&mut self, id: HostId) {
        let Some(host) = self.hosts.get_mut(&id) else { return };
        host.outages -= 1;
        if host.outages > 0 {
            return;
        }
        self.wires.lighten(id);
        let process = Process::new(id, self.now, self.rng.u64(), &self.wires);
        let starting = host.program.start(process.up.env.clone());
        let door = process.door();
        let open = Arc::clone(&process.up.door);
        let stores = Arc::clone(&process.stores);
        let restart = Arc::clone(&process.restart);
        let remote = self.remote.clone();
        process.up.runtime.spawn(async move {
            let running = starting.await.unwrap_or_else(|why| panic!("host {id} does not start: {why}"));
            if let Some(node) = running.downcast_ref::<Node>() {
                drop(stores.set((node.replica().clone(), node.chunks().clone())));
            }
            drop(open.set(door));
            let node = match running.downcast::<Node>() {
                Ok(node) => node,
                Err(_other_program) => return std::future::pending().await,
            };
            futures::future::select(pin!(restart.notified()), pin!(node.ended())).await;
            node.stop(SHUTDOWN_TIMEOUT).await;
            remote.order(move |world| {
                world.stop(id, Down::Kill);
                world.start(id);
            });
        });
        host.process = Some(process);
    }

    fn process(&self, id: HostId) -> Option<&Process> {
        self.hosts.get(&id)?.process.as_ref()
    }

    /// Shuts a node down and starts it again, if it runs.
    pub fn restart_gracefully(&self, id: HostId) {
        if let Some(process) = self.process(id) {
            process.restart.notify_one();
        }
    }

    /// The index and the chunks of a running node.
    pub fn stores(&self, id: HostId) -> Option<(Replica, ChunkStore)> {
        self.process(id)?.stores.get().cloned()
    }

    pub fn nodes_of(&self, cell: Cell) -> Vec<HostId> {
        let is_node = |host: &Host| matches!(&host.program, Program::Node(node) if node.cell() == cell);
        self.hosts.iter().filter(|(_, host)| is_node(host)).map(|(id, _)| *id).collect()
    }

    /// The indexes of all running nodes.
    pub fn replicas(&self) -> Vec<(HostId, Replica)> {
        self.hosts.keys().filter_map(|id| Some((*id, self.stores(*id)?.0))).collect()
    }

    /// Begins an outage of a host.
    pub fn stop(&mut self, id: HostId, how: Down) {
        let Some(host) = self.hosts.get_mut(&id) else { return };
        if how == Down::Power {
            self.wires.darken(id);
        }
        host.outages = host.outages + 1;
        host.process = None;
        host.program.crash(how, &self.rng);
    }

    /// Removes a machine with its disks.
    pub fn destroy(&mut self, id: HostId) {
        self.hosts.remove(&id);
    }

    pub fn partition(&mut self, group: Vec<HostId>) {
        self.partitions.push(group);
        self.block();
    }

    pub fn reunite(&mut self, group: &[HostId]) {
        let at = self.partitions.iter().position(|other| other == group);
        self.partitions.remove(at.expect("the group was cut off"));
        self.wires.heal();
        self.block();
    }

    pub fn cut(&mut self, links: Vec<(HostId, HostId)>) {
        self.cuts.push(links);
        self.block();
    }

    pub fn reconnect(&mut self, links: &[(HostId, HostId)]) {
        let at = self.cuts.iter().position(|other| other == links);
        self.cuts.remove(at.expect("the links were cut"));
        self.wires.heal();
        self.block();
    }

    fn block(&self) {
        let blocked = &mut self.wires.0.lock().blocked;
        blocked.extend(self.cuts.iter().flatten().flat_map(|&(one, other)| [(one, other), (other, one)]));
        for group in &self.partitions {
            for outside in self.hosts.keys().filter(|id| !group.contains(id)) {
                blocked.extend(group.iter().flat_map(|inside| [(*inside, *outside), (*outside, *inside)]));
            }
        }
    }

    /// Moves all clocks forward at once, as if every machine had been paused.
    pub fn jump(&mut self, ms: u64) {
        let before = self.now;
        self.now += ms;
        self.wires.0.lock().now = self.now;
        for process in self.hosts.values_mut().filter_map(|host| host.process.as_mut()).chain([&mut self.clients]) {
            process.run(before);
            process.up.clock.set_wall(Timestamp(EPOCH_MS + self.now));
            process.enter(|up| up.runtime.block_on(tokio::time::advance(Duration::from_millis(ms))));
        }
    }
}
