//! The life of a server: prepare the data directory, start the parts, create what was declared, serve, and stop.

use crate::{
    addresses::{self, PortFinder},
    agent::{Agent, Instruction, missing_data_message, node_action},
    configs::{self, Layout},
    data_dir,
    declarations::Declarations,
    environment::Environment,
    limits::{
        DECLARATIONS_WAIT, MEMORY_RELEASE_INTERVAL, METRICS_CONNECTIONS_MAX, PART_READY_TIMEOUT, RETRY_PAUSE,
        SCARCE_MEMORY_BYTES, WAIT_LOG_INTERVAL,
    },
    parts::Parts,
    regenerate, start_message, trial, working_overrides,
};
use anyhow::{Context as _, bail, ensure};
use bulkhead_agent::node_files;
use bulkhead_cli::{server::ServerOptions, wording};
use bulkhead_hosting::{
    bootstrap,
    files::write_atomically,
    host_dir::{self, HostDir},
    protocol::{CONTROL_PLANE_PROCESS, HostMode, NodeAction},
    server_state::{InternalAddresses, ServerState},
    takeover,
};
use bulkhead_router::console::ConsoleFactory;
use bulkhead_service::{
    Env,
    budgets::{Budgets, ProcessKind},
    env::Clock,
    health,
    http::{self, ClientConnections, ListenerOptions},
    shutdown,
    telemetry::{self, LogFormat, ProcessIdentity, TelemetryConfig},
};
use futures::FutureExt as _;
use std::{convert::Infallible, fs, path::Path, pin::pin, sync::Arc};
use tokio::{sync::watch, time::timeout};

/// Hides the routine events of Raft and of the control plane, which say nothing to the operator of one server.
const DEFAULT_LOG_FILTER: &str =
    "warn,bulkhead_server=info,bulkhead_service::budgets=info,bulkhead_service::shutdown=info";
/// Before the takeover, the only cell is in this process, and would be reported as unreachable at every start.
const SINGLE_SERVER_LOG_FILTER: &str = "bulkhead_control_plane::context::cell_monitor=error";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    Signal,
    Reconfigured,
    RemovedFromFleet,
}

struct Server {
    options: ServerOptions,
    environment: Environment,
    layout: Layout,
    console_factory: ConsoleFactory,
    env: Env,
    has_node: bool,
    /// Whether other hosts vote in the control plane.
    is_in_fleet: bool,
}

pub async fn run(
    options: ServerOptions,
    logs_json: bool,
    console_factory: ConsoleFactory,
) -> anyhow::Result<StopReason> {
    let env = Env::system();
    let log = options.log.clone().unwrap_or_else(|| default_log_filter(&options.dir));
    let format = if logs_json { LogFormat::Json } else { LogFormat::Text };
    let mut logging = TelemetryConfig { log, format, ..TelemetryConfig::default() };
    logging.add_default_directives(bulkhead_raft_store::LIBRARY_LOG_FILTER);
    let identity = ProcessIdentity { service: "bulkhead-server", labels: Vec::new() };
    let telemetry = telemetry::init_with_stdout(&env, &logging, &identity, wording::encoded_message)?;
    let env = Env { budgets: Budgets::for_this_process(ProcessKind::Standalone)?.into(), ..env };
    if env.budgets.memory_bytes < SCARCE_MEMORY_BYTES {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    }

    let environment = Environment::from_process()?;
    for name in &environment.ignored_names {
        tracing::warn!("{name} has no effect on Bulkhead; see docs/reference/server.md");
    }

    data_dir::check(&options.dir)?;
    let host_dir = HostDir::new(&options.dir)?;
    let is_new = !regenerate::is_set_up(&host_dir)?;
    let has_data = !is_new && !matches!(ServerState::load(&host_dir), Ok(Some(state)) if state.is_first_start);
    ensure!(has_data || environment.errors.is_empty(), "{}", environment.errors.join("; "));
    Box::pin(options.restore.check(&host_dir, options.file.as_deref(), is_new)).await?;

    let _lock = data_dir::lock(&options.dir)?;
    let mut parts = Parts::new(telemetry.metrics(), env.clone());
    let ready_file = options.ready_file.clone();
    let remove_ready_file =
        || ready_file.iter().try_for_each(|file| host_dir::not_found_as_none(fs::remove_file(file)).map(drop));
    remove_ready_file().context("cannot remove the ready file")?;

    let release_memory = release_free_memory(env.clock.clone());
    let prepare_and_serve = async {
        let (server, state) = Server::prepare(options, environment, console_factory, env)?;
        server.serve(state, &mut parts).await
    };
    // The signal is polled first, which installs its handler before anything starts.
    let mut signal = pin!(shutdown::wait_for_signal());
    let result = tokio::select! {
        biased;
        signal_result = &mut signal => signal_result.map(|()| StopReason::Signal).map_err(Into::into),
        result = Box::pin(prepare_and_serve) => result,
        never = release_memory => match never {},
    };

    let removal = remove_ready_file();
    parts.stop().await;
    telemetry.shutdown().await;
    let reason = result?;
    removal.context("cannot remove the ready file")?;

    // A signal that arrived while the parts were stopping would be lost in a restart.
    let has_late_signal = reason == StopReason::Reconfigured && signal.now_or_never().is_some();
    Ok(if has_late_signal { StopReason::Signal } else { reason })
}

