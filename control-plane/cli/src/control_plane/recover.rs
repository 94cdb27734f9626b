//! `bulkhead control-plane recover`: rebuilds the control plane's lost database (the directory) from a snapshot or from
//! the cells.
//!
//! The command checks the preconditions, records how each node is to initialize its database (its bootstrap mode), and
//! starts the local nodes.

use super::{GlobalOptions, recovery_text, snapshot_time};
use crate::{
    CliError, Output,
    endpoints::recovery,
    host::agent_service::run_as_agent_user,
    limits::CONTROL_PLANE_RECOVERY_WAIT_SECONDS,
    server_code::{Config, DirectorySnapshot, SnapshotError, snapshots},
};
use bulkhead_api::RecoveryStatus;
use bulkhead_hosting::{
    bootstrap::{self, BootstrapError, BootstrapMode, CellNodeAddress},
    host_dir::HostDir,
    limits::POLL_INTERVAL,
    process_record::{ProcessRecord, ProcessRole},
    protocol::CONTROL_PLANE_PROCESS,
    server_state::ServerState,
    takeover,
};
use bulkhead_model::{
    FleetId,
    api::cell::NODE_STATUS,
    text::{format_count, format_duration},
};
use bulkhead_service::{client::Client, config, env::Clock, tls::MutualTls};
use clap::Args;
use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    net::TcpStream,
    path::{Path, PathBuf},
    time::Duration,
};

const NODE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct Recover {
    /// Snapshot file, created automatically or by `bulkhead control-plane backup`.
    #[arg(required_unless_present = "from_cells", conflicts_with = "from_cells")]
    file: Option<PathBuf>,
    /// Rebuild the directory from the cells, without a snapshot.
    ///
    /// API tokens, the audit log, the accounts' allowed regions and all settings except `cell.undo-days` are lost.
    #[arg(long)]
    from_cells: bool,
    /// Admin address of a cell node on another machine, such as c1=10.64.0.11:9001. Specify it once per node.
    #[arg(long, value_name = "CELL=ADDRESS", value_parser = parse_cell_address, requires = "from_cells")]
    node: Vec<CellNodeAddress>,
    /// Configuration file of a control plane that is started by a service manager.
    ///
    /// Run the command on every control plane machine, then start the services. By default, the command recovers and
    /// starts the control plane in the data directory.
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Seconds to wait for completion. The recovery continues in the background.
    #[arg(long, value_name = "SECONDS", default_value_t = CONTROL_PLANE_RECOVERY_WAIT_SECONDS)]
    wait: u64,
}

pub(super) fn parse_cell_address(text: &str) -> Result<CellNodeAddress, String> {
    let parsed = text
        .split_once('=')
        .and_then(|(cell, admin)| Some((cell.parse().ok()?, crate::node::parse_address(admin).ok()?)));
    let (cell, admin) = parsed.ok_or("expected a cell and an admin address, such as c1=10.64.0.11:9001")?;
    Ok(CellNodeAddress { cell, admin })
}

impl Recover {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        if self.config.is_none() && ServerState::exists_at(&options.data) {
            return self.prepare_standalone_server(&HostDir::new(&options.data)?);
        }

        let mut processes = options.process_manager().list()?;
        processes.retain(|process| process.role == ProcessRole::ControlPlane);
        let config_files = match &self.config {
            Some(file) => vec![file.clone()],
            None => processes.iter().filter_map(config_path).collect(),
        };

        if config_files.is_empty() {
            let data = options.data.display();
            return Err(CliError::Failed(format!(
                "no control plane found in {data}; specify its data directory with --data, or its configuration file \
                 with --config"
            )));
        }

        let configs = config_files.iter().map(|file| config::load(file)).collect::<Result<Vec<Config>, _>>();
        let configs = configs.map_err(|error| CliError::Failed(error.to_string()))?;
        let snapshot = self.file.as_deref().map(DirectorySnapshot::open).transpose()?;
        check_preconditions(&configs, &processes)?;
        if let Some(snapshot) = &snapshot {
            check_same_fleet(snapshot.header.fleet, options).await?;
        }
        for config in &configs {
            self.set_bootstrap_mode(&config.data, config.bootstraps_raft_group())?;
        }

        let source = match &snapshot {
            Some(snapshot) => {
                format!("the snapshot of {} ({})", snapshot_time(snapshot), format_count(snapshot.row_count, "record"))
            }
            None => "the cells".into(),
        };

        if self.config.is_some() {
            return Ok(Output::message(format!(
                "The directory will be recovered from {source} when the control plane starts. Run this command on the \
                 other control plane machines, start all of them, and check `bulkhead control-plane recovery`."
            )));
        }

        for process in processes {
            options.process_manager().force_start(process)?;
        }

