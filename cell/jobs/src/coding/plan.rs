//! Pure functions that choose the blobs that a node erasure-codes next.

use super::{QueueEntry, next_page_start};
use bulkhead_cell_index::{
    coding::CodingQueuePosition,
    record::{BlobId, Segment},
};
use bulkhead_cell_limits::{
    PART_BYTES_MAX,
    coding::{CODING_BATCH_BLOBS_MAX, CODING_BATCH_BYTES_MAX, THROTTLED_BYTES_PER_SECOND},
};
use bulkhead_model::{
    NodeId, Timestamp,
    raw_space::{RawSpaceBudget, RawSpaceUsage},
};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct CodingBatch {
    pub blobs: Vec<Segment>,
    /// Where the scan of the queue continues, or `None` if the scan is complete.
    pub next: Option<CodingQueuePosition>,
    /// A blob was left out because its shards do not fit yet.
    pub is_out_of_space: bool,
}

/// Selects the blobs that are due from a page of the queue of blobs that wait for coding. All blobs are due while raw
/// disk space is short.
pub fn select_batch(
    entries: &[QueueEntry],
    now: Timestamp,
    budget: &RawSpaceBudget,
    mut usage: RawSpaceUsage,
    is_eligible: impl Fn(BlobId) -> bool,
) -> CodingBatch {
    let mut batch = CodingBatch::default();
    let mut bytes = 0;
    let is_space_short = budget.is_low_on_space(usage);
    for &(due_at, segment) in entries {
        if due_at > now && !is_space_short {
            return batch;
        }
        if !is_eligible(segment.blob) {
            continue;
        }
        if batch.blobs.len() == CODING_BATCH_BLOBS_MAX || (bytes > 0 && bytes + segment.len > CODING_BATCH_BYTES_MAX) {
            return CodingBatch { next: Some((due_at, segment.blob)), ..batch };
        }

        if budget.has_room_to_erasure_code(usage, segment.len) {
            usage.awaiting_coding = usage.awaiting_coding.saturating_sub(segment.len);
            usage.copies_and_shards += segment.len;
            bytes += segment.len;
            batch.blobs.push(segment);
        } else {
            batch.is_out_of_space = true;
        }
    }

    CodingBatch { next: next_page_start(entries).filter(|_| !batch.is_out_of_space), ..batch }
}

/// Returns whether there is enough space for all nodes to code blobs concurrently. This needs a margin, because the
/// index does not count the shards of a batch until the batch is complete.
pub fn has_space_for_all_nodes_to_code(budget: &RawSpaceBudget, usage: RawSpaceUsage, node_count: usize) -> bool {
    // The space budget always admits one blob, of any length, while no blob has both copies and shards. If several
    // nodes relied on that at once, they could exceed the budget, so assume that at least one byte is in that phase.
    let usage = RawSpaceUsage { copies_and_shards: usage.copies_and_shards.max(1), ..usage };
    budget.has_room_to_erasure_code(usage, usage.awaiting_coding.min(node_count as u64 * PART_BYTES_MAX))
}

/// The node that codes a blob. Nodes that disagree about `nodes` may both code it, which is harmless.
pub fn assignee(blob: BlobId, nodes: &[NodeId]) -> Option<NodeId> {
    let hash = (blob.epoch.0 ^ blob.number).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    Some(nodes[(hash as usize).checked_rem(nodes.len())?])
}

/// Returns a node's maximum coding rate in bytes per second. `throughput_share` is the node's share of the cell's
/// declared throughput, in the same unit.
///
/// Coding needs CPU time and network bandwidth, which the disks' own rate limits do not account for. While tenants use
/// the node, coding therefore runs only fast enough to keep up with their writes.
pub fn rate_limit(
    force_min_rate: bool,
    has_tenant_traffic: bool,
    disk_count: usize,
    throughput_share: u64,
) -> Option<u64> {
    let min_rate = THROTTLED_BYTES_PER_SECOND * disk_count as u64;
    if force_min_rate { Some(min_rate) } else { has_tenant_traffic.then(|| min_rate.max(throughput_share)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_limits::coding::CODING_QUEUE_PAGE_ENTRIES;
    use bulkhead_model::erasure::ErasureScheme;

    /// Blobs of 100 bytes that are due one millisecond apart.
    fn queue(count: usize) -> Vec<QueueEntry> {
        let segment = |number: u64| Segment { blob: u128::from(number).into(), len: 100, chunk_bytes: 100 };
        (1..).map(|number| (Timestamp(number), segment(number))).take(count).collect()
    }

    #[test]
    fn coding_rate_under_tenant_load_keeps_up_with_declared_throughput() {
        let min_rate = 3 * THROTTLED_BYTES_PER_SECOND;
        assert_eq!(rate_limit(false, false, 3, 1 << 30), None);
        assert_eq!([1, 1 << 30].map(|share| rate_limit(false, true, 3, share)), [Some(min_rate), Some(1 << 30)]);
        assert_eq!(rate_limit(true, true, 3, 1 << 30), Some(min_rate));
    }

    #[test]
    fn young_blobs_are_coded_only_when_space_is_short_and_they_fit() {
        let budget = RawSpaceBudget::new(ErasureScheme::FivePlusFour, 10_000).with_blob_bytes_max(100);
        for (shards_only, expected) in [(0, (2, false, true)), (8_900, (5, false, true)), (9_500, (1, true, false))] {
            let usage = RawSpaceUsage { awaiting_coding: 500, shards_only, ..RawSpaceUsage::default() };
            let CodingBatch { blobs, is_out_of_space, .. } =
                select_batch(&queue(5), Timestamp(2), &budget, usage, |_| true);
            assert_eq!(
                (blobs.len(), is_out_of_space, has_space_for_all_nodes_to_code(&budget, usage, 3)),
                expected,
                "{shards_only}"
            );
        }
    }

    #[test]
    fn one_pass_of_each_node_covers_a_long_queue_exactly_once() {
        let entries = queue(CODING_QUEUE_PAGE_ENTRIES * 3);
        let nodes = Vec::from_iter((1..=18).map(NodeId));
        let budget = RawSpaceBudget::new(ErasureScheme::FivePlusFour, 1 << 40);
        let mut coded_blobs = Vec::new();
        for nodes in [&nodes[..3], &nodes[..]] {
            for &node in nodes {
                let mut next = Some((Timestamp(0), BlobId::from(0)));
                while let Some(from) = next {
                    let rest = entries.iter().copied().filter(|(due_at, segment)| (*due_at, segment.blob) >= from);
                    let page: Vec<_> = rest.take(CODING_QUEUE_PAGE_ENTRIES).collect();
                    let is_assigned = |blob| assignee(blob, nodes) == Some(node);
                    let selected_batch =
                        select_batch(&page, Timestamp(u64::MAX), &budget, RawSpaceUsage::default(), is_assigned);
                    coded_blobs.extend(selected_batch.blobs);
                    next = selected_batch.next;
                }
            }

            coded_blobs.sort_by_key(|segment| segment.blob);
            assert!(coded_blobs.drain(..).eq(entries.iter().map(|(_, segment)| *segment)), "{} nodes", nodes.len());
        }
    }
}