/// The allocator returns free memory only in the course of further work, so an idle server would keep what its start or
/// its last load needed. This runs on the main thread, because the start leaves most of its garbage in that one's heap.
async fn release_free_memory(clock: Clock) -> Infallible {
    loop {
        clock.sleep_coarse(MEMORY_RELEASE_INTERVAL).await;
        mimalloc::collect(true);
    }
}

fn default_log_filter(dir: &Path) -> String {
    // A directory that cannot be read is reported once logging has started.
    match HostDir::new(dir).and_then(|host_dir| takeover::has_begun(&host_dir)) {
        Ok(true) => DEFAULT_LOG_FILTER.into(),
        Ok(false) | Err(_) => format!("{DEFAULT_LOG_FILTER},{SINGLE_SERVER_LOG_FILTER}"),
    }
}

impl Server {
    fn prepare(
        options: ServerOptions,
        environment: Environment,
        console_factory: ConsoleFactory,
        env: Env,
    ) -> anyhow::Result<(Self, ServerState)> {
        let host_dir = HostDir::new(&options.dir)?;
        regenerate::run(&host_dir, options.fleet_address)?;
        let saved_state = ServerState::load(&host_dir)?;
        let saved_addresses = saved_state.as_ref().map(|state| state.addresses);
        let is_new = !saved_state.as_ref().is_some_and(|state| state.is_set_up);
        let desired_state = host_dir.load_desired_state()?.filter(|_| !is_new).unwrap_or_default();
        ensure!(
            desired_state.mode != HostMode::StopPermanently,
            "this server was removed from its fleet, whose hosts now serve its accounts. {} can be deleted",
            host_dir.dir.display()
        );

        let saved_ip = saved_addresses.map(|addresses| addresses.api.ip());
        let is_in_fleet = takeover::has_begun(&host_dir)?;
        let database_dir = bootstrap::database_path(&host_dir.file_path(CONTROL_PLANE_PROCESS));
        let has_control_plane = !is_in_fleet || database_dir.try_exists()?;
        if !has_control_plane {
            tracing::warn!("{} is missing, so this server uses the hosts' control plane", database_dir.display());
        }
        let fleet_address = addresses::fleet_address(options.fleet_address, saved_ip.filter(|_| is_in_fleet))?;

        let mut port_finder = PortFinder::default();
        let public = port_finder.public(&options, &environment)?;
        let internal = port_finder.internal(fleet_address, saved_addresses)?;
        let node = data_dir::node_ref(&internal);
        let node_dir = host_dir.node_dir(&node);
        bulkhead_cell::node::release_startup_reserve(&node_dir.join("data"));

        let state = match saved_state.filter(|_| !is_new) {
            Some(state) => ServerState { addresses: internal, ..state },
            None => ServerState::new(internal),
        };
        state.save(&host_dir).context("cannot write to the data directory; check its owner and its free space")?;
        if is_new {
            data_dir::initialise(&host_dir, &node)?;
        }

        // A new control plane starts in the newest format.
        let has_way_back = !is_new && (is_in_fleet || database_dir.try_exists()?);
        trial::begin(&host_dir, has_way_back, options.hold_upgrade)?;

        let is_stopped = matches!(node_action(&desired_state, &node), Some(NodeAction::Stop | NodeAction::Remove));
        let has_node = !is_stopped && node_dir.try_exists()?;
        if has_node {
            let index_dir = node_dir.join("data/index");
            ensure!(is_new || index_dir.try_exists()?, "{}", missing_data_message(&index_dir));
            data_dir::prepare_node(&host_dir, &node)?;
        }

        let identity = data_dir::update_identity(&host_dir, internal.api.ip(), is_new, &env.clock)?;
        let recorded_nodes = desired_state.nodes.iter().filter(|desired| desired.node.name() == node.name());
        let recorded_addresses = recorded_nodes
            .flat_map(|desired| [desired.node.node.s3, desired.node.node.admin])
            .chain(saved_addresses.into_iter().flat_map(InternalAddresses::all))
            .collect();
        let layout = Layout { host_dir, identity, node, internal, recorded_addresses, public, has_control_plane };
        Ok((Self { options, environment, layout, console_factory, env, has_node, is_in_fleet }, state))
    }

