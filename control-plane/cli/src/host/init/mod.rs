//! `bulkhead init`: creates a self-hosted fleet with one certified cell.
//!
//! Completed steps are skipped, so the command is safe to run again.

mod answers;

use super::{
    join::{self, EnrolmentClient},
    join_line, progress,
    system::{self, as_owner},
    until,
};
use crate::{
    CliError, Connection, Output, Settings, blueprint,
    endpoints::{cells, hosts},
    limits::{CA_DAYS, INVITATION_SECONDS},
    operation,
    output::time,
    question::Yes,
};
use answers::{Answers, Plan};
use bulkhead_agent::check::Place;
use bulkhead_api::{CellState, StampCell};
use bulkhead_control_plane::{
    authority,
    hosts::{endpoints::Invite, rules::fit},
    limits::hosts::CERTIFICATE_DAYS,
    secrets,
};
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    builds,
    files::{replace, to_toml, write_once},
    home::{self, Home, Identity},
    wire::{CONTROL_PLANE, Duty, FleetSecret, Host, HostState, Machine, Orders, ROUTER, ports},
};
use bulkhead_model::{CellId, NodeId, text::count};
use bulkhead_service::{
    build,
    env::{Clock, Rng},
};
use clap::Args;
use rcgen::KeyPair;
use std::{net::SocketAddr, path::PathBuf};

/// The answers of the first run, in the host's directory.
const SAVED: &str = "init.toml";
const CELL: &str = "c1";

#[derive(Debug, Args)]
pub struct Init {
    #[command(flatten)]
    given: Answers,
    /// TOML file with values for these options, such as `control_planes = 3`. Command-line options take precedence.
    #[arg(long, value_name = "FILE")]
    answers: Option<PathBuf>,
    /// Show the plan without making changes.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    yes: Yes,
    #[command(flatten)]
    wait: operation::Wait,
}

impl Init {
    pub async fn run(self, settings: &Settings) -> Result<Output, CliError> {
        let home = Home::new(&settings.data)?;
        let wait = self.wait;
        let known = home.identity()?;
        let saved = Answers::read(&home.file(SAVED))?;
        if let (Some(known), None) = (&known, &saved) {
            return Err(CliError::Refused(format!(
                "this machine is host {} of an existing fleet; run `bulkhead init` only on the fleet's first host",
                known.name
            )));
        }
        let given = self.given.or(self.answers.as_deref().map(Answers::of_file).transpose()?.unwrap_or_default());
        let asks = self.yes.asks() && known.is_none();
        let answers = given.or(saved.unwrap_or_default());
        let plan = if asks { answers.asked()? } else { answers }.plan(known.as_ref())?;
        if self.dry_run {
            return Ok(Output::new(plan.text(), &plan.answers()));
        }
        match asks {
            true => self.yes.ask(&plan.text())?,
            false => eprintln!("{}", plan.text()),
        }
        let place =
            Place { address: Some((plan.address, &plan.address_given)), roles: plan.machines()[0].1, terms: None };
        let machine = known.is_none().then(|| join::demand(&home, place)).transpose()?;
        let program = builds::own_program()?;
        as_owner(&home, || match known {
            None => begin(&home, &plan, program),
            Some(_) => Ok(replace(&home.file(SAVED), &to_toml(&plan.answers()))?),
        })?;
        system::start_agent(&home)?;

        let api = settings.connect()?;
        if until(&api, wait, |_| None).await?.iter().all(|host| host.name != plan.name) {
            enrol_first(&api, &home, &plan, machine.map_or_else(|| join::demand(&home, place), Ok)?).await?;
        }
        invite(&api, &plan, wait).await?;
        stamp(&api, &plan, wait).await?;
        let all = until(&api, wait, |all| {
            let is_ready = |host: &Host| {
                host.report.as_ref().and_then(|report| report.process(ROUTER)).is_some_and(|router| router.is_ready)
            };
            let late = all.iter().find(|host| host.roles.router && !is_ready(host))?;
            Some(format!("the router is not ready yet: {}", progress(late)))
        });
        let all = all.await?;
        Ok(super::listed(&all).and(&next_steps(&home, &all)))
    }
}

/// Creates the fleet's secrets and the orders that make this host start the control plane.
fn begin(home: &Home, plan: &Plan, program: std::fs::File) -> Result<(), CliError> {
    let clock = Clock::system();
    let rng = Rng::from_os();
    let tls = home.tls();
    let (_, key) = join::credentials(home, &plan.name)?;
    builds::install_own(home, program)?;
    let ca = authority::found(CA_DAYS, &clock)?;
    let certificate =
        authority::certify(&ca.key, plan.name.as_str(), plan.address, key.public_key_raw(), CERTIFICATE_DAYS, &clock)?;
    // First, as it refuses a directory that has the data of a fleet.
    BootstrapMode::NewFleet.state(&home.file(CONTROL_PLANE))?;
    replace(&tls.certificate, &(certificate + &ca.certificate))?;
    replace(&tls.ca, &ca.certificate)?;
    replace(&home.secret(FleetSecret::CaKey), &ca.key)?;
    replace(&home.secret(FleetSecret::AcmeKey), &KeyPair::generate()?.serialize_pem())?;
    let (az, roles) = plan.machines().swap_remove(0);
    for secret in FleetSecret::for_roles(roles) {
        write_once(&home.secret(*secret), || secrets::token(&rng))?;
    }
    let control_plane = vec![plan.address];
    home.save_orders(&Orders {
        version: 0,
        duty: Duty::Serve,
        build: build::own().into(),
        builds: Default::default(),
        control_plane: control_plane.clone(),
        control_plane_node: Some(NodeId(1)),
        router: roles.router,
        routers_are_unrestricted: None,
        worker: None,
        nodes: Vec::new(),
    })?;
    replace(&home.file(SAVED), &to_toml(&plan.answers()))?;
    let name = plan.name.clone();
    let address = plan.address;
    let region = plan.region.clone();
    let domains = plan.domains.clone();
    Ok(home.save_identity(&Identity { name, az, address, control_plane, region, domains, opens_endpoint: true })?)
}

