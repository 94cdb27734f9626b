//! The machines of a simulated fleet and the network between them, advanced one millisecond at a time.

use super::{
    programs::{CellNumber, Program},
    sites::{self, Site},
};
use crate::{
    connection::{self, ConnectionHandler},
    entropy::splitmix64,
    host::{CrashKind, RunningMachine, START_WALL_TIME_MS},
    net::{CLIENT_HOST, HostId, Message, MessageAction, Network, S3_PORT, host_address},
    trace::Trace,
};
use bulkhead_cell::node::Node;
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_model::Timestamp;
use bulkhead_raft_store::Replica;
use bulkhead_service::{
    client::{AsyncStream, Dialer},
    env::{Clock, Rng},
    simulated_machine::{self, Acceptor, Machine},
};
use futures::future::BoxFuture;
use http::Uri;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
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

/// After receiving a message, a process runs every millisecond for `BUSY_PERIOD_MS`. Otherwise it runs only every
/// `IDLE_INTERVAL_MS`, which speeds up the simulation.
const BUSY_PERIOD_MS: u64 = 6;
const IDLE_INTERVAL_MS: u64 = 16;
/// The maximum duration of a run, not counting clock jumps.
const RUN_MS_MAX: u64 = 30 * 60_000;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The host that is currently executing, for log lines. `ELAPSED_MS`, below, is the simulated time excluding clock
/// jumps.
pub static CURRENT_HOST: AtomicUsize = AtomicUsize::new(CLIENT_HOST);
static ELAPSED_MS: AtomicU64 = AtomicU64::new(0);

pub fn elapsed_ms() -> u64 {
    ELAPSED_MS.load(Ordering::Relaxed)
}

struct Sockets {
    host: HostId,
    /// The site whose machines this host reaches.
    site: AtomicUsize,
    network: Network,
    clock: Clock,
    listeners: Mutex<BTreeMap<u16, Acceptor>>,
}

impl Dialer for Sockets {
    fn dial(&self, to: &Uri) -> BoxFuture<'static, io::Result<Box<dyn AsyncStream>>> {
        let port = to.port_u16().expect("every simulated address has a port");
        let to = sites::host_at(self.site.load(Ordering::Relaxed), HostId::from(port % 1_000));
        let connecting = connection::connect(self.network.clone(), self.host, to, port);
        Box::pin(async move { Ok(Box::new(connecting.await?) as Box<dyn AsyncStream>) })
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
    pub machine: RunningMachine,
    sockets: Arc<Sockets>,
    /// Set once a node of a cell has started.
    replica_and_chunk_store: Arc<OnceLock<(Replica, ChunkStore)>>,
    /// Tells a node to shut down and start again.
    restart_signal: Arc<Notify>,
    ran_until_ms: u64,
    busy_until_ms: u64,
    /// How far the machine's clock is ahead of the true time.
    clock_error_ms: i64,
}

impl Process {
    fn new(host: HostId, now_ms: u64, seed: u64, network: &Network) -> Self {
        let machine = RunningMachine::new(now_ms, seed);
        machine.disk_latency.set_max_delay(Duration::from_millis(1));
        let sockets = Sockets {
            host,
            site: sites::site_of(host).into(),
            network: network.clone(),
            clock: machine.clock.clone(),
            listeners: Mutex::default(),
        };
        let (replica_and_chunk_store, restart_signal) = Default::default();
        Self {
            machine,
            sockets: Arc::new(sockets),
            replica_and_chunk_store,
            restart_signal,
            ran_until_ms: now_ms,
            busy_until_ms: now_ms + 50,
            clock_error_ms: 0,
        }
    }

    fn set_clock(&mut self, now_ms: u64, clock_error_ms: i64) {
        self.clock_error_ms = clock_error_ms;
        let time = (START_WALL_TIME_MS + now_ms).saturating_add_signed(clock_error_ms);
        self.machine.clock.set_manual_time(Timestamp(time));
    }

