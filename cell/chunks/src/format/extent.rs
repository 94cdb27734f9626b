//! Encodes and decodes the header page and the footer of an extent (an append-only file with one record per chunk). The
//! footer is written when the extent is sealed. It consists of one entry per record, followed by a trailer page. The
//! *nonce* is a random number that identifies the extent's own records.

use super::{
    FORMAT_VERSION, FormatError, HEADER_BYTES, PAGE_BYTES, RecordHeader, record_bytes, round_up_to_page, u32_at,
    u64_at, u128_at, validate_header, with_header_checksum,
};
use crate::ChunkId;
use bulkhead_cell_limits::CHUNK_BYTES_MAX;
use bulkhead_model::{AccountId, NodeId};

const HEADER_MAGIC: &[u8; 8] = b"BHEXTENT";
const TRAILER_MAGIC: &[u8; 8] = b"BHFOOTER";
const VERSION_OFFSET: usize = 8;
const ENTRY_BYTES: usize = 44;

/// The first 64 bytes of the header page.
///
/// | offset | bytes | field | | offset | bytes | field |
/// |---|---|---|---|---|---|---|
/// | 0 | 8 | `BHEXTENT` | | 24 | 8 | number of the extent |
/// | 8 | 2 | version | | 32 | 8 | nonce |
/// | 10 | 6 | zero | | 40 | 20 | zero |
/// | 16 | 8 | node | | 60 | 4 | CRC32C of bytes 0 to 60 |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExtentHeader {
    pub node: NodeId,
    pub extent_id: u32,
    pub nonce: u64,
}

impl ExtentHeader {
    /// Encodes the header, padded to a full page.
    pub fn encode(&self) -> Vec<u8> {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(HEADER_MAGIC);
        header[VERSION_OFFSET..10].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        header[16..24].copy_from_slice(&self.node.0.to_le_bytes());
        header[24..32].copy_from_slice(&u64::from(self.extent_id).to_le_bytes());
        header[32..40].copy_from_slice(&self.nonce.to_le_bytes());
        pad_to_page(with_header_checksum(header))
    }

    /// Reads the header at the start of `bytes`.
    ///
    /// # Errors
    /// Returns a [`FormatError`] if the header is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let header = validate_header(bytes, HEADER_MAGIC, VERSION_OFFSET)?;
        Ok(Self {
            node: NodeId(u64_at(header, 16)?),
            extent_id: u64_at(header, 24)?
                .try_into()
                .map_err(|_| FormatError::FieldOutOfBounds("the number of the extent"))?,
            nonce: u64_at(header, 32)?,
        })
    }
}

/// The footer's entry for one record of a sealed extent. Its 44 bytes hold the blob id, the chunk's position in the
/// blob, the payload length, the account, the record's offset, and the checksum of the record's CRC table (one CRC per
/// block of the payload).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FooterEntry {
    pub header: RecordHeader,
    /// The byte offset in the extent at which the record starts.
    pub offset: u64,
}

/// The last page of a sealed extent, which gives the location of the footer entries.
///
/// | offset | bytes | field | | offset | bytes | field |
/// |---|---|---|---|---|---|---|
/// | 0 | 8 | `BHFOOTER` | | 24 | 8 | offset of the entries |
/// | 8 | 2 | version | | 32 | 4 | CRC32C of the entries |
/// | 10 | 2 | zero | | 36 | 24 | zero |
/// | 12 | 4 | number of entries | | 60 | 4 | CRC32C of bytes 0 to 60 |
/// | 16 | 8 | nonce | | | | |
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trailer {
    pub nonce: u64,
    pub entry_count: u32,
    pub entries_offset: u64,
    pub entries_crc: u32,
}

impl Trailer {
    fn encode(&self) -> Vec<u8> {
        let mut trailer_bytes = [0; HEADER_BYTES];
        trailer_bytes[..8].copy_from_slice(TRAILER_MAGIC);
        trailer_bytes[VERSION_OFFSET..10].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        trailer_bytes[12..16].copy_from_slice(&self.entry_count.to_le_bytes());
        trailer_bytes[16..24].copy_from_slice(&self.nonce.to_le_bytes());
        trailer_bytes[24..32].copy_from_slice(&self.entries_offset.to_le_bytes());
        trailer_bytes[32..36].copy_from_slice(&self.entries_crc.to_le_bytes());
        pad_to_page(with_header_checksum(trailer_bytes))
    }

