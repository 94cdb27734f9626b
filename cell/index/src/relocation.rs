//! Commands that replace mostly unused blobs with smaller ones, and that add packs (blobs of deduplicated data) from
//! other cells to the fingerprint index. All functions are pure.
//!
//! A [`BlobReplacement`] relates two immutable blobs. It therefore remains valid even if the node that proposed it had
//! an outdated view of the index.

use super::{
    manifest::{Run, SourceBlob},
    record::{BlobId, BucketId, Layout, Object, Segment},
    version::VersionId,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::Range};

/// Identifies a current or noncurrent version that references a blob.
pub type ReferencingVersion = (BucketId, String, VersionId);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PackCommand {
    /// Makes versions reference the replacements of their blobs. Skips versions that no longer exist, and is
    /// idempotent.
    Relocate { replacements: BTreeMap<BlobId, BlobReplacement>, referencing_versions: Vec<ReferencingVersion> },
    /// Adds packs to the fingerprint index under the given fingerprint prefixes, unless they are already indexed or
    /// have been released.
    AddToFingerprintIndex(BTreeMap<BlobId, Vec<u64>>),
}

/// A new blob that consists of some ranges of an old one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobReplacement {
    pub kept_ranges: ByteRanges,
    pub new_blob: SourceBlob,
    pub fingerprint_prefixes: Vec<u64>,
}

/// The earlier blobs from which a blob was derived by compaction, newest first, each with the byte ranges that its
/// replacement has kept. A backup may contain only such an ancestor, and not the blob itself. Each compaction at least
/// halves the blob, so the list is short.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobAncestry(pub Vec<(SourceBlob, ByteRanges)>);

impl BlobAncestry {
    /// Returns each ancestor, with the byte ranges in it that correspond to `range` in the current blob.
    pub fn locate(&self, range: Range<u64>) -> Vec<(SourceBlob, Vec<Range<u64>>)> {
        let mut ranges = Vec::from([range]);
        let locate_in_ancestor = |(source, kept_ranges): &(SourceBlob, ByteRanges)| {
            ranges = ranges.iter().flat_map(|range| kept_ranges.to_original_ranges(range)).collect();
            (*source, ranges.clone())
        };
        self.0.iter().map(locate_in_ancestor).collect()
    }
}

/// Byte ranges in ascending order. They neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByteRanges(Vec<Range<u64>>);

impl ByteRanges {
    /// Adds a range, and returns how many of its bytes are new.
    pub fn add(&mut self, new: Range<u64>) -> u64 {
        let first_index = self.0.partition_point(|range| range.end < new.start);
        let overlapping = first_index..self.0.partition_point(|range| range.start <= new.end);
        let merged = self.0[overlapping.clone()]
            .iter()
            .fold(new, |merged, range| merged.start.min(range.start)..merged.end.max(range.end));
        let len = merged.end - merged.start;
        len - self.0.splice(overlapping, [merged]).map(|range| range.end - range.start).sum::<u64>()
    }

    /// Treats the ranges as if they were concatenated, and returns the original ranges that correspond to the bytes
    /// `requested` of that concatenation.
    fn to_original_ranges(&self, requested: &Range<u64>) -> Vec<Range<u64>> {
        let mut parts = Vec::new();
        let mut offset = 0;
        for range in &self.0 {
            let original_offset =
                |concatenated_offset: u64| range.end.min(range.start + concatenated_offset.saturating_sub(offset));
            parts.extend(
                Some(original_offset(requested.start)..original_offset(requested.end)).filter(|part| !part.is_empty()),
            );
            offset += range.end - range.start;
        }
        parts
    }

    pub fn overlaps(&self, other: &Range<u64>) -> bool {
        let next_index = self.0.partition_point(|range| range.end <= other.start);
        self.0.get(next_index).is_some_and(|range| range.start < other.end)
    }

    pub fn total_bytes(&self) -> u64 {
        self.0.iter().map(|range| range.end - range.start).sum()
    }

    pub fn as_slice(&self) -> &[Range<u64>] {
        &self.0
    }
}

impl BlobReplacement {
    /// Returns the offset of each run in the new blob, or `None` if the new blob does not contain all of their bytes.
    fn offsets_in_new_blob(&self, runs: &[&mut Run<u32>]) -> Option<Vec<u64>> {
        let kept_ranges = self.kept_ranges.as_slice();
        let mut new_range_starts = vec![0];
        for (index, range) in kept_ranges.iter().enumerate() {
            new_range_starts.push(new_range_starts[index] + range.end - range.start);
        }

        let new_offset = |Run { offset: old_offset, len, .. }: Run<u32>| {
            let index = kept_ranges.partition_point(|range| range.end < old_offset + len);
            Some(new_range_starts[index] + old_offset.checked_sub(kept_ranges.get(index)?.start)?)
        };
        runs.iter().map(|run| new_offset(**run)).collect()
    }
}

/// Makes the object reference the replacements of its blobs. A blob is replaced only if its replacement contains all
/// the bytes that the object uses. Returns the segments that were replaced.
pub fn relocate(object: &mut Object, replacements: &BTreeMap<BlobId, BlobReplacement>) -> Vec<Segment> {
    let Object { layout: Layout::Segments(segments), manifest: Some(manifest), encryption: Some(encryption), .. } =
        object
    else {
        return Vec::new();
    };

    let mut replaced_segments = Vec::new();
    for (index, segment) in (0u32..).zip(segments.iter_mut()) {
        let Some(replacement) = replacements.get(&segment.blob) else { continue };
        let runs: Vec<_> = manifest.runs.iter_mut().filter(|run| run.source == Some(index)).collect();
        let Some(offsets_in_new_blob) = replacement.offsets_in_new_blob(&runs) else { continue };
        runs.into_iter().zip(offsets_in_new_blob).for_each(|(run, offset)| run.offset = offset);
        manifest.piece_counts[index as usize] = replacement.new_blob.piece_count;
        replaced_segments.push(std::mem::replace(segment, replacement.new_blob.segment));
    }

    for old_segment in replaced_segments.iter().filter(|old_segment| !segments.contains(old_segment)) {
        encryption.origin_blob_ids.remove(&old_segment.blob);
    }
    replaced_segments
}

/// Whether two object records for the same key reference the same bytes, or did so before [`relocate`] replaced their
/// blobs.
pub fn has_same_bytes(first: &Object, second: &Object) -> bool {
    let write_identity =
        |object: &Object| object.manifest.as_ref().map(|_| (object.modified_at, object.version, object.etag));
    (&first.layout, &first.manifest) == (&second.layout, &second.manifest)
        || write_identity(first).is_some_and(|first_identity| write_identity(second) == Some(first_identity))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_located_through_two_compactions() {
        let source = SourceBlob {
            segment: Segment { blob: 1.into(), len: 1, chunk_bytes: 1 },
            origin_blob_id: 1.into(),
            piece_count: 0,
        };
        let ancestry = BlobAncestry(vec![
            (source, ByteRanges(vec![5..15, 30..40])),
            (source, ByteRanges(vec![100..110, 200..300])),
        ]);
        assert_eq!(
            ancestry.locate(2..13),
            [(source, vec![7..15, 30..33]), (source, vec![107..110, 200..205, 220..223])]
        );
    }
}
