//! The storage section of `bulkhead cell show`: nodes, the extents with the most dead bytes, and problems.

use super::output::table;
use bulkhead_api::{CellNodeStorage, CellStorage};
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{DiskCondition, ExtentStorage, NodeStorage},
    text::{bytes, count, duration},
};
use std::{fmt::Write as _, time::Duration};

/// Extents in the text output. The JSON has all of them.
const EXTENTS_SHOWN: usize = 10;

/// The storage section of `cell show`.
pub fn text(cell: &CellId, storage: &CellStorage) -> String {
    if storage.nodes.is_empty() {
        return String::new();
    }
    let nodes: Vec<_> = storage.nodes.iter().map(|node| copies_row(cell, node)).collect();
    let head = ["node", "chunks", "missing", "corrupt", "backlog", "repaired", "last scrub", "damaged", "last census"];
    let copies = table(head, nodes, "");
    let nodes: Vec<_> = storage.nodes.iter().map(|node| space_row(cell, node)).collect();
    let head = ["node", "disk", "free", "reserve", "extents", "live", "dead", "live %", "trash", "freed", "removed"];
    let space = table(head, nodes, "");
    format!("{copies}\n{space}{}{}", extents(cell, storage), notes(cell, storage))
}

/// After a node has lost a disk, its count of zero is out of date until the next census.
fn missing(count: u64, needs_repair: bool) -> String {
    if count == 0 && needs_repair { "counting".into() } else { count.to_string() }
}

fn copies_row(cell: &CellId, node: &CellNodeStorage) -> [String; 9] {
    let id = format!("{cell}-{}", node.node);
    let Some(one) = &node.storage else {
        return [id.as_str(), "?", "?", "?", "?", "?", "?", "?", "?"].map(str::to_owned);
    };
    [
        id,
        one.chunks.to_string(),
        missing(one.missing, one.redundancy.is_some()),
        one.corrupt.to_string(),
        one.repair_backlog.to_string(),
        one.repaired_copies.to_string(),
        scrubbed(one),
        one.scrub.damaged.to_string(),
        age(one.now, one.census.ended),
    ]
}

fn space_row(cell: &CellId, node: &CellNodeStorage) -> [String; 11] {
    let id = format!("{cell}-{}", node.node);
    let unknown = [id.as_str(), "unreachable", "?", "?", "?", "?", "?", "?", "?", "?", "?"];
    let Some(one) = &node.storage else { return unknown.map(str::to_owned) };
    let (live, dead) = one.live_and_dead();
    [
        id,
        condition(node, one),
        one.disk.free_bytes.map_or_else(|| "?".to_owned(), bytes),
        bytes(one.disk.reserve_bytes),
        one.disks.iter().map(|disk| disk.extents).sum::<u64>().max(one.extents.len() as u64).to_string(),
        bytes(live),
        bytes(dead),
        ratio(live, dead),
        bytes(one.trash.bytes),
        bytes(one.freed_bytes),
        bytes(one.trash.removed_bytes),
    ]
}

fn condition(node: &CellNodeStorage, one: &NodeStorage) -> String {
    let named = match &one.disk.condition {
        DiskCondition::Healthy if one.disk.full => "full",
        DiskCondition::Healthy if !node.slow.is_empty() => "slow",
        DiskCondition::Healthy => "healthy",
        DiskCondition::Suspect { .. } => "suspect",
        DiskCondition::Failed { .. } => "failed",
    };
    named.to_owned()
}

/// The time since the last complete scrub began, or the progress of the first one.
fn scrubbed(one: &NodeStorage) -> String {
    match (one.scrub.whole_since, one.scrub.began) {
        (None, Some(_)) => format!("{} of {}", one.scrub.read, one.scrub.of),
        (since, _) => age(one.now, since),
    }
}

