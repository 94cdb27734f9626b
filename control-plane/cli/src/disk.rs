//! `bulkhead disk`: lists, adds, replaces and removes the disks of running nodes.

use super::{CliError, Connection, Output, output::table, question::Yes};
use crate::endpoints::cells;
use bulkhead_api::CellNodeStorage;
use bulkhead_control_plane::monitoring::rules::disks::{repair_progress, shard_disk_shortage};
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{AddDisk, DiskLatency, NodeDisk, NodeDiskState, Redundancy, RemoveDisk, ReplaceDisk, ShardDisks},
    text::bytes,
};
use clap::Subcommand;
use serde::Serialize;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the state, usage and latency of each disk.
    ///
    /// The exit status is 1 if a node did not report its disks.
    #[command(after_help = "Example: bulkhead disk list c1-2")]
    List {
        /// Show only this cell or node, such as c1 or c1-2.
        #[arg(value_name = "CELL_OR_NODE")]
        name: Option<String>,
    },
    /// Add an empty disk to a node, or return a failed disk to service.
    #[command(after_help = "Example: bulkhead disk add c1-2 /var/lib/bulkhead/host/disks/3")]
    Add {
        /// Name of the node, such as c1-2.
        #[arg(value_parser = node)]
        node: (CellId, NodeId),
        /// Mount point of the disk on the node's machine.
        path: String,
        /// Accept a directory that is not a file system of its own.
        #[arg(long)]
        shared_device: bool,
        /// Accept a disk that this node or the node that it replaced has used, and recover its chunks.
        #[arg(long)]
        reuse: bool,
    },
    /// Replace a disk with an empty one.
    ///
    /// The node rebuilds the old disk's chunks from other nodes. The command is refused if the old disk may hold the
    /// last copy of a chunk.
    #[command(after_help = "Example: bulkhead disk replace c1-2 /var/lib/bulkhead/host/disks/3")]
    Replace {
        /// Name of the node, such as c1-2.
        #[arg(value_parser = node)]
        node: (CellId, NodeId),
        /// The old disk: its mount point, or its path in `disk list`.
        disk: String,
        /// Mount point of the new disk, if it differs from that of the old disk.
        #[arg(long, value_name = "PATH")]
        with: Option<String>,
        /// Accept a directory that is not a file system of its own.
        #[arg(long)]
        shared_device: bool,
        /// Replace the disk even if it held the last copy of some objects. Requires an admin token.
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        yes: Yes,
    },
    /// Remove a disk from a node without replacing it.
    ///
    /// The node rebuilds the disk's chunks on its other disks. The command is refused if the disk may hold the last
    /// copy of a chunk.
    #[command(after_help = "Example: bulkhead disk remove c1-2 /var/lib/bulkhead/host/disks/3")]
    Remove {
        /// Name of the node, such as c1-2.
        #[arg(value_parser = node)]
        node: (CellId, NodeId),
        /// The disk's mount point, or its path in `disk list`.
        disk: String,
        /// Remove the disk even if it held the last copy of some objects. Requires an admin token.
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        yes: Yes,
    },
}

fn node(name: &str) -> Result<(CellId, NodeId), &'static str> {
    let parsed = name.rsplit_once('-').and_then(|(cell, id)| Some((cell.parse().ok()?, NodeId(id.parse().ok()?))));
    parsed.ok_or("expected a node name such as c1-2")
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        if !matches!(self, Self::List { .. }) && !api.offers(&cells::ADD_DISK.call).await? {
            return Err(CliError::Refused("the control plane's build cannot change disks; upgrade it first".into()));
        }
        match self {
            Self::List { name } => list(api, name.as_deref()).await,
            Self::Add { node: (cell, node), path, shared_device, reuse } => {
                let disk = api.send(cells::ADD_DISK.of(&cell, &node), &AddDisk { path, shared_device, reuse }).await?;
                Ok(Output::new(format!("Added disk {} to node {cell}-{node}.\n", disk.path), &disk))
            }
            Self::Replace { node: (cell, node), disk, with, shared_device, lost, yes } => {
                let loss = if lost { " Data that exists only on this disk will be lost." } else { "" };
                yes.ask(&format!("This replaces disk {disk} of node {cell}-{node} with an empty disk.{loss}"))?;
                let call = if lost { cells::REPLACE_LOST_DISK } else { cells::REPLACE_DISK };
                let new = api.send(call.of(&cell, &node), &ReplaceDisk { disk, with, shared_device }).await?;
                let text = format!(
                    "Replaced the disk. Node {cell}-{node} now uses {}.\n\
                     Keep the old disk until `bulkhead health` reports no missing copies.\n",
                    new.path
                );
                Ok(Output::new(text, &new))
            }
            Self::Remove { node: (cell, node), disk, lost, yes } => {
                let loss = if lost { " Data that exists only on this disk will be lost." } else { "" };
                yes.ask(&format!("This removes disk {disk} from node {cell}-{node}.{loss}"))?;
                let call = if lost { cells::REMOVE_LOST_DISK } else { cells::REMOVE_DISK };
                let removed = api.send(call.of(&cell, &node), &RemoveDisk { disk }).await?;
                let text = format!(
                    "Removed disk {} from node {cell}-{node}.\n\
                     Keep the disk until `bulkhead health` reports no missing copies.\n",
                    removed.path
                );
                Ok(Output::new(text, &removed))
            }
        }
    }
}