    fn connection_handler(&self) -> ConnectionHandler {
        let sockets = Arc::clone(&self.sockets);
        Arc::new(move |dialed_stream| {
            let accept = Arc::clone(&sockets.listeners.lock()[&dialed_stream.port()]);
            let peer = host_address(S3_PORT, dialed_stream.initiator_host());
            accept(Box::new(dialed_stream), peer)
        })
    }

    fn with_machine<T>(&self, work: impl FnOnce(&RunningMachine) -> T) -> T {
        CURRENT_HOST.store(self.sockets.host, Ordering::Relaxed);
        simulated_machine::run_on_machine(self.sockets.clone(), || work(&self.machine))
    }

    fn run_until(&mut self, until_ms: u64) {
        if self.ran_until_ms < until_ms {
            self.ran_until_ms = until_ms;
            self.with_machine(|machine| machine.run_until(until_ms, self.clock_error_ms));
        }
    }

    fn is_due(&self, now_ms: u64) -> bool {
        now_ms <= self.busy_until_ms || now_ms >= self.ran_until_ms + IDLE_INTERVAL_MS
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Break the reference cycle: the listeners refer to the program, and the program refers to its sockets.
        drop(std::mem::take(&mut *self.sockets.listeners.lock()));
    }
}

pub struct Host {
    pub program: Program,
    process: Option<Process>,
    /// The number of faults that currently keep the host down.
    active_outages: u32,
}

type WorldAction = Box<dyn FnOnce(&mut SimulatedWorld) + Send>;

/// Lets tasks change the [`SimulatedWorld`] between two simulation steps. A task cannot stop a machine itself, because
/// one runtime cannot be dropped inside another.
#[derive(Clone, Default)]
pub struct WorldHandle(Arc<Mutex<Vec<WorldAction>>>);

impl WorldHandle {
    pub fn submit(&self, action: impl FnOnce(&mut SimulatedWorld) + Send + 'static) {
        self.0.lock().push(Box::new(action));
    }

    pub async fn submit_and_wait<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SimulatedWorld) -> T + Send + 'static,
    ) -> T {
        let (sender, receiver) = oneshot::channel();
        self.submit(move |world| drop(sender.send(work(world))));
        receiver.await.expect("the world executes every submitted action")
    }
}

pub struct SimulatedWorld {
    pub network: Network,
    pub handle: WorldHandle,
    pub hosts: BTreeMap<HostId, Host>,
    /// Runs the tenants, the operator, the backup store and the fake Vault service.
    pub client_process: Process,
    /// Groups of hosts that reach only each other and the clients.
    partitions: Vec<Vec<HostId>>,
    /// Sets of links on which nothing passes in either direction.
    cut_links: Vec<Vec<(HostId, HostId)>>,
    pub rng: Rng,
    /// The true time since the start of the run.
    pub now_ms: u64,
    /// How far the time source of all machines is ahead of the true time. The clients' clock is always right.
    clock_error_ms: i64,
}

impl SimulatedWorld {
    pub fn new(seed: u64, print_messages: bool) -> Self {
        let rng = Rng::from_seed(splitmix64(seed));
        let network = Network::new(Rng::from_seed(rng.u64()), Trace::new(print_messages));
        let client_process = Process::new(CLIENT_HOST, 0, rng.u64(), &network);
        drop(client_process.machine.connection_handler.set(client_process.connection_handler()));
        let (handle, hosts, partitions, cut_links) = Default::default();
        Self { network, handle, hosts, client_process, partitions, cut_links, rng, now_ms: 0, clock_error_ms: 0 }
    }

