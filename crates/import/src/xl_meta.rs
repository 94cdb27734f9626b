//! Reads the ids and dates of an object's versions from MinIO's `xl.meta` file.
//!
//! The file starts with `XL2 `, the format's version, and a MessagePack byte string. That string has two more format
//! numbers, the number of versions, and for each version a header and a body as byte strings.

use crate::{hidden_keys::HiddenVersion, limits};
use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

/// Format 1.3, which MinIO has written since 2021, and the tag of a byte string with a 32-bit length.
const FILE_START: &[u8] = b"XL2 \x01\x00\x03\x00\xc6";
const DELETE_MARKER_TYPE: u64 = 2;
/// Marks what is left of a deleted version until its data is removed from a remote tier.
const FREE_VERSION_FLAG: u64 = 1;

/// Returns no versions if the file has another format or is damaged. A pass then reports the key as an error, unless
/// it learns the history from another drive or from the source itself.
pub fn read_versions(path: &Path) -> io::Result<Vec<HiddenVersion>> {
    let mut file = File::open(path)?;
    let mut start = Vec::new();
    file.by_ref().take(FILE_START.len() as u64 + 4).read_to_end(&mut start)?;
    let length = start.strip_prefix(FILE_START).and_then(|rest| Reader(rest).big_endian(4)).unwrap_or(0);

    let mut contents = Vec::new();
    file.take(length.min(limits::XL_META_BYTES_MAX)).read_to_end(&mut contents)?;
    Ok(parse_versions(Reader(&contents)).unwrap_or_default())
}

fn parse_versions(mut reader: Reader<'_>) -> Option<Vec<HiddenVersion>> {
    let header_format = reader.integer().filter(|format| (1..=3).contains(format))?;
    let _body_format = reader.integer()?;

    let mut versions = Vec::new();
    for _ in 0..reader.integer()? {
        let mut header = Reader(reader.bytes()?);
        let _body = reader.bytes()?;

        let _array_tag = header.take(1)?;
        let id = format_id(header.bytes()?.try_into().ok()?);
        let modified_at_nanos = header.integer()?;
        if header_format > 1 {
            let _signature = header.bytes()?;
        }

        let is_delete_marker = header.integer()? == DELETE_MARKER_TYPE;
        if header.integer()? & FREE_VERSION_FLAG == 0 {
            versions.push(HiddenVersion { id, modified_at_nanos, is_delete_marker });
        }
    }

    // The file has the newest version first.
    versions.reverse();
    Some(versions)
}

fn format_id(uuid: [u8; 16]) -> String {
    if uuid == [0; 16] {
        return "null".into();
    }

    [&uuid[..4], &uuid[4..6], &uuid[6..8], &uuid[8..10], &uuid[10..]].map(hex::encode).join("-")
}

/// Reads the few MessagePack types that the headers use.
struct Reader<'b>(&'b [u8]);

impl<'b> Reader<'b> {
    fn take(&mut self, length: usize) -> Option<&'b [u8]> {
        self.0.split_off(..length)
    }

    fn big_endian(&mut self, length: usize) -> Option<u64> {
        Some(self.take(length)?.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    fn integer(&mut self) -> Option<u64> {
        match self.big_endian(1)? {
            value @ 0..0x80 => Some(value),
            tag @ 0xcc..=0xd3 => self.big_endian(1 << (tag % 4)),
            _ => None,
        }
    }

    fn bytes(&mut self) -> Option<&'b [u8]> {
        let tag = self.big_endian(1).filter(|tag| (0xc4..=0xc6).contains(tag))?;
        let length = self.big_endian(1 << (tag % 4))?;
        self.take(usize::try_from(length).ok()?)
    }
}

/// Fuzz target. The input is the byte string after the start of the file.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let versions = parse_versions(Reader(input)).unwrap_or_default();
    assert!(versions.len() <= input.len() / 16, "each version has an id of 16 bytes");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_written_by_minio_is_parsed() {
        let contents = "030301c42697c4106f822986827c4fb6aacb03ecc03627bdd318f777de2c8e9b77c404ad2ad6c402000000c400";
        let contents = hex::decode(contents).expect("hex");

        let id = "6f822986-827c-4fb6-aacb-03ecc03627bd".into();
        let marker = HiddenVersion { id, modified_at_nanos: 0x18f7_77de_2c8e_9b77, is_delete_marker: true };
        assert_eq!(parse_versions(Reader(&contents)), Some(vec![marker]));
        assert_eq!(parse_versions(Reader(&contents[..contents.len() - 1])), None);
    }
}
