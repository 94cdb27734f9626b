//! Resolves a requested byte range, and finds the slices of chunks that hold it. Performs no I/O.

use super::{encryption::blocks::ChunkPosition, error::OpError};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::record::{BlobId, Segment};
use std::ops::Range;

/// A single requested range. A request for several ranges gets the whole object instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RangeSpec {
    /// `bytes=first-`
    From { first: u64 },
    /// `bytes=first-last`, both included.
    Span { first: u64, last: u64 },
    /// `bytes=-len`: the last `len` bytes.
    Suffix { len: u64 },
}

/// Returns the bytes that `spec` covers in an object of `len` bytes. As in S3, the result is empty only for a suffix
/// range on an empty object.
///
/// # Errors
/// Fails with [`OpError::InvalidRange`] if the range is not satisfiable.
pub fn resolve(spec: RangeSpec, len: u64) -> Result<Range<u64>, OpError> {
    let range = match spec {
        RangeSpec::From { first } => first..len,
        RangeSpec::Span { first, last } => first..last.saturating_add(1).min(len),
        RangeSpec::Suffix { len: suffix_len } if suffix_len > 0 && len == 0 => return Ok(0..0),
        RangeSpec::Suffix { len: suffix_len } => len.saturating_sub(suffix_len)..len,
    };
    if range.start < range.end { Ok(range) } else { Err(OpError::InvalidRange { len }) }
}

/// A byte range within one chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkSlice {
    pub blob: BlobId,
    pub chunk: ChunkPosition,
    /// The plaintext range within the chunk. Never empty.
    pub range: Range<u32>,
}

pub fn chunk_id(blob: BlobId, index: u32) -> ChunkId {
    ChunkId { blob: blob.into(), index }
}

/// Iterates in order over the slices of a range that spans consecutive segments (the blobs of an object). The slices
/// are computed lazily, because the largest object has more than a million chunks.
#[derive(Debug, Clone)]
pub struct ChunkSlices {
    segments: std::vec::IntoIter<Segment>,
    current_segment: Option<Segment>,
    /// Position in the current segment.
    offset: u64,
    /// The number of bytes not yet returned.
    remaining_bytes: u64,
    slice_bytes_max: u32,
}

impl ChunkSlices {
    /// Returns the slices of `range`. Each lies within one chunk and is at most `slice_bytes_max` bytes long, which
    /// must be at least 1. Any part of `range` beyond the last segment is ignored.
    pub fn new(segments: Vec<Segment>, range: Range<u64>, slice_bytes_max: u32) -> Self {
        let mut segments = segments.into_iter();
        let mut offset = range.start;
        let mut current = segments.next();
        while let Some(segment) = current
            && offset >= segment.len
        {
            offset -= segment.len;
            current = segments.next();
        }

        Self {
            segments,
            current_segment: current,
            offset,
            remaining_bytes: range.end.saturating_sub(range.start),
            slice_bytes_max,
        }
    }
}

impl Iterator for ChunkSlices {
    type Item = ChunkSlice;

    fn next(&mut self) -> Option<ChunkSlice> {
        let segment = self.current_segment.filter(|_| self.remaining_bytes > 0)?;
        let chunk_bytes = u64::from(segment.chunk_bytes);
        let index = self.offset / chunk_bytes;
        let start = self.offset % chunk_bytes;
        let len = (chunk_bytes - start)
            .min(segment.len - self.offset)
            .min(self.remaining_bytes)
            .min(self.slice_bytes_max.into());

        self.offset += len;
        self.remaining_bytes -= len;
        if self.offset >= segment.len {
            // Skip empty segments, which would cause an endless loop.
            self.current_segment = self.segments.find(|next| next.len > 0);
            self.offset = 0;
        }

        let segment_bytes_from_chunk_start = segment.len - index * chunk_bytes;
        let chunk = ChunkPosition {
            index: u32::try_from(index).expect("a 5 TiB object in 64 KiB chunks has fewer than 2^32 chunks"),
            len: to_u32(segment_bytes_from_chunk_start.min(chunk_bytes)),
            is_last: segment_bytes_from_chunk_start <= chunk_bytes,
        };

        Some(ChunkSlice { blob: segment.blob, chunk, range: to_u32(start)..to_u32(start + len) })
    }
}

fn to_u32(offset: u64) -> u32 {
    u32::try_from(offset).expect("offsets within a chunk are at most its size, which is a u32")
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::record::UploadEpoch;
    use proptest::prelude::*;

    #[test]
    fn ranges_resolve_against_object_length() {
        let from = |first| RangeSpec::From { first };
        let span = |first, last| RangeSpec::Span { first, last };
        let suffix = |len| RangeSpec::Suffix { len };
        for (spec, len, expected) in [
            (from(0), 10, Some(0..10)),
            (from(9), 10, Some(9..10)),
            (from(10), 10, None),
            (from(0), 0, None),
            (span(0, 0), 10, Some(0..1)),
            (span(2, 5), 10, Some(2..6)),
            (span(2, 99), 10, Some(2..10)),
            (span(0, u64::MAX), 10, Some(0..10)),
            (span(5, 2), 10, None),
            (span(10, 11), 10, None),
            (suffix(3), 10, Some(7..10)),
            (suffix(99), 10, Some(0..10)),
            (suffix(0), 10, None),
            (suffix(1), 0, Some(0..0)),
        ] {
            assert_eq!(resolve(spec, len).ok(), expected, "{spec:?} of {len}");
        }
    }

    /// Returns the location of every byte of the object, as its blob number, chunk index and offset in the chunk.
    fn byte_locations(segments: &[Segment]) -> Vec<(u64, u32, u32)> {
        let segment_bytes = |segment: &Segment| {
            let blob = segment.blob.number;
            let chunk_bytes = u64::from(segment.chunk_bytes);
            (0..segment.len).map(move |offset| (blob, to_u32(offset / chunk_bytes), to_u32(offset % chunk_bytes)))
        };
        segments.iter().flat_map(segment_bytes).collect()
    }

    proptest! {
        #[test]
        fn slices_are_exactly_the_bytes_of_the_range(
            lens in prop::collection::vec(0_u64..40, 0..6),
            chunk_bytes in 1_u32..12,
            slice_bytes_max in 1_u32..12,
            (start, len) in (0_u64..200, 0_u64..200),
        ) {
            let segment = |(number, &len)| {
                Segment { blob: BlobId { epoch: UploadEpoch(0), number: number as u64 }, len, chunk_bytes }
            };
            let segments: Vec<_> = lens.iter().enumerate().map(segment).collect();
            let locations = byte_locations(&segments);
            let end = (start + len).min(locations.len() as u64);
            let start = start.min(end);
            let expected = &locations[start as usize..end as usize];
            let mut actual = vec![];
            for slice in ChunkSlices::new(segments, start..end, slice_bytes_max) {
                prop_assert!(!slice.range.is_empty() && slice.range.len() <= slice_bytes_max as usize);
                prop_assert!(slice.range.end <= chunk_bytes);
                actual.extend(slice.range.map(|offset| (slice.blob.number, slice.chunk.index, offset)));
            }
            prop_assert_eq!(actual.as_slice(), expected);
        }
    }
}
