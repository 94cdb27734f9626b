//! Tests for encryption at rest: file contents, swapped chunks, rotation of the root key, and objects written before
//! encryption was supported.

use super::harness::{CELL_KEY, TestCell, collect_body, get_request, put_request, test_data, wait_until};
use bulkhead_cell_index::{
    command::Command,
    index::RequestMetadata,
    record::{Layout, Object, Segment},
};
use bulkhead_cell_jobs::{
    Job as _, existing_object_encryption::ExistingObjectEncryption, root_keys::RootKeyMaintenance,
};
use bulkhead_cell_ops::{
    OpError,
    data_keys::ResponseEncryption,
    encryption::{Keyring, root_keys::RootKey},
    get_object, put_object,
    range::{RangeSpec, chunk_id},
};
use bulkhead_index_testing::{self as testing, account};
use bulkhead_service::env::Rng;
use bytes::Bytes;
use std::path::Path;

const ENCRYPTION_BLOCK_BYTES: usize = 64 << 10;

async fn start_cell_with_bucket() -> (TestCell, usize) {
    let cell = TestCell::start_with_bucket().await;
    let chunk_bytes = cell.node(0).chunking.chunk_bytes as usize;
    (cell, chunk_bytes)
}

async fn object_record(cell: &TestCell, key: &str) -> Object {
    let view = cell.node(0).index.linearizable_view(cell.root_caller(1).deadline).await.expect("a view");
    let bucket = view.bucket("bucket").expect("readable").expect("it was made");
    view.object(bucket.id, key).expect("readable").expect("it was put")
}

/// Stores an object unencrypted, as older builds did.
async fn put_unencrypted(cell: &TestCell, key: &str, body: Bytes) {
    let node = cell.node(0);
    let deadline = cell.root_caller(1).deadline;
    let lease = node.index.lease_blob_id(deadline).await.expect("an upload epoch is open");
    let blob = lease.blob();
    let len = body.len() as u64;
    let chunk_bytes = node.chunking.chunk_bytes;
    let is_inline = len < 1_000;
    for (index, chunk) in (0..).zip(body.chunks(chunk_bytes as usize)).filter(|_| !is_inline) {
        node.chunks.put(chunk_id(blob, index), account(1), body.slice_ref(chunk), deadline).await.expect("stored");
    }

    let bucket = node.index.local_view().bucket("bucket").expect("readable").expect("it was made").id;
    let segments = vec![Segment { blob, len, chunk_bytes }];
    let layout = if is_inline { Layout::Inline(blob) } else { Layout::Segments(segments) };
    let put = testing::build_put(bucket, key, 9, len, layout, is_inline.then_some(body));
    node.index
        .execute(RequestMetadata::default(), Command::PutObject(put), deadline)
        .await
        .expect("executed")
        .expect("stored");
}

/// Returns `len` bytes that repeat a random 16-byte marker, together with the marker. Compression leaves the marker's
/// first occurrence unchanged, so a test can search files for it.
fn body_with_marker(seed: u64, len: usize) -> (Bytes, [u8; 16]) {
    let marker = Rng::from_seed(seed).u128().to_be_bytes();
    (marker.into_iter().cycle().take(len).collect(), marker)
}

