//! Detects problems that affect a whole cell.

use super::{DetectedProblem, outage, warning};
use crate::{
    context::health::FreshnessMarkerFailures,
    directory::{record::Cell, rules::cell::format_time},
    limits::{DISK_ROLLBACK_REPORT_DURATION, JOB_FAILURES_BEFORE_REPORT},
    monitoring::record::ProbeHistory,
};
use bulkhead_api::{
    CellState, ClosedBy,
    health::{ProblemKind, Severity},
};
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{IndexRecovery, MemberRole},
};

/// Returns the problems of a cell as a whole. `outage_reason` is set if none of its nodes is serving requests.
pub fn check_cell(
    id: &CellId,
    cell: &Cell,
    outage_reason: Option<&str>,
    differing_builds: Option<&str>,
) -> Vec<DetectedProblem> {
    let subject = format!("cell {id}");
    let mut problems = Vec::new();
    if let Some(reason) = outage_reason {
        let remediation = format!("find the stopped nodes with `bulkhead cell show {id}`, and start them");
        problems.push(outage(
            ProblemKind::CellDown,
            &subject,
            format!("not serving requests: {reason}"),
            "all requests of its accounts fail",
            remediation,
        ));
    }

    match &cell.state {
        CellState::Failed { reason } => problems.push(warning(
            ProblemKind::CellFailed,
            &subject,
            format!("stamping failed: {reason}"),
            "none; the cell has no accounts",
            format!("retry with `bulkhead cell resume {id}`, or remove the cell with `bulkhead cell teardown {id}`"),
        )),
        CellState::Closed { by: ClosedBy::Certificate { reason } } => problems.push(warning(
            ProblemKind::CellClosed,
            &subject,
            format!("closed to new accounts: {reason}"),
            "none",
            format!("bulkhead cell certify {id} --certificate FILE"),
        )),
        CellState::Requested
        | CellState::Provisioning
        | CellState::Forming
        | CellState::Certifying
        | CellState::Active
        | CellState::Closed { .. }
        | CellState::Draining
        | CellState::Dismantling { .. }
        | CellState::Retired
        | CellState::Lost => {}
    }

    // Report a node replacement as missing chunk copies. The new node cannot report its missing copies until it has
    // compared its disks with the index.
    if let Some(replacement) = &cell.replacement {
        let description = format!("node {id}-{} is being replaced", replacement.old);
        let remediation = format!("wait; `bulkhead cell show {id}` shows the progress");
        problems.push(warning(
            ProblemKind::CopiesMissing,
            &subject,
            description,
            "none while the other nodes are running",
            remediation,
        ));
    }

    if let Some(differing_builds) = differing_builds {
        let remediation = "check `bulkhead rollout status`; if no rollout is running, run `bulkhead rollout start`";
        problems.push(warning(
            ProblemKind::BuildsDiffer,
            &subject,
            format!("its nodes run different builds: {differing_builds}"),
            "none",
            remediation,
        ));
    }

    problems
}

/// Reports that a recovered cell keeps some accounts out of service, because the recovery has not checked those
/// accounts yet.
pub fn unfinished_recovery_problem(id: &CellId) -> DetectedProblem {
    let description = "out of service until the cell's recovery has checked them";
    let remediation = format!("bulkhead cell recover {id}");
    outage(
        ProblemKind::RequestsFailing,
        &format!("some accounts of cell {id}"),
        description,
        "their requests fail",
        remediation,
    )
}

/// Reports a recent recovery of the cell that no operator requested. The cell performs such a recovery when its nodes
/// were started from older snapshots of their disks. It can be recognised by having no expelled nodes.
pub fn check_disk_rollback(id: &CellId, recovery: &IndexRecovery, now: Timestamp) -> Option<DetectedProblem> {
    (recovery.expelled.is_empty() && now < recovery.at.plus(DISK_ROLLBACK_REPORT_DURATION)).then(|| {
        let impact = format!("their changes after {} may be missing", format_time(recovery.last_change_at));
        let remediation = format!("bulkhead cell recover {id}");
        warning(
            ProblemKind::CellFailed,
            &format!("cell {id}"),
            "its nodes were started from older disks",
            &impact,
            remediation,
        )
    })
}

