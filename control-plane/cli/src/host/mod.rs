//! `bulkhead host`: adds, drains and removes the servers of a self-hosted fleet.

pub(super) mod agent_service;
pub mod init;
mod join;

use super::{
    CliError, Connection, GlobalOptions, Output,
    operation::WaitOption,
    output::{format_time, render_table},
    prompt::Confirmation,
    replace_node,
};
use crate::{
    endpoints::{cells, hosts},
    limits::INVITATION_VALIDITY_SECONDS,
    progress::{Progress, ProgressAmount},
};
use bulkhead_control_plane::{directory::record::hosts::WorkerRole, hosts::endpoints::InviteRequest};
use bulkhead_hosting::{
    host_dir::HostDir,
    limits::REPORT_POLL_INTERVAL,
    protocol::{Host, HostRoles, HostState, InviteResponse, WORKER_PROCESS},
};
use bulkhead_model::{
    Az, HostName,
    text::{format_bytes, format_duration},
};
use bulkhead_service::env::Clock;
use clap::Subcommand;
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print the command that adds a machine to the fleet.
    ///
    /// The command contains a short-lived token that is valid for one machine.
    #[command(after_help = "Example: bulkhead host invite --az a")]
    Invite {
        /// Availability zone of the machine: a, b or c. Put machines that can fail together in the same zone.
        #[arg(long, value_parser = parse_az)]
        az: Az,
        /// Also run a control plane node on the host. The host receives the fleet's keys.
        #[arg(long)]
        control_plane: bool,
        /// Also run a router on the host, on port 9000.
        #[arg(long)]
        router: bool,
        /// Also run a transfer worker on the host. Control plane hosts always run one.
        #[arg(long)]
        worker: bool,
        /// Region in which the worker is located. Default: the fleet's region.
        #[arg(long, value_name = "REGION", requires = "worker")]
        worker_region: Option<String>,
        /// Seconds until the token expires.
        #[arg(long, default_value_t = INVITATION_VALIDITY_SECONDS)]
        seconds: u64,
    },
    /// Add this machine to a fleet.
    ///
    /// Checks the machine, registers it as a host and starts its agent. `bulkhead host invite` prints the complete
    /// command. It is safe to run it again.
    #[command(after_help = "Example: bulkhead host join --control-plane 10.0.0.1 --token T --fingerprint F")]
    Join(join::Join),
    /// Check whether this machine meets the requirements for a host.
    ///
    /// With the options printed by `bulkhead host invite`, also checks the clock, build and network. Makes no changes.
    #[command(after_help = "Example: bulkhead host check")]
    Check(join::Check),
    /// List the hosts with their state and processes.
    #[command(after_help = "Example: bulkhead host list")]
    List,
    /// Stop a host's processes for maintenance.
    ///
    /// First waits until all other availability zones are healthy and transfers leadership to other hosts. The
    /// processes start again after a reboot or `bulkhead host resume`.
    #[command(after_help = "Example: bulkhead host drain a1")]
    Drain {
        /// Name of the host, as shown by `bulkhead host list`.
        host: HostName,
        /// Keep waiting until the host has rebooted and all its processes are ready.
        #[arg(long)]
        until_back: bool,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Return a drained host to service without rebooting it.
    #[command(after_help = "Example: bulkhead host resume a1")]
    Resume {
        /// Name of the host, as shown by `bulkhead host list`.
        host: HostName,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Remove a host from the fleet.
    ///
    /// The host does not need to be reachable. Its cell node is first replaced on an unused host in the same
    /// availability zone.
    #[command(after_help = "Example: bulkhead host remove a1")]
    Remove {
        /// Name of the host, as shown by `bulkhead host list`.
        host: HostName,
        #[command(flatten)]
        yes: Confirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
}

/// Expands `a` to `az-a`, the form that the built-in blueprints use.
fn parse_az(text: &str) -> Result<Az, String> {
    let name = if text.len() == 1 { format!("az-{text}") } else { text.to_owned() };
    name.parse().map_err(|error: bulkhead_model::ids::InvalidId| error.to_string())
}

impl Command {
    /// Returns whether the command is meant for a machine that may not have joined a fleet yet.
    pub fn is_for_new_machines(&self) -> bool {
        matches!(self, Self::Join(_) | Self::Check(_))
    }

    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        match self {
            Self::Join(join) => join.run(&HostDir::new(&options.data)?).await,
            Self::Check(check) => check.run(&HostDir::new(&options.data)?).await,
            Self::Invite { az, control_plane, router, worker, worker_region, seconds } => {
                let worker = worker.then_some(WorkerRole { region: worker_region });
                let request =
                    InviteRequest { az, roles: HostRoles { control_plane, router }, lifetime_seconds: seconds, worker };
                let invitation = options.connect()?.call_with_body(hosts::INVITE, &request).await?;
                let command_line = join_command(&invitation);
                let expiry = format_time(invitation.expires_at);

                Ok(Output::new(
                    format!(
                        "Install the package on the new machine, then run this there before {expiry}:\n\n  \
                         {command_line}\n"
                    ),
                    &invitation,
                ))
            }
            Self::List => Ok(hosts_output(&options.connect()?.call(hosts::LIST).await?)),
            Self::Drain { host, until_back, wait } => drain(&options.connect()?, &host, until_back, wait).await,
            Self::Resume { host, wait } => {
                let api = options.connect()?;
                api.call(hosts::RESUME.with_ids(&host)).await?;
                Ok(hosts_output(
                    &poll_hosts_until(&api, wait, |hosts| {
                        progress_unless_in_state(hosts, &host, &[HostState::Serving])
                    })
                    .await?,
                ))
            }
            Self::Remove { host, yes: confirmation, wait } => {
                remove(&options.connect()?, &host, confirmation, wait).await
            }
        }
    }
}

fn join_command(invitation: &InviteResponse) -> String {
    let addresses: Vec<_> = invitation.control_plane_addresses.iter().map(ToString::to_string).collect();
    let addresses = addresses.join(",");
    let token = &invitation.token.0;
    let fingerprint = &invitation.ca_fingerprint;
    format!("sudo bulkhead host join --control-plane {addresses} --token {token} --fingerprint {fingerprint}")
}

fn state_label(state: HostState) -> &'static str {
    match state {
        HostState::Serving => "serving",
        HostState::Unreachable => "silent",
        HostState::AwaitingPermission => "waiting",
        HostState::Starting => "starting",
        HostState::Stopping => "stopping",
        HostState::Drained => "drained",
    }
}

