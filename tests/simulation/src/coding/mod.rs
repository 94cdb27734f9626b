//! Erasure coding in the cell simulation: the checks that end a random run, and directed [`scenarios`].

pub mod audit;
mod object;
mod replacement;
pub mod scenarios;
pub mod space;

use crate::{
    bays::Defect,
    faults::SLOTS,
    host::{CELLS, Down},
    settle::named_blobs,
    workload,
    world::{TIMEOUT_MS, World},
};
use audit::Node;
use std::time::Duration;

/// The time between two commands that advance the time of an idle index, milliseconds.
const ROTATION_MS: u64 = 1_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    fn running_nodes(&self, cell: &str) -> Vec<Node> {
        let hosts = self.ids_in(cell).into_iter().map(|id| &self.hosts[id - 1]);
        let nodes = hosts.filter_map(|host| {
            let az = (host.slot - 1) % SLOTS;
            let parts = host.parts()?;
            Some(Node { az, replica: parts.replica.clone(), chunks: parts.cell.chunks.clone() })
        });
        nodes.collect()
    }

    /// Simulates one millisecond. Upload epochs rotate often, so that an idle cell ends its grace periods in seconds.
    fn step_idle(&mut self) {
        self.step();
        for host in self.hosts.iter().filter(|_| self.now.is_multiple_of(ROTATION_MS)) {
            let (Some(up), Some(parts)) = (&host.up, host.parts()) else { continue };
            let cell = parts.cell.clone();
            // A rotation fails while the cell has no leader, and the next one takes its place.
            drop(up.runtime.spawn(async move { cell.index.rotate_epoch(cell.env.clock.now() + CALL_TIMEOUT).await }));
        }
    }

    /// Repeats a check every `interval_ms` until it succeeds. Returns its last error after the timeout.
    fn eventually<T>(&mut self, interval_ms: u64, check: impl Fn(&Self) -> Result<T, String>) -> Result<T, String> {
        let until = self.now + TIMEOUT_MS;
        loop {
            match check(self) {
                Err(_) if self.now < until => (0..interval_ms).for_each(|_| self.step_idle()),
                result => return result.map_err(|why| format!("after {TIMEOUT_MS} ms, {why}")),
            }
        }
    }

    /// The number of referenced blobs that have shards, on the node that knows of the most.
    pub fn coded_blobs(&self) -> u64 {
        let nodes = self.hosts.iter().filter(|_| self.hardware.erasure.is_some()).filter_map(|host| host.parts());
        let counts = nodes.map(|parts| {
            let blobs = named_blobs(&parts.replica).into_iter();
            blobs.filter_map(|(blob, ..)| audit::coding_of(&parts.replica, blob)).count()
        });
        counts.max().unwrap_or(0) as u64
    }

    /// Waits until every large blob has all its shards and no copies.
    pub fn finish_coding(&mut self) -> Result<(), String> {
        let Some(erasure) = self.hardware.erasure else { return Ok(()) };
        for cell in CELLS.into_iter().take(self.weather.slots() / SLOTS) {
            self.eventually(200, |world| {
                let nodes = world.running_nodes(cell);
                if nodes.iter().filter(|node| node.replica.status().ready).count() < world.ids_in(cell).len() {
                    return Err(format!("a node of {cell} is not ready"));
                }
                audit::finished(&nodes, erasure)
            })?;
        }
        self.check_references();
        Ok(())
    }

    /// Reads everything without one AZ, and without one more disk if the scheme allows it. The faults remain.
    pub fn read_degraded(&mut self) -> Result<(), String> {
        let Some(erasure) = self.hardware.erasure else { return Ok(()) };
        let ids = self.ids_in(self.home.cell.as_str());
        let slot = self.hosts[self.any(&ids) - 1].slot;
        let (lost, others): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| self.hosts[id - 1].slot == slot);
        lost.into_iter().for_each(|id| self.stop(id, Down::Kill));
        if erasure.scheme.parity() > erasure.scheme.per_az() {
            let bay = self.any(&Vec::from_iter(0..self.hardware.data_disks));
            self.set_defect(self.any(&others), bay, Some(Defect::Failed));
        }
        let reader = self.clients.runtime.spawn(workload::read_everything(self.client(0)));
        self.wait(reader, "the reader without an AZ")
    }
}
