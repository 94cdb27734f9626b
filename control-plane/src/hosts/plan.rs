//! Describes hosts for operators.

use crate::{
    context::Context,
    directory::{read, record::hosts::DesiredState},
    provision::hosts::{
        Hosts,
        turns::{Fleet, Next},
    },
};
use bulkhead_hosting::wire::{Host, HostState};
use bulkhead_replica::{Reader, StoreError};
use std::collections::BTreeSet;

/// All hosts as operators see them.
pub fn shown(cx: &Context, hosts: &Hosts, view: &dyn Reader) -> Result<Vec<Host>, StoreError> {
    let all = hosts.seen(view)?;
    let cells = read::cells(view)?;
    let fleet = Fleet::new(&all, &cells, cx.directory.replica().status().members.len());
    let shown = all.iter().map(|host| {
        let record = host.record.clone();
        let report = host.report.clone();
        let waits = match fleet.next(host) {
            Next::Waits(what) => Some(format!("waiting for {what}")),
            Next::Turn(_) => {
                let needed = hosts.needed_for_data.lock();
                let found = needed.iter().find(|(name, _)| *name == host.name);
                found.map(|(_, cell)| format!("waiting for the other AZs of cell {cell} to repair their missing data"))
            }
            Next::Nothing => None,
        };
        let processes = report.iter().flat_map(|report| &report.processes);
        let builds: BTreeSet<_> = processes.filter_map(|process| Some(process.running.clone()?.build)).collect();
        Host {
            name: host.name.clone(),
            roles: record.roles(),
            state: fleet.state(host),
            waits_for: waits.into_iter().chain(report.iter().flat_map(|report| report.troubles.clone())).collect(),
            nodes: record
                .nodes
                .into_iter()
                .filter(|placed| placed.desired != DesiredState::Remove)
                .map(|placed| placed.node)
                .collect(),
            az: record.az,
            address: record.address,
            build: if builds.is_empty() { record.build } else { Vec::from_iter(builds).join(", ") },
            machine: record.machine,
            report,
        }
    });
    Ok(shown.collect())
}

/// The hosts that are not serving or report a problem. Reads all hosts only after one has changed or fallen silent.
pub fn troubled(cx: &Context, hosts: &Hosts) -> Result<Vec<Host>, StoreError> {
    let revision = (hosts.index()?.version, hosts.reports.changes(), hosts.reports.reporting());
    if let Some((_, known)) = hosts.troubled.lock().as_ref().filter(|(of, _)| *of == revision) {
        return Ok(known.clone());
    }
    let mut all = shown(cx, hosts, &cx.directory.local_view())?;
    all.retain(|host| host.state != HostState::Serving || !host.waits_for.is_empty());
    *hosts.troubled.lock() = Some((revision, all.clone()));
    Ok(all)
}