/// The extents with the most dead bytes: those that compaction frees most from.
fn extents(cell: &CellId, storage: &CellStorage) -> String {
    let of_node = |node: &CellNodeStorage| {
        let id = node.node;
        let extents = node.storage.iter().flat_map(|one| one.extents.clone()).collect::<Vec<_>>();
        extents.into_iter().map(move |extent| (id, extent))
    };
    let mut all: Vec<_> = storage.nodes.iter().flat_map(of_node).filter(|(_, extent)| extent.dead > 0).collect();
    all.sort_by_key(|(_, extent)| std::cmp::Reverse(extent.dead));
    all.truncate(EXTENTS_SHOWN);
    if all.is_empty() {
        return String::new();
    }
    let row = |(node, extent): &(bulkhead_model::NodeId, ExtentStorage)| {
        let ExtentStorage { extent, state, live, dead, corrupt } = extent.clone();
        [format!("{cell}-{node}"), extent, state, bytes(live), bytes(dead), ratio(live, dead), corrupt.to_string()]
    };
    format!("\n{}", table(["node", "extent", "state", "live", "dead", "live %", "corrupt"], all.iter().map(row), ""))
}

/// A line for each problem that an operator should look at.
fn notes(cell: &CellId, storage: &CellStorage) -> String {
    let mut notes = String::new();
    let mut note = |node: &CellNodeStorage, what: String| {
        // Writing to a string cannot fail.
        let _ = writeln!(notes, "{cell}-{}: {what}", node.node);
    };
    for node in &storage.nodes {
        if let Some(why) = &node.unreachable {
            note(node, format!("unreachable: {why}"));
        }
        for slow in &node.slow {
            note(node, format!("disk is slow: {slow}"));
        }
        let Some(one) = &node.storage else { continue };
        match &one.disk.condition {
            DiskCondition::Healthy => {}
            DiskCondition::Suspect { why } => note(node, format!("disk is suspect: {why}")),
            DiskCondition::Failed { why } => note(node, format!("disk has failed and accepts no writes: {why}")),
        }
        if one.trash.rescued > 0 {
            note(node, format!("found {} in the trash; report this as a bug", count(one.trash.rescued, "live record")));
        }
        if one.without_source > 0 {
            note(node, format!("{} cannot be repaired: no node has a copy", count(one.without_source, "chunk")));
        }
    }
    if notes.is_empty() { notes } else { format!("\n{notes}") }
}

fn ratio(live: u64, dead: u64) -> String {
    let used = u128::from(live) + u128::from(dead);
    (u128::from(live) * 100).checked_div(used).map_or_else(|| "-".to_owned(), |percent| format!("{percent}%"))
}

/// How long ago something was.
pub fn age(now: Timestamp, then: Option<Timestamp>) -> String {
    let Some(then) = then else { return "never".to_owned() };
    let seconds = now.0.saturating_sub(then.0) / 1_000;
    format!("{} ago", duration(Duration::from_secs(seconds)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_ages_and_ratios_are_short() {
        assert_eq!([bytes(0), bytes(1_536), bytes(20 << 30)], ["0 B", "1.5 KiB", "20.0 GiB"].map(str::to_owned));
        assert_eq!([ratio(0, 0), ratio(1, 2), ratio(5, 0)], ["-", "33%", "100%"].map(str::to_owned));
        let now = Timestamp(10_000_000_000);
        let ages = [0, 119, 120, 7_200, 172_800].map(|ago| age(now, Some(Timestamp(now.0 - ago * 1_000))));
        assert_eq!(ages, ["0s ago", "1m 59s ago", "2m ago", "2h ago", "2 days ago"].map(str::to_owned));
        assert_eq!(age(now, None), "never");
    }

    #[test]
    fn outdated_count_of_missing_chunks_is_not_shown_as_zero() {
        assert_eq!([missing(0, true), missing(0, false), missing(7, true)], ["counting", "0", "7"]);
    }

    #[test]
    fn a_node_that_does_not_answer_is_shown_as_such() {
        let silent = CellNodeStorage {
            node: bulkhead_model::NodeId(3),
            storage: None,
            unreachable: Some("refused".into()),
            slow: vec![],
        };
        let shown = text(&"c1".parse().expect("a label"), &CellStorage { nodes: vec![silent] });
        assert!(shown.contains("c1-3  unreachable") && shown.contains("c1-3: unreachable: refused"), "{shown}");
    }
}
