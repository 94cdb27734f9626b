//! Decides what a node gives up to keep space free. All functions are pure.
//!
//! The *margin* is the space that should be free, or become free without a loss of history. The stages are:
//!
//! 1. Less than the margin is free: garbage is freed as soon as no read uses it.
//! 2. Less than a third of it is free: compaction takes fuller extents, and no longer yields to tenants.
//! 3. Free space and garbage together are less than the margin: the change journal and the undo logs are shortened.
//! 4. The free space would last only seconds: uploads are slowed.

use bulkhead_cell_chunks::{DiskSpace, upload_pacer::UploadPace};
use bulkhead_cell_index::undo::UndoSize;
use bulkhead_cell_limits::space::{
    CAPACITY_MARGIN_MAX_DIVISOR, FREE_EXTENTS_MIN, FREE_MARGIN_DIVISOR, FREE_SPACE_LIFETIME,
    INDEX_COMPACTION_MARGIN_DIVISOR, MARGIN_DIVISOR, MARGIN_MAX_DIVISOR, PACED_EXTENT_DIVISOR, RECLAIM_TIME,
    UNDO_RECORD_BYTES,
};
use serde::{Deserialize, Serialize};

/// The measurements of one node. Sizes of the cell count one copy, which is about what one AZ stores.
#[derive(Debug, Clone, Copy, Default)]
pub struct Observation {
    /// The node's disks for chunks. `None` if unknown.
    pub disks: Option<DiskSpace>,
    /// The free bytes beyond the reserve on the disk with the index.
    pub index_disk_free_bytes: Option<i64>,
    /// The space on the disks for chunks that unfinished uploads take temporarily.
    pub spooled_bytes: u64,
    /// After a start, dead chunks count as used until the first census has ended.
    pub are_dead_bytes_known: bool,
    pub is_upgrade_unfinished: bool,
    pub nodes_per_az: u64,
    pub capacity_bytes: u64,
    pub stored_bytes: u64,
    /// The disk space of the undo logs, and the part of it that counts against the capacity.
    pub history_bytes: u64,
    pub history_body_bytes: u64,
    /// Released blobs, and the copies of coded blobs, that can be freed as soon as space is short.
    pub garbage_bytes: u64,
    /// Released blobs that can be freed once a download or a transfer has read them.
    pub garbage_in_use_bytes: u64,
    /// The space of deleted inline bodies that compacting this node's index can free.
    pub index_garbage_bytes: u64,
    /// Whether a coded cell is running out of raw space.
    pub is_raw_space_low: bool,
    /// Whether blobs were coded or the index was compacted recently. The old files count as used until they are gone.
    pub is_reclaiming: bool,
    pub written_bytes_per_second: u64,
}

/// A node's own actions, and its request to the cell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Decision {
    /// Whether garbage and the copies of coded blobs are freed without waiting for the grace period.
    pub is_space_short: bool,
    /// Set if the index is compacted, provided that its inline bodies take at least this many bytes.
    pub compact_index_from_bytes: Option<u64>,
    pub shortens_journal: bool,
    /// The bytes of bodies that the undo logs may keep within the cell's capacity.
    pub history_body_bytes_max: u64,
    /// `None` if the node's space is unknown.
    pub request: Option<SpaceRequest>,
}

/// The limits that one node's disks put on the whole cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceRequest {
    /// The disk space that the undo logs may take. Unlike with an amount to drop, acting twice on one request drops no
    /// more history.
    pub history_bytes_max: u64,
    pub upload_bytes_per_second_max: u64,
    /// Whether the node accepts uploads now, or would after reclaiming everything.
    pub does_live_data_fit: bool,
}

