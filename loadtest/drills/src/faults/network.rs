//! A private network for a cluster, to test partitions: each node has its own network namespace, and a switch between
//! them can drop packets.
//!
//! ```text
//!  clients, router, control plane          10.77.0.2 ─┐
//!  node 1 of each cell (namespace node1)   10.77.1.2 ─┤ switch: forwards packets, or drops them
//!  node 2 of each cell (namespace node2)   10.77.2.2 ─┤
//!  node 3 of each cell (namespace node3)   10.77.3.2 ─┘
//! ```
//!
//! Links are veth pairs. A link is blocked by a rule in the switch that silently drops packets from one address to
//! another, so both hosts notice it only through timeouts. Each direction can be blocked separately. Everything is
//! created in this process's own network and mount namespaces, and is removed with them.

use super::run_program;
use anyhow::Context;
use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    process::{Command, ExitStatus, Stdio},
};

/// The environment variable that tells this program that it runs inside the namespaces.
const INSIDE_NAMESPACE_VARIABLE: &str = "BULKHEAD_LOADTEST_NAMESPACE";
const SWITCH_NAMESPACE: &str = "switch";
const NODE_COUNT: u8 = 3;
/// The priority of the routing rules that drop packets. No other rule uses it, so [`Network::unblock_all_links`] can
/// delete these rules by priority.
const DROP_RULE_PRIORITY: &str = "77";

/// A simulated machine on the private network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkHost {
    /// The clients, the router and the control plane.
    Clients,
    /// The node with this number in each cell. These nodes share one namespace.
    Node(u8),
}

/// The private network of this process.
#[derive(Debug, Clone, Copy)]
pub struct Network(());

impl NetworkHost {
    /// All nodes.
    pub fn nodes() -> impl Iterator<Item = Self> {
        (1..=NODE_COUNT).map(Self::Node)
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

impl fmt::Display for NetworkHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clients => f.write_str("clients"),
            Self::Node(number) => write!(f, "node {number}"),
        }
    }
}

impl Network {
    /// Runs this program again, with the same arguments, in new namespaces, and returns its exit status. Returns `None`
    /// if it is already running in them.
    ///
    /// # Errors
    /// Fails if namespaces cannot be created, which requires root.
    pub fn reexec_in_namespaces() -> anyhow::Result<Option<ExitStatus>> {
        if std::env::var_os(INSIDE_NAMESPACE_VARIABLE).is_some() {
            return Ok(None);
        }

        let unshare = |program: &std::ffi::OsStr| {
            let mut command = Command::new("unshare");
            command.args(["--net", "--mount", "--propagation", "private", "--"]).arg(program);
            command
        };

        let check_status = unshare("true".as_ref()).stderr(Stdio::null()).status().context("there is no `unshare`")?;
        anyhow::ensure!(check_status.success(), "network namespaces need root");
        // Uses `argv[0]`, because the name under which the executable was started selects the program that it runs.
        let mut arguments = std::env::args_os();
        let program_name = arguments.next().context("a process has a name")?;
        let status = unshare(&program_name).args(arguments).env(INSIDE_NAMESPACE_VARIABLE, "1").status()?;
        Ok(Some(status))
    }

    /// Creates the switch and the links. Must be called once, inside the namespaces.
    ///
    /// # Errors
    /// Fails if a tool is missing or fails.
    pub fn create() -> anyhow::Result<Self> {
        // Named namespaces are files in this directory. On a private tmpfs, they are removed when this process exits.
        std::fs::create_dir_all("/run/netns")?;
        run_program("mount", &["-t", "tmpfs", "tmpfs", "/run/netns"])?;
        ip("link set lo up")?;
        ip(&format!("netns add {SWITCH_NAMESPACE}"))?;
        ip(&format!("-n {SWITCH_NAMESPACE} link set lo up"))?;

        let enable_forwarding_args = ["--net=/run/netns/switch", "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"];
        run_program("nsenter", &enable_forwarding_args).context("the switch cannot forward")?;

        connect_to_switch(NetworkHost::Clients, "")?;
        for node in NetworkHost::nodes() {
            let namespace = node.namespace();
            ip(&format!("netns add {namespace}"))?;
            connect_to_switch(node, &format!("-n {namespace} "))?;
            ip(&format!("-n {namespace} link set lo up"))?;
        }

        Ok(Self(()))
    }

