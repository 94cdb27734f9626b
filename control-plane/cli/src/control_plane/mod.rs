//! `bulkhead control-plane`: saves and recovers the directory (the control plane's database), and replaces control
//! plane nodes.

mod recover;
mod replace;

use super::{CliError, Connection, GlobalOptions, Output, output::format_time};
use crate::{
    endpoints::recovery,
    server_code::{Config, DirectorySnapshot, SnapshotError},
};
use bulkhead_api::RecoveryStatus;
use bulkhead_hosting::{
    bootstrap::{BootstrapMode, CellNodeAddress},
    host_dir::HostDir,
    server_state::ServerState,
};
use bulkhead_model::text::format_count;
use bulkhead_service::{config, durable};
use clap::Subcommand;
pub use recover::config_path;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Prepare an empty control plane to create a new fleet.
    ///
    /// The fleet is created the next time that the control plane starts.
    ///
    /// The control plane does not need to be running.
    #[command(after_help = "Example: bulkhead control-plane begin /etc/bulkhead/control-plane.toml")]
    Begin {
        /// Configuration file of the control plane node.
        config: PathBuf,
    },
    /// Save a snapshot of the directory to a file.
    ///
    /// The directory is the control plane's database of accounts, buckets and cells. The snapshot is taken online and
    /// contains no secrets or object data.
    #[command(after_help = "Example: bulkhead control-plane backup directory.snapshot")]
    Backup {
        /// File to write the snapshot to.
        file: PathBuf,
    },
    /// Recover a lost directory from a snapshot or from the cells.
    ///
    /// Accounts, access keys and buckets that are missing from the snapshot are imported from the cells before routers
    /// are updated. Tenants can keep reading and writing objects during the recovery.
    #[command(after_help = "Example: bulkhead control-plane recover --from-cells")]
    Recover(recover::Recover),
    /// Show the progress of a recovery and any conflicts to resolve.
    #[command(after_help = "Example: bulkhead control-plane recovery")]
    Recovery {
        /// Update routers and allow failovers even though some cells are unreachable.
        ///
        /// Nothing is created, moved or deleted until those cells respond or are written off.
        #[arg(long)]
        finish: bool,
        /// Admin address of a node that the recovery cannot find, such as c1=10.64.0.11:9001. Specify it once per node.
        #[arg(long, value_name = "CELL=ADDRESS", value_parser = recover::parse_cell_address)]
        node: Vec<CellNodeAddress>,
    },
    /// List the background jobs of each control plane node.
    ///
    /// Shows when each job last ran, how long it took and its last error. Most jobs run only on the leader.
    #[command(after_help = "Example: bulkhead control-plane jobs")]
    Jobs,
    /// Replace a control plane node that has lost its data.
    ///
    /// The other control plane nodes must be running.
    #[command(after_help = "Example: bulkhead control-plane replace-node control-plane-2")]
    ReplaceNode(replace::ReplaceNode),
}

impl Command {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        match self {
            Self::Begin { config } => {
                let config: Config = config::load(&config).map_err(|error| CliError::Failed(error.to_string()))?;
                BootstrapMode::NewFleet.save(&config.data)?;
                Ok(Output::message(format!(
                    "The control plane in {} will create a new fleet when it starts.",
                    config.data.display()
                )))
            }
            Self::Jobs => crate::jobs::list_control_plane_jobs(&options.connect()?).await,
            Self::Backup { file } => save_snapshot(&options.connect()?, file).await,
            Self::Recover(recover)
                if HostDir::exists_at(&options.data)
                    && !ServerState::exists_at(&options.data)
                    && recover.config.is_none() =>
            {
                Err(CliError::Failed(
                    "the host agent manages this control plane; follow \"The control plane is lost\" in \
                     docs/operators/servers.md"
                        .into(),
                ))
            }
            Self::ReplaceNode(_) if HostDir::exists_at(&options.data) => {
                Err(CliError::Failed(replace::MANAGED_BY_HOSTS_MESSAGE.into()))
            }
            Self::Recover(recover) => recover.run(options).await,
            Self::Recovery { finish, node } => update_and_show_recovery(&options.connect()?, finish, &node).await,
            Self::ReplaceNode(replace) => replace.run(options).await,
        }
    }
}

async fn save_snapshot(api: &Connection, file: PathBuf) -> Result<Output, CliError> {
    let temp_file = file.with_extension("part");
    let file_error = |error| SnapshotError::File { file: file.clone(), reason: error };
    api.download(recovery::DOWNLOAD_SNAPSHOT.without_ids(), &temp_file).await?;

    // Verify the snapshot before giving it its final name.
    let snapshot = DirectorySnapshot::open(&temp_file)?;
    durable::sync_and_rename(&temp_file, &file).map_err(file_error)?;

    let records = format_count(snapshot.row_count, "record");
    let fleet = snapshot.header.fleet;
    let text = format!("Saved and verified a snapshot of fleet {fleet} ({records}) in {}.\n", file.display());
    Ok(Output::new(text, &snapshot.header))
}

async fn update_and_show_recovery(
    api: &Connection,
    finish: bool,
    nodes: &[CellNodeAddress],
) -> Result<Output, CliError> {
    for node in nodes {
        let _: RecoveryStatus = api.call_with_body(recovery::ADD_NODE, node).await?;
    }
    let status: RecoveryStatus =
        if finish { api.call(recovery::FINISH).await? } else { api.call(recovery::SHOW).await? };
    Ok(Output::formatted(recovery_text, &status))
}

/// Describes the state of a recovery.
fn recovery_text(status: &RecoveryStatus) -> String {
    let mut text = match status.is_complete {
        true => "The directory is consistent with the cells.\n".to_owned(),
        false if status.publishes_routes => "The recovery is on hold. Tenants are served and accounts can fail over, \
            but nothing is created, moved or deleted until it finishes.\n"
            .to_owned(),
        false => "The directory is being compared with the cells. Tenants are served, but no buckets, accounts or \
            cells can be created yet.\n"
            .to_owned(),
    };

    for condition in &status.blockers {
        text.push_str(&format!("Waiting: {condition}\n"));
    }
    for conflict in &status.conflicts {
        text.push_str(&format!("Conflict to resolve: {conflict}\n"));
    }
    text
}

/// Formats the time at which a snapshot was taken.
fn snapshot_time(snapshot: &DirectorySnapshot) -> String {
    format_time(snapshot.header.taken_at)
}
