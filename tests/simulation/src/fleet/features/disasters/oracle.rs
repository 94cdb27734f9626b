//! Works out from the bytes on disks and in backups which objects can be recovered. It asks no running program.

use crate::fleet::programs::NodeProgram;
use bulkhead_cell_chunks::{
    ChunkId,
    disk::{Disk as _, FaultyDisk},
    format::{ExtentHeader, PAGE_BYTES, RecordHead, head_and_table_bytes},
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// A copy or shard on a disk.
pub struct Record {
    pub id: ChunkId,
    pub payload: Vec<u8>,
    disk: FaultyDisk,
    file: String,
    offset: usize,
}

impl Record {
    pub fn corrupt(&self) {
        self.disk.flip(&self.file, self.offset * 8);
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
    disk.names().into_iter().filter_map(read).collect()
}

pub fn records(nodes: &[NodeProgram]) -> Vec<Record> {
    let mut found = Vec::new();
    for disk in nodes.iter().flat_map(|node| node.bays.disks().into_iter().chain([node.chunks.clone()])) {
        for (file, header, bytes) in extents(&disk) {
            for at in (0..bytes.len()).step_by(PAGE_BYTES as usize) {
                let Ok(head) = RecordHead::decode(&bytes[at..], header.nonce, at as u64) else { continue };
                let offset = at + head_and_table_bytes(head.len);
                let payload = bytes[offset..].iter().take(head.len as usize).copied().collect();
                found.push(Record { id: head.id, payload, disk: disk.clone(), file: file.clone(), offset });
            }
        }
    }
    found
}

/// An acknowledged object.
pub struct Object {
    pub key: String,
    pub body: Bytes,
    /// The chunks that its upload added to the disks. Empty if the body is in the index.
    pub chunks: BTreeSet<ChunkId>,
    /// The packs that its backup added to the store.
    pub backup: Option<BTreeSet<Bytes>>,
    /// Its whole copies were deleted after coding, although their bytes may not be overwritten yet.
    pub has_only_shards: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prospect {
    Readable,
    /// Only the backup still has some of its chunks.
    Repairable,
    Damaged,
    /// No surviving index has the object.
    Forgotten,
}

/// The indexes, chunks and backup packs that have survived the faults.
pub struct Remains {
    nodes: Vec<NodeProgram>,
    packs: BTreeSet<Bytes>,
    pub intact: BTreeSet<ChunkId>,
}

impl Remains {
    /// `original` has the records from before the faults.
    pub fn examine(nodes: Vec<NodeProgram>, original: &[Record], packs: BTreeSet<Bytes>) -> Self {
        let payloads: BTreeMap<_, _> = original.iter().map(|record| (record.id, &record.payload)).collect();
        let intact = records(&nodes).into_iter().filter(|record| payloads.get(&record.id) == Some(&&record.payload));
        Self { intact: intact.map(|record| record.id).collect(), nodes, packs }
    }

    pub fn prospect(&self, object: &Object) -> Prospect {
        let has_survived = |chunk: &ChunkId| {
            let shards: Vec<_> =
                self.intact.iter().filter(|id| id.whole() == *chunk).filter_map(|id| id.as_shard()).collect();
            match object.has_only_shards {
                true => shards.first().is_some_and(|shard| shards.len() >= shard.scheme.data()),
                false => self.intact.contains(chunk),
            }
        };
        if !self.nodes.iter().any(|node| node.index.contains(object.key.as_bytes())) {
            Prospect::Forgotten
        } else if object.chunks.iter().all(has_survived) {
            Prospect::Readable
        } else if object.backup.as_ref().is_some_and(|packs| packs.is_subset(&self.packs)) {
            Prospect::Repairable
        } else {
            Prospect::Damaged
        }
    }
}
