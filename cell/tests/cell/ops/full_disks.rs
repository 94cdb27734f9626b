//! A cell whose disks are as full as a blueprint allows keeps accepting writes.

use super::{
    harness::{TestCell, bytes, delete_request, until},
    jobs::look_after,
};
use bulkhead_cell_chunks::disk::FaultyDisk;
use bulkhead_cell_limits::DISK_RESERVE_BYTES;
use bulkhead_cell_ops::delete_object;
use bulkhead_model::blueprint::sizing::FILLED_PERCENT_MAX;
use std::sync::Arc;

const EXTENT_BYTES: u64 = 1 << 20;
/// The space beyond the reserve, which is negligible on a real disk.
const SPACE: u64 = 64 * EXTENT_BYTES;
const OBJECT_BYTES: usize = 60_000;
/// Each round replaces one object in this many.
const STRIDE: usize = 20;
/// Together more than the free space, although every extent stays over 70% live.
const ROUNDS: usize = 4;

#[tokio::test(flavor = "multi_thread")]
async fn scattered_deletes_make_room_on_disks_that_are_85_percent_full() {
    let disk = |node| Arc::new(FaultyDisk::new(node, DISK_RESERVE_BYTES + EXTENT_BYTES + SPACE));
    let cell = TestCell::start_with_extents(EXTENT_BYTES, |node, _| disk(node)).await;
    cell.bucket("bucket").await;
    cell.nodes.iter().for_each(|node| drop(look_after(node)));
    let mut keys = Vec::new();
    let source = bytes(2 * OBJECT_BYTES);
    let body = |key: usize| source.slice(key..key + OBJECT_BYTES);
    let live = || cell.node(0).chunks.local().disks()[0].live_bytes();
    while live() < SPACE * FILLED_PERCENT_MAX / 100 {
        cell.put(0, &keys.len().to_string(), body(keys.len())).await.expect("the disks have room");
        keys.push(keys.len());
    }
    for round in 0..ROUNDS {
        let replaced: Vec<_> = (round * STRIDE / ROUNDS..keys.len()).step_by(STRIDE).collect();
        for &at in &replaced {
            let request = delete_request(&keys[at].to_string(), Default::default());
            delete_object::run(cell.node(0), &cell.caller(1), request).await.expect("deleted");
        }
        // Chunks are freed only after their epoch is closed.
        cell.node(0).index.rotate_epoch(cell.caller(1).deadline).await.expect("a leader");
        for node in &cell.nodes {
            let needed = DISK_RESERVE_BYTES + 3 * EXTENT_BYTES + (replaced.len() * OBJECT_BYTES) as u64;
            until("compaction makes room", node, || node.cell.chunks.local().figures().free_bytes >= Some(needed))
                .await;
        }
        for at in replaced {
            keys[at] += keys.len();
            cell.put(0, &keys[at].to_string(), body(keys[at])).await.expect("the deleted space is free again");
        }
    }
    for key in keys {
        assert!(cell.get(key % 3, &key.to_string()).await.expect("readable") == body(key), "object {key}");
    }
}
