//! The trash holds extents that compaction has emptied. An extent is removed once every record in it is confirmed to be
//! unreferenced (dead) or moved. Its file may then be kept as a spare, for reuse as a new extent; see
//! [`super::spares`].
//!
//! ```text
//!  emptied ─ rename, durable ─► trash ─ every record dead or moved ─► removed, or a spare
//!     ▲                           └──── a record is needed ─────────► back in use, and an error is logged
//!     └─ a restart ───────────────┘
//! ```
//! - The check does not trust compaction's bookkeeping. The records are read from the file, and each chunk that is not
//!   stored elsewhere on this node is checked with the [`ReferenceChecker`].
//! - A crash at any step leaves the extent in use, in the trash, or deleted. A restart puts extents from the trash back
//!   in use. Their records then count as older copies of the chunks that were moved, or as garbage that has to be freed
//!   again.

use crate::{
    ChunkId, DiskStore,
    disk::Disk as _,
    disk_store::DiskComponents,
    extent::ExtentId,
    extent_contents,
    format::{FooterEntry, record_bytes},
    index::{ExtentEntry, ExtentState, RecordLocation},
};
use async_trait::async_trait;
use bulkhead_cell_limits::TRASH_CHECK_BATCH_MAX;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashSet},
    io,
    sync::Arc,
};

/// Determines which chunks are needed. It is consulted before an extent is removed permanently.
#[async_trait]
pub trait ReferenceChecker: Send + Sync {
    /// Returns the chunks among `ids` that must not be removed, because they are or may still be referenced.
    ///
    /// # Errors
    /// Fails with the reason if this cannot be determined now. Nothing is removed in that case.
    async fn needed_chunks(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>, String>;
}

/// The result of [`DiskStore::empty_trash`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrashReport {
    /// The number of extents removed. `reclaimed_bytes` is the space that this reclaimed.
    pub removed_extents: usize,
    pub reclaimed_bytes: u64,
    /// The number of unneeded records in the removed extents. `dead_bytes` is their size.
    pub dead_records: usize,
    pub dead_bytes: u64,
    /// The number of records in the removed extents whose chunks are stored elsewhere on this node.
    pub moved_records: usize,
    /// The number of records that turned out to be still referenced, so that their extents were put back in use. A
    /// value other than 0 means that a needed chunk had been dropped from the chunk index.
    pub restored_records: usize,
    /// The reason why an extent stays in the trash, if one does.
    pub blocked_reason: Option<String>,
}

/// The trash of one disk.
#[derive(Default)]
pub(super) struct Trash {
    extents: Mutex<BTreeMap<ExtentId, TrashedExtent>>,
}

#[derive(Clone)]
struct TrashedExtent {
    extent_entry: ExtentEntry,
    bytes: u64,
}

impl Trash {
    /// Number of extents.
    pub(super) fn len(&self) -> usize {
        self.extents.lock().len()
    }

    /// Bytes that the extents take on the disk.
    pub(super) fn bytes(&self) -> u64 {
        self.extents.lock().values().map(|trashed_extent| trashed_extent.bytes).sum()
    }

    /// Closes the extents without removing their files.
    pub(super) fn close_all(&self) {
        let extents = std::mem::take(&mut *self.extents.lock());
        drop(extents);
    }

    /// Moves an extent to the trash if nothing in it is needed. Returns false if it has become needed again since
    /// compaction chose it.
    ///
    /// # Errors
    /// Fails if the extent's file cannot be renamed. It is then unknown which name the file has, so the extent is
    /// marked as [`ExtentState::Frozen`] and stays unchanged until the disk is next opened.
    pub(super) fn add(&self, id: ExtentId, disk_components: &DiskComponents) -> io::Result<bool> {
        let Some(extent_entry) = disk_components.chunk_index.extent_if_trashable(id) else { return Ok(false) };
        let bytes = extent_entry.extent.file.len()?;
        if let Err(error) = disk_components.disk.rename(&id.to_string(), &id.trash_file_name()) {
            disk_components.health.record_error("moving an extent to trash", &error);
            disk_components.chunk_index.update_extent(id, ExtentState::Frozen, extent_entry.usage.used_bytes);
            return Err(error);
        }

        disk_components.chunk_index.remove_extent(id);
        self.extents.lock().insert(id, TrashedExtent { extent_entry, bytes });
        Ok(true)
    }

    fn oldest_after(&self, after: Option<ExtentId>) -> Option<(ExtentId, TrashedExtent)> {
        let trash = self.extents.lock();
        let next = trash.iter().find(|(id, _)| after.is_none_or(|after| **id > after));
        next.map(|(id, trashed_extent)| (*id, trashed_extent.clone()))
    }

    fn remove(&self, id: ExtentId, disk_components: &DiskComponents) -> io::Result<()> {
        let record_error =
            |error: &io::Error| disk_components.health.record_error("removing an extent in trash", error);
        let name = id.temporary_file_name();
        disk_components.disk.rename(&id.trash_file_name(), &name).inspect_err(record_error)?;

        let removed_extent = self.extents.lock().remove(&id);
        // A read of a moved chunk's old record may still be running. In that case the file is removed instead of
        // reused, and its space is freed when the read finishes.
        let has_no_readers =
            removed_extent.is_some_and(|trashed_extent| Arc::into_inner(trashed_extent.extent_entry.extent).is_some());

        let result = if has_no_readers {
            disk_components.spare_extents.keep_for_reuse(name, &*disk_components.disk)
        } else {
            disk_components.disk.remove(&name)
        };

        result.inspect_err(record_error)?;
        // Clear the full flag, because space was just freed. The next write sets it again if there is still too little.
        disk_components.health.set_full(false);
        Ok(())
    }

