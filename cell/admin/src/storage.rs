//! `GET /admin/v1/storage`: the state of this node's chunks, without contacting other nodes.

use super::{AdminState, erasure_coding, error::AdminError};
use bulkhead_cell_chunks::{
    DiskOutage, DiskStats, DiskStore, ExtentStats, health::DiskState, index::ExtentState, latency::LatencyStats,
};
use bulkhead_cell_jobs::stats::{CensusStats, JobStatsSnapshot, ScrubStats, TrashRemovalStats};
use bulkhead_cell_limits::EXTENTS_LISTED_MAX;
use bulkhead_model::api::cell::{
    CensusStatus, DiskCondition, DiskLatency, DiskStatus, ExtentStatus, NodeDisk, NodeDiskState, NodeStorage,
    RepairProgress, ScrubStatus, ShardDiskCounts, TrashStatus,
};

pub(super) async fn get_report(admin: AdminState) -> Result<NodeStorage, AdminError> {
    Ok(report(&admin, |all_extents| summarize_extents(all_extents, admin.properties.should_report_every_extent)))
}

fn uncorrectable_index_time(admin: &AdminState) -> Option<bulkhead_model::Timestamp> {
    if bulkhead_cell_ops::upgrade::DATE_CORRECTION.is_open_at(admin.index.replica().format_version()) {
        return None;
    }

    // A node with a damaged index must still report its disks.
    let time = admin.index.local_view().last_command_time();
    time.inspect_err(|error| tracing::warn!(%error, "cannot read the index's time")).ok()
}

pub(super) fn report(
    admin: &AdminState,
    list_extents: impl FnOnce(&[ExtentStats]) -> Vec<ExtentStatus>,
) -> NodeStorage {
    let disk_stats = admin.chunk_store.local_store().stats();
    let JobStatsSnapshot { census, scrub, repair, freed, trash_removal: trash_removal_stats, last_queue_scan: _ } =
        admin.job_state.snapshot();
    let repair_queue = admin.chunk_store.repair_queue();
    let space_report = admin.job_state.space_report(admin.env.clock.now());
    NodeStorage {
        node: admin.properties.node,
        az: admin.properties.az.clone(),
        now: admin.env.clock.wall_time(),
        machine_time: Some(admin.env.clock.machine_time()),
        clock: admin.env.clock.report(),
        stored_time: uncorrectable_index_time(admin),
        space: space_report.map(|report| report.breakdown),
        shortened_undo_logs: space_report.and_then(|report| report.shortened_undo_logs),
        chunks: disk_stats.chunk_count as u64,
        extents: list_extents(&disk_stats.extents),
        trash: trash_report(&disk_stats, &trash_removal_stats),
        missing_copies: admin.job_state.known_missing_count(&admin.chunk_store),
        corrupt_chunks: disk_stats.damaged_chunk_count as u64,
        repair_backlog: repair_queue.len() as u64,
        repaired_copies: repair.copies_repaired,
        repaired_bytes: repair.bytes_repaired,
        freed_chunks: freed.chunk_count,
        freed_bytes: freed.bytes,
        open_upload_epochs: admin.index.open_upload_epoch_count() as u64,
        census: census_report(&census),
        scrub: scrub_report(&scrub),
        disks: node_disks(admin),
        shard_disks: (admin.properties.min_data_disks > 1).then(|| shard_disk_counts(admin)),
        repair_progress: repair_progress(admin),
        erasure_coding: erasure_coding::stats(admin),
        disk_totals: disk_report(disk_stats),
        // Read the lost chunks after `missing_copies`. A lost chunk stops counting as missing before the repair job
        // updates `chunks_without_intact_copy`, so it could otherwise appear in neither count.
        chunks_without_intact_copy: repair.chunks_without_intact_copy.max(repair_queue.lost_chunks().len() as u64),
    }
}

