//! `dev up`: starts the fleet and waits until it serves a signed request.

use super::{
    LocalFleetError, account, certificates,
    configs::{self, ConfigOptions, REGION},
    console::{self, ConsoleLink},
    data_dir, dns,
    env_file::Credentials,
    layout::FleetLayout,
    moved_data_dir, probe, upgrade, worker,
};
use crate::{
    CliError, Connection, Output, WaitOption,
    endpoints::cells,
    limits::{DEV_NODE_EXITS_MAX, DEV_OPERATION_TIMEOUT, DEV_READY_TIMEOUT},
    server_code::{CELL_OBSERVATION_AGE_MAX, is_port_free},
};
use bulkhead_api::{Cell, CellState, ClosedBy, StampCell, is_being_stamped};
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    files::write_atomically,
    limits::POLL_INTERVAL,
    process::{OperatorStopPolicy, ProcessManager, ProcessSpec, log_tail},
    process_record::{ProcessRecord, ProcessRole, is_alive},
};
use bulkhead_model::Timestamp;
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, full_body},
    config,
    tls::MutualTls,
};
use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use http::{Method, StatusCode};
use serde::Serialize;
use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

const CELL_NAMES: [&str; 2] = ["c1", "c2"];
/// The default minimum free capacity, as a percentage of one cell. Below it, the control plane creates another cell.
/// Half a cell leaves enough capacity for new accounts until the new cell is ready.
const HEADROOM_FLOOR_PERCENT: u64 = 50;
/// The timeout of one readiness request.
const READINESS_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Starts the processes under `data_path` that are not running, stamps (creates) the missing cells, and waits until the
/// fleet serves clients.
///
/// # Errors
/// Fails with a [`CliError`] that gives the cause and tells the user what to do.
pub async fn up(data_path: &Path, options: UpOptions) -> Result<Output, CliError> {
    data_dir::check(data_path)?;
    let env = Env::system();
    let _lock = data_dir::lock_for_dev_up(data_path, &env.clock).await?;
    let layout = FleetLayout::resolve(data_path, options.port)?
        .with_listen_ips(&options.hosts)
        .with_control_plane_count(options.control_planes)?;
    let blueprint_dir = configs::resolve_blueprint_dir(options.blueprints.as_deref())?;
    let waive_certification = options.uncertified || (!options.certified && configs::is_certification_waived(&layout));
    let loadtest_binary = (!waive_certification).then_some("bulkhead-loadtest");

    for binary in ["bulkhead-control-plane", "bulkhead-router", "bulkhead-cell"].into_iter().chain(loadtest_binary) {
        let file = layout.binary_dir.join(binary);
        if !file.is_file() {
            return Err(LocalFleetError::BinaryNotFound { file }.into());
        }
    }

    // Fleets that skip certification (the load test of new cells) are used by tests. By default they create no
    // additional cells, because tests have little disk space and check the number of cells.
    let floor_percent = options.floor.unwrap_or(if waive_certification { 0 } else { HEADROOM_FLOOR_PERCENT });
    create_tls_certificates(&layout, &options, &env)?;
    data_dir::check_not_running_elsewhere(&layout, &env.clock).await?;
    moved_data_dir::update_paths(&layout)?;
    dns::configure(&layout, options.dns)?;

    let config_options = ConfigOptions {
        waive_certification,
        headroom_floor_percent: floor_percent,
        allow_remote_clients: options.public,
    };
    configs::write(&layout, blueprint_dir.as_deref(), config_options, &env.rng)?;
    for node in layout.control_plane_nodes() {
        BootstrapMode::check_can_start(&layout.file_path(&node.file_stem)).map_err(LocalFleetError::from)?;
    }

    let mutual_tls = layout.mutual_tls_files().map(|files| MutualTls::open(&files, &[], &env.clock)).transpose()?;
    let fleet = LocalFleet { process_manager: ProcessManager::new(layout.file_path("run")), layout, mutual_tls, env };
    upgrade::retire_old_builds(&fleet.layout).await?;
    fleet.start_existing_cells()?;

    let control_plane_nodes = fleet.layout.control_plane_nodes();
    let mut specs: Vec<ProcessSpec> =
        control_plane_nodes.iter().map(|node| fleet.layout.control_plane_spec(node)).collect();
    specs.extend([fleet.layout.router_spec()].into_iter().chain(fleet.layout.dns_spec()));
    if fleet.process_manager.find(worker::NAME)?.is_some() {
        specs.push(worker::configure(&fleet.layout, &fleet.process_manager)?);
    }

    // Check all ports first, so that a conflict does not leave only some of these processes running.
    specs.iter().try_for_each(|spec| fleet.check_ports_free(spec))?;
    for spec in specs {
        fleet.process_manager.start(
            &upgrade::spec_with_assigned_build(&fleet.layout, &fleet.process_manager, spec).await?,
            OperatorStopPolicy::StartAnyway,
        )?;
    }

    fleet.wait_for_control_plane().await?;
    let api = fleet.connect()?;
    let cell_names = if options.one_cell { &CELL_NAMES[..1] } else { &CELL_NAMES[..] };
    let mut cells = stamp_missing_cells(&api, cell_names, options.blueprint.as_deref()).await?;

    // Wait only for the nodes that are currently members of these cells. Other recorded nodes may have failed or may be
    // in the process of being removed.
    let admin_addresses: Vec<SocketAddr> = cells.iter().flat_map(|cell| &cell.nodes).map(|node| node.admin).collect();
    for process in fleet.cell_processes()? {
        if let Some(admin) = process.addresses.get("admin").filter(|admin| admin_addresses.contains(admin)) {
            fleet.wait_for_cell_node(&process, *admin).await?;
        }
    }

    if upgrade::is_new_build(&fleet.layout)? {
        cells = fleet.upgrade(&api, cell_names, cells).await?;
    }

    let account::DevAccount { credentials, is_suspended } = account::find_or_create(&fleet.layout, &api).await?;
    fleet.wait_until_ready(&fleet.layout.router_spec(), fleet.layout.router_admin_address()).await?;
    if let Some(dns) = fleet.layout.dns_spec() {
        fleet.wait_until_ready(&dns, fleet.layout.dns_admin_address()).await?;
    }

    if is_suspended {
        eprintln!("Warning: S3 was not checked, because account dev is suspended; run `bulkhead account resume dev`.");
    } else {
        fleet.wait_until_s3_responds(&credentials).await?;
    }

    fleet.ensure_worker_ready().await?;
    let console = console::create_link_or_warn(&fleet.layout, &api).await;
    if let Some(ready_file) = &options.ready_file {
        write_atomically(ready_file, &format!("http://{}\n{}\n", fleet.layout.router_s3_address(), console.url))?;
    }

    // The output of a foreground process ends up in the log of its supervisor.
    let shows_secrets = !options.foreground;
    Ok(format_report(&fleet.layout, &credentials, &cells, console, shows_secrets))
}

