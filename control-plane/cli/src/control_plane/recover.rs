//! `bulkhead control-plane recover`: checks the preconditions, sets each node's bootstrap mode and starts the local
//! nodes.

use super::{Settings, taken, text};
use crate::{CliError, Output, endpoints::recovery, limits::RECOVER_WAIT_SECONDS};
use bulkhead_api::Recovery;
use bulkhead_control_plane::{
    config::Config,
    recovery::{
        controller::snapshots,
        snapshot::{DirectorySnapshot, SnapshotError},
    },
};
use bulkhead_hosting::{
    bootstrap::{self, BootstrapError, BootstrapMode, CellAt},
    limits::POLL_PAUSE,
    run_file::{Role, RunFile},
};
use bulkhead_model::{
    FleetId,
    api::cell::NodeStatus,
    text::{count, duration},
};
use bulkhead_service::{client::Client, config, env::Clock, tls::Mutual};
use clap::Args;
use http::Method;
use std::{collections::BTreeMap, fs, io::Write as _, net::TcpStream, path::PathBuf, time::Duration};

const ASK: Duration = Duration::from_secs(2);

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
    #[arg(long, value_name = "CELL=ADDRESS", value_parser = cell_at, requires = "from_cells")]
    node: Vec<CellAt>,
    /// Configuration file of a control plane that is started by a service manager.
    ///
    /// Run the command on every control plane machine, then start the services. By default, the command recovers and
    /// starts the control plane in the data directory.
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Seconds to wait for completion. The recovery continues in the background.
    #[arg(long, value_name = "SECONDS", default_value_t = RECOVER_WAIT_SECONDS)]
    wait: u64,
}

pub(super) fn cell_at(text: &str) -> Result<CellAt, String> {
    let parsed =
        text.split_once('=').and_then(|(cell, admin)| Some((cell.parse().ok()?, crate::node::address(admin).ok()?)));
    let (cell, admin) = parsed.ok_or("expected a cell and an admin address, such as c1=10.64.0.11:9001")?;
    Ok(CellAt { cell, admin })
}

impl Recover {
    pub async fn run(self, settings: &Settings) -> Result<Output, CliError> {
        let mut runs = settings.processes().list()?;
        runs.retain(|run| run.role == Role::ControlPlane);
        let files = match &self.config {
            Some(file) => vec![file.clone()],
            None => runs.iter().filter_map(config_of).collect(),
        };
        if files.is_empty() {
            let data = settings.data.display();
            return Err(CliError::Refused(format!(
                "no control plane found in {data}; specify its data directory with --data, or its configuration file with --config"
            )));
        }
        let configs = files.iter().map(|file| config::load(file)).collect::<Result<Vec<Config>, _>>();
        let configs = configs.map_err(|error| CliError::Refused(error.to_string()))?;
        let copy = self.file.as_deref().map(DirectorySnapshot::open).transpose()?;
        check(&configs, &runs)?;
        if let Some(copy) = &copy {
            same_fleet(copy.header.fleet, settings).await?;
        }
        for config in &configs {
            self.begin(config)?;
        }
        let from = match &copy {
            Some(copy) => format!("the snapshot of {} ({})", taken(copy), count(copy.rows, "record")),
            None => "the cells".into(),
        };
        if self.config.is_some() {
            return Ok(Output::done(format!(
                "The directory will be recovered from {from} when the control plane starts. Run this command on the \
                 other control plane machines, start all of them, and check `bulkhead control-plane recovery`."
            )));
        }
        for run in runs {
            settings.processes().start_again(run)?;
        }
        eprintln!("Started the control plane. Recovering the directory from {from}.");
        self.watch(settings).await
    }