    /// Returns the address that the router and the control plane share, followed by the addresses of the nodes.
    pub fn host_addresses(self) -> Vec<IpAddr> {
        [NetworkHost::Clients].into_iter().chain(NetworkHost::nodes()).map(|host| host.address().into()).collect()
    }

    /// Returns a shell script that runs a node in its network namespace. The script reads the node's number from the
    /// path of the node's configuration file.
    pub fn wrapper_script(self, program: &std::path::Path) -> String {
        let program = program.display();
        format!(
            "#!/bin/sh\n# --config .../CELL/NODE/config.toml\nnode=$(basename \"$(dirname \"$2\")\")\n\
             exec nsenter --net=/run/netns/node\"$node\" '{program}' \"$@\"\n"
        )
    }

    /// Drops all packets from one host to another.
    ///
    /// # Errors
    /// Fails if the routing rule cannot be added.
    pub fn block_one_way(self, from: NetworkHost, to: NetworkHost) -> anyhow::Result<()> {
        let from = from.address();
        let to = to.address();
        ip(&format!("-n {SWITCH_NAMESPACE} rule add from {from} to {to} blackhole priority {DROP_RULE_PRIORITY}"))
    }

    /// Removes all rules that drop packets.
    ///
    /// # Errors
    /// Fails if a routing rule cannot be removed.
    pub fn unblock_all_links(self) -> anyhow::Result<()> {
        while list_routing_rules()?.lines().any(|line| line.starts_with(&format!("{DROP_RULE_PRIORITY}:"))) {
            ip(&format!("-n {SWITCH_NAMESPACE} rule del priority {DROP_RULE_PRIORITY}"))?;
        }
        Ok(())
    }
}

fn list_routing_rules() -> anyhow::Result<String> {
    let output = Command::new("ip").args(["-n", SWITCH_NAMESPACE, "rule", "list"]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Connects a host to the switch. `namespace_options` make `ip` operate in the host's namespace.
fn connect_to_switch(host: NetworkHost, namespace_options: &str) -> anyhow::Result<()> {
    let number = host.number();
    let host_interface = format!("near{number}");
    let switch_interface = format!("far{number}");
    ip(&format!("link add {host_interface} type veth peer name {switch_interface}"))?;
    ip(&format!("link set {switch_interface} netns {SWITCH_NAMESPACE}"))?;
    if host != NetworkHost::Clients {
        ip(&format!("link set {host_interface} netns {}", host.namespace()))?;
    }

    ip(&format!("{namespace_options}addr add {}/24 dev {host_interface}", host.address()))?;
    ip(&format!("{namespace_options}link set {host_interface} up"))?;
    ip(&format!("-n {SWITCH_NAMESPACE} addr add {}/24 dev {switch_interface}", host.gateway()))?;
    ip(&format!("-n {SWITCH_NAMESPACE} link set {switch_interface} up"))?;
    ip(&format!("{namespace_options}route add default via {}", host.gateway()))
}

fn ip(arguments: &str) -> anyhow::Result<()> {
    run_program("ip", &Vec::from_iter(arguments.split_ascii_whitespace()))
}

/// Creates a directory of binaries in which `bulkhead-cell` is a wrapper script that starts each node in its namespace.
/// The other programs are hard links. Symbolic links would bypass the wrapper, because each program looks for the
/// others in the directory of its real executable.
pub(super) fn create_wrapper_dir(
    network: Network,
    binaries_dir: &std::path::Path,
    directory: PathBuf,
) -> anyhow::Result<PathBuf> {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::create_dir_all(&directory)?;
    for name in ["bulkhead", "bulkhead-control-plane", "bulkhead-router", "bulkhead-worker"] {
        std::fs::hard_link(binaries_dir.join(name), directory.join(name)).with_context(|| format!("linking {name}"))?;
    }

    let script = directory.join("bulkhead-cell");
    let program = std::path::absolute(binaries_dir.join("bulkhead-cell"))?;
    std::fs::write(&script, network.wrapper_script(&program))?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    Ok(directory)
}
