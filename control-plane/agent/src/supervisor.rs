//! Supervises the single server on a machine created by Terraform, and switches its build during rollouts. The control
//! plane selects the build in the desired state that it sends, which also lists the revoked keys.
//!
//! Unlike the host agent, the supervisor gets no configuration from the control plane, and the server stops when the
//! supervisor does.

use super::{client::ControlPlaneClient, report};
use anyhow::Context as _;
use bulkhead_hosting::{
    builds,
    error::HostError,
    host_dir::{self, HostDir},
    limits::{DOWNLOAD_RETRY_PAUSE, RECONCILE_INTERVAL, REPORT_POLL_INTERVAL},
    process::{OperatorStopPolicy, ProcessManager, ProcessSpec, StopMode},
    process_record::ProcessRole,
    protocol::{HasMeasurements as _, ServerDesiredState, ServerReport, SupervisedServer, revoked_keys_digest},
    restart_backoff::RestartBackoff,
};
use bulkhead_model::{CellId, HostName, NodeId};
use bulkhead_service::{
    Env,
    auth::Token,
    build,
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
const DESIRED_STATE_FILE: &str = "orders.json";

/// The settings in a server's configuration file that identify the server and its control plane. The server validates
/// the other settings itself.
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
    /// A transfer worker's token for the control plane. It is ignored for other servers, because in a control-plane
    /// node's file this setting refers to the admin token.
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
    control_plane_addresses: Vec<SocketAddr>,
    control_plane_client: ControlPlaneClient,
    process_manager: ProcessManager,
    /// `None` until the control plane has responded for the first time.
    desired_state: Mutex<Option<ServerDesiredState>>,
    tls: Option<TlsConfig>,
    stored_revocations_digest: Mutex<Option<String>>,
    env: Env,
}

/// Runs the server that `config_file` describes until this process receives a shutdown signal.
///
/// # Errors
/// Fails if the configuration, the token for the control plane or the data directory cannot be used.
pub async fn run(host_dir: HostDir, config_file: PathBuf, env: Env) -> anyhow::Result<()> {
    let server_config: ServerConfig = config::load(&config_file)?;
    let server = server_config.server().context("the configuration does not specify a server")?;
    let token = match (&server_config.name, &server_config.token_file, &server_config.control_plane_token_file) {
        (Some(_), Some(file), _) => Token::watch(file)?,
        (None, _, Some(file)) => Token::watch_machine_token(file)?,
        _ => anyhow::bail!("the configuration has no token for the control plane"),
    };
    let transport = TransportSecurity::open(server_config.tls.as_ref(), &[], &env)?;

    let control_plane_addresses = if server_config.control_plane.is_empty() {
        Vec::from_iter(server_config.api)
    } else {
        server_config.control_plane
    };

    anyhow::ensure!(!control_plane_addresses.is_empty(), "no control plane address is configured");
    builds::install_running_program(&host_dir, builds::open_running_program()?)?;
    let supervisor = Supervisor {
        desired_state: Mutex::new(host_dir::read_json(&host_dir.file_path(DESIRED_STATE_FILE))?),
        process_manager: ProcessManager::with_inherited_output(host_dir.file_path("run")),
        control_plane_client: ControlPlaneClient {
            client: Client::new(Some(&token), transport.client_config()),
            host_dir,
        },
        tls: server_config.tls,
        stored_revocations_digest: Mutex::default(),
        server,
        config_file,
        control_plane_addresses,
        env,
    };

    tokio::select! {
        () = supervisor.reconcile_loop() => {}
        () = supervisor.report_loop() => {}
        () = supervisor.fetch_builds_loop() => {}
        signal_result = shutdown::wait_for_signal() => signal_result?,
    }

    if supervisor.process_manager.find(PROCESS_NAME)?.is_some() {
        supervisor.process_manager.stop(PROCESS_NAME, StopMode::Graceful, &supervisor.env.clock).await?;
    }
    Ok(())
}