/// Returns an estimate of the data that remains to be repaired, or `None` if the node is known to have all its chunks.
pub(super) fn repair_progress(admin: &AdminState) -> Option<RepairProgress> {
    let estimate = admin.job_state.repair_estimate(&admin.chunk_store, admin.env.clock.now());
    (estimate.seconds_left != Some(0)).then_some(RepairProgress {
        missing_bytes: estimate.bytes_left.unwrap_or(0),
        bytes_per_second: estimate.bytes_per_second.unwrap_or(0),
        seconds_left: estimate.seconds_left,
    })
}

fn shard_disk_counts(admin: &AdminState) -> ShardDiskCounts {
    // Count the disks before checking for missing copies. If a disk changes in between, the number of missing copies
    // becomes unknown, so repair is not reported as finished.
    let disks = admin.chunk_store.local_store().count_shard_disks(admin.properties.min_data_disks);
    let is_repair_finished =
        super::cell::missing_copy_count(admin).is_some() && admin.chunk_store.repair_queue().missing_local_count() == 0;
    ShardDiskCounts { is_all_possible_repair_done: is_repair_finished, ..disks }
}

pub(super) fn node_disks(admin: &AdminState) -> Vec<NodeDisk> {
    admin
        .chunk_store
        .local_store()
        .disks()
        .iter()
        .enumerate()
        .map(|(position, disk)| node_disk(disk, position == 0))
        .collect()
}

pub(super) fn node_disk(disk: &DiskStore, has_index: bool) -> NodeDisk {
    let stats = disk.stats();
    let (state, reason) = match (disk.outage(), stats.state) {
        (Some(DiskOutage::Opening), _) => (NodeDiskState::Starting, None),
        (Some(DiskOutage::Hung), _) => (NodeDiskState::Hung, None),
        (Some(DiskOutage::Missing(reason)), _) => (NodeDiskState::Missing, Some(reason)),
        (Some(offline @ DiskOutage::Offline), _) => (NodeDiskState::Offline, Some(offline.to_string())),
        (Some(DiskOutage::Failed(reason)), _) => (NodeDiskState::Failed, Some(reason)),
        (None, DiskState::Suspect { last_error, .. } | DiskState::Failed { last_error }) => {
            (NodeDiskState::Suspect, Some(last_error))
        }
        (None, DiskState::Healthy) => {
            let reason = "receives no new chunks until it is added with `bulkhead disk add`";
            (NodeDiskState::Healthy, (!has_index && !disk.writes_enabled()).then(|| reason.to_owned()))
        }
    };

    NodeDisk {
        path: disk.path().display().to_string(),
        state,
        reason,
        has_index,
        full: stats.is_full,
        free_bytes: stats.free_bytes,
        total_bytes: stats.total_bytes,
        extents: stats.extents.len() as u64,
        chunks: stats.chunk_count as u64,
        live_bytes: stats.extents.iter().map(|extent| extent.live_bytes).sum(),
        sync_latency: latency_report(stats.sync_latency),
        read_latency: latency_report(stats.read_latency),
    }
}

/// Lists the extents with the most dead bytes, and adds one entry with the totals of the others. If `lists_all` is set,
/// lists every extent instead.
fn summarize_extents(all_extents: &[ExtentStats], lists_all: bool) -> Vec<ExtentStatus> {
    if lists_all || all_extents.len() <= EXTENTS_LISTED_MAX {
        return all_extents.iter().map(extent_report).collect();
    }

    let mut listed_extents: Vec<_> = all_extents.iter().collect();
    listed_extents.select_nth_unstable_by_key(EXTENTS_LISTED_MAX, |extent| std::cmp::Reverse(extent.dead_bytes));
    let other_extents = listed_extents.split_off(EXTENTS_LISTED_MAX);
    listed_extents.sort_unstable_by_key(|extent| extent.id);

    let others_total = ExtentStatus {
        extent: format!("{} others", other_extents.len()),
        state: "mixed".into(),
        live_bytes: other_extents.iter().map(|extent| extent.live_bytes).sum(),
        dead_bytes: other_extents.iter().map(|extent| extent.dead_bytes).sum(),
        corrupt_records: other_extents.iter().map(|extent| u64::from(extent.damaged_records)).sum(),
    };

    listed_extents.into_iter().map(extent_report).chain([others_total]).collect()
}