    async fn serve(&self, state: ServerState, parts: &mut Parts) -> anyhow::Result<StopReason> {
        parts.isolation = Arc::new(self.layout.isolation()?);
        let (configs, overrides) = working_overrides::choose_configs(&self.layout, self.has_node)?;
        if self.layout.has_control_plane {
            // The node calls the control plane while it starts.
            parts.start_control_plane(&configs.control_plane).await?;
        }
        if self.has_node {
            parts.start_node(&configs.node).await?;
        }
        if let Some(node) = parts.node.as_ref().filter(|_| !state.is_set_up) {
            node.form_standalone_group().await?;
            wait_for_node(node).await?;
        }

        let is_restoring = !self.is_in_fleet && self.options.restore.is_pending(&self.layout.host_dir)?;
        if let Some(node) = parts.node.as_ref().filter(|_| is_restoring) {
            wait_for_node(node).await?;
        }

        trial::finish_when_due(parts.has_newest_formats(), &self.env);

        let mut agent = Agent::new(&self.layout, &configs, &self.env)?;
        agent.is_new = !state.is_set_up;
        agent.has_node = self.has_node;

        let is_applied = watch::Sender::new(false);
        let comparison = parts.wait_for_target_comparison();
        let applied = self.wait_for_declarations(state.is_first_start || is_restoring, is_applied.subscribe());
        let mut set_up = pin!(async {
            // An older copy applies the revocations in its backups before it serves anybody.
            timeout(PART_READY_TIMEOUT, comparison).await.context("the server has not finished checking its data")?;
            applied.await
        });
        let mut declarations = Box::pin(self.maintain_declarations(state, agent.watch_connection(), &is_applied));
        let mut is_open = false;
        loop {
            let instruction = tokio::select! {
                error = parts.wait_for_failure() => return Err(error),
                instruction = agent.next_instruction() => Some(instruction?),
                Err(error) = &mut declarations => return Err(error),
                result = &mut set_up, if !is_open => result.map(|()| None)?,
            };

            match instruction {
                None => {
                    agent.client_addresses = match self.open_to_clients(parts, &configs.router).await {
                        Ok(addresses) => addresses,
                        Err(error) if self.is_in_fleet && agent.receives_new_configuration().await => {
                            tracing::warn!("{error:#}");
                            tracing::info!("Restarting with a new configuration.");
                            return Ok(StopReason::Reconfigured);
                        }
                        Err(error) => return Err(error),
                    };
                    is_open = true;
                    if let Some(Err(error)) = overrides.as_ref().map(|overrides| overrides.save(&self.layout)) {
                        tracing::warn!("cannot keep a copy of the working configuration: {error:#}");
                    }
                }
                Some(Instruction::StopNode { should_remove }) => {
                    parts.stop_node().await;
                    agent.has_node = false;
                    if should_remove {
                        let host_dir = self.layout.host_dir.clone();
                        let node = self.layout.node.clone();
                        self.env.tasks.run_blocking_work(move || node_files::remove(&host_dir, &node)).await??;
                        tracing::info!("The standalone cell was retired. This server now only forwards requests.");
                    }
                }
                Some(Instruction::Restart) => {
                    tracing::info!("Restarting with a new configuration.");
                    return Ok(StopReason::Reconfigured);
                }
                Some(Instruction::LeaveFleet) => {
                    tracing::info!("This server was removed from the fleet, and is stopping.");
                    return Ok(StopReason::RemovedFromFleet);
                }
            }
        }
    }

