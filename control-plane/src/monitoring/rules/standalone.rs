//! The health of a standalone cell. It has one node and one disk, so the usual impacts and remedies do not apply.

use super::{DetectedProblem, NO_IMPACT_WHILE_OTHERS_RUN};
use bulkhead_api::health::ProblemKind;
use bulkhead_model::CellId;

pub const GROW_ADVICE: &str = "delete objects, or grow the server into a fleet (docs/operators/growing.md)";
const RESTORE_ADVICE: &str = "restore the backups on a new server (docs/operators/backups.md)";

/// Returns the notice that is shown for as long as the cell is in service.
pub fn one_copy_notice(cell: &CellId) -> String {
    format!("cell {cell} keeps only one copy of its data, and does not survive the loss of its disk")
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
    use bulkhead_model::{NodeId, Timestamp, api::cell::DiskCondition};

    fn cell_id() -> CellId {
        "standalone".parse().expect("a valid name")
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
