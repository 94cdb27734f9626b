//! One run of the cell simulation: advances machines, routers, clients and faults one millisecond at a time, in one
//! thread.
//!
//! ```text
//!  each millisecond:  faults begin and end ─► due messages arrive ─► every machine runs ─► dead machines restart
//! ```

use crate::{
    cell_layout::CellLayout,
    client::Client,
    coding::scenarios::CodingScenario,
    entropy::splitmix64,
    faults::{AZ_COUNT, AzNumber, Fault, FaultProfile, LEASE_SEEDS},
    host::{CELL_NAMES, Host, RunningMachine},
    leased_reads::LeasedReadCounter,
    moves::Movers,
    net::{CLIENT_HOST, HostId, Message, MessageAction, Network, ROUTER_ID_BASE, is_node},
    node_replacement::NodeReplacement,
    recorder::{HistoryRecorder, OperationCounts},
    router::RouterHost,
    setup::BucketKind,
    sharing::{DataSharingMode, SharedObjects},
    trace::Trace,
    usage_recount::check_usage_against_recount,
    workload,
};
use bulkhead_model::{Epoch, routing::AccountRoute};
use bulkhead_service::env::Rng;
use futures::FutureExt as _;
use std::{sync::Arc, time::Duration};
use tokio::task::JoinHandle;

/// The timeout for every wait in the simulation.
pub const TIMEOUT_MS: u64 = 240_000;
const CLIENT_COUNT: usize = 5;
/// The number of additional clients in a run whose [`DataSharingMode`] is not `Off`. Such a run also recounts the blob
/// references every `RECOUNT_INTERVAL_MS`.
const SHARING_CLIENT_COUNT: usize = 3;
const RECOUNT_INTERVAL_MS: u64 = 2_000;
const ROUTER_COUNT: usize = 2;

/// The result of a run.
pub struct Report {
    pub seed: u64,
    pub profile: FaultProfile,
    pub bucket_kind: BucketKind,
    pub trace_events: u64,
    pub trace_hash: u64,
    pub simulated_ms: u64,
    pub operation_counts: OperationCounts,
    pub event_counts: EventCounts,
    pub violations: Vec<String>,
}

/// Counts the events of a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct EventCounts {
    pub faults: u64,
    /// The number of times that a machine lost power.
    pub power_cuts: u64,
    pub node_starts: u64,
    pub router_starts: u64,
    pub nodes_replaced: u64,
    pub moves: u64,
    pub highest_raft_term: u64,
    pub raft_log_purges: u64,
    pub checkpoints_sent: u64,
    pub log_records_lost: u64,
    pub bits_flipped: u64,
    pub copies_repaired: u64,
    pub disk_defects: u64,
    pub disks_added: u64,
    pub disks_replaced: u64,
    /// Disks that stayed out of service until their chunks were rebuilt on other disks.
    pub disks_rebuilt: u64,
    /// Referenced blobs that had been erasure-coded by the time the faults ended.
    pub blobs_coded: u64,
    pub leased_reads: u64,
}

pub struct CellSimulation {
    pub network: Network,
    /// The machines in the order of their ids, which start at 1 and are not reused.
    pub hosts: Vec<Host>,
    host_seed: u64,
    pub routers: Vec<RouterHost>,
    /// The current version of the routing table.
    pub routing_table_version: u64,
    pub client_machine: RunningMachine,
    pub recorder: Arc<HistoryRecorder>,
    pub rng: Rng,
    pub fault_profile: FaultProfile,
    pub bucket_kind: BucketKind,
    pub sharing_mode: DataSharingMode,
    pub layout: CellLayout,
    pub now_ms: u64,
    /// The next fault: its start time, its duration, and the fault itself.
    pub next_fault: Option<(u64, u64, Fault)>,
    /// The faults in effect, and when each ends.
    pub active_faults: Vec<(u64, Fault)>,
    /// The machines that will start again, and when.
    pub scheduled_restarts: Vec<(u64, HostId)>,
    /// A scheduled power cut that follows a disk failure or replacement, as its time and its machine.
    pub scheduled_power_cut: Option<(u64, HostId)>,
    /// The leader that a [`Fault::ForcedElection`] has isolated to force an election.
    pub isolated_leader: Option<HostId>,
    pub replacement: Option<NodeReplacement>,
    /// The account's cell and epoch, as published to the routers.
    pub account_route: AccountRoute,
    pub movers: Option<Movers>,
    /// The only AZ whose disks may get bit rot or lose data.
    pub data_loss_az: AzNumber,
    pub event_counts: EventCounts,
    dir: tempfile::TempDir,
}