    async fn maintain_declarations(
        &self,
        state: ServerState,
        mut is_connected: watch::Receiver<bool>,
        is_applied: &watch::Sender<bool>,
    ) -> anyhow::Result<Infallible> {
        is_connected.wait_for(|is_connected| *is_connected).await?;
        let host_dir = &self.layout.host_dir;
        let declarations = Declarations::new(&self.options, &self.environment, host_dir, state, self.is_in_fleet)?;
        declarations.maintain(&self.env, is_applied).await
    }

    async fn wait_for_declarations(
        &self,
        must_wait: bool,
        mut is_applied: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        let applied = is_applied.wait_for(|is_applied| *is_applied);
        if must_wait {
            applied.await?;
        // In a fleet, the router must start even if the control plane is down.
        } else if !self.is_in_fleet && timeout(DECLARATIONS_WAIT, applied).await.is_err() {
            tracing::warn!("serving clients while the variables and the fleet file are still being applied");
        }
        Ok(())
    }

    /// Starts the public listeners, and returns their addresses.
    async fn open_to_clients(
        &self,
        parts: &mut Parts,
        router_file: &configs::ConfigFile,
    ) -> anyhow::Result<Vec<std::net::SocketAddr>> {
        if let Some(node) = parts.node.as_ref().filter(|_| !self.is_in_fleet) {
            wait_for_node(node).await?;
        }

        let router_config = parts.start_router(router_file, self.console_factory).await.context(
            "the router failed to start. If a fleet file configured it, correct that file and pass it with --file",
        )?;
        if let Some(router) = parts.router().filter(|_| !self.is_in_fleet) {
            let is_current = async {
                while !router.routing_table.is_up_to_date() {
                    tokio::time::sleep(RETRY_PAUSE / 50).await;
                }
            };
            timeout(PART_READY_TIMEOUT, is_current)
                .await
                .context("the list of accounts and buckets could not be loaded")?;
        }

        if let Some(address) = self.layout.public.metrics {
            let metrics = parts.node.as_ref().map_or_else(|| parts.metrics.clone(), bulkhead_cell::node::Node::metrics);
            let routes = health::routes(metrics, Arc::new(Vec::new));
            let client_connections = Some(ClientConnections::new(METRICS_CONNECTIONS_MAX, METRICS_CONNECTIONS_MAX));
            let options = ListenerOptions { client_connections, ..ListenerOptions::new("metrics") };
            let listener = http::serve(&self.env, address, options, routes).await;
            listener.with_context(|| format!("cannot listen on {address}"))?;
        }

        for line in start_message::lines(&router_config, &self.layout.host_dir, parts.node.is_some()) {
            tracing::info!("{line}");
        }
        if let Some(file) = &self.options.ready_file {
            write_atomically(file, &start_message::ready_file_text(&router_config))?;
        }
        Ok(configs::client_addresses(&router_config))
    }
}

async fn wait_for_node(node: &bulkhead_cell::node::Node) -> anyhow::Result<()> {
    let mut logged_blockers = String::new();
    for _ in 0..PART_READY_TIMEOUT.as_secs() / WAIT_LOG_INTERVAL.as_secs() {
        if timeout(WAIT_LOG_INTERVAL, node.wait_until_ready()).await.is_ok() {
            return Ok(());
        }

        let blockers = node.readiness_blockers().join(" and for ");
        if blockers != logged_blockers {
            tracing::warn!("waiting for {blockers}");
            logged_blockers = blockers;
        }
    }
    bail!("the node is still waiting for {logged_blockers}")
}