    /// Simulates until `scenario` has finished on the clients' machine.
    pub fn run(&mut self, scenario: impl Future<Output = ()>) {
        let mut scenario = pin!(scenario);
        while ELAPSED_MS.fetch_add(1, Ordering::Relaxed) < RUN_MS_MAX {
            let actions = std::mem::take(&mut *self.handle.0.lock());
            actions.into_iter().for_each(|action| action(self));
            self.now_ms += 1;
            self.deliver_due_messages();

            let now_ms = self.now_ms;
            for process in self.hosts.values_mut().filter_map(|host| host.process.as_mut()) {
                if process.is_due(now_ms) {
                    process.run_until(now_ms);
                }
            }

            if self.client_process.is_due(now_ms) {
                self.client_process.ran_until_ms = now_ms;
                if self.client_process.with_machine(|machine| machine.poll_until(now_ms, scenario.as_mut())) {
                    return;
                }
            }
        }

        panic!("the run has not finished after {RUN_MS_MAX} ms");
    }

    fn deliver_due_messages(&mut self) {
        let now_ms = self.now_ms;
        self.network.0.lock().now_ms = now_ms;
        while let Some(message) = self.network.pop_due() {
            let mut process = match message.to {
                CLIENT_HOST => Some(&mut self.client_process),
                id => self.hosts.get_mut(&id).and_then(|host| host.process.as_mut()),
            };

            if let Some(process) = &mut process {
                process.run_until(now_ms - 1);
                process.busy_until_ms = now_ms + BUSY_PERIOD_MS;
            }

            match (message.action, process) {
                (MessageAction::StartWork { start, .. }, Some(process)) => start(&process.machine),
                (MessageAction::StartWork { on_host_down, .. }, None) => {
                    self.network.send(Message::new(
                        message.to,
                        message.from,
                        "refused".into(),
                        MessageAction::Callback(on_host_down),
                    ));
                }
                (MessageAction::Callback(callback), _) => callback(),
            }
        }
    }

    /// Adds a machine and starts it.
    pub fn add_and_start_host(&mut self, id: HostId, program: Program) {
        self.hosts.insert(id, Host { program, process: None, active_outages: 1 });
        self.start_host(id);
    }

