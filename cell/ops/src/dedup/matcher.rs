//! Finds the pieces (units of deduplication) of a request body in the account's existing packs, the blobs that hold
//! pieces.
//!
//! Candidate packs come from the index of piece fingerprints and from the object's previous version, but neither is
//! trusted. Every match is read back and compared with the body, so a wrong index entry, a hash collision or a damaged
//! pack cannot affect the new object.

use super::{Piece, pack};
use crate::{OpError, blob_io::AccountBlobStore};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    keys,
    manifest::{Run, SourceBlob},
    sharing,
};
use bulkhead_cell_limits::dedup::{
    PACKS_KEPT_IF_FRAGMENTED, PACKS_PER_BATCH_MAX, SHORT_READS_IN_FLIGHT_MAX, SPOOLED_TABLES_CACHED_MAX,
    TABLE_READS_PER_BATCH_MAX, TABLES_CACHED_MAX,
};
use bulkhead_pieces::Fingerprint;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

/// The pack that contains a piece and the piece's offset in it, or `None` if the piece was not found.
type PieceMatch = Option<(SourceBlob, u64)>;

pub(super) struct PieceMatcher<'b> {
    blob_store: &'b AccountBlobStore,
    /// The runs (byte ranges of blobs) that form the object's previous version, starting at the current position in the
    /// body.
    previous_runs: VecDeque<Run>,
    /// The cached piece tables of recently used packs, oldest first. A pack's table lists the pieces in that pack.
    cached_tables: VecDeque<PackTable>,
}

struct PackTable {
    pack: SourceBlob,
    /// The offset of each piece in the pack. Empty if the pack is unreadable.
    offsets: BTreeMap<Fingerprint, u64>,
}

impl<'b> PieceMatcher<'b> {
    pub fn new(blob_store: &'b AccountBlobStore, previous_runs: Vec<Run>) -> Self {
        Self { blob_store, previous_runs: previous_runs.into(), cached_tables: VecDeque::new() }
    }

    /// Forgets all but the newest tables.
    pub fn shrink_cache(&mut self) {
        self.cached_tables.drain(..self.cached_tables.len().saturating_sub(SPOOLED_TABLES_CACHED_MAX));
    }

    /// Returns, for each piece, the verified location of an identical stored piece, or `None` if the piece must be
    /// stored.
    pub async fn find_matches(&mut self, pieces: &[Piece]) -> Result<Vec<PieceMatch>, OpError> {
        for pack in self.candidate_packs(pieces)? {
            let entries = skip_unusable_pack(pack, pack::read_table(self.blob_store, pack).await)?;
            let offsets = entries.into_iter().flatten().map(|entry| (entry.fingerprint, entry.offset)).collect();
            self.cached_tables.push_back(PackTable { pack, offsets });
        }

        let mut matches = assign_to_packs(&self.cached_tables, pieces);
        let comparisons: Vec<_> = contiguous_groups(pieces, &matches)
            .into_iter()
            .map(|(pack, byte_range, piece_indexes)| {
                pack_if_mismatched(self.blob_store, pack, byte_range, &pieces[piece_indexes]).boxed()
            })
            .collect();

        let unusable_packs: Vec<Option<SourceBlob>> =
            stream::iter(comparisons).buffered(SHORT_READS_IN_FLIGHT_MAX).try_collect().await?;
        for pack in unusable_packs.into_iter().flatten() {
            self.cached_tables.iter_mut().filter(|table| table.pack == pack).for_each(|table| table.offsets.clear());
            matches
                .iter_mut()
                .for_each(|piece_match| *piece_match = piece_match.filter(|(matched_pack, _)| *matched_pack != pack));
        }

        self.cached_tables.drain(..self.cached_tables.len().saturating_sub(TABLES_CACHED_MAX));
        Ok(matches)
    }

    /// Returns the packs that may contain these pieces and whose tables are not cached yet.
    fn candidate_packs(&mut self, pieces: &[Piece]) -> Result<Vec<SourceBlob>, OpError> {
        let view = self.blob_store.node.index.local_view();
        let mut suggested_packs = Vec::new();
        let mut remaining_bytes: u64 = pieces.iter().map(|piece| piece.bytes.len() as u64).sum();
        while let Some(run) = self.previous_runs.front_mut().filter(|_| remaining_bytes > 0) {
            suggested_packs.extend(run.source.filter(|source| source.piece_count > 0));
            let consumed_bytes = run.len.min(remaining_bytes);
            run.len -= consumed_bytes;
            remaining_bytes -= consumed_bytes;
            if run.len == 0 {
                self.previous_runs.pop_front();
            }
        }

        for piece in pieces {
            suggested_packs.extend(sharing::find_pack_by_fingerprint(
                view.reader(),
                self.blob_store.account,
                piece.fingerprint().prefix(),
            )?);
        }

        let mut uncached_packs = Vec::new();
        for pack in suggested_packs {
            if uncached_packs.len() < TABLE_READS_PER_BATCH_MAX
                && !uncached_packs.contains(&pack)
                && self.cached_tables.iter().all(|table| table.pack != pack)
                // The replaced object was found in an earlier view, so its packs may have been released since.
                && matches!(keys::blobs::row(pack.segment.blob).get(view.reader())?, Some(BlobState::Referenced { .. }))
            {
                self.blob_store.read_pin.add(pack.segment.blob);
                uncached_packs.push(pack);
            }
        }

        Ok(uncached_packs)
    }
}

