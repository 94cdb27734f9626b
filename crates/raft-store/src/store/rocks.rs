//! One RocksDB instance: its column families, its options, and the record of the last applied entry.
//!
//! The applied log id and the membership are in an internal family of this crate, and change in the same write as the
//! state.

use super::{
    AppliedState, DamageMarker,
    blob_gc::BlobGcSwitch,
    deleted_runs::DeletionSamples,
    engine::{OpenMode, StoreMemoryUsage, WriteStallPolicy},
    files::{self, DeletableDir},
    options,
    row_cache::{ChangedSlots, RowCache},
};
use crate::{
    format_version::BASE_FORMAT_VERSION,
    machine::{Cursor, StateColumnFamily, StateReader, StoreError},
    resources::ResourceLimits,
    types::{LogId, StoredMembership},
};
use bytes::Bytes;
use rocksdb::{
    Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBRawIterator, ErrorKind, Options, ReadOptions,
    WaitForCompactOptions, WriteBatch, WriteOptions, checkpoint::Checkpoint, perf::get_memory_usage_stats,
};
use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

/// This crate's internal column family. No state machine may use this name.
pub(super) const INTERNAL_FAMILY_NAME: &str = "_replica";
/// Its index is above those of all families of a state machine.
pub(super) const INTERNAL_FAMILY: StateColumnFamily =
    StateColumnFamily { index: u8::MAX, name: INTERNAL_FAMILY_NAME, has_large_values: false, is_listed: false };
pub(super) const APPLIED_LOG_ID_KEY: &[u8] = b"applied";
pub(super) const MEMBERSHIP_KEY: &[u8] = b"membership";
pub(super) const FORMAT_VERSION_KEY: &[u8] = b"version";
/// The format version of this crate's internal records. Each record is this byte, followed by the postcard encoding.
const INTERNAL_FORMAT_V1: u8 = 1;

/// An open RocksDB and its directory.
pub(crate) struct RocksDatabase {
    // Keep this field before `dir`. Fields drop in declaration order, and the database must be closed before its
    // directory is deleted.
    db: DB,
    dir: DeletableDir,
    cache: Cache,
    pub(super) row_cache: RowCache,
    blob_gc_switches: Vec<BlobGcSwitch>,
    pub(super) deletion_samples: DeletionSamples,
    pub damage_marker: DamageMarker,
}

/// Changes that are written atomically.
#[derive(Default)]
pub(crate) struct RocksBatch {
    writes: WriteBatch,
    changed_slots: ChangedSlots,
}

impl RocksDatabase {
    /// Opens the database in `dir`, or creates it if `open_mode` allows that.
    pub fn open(
        dir: PathBuf,
        families: &[StateColumnFamily],
        cache_bytes: usize,
        resources: ResourceLimits,
        open_mode: OpenMode,
    ) -> Result<Self, StoreError> {
        let damage_marker = DamageMarker::load(&dir)?;
        // Use a HyperClockCache because it has few cache shards. Each is then large enough for the unpartitioned index
        // and filter blocks of SST files that older builds wrote.
        let cache = Cache::new_hyper_clock_cache(cache_bytes, 0);
        let mut options = options::for_database(resources);
        options.create_if_missing(open_mode == OpenMode::CreateIfMissing);

        let mut all_descriptors = family_descriptors(families, &cache, resources, damage_marker.reason().is_some());
        all_descriptors.extend(
            unknown_families(&options, &dir, families)
                .map_err(|error| damage_marker.record_if_damage(error))?
                .map(|name| ColumnFamilyDescriptor::new(name, options::for_family(false, &cache, resources))),
        );

        let db = DB::open_cf_descriptors(&options, &dir, all_descriptors)
            .map_err(|error| damage_marker.record_if_damage(error))?;
        Ok(Self {
            row_cache: RowCache::new(db.latest_sequence_number()),
            db,
            dir: DeletableDir::new(dir),
            cache,
            blob_gc_switches: BlobGcSwitch::for_families(families),
            deletion_samples: DeletionSamples::default(),
            damage_marker,
        })
    }

