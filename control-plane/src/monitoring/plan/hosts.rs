//! Finds the problems of hosts, and attributes the problems of their processes to them.

use super::cells;
use crate::{
    context::{
        Context,
        health::{CopyIndex, HealthHistory},
    },
    directory::{read, record::Cell},
    hosts::plan::hosts_with_problems,
    limits::{HEALTH_PROBLEMS_MAX, health::TRANSITION_REPORT_AFTER, hosts::HOST_UNREACHABLE_AFTER},
    monitoring::rules::{self, DetectedProblem, action_needed, host_differences},
    provision::hosts::{HostProvisioner, HostsRevision, rules::ObservedHost},
};
use bulkhead_api::health::Severity;
use bulkhead_hosting::protocol::HostState;
use bulkhead_model::{CellId, HostName};
use bulkhead_raft_store::{StateReader, StoreError};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

/// Returns a value that changes whenever the record or the report of a host does.
pub fn revision(provisioner: &HostProvisioner) -> Result<HostsRevision, StoreError> {
    Ok((provisioner.index()?.version, provisioner.reports.change_count(), provisioner.reports.reporting_count()))
}

/// Returns all hosts with their reports. They are read again only after one has changed.
pub fn all_hosts(cx: &Context, history: &mut HealthHistory) -> Result<Arc<Vec<ObservedHost>>, StoreError> {
    let Some(provisioner) = cx.provisioner.host_provisioner() else { return Ok(Arc::default()) };
    let current_revision = Some(revision(provisioner)?);
    if history.hosts.0 != current_revision {
        history.hosts = (current_revision, Arc::new(provisioner.observed_hosts(&cx.directory.local_view())?));
    }
    Ok(Arc::clone(&history.hosts.1))
}

/// Adds the problems of hosts to `problems`, and removes those that follow from them.
pub fn add_host_problems(
    cx: &Context,
    view: &dyn StateReader,
    history: &mut HealthHistory,
    problems: &mut Vec<DetectedProblem>,
) -> Result<(), StoreError> {
    let Some(provisioner) = cx.provisioner.host_provisioner() else { return Ok(()) };
    if !provisioner.reports.has_waited_for_first_reports() {
        if hosts_with_problems(cx, provisioner)?.iter().any(|host| rules::hosts::host_problem(host).is_some()) {
            let description = "the control plane has just started, and not all hosts have reported yet";
            problems.push(rules::health_unknown_problem("hosts", description));
        }
        return Ok(());
    }

    let hosts = all_hosts(cx, history)?;
    add_unavailable_hosts(cx, provisioner, &hosts, history, problems)?;
    let all_cells = cx.directory.local_cells()?;
    adapt_standalone_host_problems(&hosts, &all_cells, problems);

    let now = cx.env.clock.now();
    let changed_at = read::host_config::changed_at(view)?;
    for problem in host_differences::config_version_problems(&hosts, changed_at) {
        if history.conditions.age(problem.subject.clone(), now) >= TRANSITION_REPORT_AFTER {
            problems.push(problem);
        }
    }

    problems.extend(host_differences::override_problem(&hosts, changed_at));
    Ok(())
}

/// Corrects the impact and the remedy of the problems of the host that runs a standalone cell.
fn adapt_standalone_host_problems(
    hosts: &[ObservedHost],
    cells: &BTreeMap<CellId, Cell>,
    problems: &mut [DetectedProblem],
) {
    let is_standalone = |id: &CellId| cells.get(id).is_some_and(Cell::is_standalone);
    for host in hosts.iter().filter(|host| host.record.nodes_desired_to_run().any(|node| is_standalone(&node.cell))) {
        let subject = format!("host {}", host.name);
        problems.iter_mut().filter(|problem| problem.subject == subject).for_each(rules::standalone::adapt);
    }
}

fn add_unavailable_hosts(
    cx: &Context,
    provisioner: &HostProvisioner,
    hosts: &[ObservedHost],
    history: &mut HealthHistory,
    problems: &mut Vec<DetectedProblem>,
) -> Result<(), StoreError> {
    let all_cells = cx.directory.local_cells()?;
    let subjects_of = |name: &HostName| {
        let host = hosts.iter().find(|host| host.name == *name);
        host.map(|host| rules::hosts::subjects_of_host(host, &all_cells)).unwrap_or_default()
    };

    // Hosts that are being replaced come last, so that the failure of a new host is attributed to that host.
    let mut problem_hosts = hosts_with_problems(cx, provisioner)?;
    problem_hosts.sort_by_key(|host| host.replaced_by.is_some());

    let mut unavailable_hosts = BTreeSet::new();
    for host in &problem_hosts {
        let Some(mut problem) = rules::hosts::host_problem(host) else { continue };
        let age = history.conditions.age(problem.subject.clone(), cx.env.clock.now());
        let is_in_service = matches!(host.state, HostState::Serving | HostState::AwaitingPermission);
        if !is_in_service || host.replaced_by.is_some() {
            let mut subjects = subjects_of(&host.name);
            subjects.extend(host.replaced_by.iter().flat_map(subjects_of));
            rules::hosts::fold_consequences(&mut problem, &subjects, problems);
            unavailable_hosts.insert(&host.name);
        }

        let is_routine_restart = host.state == HostState::Starting
            && host.replaced_by.is_none()
            && host.report.as_ref().is_some_and(|report| report.errors.is_empty())
            && problem.severity == Severity::Warning
            && age < TRANSITION_REPORT_AFTER;
        if !is_routine_restart {
            problems.push(problem);
        }
    }

    // A host counts as unreachable several seconds later than its processes do. If it still does not after that time,
    // its agent is reporting, and the problems of its processes have another cause.
    let down_processes = problems.iter().filter(|problem| rules::hosts::is_process_down(problem));
    let down_subjects: BTreeSet<_> = down_processes.map(|problem| problem.subject.clone()).collect();
    let is_observed = |id: &CellId| all_cells.get(id).is_some_and(cells::should_observe);
    for host in hosts {
        if !down_subjects.is_empty()
            && !unavailable_hosts.contains(&host.name)
            && host.record.control_plane_node_id != Some(cx.node_id)
            && rules::hosts::has_stopped_answering(host, &down_subjects, is_observed)
            && history.conditions.age(format!("silence of host {}", host.name), cx.env.clock.now())
                <= HOST_UNREACHABLE_AFTER
        {
            let mut problem = rules::hosts::down_host_problem(&host.name, "it appears to be down");
            rules::hosts::fold_consequences(&mut problem, &subjects_of(&host.name), problems);
            problems.push(problem);
        }
    }

    Ok(())
}

/// Reports the standbys whose cell shares a host with the cell that serves their account.
pub fn shared_standby_problems(cx: &Context, copies: &CopyIndex) -> Result<Vec<DetectedProblem>, StoreError> {
    let mut problems = Vec::new();
    let Some(provisioner) = cx.provisioner.host_provisioner() else { return Ok(problems) };

    let mut neighbours = BTreeMap::<&CellId, BTreeSet<CellId>>::new();
    for (account, targets) in &copies.failover_targets {
        let Some(serving_cell) = &targets.current_cell else { continue };
        let shared_cells = match neighbours.entry(serving_cell) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(provisioner.cells_sharing_hosts_with(serving_cell)?),
        };

        for (cell, is_standby) in &targets.cells {
            if *is_standby && shared_cells.contains(cell) && problems.len() < HEALTH_PROBLEMS_MAX {
                problems.push(action_needed::shared_standby_problem(*account, cell, serving_cell));
            }
        }
    }

    Ok(problems)
}
