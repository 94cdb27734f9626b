//! Collects a new archive manifest in a temporary file, and uploads it as a delta against the previous one.
//!
//! The delta references unchanged lines instead of ordinary pieces, because a few scattered changes would touch every piece.

use super::{
    claim,
    files::Files,
    upload::{Part, Parts, Upload},
};
use crate::{
    Error, Result,
    limits::{HEADER_BYTES_MAX, REPEAT_BYTES_MIN, REPEATS_MAX},
    manifest::{self, Entry, Header, Kind, Summary, Totals},
};
use bulkhead_pieces::{
    PIECE_BYTES_MAX,
    delta::DeltaWriter,
    limits::{BYTES_PER_STEP, LITERAL_BYTES_MAX, STEPS_FREE},
    messages::{ObjectName, Piece},
};
use sha2::{Digest as _, Sha256};
use std::{
    cmp::Reverse,
    fs::File,
    io::{BufWriter, Read as _, Seek as _, Write as _},
};

/// Lines that both archive manifests have, and their offsets in each.
#[derive(Clone, Copy)]
struct Repeat {
    new: u64,
    old: u64,
    len: u64,
}

pub struct Spool {
    lines: BufWriter<File>,
    len: u64,
    digest: Sha256,
    totals: Totals,
    repeats: Vec<Repeat>,
    first_file: Option<Entry>,
}

impl Spool {
    pub fn new() -> Result<Self> {
        let (len, digest, totals, repeats) = Default::default();
        Ok(Self {
            lines: BufWriter::new(tempfile::tempfile().map_err(Error::Scratch)?),
            len,
            digest,
            totals,
            repeats,
            first_file: None,
        })
    }

    pub fn add(&mut self, entry: Entry, old: Option<Entry>) -> Result<()> {
        let line = manifest::line(&entry);
        let new = self.len;
        let len = line.len() as u64;
        self.len += len;
        self.totals.add(&entry);
        if entry.kind == Kind::File {
            self.first_file.get_or_insert_with(|| entry.clone());
        }
        self.digest.update(&line);
        if let Some(old) = old.filter(|old| *old == Entry { line: old.line.clone(), ..entry }).map(|old| old.line.start)
        {
            match self.repeats.last_mut() {
                Some(last) if (last.new + last.len, last.old + last.len) == (new, old) => last.len += len,
                Some(last) if last.len < REPEAT_BYTES_MIN => *last = Repeat { new, old, len },
                Some(_) | None => self.repeats.push(Repeat { new, old, len }),
            }
            self.repeats.truncate(REPEATS_MAX);
        }
        self.lines.write_all(&line).map_err(Error::Scratch)
    }

    /// Finishes the archive.
    pub fn publish(mut self, files: &Files<'_>) -> Result<Totals> {
        let Files { bucket, claim, .. } = *files;
        let problems = bucket.monitor.problems();
        let summary = Summary {
            totals: self.totals,
            problem_count: problems.problem_count,
            unreadable: problems.failed_paths(),
            sha256: hex::encode(self.digest.finalize()),
            first_file: self.first_file.map(|file| (claim.name.relative_key(&file.path), file.etag)),
        };
        let header = finished_header(&claim.header, summary);

        let key = claim.name.manifest();
        let first = manifest::line(&header);
        self.repeats.iter_mut().for_each(|repeat| repeat.new += first.len() as u64);
        self.lines.rewind().map_err(Error::Scratch)?;
        let mut parts = Parts::new(first.as_slice().chain(self.lines.get_ref()), first.len() as u64 + self.len);
        let upload = Upload { bucket, key: &key, replaces: Some(&claim.etag), is_resumed: false };
        let written = upload.send(&mut parts, &|part| Ok(delta(files, part, &self.repeats)), &|_| ());
        claim::confirm(bucket, &claim.name, &header, written)?;
        Ok(self.totals)
    }
}

/// Lists only as many unreadable paths as fit, because readers fetch a fixed number of bytes to get the header.
fn finished_header(claimed: &Header, mut summary: Summary) -> Header {
    loop {
        let header = Header { summary: Some(summary.clone()), ..claimed.clone() };
        if manifest::line(&header).len() as u64 <= HEADER_BYTES_MAX || summary.unreadable.pop().is_none() {
            return header;
        }
    }
}

fn delta(files: &Files<'_>, part: &Part, repeats: &[Repeat]) -> DeltaWriter {
    let mut delta = DeltaWriter::default();
    let mut done = 0;
    if let Some(previous) = files.previous {
        let source = ObjectName { bucket: files.bucket.name.clone(), key: previous.name.manifest() };
        for Repeat { new, old, len } in longest_within(part, repeats) {
            let start = (new - part.offset) as usize;
            let mut offset = previous.header_len + old;
            delta.literal(&part.bytes[done..start]);
            done = start + len as usize;
            for bytes in part.bytes[start..done].chunks(PIECE_BYTES_MAX) {
                delta.reference(
                    &source,
                    Piece { offset, len: bytes.len() as u32, fingerprint: files.account.key.fingerprint(bytes) },
                );
                offset += bytes.len() as u64;
            }
        }
    }
    delta.literal(&part.bytes[done..]);
    delta
}

/// As many repeats as the limit on a delta's steps allows, clipped to the part and in order.
fn longest_within(part: &Part, repeats: &[Repeat]) -> Vec<Repeat> {
    let size = part.bytes.len() as u64;
    let clip = |repeat: &Repeat| {
        let start = repeat.new.max(part.offset);
        let end = (repeat.new + repeat.len).min(part.offset + size);
        (start + REPEAT_BYTES_MIN <= end).then(|| Repeat {
            new: start,
            old: repeat.old + start - repeat.new,
            len: end - start,
        })
    };
    let mut chosen: Vec<_> = repeats.iter().filter_map(clip).collect();
    let steps = STEPS_FREE + size / BYTES_PER_STEP - size / LITERAL_BYTES_MAX as u64 - 1;
    chosen.sort_unstable_by_key(|repeat| Reverse(repeat.len));
    chosen.truncate(steps as usize / 2);
    chosen.sort_unstable_by_key(|repeat| repeat.new);
    chosen
}
