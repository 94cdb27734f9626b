//! Tests of which bodies are accepted and stored, and of how much memory they use.

use super::*;
use crate::{
    body::{BodyError, DeclaredChecksum, DeclaredDigests, ExpectedChecksum},
    encryption::Secret,
    error::DigestKind,
};
use bulkhead_cell_index::{
    checksum_hasher::ChecksumHasher,
    record::{ChecksumAlgorithm, ChecksumKind},
};
use bulkhead_service::Env;
use md5::Digest as _;
use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

const CHUNK_BYTES: usize = 4 << 20;
const INLINE_BYTES: usize = 16 << 10;
const CHUNKING: ChunkingPolicy =
    ChunkingPolicy { inline_bytes_max: Some(INLINE_BYTES as u32), chunk_bytes: CHUNK_BYTES as u32 };

fn spool() -> Spool {
    Spool::new(std::env::temp_dir(), Env::for_tests(1))
}

fn patterned_bytes(len: usize) -> Bytes {
    (0..len).map(|offset| (offset * 31 % 251) as u8).collect()
}

/// Builds a body that arrives in frames whose boundaries do not align with chunks.
fn body(content: &Bytes, declared_len: Option<usize>) -> Body {
    let frames: Vec<_> = content.chunks(100_003).map(|frame| Ok(content.slice_ref(frame))).collect();
    let len = declared_len.map(|declared_len| declared_len as u64);
    Body { stream: Box::pin(stream::iter(frames)), len, declared_digests: DeclaredDigests::default() }
}

/// Stores a body and returns the result with the stored chunks, in order.
async fn store_and_collect_chunks(body: Body, chunking: ChunkingPolicy) -> (Result<VerifiedBody, OpError>, Vec<Bytes>) {
    let budget = MemoryBudget::new(64 << 20);
    let chunks = Mutex::new(vec![]);
    let store = |index: u32, chunk: Bytes| {
        chunks.lock().push((index, chunk));
        ready(Ok(()))
    };

    let result = receive_and_store(body, chunking, None, &budget, &spool(), &Md5Pool::default(), store).await;
    let mut chunks = chunks.into_inner();
    chunks.sort_by_key(|(index, _)| *index);
    assert!(chunks.iter().zip(0..).all(|((index, _), expected)| *index == expected));
    (result, chunks.into_iter().map(|(_, chunk)| chunk).collect())
}

#[tokio::test]
async fn body_is_inlined_or_split_at_chunk_boundaries() {
    for (len, chunks_expected) in [
        (0, 0),
        (1, 0),
        (INLINE_BYTES, 0),
        (INLINE_BYTES + 1, 1),
        (CHUNK_BYTES - 1, 1),
        (CHUNK_BYTES, 1),
        (CHUNK_BYTES + 1, 2),
        (3 * CHUNK_BYTES, 3),
    ] {
        let content = patterned_bytes(len);
        for declared_len in [Some(len), None] {
            let (result, chunks) = store_and_collect_chunks(body(&content, declared_len), CHUNKING).await;
            let verified_body = result.expect("the body is valid");
            assert_eq!(chunks.len(), chunks_expected, "{len} bytes");
            assert!(chunks.iter().rev().skip(1).all(|chunk| chunk.len() == CHUNK_BYTES));
            let stored = verified_body.inline_data.clone().unwrap_or_else(|| chunks.concat().into());
            assert_eq!((verified_body.len, stored == content), (len as u64, true), "{len} bytes");
            assert_eq!(verified_body.etag.md5, <[u8; 16]>::from(md5::Md5::digest(&content)));
        }
    }
}

#[tokio::test]
async fn body_is_stored_in_chunks_if_inlining_is_off_unless_empty() {
    let chunking = ChunkingPolicy { inline_bytes_max: None, ..CHUNKING };
    assert_eq!(store_and_collect_chunks(body(&patterned_bytes(1), Some(1)), chunking).await.1, [patterned_bytes(1)]);
    let (result, chunks) = store_and_collect_chunks(body(&patterned_bytes(0), Some(0)), chunking).await;
    assert_eq!((result.expect("an empty part is accepted").len, chunks.len()), (0, 0));
}

#[tokio::test]
async fn body_shorter_or_longer_than_declared_is_rejected() {
    for len in [10, INLINE_BYTES + 10, CHUNK_BYTES, 2 * CHUNK_BYTES] {
        let content = patterned_bytes(len);
        let (short_result, _) = store_and_collect_chunks(body(&content, Some(len + 1)), CHUNKING).await;
        assert!(matches!(short_result, Err(OpError::IncompleteBody { .. })), "{len}: {short_result:?}");
        let (long_result, _) = store_and_collect_chunks(body(&content, Some(len - 1)), CHUNKING).await;
        assert!(matches!(long_result, Err(OpError::BodyLongerThanDeclared { .. })), "{len}: {long_result:?}");
        let (long_result, _) = store_and_collect_chunks(body(&content, Some(0)), CHUNKING).await;
        assert!(matches!(long_result, Err(OpError::BodyLongerThanDeclared { .. })), "{len}: {long_result:?}");
    }
}

