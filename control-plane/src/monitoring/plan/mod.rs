//! Lists the fleet's problems from the last observations and the directory.

pub mod cells;
mod protection;

use super::rules::{self, Found};
use crate::{
    context::Context,
    directory::{
        DirectoryError, read,
        record::{Cell, gone::Rescue},
    },
    limits::{OPERATIONS_CHECKED, PROBLEMS_MAX, RECHECK_TIMEOUT, RETURNED_CELL_REPORTED, UNOBSERVED_CELLS_ASKED},
    placement::plan::headroom,
    recovery,
    transfers::{backups::plan::IMPORT_RESTRICTIONS_JOB, moves},
};
use bulkhead_api::health::{Health, Kind, Problem, Severity};
use bulkhead_model::{CellId, NodeId, Timestamp, api::control_plane::Process, text};
use bulkhead_replica::{Reader, StoreError};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

/// The current problems. Calls only cells that are new or have new nodes, and waits only briefly for them.
pub async fn look(cx: &Context) -> Result<Health, DirectoryError> {
    let all = cx.directory.local_cells()?;
    let mut calls = Vec::new();
    for (id, record) in all.iter() {
        if calls.len() < UNOBSERVED_CELLS_ASKED
            && cells::is_observed(record)
            && cells::current_report(cx, id, record).is_none()
        {
            calls.push(tokio::time::timeout(RECHECK_TIMEOUT, cells::observe(cx, id, record, 0)));
        }
    }
    // A cell that does not answer in time is reported as unknown.
    join_all(calls).await;
    let own = cx.clone();
    let health = cx.env.tasks.blocking(move || evaluate(&own)).await;
    health.map_err(|error| StoreError::Store(format!("the health check did not finish: {error}")))?
}

fn evaluate(cx: &Context) -> Result<Health, DirectoryError> {
    // Held throughout, so that an older result cannot replace a newer one.
    let mut indexes = cx.health.protection.lock();
    let view = cx.directory.local_view();
    let now = cx.env.clock.wall();
    let all = read::cells(&view)?;
    let running: Vec<_> = all.iter().filter(|(_, of)| cells::is_observed(of)).collect();
    let mut found = of_control_plane(cx, &running, &heard(cx, &view)?, now);
    let conflicts = cx.trust.conflicts(&view)?.len();
    found.extend(rules::of_recovery(read::is_on_hold(&view)?, read::is_review_pending(&view)?, conflicts));
    if let Some(hosts) = cx.provisioner.hosts() {
        let shown = crate::hosts::plan::troubled(cx, hosts)?;
        let mut problems = shown.iter().filter_map(rules::of_host);
        if hosts.reports.has_listened() {
            found.extend(problems);
        } else if problems.next().is_some() {
            found.push(rules::unknown(
                "hosts",
                "the control plane has just started, and not all hosts have reported yet",
            ));
        }
    }
    for (id, operation) in read::operations(&view, OPERATIONS_CHECKED)? {
        found.extend(rules::of_operation(id, &operation, now));
    }
    if let Some(rollout) = read::rollout(&view)? {
        found.extend(rules::of_rollout(&rollout, read::operation(&view, rollout.operation)?.as_ref(), now));
    }
    found.extend(read::workers::all(&view)?.iter().filter_map(|(name, one)| rules::of_worker(name.as_str(), one)));
    found.extend(rules::of_replication(&read::workers::stalled_replication(&view)?));
    let moves = moves::read::all_running(&view)?;
    found.extend(moves.iter().filter_map(|(account, record)| rules::of_move(*account, record, now)));
    found.extend(protection::of_copies(&mut indexes, &cx.directory, now)?);
    found.extend(of_write_offs(cx, &view)?);
    let (unprotected, coverage) = protection::of_backups(&mut indexes, &cx.directory, now)?;
    found.extend(unprotected);
    let (_, headroom) = headroom::headroom(cx, &view, &all)?;
    let idle = all.iter().filter(|(_, record)| !cells::is_observed(record));
    found.extend(idle.flat_map(|(id, record)| rules::of_cell(id, record, None, None)));
    let has_routers = !found.iter().any(|one| one.kind == Kind::RouterDown && one.severity == Severity::Outage);
    found.extend(running.iter().flat_map(|(id, record)| cells::of_cell(cx, id, record, has_routers)));
    found.extend(
        headroom
            .iter()
            .filter_map(|one| rules::of_headroom(&one.region, one.percent, cx.headroom.floor_percent, &one.next)),
    );
    for (id, _) in &running {
        found.extend(rules::of_probes(id, &super::read::probed(&view, id)?, &found, now));
    }
    let spares = protection::spares(&indexes, &found.iter().filter_map(rules::down_cell).collect());
    rules::suggest_failover(&mut found, &spares);
    let nodes: usize = running.iter().map(|(_, record)| record.nodes.len()).sum();
    let routers = cx.expiries.heard().iter().filter(|(process, _)| matches!(process, Process::Router { .. })).count();
    let asked = format!(
        "{} in {}, {}",
        text::count(nodes, "node"),
        text::count(running.len(), "cell"),
        text::count(routers, "router")
    );
    let mut latest = cx.health.latest.lock();
    let health = Health { at: now, asked, problems: lasting(found, latest.as_ref(), now), backups: coverage.summary() };
    *latest = Some(health.clone());
    Ok(health)
}

