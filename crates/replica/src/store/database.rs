//! One RocksDB: its families, its options, and the record of what it has applied.
//!
//! The applied log id and membership are in a family of this crate and change in the same write as the state.

use super::{
    AppliedState, DamageRecord,
    engine::{Make, Stall, StoreMemory},
    files::{self, DeleteOnDrop},
    garbage::Collector,
    options,
};
use crate::{
    machine::{Cursor, Family, Reader, StoreError},
    resources::Resources,
    types::{LogId, StoredMembership},
    version::BASE,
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

/// This crate's own family. No machine may use this name.
pub(super) const OWN: &str = "_replica";
pub(super) const APPLIED: &[u8] = b"applied";
pub(super) const MEMBERSHIP: &[u8] = b"membership";
pub(super) const VERSION: &[u8] = b"version";
/// The format version of this crate's own records: one byte, then postcard.
const OWN_V1: u8 = 1;

/// An open RocksDB and its directory.
pub(crate) struct Rocks {
    // Closed before the directory may be deleted: fields drop in this order.
    db: DB,
    dir: DeleteOnDrop,
    cache: Cache,
    collectors: Vec<Collector>,
    pub damage: DamageRecord,
}

impl Rocks {
    /// Opens the database in `dir`, or makes it if `may` allows that.
    pub fn open(
        dir: PathBuf,
        families: &[Family],
        cache_bytes: usize,
        resources: Resources,
        may: Make,
    ) -> Result<Self, StoreError> {
        let damage = DamageRecord::load(&dir)?;
        // Has few shards, so it also holds the large index and filter blocks of files that older builds wrote.
        let cache = Cache::new_hyper_clock_cache(cache_bytes, 0);
        let mut options = options::of_database(resources);
        options.create_if_missing(may == Make::Absent);
        let mut all = descriptors(families, &cache, resources);
        all.extend(
            unknown(&options, &dir, families)
                .map_err(|error| damage.observe(error))?
                .map(|name| ColumnFamilyDescriptor::new(name, options::of_family(false, &cache, resources))),
        );
        let db = DB::open_cf_descriptors(&options, &dir, all).map_err(|error| damage.observe(error))?;
        Ok(Self { db, dir: DeleteOnDrop::new(dir), cache, collectors: Collector::all(families), damage })
    }

    /// Reads the applied state of a checkpoint. It shares its files with this database, so damage is recorded here.
    pub fn peek_checkpoint(&self, dir: &Path, families: &[Family]) -> Result<AppliedState, StoreError> {
        let failed = |error| self.damage.observe(error);
        let cache = Cache::new_lru_cache(0);
        let resources = Resources::default();
        let mut options = options::of_database(resources);
        options.create_missing_column_families(false);
        let db = DB::open_cf_descriptors_read_only(&options, dir, descriptors(families, &cache, resources), false)
            .map_err(failed)?;
        applied(&db, &failed)
    }

    pub fn db(&self) -> &DB {
        &self.db
    }

    /// Deletes the files once the last reader is gone.
    pub fn doom(&self) {
        self.dir.doom();
    }

    /// What this database has applied.
    pub fn applied(&self) -> Result<AppliedState, StoreError> {
        applied(&self.db, &|error| self.damage.observe(error))
    }

    /// Puts everything written so far on stable storage.
    pub fn sync(&self) -> Result<(), StoreError> {
        self.db.flush_wal(true).map_err(failed)
    }

    /// Writes a consistent copy of this database to `dir`, which must not exist. Mostly hard links.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        // Often enough: the bytes written between two checkpoints are bounded.
        self.collectors.iter().try_for_each(|collector| collector.look(&self.db))?;
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(dir))
            .map_err(|error| self.damage.observe(error))
    }

    /// Writes the memtables to sorted files, and waits until no compaction is due.
    pub fn settle(&self) -> Result<(), StoreError> {
        let mut wait = WaitForCompactOptions::default();
        wait.set_flush(true);
        self.db.wait_for_compact(&wait).map_err(failed)
    }

    /// The size of the write-ahead log. A file that RocksDB deletes meanwhile does not count.
    pub fn wal_bytes(&self) -> io::Result<u64> {
        let paths = files::children(&self.dir.dir)?;
        let logs = paths.iter().filter(|path| path.extension().is_some_and(|extension| extension == "log"));
        Ok(logs.filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum())
    }

    pub fn memory(&self) -> Result<StoreMemory, StoreError> {
        let used = get_memory_usage_stats(Some(&[&self.db]), Some(&[&self.cache])).map_err(failed)?;
        Ok(StoreMemory {
            cache: used.cache_total,
            memtables: used.mem_table_total,
            files: used.mem_table_readers_total,
        })
    }

    /// Adds a change to a batch.
    pub fn put(&self, batch: &mut WriteBatch, family: Family, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        batch.put_cf(handle(&self.db, family.name)?, key, value);
        Ok(())
    }

    /// Adds a deletion to a batch.
    pub fn delete(&self, batch: &mut WriteBatch, family: Family, key: &[u8]) -> Result<(), StoreError> {
        batch.delete_cf(handle(&self.db, family.name)?, key);
        Ok(())
    }

    pub fn delete_range(
        &self,
        batch: &mut WriteBatch,
        family: Family,
        keys: &Range<Vec<u8>>,
    ) -> Result<(), StoreError> {
        batch.delete_range_cf(handle(&self.db, family.name)?, &keys.start, &keys.end);
        Ok(())
    }

    /// Adds the applied log id to a batch, and the membership and version if they changed,
    /// and writes it. Returns false if nothing was written because of [`Stall::Refuse`].
    pub fn commit(
        &self,
        mut batch: WriteBatch,
        last: &LogId,
        membership: Option<&StoredMembership>,
        version: Option<u8>,
        stall: Stall,
    ) -> Result<bool, StoreError> {
        let own = handle(&self.db, OWN)?;
        batch.put_cf(own, APPLIED, encode(last)?);
        if let Some(membership) = membership {
            batch.put_cf(own, MEMBERSHIP, encode(membership)?);
        }
        if let Some(version) = version {
            batch.put_cf(own, VERSION, encode(&version)?);
        }
        let mut options = WriteOptions::default();
        options.set_no_slowdown(stall == Stall::Refuse);
        match self.db.write_opt(batch, &options) {
            Ok(()) => Ok(true),
            Err(error) if stall == Stall::Refuse && error.kind() == ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(self.damage.observe(error)),
        }
    }
}

