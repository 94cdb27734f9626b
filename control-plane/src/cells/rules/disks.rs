//! Pure rules that decide whether a disk can be removed without losing the last copy of a chunk, and whether a cell can
//! run without one AZ.

use super::decodability::{MissingShards, is_decodable};
use bulkhead_model::{Az, CellId, NodeId, api::cell::NodeDisk, erasure::ErasureScheme, text::format_count};

/// A node's report of the chunks that it should hold.
#[derive(Debug, Clone)]
pub struct ChunkReport {
    pub node: NodeId,
    pub az: Az,
    /// The number of chunk copies that repair has yet to make on the node. `None` if the node did not respond, or is
    /// still counting.
    pub missing_copies: Option<u64>,
    /// The number of chunks that repair cannot restore, because it has found no intact copy to read from.
    pub chunks_without_intact_copy: u64,
    /// `None` if the node did not report its disks.
    pub disks: Option<Vec<NodeDisk>>,
    /// The number of additional disks that the node needs before it can rebuild all its shards.
    pub missing_disks: usize,
    /// Whether repair has done all it can: the node has all its chunks, except the shards for which it has no disk.
    pub is_all_possible_repair_done: bool,
    /// `None` if the node reports no erasure coding.
    pub erasure_scheme: Option<ErasureScheme>,
}

impl ChunkReport {
    fn missing_shards(&self) -> MissingShards {
        if self.missing_copies == Some(0) {
            MissingShards::None
        } else if self.is_all_possible_repair_done && self.missing_disks > 0 {
            MissingShards::AtMost(self.missing_disks)
        } else {
            MissingShards::All
        }
    }
}

/// Returns whether all chunks of an erasure-coded cell remain readable without its failed disks.
///
/// This is a weaker condition than [`check_disk_removable`], which requires repair to have finished. A node without a
/// spare disk cannot finish repair, so under that rule alone, two such nodes would block each other's disk replacement
/// forever.
pub fn tolerates_failed_disks(erasure_scheme: ErasureScheme, reports: &[ChunkReport]) -> bool {
    // Chunks that are not erasure-coded need one AZ that has all its replicas.
    let has_finished_repair =
        |az: &Az| reports.iter().all(|node| node.az != *az || node.missing_shards() != MissingShards::All);
    reports.iter().all(|node| node.chunks_without_intact_copy == 0)
        && reports.iter().any(|node| has_finished_repair(&node.az))
        && is_decodable(erasure_scheme, reports.iter().map(|node| (&node.az, node.missing_shards())))
}

/// Returns whether the other AZs have finished their repairs, and erasure-coded chunks stay readable without `az`. If
/// `erasure_scheme` is `None`, the scheme that the nodes report is used.
pub fn can_stop_az(erasure_scheme: Option<ErasureScheme>, az: &Az, reports: &[ChunkReport]) -> bool {
    if reports.iter().any(|node| node.az != *az && node.missing_shards() == MissingShards::All) {
        return false;
    }
    let Some(erasure_scheme) = erasure_scheme.or_else(|| reports.iter().find_map(|node| node.erasure_scheme)) else {
        return true;
    };
    is_decodable(
        erasure_scheme,
        reports.iter().map(|node| (&node.az, if node.az == *az { MissingShards::All } else { node.missing_shards() })),
    )
}

