//! Runs a workload: fills the accounts, opens their connections, starts the clock thread and collects the results.

use super::{
    client::Client,
    fill,
    keys::Keys,
    recorder::{End, Recorder},
    results::{ClientFigures, PhaseResult, Report, SecondResult},
    scheduler::{Lateness, Queue, Scheduler},
    workload::{Group, Workload},
};
use crate::{client::Target, clock, limits::REQUEST_TIMEOUT, machine};
use anyhow::Context as _;
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    ops::RangeBounds,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{task::JoinSet, time::timeout};

/// A part of a run with a constant rate.
#[derive(Debug, Clone, PartialEq)]
pub struct Phase {
    pub name: String,
    pub lasts: Duration,
    /// Factor for the workload's rate. Zero sends nothing.
    pub scale: f64,
    /// If set, only this group sends requests.
    pub only: Option<String>,
}

impl Phase {
    /// A phase in which all groups send requests.
    pub fn new(name: impl Into<String>, lasts: Duration, scale: f64) -> Self {
        Self { name: name.into(), lasts, scale, only: None }
    }

    /// Limits the phase to one group.
    pub fn only(self, group: &str) -> Self {
        Self { only: Some(group.into()), ..self }
    }

    /// Factor for the rate of a group.
    pub fn scale_of(&self, group: &str) -> f64 {
        match &self.only {
            Some(only) if only != group => 0.0,
            Some(_) | None => self.scale,
        }
    }
}

/// An account that sends requests: endpoint, credentials and bucket.
#[derive(Debug, Clone)]
pub struct Account {
    pub target: Arc<Target>,
    /// Must exist, and must not be used by anything else.
    pub bucket: String,
}

/// An account with its group and the state of its keys.
pub(super) struct Tenant {
    pub group: Arc<Group>,
    number: usize,
    pub target: Arc<Target>,
    pub bucket: String,
    pub keys: Keys,
}

/// A workload and its accounts. The state of the keys is kept from one run to the next.
pub struct Engine {
    workload: Workload,
    seed: u64,
    tenants: Vec<Arc<Tenant>>,
    tick: Duration,
    /// Connections for each source address, if [`Engine::from_sources`] was called.
    per_source: Option<u32>,
}