    /// Puts an extent back in use, because it contains `needed_records`.
    fn restore(
        &self,
        id: ExtentId,
        needed_records: &[FooterEntry],
        disk_components: &DiskComponents,
    ) -> io::Result<()> {
        let rename_result = disk_components.disk.rename(&id.trash_file_name(), &id.to_string());
        rename_result
            .inspect_err(|error| disk_components.health.record_error("taking an extent out of trash", error))?;
        if let Some(TrashedExtent { extent_entry, .. }) = self.extents.lock().remove(&id) {
            disk_components.chunk_index.restore_extent(extent_entry);
            for entry in needed_records {
                disk_components.chunk_index.insert_if_absent(entry.header.id, RecordLocation::new(id, entry));
            }
        }

        Ok(())
    }
}

impl DiskStore {
    /// Removes the trashed extents whose records are all confirmed to be unreferenced or stored elsewhere. Restores any
    /// extent that holds a needed chunk.
    pub async fn empty_trash(&self, reference_checker: &dyn ReferenceChecker) -> TrashReport {
        let mut report = TrashReport::default();
        self.empty_trash_into(reference_checker, &mut report).await;
        report
    }

    pub(super) async fn empty_trash_into(&self, reference_checker: &dyn ReferenceChecker, report: &mut TrashReport) {
        let _guard = self.compaction_lock.lock().await;
        let mut cursor = None;
        while let Some((id, trashed_extent)) = self.components.trash.oldest_after(cursor) {
            cursor = Some(id);
            if let Err(reason) = self.remove_or_restore(id, trashed_extent, reference_checker, report).await {
                tracing::warn!(extent = %id, why = reason, "an extent stays in trash");
                report.blocked_reason = Some(reason);
            }
        }

        let trim_result = self
            .run_blocking(|disk_components| Ok(disk_components.spare_extents.remove_surplus(&*disk_components.disk)))
            .await;
        if let Err(error) = trim_result.map_err(io::Error::other).flatten()
            && self.is_in_service()
        {
            self.components.health.record_error("removing a spare extent", &error);
        }
    }

    async fn remove_or_restore(
        &self,
        id: ExtentId,
        trashed_extent: TrashedExtent,
        reference_checker: &dyn ReferenceChecker,
        report: &mut TrashReport,
    ) -> Result<(), String> {
        let TrashedExtent { extent_entry, bytes } = trashed_extent;
        let entries = self.run_blocking(move |_| extent_records(&extent_entry)).await?;
        let is_stored_elsewhere =
            |entry: &FooterEntry| self.has_chunk(entry.header.id) || self.is_stored_on_node(entry.header.id);
        let (moved_records, records_without_other_copy): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(is_stored_elsewhere);
        let mut needed_records = Vec::new();

        for batch in records_without_other_copy.chunks(TRASH_CHECK_BATCH_MAX) {
            let ids: Vec<_> = batch.iter().map(|entry| entry.header.id).collect();
            let needed_ids: HashSet<_> = reference_checker.needed_chunks(&ids).await?.into_iter().collect();
            needed_records.extend(batch.iter().filter(|entry| needed_ids.contains(&entry.header.id)).copied());
        }

        if needed_records.is_empty() {
            self.run_blocking(move |disk_components| disk_components.trash.remove(id, disk_components)).await?;
            metrics::counter!("bulkhead_chunk_trash_removed_bytes_total").increment(bytes);
            tracing::info!(extent = %id, bytes, dead = records_without_other_copy.len(), moved = moved_records.len(), "an extent was removed");
            report.removed_extents += 1;
            report.reclaimed_bytes += bytes;
            report.dead_records += records_without_other_copy.len();
            report.dead_bytes +=
                records_without_other_copy.iter().map(|entry| record_bytes(entry.header.len)).sum::<u64>();
            report.moved_records += moved_records.len();
            return Ok(());
        }

        let first_chunk = needed_records[0].header.id;
        tracing::error!(extent = %id, records = needed_records.len(), first = %first_chunk, "an extent in trash holds \
            chunks that are needed: it is put back in use");
        metrics::counter!("bulkhead_chunk_trash_rescued_total").increment(needed_records.len() as u64);
        report.restored_records += needed_records.len();
        self.run_blocking(move |disk_components| disk_components.trash.restore(id, &needed_records, disk_components))
            .await
    }

    /// Runs blocking work to completion, even if the caller has stopped waiting. Stops waiting if the disk goes out of
    /// service.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DiskComponents) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let disk_components = self.components.clone();
        let result =
            self.components.health.while_in_service(self.tasks.run_blocking_work(move || work(&disk_components))).await;
        let result = result
            .map_err(|outage| format!("the disk is out of service: {outage}"))?
            .map_err(|error| error.to_string())?;
        result.map_err(|error| error.to_string())
    }
}

/// Lists all records of an extent that is no longer written to.
pub(super) fn extent_records(extent_entry: &ExtentEntry) -> io::Result<Vec<FooterEntry>> {
    match &extent_entry.footerless_records {
        Some(entries) => Ok(entries.to_vec()),
        None => extent_contents::sealed_extent_records(&extent_entry.extent),
    }
}
