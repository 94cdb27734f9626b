//! Pure rules that decide whether the chunks of an erasure-coded cell have enough shards without some of its nodes and
//! disks.

use bulkhead_model::{Az, erasure::ErasureScheme};
use std::collections::BTreeMap;

/// The number of shards of any one chunk that a node may be unable to supply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingShards {
    None,
    /// At most this many, because the node lacks this many disks.
    AtMost(usize),
    All,
}

/// Returns whether every chunk can be decoded, even one that has a shard on each unavailable disk. `nodes` must list
/// every node of the cell.
pub fn is_decodable<'a>(scheme: ErasureScheme, nodes: impl Iterator<Item = (&'a Az, MissingShards)>) -> bool {
    let mut azs = BTreeMap::<&Az, Vec<MissingShards>>::new();
    nodes.for_each(|(az, missing_shards)| azs.entry(az).or_default().push(missing_shards));
    let available_per_az = azs.values().map(|missing_per_node| {
        let shards_per_node = scheme.shards_per_az().div_ceil(missing_per_node.len());
        let lost_shards = missing_per_node.iter().map(|missing_shards| match missing_shards {
            MissingShards::None => 0,
            MissingShards::AtMost(disks) => shards_per_node.min(*disks),
            MissingShards::All => shards_per_node,
        });
        scheme.shards_per_az().saturating_sub(lost_shards.sum())
    });

    available_per_az.sum::<usize>() >= scheme.data_shards()
}
