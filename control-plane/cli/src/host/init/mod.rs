//! `bulkhead init`: creates a fleet on the operator's own servers, with one cell that has passed its load test
//! (certification), the configuration of a fleet file, and a recovery file.
//!
//! Completed steps are skipped, so the command is safe to run again.

mod capacity;
mod finish;
mod first_cell;
mod fleet_questions;
mod measured_rates;
mod options;

use super::{
    agent_service::{self, run_as_agent_user},
    describe_progress,
    join::{self, EnrolmentClient},
    join_command, poll_hosts_until,
};
use crate::{
    CliError, Connection, GlobalOptions, Output,
    endpoints::hosts::{self, InviteRequest},
    fleet_file, fleet_secrets,
    limits::INVITATION_VALIDITY_SECONDS,
    operation,
    output::format_time,
    prompt::Confirmation,
    recovery_file,
    restore::RestoreOptions,
};
use bulkhead_agent::check::PlannedHost;
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    builds,
    files::{to_toml, write_atomically},
    host_dir::{HostDir, HostIdentity},
    protocol::{CONTROL_PLANE_PROCESS, Host, HostDesiredState, HostState, MachineHardware},
};
use bulkhead_model::{NodeId, text::format_count};
use bulkhead_service::build;
use clap::Args;
pub use first_cell::CellStamper;
pub use options::{InitOptions, InitPlan};
use std::path::PathBuf;

/// The file in the host's data directory that stores the options of the first run.
const SAVED_OPTIONS_FILE: &str = "init.toml";

#[derive(Debug, Args)]
pub struct Init {
    #[command(flatten)]
    given: InitOptions,
    #[command(flatten)]
    restore: RestoreOptions,
    /// TOML file with values for these options, such as `control_planes = 3`. Command-line options take precedence.
    #[arg(long, value_name = "FILE")]
    answers: Option<PathBuf>,
    /// If the machines fail the load test only on speed, retry with the measured rates.
    #[arg(long)]
    accept_measured_rates: bool,
    /// Show the plan without making changes.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    yes: Confirmation,
    #[command(flatten)]
    wait: operation::WaitOption,
}

impl Init {
    pub async fn run(self, global_options: &GlobalOptions) -> Result<Output, CliError> {
        let host_dir = HostDir::new(&global_options.data)?;
        let wait = self.wait;
        let identity = host_dir.load_identity()?;
        let saved_options = InitOptions::read_if_exists(&host_dir.file_path(SAVED_OPTIONS_FILE))?;
        if let (Some(identity), None) = (&identity, &saved_options) {
            return Err(CliError::Failed(format!(
                "this machine is host {} of an existing fleet; run `bulkhead init` only on the fleet's first host",
                identity.name
            )));
        }

        let specified_options = self
            .given
            .with_defaults_from(self.answers.as_deref().map(InitOptions::from_file).transpose()?.unwrap_or_default());
        let has_specified_capacity = specified_options.specifies_capacity();
        let is_interactive = self.yes.will_prompt() && identity.is_none();
        let mut options = specified_options.with_defaults_from(saved_options.unwrap_or_default());
        if let Some(file) = &options.file {
            fleet_file::validate(file)?;
            if identity.is_none() && options.domain.is_none() {
                options.domain = fleet_file::first_domain(file)?;
            }
        }

        Box::pin(self.restore.check(&host_dir, options.file.as_deref(), identity.is_none())).await?;
        let is_restoring = self.restore.is_pending(&host_dir)?;
        if is_restoring && identity.is_none() {
            options = options.for_restore(self.restore.region()?);
        }

        let mut plan =
            if is_interactive { options.prompt_for_missing()? } else { options }.into_plan(identity.as_ref())?;
        recovery_file::check_destination(&host_dir, &plan.recovery_path())?;
        if self.dry_run {
            return Ok(Output::new(plan.describe(), &plan.to_options()));
        }

        match is_interactive {
            true => self.yes.confirm(&plan.describe())?,
            false => eprintln!("{}", plan.describe()),
        }

        let specified_address = plan.specified_address.clone();
        let planned_host = PlannedHost {
            address: Some((plan.address, &specified_address)),
            roles: plan.machines()[0].1,
            requirements: None,
        };

        let machine_hardware =
            identity.is_none().then(|| join::require_checks_pass(&host_dir, planned_host)).transpose()?;
        if is_interactive && plan.file.is_none() && !is_restoring {
            plan.file = fleet_questions::ask(&plan.domains)?;
        }

        let program = builds::open_running_program()?;
        match identity {
            None => run_as_agent_user(&host_dir, || create_fleet(&host_dir, &plan, program))?,
            Some(_) => save_options(&host_dir, &plan)?,
        }
        if is_restoring && identity.is_none() {
            self.restore.record(&host_dir, false)?;
        }
        agent_service::start_agent(&host_dir)?;

        let api = global_options.connect()?;
        if poll_hosts_until(&api, wait, |_| None).await?.iter().all(|host| host.name != plan.name) {
            enrol_first_host(
                &api,
                &host_dir,
                &plan,
                machine_hardware.map_or_else(|| join::require_checks_pass(&host_dir, planned_host), Ok)?,
            )
            .await?;
        }

        invite_missing_hosts(&api, &plan, wait).await?;

        // Connect again, because the control plane now has all its nodes.
        let api = global_options.connect()?;
        let stamper = CellStamper {
            api: &api,
            plan: &plan,
            wait,
            may_prompt: self.yes.will_prompt(),
            accepts_measured_rates: self.accept_measured_rates,
            has_specified_capacity,
        };
        stamper.stamp_first().await?;

        Box::pin(finish::run(global_options, &host_dir, &plan, &self.restore, wait)).await
    }
}