/// Runs one seed. If `print_trace` is set, prints every event.
pub fn run(seed: u64, print_trace: bool) -> Report {
    let mut simulation = CellSimulation::new(seed, print_trace);
    let leased_reads = LeasedReadCounter::default();
    let result = metrics::with_local_recorder(&leased_reads, || simulation.simulate(CodingScenario::for_seed(seed)));
    simulation.recorder.record_if_violation(result);

    simulation.event_counts.leased_reads = leased_reads.count();
    if simulation.fault_profile == FaultProfile::Leases && leased_reads.count() == 0 {
        simulation.recorder.record_violation("no read was served under a lease".into());
    }

    let (trace_events, trace_hash) = simulation.network.0.lock().trace.event_count_and_hash();
    Report {
        seed,
        profile: simulation.fault_profile,
        bucket_kind: simulation.bucket_kind,
        trace_events,
        trace_hash,
        simulated_ms: simulation.now_ms,
        operation_counts: simulation.recorder.counts(),
        event_counts: simulation.event_counts(),
        violations: simulation.recorder.find_violations(),
    }
}

impl CellSimulation {
    fn new(seed: u64, print_trace: bool) -> Self {
        let rng = Rng::from_seed(splitmix64(seed));
        // The only real files are checkpoints, and they need not be durable, so keep them in memory if possible.
        let ram_dir = std::path::Path::new("/dev/shm");
        let dir = if ram_dir.is_dir() { tempfile::tempdir_in(ram_dir) } else { tempfile::tempdir() };
        let network = Network::new(Rng::from_seed(rng.u64()), Trace::new(print_trace));
        let host_seed = rng.u64();
        let client_seed = rng.u64();
        let data_loss_az = rng.below(AZ_COUNT as u64);
        let (profile, bucket_kind, sharing_mode) = match CodingScenario::for_seed(seed) {
            Some(_) if CellLayout::for_seed(seed).is_standalone => {
                (FaultProfile::Standalone, BucketKind::Unversioned, DataSharingMode::Off)
            }
            Some(_) => (FaultProfile::NoFaults, BucketKind::Unversioned, DataSharingMode::Off),
            None if LEASE_SEEDS.contains(&seed) => {
                (FaultProfile::for_seed(seed), BucketKind::Unversioned, DataSharingMode::Off)
            }
            None => (FaultProfile::for_seed(seed), BucketKind::for_seed(seed), DataSharingMode::for_seed(seed)),
        };

        let mut simulation = Self {
            network,
            hosts: Vec::new(),
            host_seed,
            routers: Vec::new(),
            routing_table_version: 1,
            client_machine: RunningMachine::new(0, client_seed),
            recorder: Arc::default(),
            rng,
            fault_profile: profile,
            bucket_kind,
            sharing_mode,
            layout: CellLayout::for_seed(seed),
            now_ms: 0,
            next_fault: None,
            active_faults: Vec::new(),
            scheduled_restarts: Vec::new(),
            scheduled_power_cut: None,
            isolated_leader: None,
            replacement: None,
            account_route: AccountRoute { cell: CELL_NAMES[0].parse().expect("a valid name"), epoch: Epoch(1) },
            movers: None,
            data_loss_az: 1 + usize::try_from(data_loss_az).expect("the AZ number fits in usize"),
            event_counts: EventCounts::default(),
            dir: dir.expect("a temporary directory"),
        };

        for az in (1..=simulation.fault_profile.total_azs()).cycle().take(simulation.node_count()) {
            simulation.add_host(az);
        }

        let router =
            |router_index| RouterHost::new(ROUTER_ID_BASE + router_index, host_seed, simulation.routing_table());
        simulation.routers = (1..=ROUTER_COUNT).map(router).collect();
        simulation
    }

