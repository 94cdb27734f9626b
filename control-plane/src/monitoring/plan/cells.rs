//! Polls the status of one cell's nodes, and derives the cell's problems from the last result.

use crate::{
    cell_client::{
        CellError,
        damage::damaged_objects,
        disks::{NodeStorageResponse, compare_disk_latencies},
        summary::CellReport,
    },
    context::Context,
    directory::{read, record::Cell, rules::cell},
    monitoring::rules::{self, DetectedProblem, NodeReports},
};
use bulkhead_api::health::ProblemKind;
use bulkhead_model::{CellId, api::cell::RequestCounts};
use futures::future::join;
use std::sync::Arc;

/// Returns whether the status of a cell is polled. A cell that is being stamped (created) is not polled, because its
/// usage during certification is unrelated to its later usage.
pub fn should_observe(record: &Cell) -> bool {
    cell::should_run(&record.state) && !cell::is_being_stamped(&record.state)
}

/// Queries a cell for the state of its nodes, and stores the result. `round` selects the node that is queried first.
pub async fn observe(cx: &Context, id: &CellId, record: &Cell, round: usize) {
    let mut report =
        cx.cell_admin.fetch_report(id, &record.nodes, round, cx.cell_monitor.recent_report(id).as_deref()).await;
    cx.cell_monitor.record_report(id, &report);
    super::clocks::compare_with_cell(cx, id, record, &mut report).await;
    if report.has_lost_chunks() {
        let nodes: Vec<_> = record.nodes.iter().filter(|node| !report.is_unresponsive(node.node)).cloned().collect();
        let uses_only_replication =
            cx.provisioner.blueprint(id, record).is_ok_and(|blueprint| blueprint.erasure_config().is_none());
        let erasure_coded_nodes = if uses_only_replication { &[] } else { &nodes[..] };
        let (lost, unavailable) =
            join(cx.cell_admin.lost_chunks(id, &nodes), cx.cell_admin.unavailable_chunks(id, erasure_coded_nodes))
                .await;

        // If these queries fail, the lists stay empty, and the health check reports each node's count of unreadable
        // chunks instead of the affected objects.
        report.damaged_objects = damaged_objects(lost.unwrap_or_default());
        report.unavailable_objects = damaged_objects(unavailable.unwrap_or_default());
        if report.damaged_objects.is_empty() && report.unavailable_objects.is_empty() {
            let mut affected_nodes = record.nodes.clone();
            affected_nodes
                .retain(|node| report.nodes.iter().any(|entry| entry.node == node.node && entry.has_lost_chunks()));
            let confirmation = cx.cell_admin.has_lost_only_unused_chunks(id, &affected_nodes).await;
            report.has_lost_only_unused_chunks = confirmation.unwrap_or(false);
        }
    }

    cx.cell_monitor.store_report(id, report);
}

/// Returns the last report of a cell, if it covers the cell's current nodes.
pub fn current_report(cx: &Context, id: &CellId, record: &Cell) -> Option<Arc<CellReport>> {
    cx.cell_monitor
        .recent_report(id)
        .filter(|report| report.nodes.iter().map(|node| node.node).eq(record.nodes.iter().map(|node| node.node)))
}

/// Returns whether a health check must query a cell. The node of a standalone cell starts together with the control
/// plane, so a report in which it is not ready may be from before the server became ready.
pub fn needs_new_report(cx: &Context, id: &CellId, record: &Cell) -> bool {
    let Some(report) = current_report(cx, id, record) else { return true };
    record.is_standalone() && !report.nodes.iter().all(|node| node.status.as_ref().is_ok_and(|status| status.ready))
}

/// Returns the request counts of the ready nodes. Routers retry the requests that the other nodes reject.
pub fn request_counts(report: &CellReport) -> Vec<RequestCounts> {
    let ready_nodes =
        report.nodes.iter().filter(|node_report| node_report.status.as_ref().is_ok_and(|status| status.ready));
    ready_nodes.flat_map(|node_report| node_report.request_counts.clone()).collect()
}

/// Returns the nodes' storage reports, in which lost chunks do not count if nothing needs them.
fn storage_responses(report: &CellReport) -> Vec<NodeStorageResponse> {
    let mut responses = Vec::new();
    for node_report in &report.nodes {
        let mut storage = node_report.storage.clone();
        if let Some(storage) = storage.as_mut().filter(|_| report.has_lost_only_unused_chunks) {
            storage.chunks_without_intact_copy = 0;
        }
        responses.push(NodeStorageResponse { node: node_report.node, storage: storage.ok_or_else(String::new) });
    }
    responses
}

fn request_failure_problem(id: &CellId, report: &CellReport, is_full: bool) -> Option<DetectedProblem> {
    let mut counts = request_counts(report);
    if is_full {
        rules::ignore_refusals_of_full_cell(&mut counts);
    }
    rules::request_failure_problem(id, &Vec::from_iter(&counts))
}

