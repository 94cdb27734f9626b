//! JSON messages between hosts, the CLI and the control plane. Different builds exchange them, so new fields need defaults.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use crate::run_file::Instance;
use bulkhead_api::CellNode;
use bulkhead_model::{Az, CellId, HostName, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
};

/// The ports of a host's processes. Each host has an address of its own, so they are the same on all.
pub mod ports {
    pub const S3: u16 = 9000;
    pub const ROUTER_ADMIN: u16 = 9001;
    pub const API: u16 = 9002;
    pub const PEER: u16 = 9003;
    pub const ENROLMENT: u16 = 9004;
    /// The cell endpoint of the host's node, for plain HTTP and for HTTPS.
    pub const ENDPOINT: u16 = 9005;
    pub const ENDPOINT_TLS: u16 = 9006;
    pub const WORKER_ADMIN: u16 = 9008;
    /// S3, admin and peer of a cell's node. The second set is for a node that replaces one on the same host.
    pub const NODES: [[u16; 3]; 2] = [[9010, 9011, 9012], [9013, 9014, 9015]];
}

/// The name of a node's process, such as `c1-2`.
pub fn node_name(cell: &CellId, node: NodeId) -> String {
    format!("{cell}-{node}")
}

/// A machine, as it was measured when it joined.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Machine {
    /// A digest of `/etc/machine-id`, if it has one.
    pub id: Option<String>,
    pub cores: u64,
    pub memory_bytes: u64,
    /// Small writes per second, each followed by `fdatasync`, on the slowest disk.
    pub syncs_per_second: u64,
    pub write_bytes_per_second: u64,
}

/// A node of a cell. `requested` tells the cell from every other of its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRef {
    pub cell: CellId,
    pub requested: Timestamp,
    pub node: CellNode,
}

impl NodeRef {
    /// The name of its process, such as `c1-2`.
    pub fn name(&self) -> String {
        node_name(&self.cell, self.node.node)
    }
}

/// What a host runs beside the node of a cell, which any host may get.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Roles {
    pub control_plane: bool,
    pub router: bool,
}

/// A text that is never logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(<redacted>)")
    }
}

/// The secrets of a fleet. A host gets those that its roles need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FleetSecret {
    MachineToken,
    AcmeKey,
    AdminToken,
    PeerToken,
    CertificationKey,
    /// The tokens and keys of cells are derived from it.
    FleetKey,
    CaKey,
}

impl FleetSecret {
    pub fn for_roles(roles: Roles) -> &'static [Self] {
        use FleetSecret::{AcmeKey, AdminToken, CaKey, CertificationKey, FleetKey, MachineToken, PeerToken};
        match roles {
            Roles { control_plane: true, .. } => {
                &[MachineToken, AcmeKey, AdminToken, PeerToken, CertificationKey, FleetKey, CaKey]
            }
            Roles { router: true, .. } => &[MachineToken, AcmeKey],
            Roles { .. } => &[MachineToken],
        }
    }
}

/// Everything that `bulkhead host join` needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Invited {
    pub token: Secret,
    /// SHA-256 of the certificate of the fleet's CA.
    pub fingerprint: String,
    pub control_plane: Vec<IpAddr>,
    pub expires_at: Timestamp,
}

/// Asks what a machine has to meet, and uses nothing up.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AskTerms {
    pub invitation: Secret,
    /// The token of the machine, which may have used the invitation and lost the answer.
    pub token: Option<Secret>,
}

/// What a machine has to meet.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Terms {
    pub az: Az,
    pub roles: Roles,
    pub now: Timestamp,
    pub build: String,
    /// A host of each other AZ.
    pub others: Vec<(Az, IpAddr)>,
}

/// Asks to become a host. May be repeated.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Enrol {
    pub invitation: Secret,
    pub name: HostName,
    pub address: IpAddr,
    /// Made on the machine, which presents it from now on. It begins with the host's name and a dot.
    pub token: Secret,
    /// A P-256 point in hex. The private key stays on the machine.
    pub public_key: String,
    pub build: String,
    pub machine: Machine,
    /// The node of the control plane that the machine runs already.
    pub runs_control_plane: Option<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Enrolled {
    pub az: Az,
    pub certificate: String,
    pub ca: String,
    pub secrets: BTreeMap<FleetSecret, Secret>,
    pub control_plane: Vec<IpAddr>,
    pub region: String,
    pub domains: Vec<String>,
}

/// What a host is to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Orders {
    /// Changes with the host's record in the directory.
    pub version: u64,
    pub duty: Duty,
    /// The build of the processes for which `builds` names none.
    pub build: String,
    #[serde(default)]
    pub builds: Builds,
    /// The addresses of the control plane's nodes.
    pub control_plane: Vec<IpAddr>,
    /// The id of the control plane's node on this host.
    pub control_plane_node: Option<NodeId>,
    pub router: bool,
    /// Whether all routers serve only plain HTTP, on all addresses. Absent if that is unknown.
    #[serde(default)]
    pub routers_are_unrestricted: Option<bool>,
    pub nodes: Vec<NodeOrder>,
    #[serde(default)]
    pub worker: Option<WorkerSetup>,
}

/// The settings of a host's transfer worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerSetup {
    pub region: Option<String>,
    pub token: Secret,
}

impl Orders {
    pub fn build_of(&self, process: &str) -> &str {
        self.builds.of.get(process).unwrap_or(&self.build)
    }
}

