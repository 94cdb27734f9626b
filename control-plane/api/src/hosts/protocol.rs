//! JSON messages between hosts, the CLI and the control plane. Different builds exchange them, so new fields need
//! defaults.
//!
//! Each host's agent sends a *report* of its current state, and receives its *desired state* (called `orders` in the
//! JSON). A supervisor, which runs one server on a machine created by Terraform, does the same with [`ServerReport`]
//! and [`ServerDesiredState`].

use super::{
    allocation::{Allocations, NodeAllocation},
    config::DistributedConfig,
};
use crate::CellNode;
use bulkhead_model::{Az, CellId, HostName, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
};

/// The ports of a host's processes. Each host has its own address, so the ports are the same on all hosts.
pub mod ports {
    pub const ROUTER_S3: u16 = 9000;
    pub const ROUTER_ADMIN: u16 = 9001;
    pub const CONTROL_PLANE_API: u16 = 9002;
    pub const CONTROL_PLANE_PEER: u16 = 9003;
    pub const ENROLMENT: u16 = 9004;
    /// The endpoint of the host's first cell, for plain HTTP and for HTTPS.
    pub const CELL_ENDPOINT: u16 = 9005;
    pub const CELL_ENDPOINT_TLS: u16 = 9006;
    pub const WORKER_ADMIN: u16 = 9008;
    /// The number of nodes, and the number of cell endpoints, for which a host has ports.
    pub const NODE_PORT_SETS: u16 = 16;
    pub const ENDPOINT_SLOTS: u8 = 16;

    /// Returns the S3, admin and peer ports of a node.
    pub fn of_node(port_set: u16) -> [u16; 3] {
        [9010, 9011, 9012].map(|port| port + 3 * port_set)
    }

    /// Returns the HTTP and HTTPS ports of a cell endpoint.
    pub fn of_endpoint(slot: u8) -> [u16; 2] {
        match u16::from(slot) {
            0 => [CELL_ENDPOINT, CELL_ENDPOINT_TLS],
            slot => [9060, 9061].map(|port| port + 2 * (slot - 1)),
        }
    }
}

/// The name of a standalone server's AZ, and of its cell.
pub const STANDALONE_NAME: &str = "standalone";

/// Returns whether a host or a node in this AZ belongs to a standalone server.
pub fn is_standalone_az(az: &Az) -> bool {
    az.as_str() == STANDALONE_NAME
}

pub fn standalone_az() -> Az {
    STANDALONE_NAME.parse().expect("a valid name")
}

pub fn standalone_cell() -> CellId {
    STANDALONE_NAME.parse().expect("a valid name")
}

/// The name of a node's process, such as `c1-2`.
pub fn node_name(cell: &CellId, node: NodeId) -> String {
    format!("{cell}-{node}")
}

/// The hardware of a machine, as measured when it joined the fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Machine")]
pub struct MachineHardware {
    /// A digest of `/etc/machine-id`, if it has one.
    #[serde(rename = "id")]
    pub machine_id_digest: Option<String>,
    pub cores: u64,
    pub memory_bytes: u64,
    /// Small writes per second, each followed by `fdatasync`, on the slowest disk.
    pub syncs_per_second: u64,
    pub write_bytes_per_second: u64,
}

/// A node of a cell. The cell's creation time distinguishes it from other cells of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRef {
    pub cell: CellId,
    #[serde(rename = "requested")]
    pub cell_created_at: Timestamp,
    pub node: CellNode,
}

impl NodeRef {
    /// The name of its process, such as `c1-2`.
    pub fn name(&self) -> String {
        node_name(&self.cell, self.node.node)
    }
}

/// The optional processes that a host runs. Any host can also be assigned cell nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Roles")]
pub struct HostRoles {
    pub control_plane: bool,
    pub router: bool,
}

/// A string that is never logged.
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
    /// The key from which the tokens and keys of cells are derived.
    FleetKey,
    CaKey,
}

impl FleetSecret {
    pub fn for_roles(roles: HostRoles) -> &'static [Self] {
        use FleetSecret::{AcmeKey, AdminToken, CaKey, CertificationKey, FleetKey, MachineToken, PeerToken};
        match roles {
            HostRoles { control_plane: true, .. } => {
                &[MachineToken, AcmeKey, AdminToken, PeerToken, CertificationKey, FleetKey, CaKey]
            }
            HostRoles { router: true, .. } => &[MachineToken, AcmeKey],
            HostRoles { .. } => &[MachineToken],
        }
    }
}