fn create_tls_certificates(layout: &FleetLayout, options: &UpOptions, env: &Env) -> Result<(), CliError> {
    if options.mutual_tls {
        certificates::create_for_mutual_tls(layout, &env.clock)?;
    }

    if options.tls && certificates::find_for_s3(&layout.data_dir).is_none() {
        let router = ProcessManager::new(layout.file_path("run")).find(&layout.router_spec().name)?;
        if router.is_some_and(|process| process.is_alive()) {
            return Err(LocalFleetError::AlreadyRunningWithoutTls { data_dir: layout.data_dir.clone() }.into());
        }
        certificates::create_for_s3(layout, &env.clock)?;
    }

    Ok(())
}

/// The options of `dev up`.
#[derive(Debug, Args)]
pub struct UpOptions {
    /// Port for S3 requests. Default: the port used before, or 9000.
    ///
    /// The fleet's other processes use the ports directly above this one.
    #[arg(long)]
    pub port: Option<u16>,
    /// Comma-separated IP addresses, to test nodes in separate networks. Default: loopback.
    ///
    /// The router and the control plane listen on the first, and each cell's nodes on the others.
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    pub hosts: Vec<IpAddr>,
    /// Blueprint of a new fleet's cells. Default: dev. Use dev-coded for erasure coding.
    #[arg(long, value_name = "NAME", value_parser = bulkhead_model::blueprint::DEV_BLUEPRINTS)]
    pub blueprint: Option<String>,
    /// Directory of blueprints. Default: `./blueprints` if present, or the built-in ones.
    #[arg(long, value_name = "DIR")]
    pub blueprints: Option<PathBuf>,
    /// Create only the cell c1, which saves CPU time and memory.
    ///
    /// Moves and drills need a second cell. To add it later, run the command without this option.
    #[arg(long)]
    pub one_cell: bool,
    /// Skip the load test that certifies new cells. For testing only.
    ///
    /// Their certificates are shown as WAIVED. The fleet remembers this option until you specify --certified.
    #[arg(long)]
    pub uncertified: bool,
    /// Require certification again after --uncertified.
    ///
    /// If the fleet is running, stop it with `bulkhead dev down` first. Cells without a certificate stop accepting new
    /// accounts.
    #[arg(long, overrides_with = "uncertified")]
    pub certified: bool,
    /// Create another cell when free capacity falls below this percentage of one cell.
    ///
    /// Use 0 to never create cells automatically. Default: 50, or 0 for an uncertified fleet.
    #[arg(long, value_name = "PERCENT")]
    pub floor: Option<u64>,
    /// Use mutual TLS for all internal connections.
    ///
    /// Creates a CA for the fleet. This option cannot be added to an existing fleet.
    #[arg(long)]
    pub mutual_tls: bool,
    /// Also serve S3 over HTTPS, on the S3 port plus 8.
    ///
    /// Creates a CA that clients must trust. The fleet remembers this option.
    #[arg(long)]
    pub tls: bool,
    /// Also run a DNS server that resolves ACCOUNT-ID.bulkhead.test to the account's cell.
    ///
    /// It listens on 127.0.0.2, on the S3 port plus 109. The fleet remembers this option.
    #[arg(long, conflicts_with_all = ["hosts", "public"])]
    pub dns: bool,
    /// Accept S3 and console requests from other machines.
    ///
    /// All other ports, and the console's operator pages, remain available only on the loopback interface.
    #[arg(long, conflicts_with = "hosts")]
    pub public: bool,
    /// Run until interrupted, then stop the fleet. Prints no secrets. Useful in containers.
    #[arg(long)]
    pub foreground: bool,
    /// Write the URLs to this file when the fleet is ready.
    #[arg(long, env = "BULKHEAD_READY_FILE", value_name = "FILE")]
    pub ready_file: Option<PathBuf>,
    /// Number of control plane nodes: 1, or 3 to survive the loss of any one. Cannot be changed later. Default: 1.
    #[arg(long, value_name = "NODES", value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|nodes| nodes.parse::<u64>()))]
    pub control_planes: Option<u64>,
}