/// Enrols the first host through the same API as every other host.
async fn enrol_first(api: &Connection, home: &Home, plan: &Plan, machine: Machine) -> Result<(), CliError> {
    let (az, roles) = plan.machines().swap_remove(0);
    let invited = api.send(hosts::INVITE, &Invite { az, roles, seconds: INVITATION_SECONDS, worker: None }).await?;
    let client = EnrolmentClient::new(&[plan.address], invited.token.0, &invited.fingerprint)?;
    client.enrol(home, &plan.name, plan.address, machine).await.map(drop)
}

/// Invites the machines that are missing, and waits until all serve.
async fn invite(api: &Connection, plan: &Plan, wait: operation::Wait) -> Result<(), CliError> {
    let missing = plan.missing(&until(api, wait, |_| None).await?);
    for (number, az, roles) in &missing {
        let invite = Invite { az: az.clone(), roles: *roles, seconds: INVITATION_SECONDS, worker: None };
        let invited = api.send(hosts::INVITE, &invite).await?;
        eprintln!(
            "On machine {number} ({}), run this before {}:\n  {}\n",
            answers::describe(az, *roles),
            time(invited.expires_at),
            join_line(&invited)
        );
    }
    let waits_for = |all: &[Host]| {
        let missing: Vec<_> = plan.missing(all).iter().map(|(number, ..)| number.to_string()).collect();
        if !missing.is_empty() {
            let machines = count(missing.len(), "machine");
            let numbers = missing.join(", ");
            return Some(format!("waiting for {machines} to join ({numbers}); rerun this command for new tokens"));
        }
        // The hosts restart their processes once they know all nodes of the control plane.
        let is_settled = |host: &Host| {
            let knows_all =
                host.report.as_ref().is_some_and(|report| report.control_plane.len() >= plan.control_planes);
            host.state == HostState::Serving && knows_all
        };
        let has_trouble = |host: &&Host| host.report.as_ref().is_none_or(|report| !report.troubles.is_empty());
        let named = all.iter().find(has_trouble).or(all.iter().find(|host| host.state == HostState::Starting));
        (!all.iter().all(is_settled))
            .then(|| named.map_or_else(|| "waiting for the control plane nodes to join".into(), progress))
    };
    until(api, wait, waits_for).await.map(drop)
}

async fn stamp(api: &Connection, plan: &Plan, wait: operation::Wait) -> Result<(), CliError> {
    let name: CellId = CELL.parse().expect("a label");
    let cells = api.call(cells::LIST).await?;
    if cells.iter().any(|cell| {
        bulkhead_control_plane::directory::rules::cell::is_routed(&cell.state) || cell.state == CellState::Retired
    }) {
        return Ok(());
    }
    let (blueprint, blueprint_text) = match cells.into_iter().find(|cell| cell.cell == name) {
        Some(begun) if begun.blueprint == answers::FIT && plan.blueprint == answers::FIT => (begun.blueprint, None),
        Some(_) | None if plan.blueprint == answers::FIT => {
            let fitted =
                fit::propose(answers::FIT, &api.call(hosts::LIST).await?, Some(1)).map_err(CliError::Refused)?;
            eprint!("The blueprint for these machines:\n{}", blueprint::text(&fitted));
            (fitted.name.clone(), Some(to_toml(&fitted)))
        }
        Some(_) | None => blueprint::named(&plan.blueprint)?,
    };
    let begun = api.send(cells::STAMP, &StampCell { name, blueprint, region: None, blueprint_text }).await?;
    let hint = "\nRun this command again to retry. To use another blueprint, first run `bulkhead cell teardown c1`.";
    operation::watch(api, begun, wait, hint).await.map(drop)
}

fn next_steps(home: &Home, all: &[Host]) -> String {
    let routers = all
        .iter()
        .filter(|host| host.roles.router)
        .map(|host| format!("http://{}", SocketAddr::new(host.address, ports::S3)));
    let [fleet_key, ca_key] = [FleetSecret::FleetKey, FleetSecret::CaKey].map(|secret| home.secret(secret));
    let sudo = if home.dir == std::path::Path::new(home::DEFAULT) {
        "sudo bulkhead".into()
    } else {
        format!("bulkhead --data {}", home.dir.display())
    };
    format!(
        "\nThe fleet is ready.\nBack up {} and {} to another machine. Without the first file, no object can be \
         decrypted.\nNext: {sudo} account create --name NAME --email ADDRESS\nThat command prints an access key and \
         the account's S3 endpoint. S3 is also available, with an extra hop, through the routers at {}.\n",
        fleet_key.display(),
        ca_key.display(),
        routers.collect::<Vec<_>>().join(", ")
    )
}
