//! The binary form of the routing table, which routers fetch and save. It is a quarter of the size of the JSON and is
//! decoded incrementally. The table's maps are divided into *shards* (hash partitions, unrelated to erasure coding). A
//! decoded table shares its unchanged shards with the previous table.
//!
//! ```text
//! header:       "BHRT" format:u8 version:u64
//! each section: kind:u8 shard:u16 length:u32 payload
//! kinds:        1 cells (JSON); 2 accounts, 3 buckets, 4 keys (one section per shard)
//! last section: kind 0, with the SHA-256 of everything before it
//! ```
//! Numbers are little-endian. This is format 1. Each later format has its own number and decoder.

use super::{RoutingTable, entry::MalformedTable, packed::SHARD_COUNT};
use sha2::{Digest as _, Sha256};

/// The media type of the table, in requests and responses.
pub const CONTENT_TYPE: &str = "application/vnd.bulkhead.routing-table";
/// The largest table that is accepted, in bytes: twice what a million accounts with five million buckets and two
/// million keys need.
pub const TABLE_BYTES_MAX: usize = 512 << 20;
/// The largest section, in bytes.
const SECTION_BYTES_MAX: usize = 64 << 20;
/// The encoder ends an output block after the section that brings it to this size.
const BLOCK_BYTES: usize = 256 << 10;

const MAGIC: &[u8; 4] = b"BHRT";
const FORMAT_VERSION: u8 = 1;
const HEADER_BYTES: usize = 4 + 1 + 8;
const SECTION_HEADER_BYTES: usize = 1 + 2 + 4;
const SECTION_END: u8 = 0;
const SECTION_CELLS: u8 = 1;
const SECTION_ACCOUNTS: u8 = 2;
const SECTION_BUCKETS: u8 = 3;
const SECTION_KEYS: u8 = 4;

/// An iterator over the blocks of the encoded table.
pub struct Encoder {
    table: RoutingTable,
    /// The kind and shard of the next section, or `None` once all sections are written.
    next_section: Option<(u8, usize)>,
    digest: Sha256,
}

/// Encodes a copy of the table; later changes are not included.
pub fn encode(table: &RoutingTable) -> Encoder {
    Encoder { table: table.clone(), next_section: Some((SECTION_CELLS, 0)), digest: Sha256::new() }
}

impl Encoder {
    fn append_section(&mut self, block: &mut Vec<u8>, kind: u8, shard: usize) {
        let cells;
        let payload = match kind {
            SECTION_CELLS => {
                cells = serde_json::to_vec(&self.table.cells).expect("cells have string keys and plain values");
                Some(&cells[..])
            }
            SECTION_ACCOUNTS => self.table.accounts.shard(shard),
            SECTION_BUCKETS => self.table.buckets.shard(shard),
            _ => self.table.keys.shard(shard),
        };

        if let Some(payload) = payload {
            let start = block.len();
            write_section(block, kind, shard, payload);
            self.digest.update(&block[start..]);
        }
    }
}

impl Iterator for Encoder {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut block = Vec::with_capacity(BLOCK_BYTES * 2);
        if self.next_section == Some((SECTION_CELLS, 0)) {
            block.extend_from_slice(MAGIC);
            block.push(FORMAT_VERSION);
            block.extend_from_slice(&self.table.version.to_le_bytes());
            self.digest.update(&block);
        }

        while let Some((kind, shard)) = self.next_section
            && block.len() < BLOCK_BYTES
        {
            if kind > SECTION_KEYS {
                let digest = std::mem::take(&mut self.digest).finalize();
                write_section(&mut block, SECTION_END, 0, &digest);
                self.next_section = None;
                break;
            }

            self.append_section(&mut block, kind, shard);
            let is_last_of_kind = kind == SECTION_CELLS || shard + 1 == SHARD_COUNT;
            self.next_section = Some(if is_last_of_kind { (kind + 1, 0) } else { (kind, shard + 1) });
        }

        (!block.is_empty()).then_some(block)
    }
}

fn write_section(block: &mut Vec<u8>, kind: u8, shard: usize, payload: &[u8]) {
    block.push(kind);
    block.extend_from_slice(&u16::try_from(shard).unwrap_or(u16::MAX).to_le_bytes());
    block.extend_from_slice(&u32::try_from(payload.len()).unwrap_or(u32::MAX).to_le_bytes());
    block.extend_from_slice(payload);
}

