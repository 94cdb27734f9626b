//! The health of a standalone cell. It has one node and one disk, so the usual impacts and remedies do not apply.

use super::{DetectedProblem, NO_IMPACT_WHILE_OTHERS_RUN, outage, warning};
use crate::limits::health::STANDALONE_FREE_PERCENT_MIN;
use bulkhead_api::health::ProblemKind;
use bulkhead_model::{CellId, api::cell::DiskStatus, text};
use std::time::Duration;

pub const GROW_ADVICE: &str = "delete objects, or grow the server into a fleet (docs/operators/growing.md)";
const RESTORE_ADVICE: &str = "restore the backups on a new server (docs/operators/backups.md)";

/// Returns the notice that is shown for as long as the cell is in service.
pub fn one_copy_notice(cell: &CellId) -> String {
    format!("cell {cell} keeps only one copy of its data, and does not survive the loss of its disk")
}

/// Returns the bytes that uploads can still use, if the node reports its free space.
pub fn usable_bytes(disk: &DiskStatus) -> Option<u64> {
    if disk.full { Some(0) } else { disk.free_bytes.map(|free| free.saturating_sub(disk.reserve_bytes)) }
}

/// Reports a disk that is full or nearly full, or that will be full after `time_left`.
pub fn disk_space_problem(
    cell: &CellId,
    stored_bytes: u64,
    disk: &DiskStatus,
    time_left: Option<Duration>,
) -> Option<DetectedProblem> {
    let usable_bytes = usable_bytes(disk)?;
    let subject = format!("cell {cell}");
    let remediation = format!("enlarge the disk, which needs no command; or remove other files from it, {GROW_ADVICE}");
    if usable_bytes == 0 {
        let impact = "uploads are refused; reads and deletes work";
        return Some(outage(ProblemKind::DiskFull, &subject, "its disk is full", impact, remediation));
    }

    // Other programs may fill the disk of a cell that stores little, so a share alone would warn too late.
    let share_min = stored_bytes.saturating_add(usable_bytes) / 100 * STANDALONE_FREE_PERCENT_MIN;
    let is_nearly_full = usable_bytes < share_min.max(disk.reserve_bytes);
    let state = match time_left {
        Some(time_left) => format!("will be full in about {}", text::format_duration(time_left)),
        None if is_nearly_full => "is nearly full".to_owned(),
        None => return None,
    };

    let description = format!("its disk {state} ({} left)", text::format_bytes(usable_bytes));
    Some(warning(ProblemKind::DiskFull, &subject, description, "none yet", remediation))
}

/// Rewrites a problem of a standalone cell, its node or its host, so that it assumes no other node.
pub fn adapt(problem: &mut DetectedProblem) {
    if problem.tenant_impact == NO_IMPACT_WHILE_OTHERS_RUN {
        problem.tenant_impact = "requests may fail until this is fixed".into();
    }

    problem.remediation = match problem.kind {
        ProblemKind::CellDown | ProblemKind::HostDown | ProblemKind::NodeDown => {
            format!("check the log of `bulkhead server`, and restart it; if its disk is lost, {RESTORE_ADVICE}")
        }
        ProblemKind::DiskFailed => format!(
            "check the kernel log; if the disk is defective, stop the server and copy its directory to another disk, \
             or {RESTORE_ADVICE}"
        ),
        ProblemKind::DiskSlow => "stop other programs that use the disk".into(),
        ProblemKind::IndexDamaged | ProblemKind::NodeWiped => format!("there is no other copy, so {RESTORE_ADVICE}"),
        ProblemKind::NodeNotReady => "wait; if this persists, check the log of `bulkhead server`".into(),
        ProblemKind::CopiesMissing => {
            problem.description = "some chunks are missing or damaged".into();
            problem.tenant_impact = "the objects that need those chunks cannot be read".into();
            "wait for a repair from the backups, if there are any; `bulkhead cell damaged` lists the objects".into()
        }
        _ => return,
    };
}

#[cfg(test)]
mod tests {
    use super::{
        super::{NodeReports, node_problems},
        *,
    };
    use crate::{cell_client::disks::tests::node_response, cells::rules::replacement::tests::node_status};
    use bulkhead_api::health::Severity;
    use bulkhead_model::{NodeId, Timestamp, api::cell::DiskCondition};

    fn cell_id() -> CellId {
        "standalone".parse().expect("a valid name")
    }

    #[test]
    fn filling_disk_is_a_warning_and_full_disk_is_an_outage() {
        let healthy_disk = node_response(1, 0, 0).storage.expect("present").disk_totals;
        for (stored_bytes, free_bytes, time_left, expected) in [
            (0, 20, None, None),
            (0, 19, None, Some(Severity::Warning)),
            (800, 210, None, None),
            (800, 210, Some(Duration::from_hours(1)), Some(Severity::Warning)),
            (950, 60, None, Some(Severity::Warning)),
            (0, 10, None, Some(Severity::Outage)),
        ] {
            let disk = DiskStatus { free_bytes: Some(free_bytes), reserve_bytes: 10, ..healthy_disk.clone() };
            let problem = disk_space_problem(&cell_id(), stored_bytes, &disk, time_left);
            assert_eq!(problem.map(|problem| problem.severity), expected, "{stored_bytes} stored, {free_bytes} free");
        }
    }

    #[test]
    fn advice_does_not_assume_other_nodes() {
        let mut storage = node_response(1, 0, 0).storage.expect("present");
        storage.disk_totals.condition = DiskCondition::Failed { reason: "EIO".into() };
        storage.missing_copies = 1;

        for status in [Ok(node_status(1, 1, &[1], &[])), Err("refused".to_owned())] {
            let reports = NodeReports {
                node: NodeId(1),
                status,
                storage: Some(storage.clone()),
                slow_disk_operations: vec!["sync".into()],
                jobs: None,
                write_recovery: None,
            };

            let mut problems = node_problems(&cell_id(), &reports, false, Timestamp(0));
            assert!(!problems.is_empty());
            problems.iter_mut().for_each(adapt);
            for problem in problems {
                assert!(!problem.remediation.contains("bulkhead node"), "{problem:?}");
                assert!(!problem.tenant_impact.starts_with("none"), "{problem:?}");
            }
        }
    }
}
