//! The parts of `bulkhead usage` that show where the disk space is, and how far back each account can be rewound.

use super::{Connection, output::render_table};
use crate::{account_names::account_label, endpoints::cells, limits::CONCURRENT_USAGE_FETCHES_MAX};
use bulkhead_hosting::protocol::standalone_cell;
use bulkhead_model::{
    CellId, NodeId,
    api::{cell::SpaceBreakdown, usage::UsageReport},
    text::{format_bytes, format_count, format_duration},
};
use futures::{StreamExt as _, stream};
use serde::Serialize;
use std::{cmp::Reverse, fmt::Write as _, time::Duration};

/// The disk space of one node, or the reason why it is unknown.
#[derive(Debug, Serialize)]
pub struct NodeSpace {
    cell: CellId,
    /// `None` if the cell's nodes could not be listed.
    node: Option<NodeId>,
    space: Option<SpaceBreakdown>,
    unknown_because: Option<String>,
}

impl NodeSpace {
    fn label(&self) -> String {
        match self.node {
            _ if self.cell == standalone_cell() => "server".into(),
            Some(node) => format!("{}-{node}", self.cell),
            None => self.cell.to_string(),
        }
    }
}

/// Fetches the space of all nodes of the cells. A failure is part of the result, since the usage is valid without it.
pub async fn fetch_space(api: &Connection, cells: &[CellId]) -> Vec<NodeSpace> {
    let fetches: Vec<_> = cells.iter().map(|cell| fetch_space_of_cell(api, cell)).collect();
    stream::iter(fetches).buffered(CONCURRENT_USAGE_FETCHES_MAX).concat().await
}

async fn fetch_space_of_cell(api: &Connection, cell: &CellId) -> Vec<NodeSpace> {
    let node_space = |node, space: Result<SpaceBreakdown, String>| NodeSpace {
        cell: cell.clone(),
        node,
        space: space.as_ref().ok().copied(),
        unknown_because: space.err(),
    };

    let nodes = match api.call(cells::STORAGE.with_ids(cell)).await {
        Ok(storage) => storage.nodes,
        Err(error) => return vec![node_space(None, Err(error.to_string()))],
    };

    let spaces = nodes.into_iter().map(|node| {
        let reason = node.unreachable_reason.unwrap_or_else(|| "not measured yet, or an older version".into());
        node_space(Some(node.node), node.storage.and_then(|storage| storage.space).ok_or(reason))
    });
    spaces.collect()
}

/// Formats a row for each node whose space is known, and a line for each of the others.
pub fn space_table(nodes: &[NodeSpace]) -> String {
    if nodes.is_empty() {
        return String::new();
    }

    let [objects, undo_log, garbage, index, spare, reserve, other, free] =
        SpaceBreakdown::default().parts().map(|(name, _)| name);
    let headings = ["disks of", objects, undo_log, garbage, index, spare, reserve, other, free, "total"];
    let rows = nodes.iter().map(|node| {
        let [objects, undo_log, garbage, index, spare, reserve, other, free] = match node.space {
            Some(space) => space.parts().map(|(_, bytes)| format_bytes(bytes)),
            None => ["?"; 8].map(str::to_owned),
        };
        let total = node.space.map_or_else(|| "?".into(), |space| format_bytes(space.total_bytes()));
        [node.label(), objects, undo_log, garbage, index, spare, reserve, other, free, total]
    });

    let mut text = format!("\nCurrent disk space:\n{}", render_table(headings, rows, ""));
    for node in nodes {
        if let Some(reason) = &node.unknown_because {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{}: {reason}", node.label());
        }
    }
    text
}

/// Formats a table of the accounts that have an undo log, largest first. Returns an empty string if there are none.
pub fn undo_logs_table(report: &UsageReport) -> String {
    let mut logs: Vec<_> = report.accounts.iter().filter_map(|account| Some((account, account.undo_log?))).collect();
    if logs.is_empty() {
        return String::new();
    }

    logs.sort_by_key(|(_, log)| Reverse(log.bytes));
    let rows = logs.iter().map(|(account, log)| {
        let note = if log.is_shortened { " (shortened for lack of space)" } else { "" };
        [
            account_label(&account.display_name, account.account_id),
            format_bytes(log.bytes),
            format_count(log.days, "day"),
            format_duration(Duration::from_secs(log.seconds)) + note,
        ]
    });
    format!("\nCurrent undo logs:\n{}", render_table(["account", "size", "retention", "can rewind"], rows, ""))
}
