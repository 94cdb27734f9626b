//! One run of the fleet simulation: sets up a fleet, performs the steps, waits until the fleet has finished its
//! operations after the faults have ended, and checks it.

use super::{
    features::{self, Actor, Feature, Invariant, endpoints, timelines},
    history::{DAY_MS, Event, History, MINUTE_MS, Outcome},
    layout::{DISASTER_STEP, FleetLayout, SHORT_SPACE_STEP},
    object_audit,
    programs::{self, Program, REGIONS, ROUTER_HOSTS, WORKER_HOSTS},
    provisioner::SimulatedProvisioner,
    steps::{ACCOUNT_COUNT, Step},
    tenant::Tenant,
    transfer_observer::TransferObserver,
    world::{SimulatedWorld, WorldHandle, elapsed_ms},
};
use crate::net::Network;
use bulkhead_hosting::bootstrap::BootstrapMode;
use bulkhead_service::{Env, client::Client};
use clap::CommandFactory as _;
use futures::{StreamExt as _, stream::FuturesUnordered};
use std::{
    cell::{Cell, OnceCell, Ref, RefCell, RefMut},
    collections::BTreeMap,
    fmt::Display,
    sync::Arc,
    time::Duration,
};

/// The maximum number of rounds in which the operator follows the runbooks. From round `STUCK_FROM_ROUND` on,
/// unfinished work counts as stuck.
const RUNBOOK_ROUNDS_MAX: u32 = 14;
const STUCK_FROM_ROUND: u32 = 4;

/// The state of a run, which is passed to every feature.
pub struct Fleet {
    pub seed: u64,
    pub layout: FleetLayout,
    pub env: Env,
    pub world: WorldHandle,
    pub network: Network,
    pub transfer_observer: TransferObserver,
    pub provisioner: Arc<SimulatedProvisioner>,
    pub tenants: OnceCell<Vec<Tenant>>,
    pub features: Vec<Box<dyn Feature>>,
    pub http_client: RefCell<Option<Client>>,
    pub cli_parser: RefCell<clap::Command>,
    history: RefCell<History>,
    /// The operator's actions that are running.
    running_operator_actions: RefCell<Vec<&'static str>>,
    pub coverage_counters: RefCell<BTreeMap<String, u64>>,
    pub has_violation: Cell<bool>,
}

/// The simulated time for which a check is retried: 20 seconds, or as many as `SIM_PATIENCE` says.
pub fn patience_ms() -> u64 {
    let seconds: u64 = std::env::var("SIM_PATIENCE").map_or(20, |text| text.parse().expect("a number of seconds"));
    seconds * 1_000
}

/// Starts the machines of a fleet that has no cells yet.
pub fn start_new_fleet(world: &mut SimulatedWorld, layout: FleetLayout, provisioner: &Arc<SimulatedProvisioner>) {
    for id in layout.control_plane_hosts() {
        BootstrapMode::NewFleet.save(&programs::data_dir(id)).expect("a new directory");
        world.add_and_start_host(id, Program::control_plane(id, layout, Arc::clone(provisioner)));
    }

    if layout.has_timelines {
        return world.add_and_start_host(ROUTER_HOSTS[0], Program::router(ROUTER_HOSTS[0], layout));
    }

    ROUTER_HOSTS.into_iter().for_each(|id| world.add_and_start_host(id, Program::router(id, layout)));
    for (region, workers) in REGIONS.into_iter().zip(WORKER_HOSTS) {
        workers.into_iter().for_each(|id| world.add_and_start_host(id, Program::worker(id, region, layout)));
    }
}

