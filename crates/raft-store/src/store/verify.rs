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

/// The rows that a verification has yet to read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UnreadRows {
    /// The families that have not been read completely. The last one is read first.
    families: Vec<String>,
    next_key: Vec<u8>,
}

/// Verifies the database in `dir` without changing it.
pub(crate) async fn verify(dir: PathBuf, purpose: VerifyPurpose, env: &Env) -> Result<(), VerifyError> {
    verify_part(dir, purpose, None, || false, env).await.map(drop)
}

/// Verifies the `unread` rows, or else all rows, and asks `should_stop` after each batch. Returns the rows that are
/// left, which can be verified in a later checkpoint of the same database.
pub(crate) async fn verify_part(
    dir: PathBuf,
    purpose: VerifyPurpose,
    unread: Option<UnreadRows>,
    should_stop: impl Fn() -> bool,
    env: &Env,
) -> Result<Option<UnreadRows>, VerifyError> {
    if MemoryDatabase::has_checkpoint(&dir) {
        return MemoryDatabase::verify(&dir).map(|()| None).map_err(|error| VerifyError::Damaged(error.to_string()));
    }
    let open = move || match purpose {
        VerifyPurpose::Installation => CheckpointScan::open(&dir, false),
        VerifyPurpose::Scrub => CheckpointScan::open(&dir, true).or_else(|_| CheckpointScan::open(&dir, false)),
    };
    let mut scan = env.tasks.run_blocking_work(open).await??;
    scan.unread = unread.unwrap_or(scan.unread);

    loop {
        let started_at = env.clock.now();
        scan = env.tasks.run_blocking_work(move || scan.read_next_batch().map(|()| scan)).await??;
        if scan.unread.families.is_empty() {
            return Ok(None);
        }

        if purpose == VerifyPurpose::Scrub {
            tokio::time::sleep((env.clock.now() - started_at) * SCRUB_PAUSE_FACTOR).await;
        }
        if should_stop() {
            return Ok(Some(scan.unread));
        }
    }
}

struct CheckpointScan {
    db: DB,
    unread: UnreadRows,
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
        Ok(Self { db, unread: UnreadRows { families, next_key: Vec::new() } })
    }

    fn read_next_batch(&mut self) -> Result<(), rocksdb::Error> {
        let Some(name) = self.unread.families.last() else { return Ok(()) };
        let family = self.db.cf_handle(name).expect("all families were opened");
        let mut rows = self.db.raw_iterator_cf_opt(family, ReadOptions::default());
        rows.seek(std::mem::take(&mut self.unread.next_key));

        let mut bytes = 0;
        while let Some((key, value)) = rows.item() {
            if bytes >= CHECKPOINT_VERIFY_STEP_BYTES {
                self.unread.next_key = key.to_vec();
                return Ok(());
            }
            bytes += key.len() + value.len();
            rows.next();
        }

        self.unread.families.pop();
        rows.status()
    }
}
