//! Tests how the store handles flipped bits, and on-disk chunk records that are torn or that a tenant has forged.

use super::*;
use crate::{
    disk::DiskFault,
    extent::ExtentId,
    format::{PAGE_BYTES, RecordHeader, encode_crc_table, record_bytes},
};
use std::io::IoSlice;

const FIRST_EXTENT: ExtentId = ExtentId(0);

/// Flips bit `bit` of the byte at `offset` in the first extent.
fn flip_bit(disk: &FaultyDisk, offset: u64, bit: usize) {
    disk.flip_bit(&FIRST_EXTENT.to_string(), usize::try_from(offset).expect("small") * 8 + bit);
}

#[tokio::test]
async fn no_flipped_bit_of_a_record_reaches_a_reader() {
    const CHUNK_LEN: u32 = 70_000;
    let record_len = record_bytes(CHUNK_LEN);
    let rng = Rng::from_seed(1);
    let random_positions = (0..150).map(|_| (rng.below(record_len), 7));
    for (offset, bit) in (0..72).map(|offset| (offset, 3)).chain(random_positions) {
        let (disk, store) = new_store_with_chunks(0, [1], CHUNK_LEN).await;
        flip_bit(&disk, PAGE_BYTES + offset, bit);
        match read_chunk(&store, 1, CHUNK_LEN).await {
            Ok(actual) => assert_eq!(actual, chunk_data(1, CHUNK_LEN), "byte {offset}"),
            Err(error) => {
                assert!(matches!(error, ReplicaReadError::Damaged(_)), "byte {offset}: {error}");
                assert_eq!(
                    read_chunk(&store, 1, CHUNK_LEN).await,
                    Err(ReplicaReadError::Missing),
                    "a damaged copy is dropped from the chunk index"
                );
            }
        }
    }
}

#[tokio::test]
async fn intact_blocks_of_a_damaged_copy_are_served_until_it_is_freed() {
    let (disk, store) = new_store_with_chunks(0, [1], 70_000).await;
    flip_bit(&disk, PAGE_BYTES + 1_000, 0);
    read_chunk(&store, 1, 70_000).await.expect_err("damaged");
    let last_block = 65_536..70_000;

    let blocks = store.read(chunk_id(1), last_block.clone(), deadline()).await.expect("intact");
    assert_eq!(blocks.slice_range(&last_block), Some(chunk_data(1, 70_000).slice(65_536..)));
    assert_eq!(store.read(chunk_id(1), 0..1, deadline()).await, Err(ReplicaReadError::Missing));
    assert!(!store.has_chunk(chunk_id(1)), "the copy still needs repair");

    store.free_chunks(&[chunk_id(1)]);
    assert_eq!(store.read(chunk_id(1), last_block, deadline()).await, Err(ReplicaReadError::Missing));
}

#[tokio::test]
async fn damaged_copy_is_replaced_by_a_new_put() {
    let (disk, store) = new_store_with_chunks(0, [1], 5_000).await;
    flip_bit(&disk, PAGE_BYTES + 1_000, 0);
    read_chunk(&store, 1, 5_000).await.expect_err("damaged");
    store.put(chunk(1, 5_000), deadline()).await.expect("stored anew");
    assert_eq!(read_chunk(&store, 1, 5_000).await, Ok(chunk_data(1, 5_000)));

    let store = open_store(&disk.simulate_power_loss()).await;
    assert_eq!(read_chunk(&store, 1, 5_000).await, Ok(chunk_data(1, 5_000)));
}

#[tokio::test]
async fn read_that_runs_out_of_memory_keeps_the_copy() {
    let (disk, store) = new_store_with_chunks(0, [1], 5_000).await;

    disk.schedule_fault(DiskFault::ReadNoMemory(0));
    assert!(matches!(read_chunk(&store, 1, 5_000).await, Err(ReplicaReadError::Unavailable(_))));
    assert_eq!(read_chunk(&store, 1, 5_000).await, Ok(chunk_data(1, 5_000)));
}

#[tokio::test]
async fn damaged_record_does_not_hide_later_records() {
    let (disk, _store) = new_store_with_chunks(0, 0..3, 5_000).await;

    // Damage the magic number of the second of three records, in an extent without a footer.
    flip_bit(&disk, PAGE_BYTES + record_bytes(5_000), 0);
    let store = open_store(&disk.simulate_power_loss()).await;
    assert_eq!(read_chunk(&store, 0, 5_000).await, Ok(chunk_data(0, 5_000)));
    assert_eq!(read_chunk(&store, 1, 5_000).await, Err(ReplicaReadError::Missing));
    assert_eq!(read_chunk(&store, 2, 5_000).await, Ok(chunk_data(2, 5_000)));
}

