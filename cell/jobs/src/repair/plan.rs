//! Decides which missing copies and shards are made, and in which order. Pure.

use crate::survey::{Survey, first_sibling};
use bulkhead_cell_chunks::{ChunkId, RepairRequest, Topology, erasure::shard_len, repairs::MissingChunk};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    bytes::{Bytes, Verdict, chunk_count},
    keys,
};
use bulkhead_model::api::cell::Member;
use bulkhead_replica::{Reader, StoreError};
use std::collections::BTreeMap;

/// Whether a chunk that lacks a copy is needed, according to the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// It is referenced: make the copy.
    Copy(RepairRequest),
    /// The index cannot tell yet, for example because the blob is still being uploaded or coded. Ask again later.
    Later,
    /// Nobody needs it.
    Nothing,
}

/// Whether the index needs a copy or a shard. The request for a shard has the length of the whole chunk.
pub fn need<R: Reader>(bytes: &Bytes<R>, chunk: ChunkId) -> Result<Need, StoreError> {
    let blob = chunk.blob.into();
    // A released chunk is not copied any more. During the grace period the remaining copies serve the reads that have begun.
    if let Some(BlobState::Released { .. }) = bytes.state(blob)? {
        return Ok(Need::Nothing);
    }
    match bytes.verdicts(blob)?.of(chunk.as_shard().is_some()) {
        Verdict::Free => return Ok(Need::Nothing),
        Verdict::Kept => return Ok(Need::Later),
        Verdict::Needed => {}
    }
    let Some(BlobState::Named { bucket, len, chunk_bytes, .. }) = bytes.state(blob)? else { return Ok(Need::Later) };
    if u64::from(chunk.whole().index) >= chunk_count(len, chunk_bytes) {
        return Ok(Need::Nothing);
    }
    let view = bytes.view().reader();
    let account = match keys::buckets::state(bucket).get(view)? {
        Some(state) => Some(state.owner),
        None => keys::undo::shares(blob).get(view)?.map(|shares| shares.account),
    };
    let account = account.or(keys::sharing::blob(blob).get(view)?.map(|shared| shared.account));
    // The bucket is deleted, and the rows of its uploads are being deleted.
    let Some(account) = account else { return Ok(Need::Later) };
    let left = len - u64::from(chunk.whole().index) * u64::from(chunk_bytes);
    let len = u32::try_from(left).unwrap_or(u32::MAX).min(chunk_bytes);
    Ok(Need::Copy(RepairRequest { chunk, account, len }))
}

/// A copy to be made, or the shards of one chunk that are to be rebuilt for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    /// For shards, this has the id of the chunk's first shard.
    pub wanted: RepairRequest,
    /// The copy, or the missing shards.
    pub ids: Vec<ChunkId>,
    pub to: Member,
    /// See [`crate::survey::Margin::spare`].
    pub spare: Option<usize>,
}

impl Task {
    pub fn is_coded(&self) -> bool {
        self.wanted.chunk.as_shard().is_some()
    }

    /// The length of the copy, or of each shard.
    pub fn record_len(&self) -> u32 {
        self.wanted.chunk.as_shard().map_or(self.wanted.len, |shard| shard_len(shard.scheme, self.wanted.len))
    }
}

/// The missing copies, by what is to be done with them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Copies to make, first those of the chunks with the least margin.
    pub tasks: Vec<Task>,
    /// Copies that exist already, or that belong on another node now.
    pub settled: Vec<MissingChunk>,
    /// Number of copies that wait because their node does not answer.
    pub waiting: usize,
}

/// Sorts the missing copies, and orders those that are to be made.
pub fn plan(missing: &[(MissingChunk, RepairRequest)], survey: &Survey, topology: &Topology) -> Plan {
    let mut plan = Plan::default();
    let mut positions = BTreeMap::new();
    for (copy, wanted) in missing {
        let Some(to) = topology.replicas(copy.chunk).into_iter().find(|member| member.node == copy.node) else {
            plan.settled.push(*copy);
            continue;
        };
        match survey.has(to.node, copy.chunk) {
            Some(true) => {
                plan.settled.push(*copy);
                continue;
            }
            None => {
                plan.waiting += 1;
                continue;
            }
            Some(false) => {}
        }
        let chunk = first_sibling(copy.chunk);
        let position = *positions.entry((chunk, to.node)).or_insert(plan.tasks.len());
        if position == plan.tasks.len() {
            let wanted = RepairRequest { chunk, ..*wanted };
            let spare = survey.margin(chunk, topology).spare;
            plan.tasks.push(Task { wanted, ids: Vec::new(), to: to.clone(), spare });
        }
        plan.tasks[position].ids.push(copy.chunk);
    }
    plan.tasks.sort_by_key(|task| task.spare);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{AccountId, NodeId};

    const ACCOUNT: u64 = AccountId::FIRST;

    fn members() -> Vec<Member> {
        let member = |(node, az): (u64, &str)| Member {
            node: NodeId(node),
            az: az.parse().expect("a label"),
            peer: ([127, 0, 0, 1], 1).into(),
        };
        [(1, "az-a"), (2, "az-b"), (3, "az-c")].map(member).to_vec()
    }

    fn chunk(number: u128) -> ChunkId {
        ChunkId { blob: number, index: 0 }
    }

    fn missing(number: u128, node: u64) -> (MissingChunk, RepairRequest) {
        let account = AccountId::new(ACCOUNT).expect("in range");
        let copy = MissingChunk { chunk: chunk(number), node: NodeId(node) };
        (copy, RepairRequest { chunk: chunk(number), account, len: 1 })
    }

    fn survey(held: &[(u64, &[u128])]) -> Survey {
        let held = held.iter().map(|(node, chunks)| (NodeId(*node), chunks.iter().copied().map(chunk).collect()));
        Survey { held: held.collect() }
    }

    #[test]
    fn the_chunk_with_the_fewest_copies_comes_first() {
        let survey = survey(&[(1, &[]), (2, &[1, 3]), (3, &[1, 2])]);
        let plan =
            plan(&[missing(1, 1), missing(2, 1), missing(2, 2), missing(3, 1)], &survey, &Topology::new(members()));
        let order: Vec<_> =
            plan.tasks.iter().map(|task| (task.wanted.chunk.blob, task.to.node.0, task.spare)).collect();
        assert_eq!(order, [(2, 1, Some(0)), (2, 2, Some(0)), (3, 1, Some(0)), (1, 1, Some(1))]);
        assert_eq!(plan.settled, []);
    }

    #[test]
    fn a_node_that_does_not_answer_counts_as_no_copy() {
        let silent = plan(&[missing(1, 1)], &survey(&[(1, &[]), (2, &[])]), &Topology::new(members()));
        assert_eq!(silent.tasks[0].spare, None);
    }

    #[test]
    fn copies_of_a_node_that_does_not_answer_wait() {
        let plan = plan(&[missing(1, 1), missing(1, 2)], &survey(&[(2, &[]), (3, &[1])]), &Topology::new(members()));
        assert_eq!((plan.tasks.len(), plan.tasks[0].to.node, plan.waiting), (1, NodeId(2), 1));
    }

    #[test]
    fn what_is_there_or_placed_elsewhere_is_settled() {
        let survey = survey(&[(1, &[1]), (2, &[]), (3, &[])]);
        let plan = plan(&[missing(1, 1), missing(2, 9)], &survey, &Topology::new(members()));
        assert_eq!((plan.tasks, plan.settled), (vec![], vec![missing(1, 1).0, missing(2, 9).0]));
    }
}
