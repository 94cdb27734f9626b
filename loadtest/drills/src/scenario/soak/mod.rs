//! `soak`: runs mixed work for hours on three nodes with nearly full disks, and checks that nothing grows.
//!
//! Each round makes a backup and restarts a node. It is always the same node, because a restart would hide a leak in
//! the other processes. Requests may fail only during those restarts.

mod expiring;
mod samples;

use super::{
    backup_target::set_backup_target,
    overwrites::{Overwriters, OverwrittenObjects, free_bytes},
    performance_targets::PerformanceTargets,
    probe_clients::ProbeClients,
    runner::{Fixture, Scenario, run_round},
    traffic::{TrafficClients, TrafficProfile},
};
use crate::{
    faults::{ClusterOptions, outage},
    limits::{
        SOAK_BACKUP_TIMEOUT, SOAK_CLIENT_COUNT, SOAK_DAY_SECONDS_MAX, SOAK_INTERVALS, SOAK_OBJECT_BYTES,
        SOAK_OVERWRITE_INTERVAL, SOAK_REQUEST_INTERVAL,
    },
    service_under_test::ServiceOptions,
};
use anyhow::{Context as _, ensure};
use bulkhead_loadtest::{
    clock,
    closed_loop::{WindowStats, add_error_counts, check_no_wrong_reads},
    fleet::ProcessRole,
    limits::RESTART_TIMEOUT,
    machine,
    report::{milliseconds, parse_size},
};
use clap::{Args, value_parser};
use expiring::ExpiringObjects;
use futures::future::try_join3;
use samples::{Quantity, Samples};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    time::{Duration, Instant},
};
use tokio::time::sleep_until;

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    service: ServiceOptions,
    /// Duration of the mixed work
    #[arg(long, default_value_t = 7200, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of backups and restarts; use a multiple of four, so that each quarter has the same work
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// Size of each node's disk
    #[arg(long, value_parser = parse_size, default_value = "4GiB")]
    disk: u64,
    /// Share of the usable space that the overwritten objects take; their history fills the rest
    #[arg(long, default_value_t = 70, value_parser = value_parser!(u64).range(1..=100))]
    percent: u64,
    /// Seed for the clients' choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Only verify objects and events: allow failed requests, and measurements that are not level
    #[arg(long)]
    any_speed: bool,
}

/// Runs the test on a temporary cell.
///
/// # Errors
/// Fails if an object or an event is wrong or missing, a backup fails, a process exits, a request fails outside a
/// restart, or a measurement is not level.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let cluster_options =
        ClusterOptions { one_cell: true, disk_bytes: Some(options.disk), ..ClusterOptions::default() };
    // Every backup is kept, and may contain every object.
    let backup_bytes = options.disk * options.percent / 100 * u64::from(options.rounds);
    let scenario =
        Scenario::new("soak", cluster_options, options.seed).requiring_bytes(options.disk * 3 + backup_bytes);
    scenario.run(&options.service, async |fixture| soak(options, fixture).await).await
}

struct Soak<'s> {
    options: &'s Options,
    fixture: &'s Fixture,
    started_at: Instant,
    traffic: TrafficClients,
    probes: ProbeClients,
    expiring: ExpiringObjects,
    overwriters: RefCell<Overwriters>,
    overwrites: RefCell<WindowStats>,
}

async fn soak(options: &Options, fixture: &mut Fixture) -> anyhow::Result<()> {
    fixture.lift_rate_limits().await?;
    set_backup_target(&fixture.cluster, &fixture.cluster.data_dir().join("soak-backups")).await?;
    let day_length = Duration::from_secs((options.seconds / 10).clamp(1, SOAK_DAY_SECONDS_MAX));
    let expiring = ExpiringObjects::set_up(fixture, day_length).await?;

    let account = &fixture.account;
    let usable_bytes = free_bytes(&fixture.storage().await?)?;
    let objects = OverwrittenObjects::fill(account, usable_bytes, options.percent, SOAK_OBJECT_BYTES).await?;
    let soak = Soak {
        options,
        fixture,
        started_at: clock::now(),
        traffic: TrafficClients::start(account, SOAK_CLIENT_COUNT, options.seed, TrafficProfile::WithPauses),
        probes: ProbeClients::start(account, SOAK_CLIENT_COUNT, SOAK_REQUEST_INTERVAL),
        expiring,
        overwriters: objects.start_overwriting(1, Some(SOAK_OVERWRITE_INTERVAL), options.seed).into(),
        overwrites: RefCell::default(),
    };

    let (samples, restart_errors, ()) =
        try_join3(soak.take_samples(), soak.run_rounds(), soak.expiring.run_until(soak.time_at(1, 1))).await?;
    let mut errors = soak.errors();
    errors.retain(|error, count| {
        *count -= restart_errors.get(error).unwrap_or(&0);
        *count > 0
    });

    let Soak { traffic, probes, expiring, overwriters, overwrites, .. } = soak;
    let mut overwrites = overwrites.into_inner();
    overwrites.add(&overwriters.into_inner().stop().await?);
    check_no_wrong_reads(&overwrites.errors)?;
    probes.stop().await?;
    traffic.verify().await?;
    println!("mixed requests:\n{}", traffic.stop().await?);
    println!("{} overwrites; failures during restarts: {restart_errors:?}", overwrites.successful_operations);
    objects.verify().await?;
    expiring.verify().await?;

    let mut targets = PerformanceTargets::default();
    if !options.any_speed {
        targets.record(errors.is_empty(), format!("failures outside restarts: {errors:?}"));
        samples.judge(&mut targets);
    }
    targets.ensure_all_met("soak")
}