        eprintln!("Started the control plane. Recovering the directory from {source}.");
        self.wait_for_recovery(options).await
    }

    /// Makes a standalone server recover its directory at its next start.
    fn prepare_standalone_server(&self, host_dir: &HostDir) -> Result<Output, CliError> {
        let data_dir = host_dir.file_path(CONTROL_PLANE_PROCESS);
        if bootstrap::database_path(&data_dir).exists() {
            return Err(BootstrapError::HasData { data_dir }.into());
        }
        if takeover::has_begun(host_dir)? {
            return Err(CliError::Failed(
                "nothing was changed, because the control plane has moved from this server to three hosts. Start the \
                 server as usual, and see \"If the server is lost\" in docs/operators/growing.md"
                    .into(),
            ));
        }

        self.file.as_deref().map(DirectorySnapshot::open).transpose()?;
        run_as_agent_user(host_dir, || self.set_bootstrap_mode(&data_dir, true))?;
        Ok(Output::message("The directory will be recovered when the server starts. Start the server as usual."))
    }

    /// Sets a node's bootstrap mode. The node that forms the Raft group loads the directory, and the others join it.
    fn set_bootstrap_mode(&self, data_dir: &Path, forms_group: bool) -> Result<(), CliError> {
        let mode = match (&self.file, forms_group) {
            (_, false) => BootstrapMode::Join,
            (None, true) => BootstrapMode::FromCells { nodes: self.node.clone() },
            (Some(file), true) => {
                let destination = bootstrap::snapshot_path(data_dir);
                let copy_snapshot = |destination: &mut dyn std::io::Write| {
                    let result =
                        fs::File::open(file).and_then(|mut source_file| std::io::copy(&mut source_file, destination));
                    result.map(drop).map_err(|error| SnapshotError::File { file: file.clone(), reason: error })
                };

                snapshots::write_atomically(data_dir, &destination, copy_snapshot)?;
                BootstrapMode::FromSnapshot
            }
        };

        Ok(mode.save(data_dir)?)
    }

    /// Waits for the recovery to finish and prints what is blocking it.
    async fn wait_for_recovery(&self, options: &GlobalOptions) -> Result<Output, CliError> {
        let clock = Clock::system();
        let api = options.connect()?;
        let deadline = clock.now() + Duration::from_secs(self.wait);
        let mut printed_blockers = Vec::new();
        loop {
            let status: Result<RecoveryStatus, CliError> = api.call(recovery::SHOW).await;
            match status {
                Ok(status) if status.is_complete => return Ok(Output::formatted(recovery_text, &status)),
                Ok(status) if status.blockers != printed_blockers && clock.now() < deadline => {
                    status.blockers.iter().for_each(|condition| eprintln!("Waiting: {condition}"));
                    printed_blockers = status.blockers;
                }
                Ok(_) | Err(_) if clock.now() < deadline => {}
                Err(error) => return Err(error),
                Ok(status) => {
                    let wait_time = format_duration(Duration::from_secs(self.wait));
                    let message = format!(
                        "the recovery is still running after {wait_time}, so its result is not known yet. {}",
                        recovery_text(&status)
                    );
                    return Err(CliError::Failed(message));
                }
            }

            std::io::stderr().flush().unwrap_or_default();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the value of `--config` in a process's command line.
pub fn config_path(process: &ProcessRecord) -> Option<PathBuf> {
    let index = process.argv.iter().position(|argument| argument == "--config")?;
    process.argv.get(index + 1).map(PathBuf::from)
}

/// Fails if the control plane is running or still has its database. Called before anything is written.
fn check_preconditions(configs: &[Config], processes: &[ProcessRecord]) -> Result<(), CliError> {
    let running_node = processes.iter().find(|process| process.is_alive()).map(|process| process.name.clone());
    let is_listening = |config: &&Config| TcpStream::connect_timeout(&config.api, NODE_CHECK_TIMEOUT).is_ok();
    let running_node =
        running_node.or_else(|| configs.iter().find(is_listening).map(|config| format!("at {}", config.api)));
    if let Some(name) = running_node {
        return Err(CliError::Failed(format!(
            "cannot recover because the control plane is running ({name}) and its directory is newer than any \
             snapshot. If only one node has lost its data, use `bulkhead control-plane replace-node`"
        )));
    }

    let config_with_data = configs.iter().find(|config| bootstrap::database_path(&config.data).exists());
    config_with_data.map_or(Ok(()), |config| Err(BootstrapError::HasData { data_dir: config.data.clone() }.into()))
}

/// Rejects a snapshot of another fleet. Only cells on this machine can be checked.
async fn check_same_fleet(snapshot_fleet: FleetId, options: &GlobalOptions) -> Result<(), CliError> {
    let mut tokens = BTreeMap::new();
    for process in options
        .process_manager()
        .list()?
        .into_iter()
        .filter(|process| process.role == ProcessRole::Cell && process.is_alive())
    {
        let (Some(cell), Some(admin)) = (process.cell, process.addresses.get("admin")) else { continue };
        let file = options.data.join("cells").join(cell.as_str()).join("admin.token");
        let token = tokens.entry(cell.clone()).or_insert_with(|| config::read_token(&file).ok()).clone();
        let client = Client::new(token.as_ref(), options.mutual_tls()?.as_ref().map(MutualTls::client_config));
        let response = client.call_endpoint(*admin, NODE_STATUS, &(), NODE_CHECK_TIMEOUT).await;

        if let Some(fleet) = response.ok().and_then(|status| status.fleet).filter(|fleet| *fleet != snapshot_fleet) {
            return Err(CliError::Failed(format!(
                "the snapshot is of fleet {snapshot_fleet}, but cell {cell} belongs to fleet {fleet}; use a snapshot \
                 of that fleet. Nothing was changed"
            )));
        }
    }

    Ok(())
}
