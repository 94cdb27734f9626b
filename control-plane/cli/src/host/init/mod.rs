//! `bulkhead init`: creates a fleet on the operator's own servers, with one cell that has passed its load test
//! (certification).
//!
//! Completed steps are skipped, so the command is safe to run again.

mod options;

use super::{
    agent_service::{self, run_as_agent_user},
    describe_progress,
    join::{self, EnrolmentClient},
    join_command, poll_hosts_until,
};
use crate::{
    CliError, Connection, GlobalOptions, Output, blueprint,
    endpoints::{cells, hosts},
    limits::{INIT_CA_VALIDITY_DAYS, INVITATION_VALIDITY_SECONDS},
    operation,
    output::format_time,
    prompt::Confirmation,
};
use bulkhead_agent::check::PlannedHost;
use bulkhead_api::{CellState, StampCell};
use bulkhead_control_plane::{
    certificate_authority,
    hosts::{endpoints::InviteRequest, rules::blueprint_proposal},
    limits::hosts::TLS_CERTIFICATE_VALIDITY_DAYS,
    secrets,
};
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    builds,
    files::{to_toml, write_atomically, write_if_missing},
    host_dir::{self, HostDir, HostIdentity},
    protocol::{
        CONTROL_PLANE_PROCESS, FleetSecret, Host, HostDesiredState, HostState, MachineHardware, ROUTER_PROCESS, ports,
    },
};
use bulkhead_model::{CellId, NodeId, text::format_count};
use bulkhead_service::{
    build,
    env::{Clock, Rng},
};
use clap::Args;
use options::{InitOptions, InitPlan};
use rcgen::KeyPair;
use std::{net::SocketAddr, path::PathBuf};

/// The file in the host's data directory that stores the options of the first run.
const SAVED_OPTIONS_FILE: &str = "init.toml";
const FIRST_CELL: &str = "c1";

#[derive(Debug, Args)]
pub struct Init {
    #[command(flatten)]
    given: InitOptions,
    /// TOML file with values for these options, such as `control_planes = 3`. Command-line options take precedence.
    #[arg(long, value_name = "FILE")]
    answers: Option<PathBuf>,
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
        let is_interactive = self.yes.will_prompt() && identity.is_none();
        let options = specified_options.with_defaults_from(saved_options.unwrap_or_default());
        let plan = if is_interactive { options.prompt_for_missing()? } else { options }.into_plan(identity.as_ref())?;
        if self.dry_run {
            return Ok(Output::new(plan.describe(), &plan.to_options()));
        }

        match is_interactive {
            true => self.yes.confirm(&plan.describe())?,
            false => eprintln!("{}", plan.describe()),
        }

        let planned_host = PlannedHost {
            address: Some((plan.address, &plan.specified_address)),
            roles: plan.machines()[0].1,
            requirements: None,
        };

        let machine_hardware =
            identity.is_none().then(|| join::require_checks_pass(&host_dir, planned_host)).transpose()?;
        let program = builds::open_running_program()?;
        run_as_agent_user(&host_dir, || match identity {
            None => create_fleet(&host_dir, &plan, program),
            Some(_) => Ok(write_atomically(&host_dir.file_path(SAVED_OPTIONS_FILE), &to_toml(&plan.to_options()))?),
        })?;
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
        stamp_first_cell(&api, &plan, wait).await?;
        let hosts = poll_hosts_until(&api, wait, |hosts| {
            let is_ready = |host: &Host| {
                host.report
                    .as_ref()
                    .and_then(|report| report.process(ROUTER_PROCESS))
                    .is_some_and(|router| router.is_ready)
            };
            let unready_host = hosts.iter().find(|host| host.roles.router && !is_ready(host))?;
            Some(format!("the router is not ready yet: {}", describe_progress(unready_host)))
        });

        let hosts = hosts.await?;
        Ok(super::hosts_output(&hosts).append_text(&next_steps_text(&host_dir, &hosts)))
    }
}

