//! Formats the storage section of `bulkhead cell show`: each node's chunks and disk space, the extents with the most
//! unreferenced ("dead") bytes, and any problems. An extent is an append-only file of chunks.

use super::output::render_table;
use bulkhead_api::{CellNodeStorage, CellStorage};
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{DiskCondition, ExtentStatus, NodeStorage},
    text::{format_bytes, format_count, format_duration},
};
use std::{fmt::Write as _, time::Duration};

/// The maximum number of extents in the text output. The JSON includes all of them.
const EXTENTS_DISPLAYED_MAX: usize = 10;

/// Formats the storage section of `cell show`.
pub fn format_storage(cell: &CellId, storage: &CellStorage) -> String {
    if storage.nodes.is_empty() {
        return String::new();
    }

    let rows: Vec<_> = storage.nodes.iter().map(|node| chunks_row(cell, node)).collect();
    let headings =
        ["node", "chunks", "missing", "corrupt", "backlog", "repaired", "last scrub", "damaged", "last census"];
    let chunks_table = render_table(headings, rows, "");
    let rows: Vec<_> = storage.nodes.iter().map(|node| space_row(cell, node)).collect();
    let headings =
        ["node", "disk", "free", "reserve", "extents", "live", "dead", "live %", "trash", "freed", "removed"];
    let space_table = render_table(headings, rows, "");
    format!("{chunks_table}\n{space_table}{}{}", format_extents(cell, storage), format_problems(cell, storage))
}

/// Formats the number of missing chunks. After a node has lost a disk, it does not know which chunks are missing until
/// its next census (a comparison of its chunks with the index). During a repair, a count of zero is therefore shown as
/// `counting`.
fn format_missing_chunks(count: u64, is_repair_in_progress: bool) -> String {
    if count == 0 && is_repair_in_progress { "counting".into() } else { count.to_string() }
}

fn chunks_row(cell: &CellId, node: &CellNodeStorage) -> [String; 9] {
    let node_name = format!("{cell}-{}", node.node);
    let Some(node_storage) = &node.storage else {
        return [node_name.as_str(), "?", "?", "?", "?", "?", "?", "?", "?"].map(str::to_owned);
    };
    [
        node_name,
        node_storage.chunks.to_string(),
        format_missing_chunks(node_storage.missing_copies, node_storage.repair_progress.is_some()),
        node_storage.corrupt_chunks.to_string(),
        node_storage.repair_backlog.to_string(),
        node_storage.repaired_copies.to_string(),
        scrub_status(node_storage),
        node_storage.scrub.damaged_chunks.to_string(),
        format_age(node_storage.now, node_storage.census.finished_at),
    ]
}

fn space_row(cell: &CellId, node: &CellNodeStorage) -> [String; 11] {
    let node_name = format!("{cell}-{}", node.node);
    let unreachable_row = [node_name.as_str(), "unreachable", "?", "?", "?", "?", "?", "?", "?", "?", "?"];
    let Some(node_storage) = &node.storage else { return unreachable_row.map(str::to_owned) };
    let (live, dead) = node_storage.live_and_dead_bytes();
    [
        node_name,
        disk_condition(node, node_storage),
        node_storage.disk_totals.free_bytes.map_or_else(|| "?".to_owned(), format_bytes),
        format_bytes(node_storage.disk_totals.reserve_bytes),
        node_storage
            .disks
            .iter()
            .map(|disk| disk.extents)
            .sum::<u64>()
            .max(node_storage.extents.len() as u64)
            .to_string(),
        format_bytes(live),
        format_bytes(dead),
        live_percent(live, dead),
        format_bytes(node_storage.trash.bytes),
        format_bytes(node_storage.freed_bytes),
        format_bytes(node_storage.trash.removed_bytes),
    ]
}

fn disk_condition(node: &CellNodeStorage, node_storage: &NodeStorage) -> String {
    let label = match &node_storage.disk_totals.condition {
        DiskCondition::Healthy if node_storage.disk_totals.full => "full",
        DiskCondition::Healthy if !node.slow_disk_operations.is_empty() => "slow",
        DiskCondition::Healthy => "healthy",
        DiskCondition::Suspect { .. } => "suspect",
        DiskCondition::Failed { .. } => "failed",
    };
    label.to_owned()
}

/// Formats the time since the last complete scrub started or, if none has completed yet, the progress of the first one.
fn scrub_status(node_storage: &NodeStorage) -> String {
    match (node_storage.scrub.verified_since, node_storage.scrub.started_at) {
        (None, Some(_)) => format!("{} of {}", node_storage.scrub.read_chunks, node_storage.scrub.total_chunks),
        (verified_since, _) => format_age(node_storage.now, verified_since),
    }
}