    /// Reads the applied state of a checkpoint. The checkpoint shares its files with this database, so any damage found
    /// in it is recorded as damage of this database.
    pub fn checkpoint_applied_state(
        &self,
        dir: &Path,
        families: &[StateColumnFamily],
    ) -> Result<AppliedState, StoreError> {
        let map_error = |error| self.damage_marker.record_if_damage(error);
        let cache = Cache::new_lru_cache(0);
        let resources = ResourceLimits::default();
        let mut options = options::for_database(resources);
        options.create_missing_column_families(false);
        let descriptors = family_descriptors(families, &cache, resources, false);
        let db = DB::open_cf_descriptors_read_only(&options, dir, descriptors, false).map_err(map_error)?;
        read_applied_state(&db, &map_error)
    }

    pub fn db(&self) -> &DB {
        &self.db
    }

    /// Arranges for the files to be deleted when the last reference is dropped.
    pub fn mark_for_deletion(&self) {
        self.dir.mark_for_deletion();
    }

    /// Returns the last log id, the membership and the format version that this database has applied.
    pub fn applied_state(&self) -> Result<AppliedState, StoreError> {
        read_applied_state(&self.db, &|error| self.damage_marker.record_if_damage(error))
    }

    /// Puts everything written so far on stable storage.
    pub fn sync(&self) -> Result<(), StoreError> {
        self.db.flush_wal(true).map_err(store_error)
    }

    /// Writes a consistent copy of this database to `dir`, which must not exist. Most files of the copy are hard links.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        // Also turn the garbage collection of RocksDB's blob files on or off as needed. Once per checkpoint is often
        // enough, because only a bounded amount is written between two checkpoints.
        self.blob_gc_switches.iter().try_for_each(|blob_gc_switch| blob_gc_switch.update(&self.db))?;
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(dir))
            .map_err(|error| self.damage_marker.record_if_damage(error))
    }

    pub fn enable_compactions(&self, families: &[StateColumnFamily]) -> Result<(), StoreError> {
        families.iter().try_for_each(|family| {
            let handle = family_handle(&self.db, family.name)?;
            self.db.set_options_cf(handle, &[("disable_auto_compactions", "false")]).map_err(store_error)
        })
    }

    /// Calls [`BlobGcSwitch::reclaim`] for each family with large values.
    pub fn reclaim_large_values(&self, bytes_min: u64) -> Result<bool, StoreError> {
        self.blob_gc_switches
            .iter()
            .try_fold(false, |has_freed, switch| Ok(switch.reclaim(&self.db, bytes_min)? || has_freed))
    }

    pub fn reclaimable_bytes(&self) -> Result<u64, StoreError> {
        self.blob_gc_switches.iter().map(|switch| switch.reclaimable_bytes(&self.db)).sum()
    }

    /// Writes the memtables to SST files, and waits until no compaction is due.
    pub fn flush_and_compact(&self) -> Result<(), StoreError> {
        let mut wait_options = WaitForCompactOptions::default();
        wait_options.set_flush(true);
        self.db.wait_for_compact(&wait_options).map_err(store_error)
    }

    /// Returns the size of the write-ahead log. Files that RocksDB deletes during the call are skipped.
    pub fn wal_bytes(&self) -> io::Result<u64> {
        let paths = files::list_dir(&self.dir.path)?;
        let logs = paths.iter().filter(|path| path.extension().is_some_and(|extension| extension == "log"));
        Ok(logs.filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum())
    }

    pub fn memory_usage(&self) -> Result<StoreMemoryUsage, StoreError> {
        let usage = get_memory_usage_stats(Some(&[&self.db]), Some(&[&self.cache])).map_err(store_error)?;
        Ok(StoreMemoryUsage {
            cache_bytes: usage.cache_total,
            memtable_bytes: usage.mem_table_total,
            open_file_bytes: usage.mem_table_readers_total,
        })
    }

    /// Adds a write of one key to a batch.
    pub fn put(
        &self,
        batch: &mut RocksBatch,
        family: StateColumnFamily,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), StoreError> {
        batch.writes.put_cf(family_handle(&self.db, family.name)?, key, value);
        self.row_cache.record_change(&mut batch.changed_slots, family, key);
        Ok(())
    }

    /// Adds a deletion to a batch.
    pub fn delete(&self, batch: &mut RocksBatch, family: StateColumnFamily, key: &[u8]) -> Result<(), StoreError> {
        batch.writes.delete_cf(family_handle(&self.db, family.name)?, key);
        self.row_cache.record_change(&mut batch.changed_slots, family, key);
        self.deletion_samples.record(family, key);
        Ok(())
    }

    pub fn delete_range(
        &self,
        batch: &mut RocksBatch,
        family: StateColumnFamily,
        keys: &Range<Vec<u8>>,
    ) -> Result<(), StoreError> {
        batch.writes.delete_range_cf(family_handle(&self.db, family.name)?, &keys.start, &keys.end);
        batch.changed_slots.add_all();
        Ok(())
    }

    /// Adds the applied log id to a batch, and the membership and format version if they changed, and writes the batch.
    /// Returns false if nothing was written because of [`WriteStallPolicy::Reject`].
    pub fn commit(
        &self,
        batch: RocksBatch,
        last_applied: &LogId,
        membership: Option<&StoredMembership>,
        format_version: Option<u8>,
        stall_policy: WriteStallPolicy,
    ) -> Result<bool, StoreError> {
        let RocksBatch { mut writes, changed_slots } = batch;
        let internal_family = family_handle(&self.db, INTERNAL_FAMILY_NAME)?;
        writes.put_cf(internal_family, APPLIED_LOG_ID_KEY, encode(last_applied)?);
        if let Some(membership) = membership {
            writes.put_cf(internal_family, MEMBERSHIP_KEY, encode(membership)?);
        }
        if let Some(version) = format_version {
            writes.put_cf(internal_family, FORMAT_VERSION_KEY, encode(&version)?);
        }

        let mut options = WriteOptions::default();
        options.set_no_slowdown(stall_policy == WriteStallPolicy::Reject);
        match self.db.write_opt(writes, &options) {
            Ok(()) => {
                self.row_cache.advance(self.db.latest_sequence_number(), &changed_slots);
                Ok(true)
            }
            Err(error) if stall_policy == WriteStallPolicy::Reject && error.kind() == ErrorKind::Incomplete => {
                Ok(false)
            }
            Err(error) => Err(self.damage_marker.record_if_damage(error)),
        }
    }
}