pub fn cell_problems(
    cx: &Context,
    id: &CellId,
    record: &Cell,
    is_any_router_up: bool,
    is_full: bool,
) -> Vec<DetectedProblem> {
    let mut problems = detect_problems(cx, id, record, is_any_router_up, is_full);
    if record.is_standalone() {
        // The capacity check reports the disk space of a standalone cell.
        problems.retain(|problem| problem.kind != ProblemKind::DiskFull);
        problems.iter_mut().for_each(rules::standalone::adapt);
    }
    problems
}

fn detect_problems(
    cx: &Context,
    id: &CellId,
    record: &Cell,
    is_any_router_up: bool,
    is_full: bool,
) -> Vec<DetectedProblem> {
    let outage_reason = cx.cell_monitor.outage(id).map(|outage| outage.reason);
    let differing_builds = cx.cell_monitor.recent_observation(id).and_then(|observation| observation.build.err());
    let mut all_problems = rules::check_cell(id, record, outage_reason.as_deref(), differing_builds.as_deref());

    // Report failed writes of the freshness marker (the timestamp that detects a rolled-back index) only on the leader,
    // which writes it. Do not report them for a cell that is already reported as down.
    if outage_reason.is_none() && cx.directory.raft_replica().is_leader() {
        all_problems.extend(
            cx.health
                .freshness_marker_failures
                .lock()
                .get(id)
                .and_then(|failures| rules::check_freshness_marker_writes(id, failures)),
        );
    }

    let Some(report) = current_report(cx, id, record) else {
        all_problems
            .push(rules::health_unknown_problem(&format!("cell {id}"), "its status has not been collected yet"));
        return all_problems;
    };

    // Every node reports on the cell's message queues, but a partitioned node has a stale index, so use the node that
    // has applied the most Raft log entries.
    let queue_reports = report.nodes.iter().filter_map(|node_report| {
        Some((node_report.status.as_ref().ok()?.applied_index, node_report.jobs.as_ref()?.queues.as_ref()?))
    });
    if let Some((_, queue_report)) = queue_reports.max_by_key(|(applied, _)| *applied) {
        all_problems.extend(rules::queue_problems(id, queue_report));
    }

    for (node_report, node_disks) in report.nodes.iter().zip(compare_disk_latencies(storage_responses(&report))) {
        let status = node_report.status.as_ref().cloned().map_err(|error| match error {
            CellError::Unreachable { reason, .. } | CellError::OutcomeUnknown { reason, .. } => reason.clone(),
            other => other.to_string(),
        });

        let write_recovery = read::expelled_write_recovery(&cx.directory.local_view(), id, node_report.node)
            .unwrap_or_else(|error| {
                all_problems
                    .push(rules::health_unknown_problem(&format!("node {id}-{}", node_report.node), error.to_string()));
                None
            });

        let node_reports = NodeReports {
            node: node_report.node,
            status,
            storage: node_disks.storage,
            slow_disk_operations: node_disks.slow_disk_operations,
            jobs: node_report.jobs.clone(),
            write_recovery,
        };

        let is_being_replaced =
            record.replacement.as_ref().is_some_and(|replacement| replacement.old == node_report.node);
        let node_problems = rules::node_problems(id, &node_reports, is_being_replaced, report.polled_at_wall_time);
        match &node_report.endpoint {
            // If all routers are down, skip an endpoint whose only problem is that it cannot reach a router. That
            // outage is reported once, and not for every node.
            Ok(Some(status)) if is_any_router_up || status.problem.is_some() => {
                all_problems.extend(rules::check_endpoint(status))
            }
            Err(error) if node_problems.is_empty() => {
                let description = format!("the node does not report the status of its endpoint: {error}");
                all_problems
                    .push(rules::health_unknown_problem(&format!("node {id}-{}", node_report.node), description));
            }
            Ok(_) | Err(_) => {}
        }

        all_problems.extend(node_problems);
        all_problems.extend(
            node_report.index_damage.as_deref().map(|damage| rules::index_damage_problem(id, node_report.node, damage)),
        );
    }

    all_problems.extend(request_failure_problem(id, &report, is_full));
    all_problems.extend(
        report
            .latest_recovery()
            .filter(|recovery| !recovery.is_finished)
            .map(|_| rules::unfinished_recovery_problem(id)),
    );

    all_problems.extend(
        report
            .latest_recovery()
            .and_then(|recovery| rules::check_disk_rollback(id, recovery, report.polled_at_wall_time)),
    );
    all_problems
        .extend(report.accounts_needing_action().into_iter().flat_map(rules::action_needed::action_needed_problems));
    rules::annotate_down_voters(id, &cx.cell_monitor.member_roles(id), &mut all_problems);
    rules::replace_counts_with_damaged_objects(
        id,
        &report.damaged_objects,
        &report.unavailable_objects,
        &mut all_problems,
    );
    all_problems
}
