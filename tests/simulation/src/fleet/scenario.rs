//! One run: sets up a fleet, performs the steps, lets the fleet settle, and checks it.

use super::{
    audit,
    features::{self, Actor, Feature, Rule, endpoints},
    history::{DAY, Event, History, MINUTE, Outcome},
    plan::{ACCOUNTS, Step},
    programs::{self, Program, REGIONS, ROUTERS, WORKERS},
    provisioner::Provisioner,
    shape::{DISASTER, Shape},
    tenant::Tenant,
    traffic::Traffic,
    world::{Remote, World, elapsed},
};
use crate::net::Wires;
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

/// Rounds in which the operator follows the runbooks, and the round from which unfinished work counts as stuck.
const ROUNDS: u32 = 14;
const STUCK_FROM_ROUND: u32 = 4;

/// Everything that a feature can use.
pub struct Fleet {
    pub seed: u64,
    pub shape: Shape,
    pub env: Env,
    pub world: Remote,
    pub wires: Wires,
    pub traffic: Traffic,
    pub provisioner: Arc<Provisioner>,
    pub tenants: OnceCell<Vec<Tenant>>,
    pub features: Vec<Box<dyn Feature>>,
    pub client: OnceCell<Client>,
    pub parser: RefCell<clap::Command>,
    history: RefCell<History>,
    /// The operator's actions that are running.
    running: RefCell<Vec<&'static str>>,
    pub counts: RefCell<BTreeMap<String, u64>>,
    pub is_broken: Cell<bool>,
}

impl Fleet {
    pub fn new(seed: u64, steps: &[Step], world: &mut World) -> Self {
        let shape = Shape::of(seed, steps);
        let has_endpoints = steps.iter().any(|step| endpoints::are_enabled_by(step.action));
        let provisioner = Arc::new(Provisioner::new(shape, has_endpoints, world.remote.clone()));
        programs::write_files(shape);
        for id in shape.control_planes() {
            BootstrapMode::NewFleet.state(&programs::data(id)).expect("a new directory");
            world.add(id, Program::control_plane(id, shape, Arc::clone(&provisioner)));
        }
        ROUTERS.into_iter().for_each(|id| world.add(id, Program::router(id, shape)));
        for (region, workers) in REGIONS.into_iter().zip(WORKERS) {
            workers.into_iter().for_each(|id| world.add(id, Program::worker(id, region, shape)));
        }
        let losses = Arc::clone(&provisioner.losses);
        let rewriting = features::actions().iter().filter(|action| action.rewrites).map(|action| action.name).collect();
        Self {
            seed,
            shape,
            env: world.clients.up.env.clone(),
            world: world.remote.clone(),
            wires: world.wires.clone(),
            traffic: Traffic::of(&world.wires),
            provisioner,
            tenants: OnceCell::new(),
            features: match shape {
                _ if shape.is_disaster => features::of_disaster(),
                _ if shape.is_single_cell() => features::of_single_cell(),
                _ => features::all(),
            },
            client: OnceCell::new(),
            parser: bulkhead_cli::Arguments::command().into(),
            history: History { rewriting, losses, ..History::default() }.into(),
            running: RefCell::default(),
            counts: RefCell::default(),
            is_broken: Cell::new(false),
        }
    }

    pub async fn live(&self, steps: &[Step]) {
        for feature in &self.features {
            feature.set_up(self).await;
        }
        self.log("# the fleet is set up");
        // A disaster has its own oracle. The other steps of its run only choose the machines.
        if let Some(disaster) = steps.iter().find(|step| step.action.name == DISASTER) {
            return self.perform(*disaster).await;
        }
        steps.iter().map(|step| self.perform(*step)).collect::<FuturesUnordered<_>>().count().await;
        self.log("# the faults have ended");
        self.settle_and_check().await;
        if !self.is_broken.get() {
            // Kept copies, deleted accounts, keys and lifecycle rules all become due.
            self.jump(8 * DAY).await;
            self.sleep(3_500).await;
            self.settle_and_check().await;
        }
        for feature in self.features.iter().filter(|_| !self.is_broken.get()) {
            feature.tear_down(self).await;
        }
    }

    async fn perform(&self, mut step: Step) {
        self.sleep(step.at).await;
        if self.is_broken.get() {
            return;
        }
        let is_purged = self.history().of(step.account, &["purge"]).any(Event::is_done);
        if is_purged && !step.is_aimed() && !step.one_in("stays with a purged account", 4) {
            step.account = 1 - step.account;
        }
        let name = step.action.name;
        if step.action.actor == Actor::Operator {
            for other in self.running.borrow().iter() {
                self.count(format!("{}+{}", name.min(other), name.max(other)));
            }
            self.running.borrow_mut().push(name);
        }
        let feature = self.features.iter().find(|feature| feature.actions().iter().any(|action| action.name == name));
        feature.expect("every action belongs to a feature").act(self, step).await;
        let mut running = self.running.borrow_mut();
        if let Some(at) = running.iter().position(|other| *other == name) {
            running.remove(at);
        }
    }