impl Reader for Rocks {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.db.get_cf(handle(&self.db, family.name)?, key).map_err(|error| self.damage.observe(error))?;
        Ok(value.map(Bytes::from))
    }

    fn cursor(&self, family: Family) -> Box<dyn Cursor + '_> {
        let steps =
            handle(&self.db, family.name).map(|handle| self.db.raw_iterator_cf_opt(handle, ReadOptions::default()));
        Box::new(RocksCursor { steps, family, damage: &self.damage })
    }

    fn cursor_before(&self, family: Family, end: &[u8]) -> Box<dyn Cursor + '_> {
        let steps = handle(&self.db, family.name).map(|handle| self.db.raw_iterator_cf_opt(handle, before(end)));
        Box::new(RocksCursor { steps, family, damage: &self.damage })
    }
}

pub(super) fn before(end: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(end);
    options
}

/// Steps through one family of a database or a snapshot of it.
pub(super) struct RocksCursor<'a> {
    /// An error if the family does not exist. The first seek returns it.
    pub steps: Result<DBRawIterator<'a>, StoreError>,
    pub family: Family,
    pub damage: &'a DamageRecord,
}

impl RocksCursor<'_> {
    fn step(&mut self, step: impl FnOnce(&mut DBRawIterator<'_>)) -> Result<(), StoreError> {
        let steps = self.steps.as_mut().map_err(|error| StoreError::Store(format!("{}: {error}", self.family.name)))?;
        step(steps);
        steps.status().map_err(|error| self.damage.observe(error))
    }
}

impl Cursor for RocksCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.step(|steps| steps.seek(key))
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.steps.as_ref().ok()?.item()
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        self.step(|steps| {
            if steps.valid() {
                steps.next();
            }
        })
    }
}

/// The handle of a family.
pub(super) fn handle<'a>(db: &'a DB, name: &str) -> Result<&'a ColumnFamily, StoreError> {
    db.cf_handle(name).ok_or_else(|| StoreError::Store(format!("there is no column family {name}")))
}

pub(super) fn failed(error: rocksdb::Error) -> StoreError {
    StoreError::Store(error.into_string())
}

fn applied(db: &DB, failed: &dyn Fn(rocksdb::Error) -> StoreError) -> Result<AppliedState, StoreError> {
    let own = handle(db, OWN)?;
    let last = db.get_cf(own, APPLIED).map_err(failed)?;
    let membership = db.get_cf(own, MEMBERSHIP).map_err(failed)?;
    let version = db.get_cf(own, VERSION).map_err(failed)?;
    Ok(AppliedState {
        last: last.map(|bytes| decode("the applied log id", &bytes)).transpose()?,
        membership: membership.map(|bytes| decode("the membership", &bytes)).transpose()?.unwrap_or_default(),
        version: version.map(|bytes| decode("the group's version", &bytes)).transpose()?.unwrap_or(BASE),
    })
}

pub(super) fn encode(value: &impl serde::Serialize) -> Result<Vec<u8>, StoreError> {
    postcard::to_extend(value, vec![OWN_V1]).map_err(|error| StoreError::Store(error.to_string()))
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, StoreError> {
    let corrupt = |why: String| StoreError::Corrupt { what, why };
    match bytes.split_first() {
        Some((&OWN_V1, rest)) => postcard::from_bytes(rest).map_err(|error| corrupt(error.to_string())),
        Some((version, _)) => Err(corrupt(format!("version {version} is not supported"))),
        None => Err(corrupt("it is empty".into())),
    }
}

fn descriptors(families: &[Family], cache: &Cache, resources: Resources) -> Vec<ColumnFamilyDescriptor> {
    let own = ColumnFamilyDescriptor::new(OWN, options::of_family(false, cache, resources));
    let machine = families.iter().map(|family| {
        ColumnFamilyDescriptor::new(family.name, options::of_family(family.large_values, cache, resources))
    });
    machine.chain([own]).collect()
}

/// Families in `dir` that only a newer build knows. They are empty while this build can read the group's version, but RocksDB opens all families or none.
fn unknown(options: &Options, dir: &Path, families: &[Family]) -> Result<impl Iterator<Item = String>, rocksdb::Error> {
    let is_there = dir.join("CURRENT").exists();
    let there = if is_there { DB::list_cf(options, dir)? } else { Vec::new() };
    let known: Vec<&str> = families.iter().map(|family| family.name).chain([OWN, "default"]).collect();
    Ok(there.into_iter().filter(move |name| !known.contains(&name.as_str())))
}
