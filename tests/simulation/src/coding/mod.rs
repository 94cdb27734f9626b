//! Erasure coding in the cell simulation: the checks at the end of a random run, and scripted [`scenarios`].

mod object;
pub mod overwrites;
pub mod raw_space;
mod replacement;
pub mod scenarios;
pub mod shard_audit;

use crate::{
    disk_slots::DiskDefect,
    faults::AZ_COUNT,
    final_checks::referenced_blobs,
    host::{CELL_NAMES, CrashKind},
    workload,
    world::{CellSimulation, TIMEOUT_MS},
};
use shard_audit::RunningNode;
use std::time::Duration;

/// How often the nodes start a new upload epoch while the cell is idle. Each such rotation is an index command, and so
/// advances the index's clock.
const UPLOAD_EPOCH_ROTATION_INTERVAL_MS: u64 = 1_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl CellSimulation {
    fn running_nodes(&self, cell: &str) -> Vec<RunningNode> {
        let hosts = self.nodes_in_cell(cell).into_iter().map(|id| &self.hosts[id - 1]);
        let nodes = hosts.filter_map(|host| {
            let az = (host.az - 1) % AZ_COUNT;
            let handles = host.node_handles()?;
            Some(RunningNode { az, replica: handles.replica.clone(), chunk_store: handles.context.chunks.clone() })
        });
        nodes.collect()
    }

    /// Simulates one millisecond of an idle cell. Upload epochs are rotated often, because the index's clock advances
    /// only with commands, and grace periods would otherwise not expire.
    fn step_idle(&mut self) {
        self.step();
        for host in self.hosts.iter().filter(|_| self.now_ms.is_multiple_of(UPLOAD_EPOCH_ROTATION_INTERVAL_MS)) {
            let (Some(machine), Some(handles)) = (&host.machine, host.node_handles()) else { continue };
            let context = handles.context.clone();
            // A rotation fails while the cell has no leader. The failure is ignored, because the next rotation retries.
            drop(
                machine.runtime.spawn(async move {
                    context.index.rotate_upload_epoch(context.env.clock.now() + CALL_TIMEOUT).await
                }),
            );
        }
    }

    /// Repeats a check every `interval_ms` until it succeeds. Returns its last error after the timeout.
    fn eventually<T>(&mut self, interval_ms: u64, check: impl Fn(&Self) -> Result<T, String>) -> Result<T, String> {
        let deadline_ms = self.now_ms + TIMEOUT_MS;
        loop {
            match check(self) {
                Err(_) if self.now_ms < deadline_ms => (0..interval_ms).for_each(|_| self.step_idle()),
                result => return result.map_err(|reason| format!("after {TIMEOUT_MS} ms, {reason}")),
            }
        }
    }

    /// Returns the number of referenced blobs that have shards, according to the node that knows of the most.
    pub fn coded_blob_count(&self) -> u64 {
        let nodes = self.hosts.iter().filter(|_| self.layout.erasure.is_some()).filter_map(|host| host.node_handles());
        let counts = nodes.map(|handles| {
            let blobs = referenced_blobs(&handles.replica).into_iter();
            blobs.filter_map(|(blob, ..)| shard_audit::coded_blob_row(&handles.replica, blob)).count()
        });
        counts.max().unwrap_or(0) as u64
    }

    /// Waits until every large blob has all its shards and no full copies.
    pub fn await_coding_finished(&mut self) -> Result<(), String> {
        let Some(erasure) = self.layout.erasure else { return Ok(()) };
        for cell in CELL_NAMES.into_iter().take(self.fault_profile.total_azs() / AZ_COUNT) {
            self.eventually(200, |simulation| {
                let nodes = simulation.running_nodes(cell);
                if nodes.iter().filter(|node| node.replica.status().is_ready).count()
                    < simulation.nodes_in_cell(cell).len()
                {
                    return Err(format!("a node of {cell} is not ready"));
                }
                shard_audit::check_coding_finished(&nodes, erasure)
            })?;
        }

        self.check_reference_counts();
        Ok(())
    }

    /// Stops one AZ, fails one more disk if the erasure scheme tolerates it, and reads all objects. The faults stay in
    /// place afterwards.
    pub fn read_everything_with_az_down(&mut self) -> Result<(), String> {
        let Some(erasure) = self.layout.erasure else { return Ok(()) };
        let ids = self.nodes_in_cell(self.account_route.cell.as_str());
        let lost_az = self.hosts[self.pick(&ids) - 1].az;
        let (lost_nodes, other_nodes): (Vec<_>, Vec<_>) =
            ids.into_iter().partition(|id| self.hosts[id - 1].az == lost_az);
        lost_nodes.into_iter().for_each(|id| self.crash_host(id, CrashKind::Kill));
        if erasure.scheme.parity_shards() > erasure.scheme.shards_per_az() {
            let disk_slot = self.pick(&Vec::from_iter(0..self.layout.data_disk_count));
            self.set_defect(self.pick(&other_nodes), disk_slot, Some(DiskDefect::Failed));
        }

        let reader = self.client_machine.runtime.spawn(workload::read_everything(self.new_client(0)));
        self.run_until_finished(reader, "the reader without an AZ")
    }
}