struct LocalFleet {
    layout: FleetLayout,
    process_manager: ProcessManager,
    /// The credentials for calls to the fleet's processes, if they use mutual TLS.
    mutual_tls: Option<MutualTls>,
    env: Env,
}

impl LocalFleet {
    fn cell_processes(&self) -> Result<Vec<ProcessRecord>, CliError> {
        Ok(self.process_manager.list()?.into_iter().filter(|process| process.role == ProcessRole::Cell).collect())
    }

    /// Starts the nodes of all existing cells. Cell nodes can start without the control plane.
    fn start_existing_cells(&self) -> Result<(), CliError> {
        for process in self.cell_processes()? {
            self.process_manager.force_start(upgrade::record_with_assigned_build(&self.layout, process))?;
        }
        Ok(())
    }

    async fn wait_for_control_plane(&self) -> Result<(), CliError> {
        for node in self.layout.control_plane_nodes() {
            self.wait_until_ready(&self.layout.control_plane_spec(&node), node.api).await?;
        }
        Ok(())
    }

    /// Adds the transfer worker if the fleet has none yet, and waits until it has connected to the control plane.
    async fn ensure_worker_ready(&self) -> Result<(), CliError> {
        let spec = worker::configure(&self.layout, &self.process_manager)?;
        if self.process_manager.find(worker::NAME)?.is_none() {
            if !Path::new(&spec.argv[0]).is_file() {
                eprintln!("Warning: {} is missing, so the control plane runs transfers itself.", spec.argv[0]);
                return Ok(());
            }
            self.process_manager.start(&spec, OperatorStopPolicy::StartAnyway)?;
        }

        self.wait_until_ready(&spec, spec.addresses["admin"]).await
    }

