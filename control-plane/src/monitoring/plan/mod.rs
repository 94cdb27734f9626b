//! Lists the fleet's problems from the last observations and the directory.

pub mod cells;
mod protection;

use super::rules::{self, DetectedProblem};
use crate::{
    context::Context,
    directory::{
        DirectoryError, read,
        record::{Cell, deleted_or_lost::WriteRecoveryState},
    },
    limits::{
        DOWN_CELL_RECHECK_TIMEOUT, HEALTH_PROBLEMS_MAX, OPERATIONS_PER_HEALTH_CHECK, RETURNED_CELL_REPORT_DURATION,
        UNOBSERVED_CELLS_QUERIED_MAX,
    },
    placement::plan::headroom,
    recovery,
    transfers::{backups::plan::IMPORT_RESTRICTIONS_JOB_NAME, moves},
};
use bulkhead_api::health::{HealthReport, Problem, ProblemKind, Severity};
use bulkhead_model::{CellId, NodeId, Timestamp, api::control_plane::FleetProcess, text};
use bulkhead_raft_store::{StateReader, StoreError};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

/// Returns the current problems. Queries only the cells that are new or have new nodes, and waits only briefly for
/// them.
pub async fn check_health(cx: &Context) -> Result<HealthReport, DirectoryError> {
    let all_cells = cx.directory.local_cells()?;
    let mut calls = Vec::new();
    for (id, record) in all_cells.iter() {
        if calls.len() < UNOBSERVED_CELLS_QUERIED_MAX
            && cells::should_observe(record)
            && cells::current_report(cx, id, record).is_none()
        {
            calls.push(tokio::time::timeout(DOWN_CELL_RECHECK_TIMEOUT, cells::observe(cx, id, record, 0)));
        }
    }

    // A cell that does not respond in time is reported as unknown.
    join_all(calls).await;
    let task_cx = cx.clone();
    let health = cx.env.tasks.run_blocking_work(move || evaluate(&task_cx)).await;
    health.map_err(|error| StoreError::Store(format!("the health check did not finish: {error}")))?
}

fn evaluate(cx: &Context) -> Result<HealthReport, DirectoryError> {
    // Hold this lock throughout, so that an older result cannot replace a newer one.
    let mut indexes = cx.health.protection.lock();
    let view = cx.directory.local_view();
    let now = cx.env.clock.wall_time();
    let all_cells = read::cells(&view)?;
    let running_cells: Vec<_> = all_cells.iter().filter(|(_, record)| cells::should_observe(record)).collect();
    let mut detected_problems = control_plane_problems(cx, &running_cells, &last_reports(cx, &view)?, now);
    let conflict_count = cx.directory_trust.conflicts(&view)?.len();

    detected_problems.extend(rules::recovery_problem(
        read::is_on_hold(&view)?,
        read::is_review_pending(&view)?,
        conflict_count,
    ));

    if let Some(hosts) = cx.provisioner.host_provisioner() {
        let problem_hosts = crate::hosts::plan::hosts_with_problems(cx, hosts)?;
        let mut problems = problem_hosts.iter().filter_map(rules::host_problem);
        if hosts.reports.is_report_grace_period_over() {
            detected_problems.extend(problems);
        } else if problems.next().is_some() {
            detected_problems.push(rules::health_unknown(
                "hosts",
                "the control plane has just started, and not all hosts have reported yet",
            ));
        }
    }

    for (id, operation) in read::recent_operations(&view, OPERATIONS_PER_HEALTH_CHECK)? {
        detected_problems.extend(rules::operation_problem(id, &operation, now));
    }

    if let Some(rollout) = read::last_rollout(&view)? {
        detected_problems.extend(rules::rollout_problem(
            &rollout,
            read::operation(&view, rollout.operation)?.as_ref(),
            now,
        ));
    }

    detected_problems.extend(
        read::workers::all(&view)?.iter().filter_map(|(name, worker)| rules::worker_problem(name.as_str(), worker)),
    );

    detected_problems.extend(rules::stalled_replication_problems(&read::workers::stalled_replication(&view)?));
    let moves = moves::read::running_moves(&view)?;
    detected_problems.extend(moves.iter().filter_map(|(account, record)| rules::move_problem(*account, record, now)));
    detected_problems.extend(protection::copy_problems(&mut indexes, &cx.directory, now)?);
    detected_problems.extend(write_off_problems(cx, &view)?);

    let (backup_problems, coverage) = protection::backup_problems(&mut indexes, &cx.directory, now)?;
    detected_problems.extend(backup_problems);
    let (_, headroom) = headroom::headroom(cx, &view, &all_cells)?;
    let unobserved_cells = all_cells.iter().filter(|(_, record)| !cells::should_observe(record));
    detected_problems.extend(unobserved_cells.flat_map(|(id, record)| rules::check_cell(id, record, None, None)));

    let has_routers = !detected_problems
        .iter()
        .any(|problem| problem.kind == ProblemKind::RouterDown && problem.severity == Severity::Outage);
    detected_problems
        .extend(running_cells.iter().flat_map(|(id, record)| cells::cell_problems(cx, id, record, has_routers)));

    detected_problems.extend(headroom.iter().filter_map(|region_headroom| {
        rules::check_headroom(
            &region_headroom.region,
            region_headroom.percent,
            cx.headroom_config.floor_percent,
            &region_headroom.next_action,
        )
    }));

    for (id, _) in &running_cells {
        detected_problems.extend(rules::check_probes(
            id,
            &super::read::probe_history(&view, id)?,
            &detected_problems,
            now,
        ));
    }

    let failover_candidates =
        protection::failover_candidates(&indexes, &detected_problems.iter().filter_map(rules::down_cell).collect());
    rules::suggest_failover(&mut detected_problems, &failover_candidates);

    let node_count: usize = running_cells.iter().map(|(_, record)| record.nodes.len()).sum();
    let router_count = cx
        .tls_expiry_tracker
        .last_report_times()
        .iter()
        .filter(|(process, _)| matches!(process, FleetProcess::Router { .. }))
        .count();

    let scope = format!(
        "{} in {}, {}",
        text::format_count(node_count, "node"),
        text::format_count(running_cells.len(), "cell"),
        text::format_count(router_count, "router")
    );

    let mut latest = cx.health.latest_report.lock();
    let health = HealthReport {
        at: now,
        checked_summary: scope,
        problems: with_start_times(detected_problems, latest.as_ref(), now),
        backup_summary: coverage.summary(),
    };

    *latest = Some(health.clone());
    Ok(health)
}

