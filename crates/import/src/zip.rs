//! Reads a file from a small zip archive.

use crate::limits::EXPORT_FILE_BYTES_MAX;
use flate2::{Crc, read::DeflateDecoder};
use std::io::Read as _;

const END_RECORD_BYTES: usize = 22;
const DIRECTORY_ENTRY_BYTES: usize = 46;
const FILE_HEADER_BYTES: usize = 30;

/// Returns `None` unless the archive is complete, has no comment, and contains an intact file with this name.
pub fn read_file(archive: &[u8], name: &str) -> Option<Vec<u8>> {
    let end_record = record(archive, archive.len().checked_sub(END_RECORD_BYTES)?, b"PK\x05\x06")?;
    let mut offset = number::<4>(end_record, 16)?;

    for _ in 0..number::<2>(end_record, 10)? {
        let entry = record(archive, offset, b"PK\x01\x02")?;
        let name_bytes = number::<2>(entry, 28)?;
        if entry.get(DIRECTORY_ENTRY_BYTES..)?.get(..name_bytes)? == name.as_bytes() {
            return extract(archive, entry);
        }

        let extra_and_comment_bytes = number::<2>(entry, 30)? + number::<2>(entry, 32)?;
        offset += DIRECTORY_ENTRY_BYTES + name_bytes + extra_and_comment_bytes;
    }
    None
}

fn extract(archive: &[u8], entry: &[u8]) -> Option<Vec<u8>> {
    let header = record(archive, number::<4>(entry, 42)?, b"PK\x03\x04")?;
    let start = FILE_HEADER_BYTES + number::<2>(header, 26)? + number::<2>(header, 28)?;
    let stored = header.get(start..)?.get(..number::<4>(entry, 20)?)?;

    let mut content = Vec::new();
    let is_compressed = number::<2>(entry, 10)? != 0;
    if is_compressed {
        DeflateDecoder::new(stored).take(EXPORT_FILE_BYTES_MAX).read_to_end(&mut content).ok()?;
    } else {
        content.extend(stored);
    }

    let mut checksum = Crc::new();
    checksum.update(&content);
    (entry.get(16..20)? == checksum.sum().to_le_bytes() && content.len() == number::<4>(entry, 24)?).then_some(content)
}

fn record<'a>(archive: &'a [u8], offset: usize, signature: &[u8]) -> Option<&'a [u8]> {
    archive.get(offset..).filter(|record| record.starts_with(signature))
}

fn number<const BYTES: usize>(record: &[u8], offset: usize) -> Option<usize> {
    Some(record.get(offset..offset + BYTES)?.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_read_only_from_a_complete_archive() {
        let archive = hex::decode(concat!(
            "504b03041400000008006e28245e43bfa6a304000000020000000100000061abae0500504b010214031400000008006e2824",
            "5e43bfa6a3040000000200000001000000000000000000000080010000000061504b050600000000010001002f0000002300",
            "00000000",
        ))
        .expect("hex");

        assert_eq!(read_file(&archive, "a"), Some(b"{}".to_vec()));
        assert_eq!(read_file(&archive, "b"), None);
        assert!((0..archive.len()).all(|length| read_file(&archive[..length], "a").is_none()));
    }
}