    /// Decodes the trailer at the start of `page`, which was read at `offset`.
    ///
    /// # Errors
    /// Returns [`FormatError::WrongLocation`] if the entries do not lie directly before the trailer.
    pub fn decode(page: &[u8], offset: u64) -> Result<Self, FormatError> {
        let trailer_bytes = validate_header(page, TRAILER_MAGIC, VERSION_OFFSET)?;
        let trailer = Self {
            nonce: u64_at(trailer_bytes, 16)?,
            entry_count: u32_at(trailer_bytes, 12)?,
            entries_offset: u64_at(trailer_bytes, 24)?,
            entries_crc: u32_at(trailer_bytes, 32)?,
        };

        if trailer.entries_offset.checked_add(round_up_to_page(trailer.entries_bytes())) != Some(offset) {
            return Err(FormatError::WrongLocation);
        }
        Ok(trailer)
    }

    /// Returns the length of the entries in bytes, without padding.
    pub fn entries_bytes(&self) -> u64 {
        u64::from(self.entry_count) * ENTRY_BYTES as u64
    }
}

/// Returns the size of a footer with `entry_count` entries, including padding and trailer.
pub fn footer_bytes(entry_count: usize) -> u64 {
    round_up_to_page((entry_count * ENTRY_BYTES) as u64) + PAGE_BYTES
}

/// Encodes the footer for an extent with these records. It must be written at `offset`.
pub fn encode_footer(entries: &[FooterEntry], nonce: u64, offset: u64) -> Vec<u8> {
    let mut bytes =
        Vec::with_capacity(usize::try_from(footer_bytes(entries.len())).expect("the entries are in memory already"));
    for FooterEntry { header, offset } in entries {
        bytes.extend_from_slice(&header.id.blob.to_le_bytes());
        bytes.extend_from_slice(&header.id.index.to_le_bytes());
        bytes.extend_from_slice(&header.len.to_le_bytes());
        bytes.extend_from_slice(&header.account.value().to_le_bytes());
        bytes.extend_from_slice(&offset.to_le_bytes());
        bytes.extend_from_slice(&header.crc_table_checksum.to_le_bytes());
    }

    let trailer = Trailer {
        nonce,
        entry_count: u32::try_from(entries.len()).expect("an extent of at most 4 GiB has at most a million pages"),
        entries_offset: offset,
        entries_crc: crc_fast::crc32_iscsi(&bytes),
    };

    bytes.resize(bytes.len().next_multiple_of(PAGE_BYTES as usize), 0);
    bytes.extend_from_slice(&trailer.encode());
    bytes
}

/// Decodes the entries that `trailer` describes.
///
/// # Errors
/// Fails if the entries do not match the trailer's checksum, or refer to a record that cannot lie before them.
pub fn decode_entries(bytes: &[u8], trailer: &Trailer) -> Result<Vec<FooterEntry>, FormatError> {
    if bytes.len() as u64 != trailer.entries_bytes() {
        return Err(FormatError::Truncated);
    }
    if crc_fast::crc32_iscsi(bytes) != trailer.entries_crc {
        return Err(FormatError::ChecksumMismatch);
    }
    bytes.chunks(ENTRY_BYTES).map(|entry| decode_entry(entry, trailer.entries_offset)).collect()
}

fn decode_entry(bytes: &[u8], records_end: u64) -> Result<FooterEntry, FormatError> {
    let len = u32_at(bytes, 20)?;
    let offset = u64_at(bytes, 32)?;
    if len == 0 || len > CHUNK_BYTES_MAX {
        return Err(FormatError::FieldOutOfBounds("the payload length"));
    }

    let fits = offset.checked_add(record_bytes(len)).is_some_and(|record_end| record_end <= records_end);
    if offset < PAGE_BYTES || !offset.is_multiple_of(PAGE_BYTES) || !fits {
        return Err(FormatError::FieldOutOfBounds("the offset"));
    }

    let header = RecordHeader {
        id: ChunkId { blob: u128_at(bytes, 0)?, index: u32_at(bytes, 16)? },
        account: AccountId::new(u64_at(bytes, 24)?).map_err(|_| FormatError::FieldOutOfBounds("the account"))?,
        len,
        crc_table_checksum: u32_at(bytes, 40)?,
    };

    Ok(FooterEntry { header, offset })
}

fn pad_to_page(header: [u8; HEADER_BYTES]) -> Vec<u8> {
    let mut page = header.to_vec();
    page.resize(PAGE_BYTES as usize, 0);
    page
}
