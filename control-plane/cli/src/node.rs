//! `bulkhead node`: manages the processes on this machine through their process records, files that hold each process's
//! PID and command line. Only `replace` needs the control plane.

use super::{CliError, GlobalOptions, Output, control_plane, output::render_table};
use crate::{
    local_fleet::LocalFleetError,
    server_code::{Config, switch_or_roll_back},
};
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    endpoint_file,
    host_dir::HostDir,
    limits::POLL_INTERVAL,
    process::{ProcessManager, StartOutcome, StopMode, log_tail},
    process_record::{ProcessRecord, ProcessRole},
};
use bulkhead_model::{Az, CellId, NodeId};
use bulkhead_service::{config, env::Clock};
use clap::Subcommand;
use serde::Serialize;
use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the cell, router and control plane processes on this machine.
    #[command(after_help = "Example: bulkhead node list --json")]
    List,
    /// Start stopped processes.
    ///
    /// Each process starts with the same command line as before.
    #[command(after_help = "Example: bulkhead node start c1-2")]
    Start {
        /// Process names as shown by `bulkhead node list`, such as c1-2.
        #[arg(required = true)]
        names: Vec<String>,
        /// Seconds to check that the processes stay running.
        #[arg(long, value_name = "SECONDS", default_value_t = 2)]
        wait: u16,
    },
    /// Stop processes gracefully (SIGTERM).
    ///
    /// The processes finish their current requests, and stay stopped until you run `bulkhead node start`.
    #[command(after_help = "Example: bulkhead node stop router-1")]
    Stop {
        /// Process names as shown by `bulkhead node list`, such as c1-2.
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Kill processes to simulate a crash (SIGKILL).
    ///
    /// The processes stay stopped until you run `bulkhead node start`.
    #[command(after_help = "Example: bulkhead node kill c1-1 c1-2 c1-3")]
    Kill {
        /// Process names as shown by `bulkhead node list`, such as c1-2.
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Replace a node of a cell, for example after a disk failure.
    ///
    /// Creates a node with a new number in the same availability zone and waits until its data has been copied. Run the
    /// command again to keep waiting. Requires a running control plane.
    #[command(after_help = "Example: bulkhead node replace c1-2")]
    Replace(super::replace_node::ReplaceNodeCommand),
    /// Restart a process with another build.
    ///
    /// The control plane uses this command to restart itself during a rollout.
    #[command(hide = true, after_help = "Example: bulkhead node switch run control-plane-1 builds/0.1.0+3f2a8c91d0be")]
    Switch {
        /// Directory containing the files that record each process's PID and command line.
        run: PathBuf,
        /// Name of the process.
        name: String,
        /// Directory containing the build.
        to: PathBuf,
    },
}

/// The JSON description of a process.
#[derive(Debug, Serialize)]
pub struct ProcessInfo {
    name: String,
    role: ProcessRole,
    cell: Option<CellId>,
    az: Option<Az>,
    node: NodeId,
    pid: Option<u32>,
    alive: bool,
    /// Whether an operator stopped the process, in which case it is not restarted automatically.
    #[serde(rename = "held")]
    is_stopped_by_operator: bool,
    addresses: BTreeMap<String, SocketAddr>,
    argv: Vec<String>,
    log: PathBuf,
}

impl From<ProcessRecord> for ProcessInfo {
    fn from(process_record: ProcessRecord) -> Self {
        let alive = process_record.is_alive();
        let pid = process_record.instance.as_ref().map(|instance| instance.pid);
        let ProcessRecord {
            name,
            role,
            cell,
            az,
            node,
            instance: _,
            argv,
            mut addresses,
            log_file: log,
            is_stopped_by_operator,
            last_stopped_instance: _,
        } = process_record;
        if let (ProcessRole::Cell, Some(config_file)) = (role, argv.last()) {
            addresses.extend(endpoint_file::listeners(config_file.as_ref()));
        }
        Self { name, role, cell, az, node, pid, alive, is_stopped_by_operator, addresses, argv, log }
    }
}

impl Command {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        let process_manager = &options.process_manager();
        match self {
            Self::List => {
                let process_infos: Vec<ProcessInfo> =
                    process_manager.list()?.into_iter().map(ProcessInfo::from).collect();
                Ok(Output::formatted(format_process_list, &process_infos))
            }
            // On a host, let the host agent start the processes, so that they inherit its user and resource limits.
            Self::Start { names, .. } if HostDir::exists_at(&options.data) => {
                names.iter().try_for_each(|name| process_manager.clear_operator_stop(name))?;
                Ok(Output::message(format!("Asked the host's agent to start {}.", names.join(", "))))
            }
            Self::Start { names, wait } => start(process_manager, names, Duration::from_secs(wait.into())).await,
            Self::Stop { names } => stop_processes(process_manager, names, StopMode::Graceful).await,
            Self::Kill { names } => stop_processes(process_manager, names, StopMode::Kill).await,
            Self::Switch { run, name, to } => match switch_or_roll_back(&run, &name, &to, &Clock::system()).await? {
                true => Ok(Output::message(format!("Restarted {name} with {}.", to.display()))),
                false => Err(CliError::Failed(format!(
                    "{name} exited after starting with {} and was rolled back to its previous build",
                    to.display()
                ))),
            },
            // This arm is never reached: `lib.rs` handles `replace` itself, because it needs a connection to the
            // control plane.
            Self::Replace(_) => Ok(Output::message("Replacing a node requires the control plane.")),
        }
    }
}

