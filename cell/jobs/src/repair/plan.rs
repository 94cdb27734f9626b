//! Decides which missing copies and shards are repaired, and in which order. Has no side effects.

use crate::chunk_survey::{ChunkSurvey, first_shard_or_chunk};
use bulkhead_cell_chunks::{ChunkId, RepairRequest, Topology, erasure::shard_len, repair_queue::MissingCopy};
use bulkhead_cell_index::{
    blob_liveness::{BlobLiveness, GcVerdict, chunk_count},
    bookkeeping::BlobState,
    keys,
};
use bulkhead_model::api::cell::Member;
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::BTreeMap;

/// Whether a missing copy or shard must be repaired, according to the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairNeed {
    /// The chunk is referenced, so the copy must be made.
    Needed(RepairRequest),
    /// The index cannot decide yet, for example because the blob is still being uploaded or coded. Check again later.
    Undecided,
    /// The chunk is no longer needed.
    Unneeded,
}

/// Determines from the index whether a missing copy or shard must be repaired. For a shard, the returned request has
/// the length of the whole chunk.
pub fn repair_need<R: StateReader>(blob_liveness: &BlobLiveness<R>, chunk: ChunkId) -> Result<RepairNeed, StoreError> {
    let blob = chunk.blob.into();
    // Do not repair the chunk of a deleted blob. During the grace period, the remaining copies are enough for the reads
    // that are already running.
    if let Some(BlobState::Released { .. }) = blob_liveness.state(blob)? {
        return Ok(RepairNeed::Unneeded);
    }

    match blob_liveness.verdicts(blob)?.for_copy_or_shard(chunk.as_shard().is_some()) {
        GcVerdict::Collectable => return Ok(RepairNeed::Unneeded),
        GcVerdict::NotYetCollectable => return Ok(RepairNeed::Undecided),
        GcVerdict::Referenced => {}
    }

    let Some(BlobState::Referenced { bucket, len, chunk_bytes, .. }) = blob_liveness.state(blob)? else {
        return Ok(RepairNeed::Undecided);
    };
    if u64::from(chunk.whole_chunk_id().index) >= chunk_count(len, chunk_bytes) {
        return Ok(RepairNeed::Unneeded);
    }

    let view = blob_liveness.view().reader();
    let account = match keys::buckets::state(bucket).get(view)? {
        Some(state) => Some(state.owner),
        None => keys::undo::ref_counts(blob).get(view)?.map(|ref_counts| ref_counts.account),
    };

    let account = account.or(keys::sharing::shared_blob(blob).get(view)?.map(|shared| shared.account));
    // No owner was found, because the bucket was deleted and the rows of its uploads are still being removed.
    let Some(account) = account else { return Ok(RepairNeed::Undecided) };
    let remaining = len - u64::from(chunk.whole_chunk_id().index) * u64::from(chunk_bytes);
    let len = u32::try_from(remaining).unwrap_or(u32::MAX).min(chunk_bytes);
    Ok(RepairNeed::Needed(RepairRequest { chunk_id: chunk, account, chunk_len: len }))
}

/// A chunk copy to be made, or the shards of one chunk that are to be rebuilt for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairTask {
    /// For shards, this has the id of the chunk's first shard.
    pub request: RepairRequest,
    /// The copy, or the missing shards.
    pub missing_ids: Vec<ChunkId>,
    pub target: Member,
    /// The number of further copies or shards that the chunk can lose; `None` if too few were found to read it. See
    /// [`crate::chunk_survey::RedundancyMargin::tolerable_losses`].
    pub tolerable_losses: Option<usize>,
}

impl RepairTask {
    pub fn rebuilds_shards(&self) -> bool {
        self.request.chunk_id.as_shard().is_some()
    }

    /// The length of the copy, or of each shard.
    pub fn copy_or_shard_len(&self) -> u32 {
        self.request
            .chunk_id
            .as_shard()
            .map_or(self.request.chunk_len, |shard| shard_len(shard.scheme, self.request.chunk_len))
    }
}

/// The missing copies, grouped by the action that they need.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RepairPlan {
    /// The copies to make, starting with those of the chunks with the least redundancy.
    pub tasks: Vec<RepairTask>,
    /// Copies that exist already, or that belong on another node now.
    pub resolved: Vec<MissingCopy>,
    /// The number of copies that wait because their node does not respond.
    pub waiting_count: usize,
}