fn hosts_output(hosts: &[Host]) -> Output {
    let format_row = |host: &Host| {
        let worker = host.report.as_ref().and_then(|report| report.process(WORKER_PROCESS)).map(|_| WORKER_PROCESS);
        let roles =
            [host.roles.control_plane.then_some("control-plane"), host.roles.router.then_some("router"), worker];
        let processes: Vec<_> =
            roles.into_iter().flatten().map(str::to_owned).chain(host.nodes.iter().map(|node| node.name())).collect();

        [
            host.name.to_string(),
            host.az.to_string(),
            host.address.to_string(),
            state_label(host.state).into(),
            processes.join(", "),
            host.report.as_ref().map(|report| format_bytes(report.free_bytes)).unwrap_or_default(),
            host.build.clone(),
            host.blockers.join("; "),
        ]
    };

    let headings = ["host", "az", "address", "state", "runs", "free", "build", "details"];
    Output::new(
        render_table(
            headings,
            hosts.iter().map(format_row),
            "There are no hosts. Add one with `bulkhead host invite`.",
        ),
        &hosts,
    )
}

/// Describes a host's state and the conditions that it is waiting for, in one line.
fn describe_progress(host: &Host) -> String {
    let details: String = host.blockers.iter().map(|condition| format!("; {condition}")).collect();
    format!("{} is {}{details}", host.name, state_label(host.state))
}

