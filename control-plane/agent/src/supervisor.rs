//! Supervises the single server on a machine created by Terraform, and switches its build during rollouts.
//!
//! Unlike the host agent, the supervisor gets no configuration from the control plane, and the server stops when the supervisor does.

use super::{link::Link, report};
use anyhow::Context as _;
use bulkhead_hosting::{
    builds,
    error::HostError,
    home::{self, Home},
    limits::{AGENT_INTERVAL, FETCH_PAUSE, REPORT_INTERVAL},
    process::{End, Hold, Processes, Spec},
    restarts::Restarts,
    run_file::Role,
    wire::{Measured as _, Server, ServerOrders, ServerReport},
};
use bulkhead_model::{CellId, HostName, NodeId};
use bulkhead_service::{
    Env, build,
    client::Client,
    config::{self, Validate},
    shutdown,
    tls::{TlsConfig, Wire},
};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
};
use tokio::time::sleep;

const SERVER: &str = "server";
const ORDERS: &str = "orders.json";

/// The keys of a server's configuration that say who it is, and how to reach the control plane. The server checks the others.
#[derive(Deserialize)]
struct Configured {
    name: Option<HostName>,
    cell: Option<CellId>,
    node: Option<NodeId>,
    s3: Option<SocketAddr>,
    admin: Option<SocketAddr>,
    api: Option<SocketAddr>,
    #[serde(default, alias = "apis")]
    control_plane: Vec<SocketAddr>,
    #[serde(alias = "machine_token_file")]
    control_plane_token_file: Option<PathBuf>,
    /// Used only for a worker. For the control plane, this is the admin token.
    token_file: Option<PathBuf>,
    tls: Option<TlsConfig>,
}

impl Configured {
    fn server(&self) -> Option<Server> {
        if let Some(name) = self.name.clone() {
            return Some(Server::Worker { name, admin: self.admin? });
        }
        Some(match (&self.cell, self.api) {
            (Some(cell), _) => Server::Node { cell: cell.clone(), node: self.node? },
            (None, Some(api)) => Server::ControlPlane { node: self.node?, api },
            (None, None) => Server::Router { admin: self.admin?, s3: self.s3? },
        })
    }
}

impl Validate for Configured {
    fn validate(&self) -> Result<(), String> {
        self.server()
            .map(drop)
            .ok_or_else(|| "the file does not configure a node, a router, a worker or the control plane".into())
    }
}

struct Supervisor {
    server: Server,
    config: PathBuf,
    control_plane: Vec<SocketAddr>,
    link: Link,
    processes: Processes,
    /// `None` until the control plane has answered for the first time.
    orders: Mutex<Option<ServerOrders>>,
    env: Env,
}

/// Runs the server of a configuration until this process is told to stop.
///
/// # Errors
/// When the configuration, the token or the directory cannot be used.
pub async fn run(home: Home, config: PathBuf, env: Env) -> anyhow::Result<()> {
    let configured: Configured = config::load(&config)?;
    let server = configured.server().context("the configuration does not specify a server")?;
    let token_file =
        if configured.name.is_some() { &configured.token_file } else { &configured.control_plane_token_file };
    let token_file = token_file.as_ref().context("the configuration has no token for the control plane")?;
    let token = config::read_token(token_file)?;
    let wire = Wire::open(configured.tls.as_ref(), &[], &env)?;
    let control_plane =
        if configured.control_plane.is_empty() { Vec::from_iter(configured.api) } else { configured.control_plane };
    anyhow::ensure!(!control_plane.is_empty(), "no control plane address is configured");
    builds::install_own(&home, builds::own_program()?)?;
    let supervisor = Supervisor {
        orders: Mutex::new(home::read(&home.file(ORDERS))?),
        processes: Processes::supervised(home.file("run")),
        link: Link { client: Client::new(Some(&token), wire.client()), home },
        server,
        config,
        control_plane,
        env,
    };
    tokio::select! {
        () = supervisor.keep_running() => {}
        () = supervisor.keep_reporting() => {}
        () = supervisor.keep_fetching() => {}
        requested = shutdown::requested() => requested?,
    }
    if supervisor.processes.find(SERVER)?.is_some() {
        supervisor.processes.end(SERVER, End::Stop, &supervisor.env.clock).await?;
    }
    Ok(())
}

/// A directory that has gone back in time may have no record of a rollout. The server then keeps its build, because the supervisor's own may be too old for
/// its data.
fn with_known_build(orders: ServerOrders, known: Option<&ServerOrders>) -> ServerOrders {
    known.filter(|_| orders.build.is_none()).map_or(orders, |known| ServerOrders {
        build: known.build.clone(),
        on_trial: known.on_trial.clone(),
        ..ServerOrders::default()
    })
}

/// Logs a trouble when it begins or changes.
fn warn_once(last: &mut Option<String>, now: Option<String>) {
    if let Some(trouble) = now.as_ref().filter(|_| now != *last) {
        tracing::warn!("{trouble}");
    }
    *last = now;
}

impl Supervisor {
    async fn keep_running(&self) {
        let mut restarts = Restarts::default();
        let mut trouble = None;
        loop {
            warn_once(&mut trouble, self.pass(&mut restarts).await.err().map(|error| error.to_string()));
            sleep(AGENT_INTERVAL).await;
        }
    }

