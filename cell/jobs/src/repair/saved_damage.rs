//! Remembers damaged chunk copies and shards across restarts.
//!
//! Opening a disk lists its records (the stored copies and shards) without reading them, so damaged ones would count as
//! intact until the next scrub. The saved ids are only a list of records to verify again; a record is never discarded
//! merely because it is on the list.

use bulkhead_cell_chunks::{ChunkId, ChunkStore, CopyHealth};
use bulkhead_cell_limits::{DAMAGE_RECHECKS_PER_ROUND, REPAIR_TIMEOUT, SAVED_DAMAGED_CHUNKS_MAX};
use bulkhead_service::{Env, durable};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

pub(super) struct DamagedChunksFile {
    path: PathBuf,
    /// The contents of the file.
    saved_ids: BTreeSet<ChunkId>,
}

fn read_saved_ids(path: &Path) -> io::Result<BTreeSet<ChunkId>> {
    let ids: Vec<(u128, u32)> = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        bytes => serde_json::from_slice(&bytes?)?,
    };
    Ok(ids.into_iter().map(|(blob, index)| ChunkId { blob, index }).collect())
}

impl DamagedChunksFile {
    /// Loads the list and makes the chunk store treat the listed chunks as damaged until they are verified. Must be
    /// called before the node serves requests, so that deduplication does not make a new object reference a damaged
    /// chunk.
    pub fn load(path: PathBuf, chunks: &ChunkStore) -> Self {
        let saved_ids = read_saved_ids(&path).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the saved list of damaged chunks; the next scrub will find them");
            BTreeSet::new()
        });
        chunks.local_store().set_previously_damaged_chunks(&saved_ids);
        Self { path, saved_ids }
    }

    /// Adds newly damaged chunks to the file, and verifies some of the saved ones that the disks list as intact.
    pub async fn update(&mut self, chunks: &ChunkStore, env: &Env) -> io::Result<()> {
        let mut ids = self.saved_ids.clone();
        let local_store = chunks.local_store();

        let deadline = env.clock.now() + REPAIR_TIMEOUT;
        let ids_to_verify: Vec<_> =
            ids.iter().copied().filter(|id| local_store.has_chunk(*id)).take(DAMAGE_RECHECKS_PER_ROUND).collect();
        for id in ids_to_verify {
            match local_store.verify(id, deadline).await {
                Ok(CopyHealth::Intact { .. }) => drop(ids.remove(&id)),
                Ok(CopyHealth::Damaged { .. } | CopyHealth::Missing) => chunks.report_missing_locally(id),
                Err(error) => tracing::warn!(chunk = %id, %error, "cannot verify a copy that was damaged earlier"),
            }
        }

        // Forget the ids that no disk lists any more; those that are still damaged are added again below. Skip this
        // while a disk is out of service, because the record may be on that disk.
        if local_store.disks().iter().all(|disk| disk.is_in_service()) {
            ids.retain(|id| local_store.has_chunk(*id));
        }

        for id in local_store.damaged_chunks(SAVED_DAMAGED_CHUNKS_MAX) {
            if ids.len() < SAVED_DAMAGED_CHUNKS_MAX {
                ids.insert(id);
            }
        }

        local_store.set_previously_damaged_chunks(&ids);
        if self.saved_ids == ids { Ok(()) } else { self.save(ids, env).await }
    }

    async fn save(&mut self, ids: BTreeSet<ChunkId>, env: &Env) -> io::Result<()> {
        let bytes = serde_json::to_vec(&Vec::from_iter(ids.iter().map(|id| (id.blob, id.index))))?;
        let path = self.path.clone();
        let write = move || durable::replace(&path, durable::DEFAULT_MODE, &bytes);
        env.tasks.run_blocking_work(write).await.map_err(io::Error::other)??;
        self.saved_ids = ids;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slow_disk_cell::{SlowDiskCell, chunk_id};

    #[tokio::test(start_paused = true)]
    async fn saved_damage_applies_from_loading_until_the_chunk_is_verified() {
        let cell = SlowDiskCell::start(2).await;
        let chunks = &cell.stores[0];
        let dir = tempfile::TempDir::new().expect("a temporary directory");
        let path = dir.path().join("damage.json");
        DamagedChunksFile::load(path.clone(), chunks).save([chunk_id(0)].into(), &cell.env).await.expect("saved");

        let mut damage = DamagedChunksFile::load(path, chunks);
        assert_eq!([0, 1].map(|number| chunks.local_store().is_damaged(chunk_id(number))), [true, false]);

        damage.update(chunks, &cell.env).await.expect("saved");
        assert!(!chunks.local_store().is_damaged(chunk_id(0)));
    }
}
