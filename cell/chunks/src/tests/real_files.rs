//! Tests the store on real files.

use super::*;
use crate::{
    disk::{Disk as _, RealDisk},
    extent::ExtentId,
    format::{PAGE_BYTES, record_bytes},
};
use std::{fs, ops::Range, os::unix::fs::FileExt as _, path::Path};

const CHUNK_LEN: u32 = 150_000;

async fn open_store_in_dir(dir: &Path) -> LocalStore {
    let disk = RealDisk::open(dir).expect("the directory is not locked");
    LocalStore::open(config(1), Arc::new(disk), &Env::system()).await.expect("the store opens")
}

#[tokio::test]
async fn stored_chunks_survive_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_store_in_dir(dir.path()).await;
    let puts = (0..20).map(|number| store.put(chunk(number, CHUNK_LEN), deadline()));
    futures::future::try_join_all(puts).await.expect("stored");
    store.shutdown().await;
    drop(store);

    let store = open_store_in_dir(dir.path()).await;
    assert_eq!((store.open_report().chunk_count, store.open_report().scanned_extents), (20, 0));
    assert_intact(&store, 0..20, CHUNK_LEN, "was stored").await;
}

#[tokio::test]
async fn short_ranges_are_verified_whether_or_not_they_are_cached() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open_store_in_dir(dir.path()).await;
    let chunk = chunk(0, CHUNK_LEN);
    store.put(chunk.clone(), deadline()).await.expect("stored");

    let read = async |range: Range<u32>| {
        store.read(chunk.id, range.clone(), deadline()).await.map(|blocks| blocks.slice_range(&range))
    };

    // Direct writes leave nothing in the page cache, so only the first read of a range goes to the disk.
    for range in [10..20, 10..20, 70_000..CHUNK_LEN, 70_000..CHUNK_LEN] {
        let expected = chunk.payload.data().slice(range.start as usize..range.end as usize);
        assert_eq!(read(range).await, Ok(Some(expected)));
    }

    assert!(matches!(read(CHUNK_LEN - 1..CHUNK_LEN + 1).await, Err(ReplicaReadError::InvalidRange { .. })));
    let file =
        fs::OpenOptions::new().write(true).open(dir.path().join(ExtentId(0).to_string())).expect("the extent exists");
    file.write_all_at(b"damage in a cached page", PAGE_BYTES + 100_000).expect("written");
    assert!(matches!(read(70_000..CHUNK_LEN).await, Err(ReplicaReadError::Damaged(_))));
    assert!(!store.has_chunk(chunk.id));
}

/// Recreates the files that `kill -9` leaves in the middle of a write: the extent has no footer, and its last chunk is
/// half written.
#[tokio::test]
async fn record_half_written_by_a_killed_process_is_discarded() {
    let dir = tempfile::tempdir().expect("a directory");
    let crashed_dir = tempfile::tempdir().expect("a directory");
    let store = open_store_in_dir(dir.path()).await;
    put_all(&store, 0..3, CHUNK_LEN).await;

    let name = ExtentId(0).to_string();
    fs::copy(dir.path().join(&name), crashed_dir.path().join(&name)).expect("copied while the store is running");
    let file = fs::OpenOptions::new().write(true).open(crashed_dir.path().join(&name)).expect("the extent exists");
    let third_record_offset = PAGE_BYTES + 2 * record_bytes(CHUNK_LEN);
    file.write_all_at(&[0; 90_000], third_record_offset + 60_000).expect("the end of the third record is zeroed");
    fs::write(crashed_dir.path().join(format!("{}.new", ExtentId(1))), b"an extent whose creation was cut short")
        .expect("written");

    let store = open_store_in_dir(crashed_dir.path()).await;
    assert_eq!((store.open_report().chunk_count, store.open_report().damaged_records), (2, 1));
    assert_intact(&store, 0..2, CHUNK_LEN, "was stored").await;

    assert_eq!(read_chunk(&store, 2, CHUNK_LEN).await, Err(ReplicaReadError::Missing));
    store.put(chunk(2, CHUNK_LEN), deadline()).await.expect("stored again");
    store.shutdown().await;
    drop(store);

    let names = RealDisk::open(crashed_dir.path()).and_then(|disk| disk.list()).expect("listed");
    assert!(names.iter().all(|name| !name.ends_with(".new")), "{names:?}");
    let store = open_store_in_dir(crashed_dir.path()).await;
    assert_eq!((store.open_report().chunk_count, store.open_report().scanned_extents), (3, 0));
}
