//! `dev up`: starts the fleet and waits until it serves a signed request.

use super::{
    DevError, account, certificates,
    configs::{self, Choice, REGION},
    console::{self, ConsoleLink},
    dns,
    env_file::Credentials,
    layout::Layout,
    moved, place, probe, upgrade, worker,
};
use crate::{
    CliError, Connection, Output, Wait,
    endpoints::{cells, rollouts},
    limits::{DEV_STAMP_WAIT, DEV_TIMEOUT, NODE_ENDS_MAX},
};
use bulkhead_api::{Cell, CellState, ClosedBy, StampCell};
use bulkhead_control_plane::{
    directory::rules::cell,
    limits::USAGE_FRESH,
    provision::local::{plan, programs},
};
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    limits::POLL_PAUSE,
    process::{Hold, Processes, Spec, log_tail},
    run_file::{Role, RunFile},
};
use bulkhead_model::Timestamp;
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, full},
    config,
    tls::Mutual,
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

const CELLS: [&str; 2] = ["c1", "c2"];
const BLUEPRINT: &str = "dev";
/// Another cell is stamped when less than half a cell is free, so that new accounts have room until it is ready.
const FLOOR_PERCENT: u64 = 50;
/// The timeout of one readiness request.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Starts the processes below `data` that do not run, stamps the cells that do not exist, and waits until clients are served.
///
/// # Errors
/// [`CliError`] gives the cause and what to do.
pub async fn up(data: &Path, wanted: UpOptions) -> Result<Output, CliError> {
    place::check(data)?;
    let env = Env::system();
    let _alone = place::alone(data, &env.clock).await?;
    let layout = Layout::resolve(data, wanted.port)?.on(&wanted.hosts).of(wanted.control_planes)?;
    let blueprints = configs::blueprints(wanted.blueprints.as_deref())?;
    let uncertified = wanted.uncertified || (!wanted.certified && configs::is_uncertified(&layout));
    let certifies = (!uncertified).then_some("bulkhead-loadtest");
    for binary in ["bulkhead-control-plane", "bulkhead-router", "bulkhead-cell"].into_iter().chain(certifies) {
        let file = layout.binaries.join(binary);
        if !file.is_file() {
            return Err(DevError::NoBinary { file }.into());
        }
    }
    // No further cells by default for tests: their fleets have little room, and they count the cells.
    let floor_percent = wanted.floor.unwrap_or(if uncertified { 0 } else { FLOOR_PERCENT });
    make_certificates(&layout, &wanted, &env)?;
    place::not_elsewhere(&layout, &env.clock).await?;
    moved::adopt(&layout)?;
    dns::configure(&layout, wanted.dns)?;
    let choice = Choice { uncertified, floor_percent, public: wanted.public };
    configs::write(&layout, blueprints.as_deref(), choice, &env.rng)?;
    for one in layout.control_planes() {
        BootstrapMode::check(&layout.file(&one.files)).map_err(DevError::from)?;
    }
    let mutual = layout.tls().map(|files| Mutual::open(&files, &[], &env.clock)).transpose()?;
    let fleet = Fleet { processes: Processes::new(layout.file("run")), layout, mutual, env };
    fleet.start_known_cells()?;
    let control_planes = fleet.layout.control_planes();
    let mut specs: Vec<Spec> = control_planes.iter().map(|one| fleet.layout.control_plane(one)).collect();
    specs.extend([fleet.layout.router()].into_iter().chain(fleet.layout.dns()));
    if fleet.processes.find(worker::NAME)?.is_some() {
        specs.push(worker::configure(&fleet.layout, &fleet.processes)?);
    }
    // Check all ports first, so that a conflict does not leave only some of these processes running.
    specs.iter().try_for_each(|spec| fleet.has_ports(spec))?;
    for spec in specs {
        fleet.processes.start(&upgrade::with_its_build(&fleet.layout, &fleet.processes, spec).await?, Hold::Lift)?;
    }
    fleet.control_plane_ready().await?;
    let api = fleet.connect()?;
    let names = if wanted.one_cell { &CELLS[..1] } else { &CELLS[..] };
    let mut cells = stamp_cells(&api, names, wanted.blueprint.as_deref()).await?;
    // Waits only for the nodes of these cells: others may have failed, or are being removed.
    let nodes: Vec<SocketAddr> = cells.iter().flat_map(|cell| &cell.nodes).map(|node| node.admin).collect();
    for run in fleet.cell_processes()? {
        if let Some(admin) = run.addresses.get("admin").filter(|admin| nodes.contains(admin)) {
            fleet.node_ready(&run, *admin).await?;
        }
    }
    if upgrade::is_new(&fleet.layout)? {
        cells = fleet.upgrade(&api, names, cells).await?;
    }
    let account::DevAccount { credentials, is_suspended } = account::prepare(&fleet.layout, &api).await?;
    fleet.ready(&fleet.layout.router(), fleet.layout.router_admin()).await?;
    if let Some(dns) = fleet.layout.dns() {
        fleet.ready(&dns, fleet.layout.dns_admin()).await?;
    }
    if is_suspended {
        eprintln!("Warning: S3 was not checked, because account dev is suspended; run `bulkhead account resume dev`.");
    } else {
        fleet.serves(&credentials).await?;
    }
    fleet.worker_ready(&api).await?;
    let console = console::link(&fleet.layout, &api).await;
    Ok(report(&fleet.layout, &credentials, &cells, console))
}

