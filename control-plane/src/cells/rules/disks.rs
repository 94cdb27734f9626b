//! Decides whether a node may give up a disk without losing the last copy of a chunk, and whether a cell
//! can spare an AZ. Pure.

use super::margin::{Gap, is_decodable};
use bulkhead_model::{Az, CellId, NodeId, api::cell::NodeDisk, erasure::Scheme, text::count};

/// A node's report of the chunks that it should hold.
#[derive(Debug, Clone)]
pub struct Copies {
    pub node: NodeId,
    pub az: Az,
    /// Copies that repair has yet to make. `None` if the node did not answer, or is still counting.
    pub missing: Option<u64>,
    /// Chunks for which repair has found no source.
    pub without_source: u64,
    /// `None` if the node did not report its disks.
    pub disks: Option<Vec<NodeDisk>>,
    /// The number of disks that the node must be given before it can rebuild all its shards.
    pub disks_short: usize,
    /// The node lacks nothing except the shards for which it has no disk.
    pub is_settled: bool,
    /// `None` if the node reports no erasure coding.
    pub scheme: Option<Scheme>,
}

impl Copies {
    fn gap(&self) -> Gap {
        if self.missing == Some(0) {
            Gap::None
        } else if self.is_settled && self.disks_short > 0 {
            Gap::Disks(self.disks_short)
        } else {
            Gap::All
        }
    }
}

/// Whether the failed disks of a coded cell are within its margin. Nodes without a spare disk cannot repair their
/// shards, so under [`may_give_up`] alone, two such nodes would wait for each other forever.
pub fn is_within_margin(scheme: Scheme, all: &[Copies]) -> bool {
    // Chunks that are not coded need one AZ that has all its whole copies.
    let is_complete = |az: &Az| all.iter().all(|node| node.az != *az || node.gap() != Gap::All);
    all.iter().all(|node| node.without_source == 0)
        && all.iter().any(|node| is_complete(&node.az))
        && is_decodable(scheme, all.iter().map(|node| (&node.az, node.gap())))
}

/// Whether the other AZs have finished their repairs, and coded chunks stay readable without this one. If the caller
/// does not know the scheme, the one that the nodes report applies.
pub fn can_spare_az(scheme: Option<Scheme>, az: &Az, all: &[Copies]) -> bool {
    if all.iter().any(|node| node.az != *az && node.gap() == Gap::All) {
        return false;
    }
    let Some(scheme) = scheme.or_else(|| all.iter().find_map(|node| node.scheme)) else { return true };
    is_decodable(scheme, all.iter().map(|node| (&node.az, if node.az == *az { Gap::All } else { node.gap() })))
}

