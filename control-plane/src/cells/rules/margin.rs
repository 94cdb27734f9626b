//! Decides whether the chunks of a coded cell have enough shards without some of its nodes and disks. Pure.

use bulkhead_model::{Az, erasure::Scheme};
use std::collections::BTreeMap;

/// The shards of one chunk that a node may be unable to supply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gap {
    None,
    /// One shard for each of this many disks.
    Disks(usize),
    All,
}

/// Whether even the worst-placed chunk can be decoded. `nodes` must list every node of the cell.
pub fn is_decodable<'a>(scheme: Scheme, nodes: impl Iterator<Item = (&'a Az, Gap)>) -> bool {
    let mut azs = BTreeMap::<&Az, Vec<Gap>>::new();
    nodes.for_each(|(az, gap)| azs.entry(az).or_default().push(gap));
    let available = azs.values().map(|gaps| {
        let per_node = scheme.per_az().div_ceil(gaps.len());
        let lost = gaps.iter().map(|gap| match gap {
            Gap::None => 0,
            Gap::Disks(disks) => per_node.min(*disks),
            Gap::All => per_node,
        });
        scheme.per_az().saturating_sub(lost.sum())
    });
    available.sum::<usize>() >= scheme.data()
}
