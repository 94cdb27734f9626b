//! Test harness that starts and kills control plane nodes, and inspects the processes and files they leave behind.

use super::load_test::FAIL_CERTIFICATION_FILE;
use anyhow::Context as _;
use bulkhead_api::{Cell, CellState, ControlPlaneStatus, Operation, StampCell};
use bulkhead_hosting::bootstrap::BootstrapMode;
use bulkhead_model::NodeId;
use bulkhead_service::{
    auth::Token,
    client::{Client, ClientError, FailoverClient},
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

const ADMIN_TOKEN: &str = "admin-admin-admin-admin-admin-admin";
/// The timeout of every wait. It is far longer than the slowest machine needs.
pub const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The lowest port that any test fleet uses, and the number of ports per fleet. The ports are below the kernel's range
/// for outgoing connections, and above those that the load test crate's own tests use, because those tests may run at
/// the same time.
const FIRST_PORT: u16 = 26_000;
const PORTS_PER_FLEET: u16 = 600;
const FLEETS_MAX: u16 = 11;

/// The outcome of waiting for a cell to reach a state.
pub enum WaitOutcome {
    ControlPlaneDied,
    StateReached,
}

/// The provisioner that creates the nodes of cells.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FleetProvisioner {
    Local,
    /// Uses the Terraform module in `modules`, with the variables in `fleet.json`.
    Terraform,
}

pub struct Fleet {
    dir: TempDir,
    /// The API address of each control plane node.
    api_addresses: Vec<SocketAddr>,
    client: Client,
    failover_client: FailoverClient,
    clock: Clock,
    /// The control plane processes that were started and not killed, by node index.
    control_plane_processes: BTreeMap<usize, Child>,
    /// Holds the first port of this fleet's port range, so that no other test fleet uses the range.
    _port_guard: TcpListener,
}

impl Fleet {
    /// Writes the configuration of a control plane with one or three nodes.
    pub fn new(node_count: usize, provisioner: FleetProvisioner) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let path_of = |name: &str| dir.path().join(name);
        fs::create_dir_all(path_of("bin"))?;
        fs::create_dir_all(path_of("cells"))?;
        fs::create_dir_all(path_of("blueprints"))?;
        for program in ["bulkhead-control-plane", "bulkhead-cell", "bulkhead-loadtest"] {
            symlink(std::env::current_exe()?, path_of("bin").join(program))?;
        }

        fs::write(path_of("blueprints/dev.toml"), include_str!("../../../blueprints/dev.toml"))?;
        let key = "7".repeat(64);
        let files = [
            ("admin", ADMIN_TOKEN.to_owned()),
            ("machine", "m".repeat(40)),
            ("peer", "p".repeat(40)),
            ("certification", key),
        ];

        for (name, text) in files {
            fs::write(path_of(name), text)?;
        }

        let path_string = |name: &str| path_of(name).display().to_string();
        let mut ranges = (0..FLEETS_MAX).map(|range| FIRST_PORT + range * PORTS_PER_FLEET);
        let port_guard = ranges.find_map(|first_port| TcpListener::bind((Ipv4Addr::LOCALHOST, first_port)).ok());
        let port_guard = port_guard.context("no range of ports is free")?;
        let first_port = port_guard.local_addr()?.port();
        let mut free_ports = (first_port..first_port + PORTS_PER_FLEET)
            .filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
        let mut take_free_addresses =
            || free_ports.by_ref().take(node_count).map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
        let api_addresses: Vec<SocketAddr> = take_free_addresses();
        let peer_addresses: Vec<SocketAddr> = take_free_addresses();
        let port_base = free_ports.next().context("no port is free")?;
        let cells = path_string("cells");
        let binaries = path_string("bin");
        let common_settings = format!("dir = \"{cells}\"\nbinaries = \"{binaries}\"\nregion = \"us-east-1\"\n");

        let provision_section = match provisioner {
            FleetProvisioner::Local => {
                format!(
                    "[provision.local]\n{common_settings}run = \"{}\"\nport_base = {port_base}\n",
                    path_string("run")
                )
            }
            FleetProvisioner::Terraform => format!(
                "[provision.terraform]\n{common_settings}modules = \"{}\"\nvariables = \"{}\"\nadmin_token = [\"cat\", \
                 \"{}\"]\n",
                path_string("modules"),
                path_string("fleet.json"),
                path_string("admin")
            ),
        };

