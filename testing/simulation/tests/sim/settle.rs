//! Checks after all faults: every copy that should exist is whole, and all nodes have the same index.

use crate::{
    faults::{SLOTS, Weather},
    host::{GRACE, Parts},
    net::HostId,
    recount,
    world::World,
};
use bulkhead_cell_chunks::{ChunkId, Health};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    bytes::{Bytes, chunk_count},
};
use bulkhead_model::Timestamp;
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
            let (ids, slots) = (world.ids(), world.weather.slots());
            ids.len() == slots && ids.into_iter().filter(|id| world.is_settled(*id, &mut seen)).count() == slots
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
        let (figures, seen) = (parts.figures.snapshot(), seen.entry(id).or_default());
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
            let parts: Vec<_> = world.ids().into_iter().filter_map(|id| world.hosts[id - 1].parts()).collect();
            let states: Vec<_> = parts.iter().map(|parts| recount::rows(&parts.replica)).collect();
            let is_same = |cell: &[Vec<_>]| cell.iter().all(|state| *state == cell[0]);
            states.len() == world.weather.slots() && states.chunks(SLOTS).all(is_same)
        })
    }
}

/// The chunks that the index places on this node, but that are missing or damaged here.
async fn missing(parts: Parts) -> Vec<String> {
    let chunks = match named(&parts) {
        Ok(chunks) => chunks,
        Err(error) => return vec![format!("the index cannot be read: {error}")],
    };
    let mut wrong = Vec::new();
    for chunk in chunks.into_iter().filter(|chunk| parts.cell.chunks.is_placed_here(*chunk)) {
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

/// Every chunk that the index references.
fn named(parts: &Parts) -> Result<Vec<ChunkId>, bulkhead_replica::StoreError> {
    let (rows, _) = Bytes::new(parts.cell.index.local(), GRACE)?.blobs(0.into(), MANY, MANY as u64)?;
    let chunks = |(blob, state): &(_, BlobState)| {
        let count = match state {
            BlobState::Named { len, chunk_bytes, .. } => chunk_count(*len, *chunk_bytes),
            BlobState::Released { .. } => 0,
        };
        let blob = u128::from(*blob);
        (0..u32::try_from(count).unwrap_or(u32::MAX)).map(move |index| ChunkId { blob, index })
    };
    Ok(rows.iter().flat_map(chunks).collect())
}
