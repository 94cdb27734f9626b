//! `bulkhead host`: adds, drains, replaces, revokes and removes the servers of a self-hosted fleet, and changes their
//! roles.

pub(super) mod agent_service;
pub(super) mod growth;
pub mod init;
pub(super) mod join;
mod removal;
mod revocation;
mod roles;

use super::{
    CliError, Connection, GlobalOptions, Output,
    operation::WaitOption,
    output::{format_time, render_table},
    prompt::{Confirmation, TypedConfirmation},
};
use crate::{
    endpoints::hosts::{self, InviteRequest, ReplaceHostRequest},
    limits::INVITATION_VALIDITY_SECONDS,
    progress::{Progress, ProgressAmount},
};
use bulkhead_api::hosts::{HostRole, WorkerRole};
use bulkhead_hosting::{
    host_dir::HostDir,
    limits::REPORT_POLL_INTERVAL,
    protocol::{DiskReport, Host, HostRoles, HostState, InviteResponse, WORKER_PROCESS},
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
    /// Print the command with which a new machine replaces a host.
    ///
    /// Nothing changes until the machine joins. It then takes over the host's roles and nodes, and the old host is
    /// removed. If the old host is down, the machine may have its name and address.
    #[command(after_help = "Example: bulkhead host replace a1")]
    Replace {
        /// Name of the host, as shown by `bulkhead host list`.
        host: HostName,
        /// Seconds until the token expires.
        #[arg(long, default_value_t = INVITATION_VALIDITY_SECONDS)]
        seconds: u64,
    },
    /// Run a control plane node, a router or a transfer worker on a host.
    ///
    /// Waits until the process is ready. A control plane host receives the fleet's keys.
    #[command(after_help = "Example: bulkhead host add-role a1 router")]
    AddRole {
        /// Name of the host, as shown by `bulkhead host list`.
        host: HostName,
        /// Role to add: control-plane, router or worker.
        role: HostRole,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Stop running a control plane node, a router or a transfer worker on a host.
    ///
    /// Waits until the process is gone. A control plane host deletes its copy of the directory and the fleet's keys.
    #[command(after_help = "Example: bulkhead host remove-role a1 router")]
    RemoveRole {
        /// Name of the host, as shown by `bulkhead host list`.
        host: HostName,
        /// Role to remove: control-plane, router or worker.
        role: HostRole,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Make the fleet refuse a host, for example because it was stolen.
    ///
    /// The other hosts close its connections and no longer accept its certificate. This cannot be undone. Afterwards,
    /// replace or remove the host like one that is lost.
    #[command(after_help = "Example: bulkhead host revoke a1")]
    Revoke {
        /// Name of the host, as shown by `bulkhead host list`.
        host: HostName,
        /// Revoke the host even if a cell could lose its majority or its last copy of some data.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        yes: TypedConfirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Remove a host from the fleet, and revoke it.
    ///
    /// The host does not need to be reachable. Its cell nodes are first replaced on other hosts in the same
    /// availability zone. To put a new machine in its place, use `bulkhead host replace` instead.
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
                Ok(invitation_output(&invitation))
            }
            Self::Replace { host, seconds } => {
                let request = ReplaceHostRequest { lifetime_seconds: seconds };
                let invitation = options.connect()?.call_with_body(hosts::REPLACE.with_ids(&host), &request).await?;
                Ok(invitation_output(&invitation).append_text(&format!(
                    "\nThe machine then takes over the roles and nodes of {host}, and {host} is removed. If you move \
                     data disks from {host}, mount them first.\nFollow the progress with `bulkhead host list`.\n"
                )))
            }
            Self::AddRole { host, role, wait } => roles::add(&options.connect()?, &host, role, wait).await,
            Self::RemoveRole { host, role, wait } => roles::remove(&options.connect()?, &host, role, wait).await,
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
            Self::Revoke { host, force, yes: confirmation, wait } => {
                revocation::revoke(&options.connect()?, &host, force, confirmation, wait).await
            }
            Self::Remove { host, yes: confirmation, wait } => {
                removal::remove(&options.connect()?, &host, confirmation, wait).await
            }
        }
    }
}

fn invitation_output(invitation: &InviteResponse) -> Output {
    let command_line = join_command(invitation);
    let expiry = format_time(invitation.expires_at);
    let text =
        format!("Install the package on the new machine, then run this there before {expiry}:\n\n  {command_line}\n");
    invitation.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    Output::new(text, invitation)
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

/// Returns the number of a host's disks and their total size, such as `3 (12.0 TiB)`.
fn describe_disks(disks: &[DiskReport]) -> String {
    match (disks.len(), disks.iter().map(|disk| disk.total_bytes).sum::<u64>()) {
        (0, _) => String::new(),
        (count, total_bytes) => format!("{count} ({})", format_bytes(total_bytes)),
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
            host.report.as_ref().map(|report| describe_disks(&report.disks)).unwrap_or_default(),
            host.report.as_ref().map(|report| format_bytes(report.free_bytes)).unwrap_or_default(),
            host.build.clone(),
            host.blockers.join("; "),
        ]
    };

    let headings = ["host", "az", "address", "state", "runs", "disks", "free", "build", "details"];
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
