//! A manifest lists the byte ranges of blobs (runs) that form an object or part. A blob is the data of one upload, and
//! a segment is a record's reference to a blob. A manifest is needed only if the bytes are not simply the concatenation
//! of the record's segments, as with deduplicated or copied data. All functions are pure.
//!
//! The segments of such a record still list every blob that it references, with the blob's full length. Reference
//! counting, repair and moves therefore need not read the manifest. Runs refer to segments by position, so a manifest
//! is the same in every cell.

use super::record::{BlobId, Layout, Object, Part, Segment};
use bulkhead_cell_limits::dedup::{RUN_METADATA_BYTES, SEGMENT_METADATA_BYTES};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::Range};

/// Maps a blob's id in this cell to the id under which the blob was encrypted, if that differs. See
/// [`Encryption::origin_blob_ids`](crate::encryption::Encryption::origin_blob_ids).
pub type OriginBlobIds = BTreeMap<BlobId, BlobId>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// For each segment, the number of deduplicated pieces that its blob contains, or 0 if the blob is not a pack (a
    /// blob of deduplicated pieces).
    pub piece_counts: Vec<u32>,
    pub runs: Vec<Run<u32>>,
}

/// Consecutive plaintext bytes of a blob. A stored run identifies the blob by the position of its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run<S = SourceBlob> {
    /// `None` if the run consists only of zeros, which are not stored.
    pub source: Option<S>,
    pub offset: u64,
    pub len: u64,
}

/// The blob from which a run takes its bytes, with all information needed to read it except the encryption key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceBlob {
    pub segment: Segment,
    /// The id under which the blob was encrypted.
    pub origin_blob_id: BlobId,
    /// See [`Manifest::piece_counts`].
    pub piece_count: u32,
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

/// Whether the segments and the manifest describe exactly `len` bytes. The state machine checks this for every new
/// record, and readers rely on it.
pub fn is_valid(segments: &[Segment], manifest: Option<&Manifest>, len: u64) -> bool {
    let Some(Manifest { piece_counts, runs }) = manifest else {
        return segments.iter().try_fold(0u64, |sum, segment| sum.checked_add(segment.len)) == Some(len);
    };
    let is_within_segment = |run: &Run<u32>| {
        let end = run.offset.saturating_add(run.len);
        run.source.is_none_or(|index| segments.get(index as usize).is_some_and(|segment| end <= segment.len))
    };

    piece_counts.len() == segments.len()
        && runs.iter().all(is_within_segment)
        && runs.iter().try_fold(0u64, |sum, run| sum.checked_add(run.len)) == Some(len)
}

/// Returns the runs that make up the byte range `range` of a [valid](is_valid) record.
pub fn runs(
    segments: &[Segment],
    manifest: Option<&Manifest>,
    origin_blob_ids: &OriginBlobIds,
    range: Range<u64>,
) -> Vec<Run> {
    let whole_segments =
        (0..).zip(segments).map(|(index, segment)| Run { source: Some(index), offset: 0, len: segment.len });
    let manifest_runs = manifest.into_iter().flat_map(|manifest| manifest.runs.iter().copied());
    let resolve = |index: u32| {
        let segment = segments[index as usize];
        let piece_count = manifest.map_or(0, |manifest| manifest.piece_counts[index as usize]);
        SourceBlob {
            segment,
            origin_blob_id: origin_blob_ids.get(&segment.blob).copied().unwrap_or(segment.blob),
            piece_count,
        }
    };

    let mut selected_runs = Vec::new();
    let mut position = 0;
    for run in manifest_runs.chain(whole_segments.take_while(|_| manifest.is_none())) {
        let start = range.start.max(position);
        let end = range.end.min(position + run.len);
        if start < end {
            let offset = run.source.map_or(0, |_| run.offset + start - position);
            selected_runs.push(Run { source: run.source.map(resolve), offset, len: end - start });
        }

        position += run.len;
        if position >= range.end {
            break;
        }
    }

    selected_runs
}

impl Object {
    /// Returns the runs that make up the byte range `range` of the object. An object whose body is stored in the index
    /// has no runs.
    pub fn runs(&self, range: Range<u64>) -> Vec<Run> {
        let Layout::Segments(segments) = &self.layout else { return Vec::new() };
        let origin_blob_ids = self.encryption.as_ref().map(|encryption| &encryption.origin_blob_ids);
        runs(segments, self.manifest.as_deref(), origin_blob_ids.unwrap_or(&OriginBlobIds::new()), range)
    }
}

impl Part {
    /// Estimates how many bytes the part's segments and runs add to its record: see [`estimated_metadata_size`].
    pub fn estimated_metadata_size(&self) -> u32 {
        estimated_metadata_size(
            self.segments.len(),
            self.manifest.as_ref().map_or(self.segments.len(), |manifest| manifest.runs.len()),
        )
    }
}

/// Estimates how many bytes larger a record with this many segments and runs is than a record with a single blob.
pub fn estimated_metadata_size(segments: usize, runs: usize) -> u32 {
    let bytes = segments.saturating_sub(1) * SEGMENT_METADATA_BYTES as usize
        + runs.saturating_sub(1) * RUN_METADATA_BYTES as usize;
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// The segments, manifest and origin blob ids of a record that is assembled from runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssembledLayout {
    /// Lists each blob once.
    pub segments: Vec<Segment>,
    /// `None` if the segments alone describe the bytes.
    pub manifest: Option<Box<Manifest>>,
    pub origin_blob_ids: OriginBlobIds,
}

impl FromIterator<Run> for AssembledLayout {
    fn from_iter<I: IntoIterator<Item = Run>>(input_runs: I) -> Self {
        let mut layout = Self::default();
        let mut segment_positions = BTreeMap::new();
        let mut piece_counts = Vec::new();
        let mut runs = Vec::new();
        for Run { source, offset, len } in input_runs {
            let source = source.map(|SourceBlob { segment, origin_blob_id, piece_count }| {
                *segment_positions.entry(segment.blob).or_insert_with(|| {
                    layout
                        .origin_blob_ids
                        .extend((origin_blob_id != segment.blob).then_some((segment.blob, origin_blob_id)));
                    layout.segments.push(segment);
                    piece_counts.push(piece_count);
                    u32::try_from(piece_counts.len() - 1)
                        .expect("the size limit of a record keeps its segment count within u32")
                })
            });

            Run { source, offset, len }.append_to(&mut runs);
        }

        let whole_segments = (0..).zip(&layout.segments).map(|(index, segment)| Run {
            source: Some(index),
            offset: 0,
            len: segment.len,
        });

        let manifest = whole_segments.ne(runs.iter().copied()).then(|| Box::new(Manifest { piece_counts, runs }));
        Self { manifest, ..layout }
    }
}

impl AssembledLayout {
    /// Estimates how many bytes the segments and runs add to the record: see [`estimated_metadata_size`].
    pub fn estimated_metadata_size(&self) -> u32 {
        estimated_metadata_size(
            self.segments.len(),
            self.manifest.as_ref().map_or(self.segments.len(), |manifest| manifest.runs.len()),
        )
    }
}
