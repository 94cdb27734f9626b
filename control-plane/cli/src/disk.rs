//! `bulkhead disk`: prepares this machine's disks, and lists, adds, replaces and removes the disks of running nodes.

pub mod block_device;
mod fstab;
mod prepare;

use super::{CliError, Connection, GlobalOptions, Output, output::render_table, prompt::Confirmation};
use crate::endpoints::cells;
use bulkhead_api::{
    CellNodeStorage,
    health::{describe_repair_progress, describe_shard_disk_shortage},
};
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{
        AddDisk, DiskLatency, NodeDisk, NodeDiskState, RemoveDisk, RepairProgress, ReplaceDisk, ShardDiskCounts,
    },
    text::format_bytes,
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
    /// Format and mount disks of this machine.
    ///
    /// Only blank devices are formatted. A disk with Bulkhead's data, such as one from a lost host, is mounted as it
    /// is. Each disk is mounted in /var/lib/bulkhead/host/disks and added to /etc/fstab. Requires root, but no
    /// control plane.
    #[command(after_help = "Example: bulkhead disk prepare /dev/sdb /dev/sdc")]
    Prepare(prepare::Prepare),
    /// Add an empty disk to a node, or return a failed disk to service.
    ///
    /// This does not add capacity to the cell. To grow, use `bulkhead cell replace`.
    #[command(after_help = "Example: bulkhead disk add c1-2 /var/lib/bulkhead/host/disks/3")]
    Add {
        /// Name of the node, such as c1-2.
        #[arg(value_parser = parse_node_name)]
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
        #[arg(value_parser = parse_node_name)]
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
        yes: Confirmation,
    },
    /// Remove a disk from a node without replacing it.
    ///
    /// The node rebuilds the disk's chunks on its other disks. The command is refused if the disk may hold the last
    /// copy of a chunk.
    #[command(after_help = "Example: bulkhead disk remove c1-2 /var/lib/bulkhead/host/disks/3")]
    Remove {
        /// Name of the node, such as c1-2.
        #[arg(value_parser = parse_node_name)]
        node: (CellId, NodeId),
        /// The disk's mount point, or its path in `disk list`.
        disk: String,
        /// Remove the disk even if it held the last copy of some objects. Requires an admin token.
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        yes: Confirmation,
    },
}

fn parse_node_name(name: &str) -> Result<(CellId, NodeId), &'static str> {
    let parsed = name.rsplit_once('-').and_then(|(cell, id)| Some((cell.parse().ok()?, NodeId(id.parse().ok()?))));
    parsed.ok_or("expected a node name such as c1-2")
}

impl Command {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        if let Self::Prepare(prepare) = self {
            return prepare.run(options);
        }

        let api = &options.connect()?;

        match self {
            Self::Prepare(_) => unreachable!("handled before connecting"),
            Self::List { name } => list(api, name.as_deref()).await,
            Self::Add { node: (cell, node), path, shared_device, reuse } => {
                let disk = api
                    .call_with_body(
                        cells::ADD_DISK.with_ids(&cell, &node),
                        &AddDisk { path, allow_shared_device: shared_device, allow_reuse: reuse },
                    )
                    .await?;
                let text = format!(
                    "Added disk {} to node {cell}-{node}.\n\
                     This does not add capacity. For a larger cell, see `bulkhead cell replace --help`.\n",
                    disk.path
                );

                Ok(Output::new(text, &disk))
            }
            Self::Replace { node: (cell, node), disk, with, shared_device, lost, yes: confirmation } => {
                let data_loss_warning =
                    loss_warning(api, (&cell, node), &disk, lost && confirmation.will_prompt()).await;
                confirmation.confirm(&format!(
                    "This replaces disk {disk} of node {cell}-{node} with an empty disk.{data_loss_warning}"
                ))?;

                let endpoint = if lost { cells::REPLACE_LOST_DISK } else { cells::REPLACE_DISK };
                let new_disk = api
                    .call_with_body(
                        endpoint.with_ids(&cell, &node),
                        &ReplaceDisk { disk, new_mount_point: with, allow_shared_device: shared_device },
                    )
                    .await?;
                let text = format!(
                    "Replaced the disk. Node {cell}-{node} now uses {}.\n\
                     Keep the old disk until `bulkhead health` reports no missing copies.\n",
                    new_disk.path
                );

                Ok(Output::new(text, &new_disk))
            }
            Self::Remove { node: (cell, node), disk, lost, yes: confirmation } => {
                let data_loss_warning =
                    loss_warning(api, (&cell, node), &disk, lost && confirmation.will_prompt()).await;
                confirmation
                    .confirm(&format!("This removes disk {disk} from node {cell}-{node}.{data_loss_warning}"))?;

                let endpoint = if lost { cells::REMOVE_LOST_DISK } else { cells::REMOVE_DISK };
                let removed_disk = api.call_with_body(endpoint.with_ids(&cell, &node), &RemoveDisk { disk }).await?;
                let text = format!(
                    "Removed disk {} from node {cell}-{node}.\n\
                     Keep the disk until `bulkhead health` reports no missing copies.\n",
                    removed_disk.path
                );

                Ok(Output::new(text, &removed_disk))
            }
        }
    }
}