/// Everything that `bulkhead host join` needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Invited")]
pub struct InviteResponse {
    pub token: Secret,
    /// SHA-256 of the certificate of the fleet's CA.
    #[serde(rename = "fingerprint")]
    pub ca_fingerprint: String,
    #[serde(rename = "control_plane")]
    pub control_plane_addresses: Vec<IpAddr>,
    pub expires_at: Timestamp,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Asks for the requirements that a machine must meet to join the fleet, without consuming the invitation.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinRequirementsRequest {
    pub invitation: Secret,
    /// The machine's own host token, if it has one. It identifies a machine that has already used the invitation but
    /// did not receive the response.
    #[serde(rename = "token")]
    pub host_token: Option<Secret>,
}

/// The requirements that a machine must meet to join.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinRequirements {
    pub az: Az,
    pub roles: HostRoles,
    pub now: Timestamp,
    pub build: String,
    /// The address of one host in each other AZ.
    #[serde(rename = "others")]
    pub other_hosts: Vec<(Az, IpAddr)>,
}

/// A request to become a host. Safe to retry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EnrolRequest {
    pub invitation: Secret,
    pub name: HostName,
    pub address: IpAddr,
    /// The token that the machine generated and authenticates with from now on. It begins with the host's name and a
    /// dot.
    #[serde(rename = "token")]
    pub host_token: Secret,
    /// The machine's public key, as a P-256 curve point in hex. The private key stays on the machine.
    pub public_key: String,
    pub build: String,
    #[serde(rename = "machine")]
    pub hardware: MachineHardware,
    /// The id of the control plane node that the machine already runs, if any.
    #[serde(rename = "runs_control_plane")]
    pub control_plane_node_id: Option<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EnrolResponse {
    pub az: Az,
    pub certificate: String,
    pub ca: String,
    pub secrets: BTreeMap<FleetSecret, Secret>,
    #[serde(rename = "control_plane")]
    pub control_plane_addresses: Vec<IpAddr>,
    pub region: String,
    pub domains: Vec<String>,
}

/// Describes a standalone server to its own control plane node. Safe to retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RegisterServerRequest {
    pub name: HostName,
    /// The address of the server's internal listeners. Hosts can join unless it is a loopback address.
    pub address: IpAddr,
    /// The token with which the server reports. It begins with the server's name and a dot.
    pub host_token: Secret,
    /// The server's public key, as a P-256 curve point in hex.
    pub public_key: String,
    pub build: String,
    pub hardware: MachineHardware,
    /// The current addresses of the server's node, or `None` if the node is not running.
    pub node: Option<CellNode>,
    /// The number of bytes that the server's disk can store.
    pub capacity_bytes: u64,
    /// Whether the node has never been registered, and therefore holds no account.
    pub is_new: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegisterServerResponse {
    /// The server's node, or `None` once it is no longer needed.
    pub node: Option<NodeRef>,
    /// `None` while the directory is being recovered. The recovery does not finish until the server reports.
    pub desired_state: Option<HostDesiredState>,
}

/// The processes and builds that a host should run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Orders")]
pub struct HostDesiredState {
    /// Changes whenever the host's record in the control plane's database changes.
    pub version: u64,
    #[serde(rename = "duty")]
    pub mode: HostMode,
    /// The build of the processes that have no entry in `builds`.
    #[serde(rename = "build")]
    pub default_build: String,
    #[serde(default)]
    pub builds: BuildAssignments,
    /// The addresses of the control plane's nodes.
    #[serde(rename = "control_plane")]
    pub control_plane_addresses: Vec<IpAddr>,
    /// The id of the control plane's node on this host.
    #[serde(rename = "control_plane_node")]
    pub control_plane_node_id: Option<NodeId>,
    #[serde(rename = "router")]
    pub runs_router: bool,
    /// Whether all routers serve only plain HTTP, on all addresses. Absent if that is unknown.
    #[serde(rename = "routers_are_unrestricted")]
    pub routers_serve_only_plain_http: Option<bool>,
    pub nodes: Vec<NodeDesiredState>,
    pub worker: Option<WorkerSetup>,
    /// The configuration that all hosts share. If it is absent, the host keeps the one that it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<DistributedConfig>,
    /// The secrets that the host has reported as missing, if its roles need them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<FleetSecret, Secret>,
    /// The processes of the roles that an operator has removed from the host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_processes: Vec<String>,
    /// The digests of the keys of revoked hosts, in ascending order. The host adds them to those that it has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revoked_keys: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<RotationStep>,
}

