//! The peak memory of router and nodes.

use bulkhead_loadtest::{
    fleet::{Cluster, Role},
    limits::POLL,
    machine,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{task::JoinSet, time::sleep};

/// Samples the processes' memory until dropped.
pub struct Peaks {
    bytes: Arc<Mutex<BTreeMap<String, u64>>>,
    _watcher: JoinSet<()>,
}

impl Peaks {
    /// Starts sampling router and nodes.
    ///
    /// # Errors
    /// When neither runs on this machine.
    pub async fn watch(cluster: &Cluster) -> anyhow::Result<Self> {
        let rows = cluster.list().await?.into_iter();
        let servers: Vec<(String, u32)> = rows
            .filter(|row| row.alive && matches!(row.role, Role::Router | Role::Cell))
            .filter_map(|row| row.pid.map(|pid| (row.name, pid)))
            .collect();
        anyhow::ensure!(!servers.is_empty(), "no router and no node runs on this machine");
        let bytes = Arc::<Mutex<BTreeMap<String, u64>>>::default();
        let seen = bytes.clone();
        let mut watcher = JoinSet::new();
        watcher.spawn(async move {
            loop {
                for (name, pid) in &servers {
                    let now = machine::resident_bytes(*pid).unwrap_or(0);
                    let mut seen = seen.lock();
                    let peak = seen.entry(name.clone()).or_default();
                    *peak = now.max(*peak);
                }
                sleep(POLL).await;
            }
        });
        Ok(Self { bytes, _watcher: watcher })
    }

    /// Returns the peaks by process in bytes, and resets them.
    pub fn take(&self) -> BTreeMap<String, u64> {
        std::mem::take(&mut *self.bytes.lock())
    }

    /// The peaks as text.
    pub fn text(&self) -> String {
        let bytes = self.bytes.lock();
        bytes.iter().map(|(name, bytes)| format!("{name} {} MiB", bytes >> 20)).collect::<Vec<_>>().join(", ")
    }

    /// Checks that all peaks are at most `most` bytes.
    ///
    /// # Errors
    /// Names a process above it.
    pub fn check(&self, most: u64) -> anyhow::Result<()> {
        check(&self.bytes.lock(), most)
    }
}

/// As [`Peaks::check`], for the result of [`Peaks::take`].
pub fn check(peaks: &BTreeMap<String, u64>, most: u64) -> anyhow::Result<()> {
    for (name, bytes) in peaks {
        anyhow::ensure!(*bytes <= most, "{name} held {} MiB; {} MiB are allowed", bytes >> 20, most >> 20);
    }
    Ok(())
}
