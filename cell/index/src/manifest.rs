//! Describes an object or part whose bytes are not simply its segments, one after the other. Pure.
//!
//! The segments of such a record still list every blob that it references, with the blob's full length. Reference counting, repair and moves therefore need
//! not read the manifest. Runs refer to segments by position, so a manifest is the same in every cell.

use super::record::{BlobId, Layout, Object, Part, Segment};
use bulkhead_cell_limits::dedup::{RUN_WEIGHT, SEGMENT_WEIGHT};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::Range};

/// See [`Encryption::origins`](crate::encryption::Encryption::origins).
pub type Origins = BTreeMap<BlobId, BlobId>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// For each segment, the number of pieces in its table. 0 if the blob is not a pack.
    pub pieces: Vec<u32>,
    pub runs: Vec<Run<u32>>,
}

/// Consecutive plain bytes of a blob. A stored run identifies the blob by the position of its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run<S = Source> {
    /// `None` for zeros.
    pub source: Option<S>,
    pub offset: u64,
    pub len: u64,
}

/// A blob, with everything but the key that is needed to read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub segment: Segment,
    /// The id under which the blob was encrypted.
    pub origin: BlobId,
    /// See [`Manifest::pieces`].
    pub pieces: u32,
}

impl<S: PartialEq> Run<S> {
    /// Appends the run, or extends the last one if this one continues it.
    pub fn append_to(self, runs: &mut Vec<Self>) {
        match runs.last_mut().filter(|last| last.source == self.source) {
            Some(last) if self.source.is_none() || last.offset + last.len == self.offset => last.len += self.len,
            Some(_) | None => runs.push(self),
        }
    }
}

/// Whether the segments and the manifest describe exactly `len` bytes. `apply` checks this for every new record, and readers rely on it.
pub fn is_valid(segments: &[Segment], manifest: Option<&Manifest>, len: u64) -> bool {
    let Some(Manifest { pieces, runs }) = manifest else {
        return segments.iter().try_fold(0u64, |sum, segment| sum.checked_add(segment.len)) == Some(len);
    };
    let is_inside = |run: &Run<u32>| {
        let end = run.offset.saturating_add(run.len);
        run.source.is_none_or(|at| segments.get(at as usize).is_some_and(|segment| end <= segment.len))
    };
    pieces.len() == segments.len()
        && runs.iter().all(is_inside)
        && runs.iter().try_fold(0u64, |sum, run| sum.checked_add(run.len)) == Some(len)
}

/// The runs that hold bytes `range` of a [valid](is_valid) record.
pub fn runs(segments: &[Segment], manifest: Option<&Manifest>, origins: &Origins, range: Range<u64>) -> Vec<Run> {
    let whole = (0..).zip(segments).map(|(at, segment)| Run { source: Some(at), offset: 0, len: segment.len });
    let stored = manifest.into_iter().flat_map(|manifest| manifest.runs.iter().copied());
    let resolve = |at: u32| {
        let segment = segments[at as usize];
        let pieces = manifest.map_or(0, |manifest| manifest.pieces[at as usize]);
        Source { segment, origin: origins.get(&segment.blob).copied().unwrap_or(segment.blob), pieces }
    };
    let mut found = Vec::new();
    let mut position = 0;
    for run in stored.chain(whole.take_while(|_| manifest.is_none())) {
        let start = range.start.max(position);
        let end = range.end.min(position + run.len);
        if start < end {
            let offset = run.source.map_or(0, |_| run.offset + start - position);
            found.push(Run { source: run.source.map(resolve), offset, len: end - start });
        }
        position += run.len;
        if position >= range.end {
            break;
        }
    }
    found
}

impl Object {
    /// The runs that hold bytes `range`. An inline object has none.
    pub fn runs(&self, range: Range<u64>) -> Vec<Run> {
        let Layout::Segments(segments) = &self.layout else { return Vec::new() };
        let origins = self.encryption.as_ref().map(|encryption| &encryption.origins);
        runs(segments, self.manifest.as_deref(), origins.unwrap_or(&Origins::new()), range)
    }
}

impl Part {
    /// See [`weight`].
    pub fn weight(&self) -> u32 {
        weight(self.segments.len(), self.manifest.as_ref().map_or(self.segments.len(), |manifest| manifest.runs.len()))
    }
}

/// Estimates by how many bytes a record with so many segments and runs is larger than one with a single blob.
pub fn weight(segments: usize, runs: usize) -> u32 {
    let bytes = segments.saturating_sub(1) * SEGMENT_WEIGHT as usize + runs.saturating_sub(1) * RUN_WEIGHT as usize;
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// The fields of a record that consists of some runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assembly {
    /// Each blob once.
    pub segments: Vec<Segment>,
    /// `None` if the segments alone describe the bytes.
    pub manifest: Option<Box<Manifest>>,
    pub origins: Origins,
}

impl FromIterator<Run> for Assembly {
    fn from_iter<I: IntoIterator<Item = Run>>(all: I) -> Self {
        let mut made = Self::default();
        let mut positions = BTreeMap::new();
        let mut pieces = Vec::new();
        let mut runs = Vec::new();
        for Run { source, offset, len } in all {
            let source = source.map(|Source { segment, origin, pieces: count }| {
                *positions.entry(segment.blob).or_insert_with(|| {
                    made.origins.extend((origin != segment.blob).then_some((segment.blob, origin)));
                    made.segments.push(segment);
                    pieces.push(count);
                    u32::try_from(pieces.len() - 1).expect("the weight of a record is bounded")
                })
            });
            Run { source, offset, len }.append_to(&mut runs);
        }
        let whole = (0..).zip(&made.segments).map(|(at, one)| Run { source: Some(at), offset: 0, len: one.len });
        let manifest = whole.ne(runs.iter().copied()).then(|| Box::new(Manifest { pieces, runs }));
        Self { manifest, ..made }
    }
}

impl Assembly {
    /// See [`weight`].
    pub fn weight(&self) -> u32 {
        weight(self.segments.len(), self.manifest.as_ref().map_or(self.segments.len(), |manifest| manifest.runs.len()))
    }
}