/// Formats the extents with the most dead bytes, which are the ones where compaction frees the most space.
fn format_extents(cell: &CellId, storage: &CellStorage) -> String {
    let node_extents = |node: &CellNodeStorage| {
        let id = node.node;
        let extents = node.storage.iter().flat_map(|node_storage| node_storage.extents.clone()).collect::<Vec<_>>();
        extents.into_iter().map(move |extent| (id, extent))
    };

    let mut ranked_extents: Vec<_> =
        storage.nodes.iter().flat_map(node_extents).filter(|(_, extent)| extent.dead_bytes > 0).collect();
    ranked_extents.sort_by_key(|(_, extent)| std::cmp::Reverse(extent.dead_bytes));
    ranked_extents.truncate(EXTENTS_DISPLAYED_MAX);
    if ranked_extents.is_empty() {
        return String::new();
    }

    let format_row = |(node, extent): &(bulkhead_model::NodeId, ExtentStatus)| {
        let ExtentStatus { extent, state, live_bytes: live, dead_bytes: dead, corrupt_records: corrupt } =
            extent.clone();
        [
            format!("{cell}-{node}"),
            extent,
            state,
            format_bytes(live),
            format_bytes(dead),
            live_percent(live, dead),
            corrupt.to_string(),
        ]
    };

    format!(
        "\n{}",
        render_table(
            ["node", "extent", "state", "live", "dead", "live %", "corrupt"],
            ranked_extents.iter().map(format_row),
            ""
        )
    )
}

/// Formats a line for each problem that an operator should investigate.
fn format_problems(cell: &CellId, storage: &CellStorage) -> String {
    let mut problem_lines = String::new();
    let mut add_problem = |node: &CellNodeStorage, message: String| {
        // Writing to a string cannot fail.
        let _ = writeln!(problem_lines, "{cell}-{}: {message}", node.node);
    };

    for node in &storage.nodes {
        if let Some(reason) = &node.unreachable_reason {
            add_problem(node, format!("unreachable: {reason}"));
        }
        for description in &node.slow_disk_operations {
            add_problem(node, format!("disk is slow: {description}"));
        }

        let Some(node_storage) = &node.storage else { continue };
        match &node_storage.disk_totals.condition {
            DiskCondition::Healthy => {}
            DiskCondition::Suspect { reason } => add_problem(node, format!("disk is suspect: {reason}")),
            DiskCondition::Failed { reason } => {
                add_problem(node, format!("disk has failed and accepts no writes: {reason}"))
            }
        }

        if node_storage.trash.still_needed_records > 0 {
            add_problem(
                node,
                format!(
                    "found {} in the trash; report this as a bug",
                    format_count(node_storage.trash.still_needed_records, "live record")
                ),
            );
        }

        if node_storage.chunks_without_intact_copy > 0 {
            add_problem(
                node,
                format!(
                    "{} cannot be repaired: no node has a copy",
                    format_count(node_storage.chunks_without_intact_copy, "chunk")
                ),
            );
        }
    }

    if problem_lines.is_empty() { problem_lines } else { format!("\n{problem_lines}") }
}

fn live_percent(live: u64, dead: u64) -> String {
    let used = u128::from(live) + u128::from(dead);
    (u128::from(live) * 100).checked_div(used).map_or_else(|| "-".to_owned(), |percent| format!("{percent}%"))
}

/// Formats the time elapsed since `timestamp`.
pub fn format_age(now: Timestamp, timestamp: Option<Timestamp>) -> String {
    let Some(timestamp) = timestamp else { return "never".to_owned() };
    let seconds = now.0.saturating_sub(timestamp.0) / 1_000;
    format!("{} ago", format_duration(Duration::from_secs(seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_ages_and_percentages_are_formatted_compactly() {
        assert_eq!(
            [format_bytes(0), format_bytes(1_536), format_bytes(20 << 30)],
            ["0 B", "1.5 KiB", "20.0 GiB"].map(str::to_owned)
        );
        assert_eq!(
            [live_percent(0, 0), live_percent(1, 2), live_percent(5, 0)],
            ["-", "33%", "100%"].map(str::to_owned)
        );

        let now = Timestamp(10_000_000_000);
        let ages = [0, 119, 120, 7_200, 172_800]
            .map(|seconds_ago| format_age(now, Some(Timestamp(now.0 - seconds_ago * 1_000))));
        assert_eq!(ages, ["0s ago", "1m 59s ago", "2m ago", "2h ago", "2 days ago"].map(str::to_owned));
        assert_eq!(format_age(now, None), "never");
    }

    #[test]
    fn zero_missing_chunks_is_shown_as_counting_during_repair() {
        assert_eq!(
            [format_missing_chunks(0, true), format_missing_chunks(0, false), format_missing_chunks(7, true)],
            ["counting", "0", "7"]
        );
    }

    #[test]
    fn unresponsive_node_is_shown_as_unreachable() {
        let unreachable_node = CellNodeStorage {
            node: bulkhead_model::NodeId(3),
            storage: None,
            unreachable_reason: Some("refused".into()),
            slow_disk_operations: vec![],
        };

        let output =
            format_storage(&"c1".parse().expect("a valid cell name"), &CellStorage { nodes: vec![unreachable_node] });
        assert!(output.contains("c1-3  unreachable") && output.contains("c1-3: unreachable: refused"), "{output}");
    }
}