/// Keeps the previous build if the new desired state specifies none, which happens if the control plane's directory was
/// recovered from a snapshot taken before a rollout. Falling back to the supervisor's own build is unsafe, because it
/// may be too old for the server's data.
fn with_previous_build(desired_state: ServerDesiredState, previous: Option<&ServerDesiredState>) -> ServerDesiredState {
    previous.filter(|_| desired_state.build.is_none()).map_or(desired_state, |previous| ServerDesiredState {
        build: previous.build.clone(),
        trial_build: previous.trial_build.clone(),
        ..ServerDesiredState::default()
    })
}

/// Logs a problem when it first appears or changes.
fn warn_if_changed(last_problem: &mut Option<String>, current_problem: Option<String>) {
    if let Some(problem) = current_problem.as_ref().filter(|_| current_problem != *last_problem) {
        tracing::warn!("{problem}");
    }
    *last_problem = current_problem;
}

impl Supervisor {
    async fn reconcile_loop(&self) {
        let mut restart_backoff = RestartBackoff::default();
        let mut last_error = None;
        loop {
            warn_if_changed(
                &mut last_error,
                self.reconcile(&mut restart_backoff).await.err().map(|error| error.to_string()),
            );
            sleep(RECONCILE_INTERVAL).await;
        }
    }