fn trash_report(disk: &DiskStats, trash_removal_stats: &TrashRemovalStats) -> TrashStatus {
    let TrashRemovalStats { extents, bytes, dead_records: dead, dead_bytes, moved_records: moved, reinstated_records } =
        *trash_removal_stats;
    TrashStatus {
        extents: disk.trash_extents as u64,
        bytes: disk.trash_bytes,
        removed_extents: extents,
        removed_bytes: bytes,
        dead_records: dead,
        dead_bytes,
        moved_records: moved,
        still_needed_records: reinstated_records,
    }
}

fn disk_report(disk: DiskStats) -> DiskStatus {
    let condition = match disk.state {
        DiskState::Healthy => DiskCondition::Healthy,
        DiskState::Suspect { last_error, .. } => DiskCondition::Suspect { reason: last_error },
        DiskState::Failed { last_error } => DiskCondition::Failed { reason: last_error },
    };

    DiskStatus {
        condition,
        full: disk.is_full,
        free_bytes: disk.free_bytes,
        reserve_bytes: disk.reserve_bytes,
        sync_latency: latency_report(disk.sync_latency),
        read_latency: latency_report(disk.read_latency),
    }
}

fn latency_report(measurement: LatencyStats) -> DiskLatency {
    let p99_microseconds = u64::try_from(measurement.p99.as_micros()).unwrap_or(u64::MAX);
    DiskLatency { samples: measurement.sample_count, p99_microseconds }
}

fn extent_report(stats: &ExtentStats) -> ExtentStatus {
    let state = match stats.state {
        ExtentState::Open => "open",
        ExtentState::Sealed => "sealed",
        ExtentState::Failed => "failed",
        ExtentState::Frozen => "kept",
    };

    ExtentStatus {
        extent: stats.id.to_string(),
        state: state.into(),
        live_bytes: stats.live_bytes,
        dead_bytes: stats.dead_bytes,
        corrupt_records: stats.damaged_records.into(),
    }
}

fn census_report(census: &CensusStats) -> CensusStatus {
    let CensusStats { started_at, ended_at, chunks_checked: chunks, chunks_freed: freed, chunks_missing: missing } =
        *census;
    CensusStatus {
        started_at,
        finished_at: ended_at,
        checked_chunks: chunks,
        freed_chunks: freed,
        missing_chunks: missing,
    }
}

fn scrub_report(scrub: &ScrubStats) -> ScrubStatus {
    let ScrubStats {
        verified_since, started_at, chunks_read: read, chunks_total: total, chunks_damaged: damaged, ..
    } = *scrub;
    ScrubStatus { verified_since, started_at, read_chunks: read, total_chunks: total, damaged_chunks: damaged }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_chunks::extent::ExtentId;

    #[test]
    fn truncated_list_keeps_totals_and_extents_with_most_dead_bytes() {
        let stats = |n| ExtentStats {
            id: ExtentId(n),
            state: ExtentState::Sealed,
            live_bytes: 7,
            dead_bytes: n.into(),
            damaged_records: 1,
        };

        let all_extents: Vec<_> = (1..).map(stats).take(EXTENTS_LISTED_MAX + 3).collect();
        assert_eq!(summarize_extents(&all_extents, true).len(), all_extents.len());
        let listed_extents = summarize_extents(&all_extents, false);
        let [other_extents] = &listed_extents[EXTENTS_LISTED_MAX..] else { panic!("{} entries", listed_extents.len()) };
        assert_eq!(
            (
                other_extents.extent.as_str(),
                other_extents.live_bytes,
                other_extents.dead_bytes,
                other_extents.corrupt_records
            ),
            ("3 others", 21, 6, 3)
        );
    }
}