/// The contents that a host's files must have at the current step of a rotation of secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RotationStep {
    /// The host reports this once all of its processes use the files.
    pub id: String,
    pub secrets: BTreeMap<FleetSecret, Secret>,
    pub ca_certificates: Option<String>,
}

/// One of a host's TLS certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateReport {
    /// The role that the certificate states, such as `node.c1`.
    pub role: Option<String>,
    pub expires_at: Timestamp,
    /// The fingerprint of the CA certificate that follows it in its file.
    pub issuer: Option<String>,
}

/// The settings of a host's transfer worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerSetup {
    pub region: Option<String>,
    pub token: Secret,
}

impl HostDesiredState {
    pub fn build_of(&self, process: &str) -> &str {
        self.builds.by_process.get(process).unwrap_or(&self.default_build)
    }
}

/// Identifies a value of [`HostDesiredState::revoked_keys`]. Returns `None` if it is empty.
pub fn revoked_keys_digest(revoked_keys: &[String]) -> Option<String> {
    (!revoked_keys.is_empty()).then(|| hex::encode(Sha256::digest(revoked_keys.concat())))
}

/// The builds that the latest rollout has assigned to a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Builds")]
pub struct BuildAssignments {
    /// The build of each process.
    #[serde(rename = "of")]
    pub by_process: BTreeMap<String, String>,
    /// The process that the rollout allows to be restarted now, even if the host has no permission to restart its other
    /// processes.
    #[serde(rename = "restarts")]
    pub restartable_process: Option<String>,
    /// A build to download in advance.
    #[serde(rename = "next")]
    pub next_build: Option<String>,
    /// The build that can still be rolled back, and therefore must not write new data formats.
    #[serde(rename = "on_trial")]
    pub trial_build: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Duty")]
pub enum HostMode {
    /// Start the processes that are not running, and restart nothing.
    #[default]
    Serve,
    /// Also restart the processes that run with a different build or configuration.
    #[serde(rename = "restart")]
    RestartOutdated,
    /// Stop all processes until the machine has rebooted. If the control plane has only one node, that node keeps
    /// running.
    #[serde(rename = "rest")]
    StopUntilReboot {
        #[serde(rename = "boot")]
        boot_id: String,
    },
    /// The host has been removed: stop all processes permanently.
    #[serde(rename = "leave")]
    StopPermanently,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeOrder")]
pub struct NodeDesiredState {
    pub node: NodeRef,
    pub action: NodeAction,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Action")]
pub enum NodeAction {
    Run(Box<NodeSetup>),
    Stop,
    /// Stop the node, and delete its data.
    Remove,
}

/// The settings that a node needs besides its addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeSetup {
    pub region: String,
    pub blueprint: String,
    pub admin_token: Secret,
    pub peer_token: Secret,
    #[serde(rename = "key")]
    pub cell_key: Secret,
    /// Whether the cell is being certified. A certification kills nodes on purpose, so restarts do not back off.
    #[serde(rename = "is_certified_now")]
    pub is_cell_being_certified: bool,
    /// The node's share of the host. A new node without one gets all disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allocation: Option<NodeAllocation>,
}

/// A file system of a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskReport {
    pub path: String,
    pub free_bytes: u64,
    /// Whether the kernel reports a spinning disk. Absent if that is unknown.
    pub rotational: Option<bool>,
    /// The size of the file system, without the space that is reserved for root.
    pub total_bytes: u64,
    /// The names of the directories on an additional disk, which are those of the nodes that keep chunks on it.
    pub nodes: Vec<String>,
}

/// The status that a host reports to every node of the control plane.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Report")]
pub struct HostReport {
    /// The [`HostDesiredState::version`] that the host last applied.
    #[serde(rename = "version")]
    pub desired_state_version: u64,
    /// The addresses of the control plane in the desired state that the host last applied.
    #[serde(rename = "control_plane")]
    pub control_plane_addresses: Vec<IpAddr>,
    #[serde(rename = "boot")]
    pub boot_id: String,
    #[serde(rename = "builds")]
    pub installed_builds: Vec<String>,
    /// Free bytes of all its disks.
    pub free_bytes: u64,
    /// One entry for each file system, starting with the one that holds a node's index.
    pub disks: Vec<DiskReport>,
    /// The nodes whose data is on the host.
    pub nodes: Vec<NodeRef>,
    /// The allocations with which those nodes were created.
    pub allocations: Allocations,
    /// The build of the agent.
    pub agent_build: Option<String>,
    /// When the shared configuration that the host has stored was changed.
    pub config_changed_at: Option<Timestamp>,
    /// A digest of each file in `host.d` that changes the shared configuration, by the file's name.
    pub override_digests: BTreeMap<String, String>,
    /// The secrets that the host's roles need and the host does not have.
    pub missing_secrets: Vec<FleetSecret>,
    pub processes: Vec<ProcessReport>,
    /// Whether the host's router serves only plain HTTP, on all addresses. Absent if that is unknown.
    #[serde(rename = "router_is_unrestricted")]
    pub router_serves_only_plain_http: Option<bool>,
    /// The parts of the desired state that the host cannot apply, each with the reason.
    #[serde(rename = "troubles")]
    pub errors: Vec<String>,
    /// Identifies the revoked keys in the desired state that the host last stored.
    pub revoked_keys_digest: Option<String>,
    /// The time at which the host's certificate expires.
    pub certificate_expires_at: Option<Timestamp>,
    /// The host's own certificate. Absent if the agent cannot read it.
    pub certificate: Option<CertificateReport>,
    pub role_certificates: Vec<CertificateReport>,
    /// The [`RotationStep::id`] whose files all processes of the host use.
    pub rotation_step: Option<String>,
    /// The ETag of the last desired state that the host received. If the desired state is still the same, the control
    /// plane delays the response for up to 10 seconds (long polling).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "known_tag")]
    pub last_desired_state_etag: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProcessReport {
    /// [`CONTROL_PLANE_PROCESS`], [`ROUTER_PROCESS`], [`WORKER_PROCESS`], or a [`NodeRef::name`].
    pub name: String,
    /// `None` if the process is not running.
    pub running: Option<RunningProcess>,
    /// The build with which the process was last started.
    #[serde(rename = "started_with")]
    pub last_started_build: Option<String>,
    /// Whether an operator has stopped the process.
    #[serde(rename = "is_held")]
    pub is_stopped_by_operator: bool,
    pub is_ready: bool,
    /// Whether the process runs with a different build or configuration than it should.
    pub is_outdated: bool,
}

/// Identifies one execution of a process, even if its PID is later reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Instance")]
pub struct ProcessInstance {
    pub pid: u32,
    /// Clock ticks from boot to its start (`/proc/<pid>/stat`, field 22).
    pub start_ticks: u64,
    /// The id of the boot in which the process started.
    #[serde(rename = "boot")]
    pub boot_id: String,
}

/// A running process, as the kernel reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Running")]
pub struct RunningProcess {
    pub build: String,
    pub instance: ProcessInstance,
    /// Resident memory, excluding mapped files.
    pub memory_bytes: u64,
}

/// The server that a supervisor runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Server")]
pub enum SupervisedServer {
    Node { cell: CellId, node: NodeId },
    Router { admin: SocketAddr, s3: SocketAddr },
    ControlPlane { node: NodeId, api: SocketAddr },
    Worker { name: HostName, admin: SocketAddr },
}

/// The status that a supervisor reports to every node of the control plane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServerReport {
    pub server: SupervisedServer,
    pub running: Option<RunningProcess>,
    #[serde(rename = "started_with")]
    pub last_started_build: Option<String>,
    /// The last instance that exited because its supervisor was stopped.
    #[serde(rename = "stopped")]
    pub last_stopped_instance: Option<ProcessInstance>,
    #[serde(rename = "builds")]
    pub installed_builds: Vec<String>,
    /// Identifies the revoked keys that the supervisor last stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_keys_digest: Option<String>,
    /// The ETag of the last desired state that the supervisor received. If the desired state is still the same, the
    /// control plane delays the response for up to 10 seconds (long polling).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "known_tag")]
    pub last_desired_state_etag: Option<String>,
}

/// The builds that the latest rollout has assigned to a supervised server. It corresponds to [`BuildAssignments`] for a
/// host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ServerOrders")]
pub struct ServerDesiredState {
    /// `None` before the first rollout, in which case the supervisor's own build is used.
    pub build: Option<String>,
    /// Whether the server may be restarted now.
    #[serde(rename = "restarts")]
    pub may_restart: bool,
    #[serde(rename = "next")]
    pub next_build: Option<String>,
    #[serde(rename = "on_trial")]
    pub trial_build: Option<String>,
    /// As in [`HostDesiredState::revoked_keys`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revoked_keys: Vec<String>,
    /// The ETag of this desired state, to be sent in the next report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "tag")]
    pub desired_state_etag: Option<String>,
}

pub const CONTROL_PLANE_PROCESS: &str = "control-plane";
pub const ROUTER_PROCESS: &str = "router";
pub const WORKER_PROCESS: &str = "worker";

impl HostReport {
    pub fn process(&self, name: &str) -> Option<&ProcessReport> {
        self.processes.iter().find(|process| process.name == name)
    }
}

/// The response to a host's report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Answer")]
pub struct ReportResponse {
    #[serde(rename = "orders")]
    pub desired_state: HostDesiredState,
    /// A renewed TLS certificate for the host, if the current one is due for renewal.
    pub certificate: Option<String>,
    /// New certificates for the host's processes, by role.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub role_certificates: BTreeMap<String, String>,
    /// The ETag of this desired state, to be sent in the next report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "tag")]
    pub desired_state_etag: Option<String>,
}

/// A host as displayed to operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Host {
    pub name: HostName,
    pub az: Az,
    pub address: IpAddr,
    pub roles: HostRoles,
    pub state: HostState,
    /// The reasons why the host's state has not changed yet, and the parts of its desired state that it cannot apply.
    #[serde(rename = "waits_for")]
    pub blockers: Vec<String>,
    /// The builds that its processes run.
    pub build: String,
    /// The nodes that are placed on the host, except those being removed.
    pub nodes: Vec<NodeRef>,
    /// The disks and memory that are reserved for each node.
    #[serde(default)]
    pub allocations: Allocations,
    /// The host that is taking over this host's roles and nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<HostName>,
    /// Whether the fleet no longer accepts the host's token and certificate.
    #[serde(default)]
    pub is_revoked: bool,
    /// Whether the host is reporting, but has not confirmed that it refuses all revoked hosts.
    #[serde(default)]
    pub lacks_revocations: bool,
    #[serde(rename = "machine")]
    pub hardware: MachineHardware,
    /// `None` while the host is not reporting.
    pub report: Option<HostReport>,
}

