//! `reclaim`: deletes most of the written objects. The space must be freed, and the remaining objects must be intact.
//! A chunk is stored as a record in an extent. Freeing the chunk leaves a dead record, which uses disk space until
//! compaction removes it. The drill checks that the dead records, removed or not, account for all freed chunks.

use super::{
    objects::{self, ObjectSet},
    redundancy::node_reports,
    runner::{Fixture, Scenario, poll},
};
use crate::{
    faults::ClusterOptions,
    limits::{SMALL_EXTENT_BYTES, SPACE_RECLAIM_TIMEOUT},
    service_under_test::ServiceOptions,
};
use anyhow::Context;
use bulkhead_api::CellStorage;
use bulkhead_loadtest::{clock, fleet::ProcessInfo, machine, report::parse_size};
use bulkhead_model::{Blueprint, NodeId, api::cell::NodeStorage};
use clap::Args;
use std::{collections::BTreeMap, path::Path};

const OBJECT_SIZE_RANGE: std::ops::RangeInclusive<u64> = 4 << 10..=16 << 20;
const DELETED_PERCENT: u32 = 90;
/// The data size of a full-scale run. The test prints its own size as a fraction of this.
const FULL_SCALE_BYTES: u64 = 50 << 30;
/// An extent is compacted if less than this percentage of its bytes is live.
const COMPACTION_LIVE_PERCENT_THRESHOLD: u64 = 70;
/// An extent that is still open for writing is closed and compacted when its dead bytes reach the extent size divided
/// by this number.
const OPEN_EXTENT_DEAD_BYTES_DIVISOR: u64 = 8;
const MIB: u64 = 1 << 20;

#[derive(Debug, Args)]
pub struct ReclaimOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Total size of the objects; they take three times as much on disk
    #[arg(long, value_parser = parse_size, default_value = "2GiB")]
    size: u64,
    /// Seed for object lengths and the choice of deleted objects
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// The storage stats of one node at one moment.
#[derive(Debug, Clone)]
struct NodeSample {
    chunks: u64,
    live_bytes: u64,
    dead_bytes: u64,
    /// The disk usage of the node's data directory, excluding reserved space.
    disk_bytes: u64,
    storage: NodeStorage,
}

/// Runs the test.
///
/// # Errors
/// Fails if space is not freed, an object is lost, or the counts do not agree.
pub async fn run(options: &ReclaimOptions) -> anyhow::Result<()> {
    let scenario =
        Scenario::new("reclaim", ClusterOptions::small_and_fast(), options.seed).requiring_bytes(options.size * 5);
    scenario.run(&options.service, async |fixture| run_scenario(fixture, options).await).await
}

async fn run_scenario(fixture: &mut Fixture, options: &ReclaimOptions) -> anyhow::Result<()> {
    let blueprint = std::fs::read_to_string(fixture.cluster.data_dir().join("blueprints/dev.toml"))?;
    let blueprint = Blueprint::parse(&blueprint)?;
    let lengths = objects::random_lengths(OBJECT_SIZE_RANGE, options.size, &mut fixture.rng);
    let mut objects = ObjectSet::new(&fixture.account);
    let write_stats = objects.write("object", &lengths).await?;
    let scale = FULL_SCALE_BYTES as f64 / options.size as f64;
    println!("written: {write_stats}; this is 1/{scale:.0} of 50 GiB");
    fixture.wait_for_full_redundancy().await?;

    let before = sample_nodes(fixture).await?;
    let written_chunks = count_chunks(&objects, &blueprint);
    print_samples("before", &before);
    anyhow::ensure!(
        before.values().all(|node| node.chunks >= written_chunks),
        "a node has fewer than {written_chunks} chunks"
    );

    let keys_to_delete = objects.random_subset(DELETED_PERCENT, &mut fixture.rng);
    let delete_stats = objects.delete(&keys_to_delete).await?;
    println!("deleted: {delete_stats}");

    let remaining_chunks = count_chunks(&objects, &blueprint);
    let deleted_at = clock::now();
    let check = async || check_reclaimed(&fixture.storage().await?, remaining_chunks);
    poll("the space is not free", SPACE_RECLAIM_TIMEOUT, check).await?;
    let elapsed = clock::now() - deleted_at;

    let after = sample_nodes(fixture).await?;
    print_samples("after", &after);
    println!(
        "the space was free {:.0} s after the deletion; {remaining_chunks} of {written_chunks} chunks are left",
        elapsed.as_secs_f64()
    );

    for (node_id, node) in &after {
        check_counts(node, before.get(node_id).context("the nodes are still the same")?)
            .with_context(|| format!("node {node_id}"))?;
    }

    let read_stats = objects.verify().await?;
    println!("reclaim passed: the remaining objects are intact: {read_stats}");
    Ok(())
}

/// Returns the number of chunks of all objects. In a cell of three nodes, every node stores every chunk.
fn count_chunks(objects: &ObjectSet, blueprint: &Blueprint) -> u64 {
    let sizes = &blueprint.sizes;
    let chunked_lengths = objects.length_by_key.values().filter(|length| **length > u64::from(sizes.inline_bytes_max));
    chunked_lengths.map(|length| length.div_ceil(u64::from(sizes.chunk_bytes))).sum()
}