async fn loss_warning(api: &Connection, (cell, node): (&CellId, NodeId), disk: &str, is_needed: bool) -> String {
    if !is_needed {
        return String::new();
    }
    let amount = crate::deleted_amount::of_disk(api, cell, node, disk).await;
    format!(" Data that exists only on this disk will be lost.\n{amount}")
}

#[derive(Serialize)]
struct NodeDisks {
    node: String,
    disks: Vec<NodeDisk>,
    #[serde(rename = "redundancy")]
    repair_progress: Option<RepairProgress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_disks: Option<ShardDiskCounts>,
    /// The reason that the node's disks are not listed.
    #[serde(rename = "unreachable")]
    no_disk_report_reason: Option<String>,
}

impl NodeDisks {
    fn from_report(cell: &CellId, report: CellNodeStorage) -> Self {
        let (disks, repair_progress, shard_disks) = report
            .storage
            .map(|storage| (storage.disks, storage.repair_progress, storage.shard_disks))
            .unwrap_or_default();
        let no_disk_report_reason = report.unreachable_reason;
        Self { node: format!("{cell}-{}", report.node), disks, repair_progress, shard_disks, no_disk_report_reason }
    }
}

async fn list(api: &Connection, name: Option<&str>) -> Result<Output, CliError> {
    let mut nodes = Vec::new();
    for cell in api.call(cells::LIST).await? {
        let cell_id = &cell.cell;
        let is_selected =
            |node: NodeId| name.is_none_or(|name| name == cell_id.as_str() || name == format!("{cell_id}-{node}"));
        if cell.nodes.iter().any(|node| is_selected(node.node)) {
            let reports = api.call(cells::STORAGE.with_ids(cell_id)).await?.nodes;
            nodes.extend(
                reports
                    .into_iter()
                    .filter(|storage| is_selected(storage.node))
                    .map(|storage| NodeDisks::from_report(cell_id, storage)),
            );
        }
    }

    if let Some(name) = name.filter(|_| nodes.is_empty()) {
        return Err(CliError::Failed(format!("no running cell or node is named {name}; run `bulkhead cell list`")));
    }

    let is_incomplete = nodes.iter().any(|node| node.no_disk_report_reason.is_some());
    Ok(Output::formatted(format_disks, nodes.as_slice()).with_exit_status(is_incomplete.into()))
}

fn format_disks(nodes: &[NodeDisks]) -> String {
    let mut rows = Vec::new();
    let mut notes = String::new();
    for NodeDisks { node, disks, repair_progress, shard_disks, no_disk_report_reason } in nodes {
        for disk in disks {
            rows.push(disk_row(node, disk));
            notes.extend(disk.reason.iter().map(|reason| format!("{node}: {}: {reason}\n", disk.path)));
        }
        notes.extend(
            repair_progress.map(|repair_progress| format!("{node}: {}\n", describe_repair_progress(repair_progress))),
        );
        notes.extend(shard_disks.and_then(describe_shard_disk_shortage).map(|reason| format!("{node} {reason}\n")));
        notes.extend(no_disk_report_reason.iter().map(|reason| format!("{node} did not report its disks: {reason}\n")));
    }

    let headings = ["node", "disk", "state", "size", "free", "live", "chunks", "read p99", "sync p99"];
    let disk_table = render_table(headings, rows, "No disks were reported.");
    if notes.is_empty() { disk_table } else { format!("{disk_table}\n{notes}") }
}

fn disk_row(node: &str, disk: &NodeDisk) -> [String; 9] {
    let format_optional_size = |size: Option<u64>| size.map_or_else(|| "?".to_owned(), format_bytes);
    let format_p99 = |latency: DiskLatency| match latency.samples {
        0 => "-".to_owned(),
        _ => format!("{:.1} ms", latency.p99_microseconds as f64 / 1e3),
    };

    [
        node.to_owned(),
        format!("{}{}", disk.path, if disk.has_index { " (index)" } else { "" }),
        if disk.full && disk.state == NodeDiskState::Healthy { "full" } else { disk.state.name() }.to_owned(),
        format_optional_size(disk.total_bytes),
        format_optional_size(disk.free_bytes),
        format_bytes(disk.live_bytes),
        disk.chunks.to_string(),
        format_p99(disk.read_latency),
        format_p99(disk.sync_latency),
    ]
}
