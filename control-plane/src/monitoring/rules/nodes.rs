//! Detects problems of one node of a cell: its process, its disks, its clock and its jobs.

use super::{DetectedProblem, NO_IMPACT_WHILE_OTHERS_RUN, health_unknown_problem, outage, warning};
use crate::{directory::record::expelled::ExpelledWriteRecovery, limits::JOB_FAILURES_BEFORE_REPORT};
use bulkhead_api::health::ProblemKind;
use bulkhead_hosting::limits::CLOCK_SKEW_MAX;
use bulkhead_model::{
    CellId, NodeId, Timestamp,
    api::cell::{JobState, JobStatus, NodeJobs, NodeStatus, NodeStorage, ROOT_KEY_UNUSABLE_COUNTER},
    text,
};

pub(super) const WRITES_MISSING_IMPACT: &str =
    "writes that only this node has are missing, including any from after the recovery";

/// The status reports of one node.
pub struct NodeReports {
    pub node: NodeId,
    pub status: Result<NodeStatus, String>,
    pub storage: Option<NodeStorage>,
    /// The operations for which the node's disk is much slower than those of the other nodes.
    pub slow_disk_operations: Vec<String>,
    pub jobs: Option<NodeJobs>,
    /// The progress of saving the writes that only this node has. `None` unless the directory records that a cell
    /// recovery has expelled the node.
    pub write_recovery: Option<ExpelledWriteRecovery>,
}

/// Returns the problems of one node. `is_being_replaced` is true if its replacement has already started.
pub fn node_problems(
    cell: &CellId,
    reports: &NodeReports,
    is_being_replaced: bool,
    now: Timestamp,
) -> Vec<DetectedProblem> {
    let name = format!("{cell}-{}", reports.node);
    let node = reports.node;
    let subject = format!("node {name}");
    let replace_command = format!("bulkhead node replace {cell}-{node}");
    let has_unsaved_writes =
        reports.write_recovery.as_ref().is_some_and(|write_recovery| *write_recovery != ExpelledWriteRecovery::Saved);
    let status = match &reports.status {
        Ok(status) if has_unsaved_writes && status.applied_index == 0 => {
            let description = "was expelled by a recovery, and has started without its index";
            let remediation = format!(
                "to save its writes, mount its index disk and restart it; to give them up: {replace_command} --lost"
            );
            return vec![warning(ProblemKind::NodeWiped, &subject, description, WRITES_MISSING_IMPACT, remediation)];
        }
        Ok(status) => status,
        Err(error) if has_unsaved_writes => {
            let description = format!("was expelled by a recovery, and does not answer: {error}");
            let remediation =
                format!("to save its writes: bulkhead node start {name}; to give them up: {replace_command} --lost");
            return vec![warning(ProblemKind::NodeDown, &subject, description, WRITES_MISSING_IMPACT, remediation)];
        }
        Err(reason) => {
            let remediation = format!("bulkhead node start {name}; if its machine or disk is lost: {replace_command}");
            return vec![warning(
                ProblemKind::NodeDown,
                &subject,
                format!("does not answer: {reason}"),
                NO_IMPACT_WHILE_OTHERS_RUN,
                remediation,
            )];
        }
    };

    let mut problems = Vec::new();
    if status.must_be_replaced {
        let remediation = if is_being_replaced {
            format!("wait; node {name} is already being replaced")
        } else {
            replace_command.clone()
        };

        problems.push(if status.is_expelled() {
            expelled_node_problem(&name, reports.write_recovery.as_ref(), remediation)
        } else {
            warning(
                ProblemKind::NodeWiped,
                &subject,
                "has lost its data and cannot rejoin the cell",
                NO_IMPACT_WHILE_OTHERS_RUN,
                remediation,
            )
        });
    } else if !status.ready {
        let description = format!("not ready: waiting for {}", status.readiness_blockers.join(", "));
        problems.push(not_ready_problem(&subject, description));
    }

    let Some(storage) = &reports.storage else {
        // A node whose disk status is unknown does not count as healthy.
        if problems.is_empty() {
            let description = "running, but not reporting its disk status";
            problems.push(not_ready_problem(&subject, description));
        }

        return problems;
    };

    problems.extend(super::disks::storage_problems(&name, storage, &reports.slow_disk_operations));
    let clock_skew_ms = storage.machine_time.unwrap_or(storage.now).0.abs_diff(now.0);
    if u128::from(clock_skew_ms) > CLOCK_SKEW_MAX.as_millis() {
        let description = format!(
            "its clock differs from the control plane's by {}",
            text::format_duration(std::time::Duration::from_millis(clock_skew_ms))
        );

        problems.push(warning(
            ProblemKind::ClockSkew,
            &subject,
            description,
            "none while most nodes have the correct time",
            "synchronise the machine's clock (NTP)",
        ));
    }

    match &reports.jobs {
        Some(jobs) => problems.extend(jobs.jobs.iter().filter_map(|job| job_problem(cell, &subject, job))),
        None if problems.is_empty() => {
            problems.push(health_unknown_problem(&subject, "the node does not report its background jobs"))
        }
        None => {}
    }

    problems
}

fn not_ready_problem(subject: &str, description: impl Into<String>) -> DetectedProblem {
    let remediation = "wait; if this persists, check the node's log";
    warning(ProblemKind::NodeNotReady, subject, description, NO_IMPACT_WHILE_OTHERS_RUN, remediation)
}

