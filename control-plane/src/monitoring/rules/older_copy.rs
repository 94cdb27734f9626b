//! Reports an older copy as one problem, in place of its consequences.

use super::{DetectedProblem, action_needed::PAUSED_RULES_SUBJECT, warning};
use crate::directory::record::target_claims::{TargetClaims, TargetRole};
use bulkhead_api::health::ProblemKind;

/// Changes `problems`, and returns the summary of the backups to show.
pub fn report(claims: &TargetClaims, problems: &mut Vec<DetectedProblem>, backup_summary: String) -> String {
    problems.extend(claims.has_unreadable_revocations.then(unreadable_revocations_problem));
    let (problem, summary) = match claims.role {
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

fn unreadable_revocations_problem() -> DetectedProblem {
    warning(
        ProblemKind::OlderCopy,
        "revocations",
        "accounts were suspended, because their latest revocations in the backup target need a newer backup key, or \
         are damaged",
        "their requests fail until the revocations can be read",
        "run `bulkhead recovery-file unpack FILE DIR` with the newest recovery file, and the command that it prints; \
         to accept that revoked access may work again, run `bulkhead account resume ACCOUNT`",
    )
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
