//! Test harness that starts and kills control plane nodes, and inspects the processes and files they leave behind.

use super::load_test::REFUSES;
use anyhow::Context as _;
use bulkhead_api::{Cell, CellState, Operation, StampCell, Status};
use bulkhead_hosting::bootstrap::BootstrapMode;
use bulkhead_model::NodeId;
use bulkhead_service::{
    auth::Token,
    client::{Client, ClientError, Endpoints},
    env::Clock,
};
use http::{Method, StatusCode};
use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};
use tempfile::TempDir;

const TOKEN: &str = "admin-admin-admin-admin-admin-admin";
/// Ends a wait for something that never comes. Far longer than the slowest machine needs.
pub const TIMEOUT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(50);
const CALL: Duration = Duration::from_secs(60);
/// The first port of all fleets, and how many each has. They are below the kernel's range for outgoing connections, and above the ports of the
/// load test's clusters, which run at the same time.
const PORTS_FROM: u16 = 26_000;
const PORTS: u16 = 600;
const FLEETS_MAX: u16 = 11;

/// How a wait came to its end.
pub enum End {
    Died,
    There,
}

/// Where the nodes of cells come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Provisioned {
    Here,
    /// By the module in `modules`, with the variables in `fleet.json`.
    ByTerraform,
}

pub struct Fleet {
    dir: TempDir,
    /// Of each node of the control plane.
    apis: Vec<SocketAddr>,
    client: Client,
    endpoints: Endpoints,
    clock: Clock,
    /// Those that were started and not killed, by their place.
    running: BTreeMap<usize, Child>,
    /// Holds the first port of the range, which keeps other fleets away.
    _port_guard: TcpListener,
}