pub fn decide(observation: &Observation) -> Decision {
    let Observation { capacity_bytes, stored_bytes, history_bytes, garbage_bytes, .. } = *observation;
    let bytes_in_flight = observation.written_bytes_per_second.saturating_mul(RECLAIM_TIME.as_secs());
    let capacity_margin = bytes_in_flight.min(capacity_bytes / CAPACITY_MARGIN_MAX_DIVISOR);
    let history_body_bytes_max = capacity_bytes.saturating_sub(stored_bytes + capacity_margin);
    let is_capacity_short =
        observation.is_raw_space_low || observation.history_body_bytes + garbage_bytes > history_body_bytes_max;
    let decision = Decision { is_space_short: is_capacity_short, history_body_bytes_max, ..Decision::default() };
    let Some(disks) = observation.disks else { return decision };

    // From here on, sizes are those of one node. The used bytes of the disks leave out the bodies in the index.
    let nodes = observation.nodes_per_az.max(1);
    let used_bytes = disks.used_bytes.max((stored_bytes + history_bytes) / nodes);
    let margin = margin(DiskSpace { used_bytes, ..disks }, observation.written_bytes_per_second / nodes);
    let reclaimable_bytes = signed(disks.dead_bytes + observation.spooled_bytes + garbage_bytes / nodes);
    let node_history_bytes = signed(history_bytes / nodes);

    // The index's disk needs only its reserve, because chunks go to the node's other disks when it fills up.
    let index_shortfall = observation.index_disk_free_bytes.filter(|free_bytes| *free_bytes < 0);
    let free_bytes = disks.free_bytes.min(index_shortfall.unwrap_or(i64::MAX));
    let slowly_freed_bytes = signed(observation.garbage_in_use_bytes / nodes + observation.index_garbage_bytes);
    let not_live_bytes = reclaimable_bytes + slowly_freed_bytes + node_history_bytes;
    let does_live_data_fit = free_bytes.saturating_add(not_live_bytes) >= 0;

    // With less than the free part of the margin, the dead space could be too scattered to be compacted.
    let wants_whole_margin = observation.are_dead_bytes_known && !observation.is_upgrade_unfinished;
    let wanted_bytes = if wants_whole_margin { margin.total_bytes } else { margin.free_bytes };
    let surplus_bytes = (disks.free_bytes - signed(wanted_bytes)).min(index_shortfall.unwrap_or(i64::MAX));
    let surplus_bytes = surplus_bytes.saturating_add(reclaimable_bytes);
    // History is kept if dropping all of it would not let uploads continue, as when another program fills the disk.
    let history_bytes_max = if does_live_data_fit {
        history_bytes.saturating_add_signed(surplus_bytes.saturating_mul(signed(nodes)))
    } else {
        u64::MAX
    };

    // Slowing uploads is pointless if they are simply using up the last free space.
    let is_disk_short = free_bytes < signed(margin.total_bytes);
    let is_paced = is_disk_short && does_live_data_fit && not_live_bytes > free_bytes.max(0);
    let paced_bytes = free_bytes.max(signed(disks.extent_bytes / PACED_EXTENT_DIVISOR)).unsigned_abs();
    let upload_bytes_per_second_max =
        if is_paced { paced_bytes.saturating_mul(nodes) / FREE_SPACE_LIFETIME.as_secs() } else { u64::MAX };

    let index_margin = margin.total_bytes / INDEX_COMPACTION_MARGIN_DIVISOR;
    Decision {
        is_space_short: is_capacity_short || is_disk_short,
        compact_index_from_bytes: (free_bytes < signed(index_margin))
            .then(|| margin.free_bytes.min(used_bytes / MARGIN_DIVISOR)),
        shortens_journal: does_live_data_fit && surplus_bytes < 0,
        request: Some(SpaceRequest {
            history_bytes_max,
            upload_bytes_per_second_max,
            does_live_data_fit: does_live_data_fit || observation.is_reclaiming,
        }),
        ..decision
    }
}

/// Whether a disk compacts as much and as fast as it can. `written_bytes_per_second` is the disk's part of the uploads.
pub fn is_compaction_urgent(disk: DiskSpace, written_bytes_per_second: u64) -> bool {
    disk.free_bytes < signed(margin(disk, written_bytes_per_second).free_bytes)
}

struct Margin {
    total_bytes: u64,
    /// The part that must really be free.
    free_bytes: u64,
}

