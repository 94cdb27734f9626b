//! Checks whether a machine can be a host. Each failed check reports the finding, why it matters and how to fix it.

use super::machine;
use crate::limits::{DISK_BYTES_MIN, MEMORY_BYTES_ADVISED, MEMORY_BYTES_MIN, REACH_TIMEOUT, SYNCS_ADVISED, SYNCS_MIN};
use bulkhead_hosting::{
    error::HostError,
    home::Home,
    limits::CLOCK_APART,
    wire::{Machine, Roles, Terms, ports},
};
use bulkhead_model::text::{self, bytes};
use bulkhead_service::{build, env::Clock};
use serde::Serialize;
use std::{
    fmt, fs, io,
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    path::Path,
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
pub struct Line {
    pub check: &'static str,
    pub verdict: Verdict,
    pub found: String,
    pub why: &'static str,
    pub mend: String,
}

impl Line {
    fn ok(check: &'static str, found: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Ok, found: found.into(), why: "", mend: String::new() }
    }

    /// The first verdict that applies counts.
    fn or(self, applies: bool, verdict: Verdict, why: &'static str, mend: impl Into<String>) -> Self {
        if applies && self.verdict == Verdict::Ok { Self { verdict, why, mend: mend.into(), ..self } } else { self }
    }

    fn fails(self, applies: bool, why: &'static str, mend: impl Into<String>) -> Self {
        self.or(applies, Verdict::Failed, why, mend)
    }

    fn warns(self, applies: bool, why: &'static str, mend: impl Into<String>) -> Self {
        self.or(applies, Verdict::Warning, why, mend)
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = match self.verdict {
            Verdict::Ok => return writeln!(f, "ok       {:12} {}", self.check, self.found),
            Verdict::Warning => "warning",
            Verdict::Failed => "FAILED",
        };
        writeln!(f, "{verdict:8} {:12} {}", self.check, self.found)?;
        writeln!(f, "{:21} why: {}\n{:21} do:  {}", "", self.why, "", self.mend)
    }
}

/// The lines of a check, and what was measured.
#[derive(Debug, Clone, Serialize)]
pub struct Checked {
    pub lines: Vec<Line>,
    pub machine: Machine,
}

impl Checked {
    pub fn has_failed(&self) -> bool {
        self.lines.iter().any(|line| line.verdict == Verdict::Failed)
    }

    pub fn text(&self) -> String {
        self.lines.iter().map(ToString::to_string).collect()
    }
}

/// What is known of the machine's place in a fleet.
#[derive(Debug, Clone, Copy)]
pub struct Place<'a> {
    /// The address, and the text that it was found by.
    pub address: Option<(IpAddr, &'a str)>,
    pub roles: Roles,
    /// The control plane's terms, and how many milliseconds its clock is ahead.
    pub terms: Option<(&'a Terms, i64)>,
}

/// Runs all checks. Blocks for about two seconds for each disk.
///
/// # Errors
/// When the directories cannot be listed.
pub fn run(home: &Home, place: Place<'_>, clock: &Clock) -> Result<Checked, HostError> {
    let id = machine::id();
    let cores = machine::cores();
    let memory_bytes = machine::memory_bytes();
    let mut machine = Machine { id, cores, memory_bytes, syncs_per_second: u64::MAX, write_bytes_per_second: u64::MAX };
    let mut lines = vec![memory(&machine)];
    lines.extend(place.address.map(address));
    // The ports of a host are taken by its own processes.
    if !Home::is_at(&home.dir) {
        lines.push(free_ports(place.roles));
    }
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let first = home.dir.ancestors().find(|dir| dir.exists()).unwrap_or(&home.dir);
    lines.extend(disk(first, &mounts, &mut machine, clock));
    let mounted = if home.dir.exists() { home.disks()? } else { Vec::new() };
    for dir in home.mount_points()? {
        match mounted.contains(&dir) {
            true => lines.extend(disk(&dir, &mounts, &mut machine, clock)),
            false => lines.push(Line::ok("mount", format!("nothing is mounted on {}", dir.display())).warns(
                true,
                "only mounted disks are used",
                format!("sudo mount {}", dir.display()),
            )),
        }
    }
    if let Some((terms, ahead_ms)) = place.terms {
        lines.extend([clocks(ahead_ms), same_build(&terms.build)]);
        lines.extend(terms.others.iter().map(|(az, other)| reach(az.as_str(), *other)));
    }
    Ok(Checked { lines, machine })
}

fn memory(machine: &Machine) -> Line {
    let has = machine.memory_bytes;
    Line::ok("memory", format!("{}, {}", bytes(has), text::count(machine.cores, "core")))
        .fails(
            has < MEMORY_BYTES_MIN,
            "nodes would run out of memory",
            format!("provide at least {} of memory", bytes(MEMORY_BYTES_MIN)),
        )
        .warns(
            has < MEMORY_BYTES_ADVISED,
            "the `small` blueprint requires more memory",
            "provide 16 GiB, or create a smaller blueprint: bulkhead blueprint fit",
        )
}

fn address((address, given): (IpAddr, &str)) -> Line {
    let found = if given == address.to_string() { given.to_owned() } else { format!("{given} is {address}") };
    let name = "use --address with an address that `ip -brief address` lists";
    Line::ok("address", found)
        .fails(
            address.is_loopback() || address.is_unspecified(),
            "other machines cannot reach this machine at that address; Debian maps the host name to 127.0.1.1 in /etc/hosts",
            name,
        )
        .fails(TcpListener::bind((address, 0)).is_err(), "this machine does not have that address", name)
}

fn free_ports(roles: Roles) -> Line {
    let mut needed = ports::NODES.concat();
    needed.extend([ports::ENDPOINT, ports::ENDPOINT_TLS]);
    needed.extend([ports::S3, ports::ROUTER_ADMIN].into_iter().filter(|_| roles.router));
    needed.extend(
        [ports::API, ports::PEER, ports::ENROLMENT, ports::WORKER_ADMIN].into_iter().filter(|_| roles.control_plane),
    );
    needed.sort_unstable();
    let is_taken = |port: &u16| {
        let is_in_use =
            |any: IpAddr| TcpListener::bind((any, *port)).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
        is_in_use([0_u8; 4].into()) || is_in_use([0_u8; 16].into())
    };
    let listed = |ports: &[u16]| ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match needed.iter().copied().filter(is_taken).collect::<Vec<_>>().as_slice() {
        [] => Line::ok("ports", format!("{} are free", listed(&needed))),
        taken @ [first, ..] => Line::ok("ports", format!("another program uses {}", listed(taken))).fails(
            true,
            "Bulkhead's processes listen on the same ports on every host",
            format!("stop that program; find it with sudo ss -tlnp 'sport = :{first}'"),
        ),
    }
}

fn disk(dir: &Path, mounts: &str, machine: &mut Machine, clock: &Clock) -> Vec<Line> {
    let shown = dir.display();
    let real = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let (point, kind) = machine::file_system(mounts, &real).unwrap_or(("/", "unknown"));
    let mount = "sudo mkfs.ext4 DEVICE, add it to /etc/fstab, and mount it";
    let mut lines = vec![
        Line::ok("mount", format!("{shown} is on {point}")).warns(
            point == "/",
            "the operating system shares this disk, so filling it stops both the system and Bulkhead",
            format!("{mount} on {shown}"),
        ),
        Line::ok("file system", format!("{shown} has {kind}"))
            .fails(
                matches!(kind, "tmpfs" | "ramfs"),
                "this file system loses all data when the power fails",
                format!("{mount} on {shown}"),
            )
            .warns(
                !matches!(kind, "ext4" | "xfs"),
                "durability depends on how ext4 and XFS implement fdatasync, fallocate and locks",
                format!("{mount} on {shown}"),
            ),
    ];
    let free = machine::free_bytes(dir).unwrap_or(0);
    lines.push(Line::ok("disk", format!("{shown} has {} free", bytes(free))).fails(
        free < DISK_BYTES_MIN,
        "a node needs 8 GiB for its data files, log and reserve, even when it is nearly empty",
        format!("free some space, or {mount} on {shown}"),
    ));
    if free < DISK_BYTES_MIN {
        return lines;
    }
    lines.push(match machine::measure(dir, clock) {
        Ok((syncs, written)) => {
            machine.syncs_per_second = machine.syncs_per_second.min(syncs);
            machine.write_bytes_per_second = machine.write_bytes_per_second.min(written);
            let why = "every client write waits for two disk syncs";
            Line::ok("fdatasync", format!("{shown} sustains {syncs} syncs/s and writes {}/s", bytes(written)))
                .fails(syncs < SYNCS_MIN, why, "stop other users of the disk (sudo iotop), or use an SSD")
                .warns(syncs < SYNCS_ADVISED, why, "use an SSD with power-loss protection")
        }
        Err(error) => Line::ok("owner", error.to_string()).fails(
            true,
            "the agent and its nodes need write access, and run as the owner of the host's data directory",
            format!("run this with sudo; if you did: sudo chown bulkhead: {shown}"),
        ),
    });
    lines
}

fn clocks(ahead_ms: i64) -> Line {
    let side = if ahead_ms > 0 { "behind" } else { "ahead of" };
    Line::ok(
        "clock",
        format!(
            "{} {side} the control plane's clock",
            text::duration(std::time::Duration::from_millis(ahead_ms.unsigned_abs()))
        ),
    )
    .fails(
        u128::from(ahead_ms.unsigned_abs()) > CLOCK_APART.as_millis(),
        "signatures, certificates and object locks depend on the time",
        "sudo timedatectl set-ntp true, on the machine whose clock is wrong",
    )
}

fn same_build(fleet: &str) -> Line {
    let own = build::own();
    if own == fleet {
        return Line::ok("build", own);
    }
    Line::ok("build", format!("this machine has {own}, but the control plane runs {fleet}")).fails(
        true,
        "a cell is certified for one build",
        "install the package that the control plane runs: sudo apt install --allow-downgrades ./bulkhead_*.deb",
    )
}

/// A refused connection has come back from the other machine too.
fn reach(az: &str, other: IpAddr) -> Line {
    match TcpStream::connect_timeout(&SocketAddr::new(other, ports::NODES[0][2]), REACH_TIMEOUT) {
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => {
            Line::ok("network", format!("{other} in {az} cannot be reached: {error}")).fails(
                true,
                "every write is replicated to the other AZs",
                format!("check `ip route get {other}`, and allow TCP ports 9000 to 9015 between all hosts"),
            )
        }
        Ok(_) | Err(_) => Line::ok("network", format!("{other} in {az} is reachable")),
    }
}