impl Fleet {
    pub fn new(seed: u64, steps: &[Step], world: &mut SimulatedWorld) -> Self {
        let layout = FleetLayout::for_run(seed, steps);
        let has_endpoints = steps.iter().any(|step| endpoints::are_enabled_by(step.action));
        let provisioner = Arc::new(SimulatedProvisioner::new(layout, has_endpoints, world.handle.clone()));
        programs::write_shared_files(layout);
        start_new_fleet(world, layout, &provisioner);

        let cell_losses = Arc::clone(&provisioner.cell_losses);
        let version_changing_event_kinds = features::actions()
            .iter()
            .filter(|action| action.changes_current_version)
            .map(|action| action.name)
            .collect();
        Self {
            seed,
            layout,
            env: world.client_process.machine.env.clone(),
            world: world.handle.clone(),
            network: world.network.clone(),
            transfer_observer: TransferObserver::attach(&world.network),
            provisioner,
            tenants: OnceCell::new(),
            features: match layout {
                _ if layout.has_timelines => features::for_timelines(),
                _ if layout.is_disaster => features::for_disaster_scenario(),
                _ if layout.is_space_short => features::for_short_space_scenario(),
                _ if layout.has_standalone_cell => features::for_standalone_scenario(),
                _ if layout.is_single_large_cell() => features::for_single_large_cell(),
                _ => features::all(),
            },
            http_client: RefCell::default(),
            cli_parser: bulkhead_cli::Arguments::command().into(),
            history: History { version_changing_event_kinds, cell_losses, ..History::default() }.into(),
            running_operator_actions: RefCell::default(),
            coverage_counters: RefCell::default(),
            has_violation: Cell::new(false),
        }
    }

    pub async fn run(&self, steps: &[Step]) {
        for feature in &self.features {
            feature.set_up(self).await;
        }

        self.log("# the fleet is set up");
        if self.layout.has_timelines {
            return timelines::run(self, steps).await;
        }

        // These scenarios have their own checks. The other steps only select the machine layout and are not performed.
        if let Some(scenario) = steps.iter().find(|step| [DISASTER_STEP, SHORT_SPACE_STEP].contains(&step.action.name))
        {
            return self.perform_step(*scenario).await;
        }

        steps.iter().map(|step| self.perform_step(*step)).collect::<FuturesUnordered<_>>().count().await;
        self.log("# the faults have ended");
        self.finish_operations_and_check().await;
        if !self.has_violation.get() {
            // Advance the time until kept copies expire, and pending account deletions, key deletions and lifecycle
            // rules take effect.
            self.jump_clocks(8 * DAY_MS).await;
            self.sleep_ms(3_500).await;
            self.finish_operations_and_check().await;
        }

        for feature in self.features.iter().filter(|_| !self.has_violation.get()) {
            feature.run_destructive_checks(self).await;
        }
    }

    async fn perform_step(&self, mut step: Step) {
        self.sleep_ms(step.start_ms).await;
        if self.has_violation.get() {
            return;
        }

        let is_purged = self.history().events_of_kinds(step.account, &["purge"]).any(Event::is_success);
        if is_purged && !step.is_scripted() && !step.with_chance_one_in("stays with a purged account", 4) {
            step.account = 1 - step.account;
        }

        let name = step.action.name;
        if step.action.actor == Actor::Operator {
            for other in self.running_operator_actions.borrow().iter() {
                self.increment_counter(format!("{}+{}", name.min(other), name.max(other)));
            }
            self.running_operator_actions.borrow_mut().push(name);
        }

        let feature = self.features.iter().find(|feature| feature.actions().iter().any(|action| action.name == name));
        feature.expect("every action belongs to a feature").perform_action(self, step).await;
        let mut running_operator_actions = self.running_operator_actions.borrow_mut();
        if let Some(position) = running_operator_actions.iter().position(|other| *other == name) {
            running_operator_actions.remove(position);
        }
    }

    async fn finish_operations_and_check(&self) {
        if self.finish_operations().await {
            object_audit::verify_all_objects(self).await;
            for feature in &self.features {
                feature.check_invariants(self).await;
            }
        }
    }

    /// Has the operator follow the runbooks until nothing is left to do. Returns whether all invariants still hold.
    pub async fn finish_operations(&self) -> bool {
        let mut unfinished = Vec::new();
        for round in (0..RUNBOOK_ROUNDS_MAX).take_while(|_| !self.has_violation.get()) {
            unfinished.clear();
            for feature in &self.features {
                unfinished.extend(feature.follow_runbook(self, round >= STUCK_FROM_ROUND).await.err());
            }
            if unfinished.is_empty() {
                return !self.has_violation.get();
            }

            self.log(format!("# waiting: {}", unfinished.join("; ")));
            if round % 3 == 2 {
                // Skip ahead, because some operations are retried only after an hour.
                self.jump_clocks(61 * MINUTE_MS).await;
            }
            self.sleep_ms(if round == 0 { 1_500 } else { 3_200 }).await;
        }

        self.require(self.has_violation.get(), Invariant::OperationsFinish, || unfinished.join("; "));
        false
    }

