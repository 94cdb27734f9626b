//! Detects operations and account moves that make no progress, rollouts that were rolled back, and leftover copies of
//! accounts that need attention.

use super::{DetectedProblem, outage, warning};
use crate::{
    directory::record::{
        OperationRecord,
        moves::{CopyRecord, MoveRecord},
        rollout::{BuildRollout, RolloutState},
    },
    limits::{BAKE_SECONDS_MAX, OPERATION_STUCK_AFTER, STALL_REPORT_AFTER, rollouts::ROLLBACK_REPORT_DURATION},
};
use bulkhead_api::{OperationKind, OperationState, health::ProblemKind};
use bulkhead_model::{AccountId, CellId, Timestamp, text};
use bulkhead_transfer::{Move, MoveStep};
use std::time::Duration;

/// Reports an operation that has stopped making progress, or whose last step states that it cannot continue.
pub fn operation_problem(id: u64, operation: &OperationRecord, now: Timestamp) -> Option<DetectedProblem> {
    let last_step_at = operation.steps.last().map_or(operation.started_at, |step| step.at);
    let last_step = operation.steps.last().map_or("", |step| step.description.as_str());
    // The observation period (bake) after a rollout's wave can last up to a day.
    let bake_seconds = if operation.kind == OperationKind::RollOut { BAKE_SECONDS_MAX } else { 0 };
    let timeout = OPERATION_STUCK_AFTER + Duration::from_secs(bake_seconds);
    let is_blocked = operation.is_blocked();
    let is_stalled = last_step_at.plus(timeout) < now;

    (operation.state == OperationState::Running && (is_blocked || is_stalled)).then(|| {
        let minutes = now.0.saturating_sub(last_step_at.0) / 60_000;
        let description = if is_blocked {
            format!("the operation {last_step}")
        } else {
            format!("no progress for {}; last step: {last_step}", text::format_count(minutes, "minute"))
        };

        warning(
            ProblemKind::OperationStuck,
            &format!("operation {id} on {}", operation.target),
            description,
            "none",
            format!("bulkhead operation show {id}"),
        )
    })
}

/// Reports a build that was rolled back. The problem is shown for a day, unless another rollout starts earlier.
pub fn rollout_problem(
    rollout: &BuildRollout,
    operation: Option<&OperationRecord>,
    now: Timestamp,
) -> Option<DetectedProblem> {
    let (description, tenant_impact) = match &rollout.state {
        RolloutState::RollingBack { reason } => {
            (format!("being rolled back: {reason}"), "requests may be affected until the rollback finishes")
        }
        RolloutState::RolledBack { reason } if now < operation?.steps.last()?.at.plus(ROLLBACK_REPORT_DURATION) => {
            (format!("rolled back: {reason}"), "none")
        }
        RolloutState::RolledBack { .. }
        | RolloutState::Running
        | RolloutState::Paused
        | RolloutState::AwaitingFinish
        | RolloutState::Finished => return None,
    };

    Some(warning(
        ProblemKind::BuildRolledBack,
        &format!("build {}", rollout.build),
        description,
        tenant_impact,
        "bulkhead rollout status",
    ))
}

/// Reports a move that makes no progress. This is an outage from the time the source cell is fenced until the move
/// finishes or is undone, because the account is not served meanwhile.
pub fn move_problem(account: AccountId, record: &MoveRecord, now: Timestamp) -> Option<DetectedProblem> {
    let Move { from, to, step, .. } = &record.state;
    let last_error = record.last_error.as_deref();
    let subject = format!("move of account {account} from {from} to {to}");
    let remediation = "bulkhead account moves";
    let description = format!("the move cannot go on: {}", last_error.unwrap_or("no worker is running it"));

    match step {
        MoveStep::Copying => {
            last_error.map(|_| warning(ProblemKind::OperationStuck, &subject, description, "none", remediation))
        }
        MoveStep::Fencing | MoveStep::Switched { .. } | MoveStep::Resuming { .. } => {
            (record.step_entered_at.plus(STALL_REPORT_AFTER) < now).then(|| {
                outage(
                    ProblemKind::OperationStuck,
                    &subject,
                    description,
                    "the account's requests may be refused with SlowDown",
                    remediation,
                )
            })
        }
        MoveStep::Done { .. } | MoveStep::Failed { .. } => None,
    }
}

/// Reports an account's kept copy, or the copy left by a removed standby, if it needs an operator's decision or cannot
/// be deleted.
pub fn leftover_copy_problem(
    account: AccountId,
    cell: &CellId,
    record: &CopyRecord,
    now: Timestamp,
) -> Option<DetectedProblem> {
    let last_error = record.error_text().filter(|_| record.standby_phase().is_none())?;
    let subject = format!("copy of account {account} in {cell}");
    if record.needs_operator_decision() {
        let impact = "the account may lack writes that this copy has";
        return Some(warning(ProblemKind::OperationStuck, &subject, last_error, impact, "bulkhead account moves"));
    }

    let is_overdue = record.expires_at.plus(OPERATION_STUCK_AFTER) < now;
    let description = is_overdue.then(|| format!("expired, but not deleted yet: {last_error}"))?;
    Some(warning(
        ProblemKind::OperationStuck,
        &subject,
        description,
        "none, unless an object is unreadable",
        "bulkhead account moves",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::OperationStep;

    const NOW: Timestamp = Timestamp(1_772_323_200_000);

    #[test]
    fn operation_is_stuck_when_last_step_is_old() {
        let operation = |at| OperationRecord {
            kind: OperationKind::StampCell,
            target: "c3".into(),
            state: OperationState::Running,
            steps: vec![OperationStep { at, description: "forming".into() }],
            started_at: Timestamp(0),
            started_by: String::new(),
            last_step_kind: None,
        };

        assert_eq!(operation_problem(7, &operation(NOW), NOW), None);
        let stuck = operation_problem(7, &operation(NOW.minus(OPERATION_STUCK_AFTER * 2)), NOW)
            .expect("the operation has made no progress");
        assert!(stuck.description.contains("forming"), "{stuck:?}");

        let mut failing = operation(NOW);
        failing.steps[0].description = "cannot go on: no disk".into();
        assert!(operation_problem(7, &failing, NOW).is_some_and(|stuck| stuck.description.contains("no disk")));
    }
}