    fn simulate(&mut self, scenario: Option<CodingScenario>) -> Result<(), String> {
        for id in self.node_ids() {
            self.start_host(id);
        }

        self.form_raft_groups()?;
        self.create_account()?;
        if let Some(scenario) = scenario {
            return scenario.run(self).map_err(|reason| format!("{scenario:?}: {reason}"));
        }

        // The change feed is not checked in runs with moves, because it ends when the account leaves its cell.
        let feed_baseline =
            (self.fault_profile != FaultProfile::Moves).then(|| self.subscribe_to_feed()).transpose()?;
        if self.fault_profile == FaultProfile::Moves {
            self.begin_moves();
        }

        (0..self.routers.len()).for_each(|router_index| self.start_router(router_index));
        let deadline_ms = self.now_ms + self.fault_profile.load_duration_ms();
        let spawn_client =
            |id| self.client_machine.runtime.spawn(workload::run_client(self.new_client(id), deadline_ms));
        let mut client_tasks = if self.fault_profile == FaultProfile::Leases {
            self.start_lease_clients(deadline_ms)
        } else {
            (1..=CLIENT_COUNT).map(spawn_client).collect()
        };
        let shared_objects = (self.sharing_mode != DataSharingMode::Off).then(SharedObjects::default);

        if let Some(shared_objects) = &shared_objects {
            let spawn_sharing_client = |id| {
                self.client_machine
                    .runtime
                    .spawn(shared_objects.clone().run_client(self.new_client(CLIENT_COUNT + id), deadline_ms))
            };
            client_tasks.extend((1..=SHARING_CLIENT_COUNT).map(spawn_sharing_client));
        }

        self.plan_next_fault();
        while self.now_ms < deadline_ms {
            self.update_faults();
            self.inject_disk_events();
            self.step();
            if (shared_objects.is_some() || self.layout.erasure.is_some())
                && self.now_ms.is_multiple_of(RECOUNT_INTERVAL_MS)
            {
                self.check_reference_counts();
            }
        }

        self.event_counts.blobs_coded = self.coded_blob_count();
        self.check_repair_without_restart()?;
        self.end_faults_and_restart();
        for client_task in client_tasks {
            self.run_until_finished(client_task, "a client")?;
        }

        self.finish_replacement()?;
        self.finish_moves()?;
        self.await_coding_finished()?;
        self.await_repair_and_verify()?;

        let reader = self.client_machine.runtime.spawn(workload::read_everything(self.new_client(0)));
        self.run_until_finished(reader, "the last reader")?;
        self.check_reference_counts();
        if let Some(shared_objects) = shared_objects {
            let reader = self.client_machine.runtime.spawn(shared_objects.read_and_delete(self.new_client(0)));
            self.run_until_finished(reader, "the reading and deletion of the shared objects")?;
            self.check_reference_counts();
        }

        let violations = self.retry_on_any_node("the recount", |handles, deadline| {
            check_usage_against_recount(handles, deadline).boxed()
        })?;
        violations.into_iter().for_each(|message| self.recorder.record_violation(message));
        feed_baseline.map_or(Ok(()), |feed_baseline| self.check_feed(feed_baseline))?;
        self.await_identical_indexes()?;
        self.read_everything_with_az_down()
    }

    pub fn new_client(&self, id: usize) -> Client {
        self.new_client_of(id, &Vec::from_iter(self.routers.iter().map(|router| router.id)))
    }

    /// Creates a client that connects to these routers or nodes.
    pub fn new_client_of(&self, id: usize, servers: &[HostId]) -> Client {
        let env = bulkhead_service::Env { rng: Rng::from_seed(self.rng.u64()), ..self.client_machine.env.clone() };
        let think_time = Duration::from_millis(self.fault_profile.think_time_max_ms());
        Client::new(id, env, self.network.clone(), (Arc::clone(&self.recorder), self.bucket_kind), think_time, servers)
    }

    /// Adds a machine with a new id.
    pub fn add_host(&mut self, az: AzNumber) -> HostId {
        let id = self.hosts.len() + 1;
        let dir = self.dir.path().join(id.to_string());
        self.hosts.push(Host::new(id, az, self.host_seed, dir, self.fault_profile.checkpoint_log_bytes(), self.layout));
        id
    }

    /// The number of nodes in all cells while no node is being replaced.
    pub fn node_count(&self) -> usize {
        self.fault_profile.total_azs() * self.layout.nodes_per_az
    }

    /// Picks one of the options at random. A single option consumes no random number, so that support for larger cells
    /// does not change the runs of existing seeds.
    pub fn pick<T: Clone>(&self, options: &[T]) -> T {
        let index = if options.len() > 1 { self.rng.below(options.len() as u64) } else { 0 };
        options[usize::try_from(index).expect("the index fits in usize")].clone()
    }

    /// The nodes that are not retired.
    pub fn node_ids(&self) -> Vec<HostId> {
        self.hosts.iter().filter(|host| !host.is_retired).map(|host| host.id).collect()
    }