    /// Starts the server if it is not running, and restarts it when a rollout reaches it.
    async fn reconcile(&self, restart_backoff: &mut RestartBackoff) -> Result<(), HostError> {
        // A new machine does not start its server until it has a desired state, because the fleet may already write
        // formats that the machine's initial build cannot read.
        let Some(desired_state) = self.desired_state.lock().clone() else { return Ok(()) };
        let host_dir = &self.control_plane_client.host_dir;
        let now = self.env.clock.now();
        let build = desired_state.build.as_deref().unwrap_or(build::current_build());
        let dir = builds::dir(host_dir, build)?;

        if !dir.is_dir() {
            return Err(HostError::InstallFailed {
                build: build.into(),
                reason: "the build has not been downloaded yet".into(),
            });
        }

        builds::set_on_trial(host_dir, desired_state.trial_build.as_deref())?;
        match self.process_manager.find(PROCESS_NAME)? {
            Some(process) if process.is_alive() => {
                restart_backoff.record_alive(PROCESS_NAME, now);
                if !desired_state.may_restart || process.program_dir_name() == Some(build) {
                    return Ok(());
                }
                tracing::info!(build, "restarting the server with a different build");
                process.stop(StopMode::Graceful, &self.env.clock).await?;
            }
            Some(process)
                if process.program_dir_name() == Some(build)
                    && !process.is_stopped_by_operator
                    && !restart_backoff.record_dead_and_should_restart(PROCESS_NAME, now) =>
            {
                return Ok(());
            }
            Some(_) | None => {}
        }

        Ok(self.process_manager.start(&self.spec(&dir), OperatorStopPolicy::StartAnyway).map(drop)?)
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
            argv: argv.map(|argument| argument.to_string_lossy().into_owned()).into(),
            addresses: BTreeMap::new(),
            log_file: PathBuf::new(),
        }
    }

    async fn report_loop(&self) {
        let mut last_error = None;
        let mut desired_state_etag = None;
        loop {
            let error = self.report(&mut desired_state_etag).await.err();
            warn_if_changed(
                &mut last_error,
                error.map(|reason| format!("cannot get the desired state from the control plane: {reason:#}")),
            );
            sleep(REPORT_POLL_INTERVAL).await;
        }
    }

    fn current_report(&self) -> Result<ServerReport, HostError> {
        let host_dir = &self.control_plane_client.host_dir;
        let process = self.process_manager.find(PROCESS_NAME)?;
        Ok(ServerReport {
            server: self.server.clone(),
            running: process.as_ref().and_then(|process| process.inspect_running()),
            last_started_build: process.as_ref().and_then(|process| process.program_dir_name()).map(str::to_owned),
            last_stopped_instance: process.and_then(|process| process.last_stopped_instance),
            installed_builds: builds::list(host_dir)?,
            revoked_keys_digest: self.stored_revocations_digest.lock().clone(),
            last_desired_state_etag: None,
        })
    }

    /// Reports to every control-plane node, and saves the desired state from the first response. `desired_state_etag`
    /// identifies the last desired state that was saved.
    async fn report(&self, desired_state_etag: &mut Option<String>) -> anyhow::Result<()> {
        let report = self.current_report()?;
        let outgoing_report = ServerReport { last_desired_state_etag: desired_state_etag.clone(), ..report.clone() };
        let call = |address| {
            self.control_plane_client.client.call_json(
                Method::POST,
                address,
                "/v1/servers/report",
                Some(&outgoing_report),
                report::LONG_POLL_TIMEOUT,
            )
        };

        let is_outdated = || self.current_report().map_or(true, |latest| latest.differs_ignoring_measurements(&report));
        let mut save_result = Ok(());
        let on_response = |mut desired_state: ServerDesiredState| {
            let new_etag = desired_state.desired_state_etag.take();
            // A failure of either step must not prevent the other.
            let revocation_result = self.store_revoked_keys(&std::mem::take(&mut desired_state.revoked_keys));
            save_result =
                self.save_desired_state(desired_state).and(revocation_result).map(|()| *desired_state_etag = new_etag);
        };

        if let Some(Err(error)) =
            report::send_to_all(&self.control_plane_addresses, call, is_outdated, on_response).await
        {
            // Start the server with a default desired state in two cases: the control plane does not manage supervised
            // servers (404), or the server is a control-plane node, which may be the first and have no other to ask.
            let may_start_without_desired_state = matches!(self.server, SupervisedServer::ControlPlane { .. })
                || error.status() == Some(StatusCode::NOT_FOUND);
            if !may_start_without_desired_state || self.desired_state.lock().is_some() {
                return Err(error.into());
            }
            save_result = self.save_desired_state(ServerDesiredState::default());
        }

        Ok(save_result?)
    }

    fn store_revoked_keys(&self, digests: &[String]) -> Result<(), HostError> {
        let Some(tls) = &self.tls else { return Ok(()) };
        host_dir::add_revoked_keys(tls, digests)?;
        *self.stored_revocations_digest.lock() = revoked_keys_digest(digests);
        Ok(())
    }

    fn save_desired_state(&self, desired_state: ServerDesiredState) -> Result<(), HostError> {
        let host_dir = &self.control_plane_client.host_dir;
        let previous = self.desired_state.lock().clone();
        let desired_state = with_previous_build(desired_state, previous.as_ref());
        if previous.as_ref() != Some(&desired_state) {
            host_dir::write_json(&host_dir.file_path(DESIRED_STATE_FILE), &desired_state)?;
            *self.desired_state.lock() = Some(desired_state);
        }
        Ok(())
    }

    async fn fetch_builds_loop(&self) {
        let mut last_error = None;
        loop {
            let ServerDesiredState { build, next_build, .. } = self.desired_state.lock().clone().unwrap_or_default();
            let required_builds: Vec<&str> =
                [build::current_build()].into_iter().chain(build.as_deref()).chain(next_build.as_deref()).collect();
            let result = self
                .control_plane_client
                .fetch_builds(&required_builds, &self.control_plane_addresses, "/v1/servers/builds")
                .await;

            warn_if_changed(&mut last_error, result.err().map(|error| error.to_string()));
            sleep(if last_error.is_some() { DOWNLOAD_RETRY_PAUSE } else { REPORT_POLL_INTERVAL }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_keeps_its_build_if_directory_has_no_rollout_record() {
        let state_with_build =
            |build: &str| ServerDesiredState { build: Some(build.into()), ..ServerDesiredState::default() };
        let previous = ServerDesiredState { may_restart: true, ..state_with_build("2") };
        assert_eq!(with_previous_build(ServerDesiredState::default(), Some(&previous)), state_with_build("2"));
        assert_eq!(with_previous_build(state_with_build("3"), Some(&previous)), state_with_build("3"));
        assert_eq!(with_previous_build(ServerDesiredState::default(), None), ServerDesiredState::default());
    }
}
