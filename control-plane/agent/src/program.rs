//! `bulkhead-host`, the host agent. It applies the desired state from the control plane, sends reports and downloads
//! builds in three concurrent loops, so that a slow shutdown or download does not delay the reports.

use super::{
    client::ControlPlaneClient,
    container::{self, ReadyFile},
    metrics,
    runner::Agent,
    secrets, supervisor,
};
use anyhow::Context as _;
use bulkhead_hosting::{
    cold_start,
    files::create_private_dir,
    host_dir::{self, HostDir},
    limits::{DOWNLOAD_RETRY_PAUSE, RECONCILE_INTERVAL, REPORT_POLL_INTERVAL},
    protocol::{HasMeasurements as _, HostDesiredState, HostReport, ReportResponse, ports, revoked_keys_digest},
    server_state::ServerState,
};
use bulkhead_service::{
    Env,
    client::Client,
    config,
    env::Clock,
    health,
    http::{self, ListenerOptions},
    open_files, shutdown,
    telemetry::{self, LogFormat, ProcessIdentity, TelemetryConfig},
    tls::TransportSecurity,
};
use clap::Parser;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fs::File,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
};
use tokio::time::sleep;

/// Runs the Bulkhead processes that the control plane assigns to this machine.
///
/// `bulkhead init` and `bulkhead host join` start this agent. The processes keep running if the agent stops.
#[derive(Parser)]
#[command(name = "bulkhead-host", version)]
pub struct Arguments {
    /// The host's data directory.
    #[arg(long, default_value = host_dir::DEFAULT_DIR)]
    data: PathBuf,
    /// Directory containing configuration overrides: `router.toml`, `cell.toml`, `endpoint.toml`, `worker.toml` and
    /// `control-plane.toml`.
    #[arg(long, default_value = "/etc/bulkhead/host.d")]
    overrides: PathBuf,
    /// Supervise only the server that this file configures, and upgrade it during rollouts. Used on machines created by
    /// Terraform. Builds are stored in --data.
    #[arg(long, value_name = "CONFIG", conflicts_with = "overrides", requires = "data")]
    supervise: Option<PathBuf>,
    /// Run as the first process of a container: the processes log to the agent's output and stop with it, and a restart
    /// ends a drain.
    #[arg(long, conflicts_with = "supervise")]
    container: bool,
    /// Keep this file present while the host's router and nodes have caught up.
    #[arg(long, value_name = "FILE", conflicts_with = "supervise")]
    ready_file: Option<PathBuf>,
    /// Serve the metrics of all of the host's processes at /metrics on this address, without authentication.
    #[arg(long, value_name = "IP:PORT", conflicts_with = "supervise")]
    metrics_address: Option<SocketAddr>,
}

/// Renews the host's expiring certificates if it has the CA's key, and returns whether it did. The executable supplies
/// it, because the agent does not depend on the CA's code.
pub type RenewCertificates = fn(&HostDir, &Clock) -> anyhow::Result<bool>;

/// Runs the program with the arguments of this process.
#[tokio::main]
pub async fn start(renew_certificates: RenewCertificates) -> ExitCode {
    shutdown::report_exit("bulkhead-host", run(Arguments::parse(), renew_certificates).await)
}

/// State shared between the loops.
#[derive(Default)]
struct SharedState {
    desired_state: Option<HostDesiredState>,
    /// The latest report, or `None` until the agent has run its first reconciliation pass.
    report: Option<HostReport>,
    build_download_error: Option<String>,
    admin_addresses: BTreeMap<String, SocketAddr>,
}