/// Decodes a table from consecutive blocks of any size.
pub struct Decoder {
    previous_table: RoutingTable,
    table: RoutingTable,
    /// Input that has not been decoded yet. It is always less than one section.
    pending: Vec<u8>,
    received_bytes: usize,
    digest: Sha256,
    has_header: bool,
    has_cells: bool,
    is_complete: bool,
}

impl Decoder {
    /// Creates a decoder whose result shares its unchanged shards with `previous_table`.
    pub fn new(previous_table: &RoutingTable) -> Self {
        let table = RoutingTable {
            accounts: previous_table.accounts.empty_with_same_hasher(),
            buckets: previous_table.buckets.empty_with_same_hasher(),
            keys: previous_table.keys.empty_with_same_hasher(),
            ..RoutingTable::default()
        };

        Self {
            previous_table: previous_table.clone(),
            table,
            pending: Vec::new(),
            received_bytes: 0,
            digest: Sha256::new(),
            has_header: false,
            has_cells: false,
            is_complete: false,
        }
    }

    /// Decodes the next block of input.
    ///
    /// # Errors
    /// [`MalformedTable`] if the bytes are not part of a valid table.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), MalformedTable> {
        self.received_bytes += bytes.len();
        if self.received_bytes > TABLE_BYTES_MAX {
            return Err(MalformedTable("it is too large"));
        }

        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(bytes);
        let mut consumed = 0;
        while let Some(len) = self.decode_next(&pending[consumed..])? {
            consumed += len;
        }

