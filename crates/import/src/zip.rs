//! Reads a file from a small zip archive.

use crate::limits::EXPORT_FILE_BYTES_MAX;
use flate2::read::DeflateDecoder;
use rawzip::{CompressionMethod, ZipArchive};
use std::io::Read;

/// Returns `None` unless the archive is complete and contains an intact file with this name.
pub fn read_file(archive: &[u8], name: &str) -> Option<Vec<u8>> {
    let archive = ZipArchive::from_slice(archive).ok()?;
    let header = archive.entries().flatten().find(|header| header.file_path().as_bytes() == name.as_bytes())?;
    let entry = archive.get_entry(header.wayfinder()).ok()?;
    let reader: Box<dyn Read> = if header.compression_method() == CompressionMethod::STORE {
        Box::new(entry.data())
    } else {
        Box::new(DeflateDecoder::new(entry.data()).take(EXPORT_FILE_BYTES_MAX))
    };

    let mut content = Vec::new();
    entry.verifying_reader(reader).read_to_end(&mut content).ok()?;
    Some(content)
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
