//! Commands that replace mostly unused blobs with smaller ones, and that index packs from other cells. Pure.
//!
//! A [`Replacement`] describes two immutable blobs, so it is valid for every record, however old the proposer's view is.

use super::{
    manifest::{Run, Source},
    record::{BlobId, BucketId, Layout, Object, Segment},
    version::VersionId,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::Range};

/// A version, whether it is current or not.
pub type Holder = (BucketId, String, VersionId);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PackCommand {
    /// Makes versions reference the replacements of their blobs. Skips versions that no longer exist, and can be repeated.
    Relocate { replacements: BTreeMap<BlobId, Replacement>, holders: Vec<Holder> },
    /// Adds packs to the fingerprint index under these hints, unless they are already indexed or have been released.
    Index(BTreeMap<BlobId, Vec<u64>>),
}

/// A new blob that consists of some ranges of an old one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub kept: Ranges,
    pub new: Source,
    pub hints: Vec<u64>,
}

/// The blobs from which a blob was rewritten, newest first, each with the ranges that the next one has kept. A backup
/// may have only such an ancestor. Every rewrite halves the blob, so the list is short.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestry(pub Vec<(Source, Ranges)>);

impl Ancestry {
    /// Each ancestor, with the ranges in it that make up bytes `range` of the blob.
    pub fn locate(&self, range: Range<u64>) -> Vec<(Source, Vec<Range<u64>>)> {
        let mut ranges = Vec::from([range]);
        let in_ancestor = |(source, kept): &(Source, Ranges)| {
            ranges = ranges.iter().flat_map(|range| kept.select(range)).collect();
            (*source, ranges.clone())
        };
        self.0.iter().map(in_ancestor).collect()
    }
}

/// Byte ranges in ascending order. They neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges(Vec<Range<u64>>);

impl Ranges {
    /// Adds a range, and returns how many of its bytes are new.
    pub fn add(&mut self, new: Range<u64>) -> u64 {
        let first = self.0.partition_point(|range| range.end < new.start);
        let touched = first..self.0.partition_point(|range| range.start <= new.end);
        let all = self.0[touched.clone()].iter().fold(new, |all, one| all.start.min(one.start)..all.end.max(one.end));
        let len = all.end - all.start;
        len - self.0.splice(touched, [all]).map(|range| range.end - range.start).sum::<u64>()
    }

    /// The parts of the ranges that form bytes `wanted` of their concatenation.
    fn select(&self, wanted: &Range<u64>) -> Vec<Range<u64>> {
        let mut parts = Vec::new();
        let mut offset = 0;
        for range in &self.0 {
            let position = |at: u64| range.end.min(range.start + at.saturating_sub(offset));
            parts.extend(Some(position(wanted.start)..position(wanted.end)).filter(|part| !part.is_empty()));
            offset += range.end - range.start;
        }
        parts
    }

    pub fn overlaps(&self, other: &Range<u64>) -> bool {
        let next = self.0.partition_point(|range| range.end <= other.start);
        self.0.get(next).is_some_and(|range| range.start < other.end)
    }

    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|range| range.end - range.start).sum()
    }

    pub fn as_slice(&self) -> &[Range<u64>] {
        &self.0
    }
}

impl Replacement {
    /// The offsets of runs in the new blob; `None` if it lacks any of their bytes.
    fn offsets(&self, runs: &[&mut Run<u32>]) -> Option<Vec<u64>> {
        let kept = self.kept.as_slice();
        let mut starts = vec![0];
        for (at, range) in kept.iter().enumerate() {
            starts.push(starts[at] + range.end - range.start);
        }
        let offset = |Run { offset, len, .. }: Run<u32>| {
            let at = kept.partition_point(|range| range.end < offset + len);
            Some(starts[at] + offset.checked_sub(kept.get(at)?.start)?)
        };
        runs.iter().map(|run| offset(**run)).collect()
    }
}

/// Replaces each blob of an object whose replacement has all the bytes that the object uses. Returns the old segments.
pub fn relocate(object: &mut Object, replacements: &BTreeMap<BlobId, Replacement>) -> Vec<Segment> {
    let Object { layout: Layout::Segments(segments), manifest: Some(manifest), encryption: Some(encryption), .. } =
        object
    else {
        return Vec::new();
    };
    let mut replaced = Vec::new();
    for (at, segment) in (0u32..).zip(segments.iter_mut()) {
        let Some(replacement) = replacements.get(&segment.blob) else { continue };
        let runs: Vec<_> = manifest.runs.iter_mut().filter(|run| run.source == Some(at)).collect();
        let Some(offsets) = replacement.offsets(&runs) else { continue };
        runs.into_iter().zip(offsets).for_each(|(run, offset)| run.offset = offset);
        manifest.pieces[at as usize] = replacement.new.pieces;
        replaced.push(std::mem::replace(segment, replacement.new.segment));
    }
    for old in replaced.iter().filter(|old| !segments.contains(old)) {
        encryption.origins.remove(&old.blob);
    }
    replaced
}

/// Whether two records of a key reference the same bytes, or did so before a relocation.
pub fn has_same_bytes(one: &Object, other: &Object) -> bool {
    let write = |object: &Object| object.manifest.as_ref().map(|_| (object.modified, object.version, object.etag));
    (&one.layout, &one.manifest) == (&other.layout, &other.manifest)
        || write(one).is_some_and(|own| write(other) == Some(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_located_through_two_rewrites() {
        let source =
            Source { segment: Segment { blob: 1.into(), len: 1, chunk_bytes: 1 }, origin: 1.into(), pieces: 0 };
        let ancestry =
            Ancestry(vec![(source, Ranges(vec![5..15, 30..40])), (source, Ranges(vec![100..110, 200..300]))]);
        assert_eq!(
            ancestry.locate(2..13),
            [(source, vec![7..15, 30..33]), (source, vec![107..110, 200..205, 220..223])]
        );
    }
}
