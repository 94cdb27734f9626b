//! The last report of each machine. Machines report to every node of the control plane, so reports are kept in memory only.

use crate::limits::hosts::{HOSTS_MAX, LISTENED_AFTER, SILENT_AFTER};
use bulkhead_hosting::wire::Measured;
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::time::Instant;

pub struct Reports<Name, Report> {
    last: Mutex<BTreeMap<Name, (Instant, Report)>>,
    /// How long the name of a silent machine is remembered.
    remembered: Duration,
    changes: AtomicU64,
    began: Instant,
    clock: Clock,
}

impl<Name: Ord + Clone, Report: Measured> Reports<Name, Report> {
    pub fn new(remembered: Duration, clock: Clock) -> Self {
        Self { last: Mutex::default(), changes: AtomicU64::new(0), remembered, began: clock.now(), clock }
    }

    /// Takes a report, in place of the machine's last one. A machine beyond [`HOSTS_MAX`] stays silent.
    pub fn hear(&self, name: Name, report: Report) {
        let mut last = self.last.lock();
        let now = self.clock.now();
        if last.len() >= HOSTS_MAX && !last.contains_key(&name) {
            last.retain(|_, (at, _)| now < *at + self.remembered);
            if last.len() >= HOSTS_MAX {
                return;
            }
        }
        if last.get(&name).is_none_or(|(at, known)| now >= *at + SILENT_AFTER || known.differs_from(&report)) {
            self.changes.fetch_add(1, Ordering::SeqCst);
        }
        last.insert(name, (now, report));
    }

    /// Counts the reports that differed from the previous one or ended a silence.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// The number of machines that are not silent.
    pub fn reporting(&self) -> usize {
        let now = self.clock.now();
        self.last.lock().values().filter(|(at, _)| now < *at + SILENT_AFTER).count()
    }

    /// Whether this process has listened for so long that a machine without a report is silent.
    pub fn has_listened(&self) -> bool {
        self.clock.now() >= self.began + LISTENED_AFTER
    }

    /// `None` if the machine is silent.
    pub fn of(&self, name: &Name) -> Option<Report> {
        let now = self.clock.now();
        self.last.lock().get(name).filter(|(at, _)| now < *at + SILENT_AFTER).map(|(_, report)| report.clone())
    }

    /// The last reports of all machines that are remembered, silent or not.
    pub fn remembered(&self) -> Vec<Report> {
        let last = self.last.lock();
        let now = self.clock.now();
        last.values().filter(|(at, _)| now < *at + self.remembered).map(|(_, report)| report.clone()).collect()
    }
}
