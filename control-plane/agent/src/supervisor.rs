//! Supervises the single server on a machine created by Terraform, and switches its build during rollouts. The control
//! plane selects the build through *orders*, the server's desired state.
//!
//! Unlike the host agent, the supervisor gets no configuration from the control plane, and the server stops when the
//! supervisor does.

use super::{client::ControlPlaneClient, report};
use anyhow::Context as _;
use bulkhead_hosting::{
    builds,
    error::HostError,
    host_dir::{self, HostDir},
    limits::{DOWNLOAD_RETRY_PAUSE, RECONCILE_INTERVAL, REPORT_INTERVAL},
    process::{OperatorStopPolicy, ProcessManager, ProcessSpec, StopMode},
    protocol::{HasMeasurements as _, ServerOrders, ServerReport, SupervisedServer},
    restarts::RestartBackoff,
    run_file::ProcessRole,
};
use bulkhead_model::{CellId, HostName, NodeId};
use bulkhead_service::{
    Env, build,
    client::Client,
    config::{self, Validate},
    shutdown,
    tls::{TlsConfig, TransportSecurity},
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

const PROCESS_NAME: &str = "server";
const ORDERS_FILE: &str = "orders.json";

/// The keys of a server's configuration that identify the server and its control plane. The server validates the other
/// keys itself.
#[derive(Deserialize)]
struct ServerConfig {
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
    /// A worker's token for the control plane. It is ignored for other servers, because in a control-plane node's file
    /// this key holds the admin token.
    token_file: Option<PathBuf>,
    tls: Option<TlsConfig>,
}

impl ServerConfig {
    fn server(&self) -> Option<SupervisedServer> {
        if let Some(name) = self.name.clone() {
            return Some(SupervisedServer::Worker { name, admin: self.admin? });
        }
        Some(match (&self.cell, self.api) {
            (Some(cell), _) => SupervisedServer::Node { cell: cell.clone(), node: self.node? },
            (None, Some(api)) => SupervisedServer::ControlPlane { node: self.node?, api },
            (None, None) => SupervisedServer::Router { admin: self.admin?, s3: self.s3? },
        })
    }
}

impl Validate for ServerConfig {
    fn validate(&self) -> Result<(), String> {
        self.server()
            .map(drop)
            .ok_or_else(|| "the file does not configure a node, a router, a worker or the control plane".into())
    }
}

struct Supervisor {
    server: SupervisedServer,
    config_file: PathBuf,
    control_plane: Vec<SocketAddr>,
    control_plane_client: ControlPlaneClient,
    processes: ProcessManager,
    /// `None` until the control plane has responded for the first time.
    orders: Mutex<Option<ServerOrders>>,
    env: Env,
}

/// Runs the server that `config_file` describes until this process receives a shutdown signal.
///
/// # Errors
/// Fails if the configuration, the token or the data directory cannot be used.
pub async fn run(host_dir: HostDir, config_file: PathBuf, env: Env) -> anyhow::Result<()> {
    let server_config: ServerConfig = config::load(&config_file)?;
    let server = server_config.server().context("the configuration does not specify a server")?;
    let token_file =
        if server_config.name.is_some() { &server_config.token_file } else { &server_config.control_plane_token_file };
    let token_file = token_file.as_ref().context("the configuration has no token for the control plane")?;
    let token = config::read_token(token_file)?;
    let transport = TransportSecurity::open(server_config.tls.as_ref(), &[], &env)?;

    let control_plane = if server_config.control_plane.is_empty() {
        Vec::from_iter(server_config.api)
    } else {
        server_config.control_plane
    };

    anyhow::ensure!(!control_plane.is_empty(), "no control plane address is configured");
    builds::install_running_program(&host_dir, builds::open_running_program()?)?;
    let supervisor = Supervisor {
        orders: Mutex::new(host_dir::read_json(&host_dir.file_path(ORDERS_FILE))?),
        processes: ProcessManager::supervised(host_dir.file_path("run")),
        control_plane_client: ControlPlaneClient {
            client: Client::new(Some(&token), transport.client_config()),
            host_dir,
        },
        server,
        config_file,
        control_plane,
        env,
    };

    tokio::select! {
        () = supervisor.keep_running() => {}
        () = supervisor.keep_reporting() => {}
        () = supervisor.keep_fetching() => {}
        requested = shutdown::wait_for_signal() => requested?,
    }

    if supervisor.processes.find(PROCESS_NAME)?.is_some() {
        supervisor.processes.stop(PROCESS_NAME, StopMode::Graceful, &supervisor.env.clock).await?;
    }
    Ok(())
}

/// Keeps the previous build if the new orders specify none, which happens if the control plane's directory was restored
/// from before a rollout. Falling back to the supervisor's own build is unsafe, because it may be too old for the
/// server's data.
fn with_previous_build(orders: ServerOrders, previous: Option<&ServerOrders>) -> ServerOrders {
    previous.filter(|_| orders.build.is_none()).map_or(orders, |previous| ServerOrders {
        build: previous.build.clone(),
        trial_build: previous.trial_build.clone(),
        ..ServerOrders::default()
    })
}

/// Logs a problem when it first appears or changes.
fn warn_once(last_problem: &mut Option<String>, current_problem: Option<String>) {
    if let Some(problem) = current_problem.as_ref().filter(|_| current_problem != *last_problem) {
        tracing::warn!("{problem}");
    }
    *last_problem = current_problem;
}

impl Supervisor {
    async fn keep_running(&self) {
        let mut restart_backoff = RestartBackoff::default();
        let mut last_error = None;
        loop {
            warn_once(&mut last_error, self.reconcile(&mut restart_backoff).await.err().map(|error| error.to_string()));
            sleep(RECONCILE_INTERVAL).await;
        }
    }

    /// Starts the server if it is not running, and restarts it when a rollout reaches it.
    async fn reconcile(&self, restart_backoff: &mut RestartBackoff) -> Result<(), HostError> {
        // A new machine does not start its server until it has orders, because the fleet may already write formats that
        // the machine's initial build cannot read.
        let Some(orders) = self.orders.lock().clone() else { return Ok(()) };
        let host_dir = &self.control_plane_client.host_dir;
        let now = self.env.clock.now();
        let build = orders.build.as_deref().unwrap_or(build::current_build());
        let dir = builds::dir(host_dir, build)?;

        if !dir.is_dir() {
            return Err(HostError::Build {
                build: build.into(),
                reason: "the build has not been downloaded yet".into(),
            });
        }

        builds::set_on_trial(host_dir, orders.trial_build.as_deref())?;
        match self.processes.find(PROCESS_NAME)? {
            Some(run_file) if run_file.is_alive() => {
                restart_backoff.record_alive(PROCESS_NAME, now);
                if !orders.may_restart || run_file.program_dir_name() == Some(build) {
                    return Ok(());
                }
                tracing::info!(build, "restarting the server with a different build");
                run_file.stop(StopMode::Graceful, &self.env.clock).await?;
            }
            Some(run_file)
                if run_file.program_dir_name() == Some(build)
                    && !run_file.is_stopped_by_operator
                    && !restart_backoff.poll_restart(PROCESS_NAME, now) =>
            {
                return Ok(());
            }
            Some(_) | None => {}
        }

        Ok(self.processes.start(&self.spec(&dir), OperatorStopPolicy::Override).map(drop)?)
    }

    fn spec(&self, build_dir: &Path) -> ProcessSpec {
        let (role, program) = match self.server {
            SupervisedServer::Node { .. } => (ProcessRole::Cell, "bulkhead-cell"),
            SupervisedServer::Router { .. } => (ProcessRole::Router, "bulkhead-router"),
            SupervisedServer::Worker { .. } => (ProcessRole::Worker, "bulkhead-worker"),
            SupervisedServer::ControlPlane { .. } => (ProcessRole::ControlPlane, "bulkhead-control-plane"),
        };

        let argv = [&build_dir.join(program), Path::new("--config"), &self.config_file];
        ProcessSpec {
            name: PROCESS_NAME.into(),
            role,
            cell: None,
            az: None,
            node: NodeId(0),
            argv: argv.map(|word| word.to_string_lossy().into_owned()).into(),
            addresses: BTreeMap::new(),
            log_file: PathBuf::new(),
        }
    }

    async fn keep_reporting(&self) {
        let mut last_error = None;
        let mut tag = None;
        loop {
            let error = self.report(&mut tag).await.err();
            warn_once(
                &mut last_error,
                error.map(|reason| format!("cannot get the desired state from the control plane: {reason:#}")),
            );
            sleep(REPORT_INTERVAL).await;
        }
    }

    fn build_report(&self) -> Result<ServerReport, HostError> {
        let host_dir = &self.control_plane_client.host_dir;
        let run_file = self.processes.find(PROCESS_NAME)?;
        Ok(ServerReport {
            server: self.server.clone(),
            running: run_file.as_ref().and_then(|run_file| run_file.inspect_running()),
            last_started_build: run_file.as_ref().and_then(|run_file| run_file.program_dir_name()).map(str::to_owned),
            last_stopped_instance: run_file.and_then(|run_file| run_file.last_stopped_instance),
            builds: builds::list(host_dir)?,
            last_orders_tag: None,
        })
    }

    /// Reports to every control-plane node, and saves the orders from the first response. `tag` identifies the last
    /// orders that were saved.
    async fn report(&self, tag: &mut Option<String>) -> anyhow::Result<()> {
        let report = self.build_report()?;
        let outgoing_report = ServerReport { last_orders_tag: tag.clone(), ..report.clone() };
        let call = |address| {
            self.control_plane_client.client.call_json(
                Method::POST,
                address,
                "/v1/servers/report",
                Some(&outgoing_report),
                report::LONG_POLL_TIMEOUT,
            )
        };

        let is_outdated = || self.build_report().map_or(true, |latest| latest.differs_ignoring_measurements(&report));
        let mut save_result = Ok(());
        let on_response = |mut orders: ServerOrders| {
            let new_tag = orders.orders_tag.take();
            save_result = self.save(orders).map(|()| *tag = new_tag);
        };

        if let Some(Err(error)) = report::send_to_all(&self.control_plane, call, is_outdated, on_response).await {
            // Start without orders in two cases: the control plane is too old to send any (404), or this is a
            // control-plane node, which may be the first and have no other node to ask.
            let may_start_without_orders = matches!(self.server, SupervisedServer::ControlPlane { .. })
                || error.status() == Some(StatusCode::NOT_FOUND);
            if !may_start_without_orders || self.orders.lock().is_some() {
                return Err(error.into());
            }
            save_result = self.save(ServerOrders::default());
        }

        Ok(save_result?)
    }

    fn save(&self, orders: ServerOrders) -> Result<(), HostError> {
        let host_dir = &self.control_plane_client.host_dir;
        let previous = self.orders.lock().clone();
        let orders = with_previous_build(orders, previous.as_ref());
        if previous.as_ref() != Some(&orders) {
            host_dir::write_json(&host_dir.file_path(ORDERS_FILE), &orders)?;
            *self.orders.lock() = Some(orders);
        }
        Ok(())
    }

    async fn keep_fetching(&self) {
        let mut last_error = None;
        loop {
            let ServerOrders { build, next_build: next, .. } = self.orders.lock().clone().unwrap_or_default();
            let required_builds: Vec<&str> =
                [build::current_build()].into_iter().chain(build.as_deref()).chain(next.as_deref()).collect();
            let result = self
                .control_plane_client
                .fetch_builds(&required_builds, &self.control_plane, "/v1/servers/builds")
                .await;

            warn_once(&mut last_error, result.err().map(|error| error.to_string()));
            sleep(if last_error.is_some() { DOWNLOAD_RETRY_PAUSE } else { REPORT_INTERVAL }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_keeps_its_build_if_directory_has_no_rollout_record() {
        let orders_for = |build: &str| ServerOrders { build: Some(build.into()), ..ServerOrders::default() };
        let previous = ServerOrders { may_restart: true, ..orders_for("2") };
        assert_eq!(with_previous_build(ServerOrders::default(), Some(&previous)), orders_for("2"));
        assert_eq!(with_previous_build(orders_for("3"), Some(&previous)), orders_for("3"));
        assert_eq!(with_previous_build(ServerOrders::default(), None), ServerOrders::default());
    }
}