    /// Upgrades the fleet to the build of this executable, and returns the cells in their new state.
    async fn upgrade(&self, api: &Connection, cell_names: &[&str], cells: Vec<Cell>) -> Result<Vec<Cell>, CliError> {
        if !upgrade::upgrade_if_needed(&self.layout, api).await? {
            return Ok(cells);
        }

        let is_not_awaiting_certification =
            |cell: &Cell| !matches!(cell.state, CellState::Closed { by: ClosedBy::Certificate { .. } });
        // After an upgrade, a cell is closed to new accounts until the control plane accepts the cell's certificate
        // (its signed load test result) for the new build, which normally takes a few seconds. Wait for that. If a cell
        // stays closed, the output shows the reason.
        let deadline = self.env.clock.now() + CELL_OBSERVATION_AGE_MAX;

        loop {
            let cells = stamp_missing_cells(api, cell_names, None).await?;
            if cells.iter().all(is_not_awaiting_certification) || self.env.clock.now() > deadline {
                return Ok(cells);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks that the ports of a process are free, unless the process is already running.
    fn check_ports_free(&self, spec: &ProcessSpec) -> Result<(), CliError> {
        let is_running = self.process_manager.find(&spec.name)?.is_some_and(|process| process.is_alive());
        if !is_running {
            let busy_address = spec.addresses.values().find(|address| !is_port_free(address.port()));
            if let Some(address) = busy_address {
                return Err(LocalFleetError::PortInUse { port: address.port() }.into());
            }
        }
        Ok(())
    }

    fn connect(&self) -> Result<Connection, CliError> {
        let file = self.layout.file_path("admin.token");
        let token = config::read_token(&file).map_err(CliError::NoToken)?;
        Ok(Connection::new(self.client(Some(&token)), self.layout.control_plane_api_addresses(), &file))
    }

    fn client(&self, token: Option<&Token>) -> Client {
        Client::new(token, self.mutual_tls.as_ref().map(MutualTls::client_config))
    }

    /// Waits until a process reports that it is ready. Fails if the process exits, because nothing restarts it.
    async fn wait_until_ready(&self, spec: &ProcessSpec, address: SocketAddr) -> Result<(), CliError> {
        let wait_for_exit = async {
            while self.process_manager.find(&spec.name)?.is_some_and(|process| process.is_alive()) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(LocalFleetError::ProcessExited { name: spec.name.clone(), log_tail: log_tail(&spec.log_file) }.into())
        };

        tokio::select! {
            ready = self.poll_readiness(&spec.name, &spec.log_file, address) => ready,
            exited = wait_for_exit => exited,
        }
    }

    /// Waits until a cell node reports that it is ready. Fails if the node exits too many times.
    async fn wait_for_cell_node(&self, node: &ProcessRecord, admin: SocketAddr) -> Result<(), CliError> {
        let wait_for_repeated_exits = async {
            let mut exited_pids = BTreeSet::new();
            while exited_pids.len() < DEV_NODE_EXITS_MAX {
                tokio::time::sleep(POLL_INTERVAL).await;
                let instance = self.process_manager.find(&node.name)?.and_then(|process| process.instance);
                exited_pids.extend(instance.filter(|instance| !is_alive(instance)).map(|instance| instance.pid));
            }
            Err(LocalFleetError::ProcessExited { name: node.name.clone(), log_tail: log_tail(&node.log_file) }.into())
        };

        tokio::select! {
            ready = self.poll_readiness(&node.name, &node.log_file, admin) => ready,
            exited = wait_for_repeated_exits => exited,
        }
    }

    /// Polls `/readyz` at `address` until the process is ready or the timeout elapses.
    async fn poll_readiness(&self, name: &str, log: &Path, address: SocketAddr) -> Result<(), CliError> {
        let seconds = DEV_READY_TIMEOUT.as_secs();
        let client = self.client(None);
        let result = self.retry_until_timeout(|| check_ready(&client, address)).await;
        let not_ready = |reason| LocalFleetError::NotReady { name: name.into(), seconds, reason, log: log.into() };
        Ok(result.map_err(not_ready)?)
    }

    async fn wait_until_s3_responds(&self, credentials: &Credentials) -> Result<(), CliError> {
        let router = self.layout.router_s3_address();
        let now = || -> Timestamp { self.env.clock.wall_time() };
        let result = self.retry_until_timeout(|| probe::list_buckets(router, REGION, credentials, now())).await;
        Ok(result
            .map_err(|reason| LocalFleetError::RouterNotServing { seconds: DEV_READY_TIMEOUT.as_secs(), reason })?)
    }

    /// Retries `attempt` until it succeeds. Returns its last error once [`DEV_READY_TIMEOUT`] has elapsed.
    async fn retry_until_timeout<F: Future<Output = Result<(), String>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<(), String> {
        let deadline = self.env.clock.now() + DEV_READY_TIMEOUT;
        loop {
            match attempt().await {
                Ok(()) => return Ok(()),
                Err(error) if self.env.clock.now() > deadline => return Err(error),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

async fn check_ready(client: &Client, address: SocketAddr) -> Result<(), String> {
    let request =
        client.build_request(Method::GET, address, "/readyz", full_body("")).map_err(|error| error.to_string())?;
    let response =
        client.call(request, READINESS_TIMEOUT, RESPONSE_BYTES_MAX).await.map_err(|error| error.to_string())?;
    if response.status() == StatusCode::OK {
        return Ok(());
    }
    Err(String::from_utf8_lossy(response.body()).trim().to_owned())
}

/// Selects the blueprint for new cells. An existing fleet keeps its blueprint, even if the first `dev up` was
/// interrupted.
async fn select_blueprint(api: &Connection, requested: Option<&str>) -> Result<String, CliError> {
    let all_cells: Vec<Cell> = api.call(cells::LIST).await?;
    let existing = all_cells.into_iter().find(|cell| CELL_NAMES.contains(&cell.cell.as_str()));
    match (existing.map(|cell| cell.blueprint), requested) {
        (Some(existing), Some(requested)) if existing != requested => Err(CliError::Failed(format!(
            "this fleet was created with blueprint {existing}; add a cell with `bulkhead cell stamp --name NAME \
             --blueprint {requested}`, or create another fleet with --data and --port"
        ))),
        (Some(existing), _) => Ok(existing),
        (None, _) => Ok(requested.unwrap_or(configs::DEFAULT_BLUEPRINT).into()),
    }
}

/// Creates the cells that do not exist yet, and prints each step. The cells are created concurrently, because most of
/// the time is spent waiting, but their load tests run one at a time.
async fn stamp_missing_cells(
    api: &Connection,
    cell_names: &[&str],
    requested_blueprint: Option<&str>,
) -> Result<Vec<Cell>, CliError> {
    let blueprint = select_blueprint(api, requested_blueprint).await?;
    let stamp = async |name: &str| -> Result<Cell, CliError> {
        let existing: Result<Cell, CliError> = api.call(cells::SHOW.with_ids(&name)).await;
        if let Ok(cell) = existing
            && !is_being_stamped(&cell.state)
            && !matches!(cell.state, CellState::Failed { .. })
        {
            return Ok(cell);
        }

        let cell_id = name.parse().expect("the names of the dev cells are valid");
        let request = StampCell { name: cell_id, blueprint: blueprint.clone(), region: None, blueprint_text: None };
        let operation = api.call_with_body(cells::STAMP, &request).await?;
        let hint =
            format!("\nRun the same command again to continue, or inspect the cell with `bulkhead cell show {name}`.");
        crate::watch(api, operation, WaitOption { wait: DEV_OPERATION_TIMEOUT.as_secs() }, &hint).await?;
        api.call(cells::SHOW.with_ids(&name)).await
    };

    futures::future::try_join_all(cell_names.iter().map(|name| stamp(name))).await
}

/// The JSON output of `dev up`.
#[derive(Serialize)]
struct Report<'a> {
    endpoint: String,
    access_key_id: &'a str,
    secret_access_key: &'a str,
    region: &'a str,
    env_file: PathBuf,
    /// The HTTPS endpoint, and the CA that its clients must trust.
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<TlsReport>,
    console: ConsoleLink,
    cells: &'a [Cell],
}

#[derive(Serialize)]
struct TlsReport {
    endpoint: String,
    ca: PathBuf,
}

fn format_report(
    layout: &FleetLayout,
    credentials: &Credentials,
    cells: &[Cell],
    console: ConsoleLink,
    shows_secrets: bool,
) -> Output {
    let endpoint = format!("http://{}", layout.router_s3_address());
    let env_file = layout.file_path("dev.env");
    let tls = certificates::find_for_s3(&layout.data_dir).map(|certificate| TlsReport {
        endpoint: format!("https://localhost:{}", layout.router_s3_tls_address().port()),
        ca: certificate.ca,
    });

    let tls_hint = tls.as_ref().map_or_else(String::new, |tls| {
        format!(
            "To connect over HTTPS:\n  AWS_CA_BUNDLE={ca} aws --endpoint-url {} s3 ls\n\n",
            tls.endpoint,
            ca = tls.ca.display()
        )
    });

    let (secret, console_hint) = if shows_secrets {
        (credentials.secret_access_key.clone(), console.sign_in_url.clone())
    } else {
        (format!("in {}", env_file.display()), format!("bulkhead --data {} dev console", layout.data_dir.display()))
    };

    let dns_hint = dns::usage_hint(layout);
    let warnings: String = console.warnings.iter().map(|warning| format!("Warning: {warning}\n")).collect();
    let text = format!(
        "Bulkhead is up: {}, one router, {} {}.\n{}\n  endpoint           {endpoint}\n  access key id      {}\n  \
         secret access key  {secret}\n  region             {REGION}\n\nTry:\n  . {}\n  aws s3 mb s3://first-bucket\n  aws s3 \
         cp README.md s3://first-bucket/\n\n{tls_hint}{dns_hint}To list the fleet's processes:\n  bulkhead --data {} \
         node list\n\nTo open the web console:\n  {console_hint}\n{warnings}",
        if layout.control_plane_node_count == 1 { "one control plane" } else { "a control plane of three nodes" },
        if cells.len() == 1 { "cell" } else { "cells" },
        cells.iter().map(|cell| cell.cell.as_str()).collect::<Vec<_>>().join(" and "),
        format_cell_certificates(cells),
        credentials.access_key_id,
        env_file.display(),
        layout.data_dir.display(),
    );

    let json_report = Report {
        endpoint,
        access_key_id: &credentials.access_key_id,
        secret_access_key: &credentials.secret_access_key,
        region: REGION,
        env_file,
        tls,
        console,
        cells,
    };

    Output::new(text, &json_report)
}

fn format_cell_certificates(cells: &[Cell]) -> String {
    let format_line = |cell: &Cell| {
        format!(
            "  {}: {}; certificate {}\n",
            cell.cell,
            format_cell_state(cell),
            crate::format_certificate(&cell.certificate)
        )
    };

    cells.iter().map(format_line).collect()
}

fn format_cell_state(cell: &Cell) -> String {
    cell.closed_reason
        .clone()
        .map_or_else(|| "open to new accounts".to_owned(), |reason| format!("closed to new accounts ({reason})"))
}
