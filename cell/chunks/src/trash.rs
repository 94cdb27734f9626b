//! The trash: extents emptied by compaction, which are removed once every record in them is proven dead or moved. Their files may then become
//! new extents: see [`super::spares`].
//!
//! ```text
//!  emptied ─ rename, durable ─► trash ─ every record dead or moved ─► removed, or a spare
//!     ▲                           └──── one is needed ──────────────► back in use, and an error is raised
//!     └─ a restart ───────────────┘
//! ```
//! - The proof does not depend on compaction: the records are read from the file, and [`Inspect`] is asked about each chunk that is not
//!   elsewhere on this node.
//! - A crash at any step leaves the extent in use, in trash, or gone. A restart puts extents from the trash back in use. Their records then
//!   count as older copies of the chunks that were moved, or as garbage that has to be freed again.

use crate::{
    ChunkId, DiskStore, contents,
    disk::Disk as _,
    disk_store::Parts,
    extent::ExtentId,
    format::{FooterEntry, record_bytes},
    index::{ExtentEntry, ExtentState, Location},
};
use async_trait::async_trait;
use bulkhead_cell_limits::INSPECTED_AT_ONCE_MAX;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashSet},
    io,
    sync::Arc,
};

/// Knows which chunks are needed. Asked before an extent is removed for good.
#[async_trait]
pub trait Inspect: Send + Sync {
    /// Those of `ids` that must not be removed: they are referenced, or still may be.
    ///
    /// # Errors
    /// Why this is not known now. Nothing is removed then.
    async fn needed(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>, String>;
}

/// What [`DiskStore::empty_trash`] did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Emptied {
    /// Extents removed, and the bytes that this gave back.
    pub extents: usize,
    pub bytes: u64,
    /// Records of the removed extents that nobody needs, and their bytes.
    pub dead: usize,
    pub dead_bytes: u64,
    /// Records of the removed extents that lie elsewhere on this node.
    pub moved: usize,
    /// Records that were needed after all. Their extents are in use again. Always 0, unless something is wrong.
    pub rescued: usize,
    /// Why an extent stays in trash.
    pub left: Option<String>,
}

/// The trash of one disk.
#[derive(Default)]
pub(super) struct Trash {
    held: Mutex<BTreeMap<ExtentId, Trashed>>,
}

#[derive(Clone)]
struct Trashed {
    held: ExtentEntry,
    bytes: u64,
}

impl Trash {
    /// Number of extents.
    pub(super) fn len(&self) -> usize {
        self.held.lock().len()
    }

    /// Bytes that the extents take on the disk.
    pub(super) fn bytes(&self) -> u64 {
        self.held.lock().values().map(|trashed| trashed.bytes).sum()
    }

    /// Closes the extents and leaves their files alone.
    pub(super) fn forget(&self) {
        let held = std::mem::take(&mut *self.held.lock());
        drop(held);
    }

    /// Moves an extent to trash if nothing in it is needed. Returns false when it is needed again since it was chosen.
    ///
    /// # Errors
    /// When it cannot be renamed. The extent is then kept, since its name on the disk is unknown.
    pub(super) fn take(&self, id: ExtentId, parts: &Parts) -> io::Result<bool> {
        let Some(held) = parts.index.emptied(id) else { return Ok(false) };
        let bytes = held.extent.file.len()?;
        if let Err(error) = parts.disk.rename(&id.to_string(), &id.in_trash()) {
            parts.health.failed("moving an extent to trash", &error);
            parts.index.set_extent(id, ExtentState::Kept, held.usage.used);
            return Err(error);
        }
        parts.index.remove_extent(id);
        self.held.lock().insert(id, Trashed { held, bytes });
        Ok(true)
    }

    fn oldest_after(&self, after: Option<ExtentId>) -> Option<(ExtentId, Trashed)> {
        let trash = self.held.lock();
        let next = trash.iter().find(|(id, _)| after.is_none_or(|after| **id > after));
        next.map(|(id, trashed)| (*id, trashed.clone()))
    }

    fn remove(&self, id: ExtentId, parts: &Parts) -> io::Result<()> {
        let failed = |error: &io::Error| parts.health.failed("removing an extent in trash", error);
        let name = id.unfinished();
        parts.disk.rename(&id.in_trash(), &name).inspect_err(failed)?;
        let removed = self.held.lock().remove(&id);
        // A read of a moved chunk's old record may still run. The file is then left to it, and its space is free when the read ends.
        let is_unread = removed.is_some_and(|trashed| Arc::into_inner(trashed.held.extent).is_some());
        let done = if is_unread { parts.spares.keep(name, &*parts.disk) } else { parts.disk.remove(&name) };
        done.inspect_err(failed)?;
        // The next write finds out whether the space suffices.
        parts.health.set_full(false);
        Ok(())
    }

