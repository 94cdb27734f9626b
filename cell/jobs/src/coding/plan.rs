//! Chooses the blobs that a node codes next. Pure.

use super::{Entry, next_page};
use bulkhead_cell_index::{
    coding::Position,
    record::{BlobId, Segment},
};
use bulkhead_cell_limits::{
    PART_BYTES_MAX,
    coding::{BATCH_BLOBS, BATCH_BYTES, BYTES_PER_SECOND_BUSY},
};
use bulkhead_model::{
    NodeId, Timestamp,
    raw_space::{RawBudget, RawUsage},
};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Batch {
    pub blobs: Vec<Segment>,
    /// Where the pass continues, or `None` if it is complete.
    pub next: Option<Position>,
    /// A blob was left out because its shards do not fit yet.
    pub lacks_space: bool,
}

/// Takes blobs that are due from a page of the queue. All blobs are due while raw space is short.
pub fn batch(
    entries: &[Entry],
    now: Timestamp,
    budget: &RawBudget,
    mut usage: RawUsage,
    is_wanted: impl Fn(BlobId) -> bool,
) -> Batch {
    let mut batch = Batch::default();
    let mut bytes = 0;
    let is_short = budget.is_short(usage);
    for &(due, segment) in entries {
        if due > now && !is_short {
            return batch;
        }
        if !is_wanted(segment.blob) {
            continue;
        }
        if batch.blobs.len() == BATCH_BLOBS || (bytes > 0 && bytes + segment.len > BATCH_BYTES) {
            return Batch { next: Some((due, segment.blob)), ..batch };
        }
        if budget.may_code(usage, segment.len) {
            usage.waiting = usage.waiting.saturating_sub(segment.len);
            usage.coded += segment.len;
            bytes += segment.len;
            batch.blobs.push(segment);
        } else {
            batch.lacks_space = true;
        }
    }
    Batch { next: next_page(entries).filter(|_| !batch.lacks_space), ..batch }
}

/// Whether there is space for all nodes to code at once. The index does not count a batch until it is complete.
pub fn has_space_for_all(budget: &RawBudget, usage: RawUsage, nodes: usize) -> bool {
    // The budget admits any length while nothing is coded, which is safe for one node only.
    let usage = RawUsage { coded: usage.coded.max(1), ..usage };
    budget.may_code(usage, usage.waiting.min(nodes as u64 * PART_BYTES_MAX))
}

/// The node that codes a blob. Nodes that disagree about `nodes` may both code it, which is harmless.
pub fn assignee(blob: BlobId, nodes: &[NodeId]) -> Option<NodeId> {
    let hash = (blob.epoch.0 ^ blob.number).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    Some(nodes[(hash as usize).checked_rem(nodes.len())?])
}

/// The highest rate of a node, whose `share` of the cell's declared throughput is also in bytes per second.
///
/// Coding needs CPU time and network bandwidth, which the pacing of disks does not notice. While tenants use the node,
/// it therefore runs only fast enough to keep up with their writes.
pub fn rate_limit(is_gentle: bool, is_used: bool, disks: usize, share: u64) -> Option<u64> {
    let floor = BYTES_PER_SECOND_BUSY * disks as u64;
    if is_gentle { Some(floor) } else { is_used.then(|| floor.max(share)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_limits::coding::PAGE_ENTRIES;
    use bulkhead_model::erasure::Scheme;

    /// Blobs of 100 bytes that are due one millisecond apart.
    fn queue(count: usize) -> Vec<Entry> {
        let segment = |number: u64| Segment { blob: u128::from(number).into(), len: 100, chunk_bytes: 100 };
        (1..).map(|number| (Timestamp(number), segment(number))).take(count).collect()
    }

    #[test]
    fn coding_beside_tenants_is_limited_but_keeps_up_with_their_declared_throughput() {
        let floor = 3 * BYTES_PER_SECOND_BUSY;
        assert_eq!(rate_limit(false, false, 3, 1 << 30), None);
        assert_eq!([1, 1 << 30].map(|share| rate_limit(false, true, 3, share)), [Some(floor), Some(1 << 30)]);
        assert_eq!(rate_limit(true, true, 3, 1 << 30), Some(floor));
    }

    #[test]
    fn young_blobs_are_coded_only_when_space_is_short_and_only_as_many_as_fit() {
        let budget = RawBudget::new(Scheme::FivePlusFour, 10_000).with_largest_blob(100);
        for (shards_only, expected) in [(0, (2, false, true)), (8_900, (5, false, true)), (9_500, (1, true, false))] {
            let usage = RawUsage { waiting: 500, shards_only, ..RawUsage::default() };
            let Batch { blobs, lacks_space, .. } = batch(&queue(5), Timestamp(2), &budget, usage, |_| true);
            assert_eq!((blobs.len(), lacks_space, has_space_for_all(&budget, usage, 3)), expected, "{shards_only}");
        }
    }

    #[test]
    fn one_pass_of_each_node_covers_a_long_queue_exactly_once() {
        let all = queue(PAGE_ENTRIES * 3);
        let nodes = Vec::from_iter((1..=18).map(NodeId));
        let budget = RawBudget::new(Scheme::FivePlusFour, 1 << 40);
        let mut coded = Vec::new();
        for nodes in [&nodes[..3], &nodes[..]] {
            for &node in nodes {
                let mut next = Some((Timestamp(0), BlobId::from(0)));
                while let Some(from) = next {
                    let rest = all.iter().copied().filter(|(due, segment)| (*due, segment.blob) >= from);
                    let page: Vec<_> = rest.take(PAGE_ENTRIES).collect();
                    let is_own = |blob| assignee(blob, nodes) == Some(node);
                    let taken = batch(&page, Timestamp(u64::MAX), &budget, RawUsage::default(), is_own);
                    coded.extend(taken.blobs);
                    next = taken.next;
                }
            }
            coded.sort_by_key(|segment| segment.blob);
            assert!(coded.drain(..).eq(all.iter().map(|(_, segment)| *segment)), "{} nodes", nodes.len());
        }
    }
}
