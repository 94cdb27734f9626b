//! `bulkhead node`: the fleet's processes on this machine, from their run files. Only `replace` needs the control plane.

use super::{CliError, Output, Settings, control_plane, output::table};
use crate::local_fleet::DevError;
use bulkhead_control_plane::{
    bootstrap::BootstrapMode,
    config::Config,
    limits::POLL_PAUSE,
    provision::{
        hosts::home::Home,
        local::{
            process::{End, Processes, Started, log_tail},
            programs,
            run_file::{Role, RunFile},
        },
    },
};
use bulkhead_model::{Az, CellId, NodeId};
use bulkhead_service::{config, env::Clock};
use clap::Subcommand;
use serde::Serialize;
use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the fleet's processes on this machine: control plane, routers and the nodes of cells.
    #[command(after_help = "Example: bulkhead node list --json")]
    List,
    /// Start stopped processes with the command line they had before.
    #[command(after_help = "Example: bulkhead node start c1-2")]
    Start {
        #[arg(required = true)]
        names: Vec<String>,
        /// Seconds for which to watch that they keep running.
        #[arg(long, value_name = "SECONDS", default_value_t = 2)]
        wait: u16,
    },
    /// Stop processes with SIGTERM: they finish their requests first. They stay stopped until `node start`.
    #[command(after_help = "Example: bulkhead node stop router-1")]
    Stop {
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Kill processes with SIGKILL, as a crash would. They stay stopped until `node start`.
    #[command(after_help = "Example: bulkhead node kill c1-1 c1-2 c1-3")]
    Kill {
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Replace a node by a new one in the same AZ, under a new id, for example after its machine or disk is lost. Waits until the new node
    /// holds all its chunks; repeat the command to keep waiting. Needs the control plane.
    #[command(after_help = "Example: bulkhead node replace --cell c1 --node 1")]
    Replace(super::replace::Replace),
    /// Restart a process with the programs in another directory. A control plane has this done for itself in a rollout.
    #[command(hide = true, after_help = "Example: bulkhead node switch run control-plane-1 builds/0.1.0+3f2a8c91d0be")]
    Switch { run: PathBuf, name: String, to: PathBuf },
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
    /// Stopped by an operator, and only started again by one.
    held: bool,
    addresses: BTreeMap<String, SocketAddr>,
    argv: Vec<String>,
    log: PathBuf,
}

impl From<RunFile> for Shown {
    fn from(run: RunFile) -> Self {
        let (alive, pid) = (run.is_alive(), run.instance.as_ref().map(|instance| instance.pid));
        let RunFile { name, role, cell, az, node, instance: _, argv, addresses, log, held, stopped: _ } = run;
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
                Ok(Output::done(format!("The host's agent starts {}.", names.join(", "))))
            }
            Self::Start { names, wait } => start(processes, names, Duration::from_secs(wait.into())).await,
            Self::Stop { names } => end(processes, names, End::Stop).await,
            Self::Kill { names } => end(processes, names, End::Kill).await,
            Self::Switch { run, name, to } => match programs::switch_watched(&run, &name, &to, &Clock::system()).await?
            {
                true => Ok(Output::done(format!("{name} runs {}.", to.display()))),
                false => Err(CliError::Refused(format!(
                    "{name} has ended with {}, and has its old build again",
                    to.display()
                ))),
            },
            // Unreachable: `cli/mod.rs` runs this command, with a connection to the control plane.
            Self::Replace(_) => Ok(Output::done("Nothing is replaced without a control plane.")),
        }
    }
}

/// Starts processes. Fails with the last words of one that ends within `wait`.
async fn start(processes: &Processes, names: Vec<String>, wait: Duration) -> Result<Output, CliError> {
    let (mut lines, mut started) = (Vec::new(), Vec::new());
    for name in names {
        let run = processes.get(&name)?;
        has_data(&run)?;
        let is_new = processes.start_again(run)? == Started::Now;
        started.extend(is_new.then(|| processes.get(&name)).transpose()?);
        lines.push(format!("{name} is {}.", if is_new { "started" } else { "running already" }));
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

/// Ends the processes at the same time, as a fault that hits several nodes does.
async fn end(processes: &Processes, names: Vec<String>, end: End) -> Result<Output, CliError> {
    let clock = Clock::system();
    let all = names.iter().map(|name| processes.end(name, end, &clock));
    futures::future::try_join_all(all).await?;
    let verb = match end {
        End::Stop => "stopped",
        End::Kill => "killed",
    };
    let lines: Vec<_> =
        names.iter().map(|name| format!("{name} is {verb}; `bulkhead node start {name}` starts it.")).collect();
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
        "No process was started here; `bulkhead dev up` starts a fleet.",
    )
}