    pub fn nodes_in_cell(&self, cell: &str) -> Vec<HostId> {
        self.node_ids().into_iter().filter(|id| CELL_NAMES[self.hosts[id - 1].cell_index()] == cell).collect()
    }

    /// The nodes in an AZ, including both nodes of a replacement.
    pub fn nodes_in_az(&self, az: AzNumber) -> Vec<HostId> {
        self.node_ids().into_iter().filter(|id| self.hosts[id - 1].az == az).collect()
    }

    pub fn start_host(&mut self, id: HostId) {
        let host = &mut self.hosts[id - 1];
        if host.machine.is_some() || host.is_retired {
            return;
        }
        self.network.record_event(format_args!("node {id} starts"));
        self.event_counts.node_starts += 1;
        self.network.power_on(id);
        host.start(self.now_ms, &self.network);
    }

    pub fn start_router(&mut self, router_index: usize) {
        let router = &mut self.routers[router_index];
        if router.machine.is_some() {
            return;
        }

        self.network.record_event(format_args!("router {} starts", router.id));
        self.event_counts.router_starts += 1;
        self.network.power_on(router.id);
        router.start(self.now_ms, &self.network);
        self.send_routing_table(router_index);
    }

    /// A host's running machine, if it is up.
    fn machine(&self, id: HostId) -> Option<&RunningMachine> {
        match id {
            CLIENT_HOST => Some(&self.client_machine),
            id if is_node(id) => self.hosts[id - 1].machine.as_ref(),
            id => self.routers[id - ROUTER_ID_BASE - 1].machine.as_ref(),
        }
    }

    /// Simulates one millisecond.
    pub fn step(&mut self) {
        self.now_ms += 1;
        self.network.0.lock().now_ms = self.now_ms;
        while let Some(message) = self.network.pop_due() {
            match (message.action, self.machine(message.to)) {
                (MessageAction::StartWork { start, .. }, Some(machine)) => start(machine),
                (MessageAction::StartWork { on_host_down, .. }, None) => {
                    let label = format!("refused: {}", message.label);
                    self.network.send(Message::new(
                        message.to,
                        message.from,
                        label,
                        MessageAction::Callback(on_host_down),
                    ));
                }
                (MessageAction::Callback(callback), _) => callback(),
            }
        }

        for host in &mut self.hosts {
            if let Some(machine) = &host.machine {
                host.time.step(machine, self.now_ms, host.clock_skew_ms);
            }
        }

        self.routers
            .iter()
            .filter_map(|router| router.machine.as_ref())
            .for_each(|machine| machine.run_until(self.now_ms, 0));
        self.client_machine.run_until(self.now_ms, 0);
        self.restart_stopped_hosts();
        self.advance_replacement();
        self.advance_moves();
    }

    /// Simulates until `task` finishes.
    pub fn run_until_finished<T>(&mut self, task: JoinHandle<T>, description: &str) -> Result<T, String> {
        let deadline_ms = self.now_ms + TIMEOUT_MS;
        while !task.is_finished() {
            if self.now_ms >= deadline_ms {
                return Err(format!("{description} does not end within {TIMEOUT_MS} ms"));
            }
            self.step();
        }
        self.client_machine.runtime.block_on(task).map_err(|error| format!("{description}: {error}"))
    }

    /// Simulates until `is_done` returns true.
    pub fn run_until(
        &mut self,
        failure_message: &str,
        mut is_done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), String> {
        let deadline_ms = self.now_ms + TIMEOUT_MS;
        while !is_done(self) {
            if self.now_ms >= deadline_ms {
                return Err(format!("{failure_message} within {TIMEOUT_MS} ms"));
            }
            for _ in 0..50 {
                self.step();
            }
        }

        Ok(())
    }

    fn event_counts(&self) -> EventCounts {
        let mut event_counts = self.event_counts;
        event_counts.checkpoints_sent = self.network.0.lock().checkpoints_sent;
        for host in &self.hosts {
            let counts = host.raft_log_counters();
            event_counts.raft_log_purges += counts.purges;
            event_counts.log_records_lost += counts.lost_records;
            event_counts.copies_repaired += host.repaired_copies();
            let term = host.node_handles().map_or(0, |handles| handles.replica.status().term);
            event_counts.highest_raft_term = event_counts.highest_raft_term.max(term);
        }

        event_counts
    }
}
