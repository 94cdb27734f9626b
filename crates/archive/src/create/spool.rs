//! Collects a new archive manifest in a temporary file, and uploads it as a delta against the previous one.
//!
//! Files are compared in pieces of about 64 KiB, but the manifest is compared line by line, because a few scattered
//! changes would affect every piece.

use super::{
    files::FileUploader,
    reservation,
    upload::{Part, PartSplitter, Upload},
};
use crate::{
    Error, Result,
    limits::{HEADER_BYTES_MAX, SHARED_RANGE_BYTES_MIN, SHARED_RANGES_MAX},
    manifest::{self, ArchiveSummary, EntryKind, FileTotals, ManifestEntry, ManifestHeader},
};
use bulkhead_pieces::{
    PIECE_BYTES_MAX,
    delta::DeltaWriter,
    limits::{BASE_DELTA_STEPS_MAX, BYTES_PER_DELTA_STEP, LITERAL_BYTES_MAX},
    messages::{ObjectName, Piece},
};
use sha2::{Digest as _, Sha256};
use std::{
    cmp::Reverse,
    fs::File,
    io::{BufWriter, Read as _, Seek as _, Write as _},
};

/// A range of lines that is identical in the new and the previous archive manifest. It stores the range's byte offset
/// in both manifests.
#[derive(Clone, Copy)]
struct SharedRange {
    new_offset: u64,
    old_offset: u64,
    len: u64,
}

pub struct ManifestSpool {
    lines: BufWriter<File>,
    len: u64,
    digest: Sha256,
    totals: FileTotals,
    shared_ranges: Vec<SharedRange>,
    first_file: Option<ManifestEntry>,
}

impl ManifestSpool {
    pub fn new() -> Result<Self> {
        let (len, digest, totals, shared_ranges) = Default::default();
        Ok(Self {
            lines: BufWriter::new(tempfile::tempfile().map_err(Error::TempFile)?),
            len,
            digest,
            totals,
            shared_ranges,
            first_file: None,
        })
    }

    pub fn add(&mut self, entry: ManifestEntry, old: Option<ManifestEntry>) -> Result<()> {
        let line = manifest::encode_line(&entry);
        let new_offset = self.len;
        let len = line.len() as u64;
        self.len += len;
        self.totals.add(&entry);
        if entry.kind == EntryKind::File {
            self.first_file.get_or_insert_with(|| entry.clone());
        }

        self.digest.update(&line);
        if let Some(old_offset) = old
            .filter(|old| *old == ManifestEntry { line_range: old.line_range.clone(), ..entry })
            .map(|old| old.line_range.start)
        {
            match self.shared_ranges.last_mut() {
                Some(last) if (last.new_offset + last.len, last.old_offset + last.len) == (new_offset, old_offset) => {
                    last.len += len
                }
                Some(last) if last.len < SHARED_RANGE_BYTES_MIN => *last = SharedRange { new_offset, old_offset, len },
                Some(_) | None => self.shared_ranges.push(SharedRange { new_offset, old_offset, len }),
            }

            self.shared_ranges.truncate(SHARED_RANGES_MAX);
        }

        self.lines.write_all(&line).map_err(Error::TempFile)
    }

    /// Uploads the manifest, which marks the archive as finished.
    pub fn publish(mut self, uploader: &FileUploader<'_>) -> Result<FileTotals> {
        let FileUploader { bucket, reservation, .. } = *uploader;
        let problems = bucket.monitor.problems();
        let summary = ArchiveSummary {
            totals: self.totals,
            problem_count: problems.problem_count,
            unreadable_paths: problems.skipped_paths(),
            sha256: hex::encode(self.digest.finalize()),
            first_file: self.first_file.map(|file| (reservation.name.relative_key(&file.path), file.etag)),
        };

        let header = finished_header(&reservation.header, summary);

        let key = reservation.name.manifest_key();
        let header_line = manifest::encode_line(&header);
        self.shared_ranges.iter_mut().for_each(|range| range.new_offset += header_line.len() as u64);
        self.lines.rewind().map_err(Error::TempFile)?;

        let mut parts =
            PartSplitter::new(header_line.as_slice().chain(self.lines.get_ref()), header_line.len() as u64 + self.len);
        let upload = Upload { bucket, key: &key, replaced_etag: Some(&reservation.etag), is_resumed: false };
        let write_result =
            upload.send(&mut parts, &|part| Ok(encode_delta(uploader, part, &self.shared_ranges)), &|_| ());
        reservation::confirm_write(bucket, &reservation.name, &header, write_result)?;
        Ok(self.totals)
    }
}

/// Builds the header of the finished archive. Drops unreadable paths from the summary until the header fits in the
/// fixed number of bytes that readers fetch.
fn finished_header(reservation_header: &ManifestHeader, mut summary: ArchiveSummary) -> ManifestHeader {
    loop {
        let header = ManifestHeader { summary: Some(summary.clone()), ..reservation_header.clone() };
        if manifest::encode_line(&header).len() as u64 <= HEADER_BYTES_MAX || summary.unreadable_paths.pop().is_none() {
            return header;
        }
    }
}

fn encode_delta(uploader: &FileUploader<'_>, part: &Part, shared_ranges: &[SharedRange]) -> DeltaWriter {
    let mut delta = DeltaWriter::default();
    let mut encoded_len = 0;
    if let Some(previous) = uploader.previous_archive {
        let source = ObjectName { bucket: uploader.bucket.name.clone(), key: previous.name.manifest_key() };
        for SharedRange { new_offset, old_offset, len } in longest_ranges_in_part(part, shared_ranges) {
            let start = (new_offset - part.offset) as usize;
            let mut offset = previous.header_len + old_offset;
            delta.push_literal(&part.bytes[encoded_len..start]);
            encoded_len = start + len as usize;
            for bytes in part.bytes[start..encoded_len].chunks(PIECE_BYTES_MAX) {
                delta.push_reference(
                    &source,
                    Piece {
                        offset,
                        len: bytes.len() as u32,
                        fingerprint: uploader.account_pieces.fingerprint_key.fingerprint(bytes),
                    },
                );

                offset += bytes.len() as u64;
            }
        }
    }

    delta.push_literal(&part.bytes[encoded_len..]);
    delta
}

/// Returns the longest shared ranges, clipped to the part and sorted by offset. Their number is bounded by the server's
/// limit on the steps (references and literals) in a delta.
fn longest_ranges_in_part(part: &Part, shared_ranges: &[SharedRange]) -> Vec<SharedRange> {
    let size = part.bytes.len() as u64;
    let clip = |range: &SharedRange| {
        let start = range.new_offset.max(part.offset);
        let end = (range.new_offset + range.len).min(part.offset + size);
        (start + SHARED_RANGE_BYTES_MIN <= end).then(|| SharedRange {
            new_offset: start,
            old_offset: range.old_offset + start - range.new_offset,
            len: end - start,
        })
    };

    let mut selected: Vec<_> = shared_ranges.iter().filter_map(clip).collect();
    let max_delta_steps = BASE_DELTA_STEPS_MAX + size / BYTES_PER_DELTA_STEP - size / LITERAL_BYTES_MAX as u64 - 1;
    selected.sort_unstable_by_key(|range| Reverse(range.len));
    selected.truncate(max_delta_steps as usize / 2);
    selected.sort_unstable_by_key(|range| range.new_offset);
    selected
}