async fn sample_nodes(fixture: &Fixture) -> anyhow::Result<BTreeMap<NodeId, NodeSample>> {
    let storage = fixture.storage().await?;
    let processes = fixture.nodes().await?;
    let sample_node = |node: &NodeStorage| {
        let process =
            processes.iter().find(|process| process.node == Some(node.node)).context("a node that is not listed")?;
        let (live_bytes, dead_bytes) = node.live_and_dead_bytes();
        let data_dir = ProcessInfo::data_dir(process)?;
        let disk_bytes = machine::disk_usage_bytes(&data_dir).saturating_sub(reserved_bytes(&data_dir));
        anyhow::Ok((
            node.node,
            NodeSample { chunks: node.chunks, live_bytes, dead_bytes, disk_bytes, storage: node.clone() },
        ))
    };

    node_reports(&storage).map(sample_node).collect()
}

/// Returns the disk space that does not depend on objects: the `start-room` file, which reserves space so that a node
/// can start on a full disk, and spare files that are kept for reuse as extents.
fn reserved_bytes(data_dir: &Path) -> u64 {
    let chunk_dir_entries =
        std::fs::read_dir(data_dir.join("chunks")).into_iter().flatten().flatten().map(|entry| entry.path());
    let spare_files = chunk_dir_entries.filter(|file| file.extension().is_some_and(|extension| extension == "new"));
    spare_files.chain([data_dir.join("start-room")]).map(|file| machine::disk_usage_bytes(&file)).sum()
}

fn print_samples(label: &str, nodes: &BTreeMap<NodeId, NodeSample>) {
    for (node_id, NodeSample { chunks, live_bytes, dead_bytes, disk_bytes, storage }) in nodes {
        let trash = &storage.trash;
        println!(
            "  {label}, node {node_id}: du {} MiB; {chunks} chunks, live {} MiB, dead {} MiB; freed {} chunks ({} \
             MiB); removed {} extents ({} MiB): {} records dead, {} moved, {} rescued",
            disk_bytes / MIB,
            live_bytes / MIB,
            dead_bytes / MIB,
            storage.freed_chunks,
            storage.freed_bytes / MIB,
            trash.removed_extents,
            trash.removed_bytes / MIB,
            trash.dead_records,
            trash.moved_records,
            trash.still_needed_records
        );
    }
}

/// Checks that every node holds exactly the chunks of the remaining objects, and that compaction has finished.
fn check_reclaimed(storage: &CellStorage, remaining_chunks: u64) -> anyhow::Result<()> {
    anyhow::ensure!(storage.nodes.iter().all(|node| node.storage.is_some()), "a node does not answer");
    for NodeStorage { node, chunks, trash, extents, .. } in node_reports(storage) {
        anyhow::ensure!(*chunks == remaining_chunks, "node {node} holds {chunks} chunks instead of {remaining_chunks}");
        anyhow::ensure!(trash.extents == 0, "node {node} has {} extents in trash", trash.extents);

        for extent in extents {
            if needs_compaction(&extent.state, extent.live_bytes, extent.dead_bytes) {
                anyhow::bail!("extent {} of node {node} has {} MiB to free", extent.extent, extent.dead_bytes / MIB);
            }
        }
    }
    Ok(())
}

fn needs_compaction(state: &str, live_bytes: u64, dead_bytes: u64) -> bool {
    let is_below_live_threshold = live_bytes * 100 < (live_bytes + dead_bytes) * COMPACTION_LIVE_PERCENT_THRESHOLD;
    is_below_live_threshold && (state != "open" || dead_bytes >= SMALL_EXTENT_BYTES / OPEN_EXTENT_DEAD_BYTES_DIVISOR)
}

/// Checks the counts of a node. The bytes of the freed chunks must exactly equal the bytes of the dead records that
/// compaction removed, plus those that remain in extents. The number of chunks that disappeared must equal the number
/// of freed chunks.
fn check_counts(after: &NodeSample, before: &NodeSample) -> anyhow::Result<()> {
    let NodeStorage { trash, freed_chunks, freed_bytes, .. } = &after.storage;
    anyhow::ensure!(
        trash.still_needed_records == 0,
        "{} records in trash were needed after all",
        trash.still_needed_records
    );
    let total_dead_bytes = trash.dead_bytes + after.dead_bytes;
    anyhow::ensure!(
        *freed_bytes == total_dead_bytes,
        "{freed_bytes} bytes were freed, but {} were removed as dead and {} lie dead in extents",
        trash.dead_bytes,
        after.dead_bytes
    );

    let newly_freed_chunks = freed_chunks - before.storage.freed_chunks;
    let removed_chunks = before.chunks - after.chunks;
    anyhow::ensure!(
        newly_freed_chunks == removed_chunks,
        "{newly_freed_chunks} chunks were freed since, and {removed_chunks} are gone"
    );

    let remaining_dead_records = freed_chunks.checked_sub(trash.dead_records);
    let remaining_dead_records = remaining_dead_records
        .with_context(|| format!("{} records were removed as dead, and {freed_chunks} freed", trash.dead_records))?;
    anyhow::ensure!(
        (remaining_dead_records == 0) == (after.dead_bytes == 0),
        "{remaining_dead_records} dead records take {} bytes",
        after.dead_bytes
    );

    let used_bytes = after.disk_bytes;
    let max_bytes = after.live_bytes * 100 / COMPACTION_LIVE_PERCENT_THRESHOLD + 3 * SMALL_EXTENT_BYTES;
    anyhow::ensure!(
        used_bytes < max_bytes + before.disk_bytes / 10,
        "{} MiB are still taken on the disk",
        used_bytes / MIB
    );

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extent_needs_compaction_only_with_enough_dead_bytes() {
        assert!(needs_compaction("sealed", 69, 31));
        assert!(!needs_compaction("sealed", 70, 30));
        assert!(!needs_compaction("open", 0, SMALL_EXTENT_BYTES / 8 - 1));
        assert!(needs_compaction("open", 0, SMALL_EXTENT_BYTES / 8));
    }
}
