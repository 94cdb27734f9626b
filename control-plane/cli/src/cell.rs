//! `bulkhead cell`.

use super::{
    CliError, Connection, Output, damage, fleet, jobs, lifecycle, load, moves,
    operation::{self, Wait},
    output::{facts, table, time},
    quarantine,
    question::{TypedName, Yes},
    replace, storage, write_off,
};
use crate::endpoints::cells;
use bulkhead_control_plane::http::endpoint::Endpoint;
use bulkhead_model::{
    CellId,
    api::control_plane::{Cell, CellState, CellStorage, Operation, StampCell},
};
use clap::Subcommand;
use serde::Serialize;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cell from a blueprint: start its nodes, form their Raft group, certify the cell and open it to accounts. Prints each step
    /// and waits until the cell is open. Repeat the command to keep waiting, or to resume a cell that failed.
    #[command(after_help = "Example: bulkhead cell stamp --blueprint dev --region eu-west --name c3")]
    Stamp {
        /// Name of the new cell: 1 to 32 of a-z, 0-9 and '-'.
        #[arg(long)]
        name: CellId,
        /// Name of a blueprint that the control plane has, or a file that ends in .toml.
        #[arg(long, default_value = "dev")]
        blueprint: String,
        /// Region of the cell. Default: the control plane's region.
        #[arg(long)]
        region: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Resume the creation of a cell that failed.
    #[command(after_help = "Example: bulkhead cell resume c3")]
    Resume {
        cell: CellId,
        #[command(flatten)]
        wait: Wait,
    },
    /// Remove a cell that failed or is still being created, with its processes, directories and ports. Its name may be used again.
    #[command(after_help = "Example: bulkhead cell teardown c3")]
    Teardown {
        cell: CellId,
        #[command(flatten)]
        yes: Yes,
        #[command(flatten)]
        wait: Wait,
    },
    /// List all cells.
    #[command(after_help = "Example: bulkhead cell list")]
    List,
    /// Show a cell and its nodes: disk space, missing and damaged chunks, scrub and repair.
    #[command(after_help = "Example: bulkhead cell show c1")]
    Show { cell: CellId },
    /// List the objects that are damaged on all nodes of a cell. Without a cell, those of all cells.
    #[command(after_help = "Example: bulkhead cell damaged c1")]
    Damaged { cell: Option<CellId> },
    /// Print a cell's signed certificate. `bulkhead-loadtest verify` checks it.
    #[command(after_help = "Example: bulkhead cell certificate c1")]
    Certificate { cell: CellId },
    /// Upload a certificate that you made with `bulkhead-loadtest certify`. An invalid certificate is refused.
    #[command(after_help = "Example: bulkhead cell certify c1 --certificate certificate.json")]
    Certify {
        cell: CellId,
        /// Certificate file that `bulkhead-loadtest certify` wrote.
        #[arg(long)]
        certificate: PathBuf,
    },
    /// Place no new accounts in a cell. The accounts it has are not affected.
    #[command(after_help = "Example: bulkhead cell close c1")]
    Close { cell: CellId },
    /// Place new accounts in a closed cell again.
    #[command(after_help = "Example: bulkhead cell open c1")]
    Open { cell: CellId },
    /// Move all accounts of a cell to other cells, a few at a time, then close it permanently so that it can be retired. Until then `cell open` stops the
    /// drain. Repeat the command to keep waiting.
    #[command(after_help = "Example: bulkhead cell drain c1")]
    Drain {
        cell: CellId,
        #[command(flatten)]
        wait: Wait,
    },
    /// Remove a drained cell. Its name is never used again.
    #[command(after_help = "Example: bulkhead cell retire c1")]
    Retire {
        cell: CellId,
        #[command(flatten)]
        yes: Yes,
        #[command(flatten)]
        wait: Wait,
    },
    /// Give up a cell whose data is lost, with its accounts. Frees their bucket names, keys and email addresses, and removes the cell's machines
    /// and files. Cannot be undone. Refused while any node of the cell answers and has data.
    #[command(after_help = "Example: bulkhead cell write-off c1")]
    WriteOff {
        cell: CellId,
        #[command(flatten)]
        name: TypedName,
        #[command(flatten)]
        wait: Wait,
    },
    /// List the accounts that were written off with a cell, and the bucket names that they had.
    #[command(after_help = "Example: bulkhead cell written-off c1")]
    WrittenOff { cell: CellId },
    /// Replace a node: the same as `bulkhead node replace`.
    #[command(after_help = "Example: bulkhead cell replace-node --cell c1 --node 1")]
    ReplaceNode(replace::Replace),
    /// Show the load on each node of a cell, and the accounts whose requests wait or are refused most.
    #[command(after_help = "Example: bulkhead cell load c1")]
    Load { cell: CellId },
    /// List the background jobs of each node: what they are doing, how far they are, and what failed last.
    #[command(after_help = "Example: bulkhead cell jobs c1")]
    Jobs { cell: CellId },
    /// Show what lifecycle rules deleted in each bucket of a cell in the last daily pass, and what object lock kept.
    #[command(after_help = "Example: bulkhead cell lifecycle c1")]
    Lifecycle { cell: CellId },
    /// List the requests that a cell refuses for a while because its processes crashed while executing them.
    #[command(after_help = "Example: bulkhead cell quarantine c1")]
    Quarantine { cell: CellId },
    /// Take a request out of quarantine. If processes crash on it again, it is quarantined again.
    #[command(after_help = "Example: bulkhead cell lift c1 00c0ffee00c0ffee")]
    Lift {
        cell: CellId,
        /// Shape of the request: 16 hex digits, shown by `bulkhead cell quarantine`.
        shape: String,
    },
}

