//! Runs a workload: writes each account's initial objects, opens its connections, starts the thread that schedules
//! requests, and collects the results.

use super::{
    account::LoadAccount,
    client::Client,
    open_loop::StopOnDrop,
    recorder::{Recorder, RequestResult},
    results::{ClientStats, LoadReport, PhaseResult, TickResult},
    scheduler::{RequestQueue, ScheduleStats, Scheduler},
    tracked_bucket::TrackedBucket,
    verify::VerifyReport,
    workload::{AccountGroup, Workload},
};
use crate::{client::S3Target, clock, limits::REQUEST_TIMEOUT, machine, oracle::WriteLedger};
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
pub struct LoadPhase {
    pub name: String,
    pub duration: Duration,
    /// Factor for the workload's rate. Zero sends nothing.
    pub scale: f64,
    /// If set, only this group of accounts sends requests.
    pub only_group: Option<String>,
}

impl LoadPhase {
    /// A phase in which all groups send requests.
    pub fn new(name: impl Into<String>, duration: Duration, scale: f64) -> Self {
        Self { name: name.into(), duration, scale, only_group: None }
    }

    /// Limits the phase to one group.
    pub fn only_group(self, group: &str) -> Self {
        Self { only_group: Some(group.into()), ..self }
    }

    /// Returns the factor by which this phase multiplies the request rate of a group.
    pub fn scale_for(&self, group: &str) -> f64 {
        match &self.only_group {
            Some(only_group) if only_group != group => 0.0,
            Some(_) | None => self.scale,
        }
    }
}

/// An account with its group and the state of its keys.
pub(super) struct AccountState {
    pub group: Arc<AccountGroup>,
    group_index: usize,
    pub keys: Arc<TrackedBucket>,
}

/// A workload and its accounts. The state of the keys is kept from one run to the next.
pub struct LoadEngine {
    workload: Workload,
    seed: u64,
    accounts: Vec<Arc<AccountState>>,
    tick_duration: Duration,
    /// Connections for each source address, if [`LoadEngine::with_source_addresses`] was called.
    connections_per_source: Option<u32>,
}

impl LoadEngine {
    /// Writes all keys of the accounts. `accounts` must be in the order of the groups, with as many for each group as
    /// it declares.
    ///
    /// # Errors
    /// Fails if the number of accounts is wrong, or a key cannot be written.
    pub async fn prepare(workload: Workload, accounts: Vec<LoadAccount>, seed: u64) -> anyhow::Result<Self> {
        let expected_accounts: usize = workload.groups.iter().map(|group| group.account_count as usize).sum();
        anyhow::ensure!(
            accounts.len() == expected_accounts,
            "the workload has {expected_accounts} accounts, and {} are given",
            accounts.len()
        );

        let mut accounts = accounts.into_iter();
        let mut account_states = Vec::new();
        for (group_index, group) in workload.groups.iter().cloned().map(Arc::new).enumerate() {
            for account in accounts.by_ref().take(group.account_count as usize) {
                let sizes = group.sizes.clone();
                let keys = Arc::new(TrackedBucket {
                    account,
                    ledger: WriteLedger::new("", group.keys_per_account),
                    content_for: Box::new(move |key, version| sizes.content_for(key, version)),
                    allows_only_temporary_failures: false,
                });
                keys.fill().await?;
                account_states.push(Arc::new(AccountState { group: group.clone(), group_index, keys }));
            }
        }

        Ok(Self {
            workload,
            seed,
            accounts: account_states,
            tick_duration: Duration::from_secs(1),
            connections_per_source: None,
        })
    }

    /// Spreads the connections over source addresses from 127.0.0.2 upward, with `connections_per_source` on each,
    /// because a router limits the connections from one address.
    pub fn with_source_addresses(self, connections_per_source: u32) -> Self {
        Self { connections_per_source: Some(connections_per_source), ..self }
    }

    /// The target of connection `number`, with its source address.
    fn connection_target(&self, account: &AccountState, number: u32) -> Arc<S3Target> {
        let target = &account.keys.account.target;
        match self.connections_per_source {
            Some(per_source) => Arc::new(target.with_source_ip(source_address(number / per_source.max(1)))),
            None => target.clone(),
        }
    }

    /// Counts results in intervals of `tick` instead of one second.
    pub fn with_tick_duration(self, tick: Duration) -> Self {
        Self { tick_duration: tick, ..self }
    }

    /// Returns the workload's requests per second over all groups, before a phase's `scale` is applied.
    pub fn rate(&self) -> f64 {
        self.workload.groups.iter().map(|group| group.rate * f64::from(group.account_count)).sum()
    }

    /// Returns the number of keys that exist before the run begins, over all accounts.
    pub fn key_count(&self) -> u64 {
        self.accounts.iter().map(|account| u64::from(account.keys.ledger.key_count())).sum()
    }

