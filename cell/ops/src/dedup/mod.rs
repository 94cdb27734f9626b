//! Stores object bodies in buckets that have deduplication enabled. A body is cut into pieces at content-defined
//! boundaries. Pieces that the account already has are referenced, and the others are written to new blobs called
//! packs.
//!
//! The body is processed in batches, as a pipeline: while one batch is received, the previous batch is matched against
//! existing pieces, and the new pieces of earlier batches are stored. While a slow client fills a batch
//! in the [spool](super::spool), the pipeline is empty and its unfinished buffers are in the spool too.

mod matcher;
pub mod pack;
pub mod rewrite;

use super::{
    NodeContext, OpError,
    blob_io::AccountBlobStore,
    body::Body,
    data_keys::DataKey,
    digests::{self, BodyHasher},
    encryption::Secret,
    spool::SpooledBytes,
    staged_data::{SharedData, StagedData},
    upload_body::{ChunkReader, VerifiedBody, check_size_limit},
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_index::{
    encryption::EncryptionKeyKind,
    keys,
    manifest::{self, AssembledLayout, Run, SourceBlob},
    record::{BlobId, Bucket, Layout},
    sharing::BlobReferences,
};
use bulkhead_cell_limits::{
    CHUNKS_IN_FLIGHT_MAX, PART_BYTES_MAX,
    dedup::{LOOKUP_BATCH_BYTES, PACK_TARGET_BYTES, RECENT_PIECES_MAX, SPOOLED_RECENT_PIECES_MAX},
};
use bulkhead_pieces::{Fingerprint, FingerprintKey};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, try_join},
    stream::FuturesUnordered,
};
use matcher::PieceMatcher;
use pack::PackWriter;
use std::{collections::BTreeMap, pin::pin, sync::Arc};

/// Derives an account's fingerprint key from its account key.
pub fn fingerprint_key(account_key: &Secret) -> FingerprintKey {
    FingerprintKey(account_key.derive_bytes("fingerprints", &[]))
}

/// Whether a body with this encryption key and length is deduplicated in the bucket. The bucket's deduplication setting
/// is read from the node's local view and may be stale, which is harmless.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn should_deduplicate(
    node: &NodeContext,
    bucket: &Bucket,
    data_key: Option<&DataKey>,
    len: Option<u64>,
) -> Result<bool, OpError> {
    Ok(len.is_none_or(|len| len > node.chunking.inline_bytes_max.unwrap_or(0).into())
        && data_key.is_some_and(|data_key| data_key.encryption.key_kind == EncryptionKeyKind::Account)
        && keys::buckets::deduplication(bucket.id).get(node.index.local_view().reader())?.is_some())
}

/// Returns the [estimated size](manifest::estimated_metadata_size) in bytes of the manifest for a body of `len` bytes
/// that has no duplicate pieces.
pub(super) fn min_manifest_bytes(len: Option<u64>) -> u32 {
    let pack_count =
        usize::try_from(len.unwrap_or(PART_BYTES_MAX).min(PART_BYTES_MAX) / PACK_TARGET_BYTES).unwrap_or(0) + 1;
    manifest::estimated_metadata_size(pack_count, pack_count)
}