fn save_options(host_dir: &HostDir, plan: &InitPlan) -> Result<(), CliError> {
    let text = to_toml(&plan.to_options());
    run_as_agent_user(host_dir, || Ok(write_atomically(&host_dir.file_path(SAVED_OPTIONS_FILE), &text)?))
}

/// Creates the fleet's secrets, and the desired state that makes this host's agent start the control plane.
pub fn create_fleet(host_dir: &HostDir, plan: &InitPlan, program: std::fs::File) -> Result<(), CliError> {
    builds::install_running_program(host_dir, program)?;
    // Do this before the secrets are created, because it fails if the directory already contains a fleet's data.
    BootstrapMode::NewFleet.save(&host_dir.file_path(CONTROL_PLANE_PROCESS))?;
    fleet_secrets::create(host_dir, &plan.name, plan.address)?;

    let (az, roles) = plan.machines().swap_remove(0);
    let control_plane_addresses = vec![plan.address];
    host_dir.save_desired_state(&HostDesiredState {
        default_build: build::current_build().into(),
        control_plane_addresses: control_plane_addresses.clone(),
        control_plane_node_id: Some(NodeId(1)),
        runs_router: roles.router,
        ..HostDesiredState::default()
    })?;

    write_atomically(&host_dir.file_path(SAVED_OPTIONS_FILE), &to_toml(&plan.to_options()))?;
    let name = plan.name.clone();
    let address = plan.address;
    let region = plan.region.clone();
    let domains = plan.domains.clone();

    Ok(host_dir.save_identity(&HostIdentity {
        name,
        az,
        address,
        control_plane_addresses,
        region,
        domains,
        serves_cell_endpoint: true,
    })?)
}

/// Enrols the first host through the same API as every other host.
pub async fn enrol_first_host(
    api: &Connection,
    host_dir: &HostDir,
    plan: &InitPlan,
    machine: MachineHardware,
) -> Result<(), CliError> {
    let (az, roles) = plan.machines().swap_remove(0);
    let invitation = api
        .call_with_body(
            hosts::INVITE,
            &InviteRequest { az, roles, lifetime_seconds: INVITATION_VALIDITY_SECONDS, worker: None },
        )
        .await?;
    let client = EnrolmentClient::new(&[plan.address], invitation.token.0, &invitation.ca_fingerprint)?;
    client.enrol(host_dir, &plan.name, plan.address, machine).await.map(drop)
}

/// Invites the missing machines, and waits until all hosts are serving.
async fn invite_missing_hosts(api: &Connection, plan: &InitPlan, wait: operation::WaitOption) -> Result<(), CliError> {
    let missing_machines = plan.missing_machines(&poll_hosts_until(api, wait, |_| None).await?);
    for (number, az, roles) in &missing_machines {
        let request = InviteRequest {
            az: az.clone(),
            roles: *roles,
            lifetime_seconds: INVITATION_VALIDITY_SECONDS,
            worker: None,
        };
        let invitation = api.call_with_body(hosts::INVITE, &request).await?;
        eprintln!(
            "On machine {number} ({}), run this before {}:\n  {}\n",
            options::describe_machine(az, *roles),
            format_time(invitation.expires_at),
            join_command(&invitation)
        );
    }

    let waiting_reason = |hosts: &[Host]| {
        let missing_machines: Vec<_> =
            plan.missing_machines(hosts).iter().map(|(number, ..)| number.to_string()).collect();
        if !missing_machines.is_empty() {
            let machine_count_text = format_count(missing_machines.len(), "machine");
            let numbers = missing_machines.join(", ");
            return Some(format!(
                "waiting for {machine_count_text} to join ({numbers}); rerun this command for new tokens"
            ));
        }

        // A host restarts its processes when it has learned the addresses of all control plane nodes, so wait for that
        // as well.
        let is_fully_started = |host: &Host| {
            let knows_all_nodes = host
                .report
                .as_ref()
                .is_some_and(|report| report.control_plane_addresses.len() >= plan.control_plane_count);
            host.state == HostState::Serving && knows_all_nodes
        };

        let has_problems = |host: &&Host| host.report.as_ref().is_none_or(|report| !report.errors.is_empty());
        let blocking_host =
            hosts.iter().find(has_problems).or(hosts.iter().find(|host| host.state == HostState::Starting));
        (!hosts.iter().all(is_fully_started)).then(|| {
            blocking_host.map_or_else(|| "waiting for the control plane nodes to join".into(), describe_progress)
        })
    };

    poll_hosts_until(api, wait, waiting_reason).await.map(drop)
}