/// Classifies the missing copies, and orders those that are to be made.
pub fn plan_repairs(missing: &[(MissingCopy, RepairRequest)], survey: &ChunkSurvey, topology: &Topology) -> RepairPlan {
    let mut plan = RepairPlan::default();
    let mut task_indexes = BTreeMap::new();
    for (copy, request) in missing {
        let Some(target) = topology.replica_nodes(copy.chunk_id).into_iter().find(|member| member.node == copy.node)
        else {
            plan.resolved.push(*copy);
            continue;
        };

        match survey.node_has_chunk(target.node, copy.chunk_id) {
            Some(true) => {
                plan.resolved.push(*copy);
                continue;
            }
            None => {
                plan.waiting_count += 1;
                continue;
            }
            Some(false) => {}
        }

        let chunk = first_shard_or_chunk(copy.chunk_id);
        let task_index = *task_indexes.entry((chunk, target.node)).or_insert(plan.tasks.len());
        if task_index == plan.tasks.len() {
            let request = RepairRequest { chunk_id: chunk, ..*request };
            let tolerable_losses = survey.redundancy_margin(chunk, topology).tolerable_losses;
            plan.tasks.push(RepairTask { request, missing_ids: Vec::new(), target: target.clone(), tolerable_losses });
        }

        plan.tasks[task_index].missing_ids.push(copy.chunk_id);
    }

    plan.tasks.sort_by_key(|task| task.tolerable_losses);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_chunks::peer_transport::loopback_members;
    use bulkhead_model::{AccountId, NodeId};

    const ACCOUNT: u64 = AccountId::FIRST;

    fn chunk(number: u128) -> ChunkId {
        ChunkId { blob: number, index: 0 }
    }

    fn missing(number: u128, node: u64) -> (MissingCopy, RepairRequest) {
        let account = AccountId::new(ACCOUNT).expect("in range");
        let copy = MissingCopy { chunk_id: chunk(number), node: NodeId(node) };
        (copy, RepairRequest { chunk_id: chunk(number), account, chunk_len: 1 })
    }

    fn survey_with_chunks(stored: &[(u64, &[u128])]) -> ChunkSurvey {
        let stored = stored.iter().map(|(node, chunks)| (NodeId(*node), chunks.iter().copied().map(chunk).collect()));
        ChunkSurvey { chunks_by_node: stored.collect() }
    }

    #[test]
    fn chunk_with_the_fewest_copies_comes_first() {
        let survey = survey_with_chunks(&[(1, &[]), (2, &[1, 3]), (3, &[1, 2])]);
        let plan = plan_repairs(
            &[missing(1, 1), missing(2, 1), missing(2, 2), missing(3, 1)],
            &survey,
            &Topology::new(loopback_members(3)),
        );
        let order: Vec<_> = plan
            .tasks
            .iter()
            .map(|task| (task.request.chunk_id.blob, task.target.node.0, task.tolerable_losses))
            .collect();
        assert_eq!(order, [(2, 1, Some(0)), (2, 2, Some(0)), (3, 1, Some(0)), (1, 1, Some(1))]);
        assert_eq!(plan.resolved, []);
    }

    #[test]
    fn unresponsive_node_counts_as_no_copy() {
        let repair_plan = plan_repairs(
            &[missing(1, 1)],
            &survey_with_chunks(&[(1, &[]), (2, &[])]),
            &Topology::new(loopback_members(3)),
        );
        assert_eq!(repair_plan.tasks[0].tolerable_losses, None);
    }

    #[test]
    fn copies_for_an_unresponsive_node_wait() {
        let plan = plan_repairs(
            &[missing(1, 1), missing(1, 2)],
            &survey_with_chunks(&[(2, &[]), (3, &[1])]),
            &Topology::new(loopback_members(3)),
        );
        assert_eq!((plan.tasks.len(), plan.tasks[0].target.node, plan.waiting_count), (1, NodeId(2), 1));
    }

    #[test]
    fn copies_that_exist_or_belong_on_another_node_are_resolved() {
        let survey = survey_with_chunks(&[(1, &[1]), (2, &[]), (3, &[])]);
        let plan = plan_repairs(&[missing(1, 1), missing(2, 9)], &survey, &Topology::new(loopback_members(3)));
        assert_eq!((plan.tasks, plan.resolved), (vec![], vec![missing(1, 1).0, missing(2, 9).0]));
    }
}