/// The JSON of `cell show`.
#[derive(Debug, Serialize)]
struct Shown {
    #[serde(flatten)]
    cell: Cell,
    storage: CellStorage,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::Stamp { name, blueprint, region, wait } => {
                let (blueprint, blueprint_text) = super::blueprint::named(&blueprint)?;
                let begun = api
                    .send(cells::STAMP, &StampCell { name: name.clone(), blueprint, region, blueprint_text })
                    .await?;
                stamped(api, &name, begun, wait).await
            }
            Self::Resume { cell, wait } => {
                let begun = api.call(cells::RESUME.of(&cell)).await?;
                stamped(api, &cell, begun, wait).await
            }
            Self::Teardown { cell, yes, wait } => removed(api, &cell, cells::TEAR_DOWN, yes, wait).await,
            Self::Retire { cell, yes, wait } => removed(api, &cell, cells::RETIRE, yes, wait).await,
            Self::WriteOff { cell, name, wait } => write_off::begin(api, &cell, name, wait).await,
            Self::WrittenOff { cell } => write_off::list(api, &cell).await,
            Self::Show { cell } => show(api, &cell).await,
            Self::Damaged { cell } => damage::list(api, cell).await,
            Self::Certificate { cell } => {
                let document = api.text(cells::CERTIFICATE.of(&cell)).await?;
                let programs: serde_json::Value = serde_json::from_str(&document).unwrap_or_default();
                Ok(Output::new(document, &programs))
            }
            Self::Certify { cell, certificate } => {
                let document = std::fs::read_to_string(&certificate)
                    .map_err(|why| CliError::Refused(format!("{} cannot be read: {why}", certificate.display())))?;
                one(api.send_text(cells::SET_CERTIFICATE.of(&cell), document).await?)
            }
            Self::Close { cell } => one(api.call(cells::CLOSE.of(&cell)).await?),
            Self::Open { cell } => one(api.call(cells::OPEN.of(&cell)).await?),
            Self::Drain { cell, wait } => {
                damage::check_drain(api, &cell, one(moves::drain(api, &cell, wait).await?)?).await
            }
            Self::ReplaceNode(replace) => replace.run(api).await,
            Self::Load { cell } => Ok(Output::of(load::text, &api.call(cells::LOAD.of(&cell)).await?)),
            Self::Jobs { cell } => Ok(Output::of(jobs::text, &api.call(cells::JOBS.of(&cell)).await?)),
            Self::Lifecycle { cell } => lifecycle::show(api, &cell).await,
            Self::Quarantine { cell } => quarantine::list(api, &cell).await,
            Self::Lift { cell, shape } => quarantine::lift(api, &cell, &shape).await,
            Self::List => Ok(Output::of(list_text, &api.call(cells::LIST).await?)),
        }
    }
}

