//! Measures the resources that a load uses during a measuring window: the CPU time of the load test and of the servers,
//! and the flushes of the block device that holds the servers' data.

use crate::{
    clock,
    closed_loop::{LoadWorker, RunTiming, WindowStats, run_closed_loop},
    fleet::ProcessInfo,
    machine::{self, DeviceCounters},
    report::ResourceCost,
};
use std::{
    path::{Path, PathBuf},
    time::Instant,
};

/// The processes and the data directory to measure.
#[derive(Debug, Clone)]
pub struct ResourceMeter {
    server_pids: Vec<u32>,
    data_dir: Option<PathBuf>,
}

/// The CPU time and block device counters at one moment.
pub struct CounterReading {
    taken_at: Instant,
    client_cpu_millis: u64,
    server_cpu_millis: Option<u64>,
    device: Option<DeviceCounters>,
}

impl ResourceMeter {
    /// Measures `processes` and the device that holds `data_dir`. Without processes no server is measured.
    pub fn new(processes: &[ProcessInfo], data_dir: &Path) -> Self {
        let server_pids = processes.iter().filter(|process| process.alive).filter_map(|process| process.pid).collect();
        Self { server_pids, data_dir: Some(data_dir.to_owned()) }
    }

    /// Measures these processes, and the device that holds `data_dir` if it is known.
    pub fn for_pids(server_pids: Vec<u32>, data_dir: Option<&Path>) -> Self {
        Self { server_pids, data_dir: data_dir.map(Path::to_owned) }
    }

    /// Runs `workers` in a closed loop. Returns the results and the resources used.
    pub async fn measure<W: LoadWorker>(&self, workers: Vec<W>, timing: RunTiming) -> (WindowStats, ResourceCost) {
        let mut readings = Vec::with_capacity(2);
        let stats = run_closed_loop(workers, timing, || readings.push(self.read())).await;
        let cost = readings[1].cost_since(&readings[0], &stats);
        (stats, cost)
    }

    /// Reads all counters.
    pub fn read(&self) -> CounterReading {
        let server_cpu_millis: Option<u64> =
            self.server_pids.iter().map(|pid| machine::process_stats(*pid).map(|p| p.cpu_millis)).sum();
        let has_local_servers = !self.server_pids.is_empty();
        CounterReading {
            taken_at: clock::now(),
            client_cpu_millis: machine::process_stats(std::process::id()).map_or(0, |process| process.cpu_millis),
            server_cpu_millis: server_cpu_millis.filter(|_| has_local_servers),
            device: self.data_dir.as_deref().and_then(machine::device_counters).filter(|_| has_local_servers),
        }
    }
}

impl CounterReading {
    /// Returns the cost of the operations in `stats`, which ran since `before`.
    pub fn cost_since(&self, before: &Self, stats: &WindowStats) -> ResourceCost {
        let per_operation = |difference: u64| difference as f64 / stats.successful_operations.max(1) as f64;
        let available_cpu_millis =
            (self.taken_at - before.taken_at).as_secs_f64() * 1000.0 * machine::core_count() as f64;
        let device = self.device.zip(before.device);
        ResourceCost {
            client_cpu_fraction: (self.client_cpu_millis - before.client_cpu_millis) as f64 / available_cpu_millis,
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
