//! The checks that run after the cell simulation has ended all faults: every chunk copy that should exist is intact,
//! and all nodes have the same index.

use crate::{
    coding::shard_audit::has_no_eligible_disk,
    faults::FaultProfile,
    host::{CELL_NAMES, GRACE_PERIOD, NodeHandles},
    net::HostId,
    usage_recount,
    world::CellSimulation,
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore, CopyHealth};
use bulkhead_cell_index::{
    blob_liveness::{BlobLiveness, chunk_count},
    bookkeeping::BlobState,
    coding::CodingPhase,
    record::BlobId,
    view::IndexView,
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::Replica;
use std::{collections::BTreeMap, time::Duration};

/// A page size that exceeds anything that a run creates, so that one page contains everything.
const PAGE_SIZE: usize = 1_000_000;
/// Timeout for reading one chunk.
const CHUNK_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The censuses (comparisons of a node's chunks with the index) that a node has completed since the check started.
#[derive(Default)]
struct CensusProgress {
    last_ended_at: Option<Timestamp>,
    completed_count: u32,
}

impl CellSimulation {
    /// Waits until the nodes' background jobs have repaired everything, and then verifies every chunk copy.
    pub fn await_repair_and_verify(&mut self) -> Result<(), String> {
        let mut progress: BTreeMap<HostId, CensusProgress> = BTreeMap::new();
        self.run_until("repair does not end", |simulation| {
            let ids = simulation.node_ids();
            let node_count = simulation.node_count();
            ids.len() == node_count
                && ids.into_iter().filter(|id| simulation.is_repaired(*id, &mut progress)).count() == node_count
        })?;

        for id in self.node_ids() {
            let host = &self.hosts[id - 1];
            let (Some(machine), Some(handles)) = (&host.machine, host.node_handles()) else {
                return Err(format!("node {id} is down"));
            };
            let task = machine.runtime.spawn(find_bad_copies(handles.clone()));
            for message in self.run_until_finished(task, "the check of every copy")? {
                self.recorder.record_violation(format!("node {id}: {message}"));
            }
        }

        Ok(())
    }

    /// Whether a node has compared all its chunks with the index, has scrubbed them if the run has bit rot, and lacks
    /// no copy. Two censuses are required, because only the second is certain to have started after the check did.
    fn is_repaired(&self, id: HostId, progress: &mut BTreeMap<HostId, CensusProgress>) -> bool {
        let Some(handles) = self.hosts[id - 1].node_handles() else { return false };
        let stats = handles.stats.snapshot();
        let progress = progress.entry(id).or_default();
        let has_bit_rot = matches!(self.fault_profile, FaultProfile::Disks | FaultProfile::All | FaultProfile::Long);
        if stats.census.ended_at != progress.last_ended_at {
            *progress =
                CensusProgress { last_ended_at: stats.census.ended_at, completed_count: progress.completed_count + 1 };
        }

        let is_scrubbed = !has_bit_rot || stats.scrub.verified_since.is_some();
        progress.completed_count >= 2 && is_scrubbed && handles.missing_copy_count() == Some(0)
    }

    /// Waits until all nodes of each cell have the same index.
    pub fn await_identical_indexes(&mut self) -> Result<(), String> {
        self.run_until("the nodes' indexes differ", |simulation| {
            CELL_NAMES.iter().all(|cell| {
                let rows =
                    |id: HostId| Some(usage_recount::all_index_rows(&simulation.hosts[id - 1].node_handles()?.replica));
                let index_contents: Vec<_> = simulation.nodes_in_cell(cell).into_iter().map(rows).collect();
                index_contents.iter().all(|state| state.is_some() && *state == index_contents[0])
            })
        })
    }
}

/// Reports the chunks that the index places on this node, but that are missing or damaged there.
async fn find_bad_copies(handles: NodeHandles) -> Vec<String> {
    let mut violations = Vec::new();
    for chunk in required_chunks(&handles.replica)
        .into_iter()
        .filter(|chunk| handles.context.chunks.belongs_on_this_node(*chunk))
    {
        let deadline = handles.context.env.clock.now() + CHUNK_READ_TIMEOUT;
        match handles.context.chunks.local_store().verify(chunk, deadline).await {
            Ok(CopyHealth::Intact { .. }) => {}
            Ok(CopyHealth::Missing) => violations.push(format!("a copy of {chunk} is missing after repair")),
            Ok(CopyHealth::Damaged { reason }) => {
                violations.push(format!("a copy of {chunk} is damaged after repair: {reason}"))
            }
            Err(error) => violations.push(format!("a copy of {chunk} cannot be read after repair: {error}")),
        }
    }

    violations
}

/// Returns the copies and shards that belong on a node but are on none of its disks in service. Shards for which the
/// node has no eligible disk are excluded, because they must wait for a new disk.
pub fn absent_chunks(replica: &Replica, chunk_store: &ChunkStore) -> Vec<ChunkId> {
    let is_absent = |id: &ChunkId| {
        chunk_store.belongs_on_this_node(*id)
            && !chunk_store.local_store().has_chunk(*id)
            && !has_no_eligible_disk(chunk_store, *id)
    };
    required_chunks(replica).into_iter().filter(is_absent).collect()
}

/// The ids of all copies and shards that the referenced blobs need.
pub fn required_chunks(replica: &Replica) -> Vec<ChunkId> {
    let blob_liveness =
        BlobLiveness::new(IndexView::new(replica.local_view()), GRACE_PERIOD).expect("an in-memory index cannot fail");
    let mut ids = Vec::new();
    for (blob, len, chunk_bytes) in referenced_blobs(replica) {
        let coded_blob = blob_liveness.coded_blob(blob).expect("an in-memory index cannot fail");
        if coded_blob.as_ref().is_none_or(|row| row.phase == CodingPhase::CopiesAndShards) {
            ids.extend(chunks_of(blob, len, chunk_bytes));
        }
        if let Some(row) = coded_blob {
            ids.extend(chunks_of(blob, len, chunk_bytes).flat_map(|chunk| chunk.shard_ids(row.scheme)));
        }
    }

    ids
}

/// Every blob that the index references, with its stored length and chunk size.
pub fn referenced_blobs(replica: &Replica) -> Vec<(BlobId, u64, u32)> {
    let blob_liveness =
        BlobLiveness::new(IndexView::new(replica.local_view()), GRACE_PERIOD).expect("an in-memory index cannot fail");
    let (rows, _) = blob_liveness.blobs(0.into(), PAGE_SIZE, PAGE_SIZE as u64).expect("an in-memory index cannot fail");
    let blobs = rows.into_iter().filter_map(|(blob, state)| match state {
        BlobState::Referenced { len, chunk_bytes, .. } => Some((blob, len, chunk_bytes)),
        BlobState::Released { .. } => None,
    });
    blobs.collect()
}

pub fn chunks_of(blob: BlobId, len: u64, chunk_bytes: u32) -> impl Iterator<Item = ChunkId> {
    let count = u32::try_from(chunk_count(len, chunk_bytes)).expect("few chunks");
    (0..count).map(move |index| ChunkId { blob: blob.into(), index })
}
