//! The last status report of each host or Terraform machine. Machines send their reports to every node of the control
//! plane, so the reports are kept in memory only.

use crate::limits::hosts::{FIRST_HOST_REPORT_TIMEOUT, HOST_UNREACHABLE_AFTER, HOSTS_MAX};
use bulkhead_hosting::protocol::HasMeasurements;
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::time::Instant;

pub struct LatestReports<Name, Report> {
    latest: Mutex<BTreeMap<Name, (Instant, Report)>>,
    /// How long the report of a machine that has stopped reporting is retained.
    retention: Duration,
    change_count: AtomicU64,
    started_at: Instant,
    clock: Clock,
}

impl<Name: Ord + Clone, Report: HasMeasurements> LatestReports<Name, Report> {
    pub fn new(retention: Duration, clock: Clock) -> Self {
        Self { latest: Mutex::default(), change_count: AtomicU64::new(0), retention, started_at: clock.now(), clock }
    }

    /// Stores a report, replacing the machine's previous one. Once [`HOSTS_MAX`] machines have a retained report, the
    /// reports of further machines are dropped.
    pub fn record(&self, name: Name, report: Report) {
        let mut latest = self.latest.lock();
        let now = self.clock.now();
        if latest.len() >= HOSTS_MAX && !latest.contains_key(&name) {
            latest.retain(|_, (received_at, _)| now < *received_at + self.retention);
            if latest.len() >= HOSTS_MAX {
                return;
            }
        }

        if latest.get(&name).is_none_or(|(received_at, previous)| {
            now >= *received_at + HOST_UNREACHABLE_AFTER || previous.differs_ignoring_measurements(&report)
        }) {
            self.change_count.fetch_add(1, Ordering::SeqCst);
        }

        latest.insert(name, (now, report));
    }

    /// Returns the number of reports so far that differed from the machine's previous report in more than measurements
    /// such as free space, or that came from a machine that was new or had been unreachable.
    pub fn change_count(&self) -> u64 {
        self.change_count.load(Ordering::SeqCst)
    }

    /// The number of machines that are currently reporting.
    pub fn reporting_count(&self) -> usize {
        let now = self.clock.now();
        self.latest.lock().values().filter(|(received_at, _)| now < *received_at + HOST_UNREACHABLE_AFTER).count()
    }

    /// Whether this process has been running long enough that a machine without a report counts as unreachable.
    pub fn has_waited_for_first_reports(&self) -> bool {
        self.clock.now() >= self.started_at + FIRST_HOST_REPORT_TIMEOUT
    }

    /// Returns the machine's latest report, or `None` if the machine is unreachable.
    pub fn get(&self, name: &Name) -> Option<Report> {
        let now = self.clock.now();
        self.latest
            .lock()
            .get(name)
            .filter(|(received_at, _)| now < *received_at + HOST_UNREACHABLE_AFTER)
            .map(|(_, report)| report.clone())
    }

    /// Returns the latest retained report of every machine, including unreachable machines.
    pub fn retained(&self) -> Vec<Report> {
        let latest = self.latest.lock();
        let now = self.clock.now();
        latest
            .values()
            .filter(|(received_at, _)| now < *received_at + self.retention)
            .map(|(_, report)| report.clone())
            .collect()
    }
}