    async fn settle_and_check(&self) {
        if self.settle().await {
            audit::run(self).await;
            for feature in &self.features {
                feature.check(self).await;
            }
        }
    }

    /// Has the operator follow the runbooks until nothing is left to do. Returns whether no rule is broken.
    pub async fn settle(&self) -> bool {
        let mut unfinished = Vec::new();
        for round in (0..ROUNDS).take_while(|_| !self.is_broken.get()) {
            unfinished.clear();
            for feature in &self.features {
                unfinished.extend(feature.settle(self, round >= STUCK_FROM_ROUND).await.err());
            }
            if unfinished.is_empty() {
                return !self.is_broken.get();
            }
            self.log(format!("# waiting: {}", unfinished.join("; ")));
            if round % 3 == 2 {
                // Some retries come only after an hour.
                self.jump(61 * MINUTE).await;
            }
            self.sleep(if round == 0 { 1_500 } else { 3_200 }).await;
        }
        self.require(self.is_broken.get(), Rule::Settles, || unfinished.join("; "));
        false
    }

    /// An account that still exists, in one of `count` runs. For checks that take too long for every run.
    pub fn survivor(&self, rest: u64, count: u64) -> Option<usize> {
        (0..ACCOUNTS).find(|account| self.seed % count == rest && !self.history().missing.contains(account))
    }

    /// The wall-clock time in milliseconds.
    pub fn now(&self) -> u64 {
        self.env.clock.wall().0
    }

    /// Lets the machines run for this long. A jump of the time does not count.
    pub async fn sleep(&self, ms: u64) {
        let until = elapsed() + ms;
        while elapsed() < until {
            tokio::time::sleep(Duration::from_millis(until - elapsed())).await;
        }
    }

    /// Repeats an attempt for up to 20 simulated seconds.
    pub async fn eventually<T>(&self, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
        self.within(20_000, attempt).await
    }

    /// Repeats an attempt for up to `ms` simulated milliseconds.
    pub async fn within<T>(&self, ms: u64, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
        let until = elapsed() + ms;
        let mut pause = 100;
        loop {
            match attempt().await {
                Err(_) if elapsed() < until => self.sleep(pause).await,
                result => return result,
            }
            pause = (2 * pause).min(1_000);
        }
    }

    pub async fn jump(&self, ms: u64) {
        let (count, unit) = if ms < DAY { (ms / MINUTE, "minutes") } else { (ms / DAY, "days") };
        self.log(format!("# {count} {unit} pass"));
        self.world.with(move |world| world.jump(ms)).await;
    }

    pub fn history(&self) -> Ref<'_, History> {
        self.history.borrow()
    }

    pub fn history_mut(&self) -> RefMut<'_, History> {
        self.history.borrow_mut()
    }

    /// Records the start of an event, and returns its position.
    pub fn begin(&self, kind: &'static str, account: Option<usize>, subject: String) -> usize {
        let began = self.now();
        let events = &mut self.history_mut().events;
        let outcome = Outcome::Unknown;
        events.push(Event {
            kind,
            account,
            subject,
            began,
            ended: began,
            outcome,
            cell: None,
            request_id: None,
            output: String::new(),
        });
        events.len() - 1
    }

    pub fn end(&self, event: usize, outcome: Outcome) {
        let event = &mut self.history_mut().events[event];
        event.ended = self.now();
        event.outcome = outcome;
        if outcome == Outcome::Done {
            self.count(event.kind.into());
        }
    }

    /// Records a fault that takes no time.
    pub fn happen(&self, kind: &'static str, account: Option<usize>, subject: String) {
        self.log(format!("# {kind}: {subject}"));
        self.end(self.begin(kind, account, subject), Outcome::Done);
    }

    pub fn count(&self, what: String) {
        *self.counts.borrow_mut().entry(what).or_default() += 1;
    }

    pub fn log(&self, line: impl Display) {
        println!("{:8.3}  {line}", elapsed() as f64 / 1e3);
    }

    /// Reports a broken rule unless the condition holds.
    pub fn require(&self, holds: bool, rule: Rule, what: impl FnOnce() -> String) {
        if !holds {
            self.is_broken.set(true);
            println!("BROKEN {rule}: {}", what());
        }
    }
}
