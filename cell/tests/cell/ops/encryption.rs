//! Encryption at rest: what lies in the files, what a changed chunk does, rotation of the root key, and objects from before.

use super::harness::{CELL_KEY, TestCell, bytes, collect, get_request, put_request, until};
use bulkhead_cell_index::{
    command::Command,
    format::FORMAT_OF_ENCRYPTION,
    index::Origin,
    record::{Layout, Object, Segment},
    testing::{self, account},
};
use bulkhead_cell_jobs::{Job as _, old_objects::EncryptOldObjects, root_keys::KeepRootKeys};
use bulkhead_cell_ops::{
    OpError,
    data_keys::{Method, RequestedEncryption, Shown},
    encryption::{Keyring, roots::RootKey},
    get_object, put_object,
    range::{RangeSpec, chunk_id},
};
use bulkhead_service::env::Rng;
use bytes::Bytes;
use std::path::Path;

const BLOCK: usize = 64 << 10;

async fn started() -> (TestCell, usize) {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    let chunk = cell.node(0).cut.chunk_bytes as usize;
    (cell, chunk)
}

async fn object(cell: &TestCell, key: &str) -> Object {
    let view = cell.node(0).index.read(cell.caller(1).deadline).await.expect("a view");
    let bucket = view.bucket("bucket").expect("readable").expect("it was made");
    view.object(bucket.id, key).expect("readable").expect("it was put")
}

/// Stores an object as builds from before encryption did.
async fn put_plain(cell: &TestCell, key: &str, body: Bytes) {
    let node = cell.node(0);
    let deadline = cell.caller(1).deadline;
    let lease = node.index.lease_blob(deadline).await.expect("an open epoch");
    let blob = lease.blob();
    let len = body.len() as u64;
    let chunk_bytes = node.cut.chunk_bytes;
    let is_inline = len < 1_000;
    for (index, chunk) in (0..).zip(body.chunks(chunk_bytes as usize)).filter(|_| !is_inline) {
        node.chunks.put(chunk_id(blob, index), account(1), body.slice_ref(chunk), deadline).await.expect("stored");
    }
    let bucket = node.index.local().bucket("bucket").expect("readable").expect("it was made").id;
    let segments = vec![Segment { blob, len, chunk_bytes }];
    let layout = if is_inline { Layout::Inline(blob) } else { Layout::Segments(segments) };
    let put = testing::put(bucket, key, 9, len, layout, is_inline.then_some(body));
    node.index.execute(Origin::default(), Command::PutObject(put), deadline).await.expect("executed").expect("stored");
}

/// `len` bytes that repeat a random marker, and the marker. Compression leaves its first occurrence as it is.
fn marked(seed: u64, len: usize) -> (Bytes, [u8; 16]) {
    let marker = Rng::from_seed(seed).u128().to_be_bytes();
    (marker.into_iter().cycle().take(len).collect(), marker)
}