    /// Sets a node's bootstrap mode. The node that forms the Raft group loads the directory, and the others join it.
    fn begin(&self, config: &Config) -> Result<(), CliError> {
        let beginning = match (&self.file, config.forms_group()) {
            (_, false) => BootstrapMode::Join,
            (None, true) => BootstrapMode::Cells { nodes: self.node.clone() },
            (Some(file), true) => {
                let data = &config.data;
                let to = bootstrap::copy(&config.data);
                let copied = |to: &mut dyn std::io::Write| {
                    let copied = fs::File::open(file).and_then(|mut from| std::io::copy(&mut from, to));
                    copied.map(drop).map_err(|why| SnapshotError::File { file: file.clone(), why })
                };
                snapshots::save(data, &to, copied)?;
                BootstrapMode::Copy
            }
        };
        Ok(beginning.state(&config.data)?)
    }

    /// Waits for the recovery to finish and prints what is blocking it.
    async fn watch(&self, settings: &Settings) -> Result<Output, CliError> {
        let clock = Clock::system();
        let api = settings.connect()?;
        let deadline = clock.now() + Duration::from_secs(self.wait);
        let mut told = Vec::new();
        loop {
            let known: Result<Recovery, CliError> = api.call(recovery::SHOW).await;
            match known {
                Ok(known) if known.whole => return Ok(Output::of(text, &known)),
                Ok(known) if known.waits_for != told && clock.now() < deadline => {
                    known.waits_for.iter().for_each(|waits| eprintln!("Waiting: {waits}"));
                    told = known.waits_for;
                }
                Ok(_) | Err(_) if clock.now() < deadline => {}
                Err(error) => return Err(error),
                Ok(known) => {
                    let waited = duration(Duration::from_secs(self.wait));
                    let why = format!(
                        "the recovery is still running after {waited}, so its result is not known yet. {}",
                        text(&known)
                    );
                    return Err(CliError::Refused(why));
                }
            }
            std::io::stderr().flush().unwrap_or_default();
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}

/// The configuration file in a process's command line.
pub fn config_of(run: &RunFile) -> Option<PathBuf> {
    let at = run.argv.iter().position(|argument| argument == "--config")?;
    run.argv.get(at + 1).map(PathBuf::from)
}

/// Fails if the control plane is running or still has its directory. Called before anything is written.
fn check(configs: &[Config], runs: &[RunFile]) -> Result<(), CliError> {
    let running = runs.iter().find(|run| run.is_alive()).map(|run| run.name.clone());
    let answers = |config: &&Config| TcpStream::connect_timeout(&config.api, ASK).is_ok();
    let running = running.or_else(|| configs.iter().find(answers).map(|config| format!("at {}", config.api)));
    if let Some(name) = running {
        return Err(CliError::Refused(format!(
            "cannot recover because the control plane is running ({name}) and its directory is newer than any \
             snapshot. If only one node has lost its data, use `bulkhead control-plane replace-node`"
        )));
    }
    let has_data = configs.iter().find(|config| bootstrap::directory(&config.data).exists());
    has_data.map_or(Ok(()), |config| Err(BootstrapError::HasData { data: config.data.clone() }.into()))
}

/// Rejects a snapshot of another fleet. Only cells on this machine can be checked.
async fn same_fleet(copy: FleetId, settings: &Settings) -> Result<(), CliError> {
    let mut tokens = BTreeMap::new();
    for run in settings.processes().list()?.into_iter().filter(|run| run.role == Role::Cell && run.is_alive()) {
        let (Some(cell), Some(admin)) = (run.cell, run.addresses.get("admin")) else { continue };
        let file = settings.data.join("cells").join(cell.as_str()).join("admin.token");
        let token = tokens.entry(cell.clone()).or_insert_with(|| config::read_token(&file).ok()).clone();
        let client = Client::new(token.as_ref(), settings.mutual()?.as_ref().map(Mutual::client));
        let asked = client.json::<(), NodeStatus>(Method::GET, *admin, "/admin/v1/status", None, ASK).await;
        if let Some(fleet) = asked.ok().and_then(|status| status.fleet).filter(|fleet| *fleet != copy) {
            return Err(CliError::Refused(format!(
                "the snapshot is of fleet {copy}, but cell {cell} belongs to fleet {fleet}; use a snapshot of that fleet. Nothing was changed"
            )));
        }
    }
    Ok(())
}
