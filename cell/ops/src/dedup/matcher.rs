//! Finds the pieces of a body in the account's existing packs.
//!
//! The fingerprint index and the previous version only suggest packs. Every match is read back and compared with the body, so neither a wrong hint, a hash
//! collision nor a damaged pack can affect the new object.

use super::{Piece, pack};
use crate::{OpError, store::Blobs};
use bulkhead_cell_index::{
    manifest::{Run, Source},
    sharing,
};
use bulkhead_cell_limits::dedup::{
    BATCH_PACKS_KEPT, BATCH_PACKS_MAX, BATCH_TABLES_MAX, SHORT_SLICES_AHEAD, TABLES_KEPT_MAX,
};
use bulkhead_pieces::Fingerprint;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

/// The pack that has a piece, and the piece's offset in it.
type Found = Option<(Source, u64)>;

pub(super) struct Matcher<'b> {
    blobs: &'b Blobs,
    /// The previous version, from the current position of the body on.
    previous: VecDeque<Run>,
    /// The oldest first.
    tables: VecDeque<Table>,
}

struct Table {
    pack: Source,
    /// Empty if the pack is unreadable.
    offsets: BTreeMap<Fingerprint, u64>,
}

impl<'b> Matcher<'b> {
    pub fn new(blobs: &'b Blobs, previous: Vec<Run>) -> Self {
        Self { blobs, previous: previous.into(), tables: VecDeque::new() }
    }

    /// Returns a verified place for each piece that need not be stored.
    pub async fn find(&mut self, pieces: &[Piece]) -> Result<Vec<Found>, OpError> {
        for pack in self.suggest(pieces)? {
            let entries = unless_unreadable(pack, pack::table(self.blobs, pack).await)?;
            let offsets = entries.into_iter().flatten().map(|entry| (entry.fingerprint, entry.offset)).collect();
            self.tables.push_back(Table { pack, offsets });
        }
        let mut found = choose(&self.tables, pieces);
        let checks: Vec<_> = stretches(pieces, &found)
            .into_iter()
            .map(|(pack, bytes, of)| verify(self.blobs, pack, bytes, &pieces[of]).boxed())
            .collect();
        let failed: Vec<Option<Source>> = stream::iter(checks).buffered(SHORT_SLICES_AHEAD).try_collect().await?;
        for pack in failed.into_iter().flatten() {
            self.tables.iter_mut().filter(|table| table.pack == pack).for_each(|table| table.offsets.clear());
            found.iter_mut().for_each(|found| *found = found.filter(|(own, _)| *own != pack));
        }
        self.tables.drain(..self.tables.len().saturating_sub(TABLES_KEPT_MAX));
        Ok(found)
    }

    /// The packs whose tables should be read for this batch.
    fn suggest(&mut self, pieces: &[Piece]) -> Result<Vec<Source>, OpError> {
        let view = self.blobs.cell.index.local();
        let mut suggested = Vec::new();
        let mut left: u64 = pieces.iter().map(|piece| piece.bytes.len() as u64).sum();
        while let Some(run) = self.previous.front_mut().filter(|_| left > 0) {
            suggested.extend(run.source.filter(|source| source.pieces > 0));
            let passed = run.len.min(left);
            run.len = run.len - passed;
            left = left - passed;
            if run.len == 0 {
                self.previous.pop_front();
            }
        }
        for piece in pieces {
            suggested.extend(sharing::hinted(view.reader(), self.blobs.account, piece.fingerprint().prefix())?);
        }
        let mut new = Vec::new();
        for pack in suggested {
            if new.len() < BATCH_TABLES_MAX && !new.contains(&pack) && self.tables.iter().all(|one| one.pack != pack) {
                new.push(pack);
            }
        }
        Ok(new)
    }
}

/// Assigns pieces to as few packs as possible, by repeatedly taking the pack that has the most of the remaining bytes. Pure.
fn choose(tables: &VecDeque<Table>, pieces: &[Piece]) -> Vec<Found> {
    let mut found: Vec<Found> = vec![None; pieces.len()];
    let mut used = Vec::new();
    let offset = |table: &Table, piece: &Piece| table.offsets.get(&piece.fingerprint()).copied();
    while used.len() <= BATCH_PACKS_MAX {
        let gain = |table: &Table| -> usize {
            let open = pieces.iter().zip(&found).filter(|(_, found)| found.is_none());
            open.filter_map(|(piece, _)| offset(table, piece).map(|_| piece.bytes.len())).sum()
        };
        let Some(best) = tables.iter().max_by_key(|table| gain(table)).filter(|table| gain(table) > 0) else {
            return found;
        };
        for (piece, found) in pieces.iter().zip(&mut found) {
            *found = found.or_else(|| Some((best.pack, offset(best, piece)?)));
        }
        used.push(best.pack);
    }
    found.into_iter().map(|found| found.filter(|(pack, _)| used[..BATCH_PACKS_KEPT].contains(pack))).collect()
}

/// Groups the pieces that are consecutive in both the body and a pack. Returns the pack, its bytes and the positions of the pieces for each group. Pure.
fn stretches(pieces: &[Piece], found: &[Found]) -> Vec<(Source, Range<u64>, Range<usize>)> {
    let mut all: Vec<(Source, Range<u64>, Range<usize>)> = Vec::new();
    for (at, (piece, found)) in pieces.iter().zip(found).enumerate() {
        let Some((pack, offset)) = *found else { continue };
        let end = offset + piece.bytes.len() as u64;
        match all.last_mut() {
            Some((last, bytes, of)) if (*last, bytes.end, of.end) == (pack, offset, at) => {
                bytes.end = end;
                of.end = at + 1;
            }
            Some(_) | None => all.push((pack, offset..end, at..at + 1)),
        }
    }
    all
}

/// Returns the pack unless these bytes of it equal the pieces.
async fn verify(blobs: &Blobs, pack: Source, bytes: Range<u64>, pieces: &[Piece]) -> Result<Option<Source>, OpError> {
    let compared = blobs.read(pack, bytes).await.and_then(|stored| {
        let differs = || OpError::Internal("a piece differs from the stored one with the same fingerprint".into());
        is_equal(&stored, pieces).then_some(()).ok_or_else(differs)
    });
    Ok(unless_unreadable(pack, compared)?.is_none().then_some(pack))
}

fn is_equal(stored: &[Bytes], pieces: &[Piece]) -> bool {
    let mut stored = stored.iter();
    let mut slice = &[][..];
    for mut piece in pieces.iter().map(|piece| &piece.bytes[..]) {
        while !piece.is_empty() {
            if slice.is_empty() {
                let Some(next) = stored.next() else { return false };
                slice = next;
            }
            let common = piece.len().min(slice.len());
            if piece[..common] != slice[..common] {
                return false;
            }
            piece = &piece[common..];
            slice = &slice[common..];
        }
    }
    true
}

/// An unreadable pack does not fail the upload, which has the bytes and stores them again.
fn unless_unreadable<T>(pack: Source, read: Result<T, OpError>) -> Result<Option<T>, OpError> {
    match read {
        Err(error @ (OpError::Overloaded(_) | OpError::SlowDown(_))) => Err(error),
        Err(error) => {
            tracing::warn!(pack = ?pack.segment.blob, %error, "cannot use a pack, so its pieces are stored again");
            Ok(None)
        }
        Ok(read) => Ok(Some(read)),
    }
}
