//! Checks after all faults: every copy that should exist is whole, and all nodes have the same index.

use crate::{
    coding::audit::lacks_disk,
    faults::Weather,
    host::{CELLS, GRACE, Parts},
    net::HostId,
    recount,
    world::World,
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore, Health};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    bytes::{Bytes, chunk_count},
    coding::Phase,
    record::BlobId,
    view::IndexView,
};
use bulkhead_model::Timestamp;
use bulkhead_replica::Replica;
use std::{collections::BTreeMap, time::Duration};

/// More than a run makes of anything, so that one page shows all.
const MANY: usize = 1_000_000;
/// Timeout for reading one chunk.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Censuses that a node has completed since the check began.
#[derive(Default)]
struct Seen {
    last: Option<Timestamp>,
    censuses: u32,
}

impl World {
    /// Waits until the jobs have repaired everything, and then verifies every copy.
    pub fn settle(&mut self) -> Result<(), String> {
        let mut seen: BTreeMap<HostId, Seen> = BTreeMap::new();
        self.until("repair does not end", |world| {
            let ids = world.ids();
            let nodes = world.node_count();
            ids.len() == nodes && ids.into_iter().filter(|id| world.is_settled(*id, &mut seen)).count() == nodes
        })?;
        for id in self.ids() {
            let host = &self.hosts[id - 1];
            let (Some(up), Some(parts)) = (&host.up, host.parts()) else { return Err(format!("node {id} is down")) };
            let looked = up.runtime.spawn(missing(parts.clone()));
            for what in self.wait(looked, "the check of every copy")? {
                self.book.violation(format!("node {id}: {what}"));
            }
        }
        Ok(())
    }

    /// Whether a node has compared everything it holds with the index, has scrubbed it all if the run has bit rot, and misses no copy. It takes two censuses,
    /// because only the second is sure to have begun after the check did.
    fn is_settled(&self, id: HostId, seen: &mut BTreeMap<HostId, Seen>) -> bool {
        let Some(parts) = self.hosts[id - 1].parts() else { return false };
        let figures = parts.figures.snapshot();
        let seen = seen.entry(id).or_default();
        let rots = matches!(self.weather, Weather::Disks | Weather::All | Weather::Long);
        if figures.census.ended != seen.last {
            *seen = Seen { last: figures.census.ended, censuses: seen.censuses + 1 };
        }
        let is_scrubbed = !rots || figures.scrub.whole_since.is_some();
        seen.censuses >= 2 && is_scrubbed && parts.missing_copies() == Some(0)
    }

    /// Waits until all nodes of each cell have the same index.
    pub fn same_everywhere(&mut self) -> Result<(), String> {
        self.until("the nodes' indexes differ", |world| {
            CELLS.iter().all(|cell| {
                let rows = |id: HostId| Some(recount::rows(&world.hosts[id - 1].parts()?.replica));
                let states: Vec<_> = world.ids_in(cell).into_iter().map(rows).collect();
                states.iter().all(|state| state.is_some() && *state == states[0])
            })
        })
    }
}

/// The chunks that the index places on this node, but that are missing or damaged here.
async fn missing(parts: Parts) -> Vec<String> {
    let mut wrong = Vec::new();
    for chunk in named(&parts.replica).into_iter().filter(|chunk| parts.cell.chunks.is_placed_here(*chunk)) {
        let deadline = parts.cell.env.clock.now() + TIMEOUT;
        match parts.cell.chunks.local().verify(chunk, deadline).await {
            Ok(Health::Whole { .. }) => {}
            Ok(Health::Missing) => wrong.push(format!("a copy of {chunk} is missing after repair")),
            Ok(Health::Damaged { why }) => wrong.push(format!("a copy of {chunk} is damaged after repair: {why}")),
            Err(error) => wrong.push(format!("a copy of {chunk} cannot be read after repair: {error}")),
        }
    }
    wrong
}

/// The copies and shards that the index places on a node, but that are on none of its disks in service. Leaves out the
/// shards that have to wait for a new disk.
pub fn absent(replica: &Replica, chunks: &ChunkStore) -> Vec<ChunkId> {
    let is_absent = |id: &ChunkId| chunks.is_placed_here(*id) && !chunks.local().has(*id) && !lacks_disk(chunks, *id);
    named(replica).into_iter().filter(is_absent).collect()
}

/// The ids of all copies and shards that the referenced blobs need.
pub fn named(replica: &Replica) -> Vec<ChunkId> {
    let bytes = Bytes::new(IndexView::new(replica.local_view()), GRACE).expect("memory");
    let mut ids = Vec::new();
    for (blob, len, chunk_bytes) in named_blobs(replica) {
        let coding = bytes.coding(blob).expect("memory");
        if coding.as_ref().is_none_or(|row| row.phase == Phase::Coded) {
            ids.extend(chunks_of(blob, len, chunk_bytes));
        }
        if let Some(row) = coding {
            ids.extend(chunks_of(blob, len, chunk_bytes).flat_map(|chunk| chunk.shards(row.scheme)));
        }
    }
    ids
}

/// Every blob that the index references, with its stored length and chunk size.
pub fn named_blobs(replica: &Replica) -> Vec<(BlobId, u64, u32)> {
    let bytes = Bytes::new(IndexView::new(replica.local_view()), GRACE).expect("memory");
    let (rows, _) = bytes.blobs(0.into(), MANY, MANY as u64).expect("memory");
    let named = rows.into_iter().filter_map(|(blob, state)| match state {
        BlobState::Named { len, chunk_bytes, .. } => Some((blob, len, chunk_bytes)),
        BlobState::Released { .. } => None,
    });
    named.collect()
}

pub fn chunks_of(blob: BlobId, len: u64, chunk_bytes: u32) -> impl Iterator<Item = ChunkId> {
    let count = u32::try_from(chunk_count(len, chunk_bytes)).expect("few chunks");
    (0..count).map(move |index| ChunkId { blob: blob.into(), index })
}