    /// Reads every key of every account. No key may be written at the same time.
    ///
    /// # Errors
    /// Fails if a reader panics.
    pub async fn verify(&self) -> anyhow::Result<VerifyReport> {
        let mut report = VerifyReport::default();
        for account in &self.accounts {
            report.add(&account.keys.verify(LoadAccount::session).await?);
        }
        Ok(report)
    }

    /// Runs the phases one after the other. `on_tick` is called once per tick (the sampling interval, by default one
    /// second) with the progress so far.
    ///
    /// # Errors
    /// Fails if a client panics.
    pub async fn run(&self, phases: &[LoadPhase], on_tick: impl FnMut(&Progress<'_>)) -> anyhow::Result<LoadReport> {
        self.run_with_connections(0, phases, on_tick).await
    }

    /// Like [`Self::run`], with at least `min_connections` for each account, so that the requests of an overload reach
    /// the service instead of waiting in the load generator.
    ///
    /// # Errors
    /// Fails if a client panics.
    pub async fn run_with_connections(
        &self,
        min_connections: u16,
        phases: &[LoadPhase],
        mut on_tick: impl FnMut(&Progress<'_>),
    ) -> anyhow::Result<LoadReport> {
        let recorders: Vec<Arc<Recorder>> = self.workload.groups.iter().map(|_| Arc::default()).collect();
        let queues: Vec<Arc<RequestQueue>> = self.accounts.iter().map(|_| Arc::default()).collect();
        let mut clients = JoinSet::new();
        let mut connection_numbers = 0_u32..;
        for (account, queue) in self.accounts.iter().zip(&queues) {
            let connections = account.group.connections_per_account.max(min_connections);
            for number in connection_numbers.by_ref().take(connections.into()) {
                let target = self.connection_target(account, number);
                let client = Client::new(account.clone(), target, recorders[account.group_index].clone());
                client.spawn(queue.clone(), &mut clients);
            }
        }

        let stop_guard = StopOnDrop(Arc::default());
        let started_at = clock::now();
        let cpu_millis_before = process_cpu_millis();
        let mut scheduler = self.spawn_scheduler(phases, &queues, started_at, &stop_guard);
        let mut tick_timer = tokio::time::interval(self.tick_duration);

        let schedule_stats = loop {
            tokio::select! {
                schedule_stats = &mut scheduler => break schedule_stats?,
                _ = tick_timer.tick() => {
                    let elapsed = started_at.elapsed();
                    let tick_duration = self.tick_duration;
                    on_tick(&Progress { phases, recorders: &recorders, elapsed, tick_duration, stop: &stop_guard.0 });
                }
            }
        };

        let elapsed = started_at.elapsed();
        let cpu_share = (process_cpu_millis() - cpu_millis_before) as f64
            / (elapsed.as_secs_f64() * 1_000.0 * machine::core_count() as f64);

        // Requests that still wait for a connection after `REQUEST_TIMEOUT` are dropped as unsent. Those in flight end
        // by their own timeouts.
        let join_result = timeout(REQUEST_TIMEOUT, join_clients(&mut clients)).await;
        if let Ok(join_result) = join_result {
            join_result?;
        } else {
            for (account, queue) in self.accounts.iter().zip(&queues) {
                for request in queue.drain() {
                    recorders[account.group_index].record(
                        request.schedule_position,
                        request.kind,
                        RequestResult::Unsent,
                        Duration::ZERO,
                    );
                }
            }

            timeout(REQUEST_TIMEOUT * 2, join_clients(&mut clients)).await.context("requests do not end")??;
        }

        for (schedule_position, group_index, kind) in &schedule_stats.dropped_by_full_queue {
            recorders[*group_index].record(*schedule_position, *kind, RequestResult::Unsent, Duration::ZERO);
        }

        let phases = if stop_guard.0.load(Ordering::Relaxed) { &truncate_phases(phases, elapsed) } else { phases };
        Ok(self.report(phases, &recorders, &schedule_stats, cpu_share))
    }

    fn spawn_scheduler(
        &self,
        phases: &[LoadPhase],
        queues: &[Arc<RequestQueue>],
        started_at: Instant,
        stop_guard: &StopOnDrop,
    ) -> tokio::task::JoinHandle<ScheduleStats> {
        let groups = self.workload.groups.clone();
        let phases = phases.to_vec();
        let stop = stop_guard.0.clone();
        let accounts: Vec<_> =
            self.accounts.iter().zip(queues).map(|(account, queue)| (account.group_index, queue.clone())).collect();
        let seed = self.seed;
        let tick_duration = self.tick_duration;
        tokio::task::spawn_blocking(move || {
            Scheduler::new(&groups, &phases, accounts.into_iter(), seed, tick_duration).run(started_at, &stop)
        })
    }

    fn report(
        &self,
        phases: &[LoadPhase],
        recorders: &[Arc<Recorder>],
        schedule_stats: &ScheduleStats,
        cpu_share: f64,
    ) -> LoadReport {
        let phase_result = |(phase_index, phase): (usize, &LoadPhase)| {
            let mut groups = BTreeMap::new();
            for (group_index, group) in self.workload.groups.iter().enumerate() {
                let offered = schedule_stats.offered[phase_index][group_index];
                let result = recorders[group_index].phase_result(phase_index, phase.duration, offered);
                groups.insert(group.name.clone(), result);
            }
            PhaseResult { name: phase.name.clone(), seconds: phase.duration.as_secs_f64(), scale: phase.scale, groups }
        };
        let results: Vec<PhaseResult> = phases.iter().enumerate().map(phase_result).collect();

        let skipped_no_free_key: u64 =
            results.iter().flat_map(|phase| phase.groups.values()).map(|group| group.total.skipped_no_free_key).sum();
        let offered: u64 = schedule_stats.offered.iter().flatten().sum();
        LoadReport {
            workload: self.workload.name.clone(),
            seed: self.seed,
            phases: results,
            tick_seconds: self.tick_duration.as_secs_f64(),
            ticks: tick_results(recorders, &(..)),
            client_stats: ClientStats {
                cpu_share,
                scheduling_delay_p99_ms: schedule_stats.scheduling_delay.quantile_ms(0.99),
                scheduling_delay_max_ms: schedule_stats.scheduling_delay.max_ms(),
                connection_wait_share: schedule_stats.requests_without_idle_connection as f64 / offered.max(1) as f64,
                no_free_key_share: skipped_no_free_key as f64 / offered.max(1) as f64,
            },
            wrong_responses: recorders.iter().flat_map(|recorder| recorder.wrong_responses()).collect(),
            uncertain_keys: self.accounts.iter().map(|account| account.keys.ledger.uncertain_count()).sum(),
        }
    }
}

/// The phases of a run that was stopped after `elapsed`, with their actual durations.
fn truncate_phases(phases: &[LoadPhase], mut elapsed: Duration) -> Vec<LoadPhase> {
    let started_phases = phases.iter().map_while(|phase| {
        let duration = Some(elapsed).filter(|remaining| !remaining.is_zero())?.min(phase.duration);
        elapsed -= duration;
        Some(LoadPhase { duration, ..phase.clone() })
    });
    started_phases.collect()
}

/// Source address `number`, in 127.0.0.0/8.
fn source_address(number: u32) -> IpAddr {
    const FIRST: u32 = 0x7F00_0002;
    const LAST: u32 = 0x7FFF_FFFE;
    Ipv4Addr::from_bits(FIRST + number % (LAST - FIRST)).into()
}

fn process_cpu_millis() -> u64 {
    machine::process_stats(std::process::id()).map_or(0, |process| process.cpu_millis)
}

async fn join_clients(clients: &mut JoinSet<()>) -> anyhow::Result<()> {
    while let Some(join_result) = clients.join_next().await {
        join_result?;
    }
    Ok(())
}

fn tick_results(recorders: &[Arc<Recorder>], range: &impl RangeBounds<u32>) -> Vec<TickResult> {
    let mut results_by_tick = BTreeMap::new();
    let mut latencies = BTreeMap::new();
    recorders.iter().for_each(|recorder| recorder.merge_ticks(range, &mut results_by_tick, &mut latencies));
    for (tick_number, latency) in latencies {
        if let Some(row) = results_by_tick.get_mut(&tick_number) {
            row.p50_ms = latency.quantile_ms(0.5);
            row.p99_ms = latency.quantile_ms(0.99);
        }
    }

    results_by_tick.into_values().collect()
}

/// The progress of a run.
pub struct Progress<'a> {
    phases: &'a [LoadPhase],
    recorders: &'a [Arc<Recorder>],
    pub elapsed: Duration,
    tick_duration: Duration,
    stop: &'a AtomicBool,
}

impl Progress<'_> {
    /// Ends the run early. Requests that are already due still finish.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Returns the last complete tick. Some of its requests may still be in flight.
    pub fn last_tick(&self) -> Option<TickResult> {
        let tick_number =
            u32::try_from(self.elapsed.as_nanos() / self.tick_duration.as_nanos().max(1)).ok()?.checked_sub(1)?;
        tick_results(self.recorders, &(tick_number..=tick_number)).pop()
    }

    /// The length of a tick.
    pub fn tick_duration(&self) -> Duration {
        self.tick_duration
    }

    /// The name of the current phase, and the time until the run ends.
    pub fn phase_and_remaining_time(&self) -> (&str, Duration) {
        let mut end = Duration::ZERO;
        let mut name = "";
        for phase in self.phases {
            if self.elapsed >= end {
                name = &phase.name;
            }
            end += phase.duration;
        }

        (name, end.saturating_sub(self.elapsed))
    }
}
