//! Checks whether a machine can be a host. Each failed check reports the finding, why it matters and how to fix it.

use super::machine;
use crate::limits::{
    DISK_BYTES_MIN, MEMORY_BYTES_MIN, MEMORY_BYTES_RECOMMENDED, REACHABILITY_TIMEOUT, SYNCS_PER_SECOND_MIN,
    SYNCS_PER_SECOND_RECOMMENDED,
};
use bulkhead_hosting::{
    error::HostError,
    host_dir::HostDir,
    limits::CLOCK_SKEW_MAX,
    protocol::{HostRoles, JoinRequirements, MachineHardware, ports},
};
use bulkhead_model::text::{self, format_bytes};
use bulkhead_service::{build, env::Clock};
use serde::Serialize;
use std::{
    fmt, fs, io,
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Ok,
    Warning,
    /// The machine cannot join.
    Failed,
}

#[derive(Debug, Clone, Serialize)]
pub struct CheckResult {
    pub check: &'static str,
    pub verdict: Verdict,
    #[serde(rename = "found")]
    pub finding: String,
    #[serde(rename = "why")]
    pub reason: &'static str,
    #[serde(rename = "mend")]
    pub remedy: String,
}

impl CheckResult {
    fn new(check: &'static str, finding: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Ok, finding: finding.into(), reason: "", remedy: String::new() }
    }

    /// If `applies` is true and the verdict is still `Ok`, sets the verdict, its reason and the remedy.
    fn with_verdict_if(self, applies: bool, verdict: Verdict, reason: &'static str, remedy: impl Into<String>) -> Self {
        if applies && self.verdict == Verdict::Ok {
            Self { verdict, reason, remedy: remedy.into(), ..self }
        } else {
            self
        }
    }

    fn fail_if(self, applies: bool, reason: &'static str, remedy: impl Into<String>) -> Self {
        self.with_verdict_if(applies, Verdict::Failed, reason, remedy)
    }

    fn warn_if(self, applies: bool, reason: &'static str, remedy: impl Into<String>) -> Self {
        self.with_verdict_if(applies, Verdict::Warning, reason, remedy)
    }
}

impl fmt::Display for CheckResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict {
            Verdict::Ok => return writeln!(f, "ok       {:12} {}", self.check, self.finding),
            Verdict::Warning => "warning",
            Verdict::Failed => "FAILED",
        };
        writeln!(f, "{verdict:8} {:12} {}", self.check, self.finding)?;
        writeln!(f, "{:21} why: {}\n{:21} do:  {}", "", self.reason, "", self.remedy)
    }
}

/// The results of all checks, and the measurements of the machine.
#[derive(Debug, Clone, Serialize)]
pub struct CheckReport {
    #[serde(rename = "lines")]
    pub results: Vec<CheckResult>,
    pub machine: MachineHardware,
}

impl CheckReport {
    pub fn has_failed(&self) -> bool {
        self.results.iter().any(|check_result| check_result.verdict == Verdict::Failed)
    }

    pub fn text(&self) -> String {
        self.results.iter().map(ToString::to_string).collect()
    }
}