fn write_off_problems(cx: &Context, view: &dyn StateReader) -> Result<Vec<DetectedProblem>, StoreError> {
    let mut detected_problems = Vec::new();
    for (account, cell) in read::moves::lost_standbys(view)? {
        if detected_problems.len() < HEALTH_PROBLEMS_MAX && read::account(view, account)?.is_some() {
            detected_problems.push(rules::decisions::lost_standby_problem(account, &cell));
        }
    }

    let mut returned_cells = cx.health.retired_cell_contacts.lock();
    returned_cells.retain(|_, last_contact| cx.env.clock.now() < *last_contact + RETURNED_CELL_REPORT_DURATION);
    let written_off = BTreeMap::from_iter(read::written_off_cells(view)?);
    let cells_saving_writes =
        written_off.iter().filter(|(_, record)| matches!(record.write_recovery, WriteRecoveryState::Running(_)));

    for cell in BTreeSet::from_iter(cells_saving_writes.map(|(cell, _)| cell).chain(returned_cells.keys())) {
        detected_problems.push(rules::decisions::returned_cell_problem(
            cell,
            written_off.get(cell).map(|record| &record.write_recovery),
        ));
    }

    Ok(detected_problems)
}

/// Returns the last report times of the routers and control plane nodes, except the routers of removed hosts.
fn last_reports(cx: &Context, view: &dyn StateReader) -> Result<Vec<(FleetProcess, Timestamp)>, StoreError> {
    let removed_hosts = read::hosts::removed_hosts(view)?;
    let hosts = cx.provisioner.host_provisioner().map(|hosts| hosts.index()).transpose()?.unwrap_or_default();
    let mut last_reports = cx.tls_expiry_tracker.last_report_times();
    let is_removed = |address| {
        removed_hosts.iter().any(|(_, host)| host.address == address)
            && !hosts.routers.iter().any(|(_, host)| host.address == address)
    };

    last_reports.retain(|(process, _)| !matches!(process, FleetProcess::Router { admin } if is_removed(admin.ip())));
    Ok(last_reports)
}