async fn run(arguments: Arguments, renew_certificates: RenewCertificates) -> anyhow::Result<()> {
    let host_dir = HostDir::new(&arguments.data)?;
    let env = Env::system();
    let logging = TelemetryConfig { format: LogFormat::Text, ..TelemetryConfig::default() };
    if let Some(config) = arguments.supervise {
        let _lock = create_private_dir(&host_dir.dir).map_err(anyhow::Error::from).and_then(|()| lock(&host_dir))?;
        let _telemetry =
            telemetry::init(&env, &logging, &ProcessIdentity { service: "bulkhead-host", labels: Vec::new() })?;
        return supervisor::run(host_dir, config, env).await;
    }

    anyhow::ensure!(
        !ServerState::exists_at(&host_dir.dir),
        "{} belongs to a standalone server; run it with `bulkhead server`",
        host_dir.dir.display()
    );
    let identity = host_dir.load_identity()?.with_context(|| {
        format!(
            "{} is not a host's data directory. Check that its disk is mounted. To set up a new machine, run `bulkhead \
             init` or the command that `bulkhead host invite` prints",
            host_dir.dir.display()
        )
    })?;

    let _lock = lock(&host_dir)?;
    let labels = vec![("host", identity.name.to_string())];
    let _telemetry = telemetry::init(&env, &logging, &ProcessIdentity { service: "bulkhead-host", labels })?;
    open_files::raise_open_file_limit()?;

    // After a failure, the certificates may still be valid for a while.
    match renew_certificates(&host_dir, &env.clock) {
        Ok(false) => {}
        Ok(true) => tracing::info!("renewed this host's certificates, which had expired or would soon"),
        Err(error) => tracing::error!(%error, "cannot renew this host's expiring certificates"),
    }

    let transport = TransportSecurity::open(Some(&host_dir.mutual_tls_files()), &[], &env)?;
    let control_plane_client = ControlPlaneClient {
        client: Client::new(Some(&config::read_token(&host_dir.token_file())?), transport.client_config()),
        host_dir: host_dir.clone(),
    };

    let shared = SharedState { desired_state: host_dir.load_desired_state()?, ..SharedState::default() };
    let shared = Arc::new(Mutex::new(shared));
    let process_client = Client::new(None, transport.client_config());
    if let Some(address) = arguments.metrics_address {
        let shared = shared.clone();
        let routes = metrics::routes(process_client.clone(), move || shared.lock().admin_addresses.clone());
        let listener = http::serve(&env, address, ListenerOptions::new("metrics"), routes).await;
        listener.with_context(|| format!("cannot listen on {address}"))?;
    }

    // A failure must not keep the machine's processes down.
    match cold_start::retire_old_builds_if_requested(&host_dir).await {
        Ok(builds) if builds.is_empty() => {}
        Ok(builds) => tracing::info!(?builds, "this program replaces builds that are too old for a rollout"),
        Err(error) => tracing::warn!(%error, "cannot carry out the requested cold start"),
    }

    let initial_control_plane_addresses = identity.control_plane_addresses.clone();
    let agent = Agent::new(host_dir, identity, arguments.overrides, env.clone());
    let agent = if arguments.container { agent.in_container() } else { agent };
    let ready_file = arguments.ready_file.map(ReadyFile::new).transpose()?;
    health::notify_systemd(Arc::new(Vec::new)).await;
    tokio::select! {
        () = reconcile_loop(agent, ready_file, &control_plane_client.host_dir, process_client, &shared, &env) => {}
        () = report_loop(&control_plane_client, &initial_control_plane_addresses, &shared) => {}
        () = fetch_builds_loop(&control_plane_client, &shared) => {}
        signal_result = shutdown::wait_for_signal() => signal_result?,
    }

    if arguments.container {
        container::stop_processes(&control_plane_client.host_dir.process_manager(), &env.clock).await?;
    }
    Ok(())
}

fn lock(host_dir: &HostDir) -> anyhow::Result<File> {
    let dir = host_dir.dir.display();
    let lock = File::create(host_dir.file_path("agent.lock")).with_context(|| format!("cannot write to {dir}"))?;
    lock.try_lock().with_context(|| format!("another agent is already running in {dir}"))?;
    Ok(lock)
}

