//! Reports a host that is down or out of service as one problem, which includes everything that follows from it.

use super::{
    DetectedProblem, NO_IMPACT_WHILE_OTHERS_RUN, disks::SHARD_DISK_SHORTAGE_IMPACT, nodes::WRITES_MISSING_IMPACT,
    warning,
};
use crate::{directory::record::Cell, provision::hosts::rules::ObservedHost};
use bulkhead_api::health::ProblemKind;
use bulkhead_hosting::protocol::{CONTROL_PLANE_PROCESS, Host, HostState, ROUTER_PROCESS, WORKER_PROCESS, ports};
use bulkhead_model::{CellId, HostName, api::control_plane::FleetProcess};
use std::collections::{BTreeMap, BTreeSet};

const WAIT_FOR_REPLACEMENT: &str = "wait for the replacement to finish";

/// Reports a host that is being replaced, has stopped sending reports, is out of service, or has errors while running
/// its assigned processes.
pub fn host_problem(host: &Host) -> Option<DetectedProblem> {
    let name = &host.name;
    let details = host.blockers.join("; ");
    let has_errors = host.report.as_ref().is_some_and(|report| !report.errors.is_empty());
    let (kind, description, remediation) = match (&host.replaced_by, host.state) {
        (Some(new_host), state) => (
            if state == HostState::Unreachable { ProblemKind::HostDown } else { ProblemKind::HostNotReady },
            match details.is_empty() {
                true => format!("its replacement by {new_host} is running"),
                false => format!("its replacement by {new_host} is running: {details}"),
            },
            WAIT_FOR_REPLACEMENT.into(),
        ),
        (None, _) if host.is_revoked => {
            (ProblemKind::HostDown, "it is revoked".into(), format!("bulkhead host replace {name}"))
        }
        (None, HostState::Unreachable) => return Some(down_host_problem(name, "its agent is not reporting")),
        (None, HostState::Drained | HostState::Stopping) => (
            ProblemKind::HostNotReady,
            "drained for maintenance".into(),
            format!("reboot the host, or run: bulkhead host resume {name}"),
        ),
        (None, HostState::Starting) => (
            ProblemKind::HostNotReady,
            format!("starting: {details}"),
            "wait; if this persists, check `bulkhead host list`".into(),
        ),
        (None, HostState::Serving | HostState::AwaitingPermission) if has_errors => {
            (ProblemKind::HostNotReady, details, "run `journalctl -u bulkhead-host` on the host".into())
        }
        (None, HostState::Serving | HostState::AwaitingPermission) if host.lacks_revocations => (
            ProblemKind::HostNotReady,
            details,
            "wait; if this persists, upgrade the host's package and run `systemctl restart bulkhead-host`".into(),
        ),
        (None, HostState::Serving | HostState::AwaitingPermission) => return None,
    };

    Some(warning(kind, &format!("host {name}"), description, NO_IMPACT_WHILE_OTHERS_RUN, remediation))
}

pub fn down_host_problem(name: &HostName, description: &str) -> DetectedProblem {
    let remediation = format!("if it will not come back: bulkhead host replace {name}");
    warning(ProblemKind::HostDown, &format!("host {name}"), description, NO_IMPACT_WHILE_OTHERS_RUN, remediation)
}

/// Returns each process of a host by the name in its reports, with the subject of that process's problems.
fn processes(host: &ObservedHost) -> Vec<(String, String)> {
    let record = &host.record;
    let router = FleetProcess::Router { admin_address: (record.address, ports::ROUTER_ADMIN).into() };
    let control_plane = record.control_plane_node_id.map(|node| FleetProcess::ControlPlane { node });
    let nodes = record.nodes.iter().map(|placed_node| placed_node.node_ref.name());

    let mut processes: Vec<_> = nodes.map(|name| (name.clone(), format!("node {name}"))).collect();
    processes.extend(control_plane.map(|process| (CONTROL_PLANE_PROCESS.to_owned(), process.to_string())));
    processes.push((ROUTER_PROCESS.to_owned(), router.to_string()));
    processes.push((WORKER_PROCESS.to_owned(), format!("worker {}", host.name)));
    processes
}

/// Returns the subjects of the problems that a host's absence can cause: its processes, and the replacements of its
/// nodes.
pub fn subjects_of_host(host: &ObservedHost, cells: &BTreeMap<CellId, Cell>) -> BTreeSet<String> {
    let mut subjects: BTreeSet<_> = processes(host).into_iter().map(|(_, subject)| subject).collect();
    for node in host.record.nodes.iter().map(|placed_node| &placed_node.node_ref) {
        let id = &node.cell;
        let Some(cell) = cells.get(id) else { continue };
        if cell.replacement.as_ref().is_some_and(|replacement| replacement.old == node.node.node) {
            subjects.insert(format!("cell {id}"));
            subjects.extend(cell.last_operation_id.map(|operation| format!("operation {operation} on {id}")));
        }
    }

    subjects
}

/// Returns whether a host seems to have died since its last report. An agent reports a failed process quickly, so the
/// sign is a process that is down although it was last reported as ready, while no node of the host answers.
pub fn has_stopped_answering(
    host: &ObservedHost,
    down_subjects: &BTreeSet<String>,
    is_observed: impl Fn(&CellId) -> bool,
) -> bool {
    let Some(report) = &host.report else { return false };
    let is_down_unnoticed = |(name, subject): &(String, String)| {
        down_subjects.contains(subject) && report.process(name).is_some_and(|process| process.is_ready)
    };

    let mut observed_nodes = host.record.nodes_desired_to_run().filter(|node| is_observed(&node.cell));
    observed_nodes.all(|node| down_subjects.contains(&format!("node {}", node.name())))
        && processes(host).iter().any(is_down_unnoticed)
}

