//! Finds the intact records of an extent (an append-only file with one record per chunk) by reading it page by page.
//! This is needed if the footer that lists the records is damaged, or is missing because the process died while writing
//! the extent.
//!
//! Every payload is verified. A page that does not start a record is skipped rather than treated as the end, so that a
//! damaged record does not hide those after it. Any data after the last intact record was never acknowledged or is
//! damaged.

use crate::{
    disk::DiskFile,
    format::{
        FooterEntry, PAGE_BYTES, RECORD_HEADER_BYTES, RecordHeader, decode_crc_table, header_and_crc_table_bytes,
        record_bytes,
    },
    payload::{BLOCK_BYTES, check_crcs_except_lost},
};
use std::io;

/// Bytes read at a time.
const READ_BUFFER_BYTES: u64 = 1 << 20;

/// The contents of an extent without a footer.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ScanResult {
    /// The intact records, in file order.
    pub entries: Vec<FooterEntry>,
    /// The number of records whose payload does not match its CRCs.
    pub damaged_records: usize,
    /// The damaged or unreadable records that have several blocks, some of which may be intact.
    pub partly_intact_entries: Vec<FooterEntry>,
    /// The number of pages and records that the disk failed to read. They may be intact, so writing a footer that omits
    /// them would lose them permanently.
    pub unreadable_count: usize,
    /// The offset at which all non-zero data ends. A footer written here overwrites nothing.
    pub data_end: u64,
    /// Length of the file.
    pub file_len: u64,
}

/// Reads the records of an extent. `nonce` is the extent's random number, which each of its valid records contains.
///
/// # Errors
/// Fails if the file's length cannot be read.
pub fn scan(file: &dyn DiskFile, nonce: u64) -> io::Result<ScanResult> {
    let len = file.len()?;
    // Most of an open extent has usually not been written. If the disk does not report how much was written, the whole
    // file is read.
    let written_end = file.written_end_offset().map_or(len, |end| end.next_multiple_of(PAGE_BYTES).min(len));
    let mut read_buffer = ReadBuffer { file, file_len: len, start: 0, bytes: Vec::new() };
    let mut result = ScanResult { data_end: PAGE_BYTES, file_len: len, ..ScanResult::default() };
    let mut offset = PAGE_BYTES;

    while offset + PAGE_BYTES <= written_end {
        let (step_bytes, is_zero_page) = match read_buffer.read_at(offset, PAGE_BYTES) {
            Err(_) => {
                result.unreadable_count += 1;
                (PAGE_BYTES, false)
            }
            Ok(page) => match RecordHeader::decode(page, nonce, offset) {
                Ok(header) => {
                    let record = read_buffer.read_at(offset, record_bytes(header.len).min(len - offset));
                    result.add_record(FooterEntry { header, offset }, record);
                    (record_bytes(header.len), false)
                }
                Err(_) => (PAGE_BYTES, page.iter().all(|byte| *byte == 0)),
            },
        };

        offset += step_bytes;
        result.data_end = if is_zero_page { result.data_end } else { offset };
    }

    Ok(result)
}

impl ScanResult {
    fn add_record(&mut self, entry: FooterEntry, record: io::Result<&[u8]>) {
        match record {
            Ok(record) if is_intact(record, &entry.header) => return self.entries.push(entry),
            Ok(_) => self.damaged_records += 1,
            Err(_) => self.unreadable_count += 1,
        }
        if entry.header.len as usize > BLOCK_BYTES {
            self.partly_intact_entries.push(entry);
        }
    }
}

fn is_intact(record: &[u8], header: &RecordHeader) -> bool {
    let payload_offset = header_and_crc_table_bytes(header.len);
    let Some(payload) = record.get(payload_offset..payload_offset + header.len as usize) else { return false };
    let crcs = decode_crc_table(&record[RECORD_HEADER_BYTES..payload_offset], header.crc_table_checksum);
    crcs.is_ok_and(|crcs| check_crcs_except_lost(payload, &crcs).is_ok())
}

struct ReadBuffer<'a> {
    file: &'a dyn DiskFile,
    file_len: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl ReadBuffer<'_> {
    /// Returns the `len` bytes at `offset`. The range must lie within the file.
    fn read_at(&mut self, offset: u64, len: u64) -> io::Result<&[u8]> {
        if offset < self.start || offset + len > self.start + self.bytes.len() as u64 {
            // If the whole buffer cannot be filled, retry with only the requested range, which may be readable.
            self.fill(offset, len.max(READ_BUFFER_BYTES).min(self.file_len - offset))
                .or_else(|_| self.fill(offset, len))?;
        }
        let from = to_usize(offset - self.start)?;
        Ok(&self.bytes[from..from + to_usize(len)?])
    }

    fn fill(&mut self, offset: u64, len: u64) -> io::Result<()> {
        self.bytes.clear();
        self.start = offset;
        self.file.read_at(&mut self.bytes, to_usize(len)?, offset).inspect_err(|_| self.bytes.clear())
    }
}

fn to_usize(bytes: u64) -> io::Result<usize> {
    usize::try_from(bytes).map_err(|_| io::ErrorKind::InvalidInput.into())
}