/// Describes the progress of the named host. Returns `None` if the host is in one of `states` or is not listed.
fn progress_unless_in_state(hosts: &[Host], name: &HostName, states: &[HostState]) -> Option<String> {
    hosts.iter().find(|host| host.name == *name && !states.contains(&host.state)).map(describe_progress)
}

/// Polls the hosts until `describe_pending` returns `None`, and prints each new description of what is still pending.
/// Tolerates control plane restarts.
async fn poll_hosts_until(
    api: &Connection,
    wait: WaitOption,
    describe_pending: impl Fn(&[Host]) -> Option<String>,
) -> Result<Vec<Host>, CliError> {
    let clock = Clock::system();
    let mut last_status = String::new();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let mut progress_display = Progress::start();
    loop {
        let status = match api.call(hosts::LIST).await {
            Ok(hosts) => match describe_pending(&hosts) {
                Some(status) if wait.wait > 0 => status,
                Some(_) | None => return Ok(hosts),
            },
            Err(error @ CliError::Unauthorized { .. }) => return Err(error),
            Err(CliError::Unreachable { .. } | CliError::OutcomeUnknown { .. }) => {
                "the control plane is unreachable".into()
            }
            Err(error) => error.to_string(),
        };

        if clock.now() >= deadline {
            return Err(CliError::Failed(format!(
                "timed out after {}: {status}. Run the command again to keep waiting",
                format_duration(Duration::from_secs(wait.wait))
            )));
        }

        progress_display.update_bar_only(&status, ProgressAmount::Unknown);
        if status != last_status {
            progress_display.log(clock.machine_time(), &status);
            last_status = status;
        }
        tokio::time::sleep(REPORT_POLL_INTERVAL).await;
    }
}

async fn drain(api: &Connection, name: &HostName, until_back: bool, wait: WaitOption) -> Result<Output, CliError> {
    api.call(hosts::DRAIN.with_ids(&name)).await?;
    let hosts =
        poll_hosts_until(api, wait, |hosts| progress_unless_in_state(hosts, name, &[HostState::Drained])).await?;
    if let Some(progress_line) = progress_unless_in_state(&hosts, name, &[HostState::Drained]) {
        return Ok(Output::message(progress_line));
    }

    let drained_message =
        format!("{name} is drained. Reboot it or run `bulkhead host resume {name}` to return it to service.");
    if !until_back {
        return Ok(Output::message(drained_message));
    }

    eprintln!("{drained_message}");
    poll_hosts_until(api, wait, |hosts| progress_unless_in_state(hosts, name, &[HostState::Serving])).await?;
    Ok(Output::message(format!("{name} is back, and all its processes are ready.")))
}

async fn remove(
    api: &Connection,
    name: &HostName,
    confirmation: Confirmation,
    wait: WaitOption,
) -> Result<Output, CliError> {
    let host = api.call(hosts::SHOW.with_ids(name)).await?;
    let host_table = hosts_output(std::slice::from_ref(&host)).render(false);
    confirmation.confirm(&format!("{host_table}This removes host {name} from the fleet."))?;
    for node in &host.nodes {
        let cell = api.call(cells::SHOW.with_ids(&node.cell)).await?;
        if bulkhead_control_plane::directory::rules::cell::is_routed(&cell.state) && cell.nodes.contains(&node.node) {
            let replace_output =
                replace_node::replace_and_wait(api, &node.cell, node.node.node, false, wait.wait).await?;
            eprint!("{}", replace_output.render(false));
        }
    }

    api.call(hosts::REMOVE.with_ids(name)).await?;
    let control_plane_hint =
        format!(" Replace its control plane node with `bulkhead host invite --az {} --control-plane`.", host.az);
    let control_plane_hint = if host.roles.control_plane { &control_plane_hint } else { "" };
    Ok(Output::message(format!("Removed {name}. If it is running, it will stop its processes.{control_plane_hint}")))
}
