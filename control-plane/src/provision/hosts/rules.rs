//! Decides whether a host can join or leave, and which host runs a node. Pure.

use crate::directory::record::hosts::{DesiredState, HostRecord, Turn};
use bulkhead_api::CellNode;
use bulkhead_hosting::{
    hardware,
    wire::{Report, ports},
};
use bulkhead_model::{Az, Blueprint, HostName, NodeId, text};
use std::net::SocketAddr;

/// Nodes of a control plane that survives the loss of one.
pub const CONTROL_PLANE_NODES: usize = 3;

pub const USED: &str = "this token has already been used; create one for each machine with `bulkhead host invite`";
pub const REMOVED: &str =
    "this machine was removed from its fleet but still has its old data; join with --wipe to delete that data";

/// A host with its last report; `None` while it is silent.
#[derive(Debug, Clone)]
pub struct Seen {
    pub name: HostName,
    pub record: HostRecord,
    pub report: Option<Report>,
}

impl Seen {
    /// The report, if the host has carried out what its record says.
    pub fn current(&self) -> Option<&Report> {
        self.report.as_ref().filter(|report| report.version == self.record.version)
    }
}

/// Why no further host in this AZ may run the control plane.
pub fn refuses_control_plane(all: &[(HostName, HostRecord)], az: &Az) -> Option<String> {
    let runs: Vec<_> = all.iter().filter(|(_, record)| record.control_plane.is_some()).collect();
    let (name, _) = runs.iter().find(|(_, record)| record.az == *az).or(runs.get(CONTROL_PLANE_NODES - 1))?;
    Some(format!(
        "host {name} already runs a control plane node, and the limit is one in each of three AZs; choose another \
         AZ, or run `bulkhead host remove {name}` first"
    ))
}

/// Why a machine cannot become a host.
pub fn refuses_host(all: &[(HostName, HostRecord)], name: &HostName, new: &HostRecord) -> Option<String> {
    let of_one = |(known, record): &(HostName, HostRecord)| {
        let remove = format!("`bulkhead host remove {known}`");
        if record.token_digest == new.token_digest {
            Some(format!("this machine has already joined as host {known}"))
        } else if record.address == new.address {
            Some(format!(
                "host {known} already has the address {}. If this machine replaces it, run {remove} first",
                new.address
            ))
        } else if record.machine.id.is_some() && record.machine.id == new.machine.id {
            Some(format!(
                "this machine has the same /etc/machine-id as host {known}. If it is the same machine, run {remove} \
                 first. If it is a clone, run: sudo rm /etc/machine-id && sudo systemd-machine-id-setup"
            ))
        } else if known == name {
            Some(format!("host {name} already exists at {}; choose another --name, or run {remove}", record.address))
        } else {
            let is_taken = new.control_plane.is_some() && record.control_plane == new.control_plane;
            is_taken.then(|| format!("host {known} was just assigned the same control plane node id; try again"))
        }
    };
    all.iter().find_map(of_one).or_else(|| new.control_plane.and_then(|_| refuses_control_plane(all, &new.az)))
}

/// Why a host cannot be removed.
pub fn refuses_removal(all: &[(HostName, HostRecord)], name: &HostName, record: &HostRecord) -> Option<String> {
    if let Some(node) = record.running().next() {
        let cell = &node.cell;
        let number = node.node.node;
        return Some(format!(
            "host {name} still has node {cell}-{number}; run `bulkhead node replace {cell}-{number}` first"
        ));
    }
    let control_planes = all.iter().filter(|(_, record)| record.control_plane.is_some()).count();
    (record.control_plane.is_some() && control_planes < CONTROL_PLANE_NODES).then(|| {
        format!("cannot remove host {name} until the control plane runs on three hosts; add hosts with `bulkhead host invite --control-plane`")
    })
}

/// Why a host cannot take a node of this blueprint; `None` if it can.
fn unfit(host: &Seen, blueprint: &Blueprint) -> Option<String> {
    let Some(report) = &host.report else { return Some("is not reporting".into()) };
    if let Some(node) = host.record.nodes.iter().map(|placed| &placed.node).chain(&report.nodes).next() {
        Some(format!("has node {}", node.name()))
    } else if host.record.turn != Turn::None {
        Some("is being drained or restarted".into())
    } else {
        hardware::shortfall(&host.record.machine, report, blueprint)
    }
}

/// The best free hosts of an AZ: those that do nothing else first.
///
/// # Errors
/// When there are fewer than `count`: why each of the others does not fit.
pub fn choose<'h>(hosts: &'h [Seen], az: &Az, blueprint: &Blueprint, count: usize) -> Result<Vec<&'h Seen>, String> {
    let mut free = Vec::new();
    let mut others = Vec::new();
    for host in hosts.iter().filter(|host| host.record.az == *az) {
        match unfit(host, blueprint) {
            None => free.push(host),
            Some(why) => others.push(format!("{} {why}", host.name)),
        }
    }
    if free.len() < count {
        others.truncate(crate::limits::LEFT_OUT_MAX);
        let others = if others.is_empty() { String::new() } else { format!(" ({})", others.join("; ")) };
        return Err(format!(
            "{az} has {} but needs {count}{others}; add a host with `bulkhead host invite --az {az}`, or create a \
             blueprint for smaller hosts with `bulkhead blueprint fit`",
            text::count(free.len(), "free host")
        ));
    }
    free.sort_by_key(|host| (host.record.control_plane.is_some(), host.record.router, &host.name));
    free.truncate(count);
    Ok(free)
}

/// The addresses of a new node on a host; `None` while its earlier nodes have all ports.
pub fn node_on(host: &HostRecord, node: NodeId) -> Option<CellNode> {
    let is_taken = |port| {
        host.nodes.iter().any(|placed| placed.desired == DesiredState::Run && placed.node.node.s3.port() == port)
    };
    // The control plane still calls a stopped node at its address, so a new one prefers other ports.
    let was_used = |port| host.nodes.iter().any(|placed| placed.node.node.s3.port() == port);
    let ports = ports::NODES.into_iter().filter(|[s3, ..]| !is_taken(*s3)).min_by_key(|[s3, ..]| was_used(*s3))?;
    let [s3, admin, peer] = ports.map(|port| SocketAddr::new(host.address, port));
    Some(CellNode { node, az: host.az.clone(), s3, admin, peer })
}
