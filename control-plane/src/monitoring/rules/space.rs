//! Reports disks that are full or filling up, and says where their space is. Undo logs and garbage are no problem by
//! themselves, because a cell frees them when uploads need the space.

use super::{DetectedProblem, outage, standalone::GROW_ADVICE, warning};
use crate::limits::health::DISK_ROOM_PERCENT_MIN;
use bulkhead_api::health::ProblemKind;
use bulkhead_model::{
    CellId,
    api::cell::{NodeStorage, ShortenedUndoLogs, SpaceBreakdown},
    text::{format_bytes, format_count, format_duration},
};
use std::time::Duration;

/// Returns the bytes by which live data can still grow, if the node reports its free space.
pub fn room_bytes(storage: &NodeStorage) -> Option<u64> {
    let disk = &storage.disk_totals;
    let free_bytes = if disk.full { disk.free_bytes.unwrap_or(0).min(disk.reserve_bytes) } else { disk.free_bytes? };
    let reclaimable_bytes = storage.space.map_or(0, |space| space.reclaimable_bytes());
    Some(free_bytes.saturating_add(reclaimable_bytes).saturating_sub(disk.reserve_bytes))
}

fn is_small_share(room_bytes: u64, stored_bytes: u64) -> bool {
    room_bytes < stored_bytes.saturating_add(room_bytes) / 100 * DISK_ROOM_PERCENT_MIN
}

/// Reports a standalone server's disk that is full or nearly full, or that will be full after `time_left`.
pub fn standalone_problem(
    cell: &CellId,
    stored_bytes: u64,
    storage: &NodeStorage,
    time_left: Option<Duration>,
) -> Option<DetectedProblem> {
    let room_bytes = room_bytes(storage)?;
    // Other programs may fill the disk of a cell that stores little, so a share alone would warn too late.
    let room_bytes_min = storage.disk_totals.reserve_bytes.max(1);
    let is_nearly_full = is_small_share(room_bytes, stored_bytes) || room_bytes < room_bytes_min;
    let is_full = storage.disk_totals.full || room_bytes == 0;
    let subject = format!("cell {cell}");
    if is_full && !is_nearly_full {
        return reclaiming_problem(&subject, storage.space?, "uploads are slowed down or refused until then");
    }

    let remediation = remedy(storage.space, "enlarge the disk, which needs no command", GROW_ADVICE);
    if is_full {
        let description = with_breakdown("its disk is full", storage.space);
        let impact = "uploads are refused; reads and deletes work";
        return Some(outage(ProblemKind::DiskFull, &subject, description, impact, remediation));
    }

    let state = match time_left {
        Some(time_left) => format!("will be full in about {}", format_duration(time_left)),
        None if is_nearly_full => "is nearly full".to_owned(),
        None => return None,
    };

    let description = with_breakdown(&format!("its disk {state} ({} left)", format_bytes(room_bytes)), storage.space);
    Some(warning(ProblemKind::DiskFull, &subject, description, "none yet", remediation))
}

/// Reports a node of an ordinary cell whose disks are full, or nearly full of live data.
pub(super) fn node_problem(node: &str, storage: &NodeStorage) -> Option<DetectedProblem> {
    let subject = format!("node {node}");
    let impact = "writes are refused once most disks of the cell are full";
    let room_bytes = room_bytes(storage)?;
    let is_nearly_full = storage.space.is_some_and(|space| is_small_share(room_bytes, space.object_bytes));
    let has_room = !is_nearly_full && room_bytes > storage.disk_totals.reserve_bytes;

    let state = match storage.disk_totals.full {
        true if has_room => return reclaiming_problem(&subject, storage.space?, impact),
        true => "its disk is full".to_owned(),
        false if is_nearly_full => format!("its disk is nearly full ({} left)", format_bytes(room_bytes)),
        false => return None,
    };

    let add_space = format!("run bulkhead disk add {node} MOUNT_POINT");
    let remediation = remedy(storage.space, &add_space, "delete objects, or move accounts to another cell");
    Some(warning(ProblemKind::DiskFull, &subject, with_breakdown(&state, storage.space), impact, remediation))
}

/// Reports a disk that is full at the moment, although the live data fits.
fn reclaiming_problem(subject: &str, space: SpaceBreakdown, impact: &str) -> Option<DetectedProblem> {
    let state = format!("its disk is full until {} have been reclaimed", format_bytes(space.reclaimable_bytes()));
    let remediation = if space.undo_log_bytes > space.garbage_bytes {
        "wait for the undo log to be shortened; if this persists, find the largest with `bulkhead usage`, and run \
         `bulkhead account undo-log ACCOUNT --days N`"
    } else {
        "wait for the garbage to be reclaimed; if this persists, reduce the rate of overwrites, or add disk space"
    };
    Some(warning(ProblemKind::DiskFull, subject, with_breakdown(&state, Some(space)), impact, remediation))
}