#[tokio::test]
async fn damaged_footer_or_header_loses_no_chunk() {
    let footer_offset = PAGE_BYTES + 3 * record_bytes(5_000);
    for (offset, expected_scans) in [(16, 0), (footer_offset, 1), (footer_offset + PAGE_BYTES + 12, 1)] {
        let (disk, store) = new_store_with_chunks(0, 0..3, 5_000).await;

        store.shutdown().await;
        flip_bit(&disk, offset, 0);
        let store = open_store(&disk.simulate_process_kill()).await;
        assert_eq!(store.open_report().scanned_extents, expected_scans, "byte {offset}");
        assert_intact(&store, 0..3, 5_000, &format!("(byte {offset})")).await;
    }
}

#[tokio::test]
async fn extent_with_damaged_header_and_no_footer_is_left_unchanged() {
    let (disk, _store) = new_store_with_chunks(0, [1], 5_000).await;
    flip_bit(&disk, 20, 0);

    let disk = disk.simulate_process_kill();
    let store = open_store(&disk).await;
    assert_eq!((store.open_report().damaged_extents, store.open_report().chunk_count), (1, 0));
    store.put(chunk(1, 5_000), deadline()).await.expect("stored in another extent");
    flip_bit(&disk, 20, 0);
    assert_eq!(open_store(&disk.simulate_process_kill()).await.open_report().chunk_count, 1);
}

/// A tenant stores bytes that look like a record. They are at an offset that the store examines when it scans the
/// extent at startup and the enclosing record is damaged.
#[tokio::test]
async fn record_forged_inside_a_payload_is_ignored() {
    let forged_payload = chunk_data(99, 100);
    let crc_table = encode_crc_table(Payload::with_crcs(forged_payload.clone()).crcs());
    let header = RecordHeader {
        id: chunk_id(66),
        account: account(),
        len: 100,
        crc_table_checksum: crc_fast::crc32_iscsi(&crc_table),
    };
    let mut body = vec![0; 12_000];
    let forged_offset = (PAGE_BYTES - 64 - 4) as usize;
    let forged_record = [&header.encode(0x0123_4567, 2 * PAGE_BYTES)[..], &crc_table, &forged_payload].concat();
    body[forged_offset..forged_offset + forged_record.len()].copy_from_slice(&forged_record);

    let (disk, store) = new_store(0).await;
    store.put(Chunk { payload: Payload::with_crcs(body.into()), ..chunk(1, 1) }, deadline()).await.expect("stored");
    flip_bit(&disk, PAGE_BYTES, 0);

    let store = open_store(&disk.simulate_power_loss()).await;
    assert!(!store.has_chunk(chunk_id(66)) && !store.has_chunk(chunk_id(1)));
}

/// A forged record is detected because it lacks the extent's nonce, a random number that tenants do not know.
#[test]
fn record_with_wrong_nonce_is_rejected() {
    let header = RecordHeader { id: chunk_id(66), account: account(), len: 100, crc_table_checksum: 0 };
    assert!(RecordHeader::decode(&header.encode(1, 8192), 2, 8192).is_err());
}

#[tokio::test]
async fn torn_record_is_discarded() {
    const CHUNK_LEN: u32 = 100_000;
    let (disk, store) = new_store_with_chunks(0, 0..3, CHUNK_LEN).await;

    drop(store);
    // Simulates a power failure during the write of the third record: its header was written, but its end was not.
    let disk = disk.simulate_process_kill();
    let file = crate::disk::Disk::open(&disk, &FIRST_EXTENT.to_string()).expect("the extent exists");
    let zeros = vec![0; 60_000];
    file.write_at(&mut [IoSlice::new(&zeros)], PAGE_BYTES + 2 * record_bytes(CHUNK_LEN) + 50_000).expect("written");

    // Removes the footer that the writer wrote when it stopped.
    file.set_len(PAGE_BYTES + 3 * record_bytes(CHUNK_LEN)).expect("the file is truncated");
    let store = open_store(&disk).await;
    assert_eq!((store.open_report().damaged_records, store.open_report().chunk_count), (1, 2));
    assert_eq!(read_chunk(&store, 2, CHUNK_LEN).await, Err(ReplicaReadError::Missing));
    store.put(chunk(2, CHUNK_LEN), deadline()).await.expect("stored again");
    assert_eq!(read_chunk(&store, 2, CHUNK_LEN).await, Ok(chunk_data(2, CHUNK_LEN)));
}
