//! Detects problems of a node's disks, and of the chunks that the node should hold.

use super::{DetectedProblem, NO_IMPACT_WHILE_OTHERS_RUN, outage, warning};
use bulkhead_api::health::{ProblemKind, describe_repair_progress, describe_shard_disk_shortage};
use bulkhead_model::{
    api::cell::{DiskCondition, NodeDisk, NodeDiskState, NodeStorage, ShardDiskCounts},
    text,
};

pub(super) const SHARD_DISK_SHORTAGE_IMPACT: &str = "none yet; new data is not coded, so the cell fills up faster";

/// Returns the storage problems of the node named `node`. `slow_operations` lists the disk operations that are much
/// slower on this node than on the others.
pub(super) fn storage_problems(node: &str, storage: &NodeStorage, slow_operations: &[String]) -> Vec<DetectedProblem> {
    let subject = &format!("node {node}");
    let mut problems = match storage.disks.len() {
        0 | 1 => single_disk_problems(node, &storage.disk_totals.condition, slow_operations),
        _ => storage.disks.iter().filter_map(|disk| disk_problem(node, disk)).collect(),
    };

    let shard_disk_problem = storage.shard_disks.and_then(|disks| shard_disk_shortage_problem(node, disks));
    problems.extend(super::space::node_problem(node, storage));

    // Every node checks for missing chunks after it starts. Report that check as a repair only if it has found some, or
    // if a disk is out of service.
    let has_disk_out_of_service = storage.disks.iter().any(|disk| !disk.state.is_in_service());
    let is_repairing =
        storage.repair_progress.is_some_and(|progress| has_disk_out_of_service || progress.missing_bytes > 0);
    let is_repair_waiting_for_disk =
        shard_disk_problem.as_ref().is_some_and(|detected_problem| detected_problem.kind == ProblemKind::CopiesMissing);

    if storage.chunks_without_intact_copy > 0 {
        let description =
            format!("there is no intact copy of {}", text::format_count(storage.chunks_without_intact_copy, "chunk"));
        problems.push(outage(
            ProblemKind::DataUnreadable,
            subject,
            description,
            "objects cannot be read",
            "bulkhead cell damaged",
        ));
    } else if !is_repair_waiting_for_disk && (storage.missing_copies > 0 || is_repairing) {
        let describe_count =
            || format!("rebuilding {}", text::format_count(storage.missing_copies, "missing chunk copy"));
        let description = storage.repair_progress.map_or_else(describe_count, describe_repair_progress);
        problems.push(warning(
            ProblemKind::CopiesMissing,
            subject,
            description,
            "none",
            "wait for the repair to finish",
        ));
    }

    problems.extend(shard_disk_problem);
    problems
}

fn shard_disk_shortage_problem(node: &str, disks: ShardDiskCounts) -> Option<DetectedProblem> {
    let (kind, first_action) = if disks.writable < disks.needed {
        (ProblemKind::CopiesMissing, "replace the failed disk")
    } else {
        (ProblemKind::DiskFull, "free disk space")
    };
    let remediation = format!("{first_action}, or run bulkhead disk add {node} MOUNT_POINT");
    Some(warning(
        kind,
        &format!("node {node}"),
        describe_shard_disk_shortage(disks)?,
        SHARD_DISK_SHORTAGE_IMPACT,
        remediation,
    ))
}