#[derive(Serialize)]
struct NodeDisks {
    node: String,
    disks: Vec<NodeDisk>,
    redundancy: Option<Redundancy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_disks: Option<ShardDisks>,
    /// The reason why the node's disks are not listed.
    unreachable: Option<String>,
}

impl NodeDisks {
    fn of(cell: &CellId, answer: CellNodeStorage) -> Self {
        let (disks, redundancy, shard_disks) =
            answer.storage.map(|one| (one.disks, one.redundancy, one.shard_disks)).unwrap_or_default();
        let older = || format!("the node or the control plane runs an older build; use `bulkhead cell show {cell}`");
        let unreachable = answer.unreachable.or_else(|| disks.is_empty().then(older));
        Self { node: format!("{cell}-{}", answer.node), disks, redundancy, shard_disks, unreachable }
    }
}

async fn list(api: &Connection, name: Option<&str>) -> Result<Output, CliError> {
    let mut nodes = Vec::new();
    for cell in api.call(cells::LIST).await? {
        let id = &cell.cell;
        let is_wanted = |node: NodeId| name.is_none_or(|name| name == id.as_str() || name == format!("{id}-{node}"));
        if cell.nodes.iter().any(|node| is_wanted(node.node)) {
            let answers = api.call(cells::STORAGE.of(id)).await?.nodes;
            nodes.extend(answers.into_iter().filter(|one| is_wanted(one.node)).map(|one| NodeDisks::of(id, one)));
        }
    }
    if let Some(name) = name.filter(|_| nodes.is_empty()) {
        return Err(CliError::Refused(format!("no running cell or node is named {name}; run `bulkhead cell list`")));
    }
    let is_incomplete = nodes.iter().any(|node| node.unreachable.is_some());
    Ok(Output::of(text, nodes.as_slice()).ending_with(is_incomplete.into()))
}

fn text(nodes: &[NodeDisks]) -> String {
    let mut rows = Vec::new();
    let mut notes = String::new();
    for NodeDisks { node, disks, redundancy, shard_disks, unreachable } in nodes {
        for disk in disks {
            rows.push(row(node, disk));
            notes.extend(disk.why.iter().map(|why| format!("{node}: {}: {why}\n", disk.path)));
        }
        notes.extend(redundancy.map(|left| format!("{node}: {}\n", repair_progress(left))));
        notes.extend(shard_disks.and_then(shard_disk_shortage).map(|why| format!("{node} {why}\n")));
        notes.extend(unreachable.iter().map(|why| format!("{node} did not report its disks: {why}\n")));
    }
    let head = ["node", "disk", "state", "size", "free", "live", "chunks", "read p99", "sync p99"];
    let disks = table(head, rows, "No disks were reported.");
    if notes.is_empty() { disks } else { format!("{disks}\n{notes}") }
}

fn row(node: &str, disk: &NodeDisk) -> [String; 9] {
    let size = |size: Option<u64>| size.map_or_else(|| "?".to_owned(), bytes);
    let p99 = |latency: DiskLatency| match latency.samples {
        0 => "-".to_owned(),
        _ => format!("{:.1} ms", latency.p99_microseconds as f64 / 1e3),
    };
    [
        node.to_owned(),
        format!("{}{}", disk.path, if disk.has_index { " (index)" } else { "" }),
        if disk.full && disk.state == NodeDiskState::Healthy { "full" } else { disk.state.name() }.to_owned(),
        size(disk.total_bytes),
        size(disk.free_bytes),
        bytes(disk.live_bytes),
        disk.chunks.to_string(),
        p99(disk.read),
        p99(disk.sync),
    ]
}