/// Stores the pieces of `body` that the account does not have yet. `previous_runs` are the runs of the object or part
/// that the body probably replaces. Once the estimated size of the manifest reaches `manifest_bytes_max`, the remaining
/// pieces are stored without deduplication.
pub(super) fn store(
    blob_store: &AccountBlobStore,
    body: Body,
    previous_runs: Vec<Run>,
    manifest_bytes_max: u32,
) -> BoxFuture<'_, Result<StagedData, OpError>> {
    Box::pin(async move {
        let AccountBlobStore { node, caller, .. } = blob_store;
        let Body { stream, len, declared_digests } = body;
        check_size_limit(len.unwrap_or(0))?;

        // Allow about as many chunks in flight as an ordinary upload has. A flush stores the chunks that the pack
        // writer has filled. That is either one large chunk or several small ones, so fewer flushes are allowed if
        // chunks are small.
        let flushes_max = if node.chunking.chunk_bytes < LOOKUP_BATCH_BYTES { 2 } else { CHUNKS_IN_FLIGHT_MAX };

        // Reserve the memory for the whole request at once. Requests that held some memory while waiting for more could
        // deadlock.
        let budget = node.memory_budgets.incoming.for_account(caller.account);
        let needed_bytes = u64::from(LOOKUP_BATCH_BYTES)
            + flushes_max as u64 * u64::from(node.chunking.chunk_bytes.max(LOOKUP_BATCH_BYTES));
        let needed_bytes = budget.cap_at_account_limit(needed_bytes.min(len.unwrap_or(u64::MAX)));
        let mut chunk_reader = ChunkReader::new(stream, len, LOOKUP_BATCH_BYTES, None, &budget, &node.spool);
        let mut memory_reservation = chunk_reader.try_reserve(needed_bytes).await;
        let algorithm = declared_digests.checksum.as_ref().map(|checksum| checksum.algorithm);
        let mut body_hasher = BodyHasher::new(&node.md5_pool, algorithm, declared_digests.sha256.is_some());
        let mut run_builder =
            RunBuilder::new(blob_store, previous_runs, manifest_bytes_max.saturating_sub(min_manifest_bytes(len)));
        let mut batch: Option<(Bytes, bool)> = None;
        let mut flushes = FuturesUnordered::new();

        loop {
            chunk_reader.begin_chunk();
            let mut next_batch = Vec::new();
            let unhashed_bytes = batch.as_ref().map(|(bytes, _)| bytes.clone());
            let receive = async {
                let body_hasher = match unhashed_bytes {
                    Some(bytes) => body_hasher.update(bytes).await?,
                    None => body_hasher,
                };
                Ok((memory_reservation.is_some() && chunk_reader.fill_in_memory(&mut next_batch).await?, body_hasher))
            };

            flushes.push(run_builder.pack_writer.flush());
            let is_complete;
            ((is_complete, body_hasher), ()) =
                run_while_flushing(&mut flushes, flushes_max, try_join(receive, run_builder.add_batch(batch))).await?;

            if !is_complete {
                flushes.push(run_builder.pack_writer.flush());
                while flushes.try_next().await?.is_some() {}
                let spooled_buffers = run_builder.move_buffers_to_spool().await?;
                let (bytes, reservation) =
                    chunk_reader.fill_in_spool(next_batch, memory_reservation.take(), needed_bytes).boxed().await?;
                next_batch = bytes;
                memory_reservation = Some(reservation);
                run_builder.restore_buffers(spooled_buffers).await?;
            }

            if next_batch.is_empty() {
                break;
            }
            batch = Some((next_batch.into(), chunk_reader.is_finished()));
        }

        let ((), packs) = try_join(flushes.try_collect::<()>().boxed(), run_builder.pack_writer.finish()).await?;
        let body_digests = body_hasher.finish().await?;
        digests::verify_declared(declared_digests, &body_digests)?;
        run_builder.referenced_packs.extend(packs.iter().map(|pack| (pack.source_blob.segment.blob, pack.source_blob)));

        let resolve_source = |Run { source, offset, len }| Run {
            source: source.map(|blob| run_builder.referenced_packs[&blob]),
            offset,
            len,
        };
        let AssembledLayout { segments, manifest, origin_blob_ids } =
            run_builder.runs.into_iter().map(resolve_source).collect();
        let (new_blobs, leases) = packs
            .into_iter()
            .map(|pack| ((pack.source_blob.segment.blob, pack.fingerprint_prefixes), pack.lease))
            .unzip();

        Ok(StagedData {
            body: VerifiedBody {
                len: chunk_reader.received_bytes(),
                etag: body_digests.etag,
                checksum: body_digests.checksum,
                inline_data: None,
            },
            layout: Layout::Segments(segments),
            shared_data: Some(SharedData {
                manifest,
                origin_blob_ids,
                references: BlobReferences { new_blobs, source_bucket: None },
            }),
            leases,
            read_pin: Some(Arc::clone(&blob_store.read_pin)),
        })
    })
}

/// Runs `pipeline_step` once fewer than `flushes_max` flushes are in progress, and keeps polling the flushes meanwhile.
/// The caller must await any flushes that are still in progress afterwards.
async fn run_while_flushing<T>(
    flushes: &mut FuturesUnordered<BoxFuture<'_, Result<(), OpError>>>,
    flushes_max: usize,
    pipeline_step: impl Future<Output = Result<T, OpError>>,
) -> Result<T, OpError> {
    let mut pipeline_step = pin!(pipeline_step);
    loop {
        let is_below_max = flushes.len() < flushes_max;
        tokio::select! {
            biased;
            Some(flushed) = flushes.next() => flushed?,
            result = &mut pipeline_step, if is_below_max => return result,
        }
    }
}

struct Piece {
    bytes: Bytes,
    hash: [u8; 32],
    is_zeros: bool,
}

impl Piece {
    fn fingerprint(&self) -> Fingerprint {
        Fingerprint::from_hash(&self.hash)
    }
}

/// Collects the runs (byte ranges of packs) that form a body.
struct RunBuilder<'b> {
    blob_store: &'b AccountBlobStore,
    matcher: PieceMatcher<'b>,
    pack_writer: PackWriter<'b>,
    /// The start of a piece that continues in the next batch.
    partial_piece: Vec<u8>,
    /// The pieces that this body has recently added to new packs. They cannot be read back for a comparison yet, so a
    /// later duplicate of one is recognised by its full hash.
    recent_pieces: BTreeMap<[u8; 32], Run<BlobId>>,
    runs: Vec<Run<BlobId>>,
    /// The packs that the runs reference. New packs are added only after the whole body has been stored.
    referenced_packs: BTreeMap<BlobId, SourceBlob>,
    manifest_bytes_max: u32,
}