/// Creates the fleet's secrets, and the desired state that makes this host's agent start the control plane.
fn create_fleet(host_dir: &HostDir, plan: &InitPlan, program: std::fs::File) -> Result<(), CliError> {
    let clock = Clock::system();
    let rng = Rng::from_os();
    let tls = host_dir.mutual_tls_files();
    let (_, key) = join::load_or_create_credentials(host_dir, &plan.name)?;
    builds::install_running_program(host_dir, program)?;

    let ca = certificate_authority::create_ca(INIT_CA_VALIDITY_DAYS, &clock)?;
    let certificate = certificate_authority::issue_for_public_key(
        &ca.key,
        plan.name.as_str(),
        plan.address,
        key.public_key_raw(),
        TLS_CERTIFICATE_VALIDITY_DAYS,
        &clock,
    )?;

    // Do this first, because it fails if the host's data directory already contains a fleet's data.
    BootstrapMode::NewFleet.save(&host_dir.file_path(CONTROL_PLANE_PROCESS))?;
    write_atomically(&tls.certificate, &(certificate + &ca.certificate))?;
    write_atomically(&tls.ca, &ca.certificate)?;
    write_atomically(&host_dir.secret_file(FleetSecret::CaKey), &ca.key)?;
    write_atomically(&host_dir.secret_file(FleetSecret::AcmeKey), &KeyPair::generate()?.serialize_pem())?;

    let (az, roles) = plan.machines().swap_remove(0);
    for secret in FleetSecret::for_roles(roles) {
        write_if_missing(&host_dir.secret_file(*secret), || secrets::generate_token(&rng))?;
    }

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
async fn enrol_first_host(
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

async fn stamp_first_cell(api: &Connection, plan: &InitPlan, wait: operation::WaitOption) -> Result<(), CliError> {
    let name: CellId = FIRST_CELL.parse().expect("a valid cell name");
    let cells = api.call(cells::LIST).await?;
    if cells.iter().any(|cell| {
        bulkhead_control_plane::directory::rules::cell::is_routed(&cell.state) || cell.state == CellState::Retired
    }) {
        return Ok(());
    }

    let (blueprint, blueprint_text) = match cells.into_iter().find(|cell| cell.cell == name) {
        Some(existing)
            if existing.blueprint == options::GENERATED_BLUEPRINT_NAME
                && plan.blueprint == options::GENERATED_BLUEPRINT_NAME =>
        {
            (existing.blueprint, None)
        }
        Some(_) | None if plan.blueprint == options::GENERATED_BLUEPRINT_NAME => {
            let fitted_blueprint = blueprint_proposal::propose_blueprint(
                options::GENERATED_BLUEPRINT_NAME,
                &api.call(hosts::LIST).await?,
                blueprint_proposal::FitOptions { nodes_per_az: Some(1), ..Default::default() },
            )
            .map_err(CliError::Failed)?;
            eprint!("The blueprint for these machines:\n{}", blueprint::format_blueprint(&fitted_blueprint));
            (fitted_blueprint.name.clone(), Some(to_toml(&fitted_blueprint)))
        }
        Some(_) | None => blueprint::resolve(&plan.blueprint)?,
    };

    let started_operation =
        api.call_with_body(cells::STAMP, &StampCell { name, blueprint, region: None, blueprint_text }).await?;
    let failure_hint =
        "\nRun this command again to retry. To use another blueprint, first run `bulkhead cell teardown c1`.";
    operation::watch(api, started_operation, wait, failure_hint).await.map(drop)
}

fn next_steps_text(host_dir: &HostDir, hosts: &[Host]) -> String {
    let routers = hosts
        .iter()
        .filter(|host| host.roles.router)
        .map(|host| format!("http://{}", SocketAddr::new(host.address, ports::ROUTER_S3)));

    let [fleet_key, ca_key] = [FleetSecret::FleetKey, FleetSecret::CaKey].map(|secret| host_dir.secret_file(secret));
    let command_prefix = if host_dir.dir == std::path::Path::new(host_dir::DEFAULT_DIR) {
        "sudo bulkhead".into()
    } else {
        format!("bulkhead --data {}", host_dir.dir.display())
    };

    format!(
        "\nThe fleet is ready.\nBack up {} and {} to another machine. Without the first file, no object can be \
         decrypted.\nNext: {command_prefix} account create --name NAME --email ADDRESS\nThat command prints an access \
         key and the account's S3 endpoint. S3 is also available, with an extra hop, through the routers at {}.\n",
        fleet_key.display(),
        ca_key.display(),
        routers.collect::<Vec<_>>().join(", ")
    )
}