    /// Ends one outage of a host, and starts the host if that was the last.
    pub fn start_host(&mut self, id: HostId) {
        let Some(host) = self.hosts.get_mut(&id) else { return };
        host.active_outages -= 1;
        if host.active_outages > 0 {
            return;
        }

        self.network.power_on(id);
        let mut process = Process::new(id, self.now_ms, self.rng.u64(), &self.network);
        process.set_clock(self.now_ms, self.clock_error_ms);
        let startup = host.program.start(process.machine.env.clone());
        let connection_handler = process.connection_handler();
        let machine_connection_handler = Arc::clone(&process.machine.connection_handler);
        let replica_and_chunk_store = Arc::clone(&process.replica_and_chunk_store);
        let restart_signal = Arc::clone(&process.restart_signal);
        let handle = self.handle.clone();

        process.machine.runtime.spawn(async move {
            let program = startup.await.unwrap_or_else(|reason| panic!("host {id} does not start: {reason}"));
            if let Some(node) = program.downcast_ref::<Node>() {
                drop(replica_and_chunk_store.set((node.replica().clone(), node.chunks().clone())));
            }

            drop(machine_connection_handler.set(connection_handler));
            let node = match program.downcast::<Node>() {
                Ok(node) => node,
                Err(_other_program) => return std::future::pending().await,
            };

            futures::future::select(pin!(restart_signal.notified()), pin!(node.wait_for_failure())).await;
            node.stop(SHUTDOWN_TIMEOUT).await;
            handle.submit(move |world| {
                world.crash_host(id, CrashKind::Kill);
                world.start_host(id);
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
            process.restart_signal.notify_one();
        }
    }

    /// The index replica and the chunk store of a running node.
    pub fn replica_and_chunk_store(&self, id: HostId) -> Option<(Replica, ChunkStore)> {
        self.process(id)?.replica_and_chunk_store.get().cloned()
    }

    pub fn nodes_of(&self, cell: CellNumber) -> Vec<HostId> {
        let is_node = |host: &Host| matches!(&host.program, Program::Node(node) if node.cell() == cell);
        self.hosts.iter().filter(|(_, host)| is_node(host)).map(|(id, _)| *id).collect()
    }

    /// The index replicas of all running nodes.
    pub fn replicas(&self) -> Vec<(HostId, Replica)> {
        self.hosts.keys().filter_map(|id| Some((*id, self.replica_and_chunk_store(*id)?.0))).collect()
    }

    /// The blobs of which a running node has a chunk or a shard.
    pub fn stored_blobs(&self) -> BTreeSet<u128> {
        let stores = self.hosts.keys().filter_map(|id| Some(self.replica_and_chunk_store(*id)?.1));
        stores.flat_map(|store| store.local_store().list_page(None, 1 << 20)).map(|chunk| chunk.blob).collect()
    }

    /// Crashes a host, which begins an outage. The host stays down until `start_host` has been called once for each
    /// outage.
    pub fn crash_host(&mut self, id: HostId, crash_kind: CrashKind) {
        let Some(host) = self.hosts.get_mut(&id) else { return };
        if crash_kind == CrashKind::Power {
            self.network.power_off(id);
        }
        host.active_outages += 1;
        host.process = None;
        host.program.crash(crash_kind, &self.rng);
    }

    /// Removes a machine with its disks.
    pub fn destroy_host(&mut self, id: HostId) {
        self.hosts.remove(&id);
    }

    pub fn partition(&mut self, group: Vec<HostId>) {
        self.partitions.push(group);
        self.update_blocked_links();
    }

    pub fn heal_partition(&mut self, group: &[HostId]) {
        let position = self.partitions.iter().position(|other| other == group);
        self.partitions.remove(position.expect("the group was cut off"));
        self.network.heal();
        self.update_blocked_links();
    }

    pub fn cut_links(&mut self, links: Vec<(HostId, HostId)>) {
        self.cut_links.push(links);
        self.update_blocked_links();
    }

    pub fn restore_links(&mut self, links: &[(HostId, HostId)]) {
        let position = self.cut_links.iter().position(|other| other == links);
        self.cut_links.remove(position.expect("the links were cut"));
        self.network.heal();
        self.update_blocked_links();
    }

    fn update_blocked_links(&self) {
        let blocked = &mut self.network.0.lock().blocked_links;
        blocked.extend(self.cut_links.iter().flatten().flat_map(|&(a, b)| [(a, b), (b, a)]));
        for group in &self.partitions {
            for outside in self.hosts.keys().filter(|id| !group.contains(id)) {
                blocked.extend(group.iter().flat_map(|inside| [(*inside, *outside), (*outside, *inside)]));
            }
        }
    }

    /// Makes the clients' new connections lead to the machines of `site`.
    pub fn connect_clients_to(&self, site: Site) {
        self.client_process.sockets.site.store(site, Ordering::Relaxed);
    }

    /// Sets the wall clocks of all machines to the true time plus `clock_error_ms`. No time passes.
    pub fn set_clock_error(&mut self, clock_error_ms: i64) {
        self.clock_error_ms = clock_error_ms;
        for process in self.hosts.values_mut().filter_map(|host| host.process.as_mut()) {
            process.run_until(self.now_ms);
            process.set_clock(self.now_ms, clock_error_ms);
        }
    }

    /// Moves the true time and all clocks forward at once, as if every machine had been paused.
    pub fn jump_clocks(&mut self, duration_ms: u64) {
        let previous_ms = self.now_ms;
        self.now_ms += duration_ms;
        self.network.0.lock().now_ms = self.now_ms;
        for process in
            self.hosts.values_mut().filter_map(|host| host.process.as_mut()).chain([&mut self.client_process])
        {
            process.run_until(previous_ms);
            process.set_clock(self.now_ms, process.clock_error_ms);
            process.with_machine(|machine| {
                machine.runtime.block_on(tokio::time::advance(Duration::from_millis(duration_ms)))
            });
        }
    }
}