fn margin(space: DiskSpace, written_bytes_per_second: u64) -> Margin {
    let space_bytes = (space.used_bytes + space.dead_bytes).saturating_add_signed(space.free_bytes);
    let bytes_in_flight = written_bytes_per_second.saturating_mul(RECLAIM_TIME.as_secs());
    let largest_bytes = space_bytes / MARGIN_MAX_DIVISOR;
    let total_bytes = (space_bytes / MARGIN_DIVISOR).saturating_add(bytes_in_flight).min(largest_bytes);
    let free_bytes = (total_bytes / FREE_MARGIN_DIVISOR).max(FREE_EXTENTS_MIN * space.extent_bytes);
    Margin { total_bytes: total_bytes.max(free_bytes.min(largest_bytes)), free_bytes: free_bytes.min(largest_bytes) }
}

/// Returns what a majority of the cell's nodes allows, because the cell accepts uploads while a majority has space.
/// `requests` has an entry for each node, which is `None` if its space is unknown. Nothing is given up because of such
/// a node, so the result is `None` unless a majority is known.
pub fn majority_request(requests: &[Option<SpaceRequest>]) -> Option<SpaceRequest> {
    let allowed_by_majority = |field: fn(&SpaceRequest) -> u64| {
        let mut values: Vec<_> = requests.iter().flatten().map(field).collect();
        values.sort_unstable();
        values.into_iter().nth_back(requests.len() / 2)
    };

    // A node that stays full whatever is dropped does not count toward the majority that history makes room for.
    let does_live_data_fit = allowed_by_majority(|request| request.does_live_data_fit.into())? > 0;
    let history_bytes_max =
        allowed_by_majority(|request| if request.does_live_data_fit { request.history_bytes_max } else { 0 })?;
    Some(SpaceRequest {
        history_bytes_max: if does_live_data_fit { history_bytes_max } else { u64::MAX },
        upload_bytes_per_second_max: allowed_by_majority(|request| request.upload_bytes_per_second_max)?,
        does_live_data_fit,
    })
}

/// Returns the pace of a node that receives `node_rate` of the `cell_rate` bytes per second that tenants upload.
pub fn upload_pace(request: Option<SpaceRequest>, node_rate: u64, cell_rate: u64, node_count: u64) -> UploadPace {
    // Without a majority of reports, as just after a start, it is not known that the live data does not fit.
    let Some(request) = request else { return UploadPace { bytes_per_second: None, waits_for_space: true } };
    let allowed_rate = Some(request.upload_bytes_per_second_max).filter(|rate| *rate < u64::MAX);
    let node_share = |rate: u64| {
        let share = u128::from(rate) * u128::from(node_rate.min(cell_rate)) / u128::from(cell_rate.max(1));
        u64::try_from(share).unwrap_or(rate).max(rate / node_count.max(1))
    };
    UploadPace { bytes_per_second: allowed_rate.map(node_share), waits_for_space: request.does_live_data_fit }
}

/// The disk space of undo logs of this size.
pub fn history_bytes(size: UndoSize) -> u64 {
    size.bytes + size.records * UNDO_RECORD_BYTES
}

/// Returns the size to which undo logs of this `size` are shortened so that they take `bytes_max` of disk space.
pub fn history_limit(size: UndoSize, bytes_max: u64) -> UndoSize {
    let excess_bytes = history_bytes(size).saturating_sub(bytes_max);
    if excess_bytes == 0 {
        return UndoSize { bytes: u64::MAX, records: u64::MAX };
    }

    // Limit only one of the two, because the oldest records may be much larger or smaller than the average.
    let kept_share = |amount: u64| {
        u64::try_from(u128::from(amount) * u128::from(bytes_max) / u128::from(history_bytes(size))).unwrap_or(amount)
    };
    if size.bytes >= size.records * UNDO_RECORD_BYTES {
        UndoSize { bytes: kept_share(size.bytes), records: u64::MAX }
    } else {
        UndoSize { bytes: u64::MAX, records: kept_share(size.records) }
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