impl StateReader for RocksDatabase {
    fn get(&self, family: StateColumnFamily, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.row_cache.get_or_load(self.db.latest_sequence_number(), family, key, || {
            let value = self.db.get_cf(family_handle(&self.db, family.name)?, key);
            Ok(value.map_err(|error| self.damage_marker.record_if_damage(error))?.map(Bytes::from))
        })
    }

    fn cursor(&self, family: StateColumnFamily) -> Box<dyn Cursor + '_> {
        let iterator = family_handle(&self.db, family.name)
            .map(|handle| self.db.raw_iterator_cf_opt(handle, ReadOptions::default()));
        Box::new(RocksCursor { iterator, family, damage_marker: &self.damage_marker })
    }

    fn cursor_with_upper_bound(&self, family: StateColumnFamily, end: &[u8]) -> Box<dyn Cursor + '_> {
        let iterator = family_handle(&self.db, family.name)
            .map(|handle| self.db.raw_iterator_cf_opt(handle, read_options_with_upper_bound(end)));
        Box::new(RocksCursor { iterator, family, damage_marker: &self.damage_marker })
    }
}

pub(super) fn read_options_with_upper_bound(end: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(end);
    options
}

/// A cursor over one column family of a database or of a RocksDB snapshot.
pub(super) struct RocksCursor<'a> {
    /// The iterator, or an error if the family does not exist. That error is returned by the first seek.
    pub iterator: Result<DBRawIterator<'a>, StoreError>,
    pub family: StateColumnFamily,
    pub damage_marker: &'a DamageMarker,
}

