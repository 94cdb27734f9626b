//! `bulkhead cell`: creates, inspects and removes cells. Creating a cell from a blueprint is called stamping.

mod blueprint_choice;
mod replace;

use super::{
    CliError, Connection, Output, cell_load, cell_recovery, cell_storage, damage, fleet, jobs, lifecycle, moves,
    operation::{self, WaitOption},
    output::{format_time, key_value_lines, render_table},
    prompt::{Confirmation, TypedConfirmation},
    quarantine, replace_node, write_off,
};
use crate::endpoints::cells;
use bulkhead_api::{Cell, CellState, CellStorage, Operation};
use bulkhead_hosting::protocol::node_name;
use bulkhead_model::{AccountId, CellId, api::typed_endpoint::Endpoint};
use clap::Subcommand;
use serde::Serialize;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cell from a blueprint.
    ///
    /// Starts the nodes, certifies the cell with a load test and opens it to accounts. Run the command again to keep
    /// waiting, or to retry after a failure.
    #[command(after_help = "Example: bulkhead cell stamp --name c3 --region eu-west")]
    Stamp {
        /// Name of the new cell: up to 32 lowercase letters, digits and hyphens.
        #[arg(long)]
        name: CellId,
        /// Name of a blueprint, or path to a .toml file. Default: on hosts, fitted to their spare disks; otherwise the
        /// configured one, or that of the newest cell.
        #[arg(long)]
        blueprint: Option<String>,
        /// Region of the cell. Default: the control plane's region.
        #[arg(long)]
        region: Option<String>,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Replace a cell with a larger or erasure-coded one.
    ///
    /// Checks the space, stamps and certifies a new cell, moves all accounts and standbys to it, and retires the old
    /// cell. The accounts stay online. Run the command again to continue after an interruption.
    #[command(after_help = "Example: bulkhead cell replace c1 --blueprint fit --erasure 5+4")]
    Replace(replace::ReplaceCommand),
    /// Retry stamping a cell after a failure.
    #[command(after_help = "Example: bulkhead cell resume c3")]
    Resume {
        /// Name of the cell.
        cell: CellId,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Remove a cell that failed or is still being stamped.
    ///
    /// Stops the cell's processes and deletes their files. The name can be reused.
    #[command(after_help = "Example: bulkhead cell teardown c3")]
    Teardown {
        /// Name of the cell.
        cell: CellId,
        #[command(flatten)]
        yes: Confirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// List all cells.
    #[command(after_help = "Example: bulkhead cell list")]
    List,
    /// Show a cell's state, nodes and storage.
    ///
    /// Includes each node's disk space, missing and damaged chunks, and scrub and repair progress.
    #[command(after_help = "Example: bulkhead cell show c1")]
    Show {
        /// Name of the cell.
        cell: CellId,
    },
    /// List objects that are damaged on every node of a cell.
    #[command(after_help = "Example: bulkhead cell damaged c1")]
    Damaged {
        /// Name of the cell. Default: all cells.
        cell: Option<CellId>,
    },
    /// Print a cell's signed load test certificate.
    ///
    /// Verify the certificate with `bulkhead-loadtest verify`.
    #[command(after_help = "Example: bulkhead cell certificate c1")]
    Certificate {
        /// Name of the cell.
        cell: CellId,
    },
    /// Upload a load test certificate for a cell.
    #[command(after_help = "Example: bulkhead cell certify c1 --certificate certificate.json")]
    Certify {
        /// Name of the cell.
        cell: CellId,
        /// Certificate file created by `bulkhead-loadtest certify`.
        #[arg(long)]
        certificate: PathBuf,
    },
    /// Stop placing new accounts in a cell.
    ///
    /// Accounts that are already in the cell are not affected.
    #[command(after_help = "Example: bulkhead cell close c1")]
    Close {
        /// Name of the cell.
        cell: CellId,
    },
    /// Reopen a closed cell to new accounts.
    #[command(after_help = "Example: bulkhead cell open c1")]
    Open {
        /// Name of the cell.
        cell: CellId,
    },
    /// Move all accounts out of a cell so that it can be retired.
    ///
    /// Accounts move a few at a time. Once the cell is empty, it is closed permanently; until then, `bulkhead cell
    /// open` cancels the drain. Run the command again to keep waiting.
    #[command(after_help = "Example: bulkhead cell drain c1")]
    Drain {
        /// Name of the cell.
        cell: CellId,
        #[command(flatten)]
        yes: Confirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Remove a drained cell.
    ///
    /// The cell's name cannot be reused.
    #[command(after_help = "Example: bulkhead cell retire c1")]
    Retire {
        /// Name of the cell.
        cell: CellId,
        #[command(flatten)]
        yes: Confirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Permanently remove a lost cell and its accounts.
    ///
    /// Frees the accounts' bucket names, access keys and email addresses, and removes the cell's machines and files.
    /// This cannot be undone. The command fails if any node of the cell still responds and has data.
    ///
    /// Stop the cell's nodes first if they may be running but disconnected, or the writes that they accept are lost.
    /// `--yes` confirms that no client can reach them.
    #[command(after_help = "Example: bulkhead cell write-off c1")]
    WriteOff {
        /// Name of the cell.
        cell: CellId,
        /// Give up the data of a cell that was written off earlier, and whose nodes have returned.
        #[arg(long)]
        discard_writes: bool,
        #[command(flatten)]
        name: TypedConfirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Recover a cell that has lost most of its voters from the newest surviving index.
    ///
    /// First start every node that still has its index, because the others can never rejoin the cell. Changes that no
    /// running node has are lost. If the cell has already been recovered, this only shows the result.
    #[command(after_help = "Example: bulkhead cell recover c1")]
    Recover {
        /// Name of the cell.
        cell: CellId,
        /// Serve this account although the recovered cell may lack its older data. Can be repeated.
        #[arg(long, value_name = "ACCOUNT_ID")]
        accept_incomplete: Vec<AccountId>,
        #[command(flatten)]
        name: TypedConfirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// List the accounts and buckets that were written off with a cell.
    #[command(after_help = "Example: bulkhead cell written-off c1")]
    WrittenOff {
        /// Name of the cell.
        cell: CellId,
    },
    /// Replace a node (same as `bulkhead node replace`).
    #[command(after_help = "Example: bulkhead cell replace-node c1-2")]
    ReplaceNode(replace_node::ReplaceNodeCommand),
    /// Show the load on each node and the most throttled accounts.
    #[command(after_help = "Example: bulkhead cell load c1")]
    Load {
        /// Name of the cell.
        cell: CellId,
    },
    /// List each node's background jobs, progress and errors.
    #[command(after_help = "Example: bulkhead cell jobs c1")]
    Jobs {
        /// Name of the cell.
        cell: CellId,
    },
    /// Show the results of the latest daily lifecycle pass.
    ///
    /// For each lifecycle rule, shows how many objects expired and how many were protected by object lock.
    #[command(after_help = "Example: bulkhead cell lifecycle c1")]
    Lifecycle {
        /// Name of the cell.
        cell: CellId,
    },
    /// List requests that are blocked because they crashed a node.
    #[command(after_help = "Example: bulkhead cell quarantine c1")]
    Quarantine {
        /// Name of the cell.
        cell: CellId,
    },
    /// Release a request from quarantine.
    ///
    /// The request is quarantined again if it causes more crashes.
    #[command(after_help = "Example: bulkhead cell lift c1 00c0ffee00c0ffee")]
    Lift {
        /// Name of the cell.
        cell: CellId,
        /// Fingerprint of the request, from the SHAPE column of `bulkhead cell quarantine`.
        shape: String,
    },
}

/// The JSON output of `cell show`.
#[derive(Debug, Serialize)]
struct CellWithStorage {
    #[serde(flatten)]
    cell: Cell,
    storage: CellStorage,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Stamp { name, blueprint, region, wait } => {
                let started_operation =
                    Box::pin(blueprint_choice::stamp(api, &name, blueprint.as_deref(), region)).await?;
                wait_until_stamped(api, &name, started_operation, wait).await
            }
            Self::Replace(command) => Box::pin(command.run(api)).await,
            Self::Resume { cell, wait } => {
                let started_operation = api.call(cells::RESUME.with_ids(&cell)).await?;
                wait_until_stamped(api, &cell, started_operation, wait).await
            }
            Self::Teardown { cell, yes: confirmation, wait } => {
                remove_cell(api, &cell, cells::TEAR_DOWN, confirmation, wait).await
            }
            Self::Retire { cell, yes: confirmation, wait } => {
                remove_cell(api, &cell, cells::RETIRE, confirmation, wait).await
            }
            Self::WriteOff { cell, name: confirmation, discard_writes: true, .. } => {
                write_off::discard_unsent_writes(api, &cell, confirmation).await
            }
            Self::WriteOff { cell, name: confirmation, wait, .. } => {
                write_off::start(api, &cell, confirmation, wait).await
            }
            Self::Recover { cell, accept_incomplete, name: confirmation, wait } => {
                cell_recovery::run(api, &cell, &accept_incomplete, confirmation, wait).await
            }
            Self::WrittenOff { cell } => write_off::list(api, &cell).await,
            Self::Show { cell } => show(api, &cell).await,
            Self::Damaged { cell } => damage::list(api, cell).await,
            Self::Certificate { cell } => {
                let document = api.call_for_text(cells::CERTIFICATE.with_ids(&cell)).await?;
                let json: serde_json::Value = serde_json::from_str(&document).unwrap_or_default();
                Ok(Output::new(document, &json))
            }
            Self::Certify { cell, certificate } => {
                let document = std::fs::read_to_string(&certificate)
                    .map_err(|error| CliError::Failed(format!("{} cannot be read: {error}", certificate.display())))?;
                let document = document.trim_start_matches('\u{feff}').to_owned();
                cell_output(api.send_raw_json(cells::SET_CERTIFICATE.with_ids(&cell), document).await?)
            }
            Self::Close { cell } => cell_output(api.call(cells::CLOSE.with_ids(&cell)).await?),
            Self::Open { cell } => cell_output(api.call(cells::OPEN.with_ids(&cell)).await?),
            Self::Drain { cell, yes: confirmation, wait } => {
                confirmation
                    .confirm(&format!("This moves all accounts out of cell {cell} and closes it permanently."))?;
                damage::fail_if_drained_accounts_damaged(
                    api,
                    &cell,
                    cell_output(moves::drain(api, &cell, wait).await?)?,
                )
                .await
            }
            Self::ReplaceNode(replace) => replace.run(api).await,
            Self::Load { cell } => cell_load::show(api, &cell).await,
            Self::Jobs { cell } => {
                let nodes = api.call(cells::JOBS.with_ids(&cell)).await?;
                Ok(Output::new(jobs::format_cell_jobs(cell.as_str(), &nodes), &nodes))
            }
            Self::Lifecycle { cell } => lifecycle::show(api, &cell).await,
            Self::Quarantine { cell } => quarantine::list(api, &cell).await,
            Self::Lift { cell, shape } => quarantine::lift(api, &cell, &shape).await,
            Self::List => Ok(Output::formatted(format_cell_list, &api.call(cells::LIST).await?)),
        }
    }
}

fn cell_output(cell: Cell) -> Result<Output, CliError> {
    Ok(Output::formatted(format_cell, &cell))
}

async fn show(api: &Connection, cell: &CellId) -> Result<Output, CliError> {
    let details = api.call(cells::SHOW.with_ids(&cell)).await?;
    let storage = api.call(cells::STORAGE.with_ids(&cell)).await?;
    let text = format!("{}\n{}", format_cell(&details), cell_storage::format_storage(cell, &storage));
    Ok(Output::new(text, &CellWithStorage { cell: details, storage }))
}

/// Waits for the operation that creates a cell, then shows the cell.
pub async fn wait_until_stamped(
    api: &Connection,
    cell: &CellId,
    started_operation: Operation,
    wait: WaitOption,
) -> Result<Output, CliError> {
    let hint = format!(
        "\nResume with `bulkhead cell resume {cell}`, or remove the cell with `bulkhead cell teardown {cell}`."
    );
    operation::watch(api, started_operation, wait, &hint).await?;
    cell_output(api.call(cells::SHOW.with_ids(&cell)).await?)
}

async fn remove_cell(
    api: &Connection,
    cell: &CellId,
    endpoint: Endpoint<(), Operation, 1>,
    confirmation: Confirmation,
    wait: WaitOption,
) -> Result<Output, CliError> {
    if confirmation.will_prompt() {
        let details = api.call(cells::SHOW.with_ids(&cell)).await?;
        confirmation
            .confirm(&format!("{}\nThis removes the cell, including its machines and files.", format_cell(&details)))?;
    }
    let started_operation = api.call(endpoint.with_ids(cell)).await?;
    let watched_operation = operation::watch(api, started_operation, wait, "").await?;
    Ok(Output::formatted(operation::format_after_watch, &watched_operation))
}

fn format_cell_list(cells: &[Cell]) -> String {
    let format_row = |cell: &Cell| {
        [
            cell.cell.to_string(),
            fleet::format_state(&cell.state, cell.down_reason.as_ref()),
            cell.blueprint.clone(),
            cell.region.clone(),
            fleet::format_certificate(&cell.certificate),
            cell.nodes.len().to_string(),
            cell.account_count.to_string(),
            format_time(cell.created_at),
        ]
    };

    let rows = cells.iter().map(format_row);
    let empty_message = "There are no cells yet; stamp one with `bulkhead cell stamp --name c1`.";
    render_table(
        ["cell", "state", "blueprint", "region", "certificate", "nodes", "accounts", "created"],
        rows,
        empty_message,
    )
}

/// Formats one cell and its nodes.
pub fn format_cell(cell: &Cell) -> String {
    let mut rows = vec![
        ("cell", cell.cell.to_string()),
        ("state", fleet::format_state(&cell.state, cell.down_reason.as_ref())),
        ("blueprint", format!("{} ({})", cell.blueprint, cell.blueprint_hash)),
        ("region", cell.region.clone()),
        ("certificate", fleet::format_certificate(&cell.certificate)),
        ("accounts", cell.account_count.to_string()),
        ("accepts accounts", cell.closed_reason.clone().map_or_else(|| "yes".into(), |reason| format!("no: {reason}"))),
        ("created", format_time(cell.created_at)),
    ];

    if let Some(purpose) = &cell.purpose {
        let predecessor = cell.successor_of.as_ref().map(|old| format!(" of {old}")).unwrap_or_default();
        rows.push(("purpose", format!("{purpose}{predecessor}")));
    }
    if !cell.shares_hosts_with.is_empty() {
        let names: Vec<_> = cell.shares_hosts_with.iter().map(CellId::as_str).collect();
        rows.push(("shares hosts with", names.join(", ")));
    }

    if let CellState::Failed { reason } = &cell.state {
        rows.push(("cause", reason.clone()));
    }
    if let Some(replacement) = &cell.replacement {
        rows.push(("replacement", replace_node::describe_progress(&cell.cell, replacement).trim_end().into()));
    }
    format!("{}\n{}", key_value_lines(&rows), nodes_text(cell))
}

/// Formats the table of nodes. Slots and roles are shown only if an AZ has several nodes.
fn nodes_text(cell: &Cell) -> String {
    let rows = cell.nodes.iter().map(|node| {
        [
            node_name(&cell.cell, node.node),
            node.az.to_string(),
            node.s3.to_string(),
            node.admin.to_string(),
            node.peer.to_string(),
        ]
    });

    if cell.roles.is_empty() || cell.nodes.iter().skip(1).all(|node| node.az != cell.nodes[0].az) {
        return render_table(["node", "az", "s3", "admin", "peer"], rows, "The cell has no nodes.");
    }

    let rows = rows.zip(&cell.nodes).map(|([name, az, s3, admin, peer], node)| {
        let (slot, role) = match cell.roles.iter().find(|role| role.node == node.node) {
            Some(role) => (role.slot.to_string(), if role.is_voter { "voter" } else { "learner" }),
            None => ("-".into(), "-"),
        };
        [name, az, s3, admin, peer, slot, role.into()]
    });

    render_table(["node", "az", "s3", "admin", "peer", "slot", "role"], rows, "")
}