impl Fleet {
    /// The control plane has one node, or three.
    pub fn new(nodes: usize, provisioned: Provisioned) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("bin"))?;
        fs::create_dir_all(at("cells"))?;
        fs::create_dir_all(at("blueprints"))?;
        for program in ["bulkhead-control-plane", "bulkhead-cell", "bulkhead-loadtest"] {
            symlink(std::env::current_exe()?, at("bin").join(program))?;
        }
        fs::write(at("blueprints/dev.toml"), include_str!("../../../blueprints/dev.toml"))?;
        let key = "7".repeat(64);
        let files = [
            ("admin", TOKEN.to_owned()),
            ("machine", "m".repeat(40)),
            ("peer", "p".repeat(40)),
            ("certification", key),
        ];
        for (name, text) in files {
            fs::write(at(name), text)?;
        }
        let path = |name: &str| at(name).display().to_string();
        let mut ranges = (0..FLEETS_MAX).map(|range| PORTS_FROM + range * PORTS);
        let port_guard = ranges.find_map(|first| TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok());
        let port_guard = port_guard.context("no range of ports is free")?;
        let first = port_guard.local_addr()?.port();
        let mut free = (first..first + PORTS).filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
        let mut addresses = || free.by_ref().take(nodes).map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
        let apis: Vec<SocketAddr> = addresses();
        let peers: Vec<SocketAddr> = addresses();
        let port = free.next().context("no port is free")?;
        let cells = path("cells");
        let binaries = path("bin");
        let common = format!("dir = \"{cells}\"\nbinaries = \"{binaries}\"\nregion = \"us-east-1\"\n");
        let provision = match provisioned {
            Provisioned::Here => format!("[provision.local]\n{common}run = \"{}\"\nport_base = {port}\n", path("run")),
            Provisioned::ByTerraform => format!(
                "[provision.terraform]\n{common}modules = \"{}\"\nvariables = \"{}\"\nadmin_token = [\"cat\", \"{}\"]\n",
                path("modules"),
                path("fleet.json"),
                path("admin")
            ),
        };
        let member = |(at, peer)| format!("{{ node = {}, az = \"az-a\", peer = \"{peer}\" }}", at + 1);
        let members: Vec<_> = peers.iter().enumerate().map(member).collect();
        for (index, (api, peer)) in apis.iter().zip(&peers).enumerate() {
            let config = format!(
                "node = {}\ndata = \"{}\"\napi = \"{api}\"\npeer = \"{peer}\"\napis = {:?}\nmembers = [{}]\n\
                 peer_token_file = \"{}\"\ntoken_file = \"{}\"\nmachine_token_file = \"{}\"\n\
                 blueprints = \"{}\"\n[certification]\nkey_file = \"{}\"\n{provision}",
                index + 1,
                path(&format!("control-plane-{index}")),
                apis.iter().map(ToString::to_string).collect::<Vec<_>>(),
                members.join(", "),
                path("peer"),
                path("admin"),
                path("machine"),
                path("blueprints"),
                path("certification"),
            );
            fs::write(at(&format!("control-plane-{index}.toml")), config)?;
            BootstrapMode::NewFleet.state(&at(&format!("control-plane-{index}")))?;
        }
        let client = Client::new(Some(&Token::new(TOKEN)?), None);
        let endpoints = Endpoints::new(client.clone(), &apis);
        Ok(Self {
            dir,
            apis,
            client,
            endpoints,
            clock: Clock::system(),
            running: BTreeMap::new(),
            _port_guard: port_guard,
        })
    }

    /// Any node of the control plane.
    pub fn endpoints(&self) -> Endpoints {
        self.endpoints.clone()
    }

    /// Each node of the control plane by itself.
    pub fn each(&self) -> impl Iterator<Item = Endpoints> {
        self.apis.iter().map(|api| Endpoints::new(self.client.clone(), &[*api]))
    }

    pub fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts those nodes of the control plane that do not run, to die at a point if one is said, and waits until it answers and leads.
    pub async fn start(&mut self, fail_point: Option<&str>) -> anyhow::Result<()> {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.at("control-plane.log"))?;
        for index in 0..self.apis.len() {
            if self.running.contains_key(&index) {
                continue;
            }
            let mut command = Command::new(self.at("bin/bulkhead-control-plane"));
            command.arg("--config").arg(self.at(&format!("control-plane-{index}.toml")));
            command.env_remove("BULKHEAD_FAIL_POINT");
            if let Some(point) = fail_point {
                command.env("BULKHEAD_FAIL_POINT", point);
            }
            let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?).spawn()?;
            self.running.insert(index, child);
        }
        let deadline = self.clock.now() + TIMEOUT;
        loop {
            let mut led = true;
            for node in self.each() {
                let status: Result<Status, _> = node.json(Method::GET, "/v1/status", None::<&()>, CALL).await;
                led &= status.is_ok_and(|status| status.leader.is_some());
            }
            // One that dies at once has answered all the same, or was not to.
            if led || self.has_died()? {
                return Ok(());
            }
            anyhow::ensure!(self.clock.now() < deadline, "the control plane does not answer: {}", self.log());
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// `kill -9` of all that run.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        for (_, mut child) in std::mem::take(&mut self.running) {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// `kill -9` of the node that leads.
    pub async fn kill_leader(&mut self) -> anyhow::Result<NodeId> {
        let deadline = self.clock.now() + TIMEOUT;
        let leader = loop {
            let status: Result<Status, _> = self.ask(Method::GET, "/v1/status").await;
            if let Some(leader) = status.ok().and_then(|status| status.leader) {
                break leader;
            }
            anyhow::ensure!(self.clock.now() < deadline, "nobody leads: {}", self.log());
            tokio::time::sleep(PAUSE).await;
        };
        let mut child = self.running.remove(&(usize::try_from(leader.0)? - 1)).context("the leader runs")?;
        child.kill()?;
        child.wait()?;
        Ok(leader)
    }

    /// Whether none is left.
    fn has_died(&mut self) -> anyhow::Result<bool> {
        for child in self.running.values_mut() {
            if child.try_wait()?.is_none() {
                return Ok(false);
            }
        }
        self.running.clear();
        Ok(true)
    }

    /// Waits until the control plane has died at its point.
    pub async fn died(&mut self) -> anyhow::Result<()> {
        let deadline = self.clock.now() + TIMEOUT;
        while !self.has_died()? {
            anyhow::ensure!(self.clock.now() < deadline, "it does not die: {}", self.log());
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    async fn ask<A: serde::de::DeserializeOwned>(&self, method: Method, path: &str) -> Result<A, ClientError> {
        self.endpoints.json(method, path, None::<&()>, CALL).await
    }

    pub async fn request(&self, cell: &str) -> anyhow::Result<Operation> {
        let wanted = StampCell { name: cell.parse()?, blueprint: "dev".into(), region: None, blueprint_text: None };
        Ok(self.endpoints.json(Method::POST, "/v1/cells", Some(&wanted), CALL).await?)
    }

    /// A call about a cell that changes it. What is begun may take the control plane along.
    pub async fn call(&self, cell: &str, what: &str) -> anyhow::Result<()> {
        let answer: Result<serde_json::Value, _> = self.ask(Method::POST, &format!("/v1/cells/{cell}/{what}")).await;
        match answer {
            Ok(_) | Err(ClientError::Lost(_)) => Ok(()),
            Err(error) => Err(error).with_context(|| format!("{what} {cell}: {}", self.log())),
        }
    }

    /// Waits until a cell is in a state, or the control plane has died.
    pub async fn end_or(&mut self, cell: &str, is_there: impl Fn(&CellState) -> bool) -> anyhow::Result<End> {
        let deadline = self.clock.now() + TIMEOUT;
        loop {
            if self.has_died()? {
                return Ok(End::Died);
            }
            let found: Result<Cell, _> = self.ask(Method::GET, &format!("/v1/cells/{cell}")).await;
            match found {
                Ok(found) if is_there(&found.state) => return Ok(End::There),
                Ok(Cell { state: CellState::Failed { why }, .. }) => anyhow::bail!("{cell} failed: {why}"),
                Ok(_) | Err(_) => {}
            }
            anyhow::ensure!(self.clock.now() < deadline, "{cell} is not there: {}", self.log());
            tokio::time::sleep(PAUSE).await;
        }
    }

    pub async fn wait(&mut self, cell: &str, is_there: impl Fn(&CellState) -> bool) -> anyhow::Result<()> {
        match self.end_or(cell, is_there).await? {
            End::There => Ok(()),
            End::Died => anyhow::bail!("the control plane died by itself: {}", self.log()),
        }
    }

    /// Waits until a cell has failed, and says why it did.
    pub async fn failure(&self, cell: &str) -> anyhow::Result<String> {
        let deadline = self.clock.now() + TIMEOUT;
        loop {
            let found: Result<Cell, _> = self.ask(Method::GET, &format!("/v1/cells/{cell}")).await;
            if let Ok(Cell { state: CellState::Failed { why }, .. }) = found {
                return Ok(why);
            }
            anyhow::ensure!(self.clock.now() < deadline, "{cell} does not fail: {}", self.log());
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits for something outside of the control plane.
    pub async fn until(&self, what: &str, is_so: impl Fn() -> bool) -> anyhow::Result<()> {
        let deadline = self.clock.now() + TIMEOUT;
        while !is_so() {
            anyhow::ensure!(self.clock.now() < deadline, "waited in vain until {what}: {}", self.log());
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Waits until nobody knows a cell any more.
    pub async fn gone(&mut self, cell: &str) -> anyhow::Result<()> {
        let deadline = self.clock.now() + TIMEOUT;
        loop {
            let found: Result<Cell, _> = self.ask(Method::GET, &format!("/v1/cells/{cell}")).await;
            if found.err().and_then(|error| error.status()) == Some(StatusCode::NOT_FOUND) {
                return Ok(());
            }
            anyhow::ensure!(self.clock.now() < deadline, "{cell} is still there: {}", self.log());
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// The last operation of a cell, and what was done in it.
    pub async fn operation(&self, cell: &str) -> anyhow::Result<(u64, Vec<String>)> {
        let found: Cell = self.ask(Method::GET, &format!("/v1/cells/{cell}")).await?;
        let number = found.operation.context("a cell has an operation")?;
        let operation: Operation = self.ask(Method::GET, &format!("/v1/operations/{number}")).await?;
        Ok((number, operation.steps.into_iter().map(|step| step.what).collect()))
    }

    pub fn refuse_certificates(&self, refuse: bool) -> anyhow::Result<()> {
        let mark = self.at("cells").join(REFUSES);
        if refuse { fs::write(mark, "") } else { fs::remove_file(mark) }.context("the mark for refusals")
    }

    /// Three processes, each once; one certification, and that once.
    pub fn check_whole(&self, cell: &str) -> anyhow::Result<()> {
        let mut running: Vec<String> = self.processes(cell)?;
        running.sort();
        let expected: Vec<String> = (1..=3)
            .map(|node| self.at("cells").join(format!("{cell}/{node}/config.toml")).display().to_string())
            .collect();
        anyhow::ensure!(running == expected, "of {cell} there run {running:?}, not {expected:?}");
        self.certification(cell).map(drop)
    }

    /// The arguments of the load test that certified a cell. There must have been one.
    pub fn certification(&self, cell: &str) -> anyhow::Result<String> {
        let attempts = list(&self.at("cells").join(cell).join("certification"))?;
        anyhow::ensure!(attempts.len() == 1, "{cell} was certified in {attempts:?}");
        let mut runs = list(&attempts[0])?;
        runs.retain(|file| file.to_string_lossy().contains("/run-"));
        anyhow::ensure!(runs.len() == 1, "{cell} was certified by {} runs", runs.len());
        Ok(fs::read_to_string(&runs[0])?)
    }

    /// Kills the processes of cells whose names begin like this. Those of a cell that still has its files are started again.
    pub fn kill_nodes(&self, cell: &str) {
        let is_of = |file: &PathBuf| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(cell));
        for file in list(&self.at("run")).unwrap_or_default().into_iter().filter(is_of) {
            let run =
                fs::read_to_string(&file).ok().and_then(|text| serde_json::from_str::<serde_json::Value>(&text).ok());
            let pid = run.and_then(|run| run["pid"].as_i64()).and_then(|pid| i32::try_from(pid).ok());
            let Some(pid) = pid.and_then(rustix::process::Pid::from_raw) else { continue };
            // A pid may be another's by now.
            let line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).unwrap_or_default();
            if String::from_utf8_lossy(&line).contains(&self.dir.path().display().to_string()) {
                // One that has ended meanwhile is no matter.
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
        }
    }

    /// Neither processes nor files, nor ports that are taken.
    pub fn check_nothing(&self, cell: &str) -> anyhow::Result<()> {
        let running = self.processes(cell)?;
        anyhow::ensure!(running.is_empty(), "of {cell} there still run {running:?}");
        let home = self.at("cells").join(cell);
        anyhow::ensure!(!home.exists(), "{} is still there", home.display());
        let runs = list(&self.at("run"))?;
        let left: Vec<_> = runs.iter().filter(|file| file.to_string_lossy().contains(&format!("/{cell}-"))).collect();
        anyhow::ensure!(left.is_empty(), "run files are left: {left:?}");
        Ok(())
    }

    /// What runs below a cell's directory: the last argument of each process.
    fn processes(&self, cell: &str) -> anyhow::Result<Vec<String>> {
        let home = format!("{}/", self.at("cells").join(cell).display());
        let mut found = Vec::new();
        for entry in list(Path::new("/proc"))? {
            // One that ended meanwhile runs no more.
            let Ok(line) = fs::read(entry.join("cmdline")) else { continue };
            let line = String::from_utf8_lossy(&line).into_owned();
            let arguments: Vec<&str> = line.split('\0').filter(|argument| !argument.is_empty()).collect();
            if let Some(last) = arguments.last().filter(|last| last.starts_with(&home)) {
                found.push((*last).to_owned());
            }
        }
        Ok(found)
    }

    fn log(&self) -> String {
        let text = fs::read_to_string(self.at("control-plane.log")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if self.kill().is_err() {
            eprintln!("the control plane could not be killed");
        }
        // Nodes of a round that failed are processes of their own.
        self.kill_nodes("");
    }
}

fn list(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| dir.display().to_string()),
    };
    entries.map(|entry| Ok(entry?.path())).collect()
}
