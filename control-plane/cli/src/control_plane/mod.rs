//! `bulkhead control-plane`: snapshots of the directory, its recovery, and its nodes.

mod recover;
mod replace;

use super::{CliError, Connection, Output, Settings, output::time};
use crate::endpoints::recovery;
use bulkhead_control_plane::{
    bootstrap::{BootstrapMode, CellAt},
    config::Config,
    provision::hosts::home::Home,
    recovery::snapshot::{DirectorySnapshot, SnapshotError},
};
use bulkhead_model::api::control_plane::Recovery;
use bulkhead_service::{config, durable};
use clap::Subcommand;
pub use recover::config_of;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// State that a control plane without data begins a new fleet when it starts next, as `--new-fleet` does. Needs no running control plane.
    #[command(after_help = "Example: bulkhead control-plane begin /etc/bulkhead/control-plane.toml")]
    Begin {
        /// The configuration file of the control plane's node.
        config: PathBuf,
    },
    /// Write a snapshot of the directory of accounts, buckets and cells to a file, while the control plane runs. It holds no secrets and no object data.
    #[command(after_help = "Example: bulkhead control-plane backup directory.copy")]
    Backup { file: PathBuf },
    /// Recover a lost directory from a snapshot, or from the cells alone. Accounts, keys and buckets that the cells have and the snapshot lacks are taken
    /// over, before anything is published. Tenants go on working meanwhile.
    #[command(after_help = "Example: bulkhead control-plane recover --from-cells")]
    #[command(alias = "restore")]
    Recover(recover::Recover),
    /// Show whether the directory has everything that the cells hold, and what somebody has to settle.
    #[command(after_help = "Example: bulkhead control-plane recovery")]
    Recovery {
        /// Publish the routing table and allow failovers although some cells do not answer. Nothing is created, moved or deleted until those cells
        /// answer or are written off.
        #[arg(long)]
        finish: bool,
        /// A node of a cell that the recovery cannot find: the cell's name and the node's admin address, such as c1=10.64.0.11:9001. Repeat it for
        /// every node of the cell.
        #[arg(long, value_parser = recover::cell_at)]
        node: Vec<CellAt>,
    },
    /// Show the background jobs of each node: when each last ran, how long it took, and its last error. Most jobs work only on the leader.
    #[command(after_help = "Example: bulkhead control-plane jobs")]
    Jobs,
    /// Replace a node of the control plane that has lost its data, while the others run.
    #[command(after_help = "Example: bulkhead control-plane replace-node 2")]
    ReplaceNode(replace::ReplaceNode),
}

impl Command {
    pub async fn run(self, settings: &Settings) -> Result<Output, CliError> {
        match self {
            Self::Begin { config } => {
                let config: Config = config::load(&config).map_err(|error| CliError::Refused(error.to_string()))?;
                BootstrapMode::NewFleet.state(&config.data)?;
                Ok(Output::done(format!(
                    "The control plane in {} begins a new fleet when it starts.",
                    config.data.display()
                )))
            }
            Self::Jobs => crate::jobs::of_control_plane(&settings.connect()?).await,
            Self::Backup { file } => backup(&settings.connect()?, file).await,
            Self::Recover(recover) if Home::is_at(&settings.data) && recover.config.is_none() => Err(CliError::Refused(
                "on a host, the agent starts the control plane: see \"The control plane is lost\" in docs/operators/servers.md".into(),
            )),
            Self::ReplaceNode(_) if Home::is_at(&settings.data) => Err(CliError::Refused(
                "on hosts, a node goes with its host: `bulkhead host remove NAME`, then `bulkhead host invite --control-plane`".into(),
            )),
            Self::Recover(recover) => recover.run(settings).await,
            Self::Recovery { finish, node } => recovery(&settings.connect()?, finish, &node).await,
            Self::ReplaceNode(replace) => replace.run(settings).await,
        }
    }
}

async fn backup(api: &Connection, file: PathBuf) -> Result<Output, CliError> {
    let temporary = file.with_extension("part");
    let failed = |why| SnapshotError::File { file: file.clone(), why };
    api.download(recovery::SNAPSHOT.target(), &temporary).await?;
    // Only a copy that can be read back gets its name.
    let copy = DirectorySnapshot::open(&temporary)?;
    durable::publish(&temporary, &file).map_err(failed)?;
    let (records, fleet) = (copy.rows, copy.header.fleet);
    let text = format!("{} has {records} records of fleet {fleet}, and was read back.\n", file.display());
    Ok(Output::new(text, &copy.header))
}

async fn recovery(api: &Connection, finish: bool, nodes: &[CellAt]) -> Result<Output, CliError> {
    for node in nodes {
        let _: Recovery = api.send(recovery::ADD_NODE, node).await?;
    }
    let known: Recovery = if finish { api.call(recovery::FINISH).await? } else { api.call(recovery::SHOW).await? };
    Ok(Output::of(text, &known))
}

/// The state of a recovery in words.
fn text(known: &Recovery) -> String {
    let mut text = match known.whole {
        true => "The directory has everything that the cells hold.\n".to_owned(),
        false if known.publishes => "The recovery waits for cells. Tenants are served and accounts can fail over; nothing is created, moved or deleted until every cell has answered or is written off.\n".to_owned(),
        false => "The directory is being compared with the cells. Tenants are served; no bucket, account or cell is created until it ends.\n".to_owned(),
    };
    for waits in &known.waits_for {
        text.push_str(&format!("waits: {waits}\n"));
    }
    for conflict in &known.conflicts {
        text.push_str(&format!("to be settled by you: {conflict}\n"));
    }
    text
}

/// When a copy was taken, for messages.
fn taken(copy: &DirectorySnapshot) -> String {
    time(copy.header.taken)
}
