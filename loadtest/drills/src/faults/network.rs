//! A private network for a cluster, to test partitions: each node has its own network namespace, and a switch between them can drop packets.
//!
//! ```text
//!  clients, router, control plane          10.77.0.2 ─┐
//!  node 1 of each cell (namespace node1)   10.77.1.2 ─┤ switch: forwards packets, or drops them
//!  node 2 of each cell (namespace node2)   10.77.2.2 ─┤
//!  node 3 of each cell (namespace node3)   10.77.3.2 ─┘
//! ```
//! Links are veth pairs. A cut is a rule in the switch that silently drops packets from one address to another, so both ends only notice by
//! timeouts. Each direction can be cut separately. All of this is in this process's own network and mount namespaces, and ends with them.

use anyhow::Context;
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    process::{Command, ExitStatus, Stdio},
};

/// The environment variable that tells this program that it runs inside the namespaces.
const INSIDE: &str = "BULKHEAD_LOADTEST_NAMESPACE";
const SWITCH: &str = "switch";
const NODES: u8 = 3;
/// The priority of the rules for cuts. No other rules have it.
const CUT_PRIORITY: &str = "77";

/// A host of the private network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The clients, the router and the control plane.
    Clients,
    /// The nodes with this number, of all cells.
    Node(u8),
}

/// The private network of this process.
#[derive(Debug, Clone, Copy)]
pub struct Network(());

impl End {
    /// All nodes.
    pub fn nodes() -> impl Iterator<Item = Self> {
        (1..=NODES).map(Self::Node)
    }

    fn number(self) -> u8 {
        match self {
            Self::Clients => 0,
            Self::Node(number) => number,
        }
    }

    fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.number(), 2)
    }

    fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.number(), 1)
    }

    fn namespace(self) -> String {
        format!("node{}", self.number())
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clients => f.write_str("clients"),
            Self::Node(number) => write!(f, "node {number}"),
        }
    }
}

impl Network {
    /// Runs this program again, with the same arguments, in new namespaces, and returns its exit status. Returns `None` if it runs there already.
    ///
    /// # Errors
    /// When namespaces cannot be created: they need root.
    pub fn enter() -> anyhow::Result<Option<ExitStatus>> {
        if std::env::var_os(INSIDE).is_some() {
            return Ok(None);
        }
        let unshare = |program: &std::ffi::OsStr| {
            let mut command = Command::new("unshare");
            command.args(["--net", "--mount", "--propagation", "private", "--"]).arg(program);
            command
        };
        let allowed = unshare("true".as_ref()).stderr(Stdio::null()).status().context("there is no `unshare`")?;
        anyhow::ensure!(allowed.success(), "network namespaces need root");
        // By the name that it was started under, which says which program it is.
        let mut arguments = std::env::args_os();
        let own = arguments.next().context("a process has a name")?;
        let status = unshare(&own).args(arguments).env(INSIDE, "1").status()?;
        Ok(Some(status))
    }

    /// Creates the switch and the links. Must be called once, inside the namespaces.
    ///
    /// # Errors
    /// When a tool is missing or fails.
    pub fn lay() -> anyhow::Result<Self> {
        // Named namespaces are files in this directory. On a private tmpfs they vanish with this process.
        std::fs::create_dir_all("/run/netns")?;
        run("mount", "-t tmpfs tmpfs /run/netns")?;
        ip("link set lo up")?;
        ip(&format!("netns add {SWITCH}"))?;
        ip(&format!("-n {SWITCH} link set lo up"))?;
        let forward = ["--net=/run/netns/switch", "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"];
        anyhow::ensure!(Command::new("nsenter").args(forward).status()?.success(), "the switch cannot forward");
        link(End::Clients, "")?;
        for node in End::nodes() {
            let namespace = node.namespace();
            ip(&format!("netns add {namespace}"))?;
            link(node, &format!("-n {namespace} "))?;
            ip(&format!("-n {namespace} link set lo up"))?;
        }
        Ok(Self(()))
    }

    /// The address of the router and the control plane, then those of the nodes.
    pub fn hosts(self) -> Vec<IpAddr> {
        [End::Clients].into_iter().chain(End::nodes()).map(|end| end.address().into()).collect()
    }

    /// A shell script that runs a node in its namespace. It takes the node's number from the path of its configuration.
    pub fn wrapper(self, program: &std::path::Path) -> String {
        let program = program.display();
        format!(
            "#!/bin/sh\n# --config .../CELL/NODE/config.toml\nnode=$(basename \"$(dirname \"$2\")\")\n\
             exec nsenter --net=/run/netns/node\"$node\" '{program}' \"$@\"\n"
        )
    }

    /// Drops all packets from one host to another.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn cut_one_way(self, from: End, to: End) -> anyhow::Result<()> {
        let from = from.address();
        let to = to.address();
        ip(&format!("-n {SWITCH} rule add from {from} to {to} blackhole priority {CUT_PRIORITY}"))
    }

    /// Removes all cuts.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn heal(self) -> anyhow::Result<()> {
        while rules()?.lines().any(|line| line.starts_with(&format!("{CUT_PRIORITY}:"))) {
            ip(&format!("-n {SWITCH} rule del priority {CUT_PRIORITY}"))?;
        }
        Ok(())
    }
}

fn rules() -> anyhow::Result<String> {
    let output = Command::new("ip").args(["-n", SWITCH, "rule", "list"]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Links a host to the switch. `inside` are the options with which `ip` works in the host's namespace.
fn link(end: End, inside: &str) -> anyhow::Result<()> {
    let number = end.number();
    let near = format!("near{number}");
    let far = format!("far{number}");
    ip(&format!("link add {near} type veth peer name {far}"))?;
    ip(&format!("link set {far} netns {SWITCH}"))?;
    if end != End::Clients {
        ip(&format!("link set {near} netns {}", end.namespace()))?;
    }
    ip(&format!("{inside}addr add {}/24 dev {near}", end.address()))?;
    ip(&format!("{inside}link set {near} up"))?;
    ip(&format!("-n {SWITCH} addr add {}/24 dev {far}", end.gateway()))?;
    ip(&format!("-n {SWITCH} link set {far} up"))?;
    ip(&format!("{inside}route add default via {}", end.gateway()))
}

fn ip(arguments: &str) -> anyhow::Result<()> {
    run("ip", arguments)
}

fn run(program: &str, arguments: &str) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    let output =
        command.args(arguments.split_ascii_whitespace()).output().with_context(|| format!("running {program}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "`{program} {arguments}`: {}", said.trim());
    Ok(())
}

/// Creates a directory of binaries in which `bulkhead-cell` starts nodes in their namespaces. The others are hard links, not symbolic ones,
/// because each program looks for the others in its own directory.
pub(super) fn wrap(network: Network, binaries: &std::path::Path, directory: PathBuf) -> anyhow::Result<PathBuf> {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::create_dir_all(&directory)?;
    for name in ["bulkhead", "bulkhead-control-plane", "bulkhead-router", "bulkhead-worker"] {
        std::fs::hard_link(binaries.join(name), directory.join(name)).with_context(|| format!("linking {name}"))?;
    }
    let script = directory.join("bulkhead-cell");
    let program = std::path::absolute(binaries.join("bulkhead-cell"))?;
    std::fs::write(&script, network.wrapper(&program))?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    Ok(directory)
}