        pending.drain(..consumed);
        self.pending = pending;
        Ok(())
    }

    /// Returns the decoded table.
    ///
    /// # Errors
    /// [`MalformedTable`] if the input is truncated or has trailing data.
    pub fn finish(self) -> Result<RoutingTable, MalformedTable> {
        if self.is_complete && self.pending.is_empty() {
            Ok(self.table)
        } else {
            Err(MalformedTable("it is truncated or has trailing data"))
        }
    }

    /// Decodes the header or the next section. Returns its length, or `None` if more input is needed.
    fn decode_next(&mut self, bytes: &[u8]) -> Result<Option<usize>, MalformedTable> {
        if !self.has_header {
            let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
            let [a, b, c, d, format, version @ ..] = *header;
            if [a, b, c, d] != *MAGIC || format != FORMAT_VERSION {
                return Err(MalformedTable("it is not a routing table, or has an unknown format"));
            }

            self.table.version = u64::from_le_bytes(version);
            self.has_header = true;
            self.digest = Sha256::new_with_prefix(header);
            return Ok(Some(HEADER_BYTES));
        }

        let Some([kind, s0, s1, l0, l1, l2, l3]) = bytes.first_chunk::<SECTION_HEADER_BYTES>().copied() else {
            return Ok(None);
        };
        let shard = usize::from(u16::from_le_bytes([s0, s1]));
        let len = usize::try_from(u32::from_le_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
        if self.is_complete || len > SECTION_BYTES_MAX {
            return Err(MalformedTable("a section is too large, or follows the last one"));
        }

        let end = SECTION_HEADER_BYTES + len;
        let Some(payload) = bytes.get(SECTION_HEADER_BYTES..end) else { return Ok(None) };
        self.apply_section(kind, shard, payload)?;
        self.digest.update(&bytes[..end]);
        Ok(Some(end))
    }

    fn apply_section(&mut self, kind: u8, shard: usize, payload: &[u8]) -> Result<(), MalformedTable> {
        match kind {
            SECTION_ACCOUNTS => self.table.accounts.load_shard(shard, payload, &self.previous_table.accounts),
            SECTION_BUCKETS => self.table.buckets.load_shard(shard, payload, &self.previous_table.buckets),
            SECTION_KEYS => self.table.keys.load_shard(shard, payload, &self.previous_table.keys),
            SECTION_CELLS => {
                self.table.cells =
                    serde_json::from_slice(payload).map_err(|_| MalformedTable("its cells cannot be read"))?;
                self.has_cells = true;
                Ok(())
            }
            SECTION_END if shard == 0 => {
                let digest = std::mem::take(&mut self.digest).finalize();
                self.is_complete = self.has_cells && digest[..] == *payload;
                if self.is_complete {
                    Ok(())
                } else {
                    Err(MalformedTable("it is damaged: the SHA-256 checksum does not match"))
                }
            }
            _ => Err(MalformedTable("it has a section of an unknown kind")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        AccessKeyId, AccountId, Epoch, NodeId,
        routing::{AccountRoute, NodeRoute},
    };

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn key(n: u64) -> AccessKeyId {
        format!("AKIA{n:016}").parse().expect("20 of A-Z and 0-9")
    }

    fn table(accounts: u64) -> RoutingTable {
        let node_route = NodeRoute {
            node: NodeId(1),
            az: "az-a".parse().expect("a valid name"),
            s3_address: "127.0.0.1:9000".parse().expect("an address"),
        };

        let account_route =
            |n| AccountRoute { cell: format!("c{}", n % 7).parse().expect("a valid name"), epoch: Epoch(n) };
        RoutingTable {
            version: 42,
            cells: [("c1".parse().expect("a valid name"), vec![node_route])].into(),
            accounts: (0..accounts).map(|n| (account(n), account_route(n))).collect(),
            buckets: (0..accounts * 5).map(|n| (format!("bucket-{n}"), account(n / 5))).collect(),
            keys: (0..accounts * 2).map(|n| (key(n), account(n / 2))).collect(),
        }
    }

    fn to_bytes(table: &RoutingTable) -> Vec<u8> {
        encode(table).flatten().collect()
    }

    fn decode(bytes: &[u8], block_len: usize) -> Result<RoutingTable, MalformedTable> {
        let mut decoder = Decoder::new(&RoutingTable::default());
        bytes.chunks(block_len).try_for_each(|block| decoder.push(block))?;
        decoder.finish()
    }

    #[test]
    fn table_round_trips_with_any_block_size() {
        for accounts in [0, 1, 3_000] {
            let bytes = to_bytes(&table(accounts));
            let table = table(accounts);
            for block_len in [1_000, 65_536, usize::MAX] {
                assert_eq!(decode(&bytes, block_len.min(bytes.len())).expect("the encoded table is valid"), table);
            }
        }
        assert_eq!(decode(&to_bytes(&table(2)), 1).expect("the encoded table is valid"), table(2));
    }

    #[test]
    fn unchanged_shards_are_shared_with_previous_table() {
        let old = table(3_000);
        let mut new = old.clone();
        new.version += 1;
        new.buckets.insert("another".into(), account(1));

        let mut decoder = Decoder::new(&old);
        decoder.push(&to_bytes(&new)).expect("the encoded table is valid");
        let decoded = decoder.finish().expect("the encoded table is complete");
        assert_eq!(decoded, new);

        let shard_ptr = |table: &RoutingTable, index| table.buckets.shard(index).map(<[u8]>::as_ptr);
        let unshared_count =
            (0..SHARD_COUNT).filter(|&index| shard_ptr(&decoded, index) != shard_ptr(&old, index)).count();
        assert_eq!(unshared_count, 1, "only the changed shard is not shared");
    }

    #[test]
    fn format_1_matches_golden_bytes() {
        let mut table = RoutingTable { version: 7, ..RoutingTable::default() };
        table.accounts.insert(account(0), AccountRoute { cell: "c1".parse().expect("a valid name"), epoch: Epoch(3) });
        table.buckets.insert("b".into(), account(0));
        table.keys.insert(key(1), account(0));
        let golden = include_str!("binary_v1.hex").split_whitespace().collect::<String>();
        assert_eq!(hex::encode(to_bytes(&table)), golden);
        assert_eq!(decode(&hex::decode(golden).expect("hex"), 16).expect("format 1"), table);
    }

    #[test]
    fn corruption_or_truncation_at_any_byte_is_rejected() {
        let bytes = to_bytes(&table(2));
        for offset in 0..bytes.len() {
            assert!(decode(&bytes[..offset], 4_096).is_err(), "the input was truncated at {offset}");
            let mut damaged = bytes.clone();
            damaged[offset] ^= 0x10;
            assert!(decode(&damaged, 4_096).is_err(), "a bit was flipped at {offset}");
        }
        assert!(decode(&[&bytes[..], b"x"].concat(), 4_096).is_err(), "trailing data is rejected");
    }

    #[test]
    fn oversized_section_length_is_rejected() {
        let mut bytes = to_bytes(&RoutingTable::default())[..HEADER_BYTES].to_vec();
        bytes.extend_from_slice(&[SECTION_BUCKETS, 0, 0, 0xff, 0xff, 0xff, 0xff]);
        assert!(decode(&bytes, 64).is_err());
    }
}
