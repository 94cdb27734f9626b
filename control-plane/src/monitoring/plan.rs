//! Collects the status of every process and lists the problems.

use super::rules::{
    self, Found, NodeAnswers, Spare,
    protection::{self, Coverage},
};
use crate::{
    cell_client::{CellError, disks::compare},
    context::Context,
    directory::{
        DirectoryError, read,
        record::{
            Cell,
            moves::{CopyRecord, CopyState, Phase},
        },
        rules::cell,
    },
    limits::{HEALTH_INTERVAL, OPERATIONS_CHECKED, PROBLEMS_MAX},
    placement::plan::headroom,
    recovery,
    transfers::{backups, moves},
};
use bulkhead_model::{
    CellId, NodeId, Timestamp,
    api::{
        control_plane::Process,
        health::{Health, Kind, Problem, Severity},
    },
    text,
};
use bulkhead_replica::{Reader, StoreError};
use futures::future::join_all;
use std::{collections::HashMap, time::Duration};

/// The last result if it is recent, and otherwise a new one. The result is also new if the directory has a problem that the last result lacks, so
/// that `bulkhead health` directly after a failed backup reports the failure.
pub async fn current(cx: &Context) -> Result<Health, DirectoryError> {
    let now = cx.env.clock.wall();
    if let Some(latest) = cx.health.latest().filter(|health| health.at.plus(HEALTH_INTERVAL * 2) > now) {
        let view = cx.directory.local_view();
        let (found, _) = of_protection(&view, &read::moves::all_copies(&view)?, now)?;
        let is_listed =
            |one: &Found| latest.problems.iter().any(|known| (known.kind, &known.subject) == (one.kind, &one.subject));
        if latest.problems.len() >= PROBLEMS_MAX || found.iter().all(is_listed) {
            return Ok(latest);
        }
    }
    look(cx).await
}