#[tokio::test]
async fn oversized_body_is_rejected_without_reading() {
    let stream = stream::poll_fn(|_| panic!("the body must not be read"));
    let body =
        Body { stream: Box::pin(stream), len: Some(PART_BYTES_MAX + 1), declared_digests: DeclaredDigests::default() };
    let (result, _) = store_and_collect_chunks(body, CHUNKING).await;
    assert!(matches!(result, Err(OpError::Rejected(Rejection::EntityTooLarge { .. }))));
}

#[tokio::test]
async fn body_stream_error_is_propagated() {
    let frames = [Ok(patterned_bytes(CHUNK_BYTES)), Err(BodyError::SignatureMismatch)];
    let body = Body { stream: Box::pin(stream::iter(frames)), len: None, declared_digests: DeclaredDigests::default() };
    assert!(matches!(
        store_and_collect_chunks(body, CHUNKING).await.0,
        Err(OpError::Body(BodyError::SignatureMismatch))
    ));
}

#[tokio::test]
async fn checksum_covers_all_chunks_with_or_without_sha256() {
    let content = patterned_bytes(300_000);
    let chunking = ChunkingPolicy { chunk_bytes: 128 << 10, ..CHUNKING };
    for algorithm in [ChecksumAlgorithm::Crc32, ChecksumAlgorithm::Sha1] {
        for sha256 in [None, Some(<sha2::Sha256 as sha2::Digest>::digest(&content).into())] {
            let mut expected = ChecksumHasher::new(algorithm);
            expected.update(&content);
            let declared_digests = DeclaredDigests {
                md5: None,
                sha256,
                checksum: Some(DeclaredChecksum::without_expected_value(algorithm)),
            };
            let verified_body = store_and_collect_chunks(Body { declared_digests, ..body(&content, None) }, chunking)
                .await
                .0
                .expect("the body is valid");

            assert_eq!(verified_body.checksum.map(|checksum| checksum.value), Some(expected.finish()), "{algorithm:?}");
        }
    }
}

#[tokio::test]
async fn wrong_digest_in_header_or_trailer_is_rejected() {
    let content = patterned_bytes(INLINE_BYTES + 1);
    let algorithm = ChecksumAlgorithm::Crc64Nvme;
    let mut hasher = ChecksumHasher::new(algorithm);
    hasher.update(&content);

    let expected_checksum = Checksum { algorithm, kind: ChecksumKind::FullObject, value: hasher.finish() };
    let body_with = |declared_digests| Body { declared_digests, ..body(&content, None) };
    let digests_with_checksum = |value| DeclaredDigests {
        checksum: Some(DeclaredChecksum { algorithm, expected: value }),
        ..DeclaredDigests::default()
    };
    let trailer = |value: Option<Vec<u8>>| ExpectedChecksum::Trailer(Box::new(move || value));

    for value in [
        ExpectedChecksum::Header(expected_checksum.value.clone()),
        trailer(Some(expected_checksum.value.clone())),
        ExpectedChecksum::Undeclared,
    ] {
        let (result, _) = store_and_collect_chunks(body_with(digests_with_checksum(value)), CHUNKING).await;
        assert_eq!(result.expect("the checksum matches").checksum, Some(expected_checksum.clone()));
    }

    for value in [ExpectedChecksum::Header(vec![0; 8]), trailer(Some(vec![0; 8]))] {
        let (result, _) = store_and_collect_chunks(body_with(digests_with_checksum(value)), CHUNKING).await;
        assert!(matches!(result, Err(OpError::BadDigest(DigestKind::Checksum(_)))), "{result:?}");
    }

    let (result, _) = store_and_collect_chunks(body_with(digests_with_checksum(trailer(None))), CHUNKING).await;
    assert!(matches!(result, Err(OpError::Body(BodyError::Malformed(_)))), "{result:?}");
    let (result, _) = store_and_collect_chunks(
        body_with(DeclaredDigests { md5: Some([0; 16]), ..DeclaredDigests::default() }),
        CHUNKING,
    )
    .await;
    assert!(matches!(result, Err(OpError::BadDigest(DigestKind::ContentMd5))), "{result:?}");

    let (result, _) = store_and_collect_chunks(
        body_with(DeclaredDigests { sha256: Some([0; 32]), ..DeclaredDigests::default() }),
        CHUNKING,
    )
    .await;

    assert!(matches!(result, Err(OpError::BadDigest(DigestKind::ContentSha256))), "{result:?}");
}

