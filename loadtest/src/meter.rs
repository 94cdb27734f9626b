//! The cost of a window of load: CPU time of the load test and of the servers, and flushes of the servers' device.

use crate::{
    clock,
    driver::{Pace, Sample, Worker, closed_loop},
    fleet::ListedProcess,
    machine::{self, Device},
    report::Cost,
};
use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// The processes and the data directory to measure.
pub struct Meter {
    servers: Vec<u32>,
    data: Option<PathBuf>,
}

/// All counters at one moment.
pub struct Reading {
    at: Instant,
    client_cpu_millis: u64,
    server_cpu_millis: Option<u64>,
    device: Option<Device>,
}

impl Meter {
    /// Measures `processes` and the device that holds `data`. Without processes no server is measured.
    pub fn new(processes: &[ListedProcess], data: &Path) -> Self {
        let servers = processes.iter().filter(|row| row.alive).filter_map(|row| row.pid).collect();
        Self { servers, data: Some(data.to_owned()) }
    }

    /// Measures these processes, and the device that holds `data` if it is known.
    pub fn of(servers: Vec<u32>, data: Option<&Path>) -> Self {
        Self { servers, data: data.map(Path::to_owned) }
    }

    /// Runs a closed loop for `window`, after a ramp-up of a quarter of that time. Returns the results and their cost.
    pub async fn measure<W: Worker>(&self, workers: Vec<W>, window: Duration) -> (Sample, Cost) {
        let mut readings = Vec::with_capacity(2);
        let sample = closed_loop(workers, Pace { ramp_up: window / 4, window }, || readings.push(self.read())).await;
        let cost = readings[1].since(&readings[0], &sample);
        (sample, cost)
    }

    /// Reads all counters.
    pub fn read(&self) -> Reading {
        let servers: Option<u64> = self.servers.iter().map(|pid| machine::process(*pid).map(|p| p.cpu_millis)).sum();
        let local = !self.servers.is_empty();
        Reading {
            at: clock::now(),
            client_cpu_millis: machine::process(std::process::id()).map_or(0, |process| process.cpu_millis),
            server_cpu_millis: servers.filter(|_| local),
            device: self.data.as_deref().and_then(machine::device).filter(|_| local),
        }
    }
}

impl Reading {
    /// The cost of the operations in `sample`, which ran since `before`.
    pub fn since(&self, before: &Self, sample: &Sample) -> Cost {
        let per_operation = |difference: u64| difference as f64 / sample.operations.max(1) as f64;
        let machine_millis = (self.at - before.at).as_secs_f64() * 1000.0 * machine::cores() as f64;
        let device = self.device.zip(before.device);
        Cost {
            client_cpu_share: (self.client_cpu_millis - before.client_cpu_millis) as f64 / machine_millis,
            server_cpu_ms_per_operation: self
                .server_cpu_millis
                .zip(before.server_cpu_millis)
                .map(|(after, before)| per_operation(after.saturating_sub(before))),
            flushes_per_operation: device.map(|(after, before)| per_operation(after.flushes - before.flushes)),
            bytes_written_per_operation: device
                .map(|(after, before)| per_operation(after.bytes_written - before.bytes_written)),
        }
    }
}
