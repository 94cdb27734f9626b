//! Decides whether a node may give up a disk without losing the last copy of a chunk. Pure.

use bulkhead_model::{Az, CellId, NodeId, text::count};

/// A node's report of the chunks that it should hold.
#[derive(Debug, Clone)]
pub struct Copies {
    pub node: NodeId,
    pub az: Az,
    /// Copies that repair has yet to make. `None` if the node did not answer, or is still counting.
    pub missing: Option<u64>,
    /// Chunks for which repair has found no source.
    pub without_source: u64,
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
                Copies { node: NodeId(node), az, missing, without_source }
            };
            let all: Vec<_> = (1..).zip(missing).map(copies).collect();
            let verdict = may_give_up(&"c1".parse().expect("a label"), &all[0], is_in_service, &all);
            assert_eq!(verdict.is_ok(), is_allowed, "{all:?}, in service: {is_in_service}");
        }
    }
}
