//! `bulkhead-host`, the host agent. Three loops run concurrently, so that a slow shutdown or download does not delay status reports.

use super::{link::Link, runner::Agent, supervisor};
use anyhow::Context as _;
use bulkhead_hosting::{
    files::private_dir,
    home::{self, Home},
    limits::{AGENT_INTERVAL, FETCH_PAUSE, REPORT_INTERVAL},
    wire::{Answer, Measured as _, Orders, Report},
};
use bulkhead_service::{
    Env,
    client::Client,
    config, health, open_files, shutdown,
    telemetry::{self, Format, Identity, TelemetryConfig},
    tls::Wire,
};
use clap::Parser;
use parking_lot::Mutex;
use std::{fs::File, net::IpAddr, path::PathBuf, process::ExitCode, sync::Arc};
use tokio::time::sleep;

/// Runs the Bulkhead processes that the control plane assigns to this machine.
///
/// `bulkhead init` and `bulkhead host join` start this agent. The processes keep running if the agent stops.
#[derive(Parser)]
#[command(name = "bulkhead-host", version)]
pub struct Arguments {
    /// The host's data directory.
    #[arg(long, default_value = home::DEFAULT)]
    data: PathBuf,
    /// Directory containing configuration overrides: `router.toml`, `cell.toml`, `endpoint.toml`, `worker.toml` and
    /// `control-plane.toml`.
    #[arg(long, default_value = "/etc/bulkhead/host.d")]
    overrides: PathBuf,
    /// Supervise only the server that this file configures, and upgrade it during rollouts. Used on machines created by Terraform. Builds are stored
    /// in --data.
    #[arg(long, value_name = "CONFIG", conflicts_with = "overrides", requires = "data")]
    supervise: Option<PathBuf>,
}

/// Runs the program with the arguments of this process.
#[tokio::main]
pub async fn main() -> ExitCode {
    shutdown::exit_code("bulkhead-host", run(Arguments::parse()).await)
}

/// State shared between the loops.
#[derive(Default)]
struct Shared {
    orders: Option<Orders>,
    /// `None` before the first pass.
    report: Option<Report>,
    fetch_trouble: Option<String>,
}

async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let home = Home::new(&arguments.data)?;
    let env = Env::system();
    let logging = TelemetryConfig { format: Format::Text, ..TelemetryConfig::default() };
    if let Some(config) = arguments.supervise {
        let _lock = private_dir(&home.dir).map_err(anyhow::Error::from).and_then(|()| lock(&home))?;
        let _telemetry = telemetry::init(&env, &logging, &Identity { service: "bulkhead-host", labels: Vec::new() })?;
        return supervisor::run(home, config, env).await;
    }
    let identity = home.identity()?.with_context(|| {
        format!(
            "{} is not a host's data directory. Check that its disk is mounted. To set up a new machine, run \
             `bulkhead init` or the command that `bulkhead host invite` prints",
            home.dir.display()
        )
    })?;
    let _lock = lock(&home)?;
    let labels = vec![("host", identity.name.to_string())];
    let _telemetry = telemetry::init(&env, &logging, &Identity { service: "bulkhead-host", labels })?;
    open_files::raise()?;
    let wire = Wire::open(Some(&home.tls()), &[], &env)?;
    let link =
        Link { client: Client::new(Some(&config::read_token(&home.token())?), wire.client()), home: home.clone() };
    let shared = Mutex::new(Shared { orders: home.orders()?, ..Shared::default() });
    let first = identity.control_plane.clone();
    let agent = Agent::new(home, identity, arguments.overrides, env.clone());
    health::tell_systemd(Arc::new(Vec::new)).await;
    tokio::select! {
        () = carry_out(agent, Client::new(None, wire.client()), &shared) => Ok(()),
        () = report(&link, &first, &shared) => Ok(()),
        () = fetch(&link, &shared) => Ok(()),
        requested = shutdown::requested() => Ok(requested?),
    }
}

fn lock(home: &Home) -> anyhow::Result<File> {
    let dir = home.dir.display();
    let lock = File::create(home.file("agent.lock")).with_context(|| format!("cannot write to {dir}"))?;
    lock.try_lock().with_context(|| format!("another agent is already running in {dir}"))?;
    Ok(lock)
}

async fn carry_out(mut agent: Agent, client: Client, shared: &Mutex<Shared>) {
    loop {
        let orders = shared.lock().orders.clone();
        let mut pass = agent.pass(orders.as_ref()).await;
        let ready = Link::ready(&client, &pass.admins).await;
        pass.report
            .processes
            .iter_mut()
            .for_each(|process| process.is_ready = process.running.is_some() && ready.contains(&process.name));
        let before = shared.lock().report.replace(pass.report.clone()).unwrap_or_default();
        for trouble in pass.report.troubles.iter().filter(|trouble| !before.troubles.contains(trouble)) {
            tracing::warn!("{trouble}");
        }
        sleep(AGENT_INTERVAL).await;
    }
}

async fn report(link: &Link, first: &[IpAddr], shared: &Mutex<Shared>) {
    let mut failure = None;
    let mut tag = None;
    let current = || {
        let shared = shared.lock();
        let mut report = shared.report.clone()?;
        report.troubles.extend(shared.fetch_trouble.clone());
        Some(report)
    };
    loop {
        let known = shared.lock().orders.clone();
        let Some(report) = current() else {
            sleep(REPORT_INTERVAL).await;
            continue;
        };
        let sent =
            Report { certificate_expires_at: link.certificate_expires_at(), known_tag: tag.clone(), ..report.clone() };
        let is_outdated = || current().is_some_and(|now| now.differs_from(&report));
        let take = |answer: Answer| match link.save(&answer, known.as_ref()) {
            Ok(()) => (shared.lock().orders, tag) = (Some(answer.orders), answer.tag),
            Err(error) => tracing::error!(%error, "cannot save the new desired state, so it was not applied"),
        };
        let to = known.as_ref().map_or(first, |orders| &orders.control_plane);
        let Some(result) = link.report(to, &sent, is_outdated, take).await else { continue };
        match (result, failure.take()) {
            (Ok(()), Some(_)) => tracing::info!("the control plane is reachable again"),
            (Ok(()), None) => {}
            (Err(why), before) => {
                if before.as_ref() != Some(&why) {
                    tracing::warn!(
                        why,
                        "cannot get the desired state from the control plane; using the last known state"
                    );
                }
                failure = Some(why);
            }
        }
        sleep(REPORT_INTERVAL).await;
    }
}

async fn fetch(link: &Link, shared: &Mutex<Shared>) {
    loop {
        let orders = shared.lock().orders.clone();
        let trouble = match orders {
            Some(orders) => link.fetch_ordered(&orders).await.err().map(|error| error.to_string()),
            None => None,
        };
        let pause = if trouble.is_some() { FETCH_PAUSE } else { REPORT_INTERVAL };
        shared.lock().fetch_trouble = trouble;
        sleep(pause).await;
    }
}