/// Problems of the control plane, the routers and certificates.
fn control_plane_problems(
    cx: &Context,
    running_cells: &[&(CellId, Cell)],
    report_times: &[(FleetProcess, Timestamp)],
    now: Timestamp,
) -> Vec<DetectedProblem> {
    let raft_status = cx.directory.raft_replica().status();
    let members: Vec<NodeId> = raft_status.members.iter().map(|member| member.node).collect();
    let mut detected_problems = Vec::new();
    if let Some(condition) = cx.directory.raft_replica().describe_quorum_wait() {
        detected_problems.push(DetectedProblem {
            severity: Severity::Outage,
            kind: ProblemKind::ControlPlaneDown,
            subject: "control plane".into(),
            description: format!("waiting for {condition}"),
            tenant_impact: "buckets cannot be created; other requests work".into(),
            remediation: "start the other nodes of the control plane".into(),
        });
    }

    let nodes = running_cells.iter().flat_map(|(id, cell)| cell.nodes.iter().map(|node| (id.clone(), node.node)));
    let nodes = nodes.map(|(cell, node)| FleetProcess::Node { cell, node });
    let control_plane = members.iter().map(|node| FleetProcess::ControlPlane { node: *node });
    if let Some(tls) = cx.tls_expiry_tracker.status(&nodes.chain(control_plane).collect()) {
        detected_problems.extend(rules::certificate_problems(&tls, now));
    }

    let uptime = cx.env.clock.now().saturating_duration_since(cx.health.started_at);
    if let Some(backup) = &cx.health.backup {
        let age = recovery::read::newest_snapshot_age(&backup.dir, now).unwrap_or(uptime);
        detected_problems.extend(rules::snapshot_problem(
            cx.node_id,
            age,
            Duration::from_secs(backup.interval_seconds),
        ));
    }

    let import_job = cx.job_runner.list().into_iter().find(|job| job.job == IMPORT_RESTRICTIONS_JOB_NAME);
    detected_problems.extend(import_job.as_ref().and_then(rules::decisions::restriction_import_problem));
    detected_problems.extend(rules::process_problems(report_times, &members, cx.node_id, uptime, now));
    detected_problems
}

/// Adds the start time to each problem, and sorts the most severe first.
pub fn with_start_times(
    detected_problems: Vec<DetectedProblem>,
    previous: Option<&HealthReport>,
    now: Timestamp,
) -> Vec<Problem> {
    let start_times: HashMap<_, _> = previous
        .iter()
        .flat_map(|health| &health.problems)
        .map(|problem| ((problem.subject.clone(), problem.kind), problem.since))
        .collect();

    let mut problems: Vec<_> = detected_problems
        .into_iter()
        .map(|DetectedProblem { severity, kind, subject, description, tenant_impact, remediation: help }| {
            let since = start_times.get(&(subject.clone(), kind)).copied().unwrap_or(now);
            Problem { severity, kind, subject, description, tenant_impact, since, help }
        })
        .collect();

    problems.sort_by(|a, b| (b.severity, a.since, &a.subject).cmp(&(a.severity, b.since, &b.subject)));
    // Problems with tenants' queues must not displace the fleet's own problems when the list is truncated.
    problems.sort_by_key(|problem| matches!(problem.kind, ProblemKind::QueuesFull | ProblemKind::MessagesLost));
    problems.truncate(HEALTH_PROBLEMS_MAX);
    problems
}

#[cfg(test)]
mod tests {
    use super::with_start_times;
    use crate::monitoring::rules::DetectedProblem;
    use bulkhead_api::health::{HealthReport, ProblemKind, Severity};
    use bulkhead_model::Timestamp;

    #[test]
    fn problem_keeps_its_start_time_and_most_severe_is_listed_first() {
        let problem = |severity, kind, description: &str| DetectedProblem {
            severity,
            kind,
            subject: "node c1-1".into(),
            description: description.into(),
            tenant_impact: String::new(),
            remediation: String::new(),
        };

        let first = Timestamp(1_000);
        let later = Timestamp(9_000);
        let problems = with_start_times(
            vec![problem(Severity::Warning, ProblemKind::CopiesMissing, "7 copies are missing")],
            None,
            first,
        );

        let previous =
            HealthReport { at: first, checked_summary: String::new(), problems, backup_summary: String::new() };
        let current_problems = vec![
            problem(Severity::Warning, ProblemKind::CopiesMissing, "5 copies are missing"),
            problem(Severity::Outage, ProblemKind::DataUnreadable, "it is gone"),
        ];

        let since: Vec<_> = with_start_times(current_problems, Some(&previous), later)
            .iter()
            .map(|entry| (entry.severity, entry.since))
            .collect();
        assert_eq!(since, [(Severity::Outage, later), (Severity::Warning, first)]);
    }
}
