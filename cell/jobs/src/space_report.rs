//! Measures where this node's disk space is, for `bulkhead usage`, `bulkhead health` and the console. Requests read the
//! last result, so that they never wait for a disk.
//!
//! A chunk does not record whether an object or an undo log refers to it. The node therefore assumes that it stores an
//! even share of the totals in the index, and counts any further chunks as garbage.

use crate::{Job, JobContext, startup_reserve::STARTUP_RESERVE_FILE};
use bulkhead_cell_chunks::DiskOccupancy;
use bulkhead_cell_index::{coding, keys, undo, view::IndexView};
use bulkhead_cell_limits::{SPACE_REPORT_AGE_MAX, SPACE_REPORT_INTERVAL};
use bulkhead_model::{
    api::cell::{ShortenedUndoLogs, SpaceBreakdown},
    blueprint::Blueprint,
    erasure::ErasureScheme,
};
use bulkhead_raft_store::StoreError;
use std::{
    collections::HashSet,
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::Instant;
use walkdir::WalkDir;

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceReport {
    pub breakdown: SpaceBreakdown,
    pub shortened_undo_logs: Option<ShortenedUndoLogs>,
    measured_at: Instant,
}

impl SpaceReport {
    pub fn is_current(&self, now: Instant) -> bool {
        now < self.measured_at + SPACE_REPORT_AGE_MAX
    }
}

#[derive(Debug, thiserror::Error)]
pub enum MeasurementError {
    #[error("cannot measure the disks: {0}")]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Index(#[from] StoreError),
}

pub struct SpaceMeasurement {
    cx: JobContext,
    data_dir: PathBuf,
    layout: CellLayout,
}

/// How a cell spreads its data over its nodes.
#[derive(Clone, Copy)]
struct CellLayout {
    nodes_per_az: u64,
    node_count: u64,
    scheme: Option<ErasureScheme>,
}

impl SpaceMeasurement {
    pub fn new(cx: JobContext, data_dir: PathBuf, blueprint: &Blueprint) -> Self {
        let layout = CellLayout {
            nodes_per_az: blueprint.topology.nodes_per_az.into(),
            node_count: blueprint.node_count().into(),
            scheme: blueprint.erasure_config().map(|erasure| erasure.scheme),
        };
        Self { cx, data_dir, layout }
    }
}

impl Job for SpaceMeasurement {
    const NAME: &'static str = "space report";
    type Error = MeasurementError;

    async fn step(&mut self) -> Result<Duration, MeasurementError> {
        let JobContext { index, chunks, stats, env, .. } = &self.cx;
        let stores = chunks.local_store().disks();
        let mut disks = Vec::new();
        for store in stores.iter().filter(|store| store.is_in_service()) {
            disks.push(store.occupancy().await?);
        }

        // The size of the disk with the index is unknown while it is out of service. `bulkhead health` reports that.
        if stores.first().is_none_or(|store| !store.is_in_service()) {
            return Ok(SPACE_REPORT_INTERVAL);
        }

        let chunk_dirs: Vec<_> = stores.iter().map(|store| store.path().to_owned()).collect();
        let data_dir = self.data_dir.clone();
        let layout = self.layout;
        let view = index.local_view();
        let now = env.clock.wall_time();
        let measured_at = env.clock.now();
        let measure = move || -> Result<_, MeasurementError> {
            let breakdown = divide(&disks, measure_files(&data_dir, &chunk_dirs)?, referenced_data(&view, layout)?);
            let shortened_undo_logs = undo::reach::shortened_logs(view.reader(), now)?;
            Ok(SpaceReport { breakdown, shortened_undo_logs, measured_at })
        };

        let report = env.tasks.run_blocking_work(measure).await.map_err(io::Error::other)??;
        *stats.space_report.lock() = Some(report);
        Ok(SPACE_REPORT_INTERVAL)
    }
}

/// The data that the index refers to.
#[derive(Debug, Clone, Copy, Default)]
struct ReferencedData {
    /// The cell's totals, without redundancy.
    object_bytes: u64,
    undo_log_bytes: u64,
    /// The part of both that is stored in the index, or 0 if the cell does not count it.
    inline_bytes: u64,
    /// This node's share of the copies and shards of the rest.
    chunk_bytes: u64,
}

fn referenced_data(view: &IndexView, layout: CellLayout) -> Result<ReferencedData, StoreError> {
    let cell_state = keys::meta::cell_state().get(view.reader())?.unwrap_or_default();
    let object_bytes = cell_state.stored_bytes();
    let undo_log_bytes = cell_state.undo_logs.size.bytes;
    let inline_bytes = view.inline_bytes()?;
    let chunk_bytes = match layout.scheme {
        Some(scheme) => {
            let usage = coding::usage(view.reader())?;
            (usage.raw_bytes(scheme) - usage.garbage_raw_bytes) / layout.node_count
        }
        None => (object_bytes + undo_log_bytes).saturating_sub(inline_bytes) / layout.nodes_per_az,
    };
    Ok(ReferencedData { object_bytes, undo_log_bytes, inline_bytes, chunk_bytes })
}

/// The space of the node's files outside its chunk store.
#[derive(Debug, Clone, Copy, Default)]
struct NodeFiles {
    index_bytes: u64,
    startup_reserve_bytes: u64,
}

fn measure_files(data_dir: &Path, chunk_dirs: &[PathBuf]) -> io::Result<NodeFiles> {
    let mut files = NodeFiles::default();
    // The index and its checkpoints share files through hard links.
    let mut counted_inodes = HashSet::new();
    let walk = WalkDir::new(data_dir).same_file_system(true).into_iter();
    for entry in walk.filter_entry(|entry| !chunk_dirs.iter().any(|dir| dir == entry.path())) {
        let (metadata, entry) = match entry.and_then(|entry| Ok((entry.metadata()?, entry))) {
            Ok(file) => file,
            Err(error) if error.io_error().is_some_and(is_not_a_file_of_the_node) => continue,
            Err(error) => return Err(error.into()),
        };

        let bytes = if counted_inodes.insert(metadata.ino()) { metadata.blocks() * STAT_BLOCK_BYTES } else { 0 };
        if entry.file_name() == STARTUP_RESERVE_FILE {
            files.startup_reserve_bytes += bytes;
        } else {
            files.index_bytes += bytes;
        }
    }
    Ok(files)
}

/// Files are deleted during the walk, and a mount point has a `lost+found` that only root may read.
fn is_not_a_file_of_the_node(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied)
}

