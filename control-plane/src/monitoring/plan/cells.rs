//! Observes one cell, and derives its problems from the last observation.

use crate::{
    cell_client::{
        CellError,
        damage::damaged_objects,
        disks::{Answer, compare},
        summary::CellReport,
    },
    context::Context,
    directory::{read, record::Cell, rules::cell},
    monitoring::rules::{self, Found, NodeAnswers},
};
use bulkhead_model::CellId;
use futures::future::join;
use std::sync::Arc;

/// Usage during certification says nothing about usage afterwards.
pub fn is_observed(record: &Cell) -> bool {
    cell::runs(&record.state) && !cell::is_being_stamped(&record.state)
}

/// Asks a cell for the state of its nodes, and stores the result. `turn` selects the node that is asked first.
pub async fn observe(cx: &Context, id: &CellId, record: &Cell, turn: usize) {
    let mut report = cx.cells.report(id, &record.nodes, turn, cx.watch.report(id).as_deref()).await;
    cx.watch.note_report(id, &report);
    if report.has_lost_chunks() {
        let nodes: Vec<_> = record.nodes.iter().filter(|node| !report.is_silent(node.node)).cloned().collect();
        let is_replicated = cx.provisioner.blueprint(id, record).is_ok_and(|blueprint| blueprint.erasure().is_none());
        let coded = if is_replicated { &[] } else { &nodes[..] };
        let (lost, unavailable) = join(cx.cells.lost_chunks(id, &nodes), cx.cells.unavailable_chunks(id, coded)).await;
        // If the nodes cannot be asked, their counts of unreadable chunks are reported instead.
        report.damaged = damaged_objects(lost.unwrap_or_default());
        report.unavailable = damaged_objects(unavailable.unwrap_or_default());
    }
    cx.watch.keep_report(id, report);
}

/// The last report of a cell, if it covers the cell's present nodes.
pub fn current_report(cx: &Context, id: &CellId, record: &Cell) -> Option<Arc<CellReport>> {
    cx.watch
        .report(id)
        .filter(|report| report.nodes.iter().map(|one| one.node).eq(record.nodes.iter().map(|one| one.node)))
}

pub fn of_cell(cx: &Context, id: &CellId, record: &Cell, has_routers: bool) -> Vec<Found> {
    let down = cx.watch.outage(id).map(|outage| outage.why);
    let builds = cx.watch.of(id).and_then(|seen| seen.build.err());
    let mut found = rules::of_cell(id, record, down.as_deref(), builds.as_deref());
    // Only the leader writes checkpoints, and a cell that is down is reported as such.
    if down.is_none() && cx.directory.replica().is_leader() {
        found.extend(cx.health.failed_checkpoints.lock().get(id).and_then(|failed| rules::of_checkpoints(id, failed)));
    }
    let Some(report) = current_report(cx, id, record) else {
        found.push(rules::unknown(&format!("cell {id}"), "the status of its nodes has not been collected yet"));
        return found;
    };
    // Every node surveys the queues, but one that is cut off has an old index.
    let surveys = report
        .nodes
        .iter()
        .filter_map(|one| Some((one.status.as_ref().ok()?.applied, one.jobs.as_ref()?.queues.as_ref()?)));
    if let Some((_, survey)) = surveys.max_by_key(|(applied, _)| *applied) {
        found.extend(rules::of_queues(id, survey));
    }
    let disks =
        report.nodes.iter().map(|one| Answer { node: one.node, storage: one.storage.clone().ok_or_else(String::new) });
    for (one, disks) in report.nodes.iter().zip(compare(disks.collect())) {
        let status = one.status.as_ref().cloned().map_err(|error| match error {
            CellError::Unreachable { why, .. } | CellError::Unknown { why, .. } => why.clone(),
            other => other.to_string(),
        });
        let expelled = read::expelled_writes(&cx.directory.local_view(), id, one.node).unwrap_or_else(|error| {
            found.push(rules::unknown(&format!("node {id}-{}", one.node), error.to_string()));
            None
        });
        let said = NodeAnswers {
            node: one.node,
            status,
            storage: disks.storage,
            slow: disks.slow,
            jobs: one.jobs.clone(),
            expelled,
        };
        let is_replaced = record.replacement.as_ref().is_some_and(|replacement| replacement.old == one.node);
        let problems = rules::of_node(id, &said, is_replaced, report.asked_at);
        match &one.endpoint {
            // If all routers are down, that is reported once and not for every node.
            Ok(Some(status)) if has_routers || status.problem.is_some() => found.extend(rules::of_endpoint(status)),
            Err(error) if problems.is_empty() => {
                let what = format!("the node does not report the status of its endpoint: {error}");
                found.push(rules::unknown(&format!("node {id}-{}", one.node), what));
            }
            Ok(_) | Err(_) => {}
        }
        found.extend(problems);
        found.extend(one.index_damage.as_deref().map(|damage| rules::of_index(id, one.node, damage)));
    }
    // Routers retry the requests that a node refuses because it is not ready.
    let ready = report.nodes.iter().filter(|one| one.status.as_ref().is_ok_and(|status| status.ready));
    found.extend(rules::of_requests(id, &Vec::from_iter(ready.flat_map(|one| &one.requests))));
    found.extend(report.recovery().filter(|recovery| !recovery.is_finished).map(|_| rules::of_unchecked_accounts(id)));
    found.extend(report.recovery().and_then(|recovery| rules::of_rollback(id, recovery, report.asked_at)));
    found.extend(report.pending().into_iter().flat_map(rules::decisions::of_accounts));
    rules::mark_voters(id, &cx.watch.roles(id), &mut found);
    rules::list_damaged(id, &report.damaged, &report.unavailable, &mut found);
    found
}