        let member = |(index, peer)| format!("{{ node = {}, az = \"az-a\", peer = \"{peer}\" }}", index + 1);
        let members: Vec<_> = peer_addresses.iter().enumerate().map(member).collect();
        for (index, (api, peer)) in api_addresses.iter().zip(&peer_addresses).enumerate() {
            let config = format!(
                "node = {}\ndata = \"{}\"\napi = \"{api}\"\npeer = \"{peer}\"\napis = {:?}\nmembers = [{}]\n\
                 peer_token_file = \"{}\"\ntoken_file = \"{}\"\nmachine_token_file = \"{}\"\n\
                 blueprints = \"{}\"\n[certification]\nkey_file = \"{}\"\n{provision_section}",
                index + 1,
                path_string(&format!("control-plane-{index}")),
                api_addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
                members.join(", "),
                path_string("peer"),
                path_string("admin"),
                path_string("machine"),
                path_string("blueprints"),
                path_string("certification"),
            );

            fs::write(path_of(&format!("control-plane-{index}.toml")), config)?;
            BootstrapMode::NewFleet.save(&path_of(&format!("control-plane-{index}")))?;
        }

        let client = Client::new(Some(&Token::new(ADMIN_TOKEN)?), None);
        let failover_client = FailoverClient::new(client.clone(), &api_addresses);
        Ok(Self {
            dir,
            api_addresses,
            client,
            failover_client,
            clock: Clock::system(),
            control_plane_processes: BTreeMap::new(),
            _port_guard: port_guard,
        })
    }

    /// Returns a client that calls any node of the control plane.
    pub fn api_client(&self) -> FailoverClient {
        self.failover_client.clone()
    }

    /// Returns a separate client for each node of the control plane.
    pub fn node_clients(&self) -> impl Iterator<Item = FailoverClient> {
        self.api_addresses.iter().map(|api| FailoverClient::new(self.client.clone(), &[*api]))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts the control plane nodes that are not running, and waits until all nodes report a leader. If `fail_point`
    /// is set, the nodes abort when they reach that named point in the code.
    pub async fn start_control_plane(&mut self, fail_point: Option<&str>) -> anyhow::Result<()> {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.path("control-plane.log"))?;
        for index in 0..self.api_addresses.len() {
            if self.control_plane_processes.contains_key(&index) {
                continue;
            }

            let mut command = Command::new(self.path("bin/bulkhead-control-plane"));
            command.arg("--config").arg(self.path(&format!("control-plane-{index}.toml")));
            command.env_remove("BULKHEAD_FAIL_POINT");
            if let Some(point) = fail_point {
                command.env("BULKHEAD_FAIL_POINT", point);
            }

            let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?).spawn()?;
            self.control_plane_processes.insert(index, child);
        }

        let deadline = self.clock.now() + TIMEOUT;
        loop {
            let mut all_have_leader = true;
            for node in self.node_clients() {
                let status: Result<ControlPlaneStatus, _> =
                    node.call_json(Method::GET, "/v1/status", None::<&()>, CALL_TIMEOUT).await;
                all_have_leader &= status.is_ok_and(|status| status.leader.is_some());
            }

            // The control plane may reach its fail point before it responds.
            if all_have_leader || self.have_all_exited()? {
                return Ok(());
            }

            anyhow::ensure!(self.clock.now() < deadline, "the control plane does not answer: {}", self.log_tail());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Kills all running control plane nodes with SIGKILL.
    pub fn kill_control_plane(&mut self) -> anyhow::Result<()> {
        for (_, mut child) in std::mem::take(&mut self.control_plane_processes) {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Kills the control plane's leader with SIGKILL.
    pub async fn kill_leader(&mut self) -> anyhow::Result<NodeId> {
        let deadline = self.clock.now() + TIMEOUT;
        let leader = loop {
            let status: Result<ControlPlaneStatus, _> = self.send(Method::GET, "/v1/status").await;
            if let Some(leader) = status.ok().and_then(|status| status.leader) {
                break leader;
            }
            anyhow::ensure!(self.clock.now() < deadline, "nobody leads: {}", self.log_tail());
            tokio::time::sleep(POLL_INTERVAL).await;
        };

        let mut child =
            self.control_plane_processes.remove(&(usize::try_from(leader.0)? - 1)).context("the leader runs")?;
        child.kill()?;
        child.wait()?;
        Ok(leader)
    }

    /// Whether all control plane processes have exited.
    fn have_all_exited(&mut self) -> anyhow::Result<bool> {
        for child in self.control_plane_processes.values_mut() {
            if child.try_wait()?.is_none() {
                return Ok(false);
            }
        }
        self.control_plane_processes.clear();
        Ok(true)
    }

    /// Waits until the control plane has aborted at its fail point.
    pub async fn wait_for_crash(&mut self) -> anyhow::Result<()> {
        let deadline = self.clock.now() + TIMEOUT;
        while !self.have_all_exited()? {
            anyhow::ensure!(self.clock.now() < deadline, "it does not die: {}", self.log_tail());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn send<A: serde::de::DeserializeOwned>(&self, method: Method, path: &str) -> Result<A, ClientError> {
        self.failover_client.call_json(method, path, None::<&()>, CALL_TIMEOUT).await
    }

    pub async fn request_stamp(&self, cell: &str) -> anyhow::Result<Operation> {
        let request = StampCell { name: cell.parse()?, blueprint: "dev".into(), region: None, blueprint_text: None };
        Ok(self.failover_client.call_json(Method::POST, "/v1/cells", Some(&request), CALL_TIMEOUT).await?)
    }

    /// Requests an action on a cell. A lost connection is not an error, because the action may trigger the control
    /// plane's fail point.
    pub async fn request_cell_action(&self, cell: &str, action: &str) -> anyhow::Result<()> {
        let response: Result<serde_json::Value, _> =
            self.send(Method::POST, &format!("/v1/cells/{cell}/{action}")).await;
        match response {
            Ok(_) | Err(ClientError::ConnectionLost(_)) => Ok(()),
            Err(error) => Err(error).with_context(|| format!("{action} {cell}: {}", self.log_tail())),
        }
    }

    /// Waits until a cell is in a state, or the control plane has died.
    pub async fn wait_for_state_or_crash(
        &mut self,
        cell: &str,
        is_expected_state: impl Fn(&CellState) -> bool,
    ) -> anyhow::Result<WaitOutcome> {
        let deadline = self.clock.now() + TIMEOUT;
        loop {
            if self.have_all_exited()? {
                return Ok(WaitOutcome::ControlPlaneDied);
            }

            let response: Result<Cell, _> = self.send(Method::GET, &format!("/v1/cells/{cell}")).await;
            match response {
                Ok(record) if is_expected_state(&record.state) => return Ok(WaitOutcome::StateReached),
                Ok(Cell { state: CellState::Failed { reason }, .. }) => anyhow::bail!("{cell} failed: {reason}"),
                Ok(_) | Err(_) => {}
            }

            anyhow::ensure!(self.clock.now() < deadline, "{cell} is not there: {}", self.log_tail());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn wait_for_state(
        &mut self,
        cell: &str,
        is_expected_state: impl Fn(&CellState) -> bool,
    ) -> anyhow::Result<()> {
        match self.wait_for_state_or_crash(cell, is_expected_state).await? {
            WaitOutcome::StateReached => Ok(()),
            WaitOutcome::ControlPlaneDied => anyhow::bail!("the control plane died by itself: {}", self.log_tail()),
        }
    }

    /// Waits until a cell has failed, and returns the reason.
    pub async fn wait_for_failure(&self, cell: &str) -> anyhow::Result<String> {
        let deadline = self.clock.now() + TIMEOUT;
        loop {
            let response: Result<Cell, _> = self.send(Method::GET, &format!("/v1/cells/{cell}")).await;
            if let Ok(Cell { state: CellState::Failed { reason }, .. }) = response {
                return Ok(reason);
            }
            anyhow::ensure!(self.clock.now() < deadline, "{cell} does not fail: {}", self.log_tail());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a condition outside the control plane is true.
    pub async fn wait_until(&self, description: &str, condition: impl Fn() -> bool) -> anyhow::Result<()> {
        let deadline = self.clock.now() + TIMEOUT;
        while !condition() {
            anyhow::ensure!(self.clock.now() < deadline, "waited in vain until {description}: {}", self.log_tail());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the control plane reports that a cell does not exist.
    pub async fn wait_for_removal(&mut self, cell: &str) -> anyhow::Result<()> {
        let deadline = self.clock.now() + TIMEOUT;
        loop {
            let response: Result<Cell, _> = self.send(Method::GET, &format!("/v1/cells/{cell}")).await;
            if response.err().and_then(|error| error.status()) == Some(StatusCode::NOT_FOUND) {
                return Ok(());
            }
            anyhow::ensure!(self.clock.now() < deadline, "{cell} is still there: {}", self.log_tail());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the id of a cell's last operation (such as a stamp), and the descriptions of its steps.
    pub async fn last_operation(&self, cell: &str) -> anyhow::Result<(u64, Vec<String>)> {
        let record: Cell = self.send(Method::GET, &format!("/v1/cells/{cell}")).await?;
        let operation_id = record.last_operation_id.context("a cell has an operation")?;
        let operation: Operation = self.send(Method::GET, &format!("/v1/operations/{operation_id}")).await?;
        Ok((operation_id, operation.steps.into_iter().map(|step| step.description).collect()))
    }

    pub fn set_certification_fails(&self, should_fail: bool) -> anyhow::Result<()> {
        let marker_file = self.path("cells").join(FAIL_CERTIFICATION_FILE);
        if should_fail { fs::write(marker_file, "") } else { fs::remove_file(marker_file) }
            .context("the mark for refusals")
    }

    /// Checks that exactly three node processes are running for a cell, and that the cell was certified exactly once.
    pub fn check_stamped_once(&self, cell: &str) -> anyhow::Result<()> {
        let mut running_configs: Vec<String> = self.running_node_config_paths(cell)?;
        running_configs.sort();
        let expected: Vec<String> = (1..=3)
            .map(|node| self.path("cells").join(format!("{cell}/{node}/config.toml")).display().to_string())
            .collect();
        anyhow::ensure!(running_configs == expected, "of {cell} there run {running_configs:?}, not {expected:?}");
        self.certification_arguments(cell).map(drop)
    }

    /// Returns the arguments of the load test that certified a cell. Fails unless there was exactly one load test run.
    pub fn certification_arguments(&self, cell: &str) -> anyhow::Result<String> {
        let attempts = list_dir(&self.path("cells").join(cell).join("certification"))?;
        anyhow::ensure!(attempts.len() == 1, "{cell} was certified in {attempts:?}");
        let mut run_files = list_dir(&attempts[0])?;
        run_files.retain(|file| file.to_string_lossy().contains("/run-"));
        anyhow::ensure!(run_files.len() == 1, "{cell} was certified by {} runs", run_files.len());
        Ok(fs::read_to_string(&run_files[0])?)
    }

    /// Kills the node processes of all cells whose names start with `cell`. The control plane restarts them if the
    /// cell's files still exist.
    pub fn kill_nodes(&self, cell: &str) {
        let belongs_to_cell =
            |file: &PathBuf| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(cell));
        for file in list_dir(&self.path("run")).unwrap_or_default().into_iter().filter(belongs_to_cell) {
            let pid_file =
                fs::read_to_string(&file).ok().and_then(|text| serde_json::from_str::<serde_json::Value>(&text).ok());
            let pid = pid_file.and_then(|pid_file| pid_file["pid"].as_i64()).and_then(|pid| i32::try_from(pid).ok());
            let Some(pid) = pid.and_then(rustix::process::Pid::from_raw) else { continue };

            // Check the command line first, because the pid may have been reused by another process.
            let cmdline = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).unwrap_or_default();
            if String::from_utf8_lossy(&cmdline).contains(&self.dir.path().display().to_string()) {
                // Ignore the error, because the process may already have exited.
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
        }
    }

    /// Checks that a cell has left no processes, files or port reservations behind.
    pub fn check_removed(&self, cell: &str) -> anyhow::Result<()> {
        let running_processes = self.running_node_config_paths(cell)?;
        anyhow::ensure!(running_processes.is_empty(), "of {cell} there still run {running_processes:?}");
        let cell_dir = self.path("cells").join(cell);
        anyhow::ensure!(!cell_dir.exists(), "{} is still there", cell_dir.display());

        let pid_files = list_dir(&self.path("run"))?;
        let remaining_files: Vec<_> =
            pid_files.iter().filter(|file| file.to_string_lossy().contains(&format!("/{cell}-"))).collect();
        anyhow::ensure!(remaining_files.is_empty(), "run files are left: {remaining_files:?}");
        Ok(())
    }

    /// Finds the cell's running processes, and returns the last argument of each, which for a node is its configuration
    /// file. A process belongs to the cell if that argument is a path in the cell's directory.
    fn running_node_config_paths(&self, cell: &str) -> anyhow::Result<Vec<String>> {
        let cell_dir = format!("{}/", self.path("cells").join(cell).display());
        let mut last_arguments = Vec::new();
        for entry in list_dir(Path::new("/proc"))? {
            // Skip a process that has exited since the listing.
            let Ok(cmdline) = fs::read(entry.join("cmdline")) else { continue };
            let cmdline = String::from_utf8_lossy(&cmdline).into_owned();
            let arguments: Vec<&str> = cmdline.split('\0').filter(|argument| !argument.is_empty()).collect();
            if let Some(last) = arguments.last().filter(|last| last.starts_with(&cell_dir)) {
                last_arguments.push((*last).to_owned());
            }
        }

        Ok(last_arguments)
    }

    fn log_tail(&self) -> String {
        let text = fs::read_to_string(self.path("control-plane.log")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if self.kill_control_plane().is_err() {
            eprintln!("the control plane could not be killed");
        }
        // Cell nodes are separate processes, and would outlive a failed test.
        self.kill_nodes("");
    }
}

fn list_dir(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| dir.display().to_string()),
    };
    entries.map(|entry| Ok(entry?.path())).collect()
}