/// Divides the size of the disks into parts that add up to it exactly.
fn divide(disks: &[DiskOccupancy], files: NodeFiles, referenced: ReferencedData) -> SpaceBreakdown {
    let sum = |part: fn(&DiskOccupancy) -> u64| disks.iter().map(part).sum::<u64>();
    let record_bytes = sum(|disk| disk.record_bytes);
    let referenced_record_bytes = share(record_bytes, referenced.chunk_bytes, sum(|disk| disk.payload_bytes));
    let inline_bytes = referenced.inline_bytes.min(files.index_bytes);
    let data_bytes = referenced_record_bytes + inline_bytes;
    let undo_log_bytes =
        share(data_bytes, referenced.undo_log_bytes, referenced.object_bytes + referenced.undo_log_bytes);

    // The parts are not measured at the same instant, and a file system may compress them, so they can exceed its size.
    let mut remaining_bytes = sum(|disk| disk.total_bytes);
    let mut take = |bytes: u64| {
        let taken_bytes = bytes.min(remaining_bytes);
        remaining_bytes -= taken_bytes;
        taken_bytes
    };

    SpaceBreakdown {
        free_bytes: take(sum(|disk| disk.free_bytes)),
        reserve_bytes: take(sum(|disk| disk.reserve_bytes) + files.startup_reserve_bytes),
        object_bytes: take(data_bytes - undo_log_bytes),
        index_bytes: take(files.index_bytes - inline_bytes),
        undo_log_bytes: take(undo_log_bytes),
        garbage_bytes: take(record_bytes - referenced_record_bytes + sum(|disk| disk.dead_bytes)),
        spare_bytes: take(sum(|disk| disk.spare_bytes)),
        other_bytes: take(u64::MAX),
    }
}

/// Returns the share `part / whole` of `bytes`, and at most all of them.
fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = (u128::from(bytes) * u128::from(part.min(whole))).checked_div(whole.into()).unwrap_or(0);
    u64::try_from(share).expect("a share is at most the whole")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::fs;

    #[test]
    fn padding_and_inline_bodies_count_as_the_data_that_they_belong_to() {
        let disk = DiskOccupancy {
            total_bytes: 2_000,
            record_bytes: 800,
            payload_bytes: 400,
            dead_bytes: 50,
            spare_bytes: 30,
            reserve_bytes: 100,
            free_bytes: 500,
        };
        let files = NodeFiles { index_bytes: 140, startup_reserve_bytes: 10 };
        let referenced = ReferencedData { object_bytes: 300, undo_log_bytes: 100, inline_bytes: 100, chunk_bytes: 300 };

        let expected = SpaceBreakdown {
            object_bytes: 525,
            undo_log_bytes: 175,
            garbage_bytes: 250,
            index_bytes: 40,
            spare_bytes: 30,
            reserve_bytes: 110,
            other_bytes: 370,
            free_bytes: 500,
        };
        assert_eq!(divide(&[disk], files, referenced), expected);
    }

    proptest! {
        #[test]
        fn parts_add_up_to_the_size_of_the_disks(sizes in prop::array::uniform13(0..1_u64 << 50)) {
            let [total_bytes, record_bytes, payload_bytes, dead_bytes, spare_bytes, reserve_bytes, rest @ ..] = sizes;
            let [free_bytes, index_bytes, startup_reserve_bytes, rest @ ..] = rest;
            let [object_bytes, undo_log_bytes, inline_bytes, chunk_bytes] = rest;
            let disk = DiskOccupancy {
                total_bytes, record_bytes, payload_bytes, dead_bytes, spare_bytes, reserve_bytes, free_bytes,
            };

            let files = NodeFiles { index_bytes, startup_reserve_bytes };
            let referenced = ReferencedData { object_bytes, undo_log_bytes, inline_bytes, chunk_bytes };
            prop_assert_eq!(divide(&[disk; 3], files, referenced).total_bytes(), 3 * total_bytes);
        }
    }

    #[test]
    fn index_size_counts_neither_hard_links_nor_chunks() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let chunk_dirs = [dir.path().join("chunks")];
        fs::create_dir(&chunk_dirs[0])?;
        fs::write(dir.path().join("1.sst"), vec![1; 1 << 20])?;
        fs::hard_link(dir.path().join("1.sst"), dir.path().join("checkpoint.sst"))?;
        fs::write(chunk_dirs[0].join("1.extent"), vec![1; 1 << 20])?;

        assert!(measure_files(dir.path(), &chunk_dirs)?.index_bytes < 2 << 20);
        Ok(())
    }
}