/// Assigns pieces to as few packs as possible, by repeatedly choosing the pack that contains the most unmatched bytes.
/// To limit fragmentation, if more than `PACKS_PER_BATCH_MAX` packs are needed, only the matches in the first
/// `PACKS_KEPT_IF_FRAGMENTED` packs are kept.
fn assign_to_packs(cached_tables: &VecDeque<PackTable>, pieces: &[Piece]) -> Vec<PieceMatch> {
    let mut matches: Vec<PieceMatch> = vec![None; pieces.len()];
    let mut used_packs = Vec::new();
    let offset_in_pack = |table: &PackTable, piece: &Piece| table.offsets.get(&piece.fingerprint()).copied();
    while used_packs.len() <= PACKS_PER_BATCH_MAX {
        let matchable_bytes = |table: &PackTable| -> usize {
            let unmatched = pieces.iter().zip(&matches).filter(|(_, piece_match)| piece_match.is_none());
            unmatched.filter_map(|(piece, _)| offset_in_pack(table, piece).map(|_| piece.bytes.len())).sum()
        };

        let Some(best_table) =
            cached_tables.iter().max_by_key(|table| matchable_bytes(table)).filter(|table| matchable_bytes(table) > 0)
        else {
            return matches;
        };

        for (piece, piece_match) in pieces.iter().zip(&mut matches) {
            *piece_match = piece_match.or_else(|| Some((best_table.pack, offset_in_pack(best_table, piece)?)));
        }
        used_packs.push(best_table.pack);
    }

    matches
        .into_iter()
        .map(|piece_match| piece_match.filter(|(pack, _)| used_packs[..PACKS_KEPT_IF_FRAGMENTED].contains(pack)))
        .collect()
}

/// Groups the pieces that are consecutive in both the body and a pack. For each group, returns the pack, the byte range
/// in the pack, and the range of indexes into `pieces`.
fn contiguous_groups(pieces: &[Piece], matches: &[PieceMatch]) -> Vec<(SourceBlob, Range<u64>, Range<usize>)> {
    let mut groups: Vec<(SourceBlob, Range<u64>, Range<usize>)> = Vec::new();
    for (index, (piece, piece_match)) in pieces.iter().zip(matches).enumerate() {
        let Some((pack, offset)) = *piece_match else { continue };
        let end = offset + piece.bytes.len() as u64;
        match groups.last_mut() {
            Some((last_pack, byte_range, piece_indexes))
                if (*last_pack, byte_range.end, piece_indexes.end) == (pack, offset, index) =>
            {
                byte_range.end = end;
                piece_indexes.end = index + 1;
            }
            Some(_) | None => groups.push((pack, offset..end, index..index + 1)),
        }
    }

    groups
}

/// Compares `byte_range` of the pack with the pieces. Returns the pack if the bytes differ or cannot be read, and
/// `None` if they match.
async fn pack_if_mismatched(
    blob_store: &AccountBlobStore,
    pack: SourceBlob,
    byte_range: Range<u64>,
    pieces: &[Piece],
) -> Result<Option<SourceBlob>, OpError> {
    let comparison = blob_store.read(pack, byte_range).await.and_then(|stored| {
        let mismatch_error =
            || OpError::Internal("a piece differs from the stored one with the same fingerprint".into());
        stored_bytes_match_pieces(&stored, pieces).then_some(()).ok_or_else(mismatch_error)
    });
    Ok(skip_unusable_pack(pack, comparison)?.is_none().then_some(pack))
}

fn stored_bytes_match_pieces(stored: &[Bytes], pieces: &[Piece]) -> bool {
    let mut stored = stored.iter();
    let mut stored_slice = &[][..];
    for mut piece in pieces.iter().map(|piece| &piece.bytes[..]) {
        while !piece.is_empty() {
            if stored_slice.is_empty() {
                let Some(next) = stored.next() else { return false };
                stored_slice = next;
            }

            let common_len = piece.len().min(stored_slice.len());
            if piece[..common_len] != stored_slice[..common_len] {
                return false;
            }

            piece = &piece[common_len..];
            stored_slice = &stored_slice[common_len..];
        }
    }

    true
}

/// Converts an error from reading or comparing a pack into `None`, unless the cause is overload. The upload does not
/// fail, because it has the bytes and can store them again.
fn skip_unusable_pack<T>(pack: SourceBlob, result: Result<T, OpError>) -> Result<Option<T>, OpError> {
    match result {
        Err(error @ (OpError::Overloaded(_) | OpError::SlowDown(_))) => Err(error),
        Err(error) => {
            tracing::warn!(pack = ?pack.segment.blob, %error, "cannot use a pack, so its pieces are stored again");
            Ok(None)
        }
        Ok(value) => Ok(Some(value)),
    }
}
