//! Stores the bodies of deduplicating buckets: cuts them into pieces, references the pieces that the account already has, and packs the others.
//!
//! One batch of a body arrives while the previous one is matched, and while the new pieces of earlier ones are stored.

mod matcher;
pub mod pack;
pub mod rewrite;

use super::{
    NodeContext, OpError,
    body::{Body, BodyError},
    budget::Budget,
    data_keys::DataKey,
    digests::{self, Hashing},
    encryption::Secret,
    store::Blobs,
    upload_body::{Ingested, Intake, within_limit},
    written::{Shared, Written},
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_index::{
    encryption::KeyKind,
    keys,
    manifest::{self, Assembly, Run, Source},
    record::{BlobId, Bucket, Layout},
    sharing::References,
};
use bulkhead_cell_limits::{
    CHUNKS_IN_FLIGHT_MAX, PART_BYTES_MAX,
    dedup::{BATCH_BYTES, OWN_PIECES_MAX, PACK_BYTES},
};
use bulkhead_pieces::{Fingerprint, FingerprintKey};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, try_join},
    stream::FuturesUnordered,
};
use matcher::Matcher;
use pack::PackWriter;
use std::{collections::BTreeMap, pin::pin};

/// The key of the fingerprints of the account with this key.
pub fn fingerprint_key(account_key: &Secret) -> FingerprintKey {
    FingerprintKey(account_key.derive_bytes("fingerprints", &[]))
}

/// Whether a body with this key and length is deduplicated in the bucket. The node's view of the setting may be stale, which is harmless.
///
/// # Errors
/// When the index cannot be read.
pub fn applies(cell: &NodeContext, bucket: &Bucket, key: Option<&DataKey>, len: Option<u64>) -> Result<bool, OpError> {
    Ok(len.is_none_or(|len| len > cell.cut.inline_bytes_max.unwrap_or(0).into())
        && key.is_some_and(|key| key.encryption.kind == KeyKind::Account)
        && keys::buckets::deduplication(bucket.id).get(cell.index.local().reader())?.is_some())
}

/// The [weight](manifest::weight) of a body of `len` bytes in which nothing is shared.
pub(super) fn least_weight(len: Option<u64>) -> u32 {
    let packs = usize::try_from(len.unwrap_or(PART_BYTES_MAX).min(PART_BYTES_MAX) / PACK_BYTES).unwrap_or(0) + 1;
    manifest::weight(packs, packs)
}

/// Stores the new pieces of `body`. `previous` is the data that the body probably replaces. Nothing more is shared once the record has `weight_max`.
pub(super) fn store(
    blobs: &Blobs,
    body: Body,
    previous: Vec<Run>,
    weight_max: u32,
) -> BoxFuture<'_, Result<Written, OpError>> {
    Box::pin(async move {
        let Blobs { cell, caller, .. } = blobs;
        let Body { stream, len, stated } = body;
        within_limit(len.unwrap_or(0))?;
        // Keeps as many chunks in flight as an ordinary upload. A flush has either one large chunk or several small ones.
        let flushes_max = if cell.cut.chunk_bytes < BATCH_BYTES { 2 } else { CHUNKS_IN_FLIGHT_MAX };
        // One share covers the whole request. Requests that held some memory while waiting for more could deadlock.
        let budget = cell.budgets.incoming.of(caller.account);
        let needed = u64::from(BATCH_BYTES) + flushes_max as u64 * u64::from(cell.cut.chunk_bytes.max(BATCH_BYTES));
        let _share = budget.take_up_to(needed.min(len.unwrap_or(u64::MAX))).await?;
        let unlimited = Budget::undivided(u64::MAX);
        let mut intake = Intake::new(stream, len, BATCH_BYTES, None, &unlimited);
        let algorithm = stated.checksum.as_ref().map(|checksum| checksum.algorithm);
        let mut hashing = Hashing::new(&cell.md5_pool, algorithm, stated.sha256.is_some());
        let mut builder = Builder::new(blobs, previous, weight_max.saturating_sub(least_weight(len)));
        let mut batch = None;
        let mut flushes = FuturesUnordered::new();
        loop {
            let receive = async {
                let next = tokio::select! {
                    biased;
                    next = intake.next_plain() => next?,
                    () = budget.reclaim_requested() => return Err(BodyError::TooSlow.into()),
                };
                let bytes = next.as_ref().map(|(bytes, _)| bytes.clone());
                Ok((
                    next,
                    match bytes {
                        Some(bytes) => hashing.add(bytes).await?,
                        None => hashing,
                    },
                ))
            };
            flushes.push(builder.packs.flush());
            ((batch, hashing), ()) = beside(&mut flushes, flushes_max, try_join(receive, builder.add(batch))).await?;
            if batch.is_none() {
                break;
            }
        }
        let ((), packs) = try_join(flushes.try_collect::<()>().boxed(), builder.packs.finish()).await?;
        let digested = hashing.finish().await?;
        digests::compare(stated, &digested)?;
        builder.sources.extend(packs.iter().map(|pack| (pack.source.segment.blob, pack.source)));
        let resolve =
            |Run { source, offset, len }| Run { source: source.map(|blob| builder.sources[&blob]), offset, len };
        let Assembly { segments, manifest, origins } = builder.runs.into_iter().map(resolve).collect();
        let (new, leases) = packs.into_iter().map(|pack| ((pack.source.segment.blob, pack.hints), pack.lease)).unzip();
        Ok(Written {
            body: Ingested { len: intake.received(), etag: digested.etag, checksum: digested.checksum, inline: None },
            layout: Layout::Segments(segments),
            shared: Some(Shared { manifest, origins, references: References { new, source: None } }),
            leases,
        })
    })
}