async fn reconcile_loop(
    mut agent: Agent,
    mut ready_file: Option<ReadyFile>,
    host_dir: &HostDir,
    client: Client,
    shared: &Mutex<SharedState>,
    env: &Env,
) {
    let mut loaded_rotation_step = None;
    loop {
        let desired_state = shared.lock().desired_state.clone();
        let mut reconcile_result = agent.reconcile(desired_state.as_ref()).await;
        if let Some(step) = desired_state.as_ref().and_then(|state| state.rotation.clone())
            && reconcile_result.has_stored_secrets
            && loaded_rotation_step.as_ref() != Some(&step.id)
        {
            match secrets::reload(host_dir, &client, env).await {
                Ok(()) => loaded_rotation_step = Some(step.id),
                Err(reason) => reconcile_result.report.errors.push(reason),
            }
        }
        reconcile_result.report.rotation_step = loaded_rotation_step.clone();

        let ready_processes = ControlPlaneClient::ready_processes(&client, &reconcile_result.admin_addresses).await;
        reconcile_result.report.processes.iter_mut().for_each(|process| {
            process.is_ready = process.running.is_some() && ready_processes.contains(&process.name)
        });

        if let Some(Err(error)) =
            ready_file.as_mut().map(|file| file.update(desired_state.as_ref(), &reconcile_result.report))
        {
            reconcile_result.report.errors.push(error.to_string());
        }

        shared.lock().admin_addresses = reconcile_result.admin_addresses;
        let previous_report = shared.lock().report.replace(reconcile_result.report.clone()).unwrap_or_default();
        for error in reconcile_result.report.errors.iter().filter(|error| !previous_report.errors.contains(error)) {
            tracing::warn!("{error}");
        }
        sleep(RECONCILE_INTERVAL).await;
    }
}

async fn report_loop(
    control_plane_client: &ControlPlaneClient,
    initial_control_plane_addresses: &[IpAddr],
    shared: &Mutex<SharedState>,
) {
    let mut last_error = None;
    let mut desired_state_etag = None;
    let current_report = || {
        let shared = shared.lock();
        let mut report = shared.report.clone()?;
        report.errors.extend(shared.build_download_error.clone());
        Some(report)
    };

    loop {
        let current_desired_state = shared.lock().desired_state.clone();
        let Some(report) = current_report() else {
            sleep(REPORT_POLL_INTERVAL).await;
            continue;
        };

        let outgoing_report = HostReport {
            revoked_keys_digest: current_desired_state
                .as_ref()
                .and_then(|state| revoked_keys_digest(&state.revoked_keys)),
            last_desired_state_etag: desired_state_etag.clone(),
            ..secrets::add_certificates(&control_plane_client.host_dir, report.clone())
        };

        let is_outdated = || current_report().is_some_and(|latest| latest.differs_ignoring_measurements(&report));
        let on_response = |response: ReportResponse| match control_plane_client
            .save_response(&response, current_desired_state.as_ref())
        {
            Ok(()) => {
                (shared.lock().desired_state, desired_state_etag) =
                    (Some(response.desired_state), response.desired_state_etag)
            }
            Err(error) => tracing::error!(%error, "cannot save the new desired state, so it was not applied"),
        };

        let addresses = current_desired_state
            .as_ref()
            .map_or(initial_control_plane_addresses, |desired_state| &desired_state.control_plane_addresses);
        let nodes: Vec<_> = addresses.iter().map(|address| (*address, ports::CONTROL_PLANE_API).into()).collect();
        let Some(result) = control_plane_client.send_report(&nodes, &outgoing_report, is_outdated, on_response).await
        else {
            continue;
        };
        match (result, last_error.take()) {
            (Ok(()), Some(_)) => tracing::info!("the control plane is reachable again"),
            (Ok(()), None) => {}
            (Err(reason), previous_error) => {
                if previous_error.as_ref() != Some(&reason) {
                    tracing::warn!(
                        why = reason,
                        "cannot get the desired state from the control plane; using the last known state"
                    );
                }
                last_error = Some(reason);
            }
        }

        sleep(REPORT_POLL_INTERVAL).await;
    }
}

async fn fetch_builds_loop(control_plane_client: &ControlPlaneClient, shared: &Mutex<SharedState>) {
    loop {
        let desired_state = shared.lock().desired_state.clone();
        let error = match desired_state {
            Some(desired_state) => {
                control_plane_client.fetch_desired_builds(&desired_state).await.err().map(|error| error.to_string())
            }
            None => None,
        };

        let pause = if error.is_some() { DOWNLOAD_RETRY_PAUSE } else { REPORT_POLL_INTERVAL };
        shared.lock().build_download_error = error;
        sleep(pause).await;
    }
}