/// Reports an expelled node that is running and still has its index.
fn expelled_node_problem(
    name: &str,
    write_recovery: Option<&ExpelledWriteRecovery>,
    replace_advice: String,
) -> DetectedProblem {
    let subject = format!("node {name}");
    let expelled_description = "was expelled by a recovery and cannot rejoin the cell";
    match write_recovery {
        None => warning(ProblemKind::NodeWiped, &subject, expelled_description, WRITES_MISSING_IMPACT, replace_advice),
        Some(ExpelledWriteRecovery::Pending) => {
            let description = format!("{expelled_description}; its writes have not been saved yet");
            warning(
                ProblemKind::NodeWiped,
                &subject,
                description,
                WRITES_MISSING_IMPACT,
                "keep the node running while they are saved",
            )
        }
        Some(ExpelledWriteRecovery::Incomplete { reason, .. }) => {
            let description = format!("{expelled_description}; some of its writes cannot be saved yet: {reason}");
            let remediation = format!(
                "start all nodes of the cell with their disks, and wait for the next attempt; to give up these writes: \
                 bulkhead node stop {name}, then bulkhead node replace {name} --lost"
            );
            warning(ProblemKind::NodeWiped, &subject, description, WRITES_MISSING_IMPACT, remediation)
        }
        Some(ExpelledWriteRecovery::Saved) => {
            let description = format!("{expelled_description}; its writes have been saved");
            warning(
                ProblemKind::NodeWiped,
                &subject,
                description,
                "none, apart from any unsent writes that await a merge",
                replace_advice,
            )
        }
    }
}

/// Reports that a node has found `damage` in its copy of the index.
pub fn index_damage_problem(cell: &CellId, node: NodeId, damage: &str) -> DetectedProblem {
    let remediation = format!(
        "wait for the node to rebuild it, and start any node of cell {cell} that is down; if the nodes keep logging \
         \"cannot merge an intact index\", fail over the cell's accounts or restore them from a backup"
    );
    let description = format!("its index is damaged: {damage}");
    warning(
        ProblemKind::IndexDamaged,
        &format!("node {cell}-{node}"),
        description,
        "some requests to this node fail",
        remediation,
    )
}

fn job_problem(cell: &CellId, subject: &str, job: &JobStatus) -> Option<DetectedProblem> {
    // If a job has panicked, report it immediately. It does not run again, so it would never reach the failure
    // threshold.
    let has_panicked = job.state == JobState::Ended && job.consecutive_failures > 0;
    if job.consecutive_failures < JOB_FAILURES_BEFORE_REPORT && !has_panicked {
        return None;
    }

    let error = job.last_error.as_ref().map_or("", |error| error.reason.as_str());
    if job.progress.contains_key(ROOT_KEY_UNUSABLE_COUNTER) {
        let tenant_impact = "objects cannot be read or written, unless the node has the account's key in memory";
        let remediation =
            format!("restore access to the key in Vault; do not restart any node of cell {cell} until then");
        return Some(outage(ProblemKind::RootKeyUnusable, subject, error, tenant_impact, remediation));
    }

    let description = format!("job {} is failing: {error}", job.job);
    Some(warning(ProblemKind::JobFailing, subject, description, "none yet", format!("bulkhead cell jobs {cell}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_772_323_200_000);

    fn reports_with_only(status: Result<NodeStatus, String>) -> NodeReports {
        let slow_disk_operations = Vec::new();
        NodeReports { node: NodeId(2), status, storage: None, slow_disk_operations, jobs: None, write_recovery: None }
    }

    #[test]
    fn unresponsive_node_is_reported_with_start_command() {
        let cell: CellId = "c1".parse().expect("a valid name");
        let reports = reports_with_only(Err("refused".into()));
        let problems = node_problems(&cell, &reports, false, NOW);
        assert_eq!(problems.len(), 1);
        assert!(problems[0].remediation.contains("bulkhead node start c1-2"), "{problems:?}");
    }

    #[test]
    fn node_without_disk_status_is_not_healthy() {
        let cell: CellId = "c1".parse().expect("a valid name");
        let status = crate::cells::rules::replacement::tests::node_status(2, 1, &[1, 2, 3], &[]);
        let reports = reports_with_only(Ok(status));
        let problems = node_problems(&cell, &reports, false, NOW);
        assert!(matches!(&problems[..], [problem] if problem.description.contains("its disk status")), "{problems:?}");
    }

    #[test]
    fn job_is_reported_on_repeated_failure_panic_or_unusable_root_key() {
        let problem_kind = |state, failures, progress_keys: &[&str]| {
            let job = JobStatus {
                job: "root keys".into(),
                state,
                activity: String::new(),
                progress: progress_keys.iter().map(|key| ((*key).to_owned(), 1)).collect(),
                last_step_at: None,
                last_step_ms: None,
                next_step_at: None,
                consecutive_failures: failures,
                last_error: None,
            };

            job_problem(&"c1".parse().expect("a valid name"), "node c1-1", &job).map(|problem| problem.kind)
        };

        assert_eq!(problem_kind(JobState::Waiting, 1, &[]), None);
        assert_eq!(problem_kind(JobState::Waiting, JOB_FAILURES_BEFORE_REPORT, &[]), Some(ProblemKind::JobFailing));
        assert_eq!(problem_kind(JobState::Ended, 1, &[]), Some(ProblemKind::JobFailing));
        assert_eq!(
            problem_kind(JobState::Waiting, JOB_FAILURES_BEFORE_REPORT, &[ROOT_KEY_UNUSABLE_COUNTER]),
            Some(ProblemKind::RootKeyUnusable)
        );
    }
}