impl RocksCursor<'_> {
    fn step(&mut self, step: impl FnOnce(&mut DBRawIterator<'_>)) -> Result<(), StoreError> {
        let iterator =
            self.iterator.as_mut().map_err(|error| StoreError::Store(format!("{}: {error}", self.family.name)))?;
        step(iterator);
        iterator.status().map_err(|error| self.damage_marker.record_if_damage(error))
    }
}

impl Cursor for RocksCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.step(|iterator| iterator.seek(key))
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.iterator.as_ref().ok()?.item()
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        self.step(|iterator| {
            if iterator.valid() {
                iterator.next();
            }
        })
    }
}

/// The handle of a family.
pub(super) fn family_handle<'a>(db: &'a DB, name: &str) -> Result<&'a ColumnFamily, StoreError> {
    db.cf_handle(name).ok_or_else(|| StoreError::Store(format!("there is no column family {name}")))
}

pub(super) fn store_error(error: rocksdb::Error) -> StoreError {
    StoreError::Store(error.into_string())
}

fn read_applied_state(db: &DB, map_error: &dyn Fn(rocksdb::Error) -> StoreError) -> Result<AppliedState, StoreError> {
    let internal_family = family_handle(db, INTERNAL_FAMILY_NAME)?;
    let last_applied = db.get_cf(internal_family, APPLIED_LOG_ID_KEY).map_err(map_error)?;
    let membership = db.get_cf(internal_family, MEMBERSHIP_KEY).map_err(map_error)?;
    let format_version = db.get_cf(internal_family, FORMAT_VERSION_KEY).map_err(map_error)?;
    Ok(AppliedState {
        last_log_id: last_applied.map(|bytes| decode("the applied log id", &bytes)).transpose()?,
        membership: membership.map(|bytes| decode("the membership", &bytes)).transpose()?.unwrap_or_default(),
        format_version: format_version
            .map(|bytes| decode("the group's version", &bytes))
            .transpose()?
            .unwrap_or(BASE_FORMAT_VERSION),
    })
}

pub(super) fn encode(value: &impl serde::Serialize) -> Result<Vec<u8>, StoreError> {
    postcard::serialize_with_flavor(value, vec![INTERNAL_FORMAT_V1])
        .map_err(|error| StoreError::Store(error.to_string()))
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(subject: &'static str, bytes: &[u8]) -> Result<T, StoreError> {
    let corrupt = |reason: String| StoreError::Corrupt { subject, reason };
    match bytes.split_first() {
        Some((&INTERNAL_FORMAT_V1, rest)) => postcard::from_bytes(rest).map_err(|error| corrupt(format!("{error:?}"))),
        Some((version, _)) => Err(corrupt(format!("version {version} is not supported"))),
        None => Err(corrupt("it is empty".into())),
    }
}

fn family_descriptors(
    families: &[StateColumnFamily],
    cache: &Cache,
    resources: ResourceLimits,
    disable_compactions: bool,
) -> Vec<ColumnFamilyDescriptor> {
    let internal_family =
        ColumnFamilyDescriptor::new(INTERNAL_FAMILY_NAME, options::for_family(false, cache, resources));
    let machine_families = families.iter().map(|family| {
        let mut options = options::for_family(family.has_large_values, cache, resources);
        options.set_disable_auto_compactions(disable_compactions);
        ColumnFamilyDescriptor::new(family.name, options)
    });
    machine_families.chain([internal_family]).collect()
}

/// Returns the families in `dir` that were created by a newer build and that this build does not know. RocksDB requires
/// all families to be opened. They hold no data as long as this build can read the group's format version.
fn unknown_families(
    options: &Options,
    dir: &Path,
    families: &[StateColumnFamily],
) -> Result<impl Iterator<Item = String>, rocksdb::Error> {
    let exists = dir.join("CURRENT").exists();
    let existing = if exists { DB::list_cf(options, dir)? } else { Vec::new() };
    let known_names: Vec<&str> =
        families.iter().map(|family| family.name).chain([INTERNAL_FAMILY_NAME, "default"]).collect();
    Ok(existing.into_iter().filter(move |name| !known_names.contains(&name.as_str())))
}
