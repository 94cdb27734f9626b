//! Reads every row of a checkpoint, which makes RocksDB verify the checksums in its SST files and blob files.

use super::{damage_marker::is_damage, memory::MemoryDatabase, options};
use crate::{
    limits::{CHECKPOINT_VERIFY_STEP_BYTES, SCRUB_PAUSE_FACTOR},
    resources::ResourceLimits,
};
use bulkhead_service::{Env, env::UnfinishedTaskError};
use rocksdb::{Cache, ColumnFamilyDescriptor, DB, ReadOptions};
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub(crate) enum VerifyError {
    #[error("the checkpoint is damaged: {0}")]
    Damaged(String),
    #[error("cannot read the checkpoint: {0}")]
    Unreadable(rocksdb::Error),
    #[error(transparent)]
    Interrupted(#[from] UnfinishedTaskError),
}

impl From<rocksdb::Error> for VerifyError {
    fn from(error: rocksdb::Error) -> Self {
        if is_damage(&error) { Self::Damaged(error.into_string()) } else { Self::Unreadable(error) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VerifyPurpose {
    /// A received checkpoint is about to be installed. It is read at full speed.
    Installation,
    /// A background scrub. It pauses between reads, and bypasses the page cache if the file system allows it.
    Scrub,
}

/// Verifies the database in `dir` without changing it.
pub(crate) async fn verify(dir: PathBuf, purpose: VerifyPurpose, env: &Env) -> Result<(), VerifyError> {
    if MemoryDatabase::has_checkpoint(&dir) {
        return MemoryDatabase::verify(&dir).map_err(|error| VerifyError::Damaged(error.to_string()));
    }
    let open = move || match purpose {
        VerifyPurpose::Installation => CheckpointScan::open(&dir, false),
        VerifyPurpose::Scrub => CheckpointScan::open(&dir, true).or_else(|_| CheckpointScan::open(&dir, false)),
    };
    let mut scan = env.tasks.run_blocking_work(open).await??;

    while !scan.remaining_families.is_empty() {
        let started_at = env.clock.now();
        scan = env.tasks.run_blocking_work(move || scan.read_next_batch().map(|()| scan)).await??;
        if purpose == VerifyPurpose::Scrub {
            tokio::time::sleep((env.clock.now() - started_at) * SCRUB_PAUSE_FACTOR).await;
        }
    }
    Ok(())
}

struct CheckpointScan {
    db: DB,
    /// The families that have not been read completely. The last one is read first.
    remaining_families: Vec<String>,
    next_key: Vec<u8>,
}

impl CheckpointScan {
    fn open(dir: &Path, use_direct_reads: bool) -> Result<Self, rocksdb::Error> {
        let resources = ResourceLimits::default();
        let mut options = options::for_database(resources);
        options.set_use_direct_reads(use_direct_reads);

        let cache = Cache::new_lru_cache(CHECKPOINT_VERIFY_STEP_BYTES);
        let families = DB::list_cf(&options, dir)?;
        let descriptors = families
            .iter()
            .map(|name| ColumnFamilyDescriptor::new(name, options::for_family(false, &cache, resources)));
        let db = DB::open_cf_descriptors_read_only(&options, dir, descriptors, false)?;
        Ok(Self { db, remaining_families: families, next_key: Vec::new() })
    }

    fn read_next_batch(&mut self) -> Result<(), rocksdb::Error> {
        let Some(name) = self.remaining_families.last() else { return Ok(()) };
        let family = self.db.cf_handle(name).expect("all families were opened");
        let mut rows = self.db.raw_iterator_cf_opt(family, ReadOptions::default());
        rows.seek(std::mem::take(&mut self.next_key));

        let mut bytes = 0;
        while let Some((key, value)) = rows.item() {
            if bytes >= CHECKPOINT_VERIFY_STEP_BYTES {
                self.next_key = key.to_vec();
                return Ok(());
            }
            bytes += key.len() + value.len();
            rows.next();
        }

        self.remaining_families.pop();
        rows.status()
    }
}