/// Stops the clock thread when the run is cancelled.
struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Engine {
    /// Writes all keys of the accounts. `accounts` must be in the order of the groups, with as many for each as it declares.
    ///
    /// # Errors
    /// When the number of accounts is wrong, or a key cannot be written.
    pub async fn prepare(workload: Workload, accounts: Vec<Account>, seed: u64) -> anyhow::Result<Self> {
        let groups: Vec<Arc<Group>> = workload.groups.iter().cloned().map(Arc::new).collect();
        let places =
            groups.iter().enumerate().flat_map(|(number, group)| (0..group.accounts).map(move |_| (number, group)));
        let wanted: usize = groups.iter().map(|group| group.accounts as usize).sum();
        anyhow::ensure!(
            accounts.len() == wanted,
            "the workload has {wanted} accounts, and {} are given",
            accounts.len()
        );
        let tenants: Vec<Arc<Tenant>> = places
            .zip(accounts)
            .map(|((number, group), Account { target, bucket })| {
                Arc::new(Tenant { group: group.clone(), number, target, bucket, keys: Keys::new(group.keys) })
            })
            .collect();
        for tenant in &tenants {
            fill::fill(tenant).await?;
        }
        Ok(Self { workload, seed, tenants, tick: Duration::from_secs(1), per_source: None })
    }

    /// Spreads the connections over source addresses, from 127.0.0.2 upward, `per_source` on each: a router limits the share of one source.
    pub fn from_sources(self, per_source: u32) -> Self {
        Self { per_source: Some(per_source), ..self }
    }

    /// The target of connection `number`, with its source address.
    fn target(&self, tenant: &Tenant, number: u32) -> Arc<Target> {
        match self.per_source {
            Some(per_source) => Arc::new(tenant.target.from_source(source(number / per_source.max(1)))),
            None => tenant.target.clone(),
        }
    }

    /// Counts results in intervals of `tick` instead of one second.
    pub fn ticking(self, tick: Duration) -> Self {
        Self { tick, ..self }
    }

    /// Requests per second at scale 1, over all groups.
    pub fn rate(&self) -> f64 {
        self.workload.groups.iter().map(|group| group.rate * f64::from(group.accounts)).sum()
    }

    /// Keys that exist before the run begins, over all accounts.
    pub fn keys(&self) -> u64 {
        self.tenants.iter().map(|tenant| u64::from(tenant.keys.count())).sum()
    }

    /// The accounts with the state of their keys.
    pub(super) fn tenants(&self) -> &[Arc<Tenant>] {
        &self.tenants
    }

    /// Runs the phases one after the other. `each_second` is called in each tick with the counts so far.
    ///
    /// # Errors
    /// When a client panics.
    pub async fn run(&self, phases: &[Phase], each_second: impl FnMut(&Progress<'_>)) -> anyhow::Result<Report> {
        self.crowded(0, phases, each_second).await
    }

    /// As [`Self::run`], with at least `connections` for each account, so that the requests of an overload reach the service instead of waiting
    /// here.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn crowded(
        &self,
        connections: u16,
        phases: &[Phase],
        mut each_second: impl FnMut(&Progress<'_>),
    ) -> anyhow::Result<Report> {
        let recorders: Vec<Arc<Recorder>> = self.workload.groups.iter().map(|_| Arc::default()).collect();
        let queues: Vec<Arc<Queue>> = self.tenants.iter().map(|_| Arc::new(Queue::new())).collect();
        let mut clients = JoinSet::new();
        let mut numbers = 0_u32..;
        for (tenant, queue) in self.tenants.iter().zip(&queues) {
            let connections = tenant.group.connections.max(connections);
            for number in numbers.by_ref().take(connections.into()) {
                let target = self.target(tenant, number);
                let client = Client::new(tenant.clone(), target, recorders[tenant.number].clone());
                client.spawn(queue.clone(), &mut clients);
            }
        }
        let stop = StopOnDrop(Arc::default());
        let begin = clock::now();
        let cpu = own_cpu();
        let mut handing = self.hand_out(phases, &queues, begin, &stop);
        let mut ticks = tokio::time::interval(self.tick);
        let found = loop {
            tokio::select! {
                found = &mut handing => break found?,
                _ = ticks.tick() => {
                    let elapsed = begin.elapsed();
                    let tick = self.tick;
                    each_second(&Progress { phases, recorders: &recorders, elapsed, tick, stop: &stop.0 });
                }
            }
        };
        let elapsed = begin.elapsed();
        let cpu_share = (own_cpu() - cpu) as f64 / (elapsed.as_secs_f64() * 1_000.0 * machine::cores() as f64);
        // Requests that still wait for a connection after `REQUEST_TIMEOUT` are dropped as unsent. Those in flight end by their own timeouts.
        let ended = timeout(REQUEST_TIMEOUT, all_end(&mut clients)).await;
        if let Ok(ended) = ended {
            ended?;
        } else {
            for (tenant, queue) in self.tenants.iter().zip(&queues) {
                for due in queue.drain() {
                    recorders[tenant.number].record(due.when, due.kind, End::Unsent, Duration::ZERO);
                }
            }
            timeout(REQUEST_TIMEOUT * 2, all_end(&mut clients)).await.context("requests do not end")??;
        }
        for (when, group, kind) in &found.overflowed {
            recorders[*group].record(*when, *kind, End::Unsent, Duration::ZERO);
        }
        let phases = if stop.0.load(Ordering::Relaxed) { &cut_short(phases, elapsed) } else { phases };
        Ok(self.report(phases, &recorders, &found, cpu_share))
    }

    fn hand_out(
        &self,
        phases: &[Phase],
        queues: &[Arc<Queue>],
        begin: Instant,
        stop: &StopOnDrop,
    ) -> tokio::task::JoinHandle<Lateness> {
        let groups = self.workload.groups.clone();
        let phases = phases.to_vec();
        let stop = stop.0.clone();
        let accounts: Vec<_> =
            self.tenants.iter().zip(queues).map(|(tenant, queue)| (tenant.number, queue.clone())).collect();
        let seed = self.seed;
        let tick = self.tick;
        tokio::task::spawn_blocking(move || {
            Scheduler::new(&groups, &phases, accounts.into_iter(), seed, tick).run(begin, &stop)
        })
    }

    fn report(&self, phases: &[Phase], recorders: &[Arc<Recorder>], found: &Lateness, cpu_share: f64) -> Report {
        let named = self.workload.groups.iter().map(|group| group.name.clone());
        let results: Vec<PhaseResult> = phases
            .iter()
            .enumerate()
            .map(|(number, phase)| PhaseResult {
                name: phase.name.clone(),
                seconds: phase.lasts.as_secs_f64(),
                scale: phase.scale,
                groups: named
                    .clone()
                    .zip(recorders)
                    .enumerate()
                    .map(|(group, (name, recorder))| {
                        (name, recorder.phase(number, phase.lasts, found.offered[number][group]))
                    })
                    .collect(),
            })
            .collect();
        let without_key: u64 =
            results.iter().flat_map(|phase| phase.groups.values()).map(|group| group.total.without_key).sum();
        let offered: u64 = found.offered.iter().flatten().sum();
        Report {
            workload: self.workload.name.clone(),
            seed: self.seed,
            phases: results,
            tick_seconds: self.tick.as_secs_f64(),
            seconds: seconds(recorders, &(..)),
            client: ClientFigures {
                cpu_share,
                late_p99_ms: found.late.quantile_ms(0.99),
                late_max_ms: found.late.max_ms(),
                waited: found.waited as f64 / offered.max(1) as f64,
                without_key: without_key as f64 / offered.max(1) as f64,
            },
            wrong: recorders.iter().flat_map(|recorder| recorder.wrong()).collect(),
            doubtful_keys: self.tenants.iter().map(|tenant| tenant.keys.doubtful()).sum(),
        }
    }
}

/// The phases of a run that was stopped after `elapsed`, with their actual durations.
fn cut_short(phases: &[Phase], mut elapsed: Duration) -> Vec<Phase> {
    let started = phases.iter().map_while(|phase| {
        let lasts = Some(elapsed).filter(|left| !left.is_zero())?.min(phase.lasts);
        elapsed -= lasts;
        Some(Phase { lasts, ..phase.clone() })
    });
    started.collect()
}

/// Source address `number`, in 127.0.0.0/8.
fn source(number: u32) -> IpAddr {
    const FIRST: u32 = 0x7F00_0002;
    const LAST: u32 = 0x7FFF_FFFE;
    Ipv4Addr::from_bits(FIRST + number % (LAST - FIRST)).into()
}

fn own_cpu() -> u64 {
    machine::process(std::process::id()).map_or(0, |process| process.cpu_millis)
}

async fn all_end(clients: &mut JoinSet<()>) -> anyhow::Result<()> {
    while let Some(ended) = clients.join_next().await {
        ended?;
    }
    Ok(())
}

fn seconds(recorders: &[Arc<Recorder>], which: &impl RangeBounds<u32>) -> Vec<SecondResult> {
    let mut rows = BTreeMap::new();
    let mut merged = BTreeMap::new();
    recorders.iter().for_each(|recorder| recorder.seconds(which, &mut rows, &mut merged));
    for (second, latency) in merged {
        if let Some(row) = rows.get_mut(&second) {
            row.p50_ms = latency.quantile_ms(0.5);
            row.p99_ms = latency.quantile_ms(0.99);
        }
    }
    rows.into_values().collect()
}

/// The progress of a run.
pub struct Progress<'a> {
    phases: &'a [Phase],
    recorders: &'a [Arc<Recorder>],
    pub elapsed: Duration,
    tick: Duration,
    stop: &'a AtomicBool,
}

impl Progress<'_> {
    /// Ends the run early. Requests that are already due still finish.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// The last complete tick. Some of its requests may not be answered yet.
    pub fn last_second(&self) -> Option<SecondResult> {
        let wanted = u32::try_from(self.elapsed.as_nanos() / self.tick.as_nanos().max(1)).ok()?.checked_sub(1)?;
        seconds(self.recorders, &(wanted..=wanted)).pop()
    }

    /// The length of a tick.
    pub fn tick(&self) -> Duration {
        self.tick
    }

    /// The name of the current phase, and the time until the run ends.
    pub fn phase(&self) -> (&str, Duration) {
        let mut end = Duration::ZERO;
        let mut name = "";
        for phase in self.phases {
            if self.elapsed >= end {
                name = &phase.name;
            }
            end += phase.lasts;
        }
        (name, end.saturating_sub(self.elapsed))
    }
}
