//! Decides when a host can be restarted or drained, and when it is back in service. Pure.
//!
//! A host gets its turn only while its peers in the other AZs are ready. A cell, the control plane and the routers therefore lose at most one AZ, and
//! a bad configuration does not spread beyond one host.

use super::rules::{CONTROL_PLANE_NODES, Seen};
use crate::directory::{
    record::{Cell, hosts::Turn},
    rules::cell,
};
use bulkhead_hosting::wire::{CONTROL_PLANE, HostState, ROUTER};
use bulkhead_model::CellId;
use std::collections::{BTreeMap, BTreeSet};

/// The hosts and cells of a fleet, indexed so that the decision about one host does not scan all others.
#[derive(Debug)]
pub struct Fleet<'a> {
    /// The hosts that are out of service or run a router or the control plane.
    shared: Vec<&'a Seen>,
    /// The names of the processes that are ready.
    ready: BTreeSet<&'a str>,
    cells: BTreeMap<&'a CellId, &'a Cell>,
    /// The voters of the control plane.
    voters: usize,
}

/// What comes next for a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    Nothing,
    Waits(String),
    Turn(Turn),
}

impl<'a> Fleet<'a> {
    pub fn new(hosts: &'a [Seen], cells: &'a [(CellId, Cell)], voters: usize) -> Self {
        let is_shared =
            |host: &&Seen| host.record.turn.is_out() || host.record.router || host.record.control_plane.is_some();
        let processes = hosts.iter().flat_map(|host| &host.report).flat_map(|report| &report.processes);
        Self {
            shared: hosts.iter().filter(is_shared).collect(),
            ready: processes.filter(|process| process.is_ready).map(|process| process.name.as_str()).collect(),
            cells: cells.iter().map(|(id, cell)| (id, cell)).collect(),
            voters,
        }
    }

    pub fn next(&self, host: &Seen) -> Next {
        let Some(report) = &host.report else { return Next::Nothing };
        let or_wait = |why: Option<String>, to| why.map_or(Next::Turn(to), Next::Waits);
        match &host.record.turn {
            Turn::None if !report.processes.iter().any(|process| process.is_outdated) => Next::Nothing,
            Turn::None => or_wait(self.is_needed(host, true), Turn::Restarting),
            Turn::AwaitsDrain => or_wait(self.is_needed(host, false), Turn::Drained { boot: report.boot.clone() }),
            Turn::Drained { boot } if *boot == report.boot => Next::Nothing,
            Turn::Drained { .. } => Next::Turn(Turn::Restarting),
            Turn::Restarting => or_wait(self.is_starting(host), Turn::None),
        }
    }

    /// The state that operators see.
    pub fn state(&self, host: &Seen) -> HostState {
        match &host.record.turn {
            // Its machine is expected to go down.
            Turn::Drained { .. } if host.report.is_none() || host.current().is_some() => HostState::Drained,
            Turn::Drained { .. } => HostState::Stopping,
            _ if host.report.is_none() => HostState::Silent,
            Turn::Restarting => HostState::Starting,
            Turn::None if self.next(host) == Next::Nothing => HostState::Serving,
            Turn::None | Turn::AwaitsDrain => HostState::Waiting,
        }
    }

    /// The processes that a host is to run.
    fn processes(&self, host: &Seen) -> Vec<String> {
        // A router is not ready before there is a cell.
        let routes = host.record.router && self.cells.values().any(|cell| cell::is_routed(&cell.state));
        let roles = [host.record.control_plane.map(|_| CONTROL_PLANE), routes.then_some(ROUTER)];
        roles.into_iter().flatten().map(str::to_owned).chain(host.record.running().map(|node| node.name())).collect()
    }

    /// The thing that a host in its turn still waits for.
    fn is_starting(&self, host: &Seen) -> Option<String> {
        let Some(report) = host.current() else { return Some("the host to apply its new configuration".into()) };
        // With a trouble, a process may still have its old configuration.
        let late = self.processes(host).into_iter().find(|name| !is_ready(host, name));
        late.map(|name| format!("{name} to be ready"))
            .or_else(|| report.troubles.first().map(|_| "the host's reported problem to be fixed".into()))
    }

    /// Why a host cannot be spared now. Restarts happen by themselves, so they take one host at a time.
    fn is_needed(&self, host: &Seen, is_alone: bool) -> Option<String> {
        let others = || self.shared.iter().copied().filter(|other| other.name != host.name);
        if let Some(out) =
            others().find(|other| other.record.turn.is_out() && (is_alone || other.record.az != host.record.az))
        {
            return Some(format!("host {} to return to service", out.name));
        }
        if host.record.control_plane.is_some() {
            if let Some((id, _)) = self.cells.iter().find(|(_, cell)| cell::is_being_stamped(&cell.state)) {
                return Some(format!("cell {id} to be certified"));
            }
            let ready = others().filter(|other| other.record.control_plane.is_some() && is_ready(other, CONTROL_PLANE));
            if self.voters > 1 && ready.count() + 1 < CONTROL_PLANE_NODES {
                return Some("the other nodes of the control plane to be ready".into());
            }
        }
        let mut routers = others().filter(|other| other.record.router).peekable();
        let serves = |other: &Seen| !other.record.turn.is_out() && is_ready(other, ROUTER);
        if is_ready(host, ROUTER) && routers.peek().is_some() && !routers.any(serves) {
            return Some("another router to be ready".into());
        }
        host.record.running().find_map(|node| self.cell_needs(host, &node.cell))
    }

    fn cell_needs(&self, host: &Seen, id: &CellId) -> Option<String> {
        let cell = self.cells.get(id)?;
        if cell::is_being_stamped(&cell.state) {
            return Some(format!("cell {id} to be certified"));
        }
        if cell.replacement.is_some() {
            return Some(format!("a node replacement in cell {id} to finish"));
        }
        let names =
            cell.nodes.iter().filter(|node| node.az != host.record.az).map(|node| format!("{id}-{}", node.node));
        names
            .into_iter()
            .find(|name| !self.ready.contains(name.as_str()))
            .map(|name| format!("node {name} to be ready"))
    }
}

/// Whether a host says that one of its processes is ready.
pub fn is_ready(host: &Seen, process: &str) -> bool {
    host.report.as_ref().and_then(|report| report.process(process)).is_some_and(|process| process.is_ready)
}
