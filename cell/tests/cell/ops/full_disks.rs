//! Tests that a cell keeps accepting writes when its disks are as full as a blueprint allows.

use super::{
    harness::{TestCell, delete_request, test_data, wait_until},
    jobs::start_maintenance_jobs,
};
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_cell_limits::DISK_RESERVE_BYTES;
use bulkhead_cell_ops::delete_object;
use bulkhead_model::blueprint::sizing::DISK_FILL_PERCENT_MAX;
use std::sync::Arc;

const EXTENT_BYTES: u64 = 1 << 20;
/// The disk space beyond `DISK_RESERVE_BYTES`, which the chunk store keeps free. The test applies
/// `DISK_FILL_PERCENT_MAX` only to this space, because on a real disk the reserved space is negligible.
const USABLE_BYTES: u64 = 64 * EXTENT_BYTES;
const OBJECT_BYTES: usize = 60_000;
/// Each round of the test replaces one out of this many objects.
const REPLACEMENT_STRIDE: usize = 20;
/// Enough rounds to replace more data than fits in the free space, while over 70% of every extent stays in use.
/// Compaction must therefore reclaim space from nearly full extents.
const ROUNDS: usize = 4;

#[tokio::test(flavor = "multi_thread")]
async fn scattered_deletes_free_space_on_disks_85_percent_full() {
    let disk = |node| Arc::new(FaultyDisk::new(node, DISK_RESERVE_BYTES + EXTENT_BYTES + USABLE_BYTES));
    let cell = TestCell::start_with_extent_size(EXTENT_BYTES, |node, _| disk(node)).await;
    cell.create_bucket("bucket").await;
    cell.nodes.iter().for_each(|node| drop(start_maintenance_jobs(node)));

    let mut keys = Vec::new();
    let body_data = test_data(2 * OBJECT_BYTES);
    let body = |key: usize| body_data.slice(key..key + OBJECT_BYTES);
    let live_bytes = || cell.node(0).chunks.local_store().disks()[0].live_bytes();
    while live_bytes() < USABLE_BYTES * DISK_FILL_PERCENT_MAX / 100 {
        cell.put(0, &keys.len().to_string(), body(keys.len())).await.expect("the disks have free space");
        keys.push(keys.len());
    }

    for round in 0..ROUNDS {
        let replaced_indexes: Vec<_> =
            (round * REPLACEMENT_STRIDE / ROUNDS..keys.len()).step_by(REPLACEMENT_STRIDE).collect();
        for &index in &replaced_indexes {
            let request = delete_request(&keys[index].to_string(), Default::default());
            delete_object::run(cell.node(0), &cell.root_caller(1), request).await.expect("deleted");
        }

        // Close the upload epoch, because chunks are freed only after the epoch in which they were written is closed.
        cell.node(0).index.rotate_upload_epoch(cell.root_caller(1).deadline).await.expect("a leader");
        for node in &cell.nodes {
            let required_free_bytes =
                DISK_RESERVE_BYTES + 3 * EXTENT_BYTES + (replaced_indexes.len() * OBJECT_BYTES) as u64;
            wait_until("compaction makes room", node, || {
                node.context.chunks.local_store().stats().free_bytes >= Some(required_free_bytes)
            })
            .await;
        }

        for index in replaced_indexes {
            keys[index] += keys.len();
            cell.put(0, &keys[index].to_string(), body(keys[index])).await.expect("the deleted space is free again");
        }
    }

    for key in keys {
        assert!(cell.get(key % 3, &key.to_string()).await.expect("readable") == body(key), "object {key}");
    }
}