/// `owner` may give up a disk if it has all its chunks without that disk, or if the other AZs have all of theirs.
///
/// # Errors
/// The reason why the disk may hold a last copy.
pub fn may_give_up(cell: &CellId, owner: &Copies, is_in_service: bool, all: &[Copies]) -> Result<(), String> {
    if let Some(node) = all.iter().find(|node| node.without_source > 0) {
        return Err(format!("node {cell}-{} finds no copy of {}", node.node, count(node.without_source, "chunk")));
    }
    if !is_in_service && owner.missing == Some(0) {
        return Ok(());
    }
    all.iter().filter(|other| other.az != owner.az).try_for_each(|Copies { node, missing, .. }| match missing {
        Some(0) => Ok(()),
        Some(missing) => Err(format!("node {cell}-{node} lacks {}", count(missing, "chunk"))),
        None => Err(format!("node {cell}-{node} has not confirmed that it has all its chunks")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three nodes that are each short of some disks, or do not answer.
    fn short_of(disks: [Option<usize>; 3]) -> Vec<Copies> {
        let copies = |(node, short): (u64, Option<usize>)| Copies {
            node: NodeId(node),
            az: format!("az-{node}").parse().expect("a label"),
            missing: short.map(|short| short as u64 * 100),
            without_source: 0,
            disks: None,
            disks_short: short.unwrap_or(0),
            is_settled: short.is_some(),
            scheme: None,
        };
        (1..).zip(disks).map(copies).collect()
    }

    #[test]
    fn failed_disks_of_several_nodes_are_replaced_only_within_the_margin() {
        for (disks, is_allowed) in [
            ([Some(2), Some(2), Some(0)], true),
            ([Some(1), None, Some(0)], true),
            ([Some(2), None, Some(0)], false),
            ([Some(2), Some(1), Some(1)], true),
            ([Some(2), Some(2), Some(1)], false),
        ] {
            let mut all = short_of(disks);
            assert_eq!(is_within_margin(Scheme::FivePlusFour, &all), is_allowed, "{disks:?}");
            all[0].without_source = 1;
            assert!(!is_within_margin(Scheme::FivePlusFour, &all));
        }
    }

    #[test]
    fn a_node_that_is_still_repairing_may_lack_all_its_shards() {
        let mut all = short_of([Some(2), Some(1), Some(0)]);
        all[1].is_settled = false;
        assert!(!is_within_margin(Scheme::FivePlusFour, &all));
        assert!(!can_spare_az(Some(Scheme::FivePlusFour), &all[0].az, &all));
    }

    #[test]
    fn an_az_is_not_stopped_while_another_is_repairing() {
        let mut all = short_of([Some(0); 3]);
        for missing in [None, Some(1)] {
            all[1].missing = missing;
            assert!(!can_spare_az(None, &all[0].az, &all));
            assert!(can_spare_az(None, &all[1].az, &all));
        }
    }

    #[test]
    fn without_a_blueprint_the_reported_scheme_applies() {
        let mut all = short_of([Some(0), Some(2), Some(0)]);
        assert!(can_spare_az(None, &all[0].az, &all));
        all[2].scheme = Some(Scheme::FivePlusFour);
        assert!(!can_spare_az(None, &all[0].az, &all));
    }

    #[test]
    fn an_az_is_stopped_only_if_the_others_have_enough_shards() {
        for (scheme, disks, is_allowed) in [
            (Scheme::FivePlusFour, [Some(2), Some(1), Some(0)], true),
            (Scheme::FivePlusFour, [Some(0), Some(1), Some(1)], false),
            (Scheme::FivePlusFour, [Some(0), None, Some(0)], false),
            (Scheme::FourPlusTwo, [Some(1), Some(0), Some(0)], true),
            (Scheme::FourPlusTwo, [Some(0), Some(1), Some(0)], false),
        ] {
            let all = short_of(disks);
            assert_eq!(can_spare_az(Some(scheme), &all[0].az, &all), is_allowed, "{scheme}: {disks:?}");
        }
    }

    #[test]
    fn a_disk_is_given_up_only_if_its_chunks_are_known_to_have_other_copies() {
        for (missing, without_source, is_in_service, is_allowed) in [
            ([Some(0), None, None], 0, false, true),
            ([None, Some(0), Some(0)], 0, false, true),
            ([Some(0), Some(0), Some(0)], 0, true, true),
            ([Some(0), Some(0), None], 0, true, false),
            ([Some(3), Some(0), Some(1)], 0, false, false),
            ([None, None, Some(0)], 0, false, false),
            ([Some(0), Some(0), Some(0)], 1, false, false),
        ] {
            let copies = |(node, missing)| {
                let az = format!("az-{node}").parse().expect("a label");
                Copies {
                    node: NodeId(node),
                    az,
                    missing,
                    without_source,
                    disks: None,
                    disks_short: 0,
                    is_settled: false,
                    scheme: None,
                }
            };
            let all: Vec<_> = (1..).zip(missing).map(copies).collect();
            let verdict = may_give_up(&"c1".parse().expect("a label"), &all[0], is_in_service, &all);
            assert_eq!(verdict.is_ok(), is_allowed, "{all:?}, in service: {is_in_service}");
        }
    }
}
