//! Reports an older copy as one problem, in place of its consequences.

use super::{DetectedProblem, action_needed::PAUSED_RULES_SUBJECT, warning};
use crate::directory::record::target_claims::TargetRole;
use bulkhead_api::health::ProblemKind;

/// Changes `problems`, and returns the summary of the backups to show.
pub fn report(role: TargetRole, problems: &mut Vec<DetectedProblem>, backup_summary: String) -> String {
    let (problem, summary) = match role {
        TargetRole::Writer => return backup_summary,
        TargetRole::OlderCopy => (Some(older_copy_problem()), "nothing is backed up, because this is an older copy"),
        TargetRole::Detached => (None, "nothing is backed up, because this is a test that is detached from the target"),
    };

    let consequences = [
        ProblemKind::AccountBackupMissing,
        ProblemKind::AccountBackupOld,
        ProblemKind::BackupTargetUnusable,
        ProblemKind::DrillFailedOrOverdue,
    ];
    problems.retain(|other| !consequences.contains(&other.kind) && !other.subject.starts_with(PAUSED_RULES_SUBJECT));
    problems.extend(problem);
    summary.into()
}

fn older_copy_problem() -> DetectedProblem {
    warning(
        ProblemKind::OlderCopy,
        "backups",
        "this is an older copy: another copy has written to the backup target since this one last did",
        "recent changes may be missing; backups, replication, webhooks and scheduled deletions are paused",
        "if this is now the real one, run `bulkhead backup take-over`; if it is a test, run `bulkhead backup detach`",
    )
}