/// Returns a remedy that starts with the largest of the parts that the cell cannot free by itself.
fn remedy(space: Option<SpaceBreakdown>, add_space: &str, reduce_objects: &str) -> String {
    let Some(space) = space else { return format!("{add_space}; or remove other files from it, {reduce_objects}") };
    let parts = [
        (space.object_bytes, "objects take", reduce_objects),
        (space.other_bytes, "other files take", "remove some of them"),
        (space.index_bytes, "the index and its journals take", "delete small objects, or lower cell.audit-bytes"),
    ];
    let (bytes, part, action) = parts.into_iter().max_by_key(|(bytes, ..)| *bytes).expect("there are three parts");
    format!("{part} {}: {action}; or {add_space}", format_bytes(bytes))
}

/// Appends the breakdown to the description of a problem, if it is known.
pub fn with_breakdown(description: &str, space: Option<SpaceBreakdown>) -> String {
    space.map_or_else(|| description.to_owned(), |space| format!("{description}; disk space is {space}"))
}

pub fn shortened_undo_logs_notice(cell: &CellId, logs: ShortenedUndoLogs) -> String {
    format!(
        "cell {cell} has shortened the undo log of {} to make room, to as little as {} (see `bulkhead usage`)",
        format_count(logs.accounts, "account"),
        format_duration(Duration::from_secs(logs.shortest_seconds))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cell_client::disks::tests::node_response;
    use bulkhead_api::health::Severity;

    const RESERVE_BYTES: u64 = 10;

    fn cell_id() -> CellId {
        "standalone".parse().expect("a valid name")
    }

    fn storage(free_bytes: u64, space: Option<SpaceBreakdown>) -> NodeStorage {
        let mut storage = node_response(1, 0, 0).storage.expect("present");
        storage.disk_totals.free_bytes = Some(free_bytes);
        storage.disk_totals.reserve_bytes = RESERVE_BYTES;
        storage.disk_totals.full = free_bytes <= RESERVE_BYTES;
        NodeStorage { space, ..storage }
    }

    fn space(object_bytes: u64, undo_log_bytes: u64, other_bytes: u64) -> SpaceBreakdown {
        SpaceBreakdown { object_bytes, undo_log_bytes, other_bytes, ..SpaceBreakdown::default() }
    }

    #[test]
    fn filling_disk_is_a_warning_and_full_disk_is_an_outage() {
        for (stored_bytes, free_bytes, time_left, expected) in [
            (0, 20, None, None),
            (0, 19, None, Some(Severity::Warning)),
            (800, 210, None, None),
            (800, 210, Some(Duration::from_hours(1)), Some(Severity::Warning)),
            (950, 60, None, Some(Severity::Warning)),
            (0, 10, None, Some(Severity::Outage)),
        ] {
            let problem = standalone_problem(&cell_id(), stored_bytes, &storage(free_bytes, None), time_left);
            assert_eq!(problem.map(|problem| problem.severity), expected, "{stored_bytes} stored, {free_bytes} free");
        }
    }

    #[test]
    fn only_live_data_makes_a_disk_nearly_full() {
        for (free_bytes, space, expected_remedy) in [
            (15, space(300, 700, 0), None),
            (15, space(980, 20, 0), Some("objects take 980 B: delete objects")),
            (15, space(400, 20, 580), Some("other files take 580 B: remove")),
            (10, space(980, 20, 0), Some("objects take 980 B: delete objects")),
            (10, space(300, 700, 0), Some("wait for the undo log")),
        ] {
            let storage = storage(free_bytes, Some(space));
            for problem in
                [standalone_problem(&cell_id(), space.object_bytes, &storage, None), node_problem("c1-1", &storage)]
            {
                assert_eq!(problem.is_some(), expected_remedy.is_some(), "{space}");
                if let Some((problem, remedy)) = problem.zip(expected_remedy) {
                    assert!(problem.remediation.starts_with(remedy), "{problem:?}");
                    assert!(problem.description.ends_with(&space.to_string()), "{problem:?}");
                }
            }
        }
    }

    #[test]
    fn full_node_without_a_breakdown_is_reported_without_figures() {
        let problem = node_problem("c1-1", &storage(RESERVE_BYTES, None)).expect("a problem");
        assert_eq!(problem.description, "its disk is full");
    }
}
