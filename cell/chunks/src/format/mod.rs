//! The format of an extent, an append-only file of chunks. It has a header page, one record per chunk and, once it is
//! sealed, a footer. All numbers are little-endian.
//!
//! ```text
//! header page │ record │ record │ … │ footer entries │ trailer page
//! record = 64-byte header │ CRC32C of each 64 KiB block │ payload │ zeros up to a page
//! ```
//! - Every part starts at a page boundary (4 KiB), so that a page with acknowledged bytes is never written again.
//! - Every part contains the extent's random nonce. A record's header is valid only with that nonce and at the offset
//!   stored in it. Stale bytes, misplaced writes and tenant data that imitates a record are therefore never mistaken
//!   for records.
//! - Decoding accepts any bytes and never panics. Sizes are checked against [`bulkhead_cell_limits::CHUNK_BYTES_MAX`]
//!   before they are used.

mod extent;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod record;

#[cfg(test)]
mod tests;

pub use extent::{ExtentHeader, FooterEntry, Trailer, decode_entries, encode_footer, footer_bytes};
pub use record::{
    RECORD_HEADER_BYTES, RecordHeader, decode_crc_table, encode_crc_table, header_and_crc_table_bytes, record_bytes,
};

/// The alignment of the header, records and footer of an extent.
pub const PAGE_BYTES: u64 = 4 << 10;
/// The version this build writes, and the newest it reads.
pub const FORMAT_VERSION: u16 = 1;

/// The reason that bytes could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("too few bytes")]
    Truncated,
    #[error("the magic number is missing")]
    BadMagic,
    #[error("the checksum does not match")]
    ChecksumMismatch,
    #[error("format version {0} is newer than this build")]
    UnsupportedVersion(u16),
    #[error("written for another extent or offset")]
    WrongLocation,
    #[error("{0} is out of bounds")]
    FieldOutOfBounds(&'static str),
}

/// Returns `bytes` rounded up to whole pages.
pub fn round_up_to_page(bytes: u64) -> u64 {
    bytes.next_multiple_of(PAGE_BYTES)
}

/// Returns the `N` bytes at `offset`.
fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N], FormatError> {
    bytes.get(offset..offset + N).and_then(|slice| slice.try_into().ok()).ok_or(FormatError::Truncated)
}

fn u16_at(bytes: &[u8], offset: usize) -> Result<u16, FormatError> {
    bytes_at(bytes, offset).map(u16::from_le_bytes)
}

fn u32_at(bytes: &[u8], offset: usize) -> Result<u32, FormatError> {
    bytes_at(bytes, offset).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], offset: usize) -> Result<u64, FormatError> {
    bytes_at(bytes, offset).map(u64::from_le_bytes)
}

fn u128_at(bytes: &[u8], offset: usize) -> Result<u128, FormatError> {
    bytes_at(bytes, offset).map(u128::from_le_bytes)
}

/// The length of the fixed-size header of an extent, record or trailer. Its last 4 bytes are the CRC32C of the first
/// 60.
const HEADER_BYTES: usize = 64;
const HEADER_CRC_OFFSET: usize = HEADER_BYTES - 4;

fn with_header_checksum(mut header: [u8; HEADER_BYTES]) -> [u8; HEADER_BYTES] {
    let crc = crc_fast::crc32_iscsi(&header[..HEADER_CRC_OFFSET]);
    header[HEADER_CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Checks magic number, checksum and version, in this order, of the header at the start of `bytes`.
fn validate_header<'a>(bytes: &'a [u8], magic: &[u8], version_offset: usize) -> Result<&'a [u8], FormatError> {
    let header = bytes.get(..HEADER_BYTES).ok_or(FormatError::Truncated)?;
    if !header.starts_with(magic) {
        return Err(FormatError::BadMagic);
    }
    if crc_fast::crc32_iscsi(&header[..HEADER_CRC_OFFSET]) != u32_at(header, HEADER_CRC_OFFSET)? {
        return Err(FormatError::ChecksumMismatch);
    }

    match u16_at(header, version_offset)? {
        1..=FORMAT_VERSION => Ok(header),
        version => Err(FormatError::UnsupportedVersion(version)),
    }
}