/// Checks that a disk of the node `disk_node` can be removed: either that node has all its chunks without the disk, or
/// the other AZs have all of theirs.
///
/// # Errors
/// Returns the reason why the disk may hold the last copy of a chunk.
pub fn check_disk_removable(
    cell: &CellId,
    disk_node: &ChunkReport,
    is_disk_in_service: bool,
    reports: &[ChunkReport],
) -> Result<(), String> {
    if let Some(node) = reports.iter().find(|node| node.chunks_without_intact_copy > 0) {
        return Err(format!(
            "node {cell}-{} finds no copy of {}",
            node.node,
            format_count(node.chunks_without_intact_copy, "chunk")
        ));
    }

    if !is_disk_in_service && disk_node.missing_copies == Some(0) {
        return Ok(());
    }

    reports.iter().filter(|other| other.az != disk_node.az).try_for_each(
        |ChunkReport { node, missing_copies, .. }| match missing_copies {
            Some(0) => Ok(()),
            Some(missing_copies) => Err(format!("node {cell}-{node} lacks {}", format_count(missing_copies, "chunk"))),
            None => Err(format!("node {cell}-{node} has not confirmed that it has all its chunks")),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns reports of three nodes, each of which is missing the given number of disks, or does not respond
    /// (`None`).
    fn reports_with_missing_disks(disks: [Option<usize>; 3]) -> Vec<ChunkReport> {
        let make_report = |(node, missing_disks): (u64, Option<usize>)| ChunkReport {
            node: NodeId(node),
            az: format!("az-{node}").parse().expect("a valid name"),
            missing_copies: missing_disks.map(|missing_disks| missing_disks as u64 * 100),
            chunks_without_intact_copy: 0,
            disks: None,
            missing_disks: missing_disks.unwrap_or(0),
            is_all_possible_repair_done: missing_disks.is_some(),
            erasure_scheme: None,
        };

        (1..).zip(disks).map(make_report).collect()
    }

    #[test]
    fn failed_disks_are_tolerated_only_if_enough_shards_remain() {
        for (disks, is_allowed) in [
            ([Some(2), Some(2), Some(0)], true),
            ([Some(1), None, Some(0)], true),
            ([Some(2), None, Some(0)], false),
            ([Some(2), Some(1), Some(1)], true),
            ([Some(2), Some(2), Some(1)], false),
        ] {
            let mut reports = reports_with_missing_disks(disks);
            assert_eq!(tolerates_failed_disks(ErasureScheme::FivePlusFour, &reports), is_allowed, "{disks:?}");
            reports[0].chunks_without_intact_copy = 1;
            assert!(!tolerates_failed_disks(ErasureScheme::FivePlusFour, &reports));
        }
    }

    #[test]
    fn repairing_node_counts_as_missing_all_its_shards() {
        let mut reports = reports_with_missing_disks([Some(2), Some(1), Some(0)]);
        reports[1].is_all_possible_repair_done = false;
        assert!(!tolerates_failed_disks(ErasureScheme::FivePlusFour, &reports));
        assert!(!can_stop_az(Some(ErasureScheme::FivePlusFour), &reports[0].az, &reports));
    }

    #[test]
    fn az_is_not_stopped_while_another_is_repairing() {
        let mut reports = reports_with_missing_disks([Some(0); 3]);
        for missing_copies in [None, Some(1)] {
            reports[1].missing_copies = missing_copies;
            assert!(!can_stop_az(None, &reports[0].az, &reports));
            assert!(can_stop_az(None, &reports[1].az, &reports));
        }
    }

    #[test]
    fn scheme_reported_by_nodes_is_used_if_none_is_given() {
        let mut reports = reports_with_missing_disks([Some(0), Some(2), Some(0)]);
        assert!(can_stop_az(None, &reports[0].az, &reports));
        reports[2].erasure_scheme = Some(ErasureScheme::FivePlusFour);
        assert!(!can_stop_az(None, &reports[0].az, &reports));
    }

    #[test]
    fn az_is_stopped_only_if_other_azs_have_enough_shards() {
        for (erasure_scheme, disks, is_allowed) in [
            (ErasureScheme::FivePlusFour, [Some(2), Some(1), Some(0)], true),
            (ErasureScheme::FivePlusFour, [Some(0), Some(1), Some(1)], false),
            (ErasureScheme::FivePlusFour, [Some(0), None, Some(0)], false),
            (ErasureScheme::FourPlusTwo, [Some(1), Some(0), Some(0)], true),
            (ErasureScheme::FourPlusTwo, [Some(0), Some(1), Some(0)], false),
        ] {
            let reports = reports_with_missing_disks(disks);
            assert_eq!(
                can_stop_az(Some(erasure_scheme), &reports[0].az, &reports),
                is_allowed,
                "{erasure_scheme}: {disks:?}"
            );
        }
    }

    #[test]
    fn disk_is_removable_only_if_other_copies_are_confirmed() {
        for (missing_copies, chunks_without_intact_copy, is_disk_in_service, is_allowed) in [
            ([Some(0), None, None], 0, false, true),
            ([None, Some(0), Some(0)], 0, false, true),
            ([Some(0), Some(0), Some(0)], 0, true, true),
            ([Some(0), Some(0), None], 0, true, false),
            ([Some(3), Some(0), Some(1)], 0, false, false),
            ([None, None, Some(0)], 0, false, false),
            ([Some(0), Some(0), Some(0)], 1, false, false),
        ] {
            let make_report = |(node, missing_copies)| {
                let az = format!("az-{node}").parse().expect("a valid name");
                ChunkReport {
                    node: NodeId(node),
                    az,
                    missing_copies,
                    chunks_without_intact_copy,
                    disks: None,
                    missing_disks: 0,
                    is_all_possible_repair_done: false,
                    erasure_scheme: None,
                }
            };

            let reports: Vec<_> = (1..).zip(missing_copies).map(make_report).collect();
            let verdict =
                check_disk_removable(&"c1".parse().expect("a valid name"), &reports[0], is_disk_in_service, &reports);
            assert_eq!(verdict.is_ok(), is_allowed, "{reports:?}, in service: {is_disk_in_service}");
        }
    }
}