impl Host {
    /// Whether the host is a standalone server.
    pub fn is_standalone(&self) -> bool {
        is_standalone_az(&self.az)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum HostState {
    Serving,
    /// The host is not reporting.
    #[serde(rename = "silent")]
    Unreachable,
    /// The host is waiting for permission to restart or drain.
    #[serde(rename = "waiting")]
    AwaitingPermission,
    Starting,
    Stopping,
    /// Its processes have stopped.
    Drained,
}

/// A report that contains constantly changing measurements, such as free space and memory use. They are ignored when
/// two reports are compared.
pub trait HasMeasurements: Clone + PartialEq {
    #[must_use]
    fn without_measurements(self) -> Self;

    fn differs_ignoring_measurements(&self, other: &Self) -> bool {
        self.clone().without_measurements() != other.clone().without_measurements()
    }
}

impl HasMeasurements for HostReport {
    fn without_measurements(mut self) -> Self {
        self.disks.iter_mut().for_each(|disk| (disk.free_bytes, disk.total_bytes) = (0, 0));
        self.processes.iter_mut().flat_map(|process| &mut process.running).for_each(|running| running.memory_bytes = 0);
        Self { free_bytes: 0, ..self }
    }
}

impl HasMeasurements for ServerReport {
    fn without_measurements(mut self) -> Self {
        self.running.iter_mut().for_each(|running| running.memory_bytes = 0);
        self
    }
}