/// Runs `step` once fewer than `max` flushes are left. The flushes continue meanwhile, and the caller must finish the remaining ones.
async fn beside<T>(
    flushes: &mut FuturesUnordered<BoxFuture<'_, Result<(), OpError>>>,
    max: usize,
    step: impl Future<Output = Result<T, OpError>>,
) -> Result<T, OpError> {
    let mut step = pin!(step);
    loop {
        let has_room = flushes.len() < max;
        tokio::select! {
            biased;
            Some(flushed) = flushes.next() => flushed?,
            done = &mut step, if has_room => return done,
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
        Fingerprint::of_hash(&self.hash)
    }
}

/// Collects the runs of a body.
struct Builder<'b> {
    blobs: &'b Blobs,
    matcher: Matcher<'b>,
    packs: PackWriter<'b>,
    /// The start of a piece that continues in the next batch.
    rest: Vec<u8>,
    /// The body's recent new pieces. They cannot be read back for a comparison yet, so they are identified by their full hash.
    own: BTreeMap<[u8; 32], Run<BlobId>>,
    runs: Vec<Run<BlobId>>,
    /// The existing packs that the runs reference.
    sources: BTreeMap<BlobId, Source>,
    weight_max: u32,
}

impl<'b> Builder<'b> {
    fn new(blobs: &'b Blobs, previous: Vec<Run>, weight_max: u32) -> Self {
        let matcher = Matcher::new(blobs, previous);
        let packs = PackWriter::new(blobs);
        let (rest, own, runs, sources) = Default::default();
        Self { blobs, matcher, packs, rest, own, runs, sources, weight_max }
    }

    /// Adds the next bytes, which may be the last.
    async fn add(&mut self, batch: Option<(Bytes, bool)>) -> Result<(), OpError> {
        let Some((bytes, is_end)) = batch else { return Ok(()) };
        let pieces = self.cut(bytes, is_end).await?;
        let may_share = manifest::weight(self.sources.len(), self.runs.len()) < self.weight_max;
        let found = if may_share { self.matcher.find(&pieces).await? } else { vec![None; pieces.len()] };
        for (piece, found) in pieces.into_iter().zip(found) {
            let len = piece.bytes.len() as u64;
            let run = match (found, self.own.get(&piece.hash)) {
                _ if piece.is_zeros && may_share => Run { source: None, offset: 0, len },
                (Some((source, offset)), _) => {
                    self.sources.insert(source.segment.blob, source);
                    Run { source: Some(source.segment.blob), offset, len }
                }
                (None, Some(run)) if may_share => *run,
                (None, _) => {
                    let run = self.packs.add(piece.fingerprint(), &piece.bytes).await?;
                    if self.own.len() >= OWN_PIECES_MAX {
                        self.own.clear();
                    }
                    self.own.insert(piece.hash, run);
                    run
                }
            };
            run.append_to(&mut self.runs);
        }
        Ok(())
    }

    async fn cut(&mut self, bytes: Bytes, is_end: bool) -> Result<Vec<Piece>, OpError> {
        let Blobs { cell, caller, secret, .. } = self.blobs;
        let _held = caller.stage(Cost::of_read(bytes.len() as u64)).await?;
        let key = fingerprint_key(secret);
        let rest = std::mem::take(&mut self.rest);
        let cutting = cell.env.tasks.blocking(move || {
            let data = if rest.is_empty() { bytes } else { [&rest[..], &bytes].concat().into() };
            let piece = |piece| Piece {
                bytes: data.slice_ref(piece),
                hash: key.hash(piece),
                is_zeros: bulkhead_pieces::is_zeros(piece),
            };
            let pieces: Vec<Piece> = bulkhead_pieces::cut(&data, is_end).map(piece).collect();
            let rest = data[pieces.iter().map(|piece| piece.bytes.len()).sum()..].to_vec();
            (pieces, rest)
        });
        let (pieces, rest) =
            cutting.await.map_err(|error| OpError::NotExecuted(format!("the body was not hashed: {error}")))?;
        self.rest = rest;
        Ok(pieces)
    }
}
