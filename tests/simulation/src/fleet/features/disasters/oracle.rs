//! Determines from the bytes on disks and in backups which objects can be recovered after a simulated disaster. It does
//! not query any running program.

use crate::fleet::programs::NodeProgram;
use bulkhead_cell_chunks::{
    ChunkId,
    disk::{Disk as _, FaultyDisk},
    format::{ExtentHeader, PAGE_BYTES, RecordHeader, header_and_crc_table_bytes},
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// A chunk copy or an erasure-coded shard, as stored on a disk.
pub struct ChunkRecord {
    pub id: ChunkId,
    pub payload: Vec<u8>,
    disk: FaultyDisk,
    file: String,
    offset: usize,
}

impl ChunkRecord {
    pub fn corrupt(&self) {
        self.disk.flip_bit(&self.file, self.offset * 8);
    }
}

/// The extents of a disk, with their names and contents.
pub fn extents(disk: &FaultyDisk) -> Vec<(String, ExtentHeader, Vec<u8>)> {
    let read = |name: String| {
        let file = disk.open(&name).ok()?;
        let mut bytes = Vec::new();
        file.read_at(&mut bytes, file.len().ok()? as usize, 0).ok()?;
        Some((name, ExtentHeader::decode(bytes.get(..PAGE_BYTES as usize)?).ok()?, bytes))
    };
    disk.file_names().into_iter().filter_map(read).collect()
}

pub fn read_chunk_records(nodes: &[NodeProgram]) -> Vec<ChunkRecord> {
    let mut records = Vec::new();
    for disk in nodes.iter().flat_map(|node| node.disk_slots.disks().into_iter().chain([node.chunk_disk.clone()])) {
        for (file, header, bytes) in extents(&disk) {
            for page_offset in (0..bytes.len()).step_by(PAGE_BYTES as usize) {
                let Ok(record_header) = RecordHeader::decode(&bytes[page_offset..], header.nonce, page_offset as u64)
                else {
                    continue;
                };
                let offset = page_offset + header_and_crc_table_bytes(record_header.len);
                let payload = bytes[offset..].iter().take(record_header.len as usize).copied().collect();
                records.push(ChunkRecord {
                    id: record_header.id,
                    payload,
                    disk: disk.clone(),
                    file: file.clone(),
                    offset,
                });
            }
        }
    }

    records
}

/// An object whose upload was acknowledged before the disaster.
pub struct AcknowledgedObject {
    pub key: String,
    pub body: Bytes,
    /// The chunks that the object's upload added to the disks. Empty if the body is stored in the index.
    pub chunks: BTreeSet<ChunkId>,
    /// The `.pack` files (backup files that contain object data) that the object's backup added to the backup store.
    pub backup_packs: Option<BTreeSet<Bytes>>,
    /// The object's full copies were deleted after erasure coding, although their bytes may not have been overwritten
    /// yet.
    pub has_only_shards: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedState {
    Readable,
    /// Some of the object's chunks survive only in the backup.
    Repairable,
    Damaged,
    /// No surviving index has the object.
    MissingFromIndex,
}

/// The cell indexes, chunks and backup pack files that have survived the faults.
pub struct SurvivingData {
    nodes: Vec<NodeProgram>,
    backup_packs: BTreeSet<Bytes>,
    pub intact_chunks: BTreeSet<ChunkId>,
}

impl SurvivingData {
    /// Inspects the disks. `original_records` are the records from before the faults.
    pub fn examine(nodes: Vec<NodeProgram>, original_records: &[ChunkRecord], backup_packs: BTreeSet<Bytes>) -> Self {
        let payloads: BTreeMap<_, _> = original_records.iter().map(|record| (record.id, &record.payload)).collect();
        let intact_records =
            read_chunk_records(&nodes).into_iter().filter(|record| payloads.get(&record.id) == Some(&&record.payload));
        Self { intact_chunks: intact_records.map(|record| record.id).collect(), nodes, backup_packs }
    }

    pub fn expected_state(&self, object: &AcknowledgedObject) -> ExpectedState {
        let has_survived = |chunk: &ChunkId| {
            let shards: Vec<_> = self
                .intact_chunks
                .iter()
                .filter(|id| id.whole_chunk_id() == *chunk)
                .filter_map(|id| id.as_shard())
                .collect();

            match object.has_only_shards {
                true => shards.first().is_some_and(|shard| shards.len() >= shard.scheme.data_shards()),
                false => self.intact_chunks.contains(chunk),
            }
        };

        if !self.nodes.iter().any(|node| node.index_disk.contains_bytes(object.key.as_bytes())) {
            ExpectedState::MissingFromIndex
        } else if object.chunks.iter().all(has_survived) {
            ExpectedState::Readable
        } else if object.backup_packs.as_ref().is_some_and(|backup_packs| backup_packs.is_subset(&self.backup_packs)) {
            ExpectedState::Repairable
        } else {
            ExpectedState::Damaged
        }
    }
}