fn one(cell: Cell) -> Result<Output, CliError> {
    Ok(Output::of(show_text, &cell))
}

async fn show(api: &Connection, cell: &CellId) -> Result<Output, CliError> {
    let one = api.call(cells::SHOW.of(&cell)).await?;
    let storage = api.call(cells::STORAGE.of(&cell)).await?;
    let text = format!("{}\n{}", show_text(&one), storage::text(&storage));
    Ok(Output::new(text, &Shown { cell: one, storage }))
}

/// Waits for the operation that creates a cell, then shows the cell.
pub async fn stamped(api: &Connection, cell: &CellId, begun: Operation, wait: Wait) -> Result<Output, CliError> {
    let hint = format!(
        "\nResume with `bulkhead cell resume {cell}`, or remove the cell with `bulkhead cell teardown {cell}`."
    );
    operation::watch(api, begun, wait, &hint).await?;
    one(api.call(cells::SHOW.of(&cell)).await?)
}

async fn removed(
    api: &Connection,
    cell: &CellId,
    how: Endpoint<(), Operation, 1>,
    yes: Yes,
    wait: Wait,
) -> Result<Output, CliError> {
    if yes.asks() {
        let one = api.call(cells::SHOW.of(&cell)).await?;
        yes.ask(&format!("{}\nThis removes the cell with its machines and files.", show_text(&one)))?;
    }
    let begun = api.call(how.of(cell)).await?;
    let ended = operation::watch(api, begun, wait, "").await?;
    Ok(Output::of(operation::watched_text, &ended))
}

fn list_text(cells: &[Cell]) -> String {
    let row = |one: &Cell| {
        [
            one.cell.to_string(),
            fleet::state(&one.state, one.down.as_ref()),
            one.blueprint.clone(),
            one.region.clone(),
            fleet::certificate(&one.certificate),
            one.nodes.len().to_string(),
            one.accounts.to_string(),
            time(one.created_at),
        ]
    };
    let rows = cells.iter().map(row);
    let hint = "There are no cells yet; stamp one with `bulkhead cell stamp --blueprint dev --name c1`.";
    table(["cell", "state", "blueprint", "region", "certificate", "nodes", "accounts", "created"], rows, hint)
}

/// One cell and its nodes.
pub fn show_text(one: &Cell) -> String {
    let mut shown = vec![
        ("cell", one.cell.to_string()),
        ("state", fleet::state(&one.state, one.down.as_ref())),
        ("blueprint", format!("{} ({})", one.blueprint, one.blueprint_hash)),
        ("region", one.region.clone()),
        ("certificate", fleet::certificate(&one.certificate)),
        ("accounts", one.accounts.to_string()),
        ("takes accounts", one.refuses.clone().map_or_else(|| "yes".into(), |why| format!("no: {why}"))),
        ("created", time(one.created_at)),
    ];
    if let CellState::Failed { why } = &one.state {
        shown.push(("cause", why.clone()));
    }
    if let Some(replacement) = &one.replacement {
        shown.push(("replacement", replace::progress(replacement).trim_end().into()));
    }
    let rows = one
        .nodes
        .iter()
        .map(|n| [n.node.to_string(), n.az.to_string(), n.s3.to_string(), n.admin.to_string(), n.peer.to_string()]);
    let nodes =
        table(["node", "az", "s3", "admin", "peer"], rows, "It has no nodes: they are not planned yet, or removed.");
    format!("{}\n{nodes}", facts(&shown))
}