    /// Returns an account that still exists if the seed modulo `modulus` is `remainder`, and `None` otherwise. This
    /// selects the runs that perform a check that is too slow for every run.
    pub fn account_for_slow_check(&self, remainder: u64, modulus: u64) -> Option<usize> {
        (0..ACCOUNT_COUNT)
            .find(|account| self.seed % modulus == remainder && !self.history().missing_accounts.contains(account))
    }

    /// The wall-clock time in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.env.clock.wall_time().0
    }

    /// Lets the machines run for this long. Time that [`Self::jump_clocks`] skips does not count.
    pub async fn sleep_ms(&self, duration_ms: u64) {
        let deadline_ms = elapsed_ms() + duration_ms;
        while elapsed_ms() < deadline_ms {
            tokio::time::sleep(Duration::from_millis(deadline_ms - elapsed_ms())).await;
        }
    }

    /// Retries `attempt` for up to [`patience_ms`].
    pub async fn eventually<T>(&self, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
        self.retry_for(patience_ms(), attempt).await
    }

    /// Retries `attempt` for up to `timeout_ms` simulated milliseconds.
    pub async fn retry_for<T>(
        &self,
        timeout_ms: u64,
        attempt: impl AsyncFn() -> Result<T, String>,
    ) -> Result<T, String> {
        let deadline_ms = elapsed_ms() + timeout_ms;
        let mut pause_ms = 100;
        loop {
            match attempt().await {
                Err(_) if elapsed_ms() < deadline_ms => self.sleep_ms(pause_ms).await,
                result => return result,
            }
            pause_ms = (2 * pause_ms).min(1_000);
        }
    }

    pub async fn jump_clocks(&self, duration_ms: u64) {
        let (count, unit) =
            if duration_ms < DAY_MS { (duration_ms / MINUTE_MS, "minutes") } else { (duration_ms / DAY_MS, "days") };
        self.log(format!("# {count} {unit} pass"));
        self.world.submit_and_wait(move |world| world.jump_clocks(duration_ms)).await;
    }

    pub fn history(&self) -> Ref<'_, History> {
        self.history.borrow()
    }

    pub fn history_mut(&self) -> RefMut<'_, History> {
        self.history.borrow_mut()
    }

    /// Records the start of an event, and returns its index in the history.
    pub fn begin_event(&self, kind: &'static str, account: Option<usize>, subject: String) -> usize {
        let started_at = self.now_ms();
        let events = &mut self.history_mut().events;
        let outcome = Outcome::Unknown;
        events.push(Event {
            kind,
            account,
            subject,
            started_at,
            ended_at: started_at,
            outcome,
            cell: None,
            request_id: None,
            output: String::new(),
        });

        events.len() - 1
    }

    pub fn end_event(&self, event_index: usize, outcome: Outcome) {
        let event = &mut self.history_mut().events[event_index];
        event.ended_at = self.now_ms();
        event.outcome = outcome;
        if outcome == Outcome::Succeeded {
            self.increment_counter(event.kind.into());
        }
    }

    /// Records an injected fault in the history, as an event that starts and ends now.
    pub fn record_fault(&self, kind: &'static str, account: Option<usize>, subject: String) {
        self.log(format!("# {kind}: {subject}"));
        self.end_event(self.begin_event(kind, account, subject), Outcome::Succeeded);
    }

    pub fn increment_counter(&self, counter: String) {
        *self.coverage_counters.borrow_mut().entry(counter).or_default() += 1;
    }

    pub fn log(&self, line: impl Display) {
        println!("{:8.3}  {line}", elapsed_ms() as f64 / 1e3);
    }

    /// Reports a violation of the invariant unless the condition holds. A violation is only logged if it contains one
    /// of the texts in `SIM_IGNORE`, which are separated by `|`.
    pub fn require(&self, condition: bool, invariant: Invariant, describe: impl FnOnce() -> String) {
        if condition {
            return;
        }

        let violation = format!("{invariant}: {}", describe());
        let ignored_texts = std::env::var("SIM_IGNORE").unwrap_or_default();
        if ignored_texts.split('|').any(|text| !text.is_empty() && violation.contains(text)) {
            return self.log(format!("# ignored: {violation}"));
        }

        self.has_violation.set(true);
        println!("BROKEN {violation}");
    }
}