    /// Starts the server if it does not run, and restarts it in its turn of a rollout.
    async fn pass(&self, restarts: &mut Restarts) -> Result<(), HostError> {
        // A new machine waits to be told: the fleet may write formats that this build does not read.
        let Some(orders) = self.orders.lock().clone() else { return Ok(()) };
        let home = &self.link.home;
        let now = self.env.clock.now();
        let build = orders.build.as_deref().unwrap_or(build::own());
        let dir = builds::dir(home, build)?;
        if !dir.is_dir() {
            return Err(HostError::Build { build: build.into(), why: "the build has not been downloaded yet".into() });
        }
        builds::set_on_trial(home, orders.on_trial.as_deref())?;
        match self.processes.find(SERVER)? {
            Some(run) if run.is_alive() => {
                restarts.alive(SERVER, now);
                if !orders.restarts || run.started_with() == Some(build) {
                    return Ok(());
                }
                tracing::info!(build, "restarting the server with a different build");
                run.end(End::Stop, &self.env.clock).await?;
            }
            Some(run) if run.started_with() == Some(build) && !run.held && !restarts.may_start(SERVER, now) => {
                return Ok(());
            }
            Some(_) | None => {}
        }
        Ok(self.processes.start(&self.spec(&dir), Hold::Lift).map(drop)?)
    }

    fn spec(&self, programs: &Path) -> Spec {
        let (role, program) = match self.server {
            Server::Node { .. } => (Role::Cell, "bulkhead-cell"),
            Server::Router { .. } => (Role::Router, "bulkhead-router"),
            Server::Worker { .. } => (Role::Worker, "bulkhead-worker"),
            Server::ControlPlane { .. } => (Role::ControlPlane, "bulkhead-control-plane"),
        };
        let argv = [&programs.join(program), Path::new("--config"), &self.config];
        Spec {
            name: SERVER.into(),
            role,
            cell: None,
            az: None,
            node: NodeId(0),
            argv: argv.map(|word| word.to_string_lossy().into_owned()).into(),
            addresses: BTreeMap::new(),
            log: PathBuf::new(),
        }
    }

    async fn keep_reporting(&self) {
        let mut trouble = None;
        let mut tag = None;
        loop {
            let failed = self.report(&mut tag).await.err();
            warn_once(
                &mut trouble,
                failed.map(|why| format!("cannot get the desired state from the control plane: {why:#}")),
            );
            sleep(REPORT_INTERVAL).await;
        }
    }

    fn describe(&self) -> Result<ServerReport, HostError> {
        let home = &self.link.home;
        let run = self.processes.find(SERVER)?;
        Ok(ServerReport {
            server: self.server.clone(),
            running: run.as_ref().and_then(|run| run.running()),
            started_with: run.as_ref().and_then(|run| run.started_with()).map(str::to_owned),
            stopped: run.and_then(|run| run.stopped),
            builds: builds::list(home)?,
            known_tag: None,
        })
    }

    /// Reports to every node of the control plane, and takes the orders of one. `tag` identifies the last orders that were saved.
    async fn report(&self, tag: &mut Option<String>) -> anyhow::Result<()> {
        let report = self.describe()?;
        let sent = ServerReport { known_tag: tag.clone(), ..report.clone() };
        let call = |to| self.link.client.json(Method::POST, to, "/v1/servers/report", Some(&sent), report::TIMEOUT);
        let is_outdated = || self.describe().map_or(true, |now| now.differs_from(&report));
        let mut saved = Ok(());
        let take = |mut orders: ServerOrders| {
            let new = orders.tag.take();
            saved = self.save(orders).map(|()| *tag = new);
        };
        if let Some(Err(error)) = report::round(&self.control_plane, call, is_outdated, take).await {
            // An older control plane has no orders, and the first one has nobody to ask.
            let starts_alone =
                matches!(self.server, Server::ControlPlane { .. }) || error.status() == Some(StatusCode::NOT_FOUND);
            if !starts_alone || self.orders.lock().is_some() {
                return Err(error.into());
            }
            saved = self.save(ServerOrders::default());
        }
        Ok(saved?)
    }

    fn save(&self, orders: ServerOrders) -> Result<(), HostError> {
        let home = &self.link.home;
        let known = self.orders.lock().clone();
        let orders = with_known_build(orders, known.as_ref());
        if known.as_ref() != Some(&orders) {
            home::write(&home.file(ORDERS), &orders)?;
            *self.orders.lock() = Some(orders);
        }
        Ok(())
    }

    async fn keep_fetching(&self) {
        let mut trouble = None;
        loop {
            let ServerOrders { build, next, .. } = self.orders.lock().clone().unwrap_or_default();
            let needed: Vec<&str> = [build::own()].into_iter().chain(build.as_deref()).chain(next.as_deref()).collect();
            let fetched = self.link.fetch_builds(&needed, &self.control_plane, "/v1/servers/builds").await;
            warn_once(&mut trouble, fetched.err().map(|error| error.to_string()));
            sleep(if trouble.is_some() { FETCH_PAUSE } else { REPORT_INTERVAL }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_keeps_its_build_when_the_directory_has_no_record_of_a_rollout() {
        let of = |build: &str| ServerOrders { build: Some(build.into()), ..ServerOrders::default() };
        let known = ServerOrders { restarts: true, ..of("2") };
        assert_eq!(with_known_build(ServerOrders::default(), Some(&known)), of("2"));
        assert_eq!(with_known_build(of("3"), Some(&known)), of("3"));
        assert_eq!(with_known_build(ServerOrders::default(), None), ServerOrders::default());
    }
}