/// Whether a file below `directory` has the marker. Extents are mostly zeros, so only their first MiBs are read.
fn is_in_files(directory: &Path, marker: &[u8; 16]) -> bool {
    std::fs::read_dir(directory).expect("readable").map(|entry| entry.expect("readable").path()).any(|path| {
        if path.is_dir() {
            return is_in_files(&path, marker);
        }
        let mut content = Vec::new();
        let file = std::fs::File::open(&path).expect("readable");
        std::io::Read::read_to_end(&mut std::io::Read::take(file, 3 << 20), &mut content).expect("readable");
        content.windows(16).any(|window| window[0] == marker[0] && window == marker)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn no_file_has_a_plain_byte_of_a_new_object() {
    let (cell, chunk) = started().await;
    for (seed, len) in [(1, 100), (2, chunk + 100)] {
        let (body, marker) = marked(seed, len);
        assert_eq!(cell.put(0, "new", body.clone()).await.expect("stored").encryption, Some(Shown::Account));
        assert_eq!(cell.get(1, "new").await.expect("readable"), body);
        assert!(!is_in_files(cell.directory(), &marker), "{len} bytes");
        put_plain(&cell, "old", body).await;
        assert!(is_in_files(cell.directory(), &marker), "the search finds what is not encrypted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_of_an_encrypted_object_count_plain_bytes() {
    let (cell, chunk) = started().await;
    for (len, is_declared) in [(2 * chunk, true), (2 * chunk, false), (chunk + BLOCK + 1, false), (1_000, true)] {
        let body = bytes(len);
        let mut request = put_request("k", bytes(len));
        request.body.len = request.body.len.filter(|_| is_declared);
        assert_eq!(put_object::run(cell.node(0), &cell.caller(1), request).await.expect("stored").len, len as u64);
        let edges = [0, 1, BLOCK - 1, BLOCK, BLOCK + 16, chunk - 1, chunk, chunk + BLOCK, len - 1];
        for (first, last) in edges.into_iter().flat_map(|first| [first, first + 17, len].map(|last| (first, last))) {
            let range = Some(RangeSpec::Span { first: first as u64, last: last as u64 });
            let read =
                get_object::run(cell.node(1), &cell.caller(1), get_object::Request { range, ..get_request("k") }).await;
            match read {
                Ok(read) => {
                    assert!(collect(read.body).await == body[first..len.min(last + 1)], "{first} to {last} of {len}")
                }
                Err(error) => assert!(first >= len, "{first} to {last} of {len}: {error}"),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_chunk_of_another_object_is_not_served_although_its_crcs_are_right() {
    let (cell, _) = started().await;
    let mut chunks = Vec::new();
    for key in ["one", "other"] {
        cell.put(0, key, bytes(BLOCK)).await.expect("stored");
        chunks.push(chunk_id(object(&cell, key).await.layout.first_blob().expect("a segment"), 0));
    }
    for node in &cell.nodes {
        until("all copies are made", node, || node.cell.chunks.local().page(None, 10).len() == 2).await;
        node.cell.chunks.local().free(&chunks[..1]);
    }
    let store = &cell.node(0).chunks;
    let deadline = cell.caller(1).deadline;
    let other = store.get(chunks[1], 0..BLOCK as u32 + 16, deadline).await.expect("stored");
    store.put(chunks[0], account(1), other, deadline).await.expect("stored");
    assert!(matches!(cell.get(0, "one").await, Err(OpError::Internal(why)) if why.contains("cannot be decrypted")));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_root_key_changes_once_all_nodes_have_the_new_one() {
    let (cell, _) = started().await;
    cell.put(0, "k", bytes(100)).await.expect("stored");
    let old = RootKey::of_bytes(CELL_KEY, None).name;
    let new = RootKey::of_bytes([0xab; 32], None).name;
    std::fs::write(cell.directory().join("new.key"), "ab".repeat(32)).expect("writable");
    let file = |n: usize| cell.directory().join(format!("root-keys-{n}.toml"));
    let job = |n| {
        KeepRootKeys::new(
            cell.node(n).keyring.clone(),
            (file(n), CELL_KEY),
            cell.node(n).index.clone(),
            cell.node(n).env.clone(),
        )
    };
    let mut jobs: Vec<_> = (0..3).map(job).collect();
    let mut settle = async || {
        for _ in 0..6 {
            for (node, job) in cell.nodes.iter().zip(&mut jobs) {
                job.step().await.expect("its keys work");
                node.hear().await;
            }
        }
        let view = cell.node(0).index.read(cell.caller(1).deadline).await.expect("a view");
        (
            view.root_keys().expect("readable").expect("set"),
            view.account_key(account(1)).expect("readable").expect("made"),
        )
    };
    // The leader has it first.
    let leader = cell.nodes.iter().position(|node| node.leads()).expect("a leader");
    for (turn, n) in (leader..leader + 3).enumerate() {
        std::fs::write(file(n % 3), "[[key]]\nfile = 'new.key'").expect("writable");
        let (roots, key) = settle().await;
        let expected = if turn < 2 { &old } else { &new };
        assert_eq!((&roots.current, roots.retiring.len(), &key.root), (expected, 0, expected), "{turn}");
    }
    let (roots, key) = settle().await;
    // A node that starts anew needs the new key, and not the old one.
    let fresh = Keyring::of_cell_key(CELL_KEY);
    assert!(fresh.check(Some(&roots)).is_err() && fresh.open(account(1), &key).await.is_err());
    assert!(Keyring::of_cell_key([0xab; 32]).open(account(1), &key).await.is_ok());
    std::fs::remove_file(file(0)).expect("it was written");
    let refused = jobs[0].step().await.expect_err("the key is needed").to_string();
    assert!(refused.contains(&new.0) && cell.node(0).keyring.check(Some(&roots)).is_ok(), "{refused}");
    assert_eq!(cell.get(2, "k").await.expect("readable"), bytes(100));
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_from_before_claim_no_encryption_until_the_job_has_rewritten_them() {
    let (cell, chunk) = started().await;
    let sizes = [("empty", 0), ("inline", 500), ("large", chunk + BLOCK + 1)];
    let mut before = Vec::new();
    for (key, len) in sizes {
        put_plain(&cell, key, bytes(len)).await;
        before.push(object(&cell, key).await);
    }
    let check = async |expected: Option<Shown>| {
        for (key, len) in sizes {
            let read = get_object::run(cell.node(1), &cell.caller(1), get_request(key)).await.expect("readable");
            assert_eq!((&read.head.encryption, collect(read.body).await), (&expected, bytes(len)), "{key}");
        }
    };
    check(None).await;
    let mut job = EncryptOldObjects::new(cell.node(0).clone());
    let mut steps = 0;
    while job.advance().await.expect("encrypted").is_some() {
        steps += 1;
        assert!(steps < 10, "the pass does not end");
    }
    check(Some(Shown::Account)).await;
    for ((key, _), before) in sizes.into_iter().zip(before) {
        let after = object(&cell, key).await;
        assert_eq!(Object { layout: before.layout.clone(), encryption: None, ..after }, before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_with_an_older_node_takes_writes_and_promises_no_encryption() {
    let cell = TestCell::start_with_older_node(FORMAT_OF_ENCRYPTION - 1).await;
    cell.bucket("bucket").await;
    assert_eq!(cell.put(0, "k", bytes(100)).await.expect("stored").encryption, None);
    assert_eq!(cell.get(2, "k").await.expect("readable"), bytes(100));
    let encryption = RequestedEncryption { method: Some(Method::Account), bucket_key: None };
    let asks = put_object::Request { encryption, ..put_request("k", bytes(5)) };
    assert!(matches!(put_object::run(cell.node(0), &cell.caller(1), asks).await, Err(OpError::NotUpgraded(_))));
}