/// Asks everything now.
pub async fn look(cx: &Context) -> Result<Health, DirectoryError> {
    let (view, now) = (cx.directory.local_view(), cx.env.clock.wall());
    let all = read::cells(&view)?;
    let running: Vec<_> =
        all.iter().filter(|(_, of)| cell::runs(&of.state) && !cell::is_being_stamped(&of.state)).collect();
    let mut found = of_control_plane(cx, &running, &heard(cx, &view)?, now);
    found.extend(rules::of_recovery(read::is_on_hold(&view)?, cx.trust.conflicts().len()));
    if let Some(hosts) = cx.provisioner.hosts() {
        let shown = crate::hosts::plan::shown(cx, hosts, &view)?;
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
    let (moves, copies) = (moves::read::all_running(&view)?, read::moves::all_copies(&view)?);
    found.extend(moves.iter().filter_map(|(account, record)| rules::of_move(*account, record, now)));
    found.extend(copies.iter().filter_map(|((account, cell), record)| rules::of_copy(*account, cell, record, now)));
    let (unprotected, coverage) = of_protection(&view, &copies, now)?;
    found.extend(unprotected);
    let spares = spares(&view, &copies)?;
    let (_, headroom) = headroom::headroom(cx, &view, &all)?;
    drop(view);
    let idle = all.iter().filter(|(id, _)| running.iter().all(|(other, _)| other != id));
    found.extend(idle.flat_map(|(id, record)| rules::of_cell(id, record, None, None)));
    let has_routers = !found.iter().any(|one| one.kind == Kind::RouterDown && one.severity == Severity::Outage);
    for problems in join_all(running.iter().map(|(id, record)| of_cell(cx, id, record, has_routers, now))).await {
        found.extend(problems);
    }
    found.extend(
        headroom
            .iter()
            .filter_map(|one| rules::of_headroom(&one.region, one.percent, cx.headroom.floor_percent, &one.next)),
    );
    for (id, _) in &running {
        found.extend(rules::of_probes(id, &super::read::probed(&cx.directory.local_view(), id)?, &found, now));
    }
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

/// Problems of standbys, backups and drills. Also sets their gauges.
fn of_protection(
    view: &dyn Reader,
    copies: &[(read::moves::CopyId, CopyRecord)],
    now: Timestamp,
) -> Result<(Vec<Found>, Coverage), StoreError> {
    let (plan, backups, drains) = (read::backups::plan(view)?, backups::read::all(view)?, read::moves::drains(view)?);
    let age = |oldest: Option<Timestamp>| oldest.map_or(0, |at| now.seconds().saturating_sub(at.seconds())) as f64;
    let in_sync = copies.iter().filter_map(|(_, copy)| Some(copy.standby?.in_sync?.at)).min();
    let backed_up = backups.iter().filter_map(|(_, record)| Some(record.backup.last.as_ref()?.at)).min();
    metrics::gauge!("bulkhead_control_plane_standby_sync_age_seconds").set(age(in_sync));
    metrics::gauge!("bulkhead_control_plane_account_backup_age_seconds").set(age(backed_up));
    let is_drained = |cell: &CellId| drains.iter().any(|(drained, _)| drained == cell);
    let standbys = copies
        .iter()
        .filter_map(|((account, cell), copy)| protection::of_standby(*account, cell, copy, is_drained(cell), now));
    let late = backups.iter().filter_map(|(_, record)| protection::of_backup(&plan, record, now));
    let coverage = Coverage::new(&plan, backups.iter().map(|(_, record)| record), read::meta(view)?.accounts);
    let mut drills = Vec::from_iter(protection::of_drills(&plan, backed_up.is_some(), now));
    for (account, _) in backups.iter().filter(|(_, record)| !record.is_stopped) {
        if let Some(last) = backups::read::last_drill(view, *account)? {
            drills.extend(protection::of_failed_drill(&plan, &last.restore));
        }
    }
    Ok((standbys.chain(late).chain(drills).chain(coverage.problem()).collect(), coverage))
}

/// The copies to which their accounts can fail over.
fn spares(view: &dyn Reader, copies: &[(read::moves::CopyId, CopyRecord)]) -> Result<Vec<Spare>, StoreError> {
    let mut spares = Vec::new();
    // A copy that a move has left has no phase.
    let follows =
        |copy: &CopyRecord| copy.state == CopyState::Following && matches!(copy.phase(), None | Some(Phase::Following));
    for ((account, cell), copy) in copies.iter().filter(|(_, copy)| follows(copy)) {
        let is_standby = copy.standby.is_some();
        let home = read::account(view, *account)?.map(|record| record.cell);
        spares.extend(home.map(|home| Spare { account: *account, home, cell: cell.clone(), is_standby }));
    }
    Ok(spares)
}

/// The routers and nodes of the control plane that have reported, without the routers of removed hosts.
fn heard(cx: &Context, view: &dyn Reader) -> Result<Vec<(Process, Timestamp)>, StoreError> {
    let (removed, hosts, mut heard) = (read::hosts::all_removed(view)?, read::hosts::hosts(view)?, cx.expiries.heard());
    let is_gone = |address| {
        removed.iter().any(|(_, host)| host.address == address)
            && !hosts.iter().any(|(_, host)| host.router && host.address == address)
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
    found.extend(rules::of_processes(heard, &members, cx.node, listening, now));
    found
}

async fn of_cell(cx: &Context, id: &CellId, record: &Cell, has_routers: bool, now: Timestamp) -> Vec<Found> {
    let statuses = join_all(record.nodes.iter().map(|node| cx.cells.status(id, node.admin)));
    let (storage, jobs) = (cx.cells.storage(id, &record.nodes), cx.cells.jobs(id, &record.nodes));
    let endpoints = join_all(record.nodes.iter().map(|node| cx.cells.endpoint(id, node.admin)));
    let (statuses, storage, jobs, endpoints) = tokio::join!(statuses, storage, jobs, endpoints);
    let storage = storage.map(compare).unwrap_or_default();
    let jobs = jobs.unwrap_or_default();
    let down = cx.watch.outage(id).map(|outage| outage.why);
    let builds = cx.watch.of(id).and_then(|seen| seen.build.err());
    let mut found = rules::of_cell(id, record, down.as_deref(), builds.as_deref());
    // Every node surveys the queues, but one that is cut off has an old index.
    let surveys = statuses.iter().flatten().filter_map(|status| {
        let jobs = jobs.iter().find(|one| one.node == status.node)?.jobs.as_ref()?;
        Some((status.applied, jobs.queues.as_ref()?))
    });
    if let Some((_, survey)) = surveys.max_by_key(|(applied, _)| *applied) {
        found.extend(rules::of_queues(id, survey));
    }
    for ((node, status), endpoint) in record.nodes.iter().zip(statuses).zip(endpoints) {
        let of_node = storage.iter().find(|one| one.node == node.node);
        let said = NodeAnswers {
            node: node.node,
            status: status.map_err(|error| match error {
                CellError::Unreachable { why, .. } | CellError::Unknown { why, .. } => why,
                other => other.to_string(),
            }),
            storage: of_node.and_then(|one| one.storage.clone()),
            slow: of_node.map(|one| one.slow.clone()).unwrap_or_default(),
            jobs: jobs.iter().find(|one| one.node == node.node).and_then(|one| one.jobs.clone()),
        };
        let is_replaced = record.replacement.as_ref().is_some_and(|replacement| replacement.old == node.node);
        let problems = rules::of_node(id, &said, is_replaced, now);
        match endpoint {
            // If all routers are down, that is reported once and not for every node.
            Ok(Some(status)) if has_routers || status.problem.is_some() => found.extend(rules::of_endpoint(&status)),
            Err(error) if problems.is_empty() => {
                let what = format!("the node does not report the status of its endpoint: {error}");
                found.push(rules::unknown(&format!("node {id}-{}", node.node), what));
            }
            Ok(_) | Err(_) => {}
        }
        found.extend(problems);
    }
    rules::mark_voters(id, &cx.watch.roles(id), &mut found);
    if found.iter().any(|one| one.kind == Kind::DataUnreadable) {
        name_unreadable_objects(cx, id, record, &mut found).await;
    }
    found
}

/// If the nodes cannot be asked, their counts of unreadable chunks remain in the report.
async fn name_unreadable_objects(cx: &Context, id: &CellId, record: &Cell, found: &mut Vec<Found>) {
    let lost = cx.cells.lost_chunks(id, &record.nodes).await.unwrap_or_default();
    let unavailable = match cx.provisioner.blueprint(id, record).map(|blueprint| blueprint.erasure()) {
        Ok(None) => Vec::new(),
        Ok(Some(_)) | Err(_) => cx.cells.unavailable_objects(id, &record.nodes).await.unwrap_or_default(),
    };
    rules::list_damaged(id, &crate::cell_client::damage::damaged_objects(lost), &unavailable, found);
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
    use bulkhead_model::{
        Timestamp,
        api::health::{Health, Kind, Severity},
    };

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
        let (first, later) = (Timestamp(1_000), Timestamp(9_000));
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
