//! `bulkhead host`: the machines of a fleet on servers of its own.

pub mod init;
mod join;
pub(super) mod system;

use bulkhead_model::text::bytes;
use super::{
    CliError, Connection, Output, Settings,
    operation::Wait,
    output::{table, time},
    question::Yes,
    replace::Replace,
};
use crate::{
    endpoints::{cells, hosts},
    limits::INVITATION_SECONDS,
};
use bulkhead_control_plane::{
    directory::record::hosts::Roles,
    limits::hosts::REPORT_INTERVAL,
    provision::hosts::{
        home::Home,
        wire::{Host, HostState, Invite, Invited},
    },
};
use bulkhead_model::{Az, HostName};
use bulkhead_service::env::Clock;
use clap::Subcommand;
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print the command that makes a machine a host of this fleet. Its token is for one machine, within minutes.
    #[command(after_help = "Example: bulkhead host invite --az a")]
    Invite {
        /// The machine's availability zone: a, b or c. Machines of one zone may fail together.
        #[arg(long, value_parser = az)]
        az: Az,
        /// The host also runs a node of the control plane, and gets the fleet's keys.
        #[arg(long)]
        control_plane: bool,
        /// The host also runs a router, on port 9000.
        #[arg(long)]
        router: bool,
        /// Seconds for which the token is valid.
        #[arg(long, default_value_t = INVITATION_SECONDS)]
        seconds: u64,
    },
    /// Make this machine a host: check it, enrol it, and start its agent. May be repeated.
    #[command(after_help = "Example: bulkhead host join --control-plane 10.0.0.1 --token T --fingerprint F")]
    Join(join::Join),
    /// Check whether this machine can be a host. With the options of an invitation, clock, build and network are checked too. Changes nothing.
    #[command(after_help = "Example: bulkhead host check")]
    Check(join::Check),
    /// List all hosts: what each runs, and what it waits for.
    #[command(after_help = "Example: bulkhead host list")]
    List,
    /// Stop a host's processes for an update of its system. Waits until no other AZ is down, and hands leadership over. They start again when the machine has
    /// booted.
    #[command(after_help = "Example: bulkhead host drain a1")]
    Drain {
        host: HostName,
        /// Go on waiting until the machine has booted and all its processes are ready.
        #[arg(long)]
        until_back: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// End a drain without a reboot.
    #[command(after_help = "Example: bulkhead host resume a1")]
    Resume {
        host: HostName,
        #[command(flatten)]
        wait: Wait,
    },
    /// Take a host out of the fleet, dead or alive. Its node is replaced first, on a free host of its AZ.
    #[command(after_help = "Example: bulkhead host remove a1")]
    Remove {
        host: HostName,
        #[command(flatten)]
        yes: Yes,
        #[command(flatten)]
        wait: Wait,
    },
}

/// One letter is short for the AZs of the blueprints that come with the program.
fn az(text: &str) -> Result<Az, String> {
    let name = if text.len() == 1 { format!("az-{text}") } else { text.to_owned() };
    name.parse().map_err(|error: bulkhead_model::ids::InvalidId| error.to_string())
}

impl Command {
    /// Whether the command works on a machine that may not be a host yet.
    pub fn is_for_new_machines(&self) -> bool {
        matches!(self, Self::Join(_) | Self::Check(_))
    }

    pub async fn run(self, settings: &Settings) -> Result<Output, CliError> {
        match self {
            Self::Join(join) => join.run(&Home::new(&settings.data)?).await,
            Self::Check(check) => check.run(&Home::new(&settings.data)?).await,
            Self::Invite { az, control_plane, router, seconds } => {
                let invite = Invite { az, roles: Roles { control_plane, router }, seconds };
                let invited = settings.connect()?.send(hosts::INVITE, &invite).await?;
                let (line, until) = (join_line(&invited), time(invited.expires_at));
                Ok(Output::new(
                    format!("On the new machine, with the package installed, until {until}:\n\n  {line}\n"),
                    &invited,
                ))
            }
            Self::List => Ok(listed(&settings.connect()?.call(hosts::LIST).await?)),
            Self::Drain { host, until_back, wait } => drain(&settings.connect()?, &host, until_back, wait).await,
            Self::Resume { host, wait } => {
                let api = settings.connect()?;
                api.call(hosts::RESUME.of(&host)).await?;
                Ok(listed(&until(&api, wait, |all| is_not(all, &host, &[HostState::Serving])).await?))
            }
            Self::Remove { host, yes, wait } => remove(&settings.connect()?, &host, yes, wait).await,
        }
    }
}