fn make_certificates(layout: &Layout, wanted: &UpOptions, env: &Env) -> Result<(), CliError> {
    if wanted.mutual_tls {
        certificates::make(layout, &env.clock)?;
    }
    if wanted.tls && certificates::for_clients(&layout.data).is_none() {
        let router = Processes::new(layout.file("run")).find(&layout.router().name)?;
        if router.is_some_and(|run| run.is_alive()) {
            return Err(DevError::RunsWithoutTls { data: layout.data.clone() }.into());
        }
        certificates::make_for_clients(layout, &env.clock)?;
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
    /// If the fleet is running, stop it with `bulkhead dev down` first. Cells without a certificate stop accepting new accounts.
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
    /// Run until interrupted, then stop the fleet. Useful in containers.
    #[arg(long)]
    pub foreground: bool,
    /// Number of control plane nodes: 1, or 3 to survive the loss of any one. Cannot be changed later. Default: 1.
    #[arg(long, value_name = "NODES", value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|nodes| nodes.parse::<u64>()))]
    pub control_planes: Option<u64>,
}

struct Fleet {
    layout: Layout,
    processes: Processes,
    /// For calls to the fleet's processes, if they use mutual TLS.
    mutual: Option<Mutual>,
    env: Env,
}

impl Fleet {
    fn cell_processes(&self) -> Result<Vec<RunFile>, CliError> {
        Ok(self.processes.list()?.into_iter().filter(|run| run.role == Role::Cell).collect())
    }

    /// Starts the nodes of all cells that were stamped before. They need no control plane.
    fn start_known_cells(&self) -> Result<(), CliError> {
        for run in self.cell_processes()? {
            self.processes.start_again(upgrade::with_its_program(&self.layout, run))?;
        }
        Ok(())
    }

    async fn control_plane_ready(&self) -> Result<(), CliError> {
        for one in self.layout.control_planes() {
            self.ready(&self.layout.control_plane(&one), one.api).await?;
        }
        Ok(())
    }

    /// Adds the transfer worker if the fleet has none yet, and waits until it has reached the control plane.
    async fn worker_ready(&self, api: &Connection) -> Result<(), CliError> {
        let spec = worker::configure(&self.layout, &self.processes)?;
        if self.processes.find(worker::NAME)?.is_none() {
            // After a rollback, a build without the role could not read the worker's run file.
            let rollout = api.call(rollouts::STATUS).await?.rollout;
            if rollout.is_some_and(|rollout| rollout.has_new_format && rollout.on_trial().is_some()) {
                return Ok(());
            }
            if !Path::new(&spec.argv[0]).is_file() {
                eprintln!("Warning: {} is missing, so the control plane runs transfers itself.", spec.argv[0]);
                return Ok(());
            }
            self.processes.start(&spec, Hold::Lift)?;
        }
        self.ready(&spec, spec.addresses["admin"]).await
    }

    /// Upgrades the fleet to this build and returns the updated cells.
    async fn upgrade(&self, api: &Connection, names: &[&str], cells: Vec<Cell>) -> Result<Vec<Cell>, CliError> {
        // A control plane from before rollouts cannot lead one, so it is upgraded first.
        if !api.offers(&rollouts::STATUS.call).await? {
            for one in self.layout.control_planes() {
                let name = self.layout.control_plane(&one).name;
                programs::switch(&self.processes, &name, &self.layout.binaries, &self.env.clock).await?;
                self.control_plane_ready().await?;
            }
        }
        if !upgrade::upgrade(&self.layout, api).await? {
            return Ok(cells);
        }
        let is_open = |cell: &Cell| !matches!(cell.state, CellState::Closed { by: ClosedBy::Certificate { .. } });
        // A cell that was closed for its build opens within seconds. One that stays closed is shown with its reason.
        let deadline = self.env.clock.now() + USAGE_FRESH;
        loop {
            let cells = stamp_cells(api, names, None).await?;
            if cells.iter().all(is_open) || self.env.clock.now() > deadline {
                return Ok(cells);
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Checks that the ports of a process are free, unless it runs already.
    fn has_ports(&self, spec: &Spec) -> Result<(), CliError> {
        let runs = self.processes.find(&spec.name)?.is_some_and(|run| run.is_alive());
        if !runs {
            let taken = spec.addresses.values().find(|address| !plan::is_free(address.port()));
            if let Some(address) = taken {
                return Err(DevError::PortInUse { port: address.port() }.into());
            }
        }
        Ok(())
    }

    fn connect(&self) -> Result<Connection, CliError> {
        let file = self.layout.file("admin.token");
        let token = config::read_token(&file).map_err(CliError::NoToken)?;
        Ok(Connection::new(self.client(Some(&token)), self.layout.apis(), &file))
    }

    fn client(&self, token: Option<&Token>) -> Client {
        Client::new(token, self.mutual.as_ref().map(Mutual::client))
    }

    /// Waits until a process that nothing restarts reports that it is ready, or ends.
    async fn ready(&self, spec: &Spec, address: SocketAddr) -> Result<(), CliError> {
        let ended = async {
            while self.processes.find(&spec.name)?.is_some_and(|run| run.is_alive()) {
                tokio::time::sleep(POLL_PAUSE).await;
            }
            Err(DevError::Ended { name: spec.name.clone(), why: log_tail(&spec.log) }.into())
        };
        tokio::select! {
            ready = self.ready_at(&spec.name, &spec.log, address) => ready,
            ended = ended => ended,
        }
    }

    /// Waits until a node of a cell reports that it is ready, or has ended too often.
    async fn node_ready(&self, node: &RunFile, admin: SocketAddr) -> Result<(), CliError> {
        let ended = async {
            let mut ended = BTreeSet::new();
            while ended.len() < NODE_ENDS_MAX {
                tokio::time::sleep(POLL_PAUSE).await;
                let instance = self.processes.find(&node.name)?.and_then(|run| run.instance);
                ended.extend(instance.filter(|instance| !instance.is_alive()).map(|instance| instance.pid));
            }
            Err(DevError::Ended { name: node.name.clone(), why: log_tail(&node.log) }.into())
        };
        tokio::select! {
            ready = self.ready_at(&node.name, &node.log, admin) => ready,
            ended = ended => ended,
        }
    }

    /// Waits until a process reports that it is ready.
    async fn ready_at(&self, name: &str, log: &Path, address: SocketAddr) -> Result<(), CliError> {
        let seconds = DEV_TIMEOUT.as_secs();
        let client = self.client(None);
        let ready = self.wait(|| is_ready(&client, address)).await;
        let fail = |why| DevError::NotReady { name: name.into(), seconds, why, log: log.into() };
        Ok(ready.map_err(fail)?)
    }

    async fn serves(&self, credentials: &Credentials) -> Result<(), CliError> {
        let router = self.layout.router_s3();
        let now = || -> Timestamp { self.env.clock.wall() };
        let served = self.wait(|| probe::list_buckets(router, REGION, credentials, now())).await;
        Ok(served.map_err(|why| DevError::NotServing { seconds: DEV_TIMEOUT.as_secs(), why })?)
    }

    /// Repeats `ask` until it succeeds or [`DEV_TIMEOUT`] is over, and then returns its last error.
    async fn wait<F: Future<Output = Result<(), String>>>(&self, ask: impl Fn() -> F) -> Result<(), String> {
        let deadline = self.env.clock.now() + DEV_TIMEOUT;
        loop {
            match ask().await {
                Ok(()) => return Ok(()),
                Err(why) if self.env.clock.now() > deadline => return Err(why),
                Err(_) => tokio::time::sleep(POLL_PAUSE).await,
            }
        }
    }
}

async fn is_ready(client: &Client, address: SocketAddr) -> Result<(), String> {
    let request = client.request(Method::GET, address, "/readyz", full("")).map_err(|error| error.to_string())?;
    let answer = client.call(request, ASK_TIMEOUT, ANSWER_BYTES_MAX).await.map_err(|error| error.to_string())?;
    if answer.status() == StatusCode::OK {
        return Ok(());
    }
    Err(String::from_utf8_lossy(answer.body()).trim().to_owned())
}

/// An existing fleet keeps its blueprint, even if the first `dev up` was interrupted.
async fn blueprint_of_cells(api: &Connection, wanted: Option<&str>) -> Result<String, CliError> {
    let all: Vec<Cell> = api.call(cells::LIST).await?;
    let existing = all.into_iter().find(|one| CELLS.contains(&one.cell.as_str()));
    match (existing.map(|cell| cell.blueprint), wanted) {
        (Some(existing), Some(wanted)) if existing != wanted => Err(CliError::Refused(format!(
            "this fleet was created with blueprint {existing}; add a cell with `bulkhead cell stamp --name NAME \
             --blueprint {wanted}`, or create another fleet with --data and --port"
        ))),
        (Some(existing), _) => Ok(existing),
        (None, _) => Ok(wanted.unwrap_or(BLUEPRINT).into()),
    }
}

/// Stamps the cells at the same time, which is mostly waiting, and prints each step. Their certifications run one after the other.
async fn stamp_cells(api: &Connection, names: &[&str], wanted: Option<&str>) -> Result<Vec<Cell>, CliError> {
    let blueprint = blueprint_of_cells(api, wanted).await?;
    let stamp = async |name: &str| -> Result<Cell, CliError> {
        let known: Result<Cell, CliError> = api.call(cells::SHOW.of(&name)).await;
        if let Ok(cell) = known
            && !cell::is_being_stamped(&cell.state)
            && !matches!(cell.state, CellState::Failed { .. })
        {
            return Ok(cell);
        }
        let label = name.parse().expect("the names of the dev cells are labels");
        let wanted = StampCell { name: label, blueprint: blueprint.clone(), region: None, blueprint_text: None };
        let begun = api.send(cells::STAMP, &wanted).await?;
        let hint =
            format!("\nRun the same command again to continue, or inspect the cell with `bulkhead cell show {name}`.");
        crate::watch(api, begun, Wait { wait: DEV_STAMP_WAIT.as_secs() }, &hint).await?;
        api.call(cells::SHOW.of(&name)).await
    };
    futures::future::try_join_all(names.iter().map(|name| stamp(name))).await
}

/// The JSON output of `dev up`.
#[derive(Serialize)]
struct Report<'a> {
    endpoint: String,
    access_key_id: &'a str,
    secret_access_key: &'a str,
    region: &'a str,
    env_file: PathBuf,
    /// The endpoint with TLS, and the CA that its clients must trust.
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

fn report(layout: &Layout, credentials: &Credentials, cells: &[Cell], console: ConsoleLink) -> Output {
    let endpoint = format!("http://{}", layout.router_s3());
    let env_file = layout.file("dev.env");
    let tls = certificates::for_clients(&layout.data).map(|made| TlsReport {
        endpoint: format!("https://localhost:{}", layout.router_s3_tls().port()),
        ca: made.ca,
    });
    let over_tls = tls.as_ref().map_or_else(String::new, |tls| {
        format!(
            "To connect over HTTPS:\n  AWS_CA_BUNDLE={ca} aws --endpoint-url {} s3 ls\n\n",
            tls.endpoint,
            ca = tls.ca.display()
        )
    });
    let dns = dns::hint(layout);
    let warnings: String = console.warnings.iter().map(|warning| format!("Warning: {warning}\n")).collect();
    let people = format!(
        "Bulkhead is up: {}, one router, {} {}.\n{}\n  \
         endpoint           {endpoint}\n  access key id      {}\n  secret access key  {}\n  region             {REGION}\n\n\
         Try:\n  . {}\n  aws s3 mb s3://first-bucket\n  aws s3 cp README.md s3://first-bucket/\n\n\
         {over_tls}{dns}To list the fleet's processes:\n  bulkhead --data {} node list\n\n\
         To open the web console:\n  {}\n{warnings}",
        if layout.control_planes == 1 { "one control plane" } else { "a control plane of three nodes" },
        if cells.len() == 1 { "cell" } else { "cells" },
        cells.iter().map(|cell| cell.cell.as_str()).collect::<Vec<_>>().join(" and "),
        certified(cells),
        credentials.access_key_id,
        credentials.secret_access_key,
        env_file.display(),
        layout.data.display(),
        console.link,
    );
    let programs = Report {
        endpoint,
        access_key_id: &credentials.access_key_id,
        secret_access_key: &credentials.secret_access_key,
        region: REGION,
        env_file,
        tls,
        console,
        cells,
    };
    Output::new(people, &programs)
}

fn certified(cells: &[Cell]) -> String {
    let line = |cell: &Cell| {
        format!("  {}: {}; certificate {}\n", cell.cell, state(cell), crate::certificate(&cell.certificate))
    };
    cells.iter().map(line).collect()
}

fn state(cell: &Cell) -> String {
    cell.refuses
        .clone()
        .map_or_else(|| "open to new accounts".to_owned(), |why| format!("closed to new accounts ({why})"))
}