    /// Puts an extent back in use, because the chunks `needed` are in it.
    fn give_back(&self, id: ExtentId, needed: &[FooterEntry], parts: &Parts) -> io::Result<()> {
        let renamed = parts.disk.rename(&id.in_trash(), &id.to_string());
        renamed.inspect_err(|error| parts.health.failed("taking an extent out of trash", error))?;
        if let Some(Trashed { held, .. }) = self.held.lock().remove(&id) {
            parts.index.put_back(held);
            for entry in needed {
                parts.index.insert_absent(entry.head.id, Location::new(id, entry));
            }
        }
        Ok(())
    }
}

impl DiskStore {
    /// Removes the extents in trash whose records are all proven dead or moved.
    pub async fn empty_trash(&self, inspect: &dyn Inspect) -> Emptied {
        let mut emptied = Emptied::default();
        self.empty_trash_into(inspect, &mut emptied).await;
        emptied
    }

    pub(super) async fn empty_trash_into(&self, inspect: &dyn Inspect, emptied: &mut Emptied) {
        let _one_at_a_time = self.compacting.lock().await;
        let mut last = None;
        while let Some((id, trashed)) = self.parts.trash.oldest_after(last) {
            last = Some(id);
            if let Err(why) = self.settle(id, trashed, inspect, emptied).await {
                tracing::warn!(extent = %id, why, "an extent stays in trash");
                emptied.left = Some(why);
            }
        }
        let trimmed = self.blocking(|parts| Ok(parts.spares.trim(&*parts.disk))).await;
        if let Err(error) = trimmed.map_err(io::Error::other).flatten()
            && self.is_in_service()
        {
            self.parts.health.failed("removing a spare extent", &error);
        }
    }

    async fn settle(
        &self,
        id: ExtentId,
        trashed: Trashed,
        inspect: &dyn Inspect,
        emptied: &mut Emptied,
    ) -> Result<(), String> {
        let Trashed { held, bytes } = trashed;
        let entries = self.blocking(move |_| records_of(&held)).await?;
        let elsewhere = |entry: &FooterEntry| self.has(entry.head.id) || self.is_held_by_node(entry.head.id);
        let (moved, unknown): (Vec<_>, Vec<_>) = entries.into_iter().partition(elsewhere);
        let mut needed = Vec::new();
        for batch in unknown.chunks(INSPECTED_AT_ONCE_MAX) {
            let ids: Vec<_> = batch.iter().map(|entry| entry.head.id).collect();
            let wanted: HashSet<_> = inspect.needed(&ids).await?.into_iter().collect();
            needed.extend(batch.iter().filter(|entry| wanted.contains(&entry.head.id)).copied());
        }
        if needed.is_empty() {
            self.blocking(move |parts| parts.trash.remove(id, parts)).await?;
            metrics::counter!("bulkhead_chunk_trash_removed_bytes_total").increment(bytes);
            tracing::info!(extent = %id, bytes, dead = unknown.len(), moved = moved.len(), "an extent was removed");
            emptied.extents += 1;
            emptied.bytes += bytes;
            emptied.dead += unknown.len();
            emptied.dead_bytes += unknown.iter().map(|entry| record_bytes(entry.head.len)).sum::<u64>();
            emptied.moved += moved.len();
            return Ok(());
        }
        let first = needed[0].head.id;
        tracing::error!(extent = %id, records = needed.len(), first = %first, "an extent in trash holds chunks that are needed: it is put back in use");
        metrics::counter!("bulkhead_chunk_trash_rescued_total").increment(needed.len() as u64);
        emptied.rescued += needed.len();
        self.blocking(move |parts| parts.trash.give_back(id, &needed, parts)).await
    }

    /// Runs blocking work to its end, even if the caller has left. Stops waiting if the disk goes out of service.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Parts) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let parts = self.parts.clone();
        let done = self.parts.health.while_in_service(self.tasks.blocking(move || work(&parts))).await;
        let done = done
            .map_err(|outage| format!("the disk is out of service: {outage}"))?
            .map_err(|error| error.to_string())?;
        done.map_err(|error| error.to_string())
    }
}

/// Every record of an extent that is no longer written to.
pub(super) fn records_of(held: &ExtentEntry) -> io::Result<Vec<FooterEntry>> {
    match &held.entries {
        Some(entries) => Ok(entries.to_vec()),
        None => contents::sealed(&held.extent),
    }
}