fn join_line(invited: &Invited) -> String {
    let addresses: Vec<_> = invited.control_plane.iter().map(ToString::to_string).collect();
    let (addresses, token, fingerprint) = (addresses.join(","), &invited.token.0, &invited.fingerprint);
    format!("sudo bulkhead host join --control-plane {addresses} --token {token} --fingerprint {fingerprint}")
}

fn state(state: HostState) -> &'static str {
    match state {
        HostState::Serving => "serving",
        HostState::Silent => "silent",
        HostState::Waiting => "waiting",
        HostState::Starting => "starting",
        HostState::Stopping => "stopping",
        HostState::Drained => "drained",
    }
}

fn listed(all: &[Host]) -> Output {
    let row = |host: &Host| {
        let roles = [host.roles.control_plane.then_some("control-plane"), host.roles.router.then_some("router")];
        let runs: Vec<_> =
            roles.into_iter().flatten().map(str::to_owned).chain(host.nodes.iter().map(|node| node.name())).collect();
        [
            host.name.to_string(),
            host.az.to_string(),
            host.address.to_string(),
            state(host.state).into(),
            runs.join(", "),
            host.report.as_ref().map(|report| bytes(report.free_bytes)).unwrap_or_default(),
            host.build.clone(),
            host.waits_for.join("; "),
        ]
    };
    let headings = ["host", "az", "address", "state", "runs", "free", "build", "details"];
    Output::new(table(headings, all.iter().map(row), "There are no hosts; `bulkhead host invite` adds one."), &all)
}

/// A host and what it waits for, in a line.
fn progress(host: &Host) -> String {
    let details: String = host.waits_for.iter().map(|what| format!("; {what}")).collect();
    format!("{} is {}{details}", host.name, state(host.state))
}

/// The progress of a host, unless it is in one of these states.
fn is_not(all: &[Host], name: &HostName, states: &[HostState]) -> Option<String> {
    all.iter().find(|host| host.name == *name && !states.contains(&host.state)).map(progress)
}

/// Looks at the hosts until `waits_for` says nothing, and prints what it says meanwhile. The control plane may restart on the way.
async fn until(
    api: &Connection,
    wait: Wait,
    waits_for: impl Fn(&[Host]) -> Option<String>,
) -> Result<Vec<Host>, CliError> {
    let (clock, mut told) = (Clock::system(), String::new());
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    loop {
        let what = match api.call(hosts::LIST).await {
            Ok(all) => match waits_for(&all) {
                Some(what) if wait.wait > 0 => what,
                Some(_) | None => return Ok(all),
            },
            Err(error @ CliError::Unauthorized { .. }) => return Err(error),
            Err(CliError::Unreachable { .. } | CliError::Unknown { .. }) => "the control plane does not answer".into(),
            Err(error) => error.to_string(),
        };
        if clock.now() >= deadline {
            return Err(CliError::Refused(format!(
                "after {} s: {what}. Repeat the command to keep waiting",
                wait.wait
            )));
        }
        if what != told {
            eprintln!("{}  {what}", time(clock.machine()));
            told = what;
        }
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

async fn drain(api: &Connection, name: &HostName, until_back: bool, wait: Wait) -> Result<Output, CliError> {
    api.call(hosts::DRAIN.of(&name)).await?;
    let all = until(api, wait, |all| is_not(all, name, &[HostState::Drained])).await?;
    if let Some(progress) = is_not(&all, name, &[HostState::Drained]) {
        return Ok(Output::done(progress));
    }
    let drained = format!("{name} is drained: update and reboot it. Without a reboot: bulkhead host resume {name}");
    if !until_back {
        return Ok(Output::done(drained));
    }
    eprintln!("{drained}");
    until(api, wait, |all| is_not(all, name, &[HostState::Serving])).await?;
    Ok(Output::done(format!("{name} is back, and all its processes are ready.")))
}

async fn remove(api: &Connection, name: &HostName, yes: Yes, wait: Wait) -> Result<Output, CliError> {
    let host = api.call(hosts::SHOW.of(name)).await?;
    yes.ask(listed(std::slice::from_ref(&host)).render(false).trim_end())?;
    for node in &host.nodes {
        let cell = api.call(cells::SHOW.of(&node.cell)).await?;
        if bulkhead_control_plane::directory::rules::cell::is_routed(&cell.state) && cell.nodes.contains(&node.node) {
            let replace = Replace { cell: node.cell.clone(), node: node.node.node, lost: false, wait: wait.wait };
            eprint!("{}", replace.run(api).await?.render(false));
        }
    }
    api.call(hosts::REMOVE.of(name)).await?;
    let control_plane =
        format!(" The control plane lacks a node now: bulkhead host invite --az {} --control-plane", host.az);
    let control_plane = if host.roles.control_plane { &control_plane } else { "" };
    Ok(Output::done(format!("{name} is removed. If it runs, it stops its processes.{control_plane}")))
}
