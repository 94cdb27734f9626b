//! The on-disk format of a record, which stores one chunk in an extent (an append-only file). A record consists of a
//! fixed-size header, a table with the CRC of each 64 KiB block of the payload, and the payload. The header includes
//! the extent's *nonce*, a random number that distinguishes its records from stale or forged ones.

use super::{
    FORMAT_VERSION, FormatError, HEADER_BYTES, round_up_to_page, u32_at, u64_at, u128_at, validate_header,
    with_header_checksum,
};
use crate::{ChunkId, payload::BLOCK_BYTES};
use bulkhead_cell_limits::CHUNK_BYTES_MAX;
use bulkhead_model::AccountId;

const MAGIC: &[u8; 4] = b"BHRC";
const VERSION_OFFSET: usize = 4;
/// The length of the header in bytes. The CRC table starts at this offset.
pub const RECORD_HEADER_BYTES: usize = HEADER_BYTES;

/// The header of a record. The CRC table and the payload follow.
///
/// | offset | bytes | field | | offset | bytes | field |
/// |---|---|---|---|---|---|---|
/// | 0 | 4 | `BHRC` | | 32 | 8 | account |
/// | 4 | 2 | version | | 40 | 8 | nonce of the extent |
/// | 6 | 2 | zero | | 48 | 8 | offset of this header |
/// | 8 | 16 | blob | | 56 | 4 | CRC32C of the CRC table |
/// | 24 | 4 | index | | 60 | 4 | CRC32C of bytes 0 to 60 |
/// | 28 | 4 | payload length | | 64 | 4 per block | CRC table |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordHeader {
    pub id: ChunkId,
    pub account: AccountId,
    /// The length of the payload in bytes, from 1 to [`CHUNK_BYTES_MAX`].
    pub len: u32,
    /// The CRC32C of the CRC table, which serves as a checksum of the whole content.
    pub crc_table_checksum: u32,
}

impl RecordHeader {
    /// Encodes the 64-byte header for a record at `offset` of the extent with this `nonce`.
    pub fn encode(&self, nonce: u64, offset: u64) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header[..4].copy_from_slice(MAGIC);
        header[VERSION_OFFSET..6].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        header[8..24].copy_from_slice(&self.id.blob.to_le_bytes());
        header[24..28].copy_from_slice(&self.id.index.to_le_bytes());
        header[28..32].copy_from_slice(&self.len.to_le_bytes());
        header[32..40].copy_from_slice(&self.account.value().to_le_bytes());
        header[40..48].copy_from_slice(&nonce.to_le_bytes());
        header[48..56].copy_from_slice(&offset.to_le_bytes());
        header[56..60].copy_from_slice(&self.crc_table_checksum.to_le_bytes());
        with_header_checksum(header)
    }

    /// Decodes the header at the start of `bytes`, which were read at `offset` of the extent with this `nonce`.
    ///
    /// # Errors
    /// Returns [`FormatError::WrongLocation`] if the header was written for another extent or offset.
    pub fn decode(bytes: &[u8], nonce: u64, offset: u64) -> Result<Self, FormatError> {
        let header = validate_header(bytes, MAGIC, VERSION_OFFSET)?;
        if u64_at(header, 40)? != nonce || u64_at(header, 48)? != offset {
            return Err(FormatError::WrongLocation);
        }

        let len = u32_at(header, 28)?;
        if len == 0 || len > CHUNK_BYTES_MAX {
            return Err(FormatError::FieldOutOfBounds("the payload length"));
        }

        Ok(Self {
            id: ChunkId { blob: u128_at(header, 8)?, index: u32_at(header, 24)? },
            account: AccountId::new(u64_at(header, 32)?).map_err(|_| FormatError::FieldOutOfBounds("the account"))?,
            len,
            crc_table_checksum: u32_at(header, 56)?,
        })
    }
}

/// Returns the length of the header and the CRC table for a payload of `len` bytes.
pub fn header_and_crc_table_bytes(len: u32) -> usize {
    RECORD_HEADER_BYTES + (len as usize).div_ceil(BLOCK_BYTES) * 4
}

/// Returns the bytes that a record with a payload of `len` bytes takes in an extent, including padding.
pub fn record_bytes(len: u32) -> u64 {
    round_up_to_page(header_and_crc_table_bytes(len) as u64 + u64::from(len))
}

/// Encodes the CRC table as it is stored after the header.
pub fn encode_crc_table(crcs: &[u32]) -> Vec<u8> {
    crcs.iter().flat_map(|crc| crc.to_le_bytes()).collect()
}

/// Decodes a CRC table and checks it against `crc_table_checksum`.
///
/// # Errors
/// Returns [`FormatError::ChecksumMismatch`] if they do not match.
pub fn decode_crc_table(table: &[u8], crc_table_checksum: u32) -> Result<Vec<u32>, FormatError> {
    if crc_fast::crc32_iscsi(table) != crc_table_checksum {
        return Err(FormatError::ChecksumMismatch);
    }
    (0..table.len() / 4).map(|block| u32_at(table, block * 4)).collect()
}