pub fn is_process_down(problem: &DetectedProblem) -> bool {
    use ProblemKind::{ControlPlaneDown, NodeDown, RouterDown, WorkerDown};
    matches!(problem.kind, ControlPlaneDown | NodeDown | RouterDown | WorkerDown)
}

/// Returns whether the absence or the replacement of a host can fully explain a problem. It cannot explain a failed
/// disk, for example, or the unsaved writes of an expelled node, which need their own remedies.
fn can_follow_from_host(problem: &DetectedProblem) -> bool {
    use ProblemKind::{CopiesMissing, HealthUnknown, NodeNotReady, OperationStuck};
    let has_own_remedy = [WRITES_MISSING_IMPACT, SHARD_DISK_SHORTAGE_IMPACT].contains(&problem.tenant_impact.as_str());
    let is_transitional = matches!(problem.kind, CopiesMissing | HealthUnknown | NodeNotReady | OperationStuck);
    (is_process_down(problem) || is_transitional) && !has_own_remedy
}

/// Removes the problems of `subjects` that follow from `cause`, and adds them to its description and its impact.
/// `cause` gets the highest of their severities, and the remedies of stuck operations.
pub fn fold_consequences(
    cause: &mut DetectedProblem,
    subjects: &BTreeSet<String>,
    problems: &mut Vec<DetectedProblem>,
) {
    let (consequences, others): (Vec<_>, Vec<_>) = std::mem::take(problems)
        .into_iter()
        .partition(|problem| subjects.contains(&problem.subject) && can_follow_from_host(problem));
    *problems = others;

    let down_processes = consequences.iter().filter(|problem| is_process_down(problem));
    let down_subjects: Vec<_> = down_processes.map(|problem| problem.subject.as_str()).collect();
    if !down_subjects.is_empty() {
        cause.description += &format!("; not answering: {}", down_subjects.join(", "));
    }

    for problem in &consequences {
        cause.severity = cause.severity.max(problem.severity);
        if !is_process_down(problem) {
            cause.description += &format!("; {}: {}", problem.subject, problem.description);
        }

        if problem.kind == ProblemKind::OperationStuck {
            cause.remediation = match cause.remediation == WAIT_FOR_REPLACEMENT {
                true => problem.remediation.clone(),
                false => format!("{}; {}", problem.remediation, cause.remediation),
            };
        }

        let impact = &problem.tenant_impact;
        if impact.starts_with("none") || cause.tenant_impact.contains(impact.as_str()) {
            continue;
        }
        cause.tenant_impact = match cause.tenant_impact == NO_IMPACT_WHILE_OTHERS_RUN {
            true => impact.clone(),
            false => format!("{}; {impact}", cause.tenant_impact),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::{super::outage, *};
    use crate::hosts::apply::tests::serving_hosts;
    use bulkhead_api::health::Severity;

    #[test]
    fn dead_host_absorbs_only_what_follows_from_it() {
        let host = serving_hosts().0.remove(0);
        let router = format!("router {}:9001", host.record.address);
        let unrelated = vec![
            warning(ProblemKind::NodeDown, "node c1-2", "", "", ""),
            warning(ProblemKind::DiskFailed, "node c1-1", "", "", ""),
            warning(ProblemKind::NodeDown, "node c1-1", "", WRITES_MISSING_IMPACT, ""),
            outage(ProblemKind::CellDown, "cell c1", "", "", ""),
        ];
        let mut problems = unrelated.clone();
        problems.push(warning(ProblemKind::NodeDown, "node c1-1", "", NO_IMPACT_WHILE_OTHERS_RUN, ""));
        problems.push(outage(ProblemKind::RouterDown, &router, "", "requests fail", ""));

        let mut cause = down_host_problem(&host.name, "down");
        fold_consequences(&mut cause, &subjects_of_host(&host, &BTreeMap::new()), &mut problems);

        assert_eq!(problems, unrelated);
        assert_eq!((cause.severity, cause.tenant_impact.as_str()), (Severity::Outage, "requests fail"));
        assert_eq!(cause.description, format!("down; not answering: node c1-1, {router}"));
        assert!(cause.remediation.ends_with("bulkhead host replace h1"));
    }

    #[test]
    fn host_is_not_suspected_if_its_agent_has_reported_the_failure() {
        let mut host = serving_hosts().0.remove(0);
        let down_subjects = BTreeSet::from(["node c1-1".to_owned()]);
        assert!(has_stopped_answering(&host, &down_subjects, |_| true));
        assert!(!has_stopped_answering(&host, &BTreeSet::new(), |_| true));

        for process in &mut host.report.as_mut().expect("serving").processes {
            process.is_ready = false;
        }
        assert!(!has_stopped_answering(&host, &down_subjects, |_| true));
    }

    #[test]
    fn remedy_of_a_stuck_operation_is_kept() {
        let remedy_after_folding = |remedy: &str| {
            let mut cause = warning(ProblemKind::HostDown, "host h1", "", "", remedy);
            let mut problems = vec![warning(ProblemKind::OperationStuck, "operation 7 on c1", "", "none", "look")];
            fold_consequences(&mut cause, &BTreeSet::from(["operation 7 on c1".to_owned()]), &mut problems);
            cause.remediation
        };

        assert_eq!(remedy_after_folding(WAIT_FOR_REPLACEMENT), "look");
        assert_eq!(remedy_after_folding("reboot"), "look; reboot");
    }
}