/// Returns whether any file under `directory` contains the marker. Extents are mostly zeros, so only the first few MiB
/// of each file are read.
fn files_contain(directory: &Path, marker: &[u8; 16]) -> bool {
    std::fs::read_dir(directory).expect("readable").map(|entry| entry.expect("readable").path()).any(|path| {
        if path.is_dir() {
            return files_contain(&path, marker);
        }
        let mut content = Vec::new();
        let file = std::fs::File::open(&path).expect("readable");
        std::io::Read::read_to_end(&mut std::io::Read::take(file, 3 << 20), &mut content).expect("readable");
        content.windows(16).any(|window| window[0] == marker[0] && window == marker)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn new_objects_leave_no_plaintext_in_files() {
    let (cell, chunk_bytes) = start_cell_with_bucket().await;
    for (seed, len) in [(1, 100), (2, chunk_bytes + 100)] {
        let (body, marker) = body_with_marker(seed, len);
        assert_eq!(cell.put(0, "new", body.clone()).await.expect("stored").encryption, Some(ResponseEncryption::SseS3));

        assert_eq!(cell.get(1, "new").await.expect("readable"), body);
        assert!(!files_contain(cell.directory(), &marker), "{len} bytes");
        put_unencrypted(&cell, "old", body).await;
        assert!(files_contain(cell.directory(), &marker), "the search must find unencrypted data");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_of_encrypted_object_use_plaintext_offsets() {
    let (cell, chunk_bytes) = start_cell_with_bucket().await;
    for (len, is_len_declared) in [
        (2 * chunk_bytes, true),
        (2 * chunk_bytes, false),
        (chunk_bytes + ENCRYPTION_BLOCK_BYTES + 1, false),
        (1_000, true),
    ] {
        let body = test_data(len);
        let mut request = put_request("k", test_data(len));
        request.body.len = request.body.len.filter(|_| is_len_declared);
        assert_eq!(put_object::run(cell.node(0), &cell.root_caller(1), request).await.expect("stored").len, len as u64);

        let boundary_offsets = [
            0,
            1,
            ENCRYPTION_BLOCK_BYTES - 1,
            ENCRYPTION_BLOCK_BYTES,
            ENCRYPTION_BLOCK_BYTES + 16,
            chunk_bytes - 1,
            chunk_bytes,
            chunk_bytes + ENCRYPTION_BLOCK_BYTES,
            len - 1,
        ];

        for (first, last) in
            boundary_offsets.into_iter().flat_map(|first| [first, first + 17, len].map(|last| (first, last)))
        {
            let range = Some(RangeSpec::Span { first: first as u64, last: last as u64 });
            let result =
                get_object::run(cell.node(1), &cell.root_caller(1), get_object::Request { range, ..get_request("k") })
                    .await;
            match result {
                Ok(response) => {
                    assert!(
                        collect_body(response.body).await == body[first..len.min(last + 1)],
                        "{first} to {last} of {len}"
                    )
                }
                Err(error) => assert!(first >= len, "{first} to {last} of {len}: {error}"),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn swapped_chunk_with_valid_crcs_fails_decryption() {
    let (cell, _) = start_cell_with_bucket().await;
    let mut chunks = Vec::new();
    for key in ["one", "other"] {
        cell.put(0, key, test_data(ENCRYPTION_BLOCK_BYTES)).await.expect("stored");
        chunks.push(chunk_id(object_record(&cell, key).await.layout.first_blob().expect("a segment"), 0));
    }

    for node in &cell.nodes {
        wait_until("all copies are made", node, || node.context.chunks.local_store().list_page(None, 10).len() == 2)
            .await;
        node.context.chunks.local_store().free_chunks(&chunks[..1]);
    }

    let store = &cell.node(0).chunks;
    let deadline = cell.root_caller(1).deadline;
    let other_chunk = store.get(chunks[1], 0..ENCRYPTION_BLOCK_BYTES as u32 + 16, deadline).await.expect("stored");
    store.put(chunks[0], account(1), other_chunk, deadline).await.expect("stored");
    assert!(
        matches!(cell.get(0, "one").await, Err(OpError::Internal(reason)) if reason.contains("cannot be decrypted"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn root_key_rotates_once_all_nodes_have_new_key() {
    let (cell, _) = start_cell_with_bucket().await;
    cell.put(0, "k", test_data(100)).await.expect("stored");
    let old_root_key_name = RootKey::from_bytes(CELL_KEY, None).name;
    let new_root_key_name = RootKey::from_bytes([0xab; 32], None).name;
    std::fs::write(cell.directory().join("new.key"), "ab".repeat(32)).expect("writable");

    let root_keys_file = |n: usize| cell.directory().join(format!("root-keys-{n}.toml"));
    let create_job = |n| {
        RootKeyMaintenance::new(
            cell.node(n).keyring.clone(),
            (root_keys_file(n), bulkhead_cell_index::cell_key::CellKey::new(CELL_KEY)),
            cell.node(n).index.clone(),
            cell.node(n).env.clone(),
        )
    };

    let mut jobs: Vec<_> = (0..3).map(create_job).collect();
    let mut run_jobs_and_read_keys = async || {
        for _ in 0..6 {
            for (node, job) in cell.nodes.iter().zip(&mut jobs) {
                job.step().await.expect("the node's root keys are valid");
                node.exchange_peer_status().await;
            }
        }

        let view = cell.node(0).index.linearizable_view(cell.root_caller(1).deadline).await.expect("a view");
        (
            view.root_keys().expect("readable").expect("set"),
            view.account_key(account(1)).expect("readable").expect("made"),
        )
    };

    // The new root key is given to one node at a time, starting with the leader.
    let leader = cell.nodes.iter().position(|node| node.is_leader()).expect("a leader");
    for (already_updated_nodes, n) in (leader..leader + 3).enumerate() {
        std::fs::write(root_keys_file(n % 3), "[[key]]\nfile = 'new.key'").expect("writable");
        let (root_keys, account_key) = run_jobs_and_read_keys().await;
        let expected = if already_updated_nodes < 2 { &old_root_key_name } else { &new_root_key_name };
        assert_eq!(
            (&root_keys.current, root_keys.retiring.len(), &account_key.root_key_name),
            (expected, 0, expected),
            "{already_updated_nodes}"
        );
    }

    let (root_keys, account_key) = run_jobs_and_read_keys().await;
    // A newly started node needs the new root key, but not the old one.
    let new_keyring = Keyring::from_cell_key(CELL_KEY);
    assert!(
        new_keyring.check_required_root_keys(Some(&root_keys)).is_err()
            && new_keyring.unwrap_account_key(account(1), &account_key).await.is_err()
    );
    assert!(Keyring::from_cell_key([0xab; 32]).unwrap_account_key(account(1), &account_key).await.is_ok());
    std::fs::remove_file(root_keys_file(0)).expect("it was written");

    let error = jobs[0].step().await.expect_err("the key is needed").to_string();
    assert!(
        error.contains(&new_root_key_name.0) && cell.node(0).keyring.check_required_root_keys(Some(&root_keys)).is_ok(),
        "{error}"
    );
    assert_eq!(cell.get(2, "k").await.expect("readable"), test_data(100));
}

#[tokio::test(flavor = "multi_thread")]
async fn unencrypted_objects_report_no_encryption_until_rewritten() {
    let (cell, chunk_bytes) = start_cell_with_bucket().await;
    let sizes = [("empty", 0), ("inline", 500), ("large", chunk_bytes + ENCRYPTION_BLOCK_BYTES + 1)];
    let mut objects_before = Vec::new();
    for (key, len) in sizes {
        put_unencrypted(&cell, key, test_data(len)).await;
        objects_before.push(object_record(&cell, key).await);
    }

    let check_objects = async |expected: Option<ResponseEncryption>| {
        for (key, len) in sizes {
            let response =
                get_object::run(cell.node(1), &cell.root_caller(1), get_request(key)).await.expect("readable");
            assert_eq!(
                (&response.metadata.encryption, collect_body(response.body).await),
                (&expected, test_data(len)),
                "{key}"
            );
        }
    };

    check_objects(None).await;
    let mut job = ExistingObjectEncryption::new(cell.node(0).clone());
    let mut steps = 0;
    while job.advance().await.expect("encrypted").is_some() {
        steps += 1;
        assert!(steps < 10, "the encryption pass did not finish");
    }

    check_objects(Some(ResponseEncryption::SseS3)).await;
    for ((key, _), object_before) in sizes.into_iter().zip(objects_before) {
        let object_after = object_record(&cell, key).await;
        assert_eq!(Object { layout: object_before.layout.clone(), encryption: None, ..object_after }, object_before);
    }
}