fn disk_problem(node: &str, disk: &NodeDisk) -> Option<DetectedProblem> {
    let path = &disk.path;
    let replace_command = match (disk.has_index, disk.state.is_in_service()) {
        (true, _) => format!("bulkhead node replace {node}"),
        (false, true) => format!("bulkhead disk replace {node} {path} --with NEW_MOUNT_POINT"),
        (false, false) => format!("mount a new disk in its place, then run bulkhead disk replace {node} {path}"),
    };

    let (kind, state, first_action) = match disk.state {
        NodeDiskState::Healthy => return None,
        NodeDiskState::Slow => {
            (ProblemKind::DiskSlow, "is slow", "stop other programs that use it; if there are none: ")
        }
        NodeDiskState::Starting => (ProblemKind::NodeNotReady, "is starting", "wait; if this persists: "),
        NodeDiskState::Suspect => {
            (ProblemKind::DiskFailed, "has returned errors", "check the kernel log; if they recur: ")
        }
        NodeDiskState::Hung => (ProblemKind::DiskFailed, "is hung", "check the kernel log; if it does not recover: "),
        NodeDiskState::Missing => (ProblemKind::DiskFailed, "is missing", "mount it again; if it is lost: "),
        NodeDiskState::Failed => (ProblemKind::DiskFailed, "has failed", ""),
        NodeDiskState::Offline | NodeDiskState::Unknown => (ProblemKind::DiskFailed, "is out of service", ""),
    };

    let reason = disk.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let tenant_impact = if kind == ProblemKind::DiskSlow { "slower requests" } else { NO_IMPACT_WHILE_OTHERS_RUN };
    let description = format!("disk {path} {state}{reason}");
    Some(warning(kind, &format!("node {node}"), description, tenant_impact, format!("{first_action}{replace_command}")))
}

/// Returns the disk problems of a node that has one disk.
fn single_disk_problems(node: &str, condition: &DiskCondition, slow_operations: &[String]) -> Vec<DetectedProblem> {
    let subject = &format!("node {node}");
    let replace_command = &format!("bulkhead node replace {node}");
    let failure = match condition {
        DiskCondition::Healthy => None,
        DiskCondition::Suspect { reason } => Some(format!("its disk has failed before: {reason}")),
        DiskCondition::Failed { reason } => Some(format!("its disk no longer accepts writes: {reason}")),
    };

    let mut problems = Vec::from_iter(failure.map(|description| {
        warning(ProblemKind::DiskFailed, subject, description, NO_IMPACT_WHILE_OTHERS_RUN, replace_command)
    }));

    for description in slow_operations {
        let remediation = format!("stop other programs that use the disk; if there are none: {replace_command}");
        problems.push(warning(
            ProblemKind::DiskSlow,
            subject,
            format!("its disk is slow ({description})"),
            "slower requests",
            remediation,
        ));
    }

    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::api::cell::RepairProgress;

    #[test]
    fn too_few_shard_disks_are_reported() {
        let problem_for = |writable, with_free_space| {
            shard_disk_shortage_problem(
                "c1-2",
                ShardDiskCounts { needed: 3, writable, with_free_space, is_all_possible_repair_done: true },
            )
        };
        assert_eq!(problem_for(4, 3), None);
        assert!(problem_for(2, 2).is_some_and(
            |problem| problem.kind == ProblemKind::CopiesMissing && problem.remediation.starts_with("replace")
        ));

        assert!(problem_for(3, 2).is_some_and(
            |problem| problem.kind == ProblemKind::DiskFull && problem.description.contains("2 data disks")
        ));
    }

    #[test]
    fn hung_disk_is_reported_with_replace_command() {
        for (has_index, command) in [(false, "disk replace c1-2 /d/3"), (true, "node replace c1-2")] {
            let disk = NodeDisk { path: "/d/3".into(), state: NodeDiskState::Hung, has_index, ..NodeDisk::default() };
            let problem = disk_problem("c1-2", &disk).expect("a problem");
            assert!(
                problem.description == "disk /d/3 is hung" && problem.remediation.ends_with(command),
                "{problem:?}"
            );
        }
    }

    #[test]
    fn time_until_full_redundancy_is_shown_only_if_known() {
        let progress =
            RepairProgress { missing_bytes: 7_200 << 20, bytes_per_second: 1 << 20, seconds_left: Some(7_200) };
        assert!(describe_repair_progress(progress).ends_with("at 1.0 MiB/s; full redundancy in about 2h"));
        assert!(describe_repair_progress(RepairProgress { seconds_left: None, ..progress }).ends_with("not known yet"));
    }
}
