//! Lists the fleet's problems, based on the directory and on the status that each cell last reported.

mod backups_and_copies;
mod capacity;
pub mod cells;
pub mod clocks;
mod hosts;
mod purposes;
mod secrets;

use self::{capacity::CapacityCheck, purposes::CellPurposes};
use super::rules::{self, DetectedProblem};
use crate::{
    context::Context,
    declarations,
    directory::{
        DirectoryError, read,
        record::{Cell, disaster_recovery::UnsentWritesState},
        rules::cell::is_routed,
    },
    limits::{
        DOWN_CELL_RECHECK_TIMEOUT, HEALTH_PROBLEMS_MAX, OPERATIONS_PER_HEALTH_CHECK,
        RETIRED_CELL_CONTACT_REPORT_DURATION, UNOBSERVED_CELLS_QUERIED_MAX,
    },
    provision::hosts::rules::ObservedHost,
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

/// Returns the current problems. Queries only the cells whose last report is missing or likely to be outdated, and
/// waits only briefly for them.
pub async fn check_health(cx: &Context) -> Result<HealthReport, DirectoryError> {
    let all_cells = cx.directory.local_cells()?;
    let mut pending_polls = Vec::new();
    for (id, record) in all_cells.iter() {
        if pending_polls.len() < UNOBSERVED_CELLS_QUERIED_MAX
            && cells::should_observe(record)
            && cells::needs_new_report(cx, id, record)
        {
            pending_polls.push(tokio::time::timeout(DOWN_CELL_RECHECK_TIMEOUT, cells::observe(cx, id, record, 0)));
        }
    }

    // If a cell does not respond in time, its health is reported as unknown.
    join_all(pending_polls).await;
    let task_cx = cx.clone();
    let health = cx.env.tasks.run_blocking_work(move || build_health_report(&task_cx)).await;
    health.map_err(|error| StoreError::Store(format!("the health check did not finish: {error}")))?
}

fn build_health_report(cx: &Context) -> Result<HealthReport, DirectoryError> {
    // Hold this lock throughout, so that an older result cannot replace a newer one.
    let mut protection_indexes = cx.health.data_protection_indexes.lock();
    let mut history = cx.health.history.lock();
    history.conditions.start_check();

    let view = cx.directory.local_view();
    let now = cx.env.clock.wall_time();
    let all_cells = read::cells(&view)?;
    let running_cells: Vec<_> = all_cells.iter().filter(|(_, record)| cells::should_observe(record)).collect();
    let report_times = last_report_times(cx, &view, &hosts::all_hosts(cx, &mut history)?)?;
    let mut detected_problems = control_plane_problems(cx, &running_cells, &report_times, now);
    let clock_jumps = clocks::jumps(cx, running_cells.iter().map(|(id, _)| id));
    let is_standalone = running_cells.iter().all(|(_, record)| record.is_standalone());
    detected_problems.extend(rules::clocks::jump_problem(&clock_jumps, is_standalone));
    let directory_time = read::meta(&view)?.last_command_at;
    let stored_time = clocks::uncorrectable_time(cx, directory_time, running_cells.iter().map(|(id, _)| id));
    detected_problems.extend(stored_time.and_then(|time| rules::clocks::stored_time_problem(time, now)));
    let conflict_count = cx.directory_verification.conflicts(&view)?.len();

    detected_problems.extend(rules::directory_recovery_problem(
        read::is_on_hold(&view)?,
        read::has_unreviewed_token_misuse(&view)?,
        conflict_count,
    ));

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
    detected_problems.extend(backups_and_copies::account_copy_problems(&mut protection_indexes, &cx.directory, now)?);
    detected_problems.extend(hosts::shared_standby_problems(cx, &protection_indexes.copies.1)?);
    detected_problems.extend(written_off_cell_problems(cx, &view)?);
    detected_problems.extend(declarations::plan::problems(&view)?.into_iter().map(rules::declaration_problem));

    let (backup_problems, backup_coverage) = backups_and_copies::backup_problems(cx, &mut protection_indexes, now)?;
    detected_problems.extend(backup_problems);
    let backup_summary = backups_and_copies::backup_summary(cx, &view, &protection_indexes, backup_coverage.summary())?;

    let purposes = CellPurposes::read(&view, &all_cells)?;
    let capacity = CapacityCheck { cx, view: &view, cells: &all_cells, purposes: &purposes }.run(&mut history)?;
    let unobserved_cells = all_cells.iter().filter(|(_, record)| !cells::should_observe(record));
    detected_problems.extend(unobserved_cells.flat_map(|(id, record)| rules::check_cell(id, record, None, None)));

    let is_any_router_up = !detected_problems
        .iter()
        .any(|problem| problem.kind == ProblemKind::RouterDown && problem.severity == Severity::Outage);
    for (id, record) in &running_cells {
        let problems = cells::cell_problems(cx, id, record, is_any_router_up, capacity.full_cells.contains(id));
        detected_problems.extend(problems.into_iter().filter(|problem| !purposes.is_expected(id, problem)));
    }

    for (id, _) in running_cells.iter().filter(|(id, _)| !purposes.temporary.contains(id)) {
        detected_problems.extend(rules::check_probes(
            id,
            &super::read::probe_history(&view, id)?,
            &detected_problems,
            now,
        ));
    }

    detected_problems.extend(capacity.problems);
    hosts::add_host_problems(cx, &view, &mut history, &mut detected_problems)?;

    let failover_candidates = backups_and_copies::failover_candidates(
        &protection_indexes,
        &detected_problems.iter().filter_map(rules::down_cell).collect(),
    );
    rules::suggest_failover(&mut detected_problems, &failover_candidates);
    let claims = cx.target_claims.local_claims(&cx.directory)?;
    let backup_summary = rules::older_copy::report(&claims, &mut detected_problems, backup_summary);

    let node_count: usize = running_cells.iter().map(|(_, record)| record.nodes.len()).sum();
    let router_count = cx
        .process_reports
        .last_report_times()
        .iter()
        .filter(|(process, _)| matches!(process, FleetProcess::Router { .. }))
        .count();

    let checked_summary = format!(
        "{} in {}, {}",
        text::format_count(node_count, "node"),
        text::format_count(running_cells.len(), "cell"),
        text::format_count(router_count, "router")
    );

    let mut latest = cx.health.latest_report.lock();
    let health = HealthReport {
        at: now,
        checked_summary,
        problems: with_start_times(detected_problems, latest.as_ref(), now),
        backup_summary,
        forecasts: capacity.forecasts,
        notices: [notices(&all_cells), capacity.notices].concat(),
    };

    *latest = Some(health.clone());
    Ok(health)
}

fn notices(cells: &[(CellId, Cell)]) -> Vec<String> {
    let standalone_cells = cells.iter().filter(|(_, record)| record.is_standalone() && is_routed(&record.state));
    let upgrade_notice = bulkhead_service::server_upgrade::unfinished().map(|upgrade| upgrade.describe());
    standalone_cells.map(|(id, _)| rules::standalone::one_copy_notice(id)).chain(upgrade_notice).collect()
}

fn written_off_cell_problems(cx: &Context, view: &dyn StateReader) -> Result<Vec<DetectedProblem>, StoreError> {
    let mut detected_problems = Vec::new();
    for (account, cell) in read::moves::lost_standbys(view)? {
        if detected_problems.len() < HEALTH_PROBLEMS_MAX && read::account(view, account)?.is_some() {
            detected_problems.push(rules::action_needed::lost_standby_problem(account, &cell));
        }
    }

    let mut contacted_retired_cells = cx.health.retired_cell_contacts.lock();
    contacted_retired_cells
        .retain(|_, last_contact| cx.env.clock.now() < *last_contact + RETIRED_CELL_CONTACT_REPORT_DURATION);
    let written_off = BTreeMap::from_iter(read::written_off_cells(view)?);
    let cells_in_write_recovery =
        written_off.iter().filter(|(_, record)| matches!(record.unsent_writes_state, UnsentWritesState::Running(_)));

    for cell in BTreeSet::from_iter(cells_in_write_recovery.map(|(cell, _)| cell).chain(contacted_retired_cells.keys()))
    {
        detected_problems.push(rules::action_needed::removed_cell_running_problem(
            cell,
            written_off.get(cell).map(|record| &record.unsent_writes_state),
        ));
    }

    Ok(detected_problems)
}

/// Returns the time at which each router and control plane node last sent a report. Omits the routers of hosts that
/// have been removed or no longer have that role.
fn last_report_times(
    cx: &Context,
    view: &dyn StateReader,
    hosts: &[ObservedHost],
) -> Result<Vec<(FleetProcess, Timestamp)>, StoreError> {
    let removed_hosts = read::hosts::removed_hosts(view)?;
    let mut runs_router: BTreeMap<_, _> = removed_hosts.iter().map(|(_, host)| (host.address, false)).collect();
    runs_router.extend(hosts.iter().map(|host| (host.record.address, host.record.runs_router)));

    let mut last_report_times = cx.process_reports.last_report_times();
    last_report_times.retain(|(process, _)| match process {
        FleetProcess::Router { admin_address } => runs_router.get(&admin_address.ip()) != Some(&false),
        FleetProcess::Node { .. } | FleetProcess::ControlPlane { .. } => true,
    });
    Ok(last_report_times)
}

/// Returns the problems of the control plane, the routers and the TLS certificates.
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
    let control_plane_nodes = members.iter().map(|node| FleetProcess::ControlPlane { node: *node });
    if let Some(tls) = cx.process_reports.tls_status(&nodes.chain(control_plane_nodes).collect()) {
        detected_problems.extend(rules::tls_certificate_problems(&tls, now));
    }

    let uptime = cx.env.clock.now().saturating_duration_since(cx.health.started_at);
    if let Some(snapshot_config) = &cx.health.snapshot_config {
        let age = recovery::read::newest_snapshot_age(&snapshot_config.dir, now).unwrap_or(uptime);
        detected_problems.extend(rules::directory_snapshot_problem(
            cx.node_id,
            age,
            Duration::from_secs(snapshot_config.interval_seconds),
        ));
    }

    let import_job = cx.job_runner.list().into_iter().find(|job| job.job == IMPORT_RESTRICTIONS_JOB_NAME);
    detected_problems.extend(import_job.as_ref().and_then(rules::action_needed::restriction_import_problem));
    detected_problems.extend(
        secrets::problems(cx, now)
            .unwrap_or_else(|error| vec![rules::health_unknown_problem("secrets", error.to_string())]),
    );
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
        .map(|DetectedProblem { severity, kind, subject, description, tenant_impact, remediation }| {
            let since = start_times.get(&(subject.clone(), kind)).map_or(now, |since| now.min(*since));
            Problem { severity, kind, subject, description, tenant_impact, since, recommended_action: remediation }
        })
        .collect();

    problems.sort_by(|a, b| (b.severity, a.since, &a.subject).cmp(&(a.severity, b.since, &b.subject)));
    // Problems with tenants' message queues must not displace the fleet's own problems when the list is truncated.
    problems.sort_by_key(|problem| matches!(problem.kind, ProblemKind::QueuesFull | ProblemKind::MessagesLost));
    problems.truncate(HEALTH_PROBLEMS_MAX);
    problems
}

#[cfg(test)]
mod tests {
    use super::with_start_times;
    use crate::monitoring::rules::DetectedProblem;
    use bulkhead_api::health::{HealthReport, Problem, ProblemKind, Severity};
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

        let previous = HealthReport {
            at: first,
            checked_summary: String::new(),
            problems,
            backup_summary: String::new(),
            forecasts: Vec::new(),
            notices: Vec::new(),
        };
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

    #[test]
    fn problem_of_an_unknown_kind_is_parsed() {
        let json = r#"{"severity": "outage", "kind": "new", "subject": "", "what": "", "tenants": "", "since": 1,
            "help": ""}"#;
        let kind_in = |json: &str| serde_json::from_str::<Problem>(json).expect("a problem").kind;
        assert_eq!(kind_in(json), ProblemKind::HealthUnknown);
        assert_eq!(kind_in(&json.replace("new", "cell-full")), ProblemKind::CellFull);
    }
}