fn of_write_offs(cx: &Context, view: &dyn Reader) -> Result<Vec<Found>, StoreError> {
    let mut found = Vec::new();
    for (account, cell) in read::moves::lost_standbys(view)? {
        if found.len() < PROBLEMS_MAX && read::account(view, account)?.is_some() {
            found.push(rules::decisions::of_lost_standby(account, &cell));
        }
    }

    let mut returned = cx.health.returned_cells.lock();
    returned.retain(|_, heard| cx.env.clock.now() < *heard + RETURNED_CELL_REPORTED);
    let written_off = BTreeMap::from_iter(read::written_off_cells(view)?);
    let running = written_off.iter().filter(|(_, record)| matches!(record.rescue, Rescue::Running(_)));
    for cell in BTreeSet::from_iter(running.map(|(cell, _)| cell).chain(returned.keys())) {
        found.push(rules::decisions::of_returned_cell(cell, written_off.get(cell).map(|record| &record.rescue)));
    }
    Ok(found)
}

/// The routers and nodes of the control plane that have reported, without the routers of removed hosts.
fn heard(cx: &Context, view: &dyn Reader) -> Result<Vec<(Process, Timestamp)>, StoreError> {
    let removed = read::hosts::all_removed(view)?;
    let hosts = cx.provisioner.hosts().map(|hosts| hosts.index()).transpose()?.unwrap_or_default();
    let mut heard = cx.expiries.heard();
    let is_gone = |address| {
        removed.iter().any(|(_, host)| host.address == address)
            && !hosts.routers.iter().any(|(_, host)| host.address == address)
    };
    heard.retain(|(process, _)| !matches!(process, Process::Router { admin } if is_gone(admin.ip())));
    Ok(heard)
}

/// Problems of the control plane, the routers and certificates.
fn of_control_plane(
    cx: &Context,
    running: &[&(CellId, Cell)],
    heard: &[(Process, Timestamp)],
    now: Timestamp,
) -> Vec<Found> {
    let group = cx.directory.replica().status();
    let members: Vec<NodeId> = group.members.iter().map(|member| member.node).collect();
    let mut found = Vec::new();
    if let Some(waits) = cx.directory.replica().waits_for_majority() {
        found.push(Found {
            severity: Severity::Outage,
            kind: Kind::ControlPlaneDown,
            subject: "control plane".into(),
            what: format!("waiting for {waits}"),
            tenants: "buckets cannot be created; other requests work".into(),
            help: "start the other nodes of the control plane".into(),
        });
    }
    let nodes = running.iter().flat_map(|(id, cell)| cell.nodes.iter().map(|node| (id.clone(), node.node)));
    let nodes = nodes.map(|(cell, node)| Process::Node { cell, node });
    let control_plane = members.iter().map(|node| Process::ControlPlane { node: *node });
    if let Some(tls) = cx.expiries.status(&nodes.chain(control_plane).collect()) {
        found.extend(rules::of_certificates(&tls, now));
    }
    let listening = cx.env.clock.now().saturating_duration_since(cx.health.began);
    if let Some(backup) = &cx.health.backup {
        let age = recovery::read::age(&backup.dir, now).unwrap_or(listening);
        found.extend(rules::of_backup(cx.node, age, Duration::from_secs(backup.every_seconds)));
    }
    let import = cx.jobs.list().into_iter().find(|job| job.job == IMPORT_RESTRICTIONS_JOB);
    found.extend(import.as_ref().and_then(rules::decisions::of_restriction_import));
    found.extend(rules::of_processes(heard, &members, cx.node, listening, now));
    found
}

/// Adds since when each problem lasts, and puts the worst first.
pub fn lasting(found: Vec<Found>, before: Option<&Health>, now: Timestamp) -> Vec<Problem> {
    let known: HashMap<_, _> = before
        .iter()
        .flat_map(|health| &health.problems)
        .map(|problem| ((problem.subject.clone(), problem.kind), problem.since))
        .collect();
    let mut problems: Vec<_> = found
        .into_iter()
        .map(|Found { severity, kind, subject, what, tenants, help }| {
            let since = known.get(&(subject.clone(), kind)).copied().unwrap_or(now);
            Problem { severity, kind, subject, what, tenants, since, help }
        })
        .collect();
    problems.sort_by(|a, b| (b.severity, a.since, &a.subject).cmp(&(a.severity, b.since, &b.subject)));
    // The queues of tenants must not crowd out the fleet's own problems.
    problems.sort_by_key(|problem| matches!(problem.kind, Kind::QueuesFull | Kind::MessagesLost));
    problems.truncate(PROBLEMS_MAX);
    problems
}

#[cfg(test)]
mod tests {
    use super::lasting;
    use crate::monitoring::rules::Found;
    use bulkhead_api::health::{Health, Kind, Severity};
    use bulkhead_model::Timestamp;

    #[test]
    fn a_problem_keeps_its_beginning_while_its_figures_change_and_the_worst_comes_first() {
        let found = |severity, kind, what: &str| Found {
            severity,
            kind,
            subject: "node c1-1".into(),
            what: what.into(),
            tenants: String::new(),
            help: String::new(),
        };
        let first = Timestamp(1_000);
        let later = Timestamp(9_000);
        let problems =
            lasting(vec![found(Severity::Warning, Kind::CopiesMissing, "7 copies are missing")], None, first);
        let before = Health { at: first, asked: String::new(), problems, backups: String::new() };
        let now = vec![
            found(Severity::Warning, Kind::CopiesMissing, "5 copies are missing"),
            found(Severity::Outage, Kind::DataUnreadable, "it is gone"),
        ];
        let since: Vec<_> = lasting(now, Some(&before), later).iter().map(|one| (one.severity, one.since)).collect();
        assert_eq!(since, [(Severity::Outage, later), (Severity::Warning, first)]);
    }
}
