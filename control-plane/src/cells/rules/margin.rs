//! Pure rules that decide whether the chunks of an erasure-coded cell have enough shards without some of its nodes and
//! disks.

use bulkhead_model::{Az, erasure::ErasureScheme};
use std::collections::BTreeMap;

/// How many of its shards of any one chunk a node may be unable to supply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingShards {
    None,
    /// The node lacks this many disks, and so may lack up to this many shards of a chunk.
    Disks(usize),
    All,
}

/// Returns whether every chunk can be decoded, even one that has a shard on each unavailable disk. `nodes` must list
/// every node of the cell.
pub fn is_decodable<'a>(scheme: ErasureScheme, nodes: impl Iterator<Item = (&'a Az, MissingShards)>) -> bool {
    let mut azs = BTreeMap::<&Az, Vec<MissingShards>>::new();
    nodes.for_each(|(az, gap)| azs.entry(az).or_default().push(gap));
    let available_per_az = azs.values().map(|gaps| {
        let shards_per_node = scheme.shards_per_az().div_ceil(gaps.len());
        let lost_shards = gaps.iter().map(|gap| match gap {
            MissingShards::None => 0,
            MissingShards::Disks(disks) => shards_per_node.min(*disks),
            MissingShards::All => shards_per_node,
        });
        scheme.shards_per_az().saturating_sub(lost_shards.sum())
    });

    available_per_az.sum::<usize>() >= scheme.data_shards()
}