/// Parses an IP address or a socket address. Accepts `localhost` for 127.0.0.1.
pub fn parse_address<T: std::str::FromStr>(text: &str) -> Result<T, T::Err> {
    match text.strip_prefix("localhost").filter(|port| port.is_empty() || port.starts_with(':')) {
        Some(port) => format!("127.0.0.1{port}").parse(),
        None => text.parse(),
    }
}

/// Starts processes. If one exits within `wait`, the error includes the end of its log.
async fn start(process_manager: &ProcessManager, names: Vec<String>, wait: Duration) -> Result<Output, CliError> {
    let mut lines = Vec::new();
    let mut started_processes = Vec::new();
    for name in names {
        let process_record = process_manager.get(&name)?;
        check_control_plane_data_exists(&process_record)?;
        let was_started = process_manager.force_start(process_record)? == StartOutcome::Started;
        started_processes.extend(was_started.then(|| process_manager.get(&name)).transpose()?);
        lines.push(if was_started { format!("Started {name}.") } else { format!("{name} is already running.") });
    }

    let clock = Clock::system();
    let deadline = clock.now() + wait;
    while !started_processes.is_empty() && clock.now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Some(exited_process) = started_processes.iter().find(|process| !process.is_alive()) {
            return Err(LocalFleetError::ProcessExited {
                name: exited_process.name.clone(),
                log_tail: log_tail(&exited_process.log_file),
            }
            .into());
        }
    }

    Ok(Output::message(lines.join("\n")))
}

/// Fails if a control plane would start without its database. The process would detect this too, but would report it
/// only in its log.
fn check_control_plane_data_exists(process_record: &ProcessRecord) -> Result<(), CliError> {
    let config = (process_record.role == ProcessRole::ControlPlane)
        .then(|| control_plane::config_path(process_record))
        .flatten();
    // If the configuration cannot be read, the process reports the error itself.
    match config.and_then(|file| config::load::<Config>(&file).ok()) {
        Some(config) => Ok(BootstrapMode::check_can_start(&config.data)?),
        None => Ok(()),
    }
}

/// Stops the processes concurrently, so that the command can simulate a fault that affects several nodes at once.
async fn stop_processes(
    process_manager: &ProcessManager,
    names: Vec<String>,
    stop_mode: StopMode,
) -> Result<Output, CliError> {
    let clock = Clock::system();
    let terminations = names.iter().map(|name| process_manager.stop(name, stop_mode, &clock));
    futures::future::try_join_all(terminations).await?;

    let verb = match stop_mode {
        StopMode::Graceful => "Stopped",
        StopMode::Kill => "Killed",
    };

    let lines: Vec<_> =
        names.iter().map(|name| format!("{verb} {name}. Restart it with `bulkhead node start {name}`.")).collect();
    Ok(Output::message(lines.join("\n")))
}

fn format_process_list(process_infos: &[ProcessInfo]) -> String {
    let format_row = |process: &ProcessInfo| {
        let state = match (process.alive, process.is_stopped_by_operator) {
            (true, _) => "running",
            (false, true) => "stopped",
            (false, false) => "dead",
        };

        let addresses: Vec<_> = process.addresses.iter().map(|(name, address)| format!("{name}={address}")).collect();
        let az = process.az.as_ref().map(ToString::to_string).unwrap_or_default();
        [
            process.name.clone(),
            state.into(),
            process.pid.map(|pid| pid.to_string()).unwrap_or_default(),
            az,
            addresses.join(" "),
        ]
    };

    render_table(
        ["name", "state", "pid", "az", "addresses"],
        process_infos.iter().map(format_row),
        "No processes found on this machine. Start a fleet with `bulkhead dev up`.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    #[test]
    fn localhost_parses_as_an_address() {
        assert_eq!(parse_address::<SocketAddr>("localhost:9000"), Ok(SocketAddr::from(([127, 0, 0, 1], 9000))));
        assert_eq!(parse_address::<IpAddr>("localhost"), Ok(IpAddr::from([127, 0, 0, 1])));
        assert!(parse_address::<IpAddr>("localhost1").is_err());
    }
}
