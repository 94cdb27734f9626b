//! The last report of each machine. Machines report to every node of the control plane, so reports are kept in memory only.

use crate::limits::{hosts::SILENT_AFTER, rollouts::PROCESSES_MAX};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

pub struct Reports<Name, Report> {
    last: Mutex<BTreeMap<Name, (Instant, Report)>>,
    /// How long the name of a silent machine is remembered.
    remembered: Duration,
    began: Instant,
    clock: Clock,
}

impl<Name: Ord + Clone, Report: Clone> Reports<Name, Report> {
    pub fn new(remembered: Duration, clock: Clock) -> Self {
        Self { last: Mutex::default(), remembered, began: clock.now(), clock }
    }

    /// Takes a report, in place of the machine's last one. A machine beyond [`PROCESSES_MAX`] stays silent.
    pub fn hear(&self, name: Name, report: Report) {
        let (mut last, now) = (self.last.lock(), self.clock.now());
        if !last.contains_key(&name) {
            last.retain(|_, (at, _)| now < *at + self.remembered);
            if last.len() >= PROCESSES_MAX {
                return;
            }
        }
        last.insert(name, (now, report));
    }

    /// Whether this process has listened for so long that a machine without a report is silent.
    pub fn has_listened(&self) -> bool {
        self.clock.now() >= self.began + SILENT_AFTER
    }

    /// `None` if the machine is silent.
    pub fn of(&self, name: &Name) -> Option<Report> {
        let now = self.clock.now();
        self.last.lock().get(name).filter(|(at, _)| now < *at + SILENT_AFTER).map(|(_, report)| report.clone())
    }

    /// The last reports of all machines that are remembered, silent or not.
    pub fn remembered(&self) -> Vec<Report> {
        let (last, now) = (self.last.lock(), self.clock.now());
        last.values().filter(|(at, _)| now < *at + self.remembered).map(|(_, report)| report.clone()).collect()
    }
}