/// A host's part of the last rollout.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Builds {
    /// The build of each process.
    pub of: BTreeMap<String, String>,
    /// The process that may be restarted now, outside the host's turn.
    pub restarts: Option<String>,
    /// A build to fetch for later.
    pub next: Option<String>,
    /// The build that must not write new formats.
    pub on_trial: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Duty {
    /// Start what does not run, and restart nothing.
    Serve,
    /// Also restart what runs with another build or configuration.
    Restart,
    /// Stop everything until the machine has booted again. The only node of a control plane stays.
    Rest { boot: String },
    /// The host is removed: stop everything for good.
    Leave,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeOrder {
    pub node: NodeRef,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Run(Box<NodeSetup>),
    Stop,
    /// Stop the node, and delete its data.
    Remove,
}

/// What a node needs beside its addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeSetup {
    pub region: String,
    pub blueprint: String,
    pub admin_token: Secret,
    pub peer_token: Secret,
    pub key: Secret,
    /// A certification kills nodes on purpose, so restarts do not slow down.
    pub is_certified_now: bool,
}

/// A file system of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskReport {
    pub path: String,
    pub free_bytes: u64,
    /// Whether the kernel reports a spinning disk. Absent if that is unknown.
    pub rotational: Option<bool>,
}

/// What a host says about itself, to every node of the control plane.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Report {
    /// The [`Orders::version`] that was last carried out.
    pub version: u64,
    /// The addresses of the control plane in those orders.
    pub control_plane: Vec<IpAddr>,
    pub boot: String,
    pub builds: Vec<String>,
    /// Free bytes of all its disks.
    pub free_bytes: u64,
    /// One entry for each file system, starting with the one for the index. Empty from older builds.
    pub disks: Vec<DiskReport>,
    /// The nodes whose data it has.
    pub nodes: Vec<NodeRef>,
    pub processes: Vec<ProcessReport>,
    /// Whether the host's router serves only plain HTTP, on all addresses. Absent if that is unknown.
    pub router_is_unrestricted: Option<bool>,
    /// The orders that the host cannot carry out, each with the reason.
    pub troubles: Vec<String>,
    /// When its certificate expires.
    pub certificate_expires_at: Option<Timestamp>,
    /// The tag of the last answer. While the orders are unchanged, the next answer is delayed for up to 10 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_tag: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProcessReport {
    /// [`CONTROL_PLANE`], [`ROUTER`], [`WORKER`], or a [`NodeRef::name`].
    pub name: String,
    /// `None` if it does not run.
    pub running: Option<Running>,
    /// The build with which it was last started.
    pub started_with: Option<String>,
    /// An operator has stopped it.
    pub is_held: bool,
    pub is_ready: bool,
    /// The process runs with another build or configuration than it should.
    pub is_outdated: bool,
}

/// A process that runs, as the kernel describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Running {
    pub build: String,
    pub instance: Instance,
    /// Resident, without mapped files.
    pub memory_bytes: u64,
}

/// The server that a supervisor runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Server {
    Node { cell: CellId, node: NodeId },
    Router { admin: SocketAddr, s3: SocketAddr },
    ControlPlane { node: NodeId, api: SocketAddr },
    Worker { name: HostName, admin: SocketAddr },
}

/// The report of a supervisor, to every node of the control plane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerReport {
    pub server: Server,
    pub running: Option<Running>,
    pub started_with: Option<String>,
    /// The last instance that ended because its supervisor was stopped.
    pub stopped: Option<Instance>,
    pub builds: Vec<String>,
    /// The tag of the last answer. While the orders are unchanged, the next answer is delayed for up to 10 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_tag: Option<String>,
}

/// A server's part of the last rollout, as [`Builds`] is a host's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServerOrders {
    /// `None` before the first rollout: the build of the supervisor.
    pub build: Option<String>,
    /// The server may be restarted now.
    pub restarts: bool,
    pub next: Option<String>,
    pub on_trial: Option<String>,
    /// Identifies these orders in the next report. Absent from older builds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
}

pub const CONTROL_PLANE: &str = "control-plane";
pub const ROUTER: &str = "router";
pub const WORKER: &str = "worker";

impl Report {
    pub fn process(&self, name: &str) -> Option<&ProcessReport> {
        self.processes.iter().find(|process| process.name == name)
    }
}

/// The answer to a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Answer {
    pub orders: Orders,
    /// The host's next certificate, when one is due.
    pub certificate: Option<String>,
    /// Identifies these orders in the next report. Absent from older builds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
}

/// A host, for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Host {
    pub name: HostName,
    pub az: Az,
    pub address: IpAddr,
    pub roles: Roles,
    pub state: HostState,
    /// Why the state does not change yet, and what the host cannot do.
    pub waits_for: Vec<String>,
    /// The builds that its processes run.
    pub build: String,
    /// The nodes that are placed on it, and not being removed.
    pub nodes: Vec<NodeRef>,
    pub machine: Machine,
    /// `None` while it does not report.
    pub report: Option<Report>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum HostState {
    Serving,
    /// The host does not report.
    Silent,
    /// The host is to be restarted or drained, and waits for its turn.
    Waiting,
    Starting,
    Stopping,
    /// Its processes have stopped.
    Drained,
}

/// A report whose free space and memory use change constantly. Those figures alone do not count as a change.
pub trait Measured: Clone + PartialEq {
    #[must_use]
    fn without_measurements(self) -> Self;

    fn differs_from(&self, other: &Self) -> bool {
        self.clone().without_measurements() != other.clone().without_measurements()
    }
}

impl Measured for Report {
    fn without_measurements(mut self) -> Self {
        self.disks.iter_mut().for_each(|disk| disk.free_bytes = 0);
        self.processes.iter_mut().flat_map(|process| &mut process.running).for_each(|running| running.memory_bytes = 0);
        Self { free_bytes: 0, ..self }
    }
}

impl Measured for ServerReport {
    fn without_measurements(mut self) -> Self {
        self.running.iter_mut().for_each(|running| running.memory_bytes = 0);
        self
    }
}