pub fn check_freshness_marker_writes(id: &CellId, failures: &FreshnessMarkerFailures) -> Option<DetectedProblem> {
    (failures.count >= JOB_FAILURES_BEFORE_REPORT).then(|| {
        warning(
            ProblemKind::JobFailing,
            &format!("freshness markers of cell {id}"),
            format!("they cannot be written: {}", failures.last_error),
            "none, but a start from older disk snapshots could lose changes unnoticed",
            "check that the cell and the directory accept writes",
        )
    })
}

/// Extends the description of each problem about a down or wiped node to say that the node is a voter, if it is one.
/// Does nothing if all nodes of the cell are voters.
pub fn annotate_down_voters(cell: &CellId, roles: &[MemberRole], problems: &mut [DetectedProblem]) {
    let voters: Vec<_> =
        roles.iter().filter(|role| role.is_voter).map(|role| format!("{cell}-{}", role.node)).collect();
    if voters.len() == roles.len() {
        return;
    }

    for problem in
        problems.iter_mut().filter(|problem| matches!(problem.kind, ProblemKind::NodeDown | ProblemKind::NodeWiped))
    {
        if voters.iter().any(|name| problem.subject == format!("node {name}")) {
            problem.description += &format!("; it is a voter, and the cell needs a majority of {}", voters.join(", "));
        }
    }
}

/// Reports a cell whose probes fail, unless one of the known `problems` already explains the failures.
pub fn check_probes(
    cell: &CellId,
    history: &ProbeHistory,
    problems: &[DetectedProblem],
    now: Timestamp,
) -> Option<DetectedProblem> {
    let subject = format!("cell {cell}");
    let explains_probe_failures = |problem: &DetectedProblem| {
        problem.severity == Severity::Outage
            && problem.kind != ProblemKind::RequestsFailing
            && (problem.subject == subject || problem.kind == ProblemKind::RouterDown)
    };

    let breach = history.current_outage(now).filter(|_| !problems.iter().any(explains_probe_failures))?;
    let description = format!("probes are failing: {}", breach.symptom);
    let remediation = "check `bulkhead slo` and the log of that router or node";
    if history.counts_by_day.values().all(|day| day.failed == day.requests) {
        let remediation = "allow the control plane to reach the routers' s3 port, or set probe_seconds = 0";
        return Some(warning(
            ProblemKind::ProbesFailing,
            &subject,
            description,
            "not known; no probe has ever succeeded",
            remediation,
        ));
    }

    Some(outage(
        ProblemKind::ProbesFailing,
        &subject,
        description,
        "requests fail in the same way as the probes",
        remediation,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_772_323_200_000);

    #[test]
    fn failing_probes_are_reported_only_if_no_other_outage_explains_them() {
        use crate::directory::command::probes::{ProbeCounts, ProbeResults};
        let cell = "c1".parse().expect("a valid name");
        let mut history = ProbeHistory::default();
        for time in [NOW.minus(crate::limits::PROBE_FAILURE_REPORT_AFTER), NOW] {
            history.add(
                time,
                ProbeResults {
                    counts: ProbeCounts { requests: 4, failed: 4, slow: 0 },
                    symptom: Some("503".into()),
                    cause: None,
                },
            );
        }

        let with_outage_of = |subject| {
            check_probes(&cell, &history, &[outage(ProblemKind::CellDown, subject, "", "", "")], NOW)
                .map(|problem| problem.kind)
        };
        assert_eq!((with_outage_of("cell c1"), with_outage_of("cell c2")), (None, Some(ProblemKind::ProbesFailing)));
    }
}