/// The address and roles that the machine would have in the fleet, as far as they are known.
#[derive(Debug, Clone, Copy)]
pub struct PlannedHost<'a> {
    /// The host's IP address, and the host name or address that the operator specified for it.
    pub address: Option<(IpAddr, &'a str)>,
    pub roles: HostRoles,
    /// The control plane's requirements for joining, and by how many milliseconds the control plane's clock is ahead of
    /// this machine's.
    pub requirements: Option<(&'a JoinRequirements, i64)>,
}

/// Runs all checks. Blocks for about two seconds for each disk.
///
/// # Errors
/// Fails if the directories cannot be listed.
pub fn run(host_dir: &HostDir, planned_host: PlannedHost<'_>, clock: &Clock) -> Result<CheckReport, HostError> {
    let id = machine::id_digest();
    let cores = machine::cores();
    let memory_bytes = machine::memory_bytes();
    let mut machine = MachineHardware {
        machine_id_digest: id,
        cores,
        memory_bytes,
        syncs_per_second: u64::MAX,
        write_bytes_per_second: u64::MAX,
    };
    let mut results = vec![check_memory(&machine)];
    results.extend(planned_host.address.map(check_address));

    // Skip the port check on a machine that is already a host, because its own processes use the ports.
    if !HostDir::exists_at(&host_dir.dir) {
        results.push(check_ports(planned_host.roles));
    }

    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let existing_ancestor = host_dir.dir.ancestors().find(|dir| dir.exists()).unwrap_or(&host_dir.dir);
    results.extend(check_disk(existing_ancestor, &mounts, &mut machine, clock));

    let mounted_disks = if host_dir.dir.exists() { host_dir.mounted_disks()? } else { Vec::new() };
    for dir in host_dir.mount_points()? {
        match mounted_disks.contains(&dir) {
            true => results.extend(check_disk(&dir, &mounts, &mut machine, clock)),
            false => {
                results.push(CheckResult::new("mount", format!("nothing is mounted on {}", dir.display())).warn_if(
                    true,
                    "only mounted disks are used",
                    format!("sudo mount {}", dir.display()),
                ))
            }
        }
    }

    if let Some((requirements, control_plane_ahead_ms)) = planned_host.requirements {
        results.extend([check_clock(control_plane_ahead_ms), check_build(&requirements.build)]);
        results.extend(
            requirements.other_hosts.iter().map(|(az, host_address)| check_reachable(az.as_str(), *host_address)),
        );
    }

    Ok(CheckReport { results, machine })
}

/// Reports the machine's blank disks, given their paths and sizes.
pub fn check_blank_disks(disks: &[(PathBuf, u64)]) -> Option<CheckResult> {
    if disks.is_empty() {
        return None;
    }

    let descriptions: Vec<_> =
        disks.iter().map(|(path, bytes)| format!("{} ({})", path.display(), format_bytes(*bytes))).collect();
    let paths: Vec<_> = disks.iter().map(|(path, _)| path.display().to_string()).collect();
    Some(CheckResult::new("blank disks", descriptions.join(", ")).warn_if(
        true,
        "only mounted disks are used, and a cell cannot grow after it is stamped",
        format!("sudo bulkhead disk prepare {}", paths.join(" ")),
    ))
}

fn check_memory(machine: &MachineHardware) -> CheckResult {
    let total_bytes = machine.memory_bytes;
    CheckResult::new("memory", format!("{}, {}", format_bytes(total_bytes), text::format_count(machine.cores, "core")))
        .fail_if(
            total_bytes < MEMORY_BYTES_MIN,
            "nodes would run out of memory",
            format!("provide at least {} of memory", format_bytes(MEMORY_BYTES_MIN)),
        )
        .warn_if(
            total_bytes < MEMORY_BYTES_RECOMMENDED,
            "the `small` blueprint requires more memory",
            "provide 16 GiB, or create a smaller blueprint: bulkhead blueprint fit",
        )
}

fn check_address((ip, specified_address): (IpAddr, &str)) -> CheckResult {
    let finding = if specified_address == ip.to_string() {
        specified_address.to_owned()
    } else {
        format!("{specified_address} is {ip}")
    };

    let remedy = "use --address with an address that `ip -brief address` lists";
    CheckResult::new("address", finding)
        .fail_if(
            ip.is_loopback() || ip.is_unspecified(),
            "other machines cannot reach this machine at that address; Debian maps the host name to 127.0.1.1 in \
             /etc/hosts",
            remedy,
        )
        .fail_if(TcpListener::bind((ip, 0)).is_err(), "this machine does not have that address", remedy)
}

fn check_ports(roles: HostRoles) -> CheckResult {
    let mut required_ports = [0, 1].map(ports::of_node).concat();
    required_ports.extend([ports::CELL_ENDPOINT, ports::CELL_ENDPOINT_TLS]);
    required_ports.extend([ports::ROUTER_S3, ports::ROUTER_ADMIN].into_iter().filter(|_| roles.router));
    required_ports.extend(
        [ports::CONTROL_PLANE_API, ports::CONTROL_PLANE_PEER, ports::ENROLMENT, ports::WORKER_ADMIN]
            .into_iter()
            .filter(|_| roles.control_plane),
    );

    required_ports.sort_unstable();
    let is_taken = |port: &u16| {
        let is_in_use = |wildcard_address: IpAddr| {
            TcpListener::bind((wildcard_address, *port)).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
        };
        is_in_use([0_u8; 4].into()) || is_in_use([0_u8; 16].into())
    };

    let format_ports = |ports: &[u16]| ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match required_ports.iter().copied().filter(is_taken).collect::<Vec<_>>().as_slice() {
        [] => CheckResult::new("ports", format!("{} are free", format_ports(&required_ports))),
        used_ports @ [first_port, ..] => {
            CheckResult::new("ports", format!("another program uses {}", format_ports(used_ports))).fail_if(
                true,
                "Bulkhead's processes listen on the same ports on every host",
                format!("stop that program; find it with sudo ss -tlnp 'sport = :{first_port}'"),
            )
        }
    }
}

fn check_disk(dir: &Path, mounts: &str, machine: &mut MachineHardware, clock: &Clock) -> Vec<CheckResult> {
    let dir_name = dir.display();
    let canonical = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let (mount_point, fs_type) = machine::file_system(mounts, &canonical).unwrap_or(("/", "unknown"));
    let mount_advice = "sudo mkfs.ext4 DEVICE, add it to /etc/fstab, and mount it";
    let mut results = vec![
        CheckResult::new("mount", format!("{dir_name} is on {mount_point}")).warn_if(
            mount_point == "/",
            "the operating system shares this disk, so filling it stops both the system and Bulkhead",
            format!("{mount_advice} on {dir_name}"),
        ),
        CheckResult::new("file system", format!("{dir_name} has {fs_type}"))
            .fail_if(
                matches!(fs_type, "tmpfs" | "ramfs"),
                "this file system loses all data when the power fails",
                format!("{mount_advice} on {dir_name}"),
            )
            .warn_if(
                !matches!(fs_type, "ext4" | "xfs"),
                "durability depends on how ext4 and XFS implement fdatasync, fallocate and locks",
                format!("{mount_advice} on {dir_name}"),
            ),
    ];

    let free_bytes = machine::free_bytes(dir).unwrap_or(0);
    // A disk that was moved from a lost host may be nearly full.
    let is_too_full = free_bytes < DISK_BYTES_MIN;
    let has_node_data = machine::has_node_data(dir).unwrap_or(false);
    results.push(CheckResult::new("disk", format!("{dir_name} has {} free", format_bytes(free_bytes))).fail_if(
        is_too_full && !has_node_data,
        "a node needs 8 GiB for its data files, log and reserve, even when it is nearly empty",
        format!("free some space, or {mount_advice} on {dir_name}"),
    ));

    if is_too_full {
        return results;
    }

    results.push(match machine::measure_disk(dir, clock) {
        Ok((syncs_per_second, write_bytes_per_second)) => {
            machine.syncs_per_second = machine.syncs_per_second.min(syncs_per_second);
            machine.write_bytes_per_second = machine.write_bytes_per_second.min(write_bytes_per_second);
            let reason = "every client write waits for two disk syncs";
            CheckResult::new(
                "fdatasync",
                format!(
                    "{dir_name} sustains {syncs_per_second} syncs/s and writes {}/s",
                    format_bytes(write_bytes_per_second)
                ),
            )
            .fail_if(
                syncs_per_second < SYNCS_PER_SECOND_MIN,
                reason,
                "stop other users of the disk (sudo iotop), or use an SSD",
            )
            .warn_if(
                syncs_per_second < SYNCS_PER_SECOND_RECOMMENDED,
                reason,
                "use an SSD with power-loss protection",
            )
        }
        Err(error) => CheckResult::new("owner", error.to_string()).fail_if(
            true,
            "the agent and its nodes need write access, and run as the owner of the host's data directory",
            format!("run this with sudo; if you did: sudo chown bulkhead: {dir_name}"),
        ),
    });

    results
}

fn check_clock(control_plane_ahead_ms: i64) -> CheckResult {
    let direction = if control_plane_ahead_ms > 0 { "behind" } else { "ahead of" };
    CheckResult::new(
        "clock",
        format!(
            "{} {direction} the control plane's clock",
            text::format_duration(std::time::Duration::from_millis(control_plane_ahead_ms.unsigned_abs()))
        ),
    )
    .fail_if(
        u128::from(control_plane_ahead_ms.unsigned_abs()) > CLOCK_SKEW_MAX.as_millis(),
        "signatures, certificates and object locks depend on the time",
        "sudo timedatectl set-ntp true, on the machine whose clock is wrong",
    )
}

fn check_build(control_plane_build: &str) -> CheckResult {
    let own_build = build::current_build();
    if own_build == control_plane_build {
        return CheckResult::new("build", own_build);
    }

    CheckResult::new("build", format!("this machine has {own_build}, but the control plane runs {control_plane_build}"))
        .fail_if(
            true,
            "a cell is certified for one build",
            "install the package that the control plane runs: sudo apt install --allow-downgrades ./bulkhead_*.deb",
        )
}

/// Checks that another host is reachable. A refused connection also proves that the host responded.
fn check_reachable(az: &str, host_address: IpAddr) -> CheckResult {
    match TcpStream::connect_timeout(&SocketAddr::new(host_address, ports::of_node(0)[2]), REACHABILITY_TIMEOUT) {
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => {
            CheckResult::new("network", format!("{host_address} in {az} cannot be reached: {error}")).fail_if(
                true,
                "every write is replicated to the other AZs",
                format!("check `ip route get {host_address}`, and allow TCP ports 9000 to 9099 between all hosts"),
            )
        }
        Ok(_) | Err(_) => CheckResult::new("network", format!("{host_address} in {az} is reachable")),
    }
}
