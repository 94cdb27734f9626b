//! `bulkhead node`: manages the processes on this machine through their run files. Only `replace` needs the control
//! plane.

use super::{CliError, Output, Settings, control_plane, output::table};
use crate::local_fleet::DevError;
use bulkhead_control_plane::{config::Config, provision::local::programs};
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    endpoint_file,
    home::Home,
    limits::POLL_PAUSE,
    process::{End, Processes, Started, log_tail},
    run_file::{Role, RunFile},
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
    Replace(super::replace::Replace),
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

/// The JSON of a process.
#[derive(Debug, Serialize)]
pub struct Shown {
    name: String,
    role: Role,
    cell: Option<CellId>,
    az: Option<Az>,
    node: NodeId,
    pid: Option<u32>,
    alive: bool,
    /// An operator stopped the process, so it is not restarted automatically.
    held: bool,
    addresses: BTreeMap<String, SocketAddr>,
    argv: Vec<String>,
    log: PathBuf,
}

impl From<RunFile> for Shown {
    fn from(run: RunFile) -> Self {
        let alive = run.is_alive();
        let pid = run.instance.as_ref().map(|instance| instance.pid);
        let RunFile { name, role, cell, az, node, instance: _, argv, mut addresses, log, held, stopped: _ } = run;
        if let (Role::Cell, Some(config)) = (role, argv.last()) {
            addresses.extend(endpoint_file::listeners(config.as_ref()));
        }
        Self { name, role, cell, az, node, pid, alive, held, addresses, argv, log }
    }
}

impl Command {
    pub async fn run(self, settings: &Settings) -> Result<Output, CliError> {
        let processes = &settings.processes();
        match self {
            Self::List => {
                let shown: Vec<Shown> = processes.list()?.into_iter().map(Shown::from).collect();
                Ok(Output::of(list_text, &shown))
            }
            // As children of the agent they have its user and limits.
            Self::Start { names, .. } if Home::is_at(&settings.data) => {
                names.iter().try_for_each(|name| processes.release(name))?;
                Ok(Output::done(format!("Asked the host's agent to start {}.", names.join(", "))))
            }
            Self::Start { names, wait } => start(processes, names, Duration::from_secs(wait.into())).await,
            Self::Stop { names } => end(processes, names, End::Stop).await,
            Self::Kill { names } => end(processes, names, End::Kill).await,
            Self::Switch { run, name, to } => match programs::switch_watched(&run, &name, &to, &Clock::system()).await?
            {
                true => Ok(Output::done(format!("Restarted {name} with {}.", to.display()))),
                false => Err(CliError::Refused(format!(
                    "{name} exited after starting with {} and was rolled back to its previous build",
                    to.display()
                ))),
            },
            // Unreachable: `lib.rs` runs this command, with a connection to the control plane.
            Self::Replace(_) => Ok(Output::done("Replacing a node requires the control plane.")),
        }
    }
}

/// Parses an IP address or a socket address. Accepts `localhost` for 127.0.0.1.
pub fn address<T: std::str::FromStr>(text: &str) -> Result<T, T::Err> {
    match text.strip_prefix("localhost").filter(|port| port.is_empty() || port.starts_with(':')) {
        Some(port) => format!("127.0.0.1{port}").parse(),
        None => text.parse(),
    }
}

/// Starts processes. If one exits within `wait`, the error includes the end of its log.
async fn start(processes: &Processes, names: Vec<String>, wait: Duration) -> Result<Output, CliError> {
    let mut lines = Vec::new();
    let mut started = Vec::new();
    for name in names {
        let run = processes.get(&name)?;
        has_data(&run)?;
        let is_new = processes.start_again(run)? == Started::Now;
        started.extend(is_new.then(|| processes.get(&name)).transpose()?);
        lines.push(if is_new { format!("Started {name}.") } else { format!("{name} is already running.") });
    }
    let clock = Clock::system();
    let deadline = clock.now() + wait;
    while !started.is_empty() && clock.now() < deadline {
        tokio::time::sleep(POLL_PAUSE).await;
        if let Some(ended) = started.iter().find(|run| !run.is_alive()) {
            return Err(DevError::Ended { name: ended.name.clone(), why: log_tail(&ended.log) }.into());
        }
    }
    Ok(Output::done(lines.join("\n")))
}

/// Refuses to start a control plane without its directory. The process would refuse too, but only in its log.
fn has_data(run: &RunFile) -> Result<(), CliError> {
    let config = (run.role == Role::ControlPlane).then(|| control_plane::config_of(run)).flatten();
    // The process itself reports a configuration that cannot be read.
    match config.and_then(|file| config::load::<Config>(&file).ok()) {
        Some(config) => Ok(BootstrapMode::check(&config.data)?),
        None => Ok(()),
    }
}

/// Signals all processes at once, to simulate a fault that affects several nodes.
async fn end(processes: &Processes, names: Vec<String>, end: End) -> Result<Output, CliError> {
    let clock = Clock::system();
    let all = names.iter().map(|name| processes.end(name, end, &clock));
    futures::future::try_join_all(all).await?;
    let verb = match end {
        End::Stop => "Stopped",
        End::Kill => "Killed",
    };
    let lines: Vec<_> =
        names.iter().map(|name| format!("{verb} {name}. Restart it with `bulkhead node start {name}`.")).collect();
    Ok(Output::done(lines.join("\n")))
}

fn list_text(shown: &[Shown]) -> String {
    let row = |one: &Shown| {
        let alive = match (one.alive, one.held) {
            (true, _) => "running",
            (false, true) => "stopped",
            (false, false) => "dead",
        };
        let addresses: Vec<_> = one.addresses.iter().map(|(name, address)| format!("{name}={address}")).collect();
        let az = one.az.as_ref().map(ToString::to_string).unwrap_or_default();
        [
            one.name.clone(),
            alive.into(),
            one.pid.map(|pid| pid.to_string()).unwrap_or_default(),
            az,
            addresses.join(" "),
        ]
    };
    table(
        ["name", "state", "pid", "az", "addresses"],
        shown.iter().map(row),
        "No processes found on this machine. Start a fleet with `bulkhead dev up`.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    #[test]
    fn localhost_is_an_address() {
        assert_eq!(address::<SocketAddr>("localhost:9000"), Ok(SocketAddr::from(([127, 0, 0, 1], 9000))));
        assert_eq!(address::<IpAddr>("localhost"), Ok(IpAddr::from([127, 0, 0, 1])));
        assert!(address::<IpAddr>("localhost1").is_err());
    }
}