#[tokio::test]
async fn chunk_store_failure_fails_the_upload() {
    let budget = MemoryBudget::new(64 << 20);
    let store = |index, _| ready(if index == 1 { Err(OpError::NotExecuted("no replica".into())) } else { Ok(()) });
    let result = receive_and_store(
        body(&patterned_bytes(3 * CHUNK_BYTES), None),
        CHUNKING,
        None,
        &budget,
        &spool(),
        &Md5Pool::default(),
        store,
    )
    .await;
    assert!(matches!(result, Err(OpError::NotExecuted(_))));
}

/// Uses chunks of 64 KiB, so that many fit in the memory budget. Storing a chunk is made slow, so that the body is read
/// ahead as far as possible.
#[tokio::test]
async fn chunks_in_memory_are_bounded() {
    let chunk_bytes = 64 << 10;
    let chunking = ChunkingPolicy { inline_bytes_max: Some(0), chunk_bytes };
    let total_bytes = 64 * u64::from(chunk_bytes);
    let budget = MemoryBudget::new(total_bytes);
    let stores_in_flight = Arc::new(AtomicUsize::new(0));
    let peak_stores = AtomicUsize::new(0);
    let peak_bytes_reserved = AtomicUsize::new(0);

    let store = |_, bytes: Bytes| {
        let stores_in_flight = stores_in_flight.clone();
        let budget = &budget;
        peak_stores.fetch_max(stores_in_flight.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);

        let peak_bytes_reserved = &peak_bytes_reserved;
        async move {
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            peak_bytes_reserved.fetch_max(total_bytes as usize - budget.free_bytes(), Ordering::SeqCst);
            drop(bytes);
            stores_in_flight.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        }
    };

    let content = patterned_bytes(total_bytes as usize);
    receive_and_store(body(&content, None), chunking, None, &budget, &spool(), &Md5Pool::default(), store)
        .await
        .expect("stored");
    let peak_stores = peak_stores.into_inner();
    let chunks_in_memory = peak_bytes_reserved.into_inner() / chunk_bytes as usize;
    assert!((2..=CHUNKS_IN_FLIGHT_MAX).contains(&peak_stores), "{peak_stores} chunks were being stored at once");

    // The hasher may still hold one chunk that has already been stored.
    assert!(chunks_in_memory <= CHUNKS_IN_FLIGHT_MAX + 1, "{chunks_in_memory} chunks were in memory");
    assert_eq!(budget.free_bytes() as u64, total_bytes, "all memory was returned to the budget");
}

#[tokio::test]
async fn small_body_reserves_only_its_own_size() {
    let budget = MemoryBudget::without_small_body_reserve(10);
    let result = receive_and_store(
        body(&patterned_bytes(10), Some(10)),
        CHUNKING,
        None,
        &budget,
        &spool(),
        &Md5Pool::default(),
        |_, _| ready(Ok(())),
    )
    .await;
    assert_eq!(result.expect("the body fits in the budget").len, 10);
}

/// The budget holds two chunks. Each client pauses in every chunk until all clients have reached the same point.
#[tokio::test(start_paused = true)]
async fn many_slow_uploads_share_little_memory_and_store_ordinary_chunks() {
    const UPLOADS: usize = 12;
    let chunk_bytes = 256 << 10;
    let chunking = ChunkingPolicy { chunk_bytes, ..CHUNKING };
    let budget = MemoryBudget::without_small_body_reserve(2 * u64::from(chunk_bytes));
    let cipher = BlobCipher::new(&Secret::new([7; 32]), 1.into());
    let barrier = Arc::new(tokio::sync::Barrier::new(UPLOADS));
    let spool = spool();
    let md5_pool = Md5Pool::for_simulation();

    let upload = async |number: usize| {
        let content = patterned_bytes(3 * chunk_bytes as usize - number / 4);
        let Body { stream, len, declared_digests } = body(&content, number.is_multiple_of(2).then_some(content.len()));
        let barrier = Arc::clone(&barrier);
        let stream = stream.then(move |frame| {
            let barrier = Arc::clone(&barrier);
            async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                barrier.wait().await;
                frame
            }
        });

        let chunks = Mutex::new(Vec::new());
        let store = |index, chunk: Bytes| {
            chunks.lock().push((index, chunk.to_vec()));
            ready(Ok(()))
        };
        let body = Body { stream: stream.boxed(), len, declared_digests };
        let result = receive_and_store(body, chunking, Some(&cipher), &budget, &spool, &md5_pool, store).await;
        assert_eq!(result.expect("the upload succeeds").etag.md5, <[u8; 16]>::from(md5::Md5::digest(&content)));

        let expected = (0..).zip(content.chunks(chunk_bytes as usize)).map(|(index, plaintext)| {
            let position = ChunkPosition { index, len: plaintext.len() as u32, is_last: index == 2 };
            (index, cipher.encrypt(position, plaintext))
        });
        assert!(chunks.into_inner().into_iter().eq(expected), "upload {number}");
    };

    futures::future::join_all((0..UPLOADS).map(upload)).await;
    assert_eq!(budget.free_bytes(), 2 * chunk_bytes as usize);
}
