//! Finds the intact records of an extent without a valid footer: its process died while writing it, or the footer is damaged.
//!
//! Every payload is verified. A page that begins no record is skipped and not taken for the end, so that a damaged record does not hide
//! those after it. What follows the last intact record was never acknowledged, or is damaged.

use crate::{
    disk::DiskFile,
    format::{
        FooterEntry, PAGE_BYTES, RECORD_HEAD_BYTES, RecordHead, decode_table, head_and_table_bytes, record_bytes,
    },
    payload::check,
};
use std::io;

/// Bytes read at a time.
const WINDOW_BYTES: u64 = 1 << 20;

/// What an extent without a footer holds.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Scanned {
    /// Intact records, in their order.
    pub entries: Vec<FooterEntry>,
    /// Records whose payload does not match its CRCs.
    pub damaged: usize,
    /// Pages and records that the disk failed to read. They may be intact, and a footer without them would lose them.
    pub unreadable: usize,
    /// End of everything that is not zero. A footer written here overwrites nothing.
    pub end: u64,
    /// Length of the file.
    pub len: u64,
}

/// Reads the records of an extent with this `nonce`.
///
/// # Errors
/// When the file's length cannot be read.
pub fn scan(file: &dyn DiskFile, nonce: u64) -> io::Result<Scanned> {
    let len = file.len()?;
    // Most of an open extent was never written. When the disk does not say how much was, the whole file is read.
    let written = file.written_end().map_or(len, |end| end.next_multiple_of(PAGE_BYTES).min(len));
    let mut window = Window { file, len, start: 0, bytes: Vec::new() };
    let mut found = Scanned { end: PAGE_BYTES, len, ..Scanned::default() };
    let mut offset = PAGE_BYTES;
    while offset + PAGE_BYTES <= written {
        let (taken, blank) = match window.at(offset, PAGE_BYTES) {
            Err(_) => {
                found.unreadable += 1;
                (PAGE_BYTES, false)
            }
            Ok(page) => match RecordHead::decode(page, nonce, offset) {
                Ok(head) => {
                    let record = window.at(offset, record_bytes(head.len).min(len - offset));
                    found.note(FooterEntry { head, offset }, record);
                    (record_bytes(head.len), false)
                }
                Err(_) => (PAGE_BYTES, page.iter().all(|byte| *byte == 0)),
            },
        };
        offset += taken;
        found.end = if blank { found.end } else { offset };
    }
    Ok(found)
}

impl Scanned {
    fn note(&mut self, entry: FooterEntry, record: io::Result<&[u8]>) {
        match record {
            Ok(record) if is_whole(record, &entry.head) => self.entries.push(entry),
            Ok(_) => self.damaged += 1,
            Err(_) => self.unreadable += 1,
        }
    }
}

fn is_whole(record: &[u8], head: &RecordHead) -> bool {
    let payload_at = head_and_table_bytes(head.len);
    let Some(payload) = record.get(payload_at..payload_at + head.len as usize) else { return false };
    let crcs = decode_table(&record[RECORD_HEAD_BYTES..payload_at], head.table_crc);
    crcs.is_ok_and(|crcs| check(payload, &crcs).is_ok())
}

struct Window<'a> {
    file: &'a dyn DiskFile,
    len: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl Window<'_> {
    /// `len` bytes at `offset`, which lie within the file.
    fn at(&mut self, offset: u64, len: u64) -> io::Result<&[u8]> {
        if offset < self.start || offset + len > self.start + self.bytes.len() as u64 {
            // Perhaps only a part of the window is unreadable that was not asked for.
            self.fill(offset, len.max(WINDOW_BYTES).min(self.len - offset)).or_else(|_| self.fill(offset, len))?;
        }
        let from = length(offset - self.start)?;
        Ok(&self.bytes[from..from + length(len)?])
    }

    fn fill(&mut self, offset: u64, len: u64) -> io::Result<()> {
        self.bytes.clear();
        self.start = offset;
        self.file.read_at(&mut self.bytes, length(len)?, offset).inspect_err(|_| self.bytes.clear())
    }
}

fn length(bytes: u64) -> io::Result<usize> {
    usize::try_from(bytes).map_err(|_| io::ErrorKind::InvalidInput.into())
}
