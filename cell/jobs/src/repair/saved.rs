//! Remembers damaged copies and shards across restarts.
//!
//! Opening a disk lists its records without reading them, so damaged ones would count as intact until the next scrub.
//! The saved ids only say which records to read again; none is given up because of an earlier verdict.

use bulkhead_cell_chunks::{ChunkId, ChunkStore, Health};
use bulkhead_cell_limits::{DAMAGE_RECHECKS_PER_ROUND, DAMAGE_SAVED_MAX, REPAIR_TIMEOUT};
use bulkhead_service::{Env, durable};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

pub(super) struct SavedDamage {
    path: PathBuf,
    /// The contents of the file.
    saved: BTreeSet<ChunkId>,
}

fn read(path: &Path) -> io::Result<BTreeSet<ChunkId>> {
    let ids: Vec<(u128, u32)> = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        bytes => serde_json::from_slice(&bytes?)?,
    };
    Ok(ids.into_iter().map(|(blob, index)| ChunkId { blob, index }).collect())
}

impl SavedDamage {
    /// Must be called before the node serves requests, so that no new object shares the damaged chunks.
    pub fn load(path: PathBuf, chunks: &ChunkStore) -> Self {
        let saved = read(&path).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the saved list of damaged chunks; the next scrub will find them");
            BTreeSet::new()
        });
        chunks.local().set_suspects(&saved);
        Self { path, saved }
    }

    /// Saves new damage, and verifies some of the saved records that the disks list as intact.
    pub async fn update(&mut self, chunks: &ChunkStore, env: &Env) -> io::Result<()> {
        let mut ids = self.saved.clone();
        let local = chunks.local();

        let deadline = env.clock.now() + REPAIR_TIMEOUT;
        let listed: Vec<_> = ids.iter().copied().filter(|id| local.has(*id)).take(DAMAGE_RECHECKS_PER_ROUND).collect();
        for id in listed {
            match local.verify(id, deadline).await {
                Ok(Health::Whole { .. }) => drop(ids.remove(&id)),
                Ok(Health::Damaged { .. } | Health::Missing) => chunks.lacks_here(id),
                Err(error) => tracing::warn!(chunk = %id, %error, "cannot verify a copy that was damaged earlier"),
            }
        }

        // A record that is neither listed nor damaged was freed, unless its disk is out of service.
        if local.disks().iter().all(|disk| disk.is_in_service()) {
            ids.retain(|id| local.has(*id));
        }
        for id in local.damaged(DAMAGE_SAVED_MAX) {
            if ids.len() < DAMAGE_SAVED_MAX {
                ids.insert(id);
            }
        }
        local.set_suspects(&ids);
        if self.saved == ids { Ok(()) } else { self.save(ids, env).await }
    }

    async fn save(&mut self, ids: BTreeSet<ChunkId>, env: &Env) -> io::Result<()> {
        let bytes = serde_json::to_vec(&Vec::from_iter(ids.iter().map(|id| (id.blob, id.index))))?;
        let path = self.path.clone();
        let write = move || durable::replace(&path, durable::ORDINARY, &bytes);
        env.tasks.blocking(write).await.map_err(io::Error::other)??;
        self.saved = ids;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slow_cell::{SlowCell, id};

    #[tokio::test(start_paused = true)]
    async fn saved_damage_applies_from_loading_until_the_chunk_is_verified() {
        let cell = SlowCell::start(2).await;
        let chunks = &cell.stores[0];
        let dir = tempfile::TempDir::new().expect("a temporary directory");
        let path = dir.path().join("damage.json");
        SavedDamage::load(path.clone(), chunks).save([id(0)].into(), &cell.env).await.expect("saved");

        let mut damage = SavedDamage::load(path, chunks);
        assert_eq!([0, 1].map(|number| chunks.local().is_damaged(id(number))), [true, false]);

        damage.update(chunks, &cell.env).await.expect("saved");
        assert!(!chunks.local().is_damaged(id(0)));
    }
}
