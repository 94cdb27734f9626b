//! Tracks the peak memory use of the router and the cell nodes.

use bulkhead_loadtest::{
    fleet::{LocalCluster, ProcessRole},
    limits::POLL_INTERVAL,
    machine,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{task::JoinSet, time::sleep};

/// Samples the processes' memory until dropped.
pub struct PeakMemoryMonitor {
    peak_bytes_by_process: Arc<Mutex<BTreeMap<String, u64>>>,
    _sampler: JoinSet<()>,
}

impl PeakMemoryMonitor {
    /// Starts sampling the router and the nodes.
    ///
    /// # Errors
    /// Fails if none of them runs on this machine.
    pub async fn start(cluster: &LocalCluster) -> anyhow::Result<Self> {
        let processes = cluster.all_processes().await?.into_iter();
        let servers: Vec<(String, u32)> = processes
            .filter(|process| process.alive && matches!(process.role, ProcessRole::Router | ProcessRole::Cell))
            .filter_map(|process| process.pid.map(|pid| (process.name, pid)))
            .collect();

        anyhow::ensure!(!servers.is_empty(), "no router and no node runs on this machine");
        let shared_peaks = Arc::<Mutex<BTreeMap<String, u64>>>::default();
        let peaks = shared_peaks.clone();
        let mut sampler = JoinSet::new();
        sampler.spawn(async move {
            loop {
                for (name, pid) in &servers {
                    let current_bytes = machine::resident_bytes(*pid).unwrap_or(0);
                    let mut peaks = peaks.lock();
                    let peak = peaks.entry(name.clone()).or_default();
                    *peak = current_bytes.max(*peak);
                }
                sleep(POLL_INTERVAL).await;
            }
        });

        Ok(Self { peak_bytes_by_process: shared_peaks, _sampler: sampler })
    }

    /// Returns the peaks by process in bytes, and resets them.
    pub fn take_peaks(&self) -> BTreeMap<String, u64> {
        std::mem::take(&mut *self.peak_bytes_by_process.lock())
    }

    /// The peaks as text.
    pub fn format_peaks(&self) -> String {
        let peaks = self.peak_bytes_by_process.lock();
        peaks.iter().map(|(name, bytes)| format!("{name} {} MiB", bytes >> 20)).collect::<Vec<_>>().join(", ")
    }
}

/// Checks that no peak from [`PeakMemoryMonitor::take_peaks`] exceeds `max_bytes`.
pub fn check_limit(peaks: &BTreeMap<String, u64>, max_bytes: u64) -> anyhow::Result<()> {
    for (name, bytes) in peaks {
        anyhow::ensure!(*bytes <= max_bytes, "{name} held {} MiB; {} MiB are allowed", bytes >> 20, max_bytes >> 20);
    }
    Ok(())
}