impl<'b> RunBuilder<'b> {
    fn new(blob_store: &'b AccountBlobStore, previous_runs: Vec<Run>, manifest_bytes_max: u32) -> Self {
        let matcher = PieceMatcher::new(blob_store, previous_runs);
        let pack_writer = PackWriter::new(blob_store);
        let (partial_piece, recent_pieces, runs, referenced_packs) = Default::default();
        Self {
            blob_store,
            matcher,
            pack_writer,
            partial_piece,
            recent_pieces,
            runs,
            referenced_packs,
            manifest_bytes_max,
        }
    }

    /// Frees the memory that is kept between batches. No batch may be added until [`Self::restore_buffers`].
    async fn move_buffers_to_spool(&mut self) -> Result<Vec<SpooledBytes>, OpError> {
        self.matcher.shrink_cache();
        if self.recent_pieces.len() > SPOOLED_RECENT_PIECES_MAX {
            self.recent_pieces.clear();
        }

        let blob_store = self.blob_store;
        let mut spooled_buffers = Vec::new();
        for buffer in self.unfinished_buffers() {
            spooled_buffers.push(blob_store.node.spool.store(std::mem::take(buffer)).await?);
        }
        Ok(spooled_buffers)
    }

    async fn restore_buffers(&mut self, spooled_buffers: Vec<SpooledBytes>) -> Result<(), OpError> {
        for (buffer, spooled) in self.unfinished_buffers().into_iter().zip(spooled_buffers) {
            *buffer = spooled.into_vec().await?;
        }
        Ok(())
    }

    fn unfinished_buffers(&mut self) -> Vec<&mut Vec<u8>> {
        std::iter::once(&mut self.partial_piece).chain(self.pack_writer.unfinished_chunk()).collect()
    }

    /// Adds the next batch of bytes. The boolean in `batch` is true for the last batch.
    async fn add_batch(&mut self, batch: Option<(Bytes, bool)>) -> Result<(), OpError> {
        let Some((bytes, is_last_batch)) = batch else { return Ok(()) };
        let pieces = self.split_into_pieces(bytes, is_last_batch).await?;
        let may_deduplicate =
            manifest::estimated_metadata_size(self.referenced_packs.len(), self.runs.len()) < self.manifest_bytes_max;
        let matches =
            if may_deduplicate { self.matcher.find_matches(&pieces).await? } else { vec![None; pieces.len()] };
        for (piece, piece_match) in pieces.into_iter().zip(matches) {
            let len = piece.bytes.len() as u64;
            let run = match (piece_match, self.recent_pieces.get(&piece.hash)) {
                _ if piece.is_zeros && may_deduplicate => Run { source: None, offset: 0, len },
                (Some((source, offset)), _) => {
                    self.referenced_packs.insert(source.segment.blob, source);
                    Run { source: Some(source.segment.blob), offset, len }
                }
                (None, Some(run)) if may_deduplicate => *run,
                (None, _) => {
                    let run = self.pack_writer.add(piece.fingerprint(), &piece.bytes).await?;
                    if self.recent_pieces.len() >= RECENT_PIECES_MAX {
                        self.recent_pieces.clear();
                    }
                    self.recent_pieces.insert(piece.hash, run);
                    run
                }
            };

            run.append_to(&mut self.runs);
        }

        Ok(())
    }

    async fn split_into_pieces(&mut self, bytes: Bytes, is_last_batch: bool) -> Result<Vec<Piece>, OpError> {
        let AccountBlobStore { node, caller, secret, .. } = self.blob_store;
        let _permit = caller.admit_stage(Cost::for_read(bytes.len() as u64)).await?;
        let key = fingerprint_key(secret);
        let partial_piece = std::mem::take(&mut self.partial_piece);
        let split_task = node.env.tasks.run_blocking_work(move || {
            let data = if partial_piece.is_empty() { bytes } else { [&partial_piece[..], &bytes].concat().into() };
            let piece = |piece| Piece {
                bytes: data.slice_ref(piece),
                hash: key.hash(piece),
                is_zeros: bulkhead_pieces::is_all_zeros(piece),
            };

            let pieces: Vec<Piece> = bulkhead_pieces::split_into_pieces(&data, is_last_batch).map(piece).collect();
            let partial_piece = data[pieces.iter().map(|piece| piece.bytes.len()).sum()..].to_vec();
            (pieces, partial_piece)
        });

        let (pieces, partial_piece) =
            split_task.await.map_err(|error| OpError::NotExecuted(format!("the body was not hashed: {error}")))?;
        self.partial_piece = partial_piece;
        Ok(pieces)
    }
}