impl Soak<'_> {
    /// The time at which `part` of `parts` of the run are over.
    fn time_at(&self, part: u32, parts: u32) -> Instant {
        self.started_at + Duration::from_secs(self.options.seconds) * part / parts
    }

    /// The failed requests of all clients so far.
    fn errors(&self) -> BTreeMap<String, u64> {
        self.overwrites.borrow_mut().add(&self.overwriters.borrow_mut().take_stats());
        let mut errors = self.overwrites.borrow().errors.clone();
        add_error_counts(&mut errors, &self.traffic.errors.counts());
        add_error_counts(&mut errors, &self.expiring.errors.counts());
        for (error, count) in self.probes.stats_between(self.started_at, clock::now()).errors {
            *errors.entry(error).or_default() += count as u64;
        }
        errors
    }

    async fn take_samples(&self) -> anyhow::Result<Samples> {
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        let mut samples = Samples::default();
        for interval in 0..SOAK_INTERVALS {
            let ends_at = self.time_at(interval + 1, SOAK_INTERVALS);
            sleep_until(ends_at.into()).await;
            self.traffic.check_no_violations()?;

            for process in self.fixture.cluster.all_processes().await? {
                // The node that is being restarted has no sample.
                let Some(pid) = process.pid.filter(|_| process.alive) else { continue };
                let disk_bytes = match process.role {
                    ProcessRole::Cell | ProcessRole::ControlPlane => {
                        Some(machine::disk_usage_bytes(&process.data_dir()?))
                    }
                    ProcessRole::Router | ProcessRole::Dns | ProcessRole::Worker => None,
                };
                let values = [
                    (Quantity::Memory, machine::resident_bytes(pid).map(mib)),
                    (
                        Quantity::Descriptors,
                        fs::read_dir(format!("/proc/{pid}/fd")).ok().map(|files| files.count() as f64),
                    ),
                    (Quantity::Disk, disk_bytes.map(mib)),
                ];
                for (quantity, value) in values.into_iter().filter_map(|(quantity, value)| Some((quantity, value?))) {
                    samples.record(interval, quantity, &process.name, value);
                }
            }

            let latencies = self.probes.stats_between(self.time_at(interval, SOAK_INTERVALS), ends_at);
            if latencies.requests > latencies.failed_count() {
                samples.record(interval, Quantity::Latency, "p50", milliseconds(latencies.p50));
                samples.record(interval, Quantity::Latency, "p99", milliseconds(latencies.p99));
            }

            let errors = self.errors();
            check_no_wrong_reads(&errors)?;
            let elapsed = ends_at - self.started_at;
            println!("after {elapsed:.0?}; failures so far: {errors:?}\n{}", samples.format_interval(interval));
        }
        Ok(samples)
    }

    /// Makes the backups and restarts. Returns the requests that failed during the restarts.
    async fn run_rounds(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let Fixture { cluster, cell, account_id, .. } = self.fixture;
        let node_name = cluster.wait_for_leader(cell, RESTART_TIMEOUT).await?.name;
        let mut pids = self.pids().await?;
        let mut restart_errors = BTreeMap::new();

        for round in 1..=self.options.rounds {
            let started_at = clock::now();
            let wait = SOAK_BACKUP_TIMEOUT.as_secs().to_string();
            let backup = ["backup", "start", &account_id.to_string(), "--wait", &wait];
            let output = cluster.run_cli_with_timeout(SOAK_BACKUP_TIMEOUT, &backup, &[]).await;
            let output = output.with_context(|| format!("round {round}"))?;
            println!("round {round}: backup in {:.0?}: {}", clock::now() - started_at, output.trim());

            sleep_until(self.time_at(2 * round - 1, 2 * self.options.rounds).into()).await;
            self.check_pids(&pids).await?;
            let errors_before = self.errors();
            let restart = async {
                let is_killed = round.is_multiple_of(2);
                if is_killed {
                    cluster.kill(&[&node_name]).await?
                } else {
                    cluster.stop(&node_name).await?
                }
                outage::restart(cluster, &[&node_name]).await?;
                Ok(format!("{} {node_name}", if is_killed { "killed" } else { "stopped" }))
            };
            run_round(round, &self.traffic, restart).await?;

            for (error, count) in self.errors() {
                let added = count - errors_before.get(&error).unwrap_or(&0);
                *restart_errors.entry(error).or_default() += added;
            }
            pids.insert(node_name.clone(), self.pids().await?.remove(&node_name).flatten());
            sleep_until(self.time_at(round, self.options.rounds).into()).await;
        }

        self.check_pids(&pids).await?;
        Ok(restart_errors)
    }

    async fn pids(&self) -> anyhow::Result<BTreeMap<String, Option<u32>>> {
        let processes = self.fixture.cluster.all_processes().await?.into_iter();
        Ok(processes.map(|process| (process.name, process.pid.filter(|_| process.alive))).collect())
    }

    /// The control plane restarts a process that crashes, so only its pid shows the crash.
    async fn check_pids(&self, expected: &BTreeMap<String, Option<u32>>) -> anyhow::Result<()> {
        let pids = self.pids().await?;
        ensure!(pids == *expected, "a process has exited: the pids were {expected:?}, and are {pids:?}");
        Ok(())
    }
}
