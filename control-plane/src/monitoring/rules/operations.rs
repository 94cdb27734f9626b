//! Operations, rollouts and moves that make no progress.

use super::{Found, outage, warning};
use crate::{
    directory::record::{
        OperationRecord,
        moves::{CopyRecord, MoveRecord},
        rollout::{BuildRollout, RolloutState},
    },
    limits::{BAKE_SECONDS_MAX, OPERATION_STUCK, TROUBLE_AFTER, rollouts::ROLLBACK_SHOWN},
};
use bulkhead_api::{OperationKind, OperationState, health::Kind};
use bulkhead_model::{AccountId, CellId, Timestamp, error_text::StepKind, text};
use bulkhead_moves::{Move, Step};
use std::time::Duration;

/// Operations that have stopped moving, or say that they cannot go on.
pub fn of_operation(id: u64, operation: &OperationRecord, now: Timestamp) -> Option<Found> {
    let last = operation.steps.last().map_or(operation.began, |step| step.at);
    let at = operation.steps.last().map_or("", |step| step.what.as_str());
    // A wave may be watched for a day.
    let bake = if operation.kind == OperationKind::RollOut { BAKE_SECONDS_MAX } else { 0 };
    let patience = OPERATION_STUCK + Duration::from_secs(bake);
    let has_failed = StepKind::from_text(at) == StepKind::Blocked;
    let has_stopped = last.plus(patience) < now;
    (operation.state == OperationState::Running && (has_failed || has_stopped)).then(|| {
        let minutes = now.0.saturating_sub(last.0) / 60_000;
        let what = if has_failed {
            format!("the operation {at}")
        } else {
            format!("no progress for {}; last step: {at}", text::count(minutes, "minute"))
        };
        warning(
            Kind::OperationStuck,
            &format!("operation {id} on {}", operation.target),
            what,
            "none",
            format!("bulkhead operation show {id}"),
        )
    })
}

/// A build that was taken back, for a day or until the next rollout.
pub fn of_rollout(rollout: &BuildRollout, operation: Option<&OperationRecord>, now: Timestamp) -> Option<Found> {
    let (what, tenants) = match &rollout.state {
        RolloutState::RollingBack { why } => {
            (format!("being rolled back: {why}"), "requests may be affected until the rollback finishes")
        }
        RolloutState::RolledBack { why } if now < operation?.steps.last()?.at.plus(ROLLBACK_SHOWN) => {
            (format!("rolled back: {why}"), "none")
        }
        RolloutState::RolledBack { .. }
        | RolloutState::Running
        | RolloutState::Paused
        | RolloutState::Done
        | RolloutState::Finished => return None,
    };
    Some(warning(Kind::BuildTakenBack, &format!("build {}", rollout.build), what, tenants, "bulkhead rollout status"))
}

/// A move that does not go on. From its fence until it is settled, the account is not served.
pub fn of_move(account: AccountId, record: &MoveRecord, now: Timestamp) -> Option<Found> {
    let Move { from, to, step, .. } = &record.state;
    let trouble = record.trouble.as_deref();
    let subject = format!("move of account {account} from {from} to {to}");
    let help = "bulkhead account moves";
    let what = format!("the move cannot go on: {}", trouble.unwrap_or("no worker is running it"));
    match step {
        Step::Copying => trouble.map(|_| warning(Kind::OperationStuck, &subject, what, "none", help)),
        Step::Fencing | Step::Switched { .. } | Step::Resuming { .. } => {
            (record.since.plus(TROUBLE_AFTER) < now).then(|| {
                outage(
                    Kind::OperationStuck,
                    &subject,
                    what,
                    "the account's requests may be refused with SlowDown",
                    help,
                )
            })
        }
        Step::Done { .. } | Step::Failed { .. } => None,
    }
}

/// A kept copy or a removed standby that needs a decision, or cannot be deleted.
pub fn of_copy(account: AccountId, cell: &CellId, record: &CopyRecord, now: Timestamp) -> Option<Found> {
    let trouble = record.trouble.as_ref().filter(|_| record.phase().is_none())?;
    let subject = format!("copy of account {account} in {cell}");
    if record.needs_decision() {
        let impact = "the account may lack writes that this copy has";
        return Some(warning(Kind::OperationStuck, &subject, trouble.clone(), impact, "bulkhead account moves"));
    }

    let is_overdue = record.until.plus(OPERATION_STUCK) < now;
    let what = is_overdue.then(|| format!("expired, but not deleted yet: {trouble}"))?;
    Some(warning(
        Kind::OperationStuck,
        &subject,
        what,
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
    fn an_operation_is_stuck_when_its_last_step_is_old() {
        let operation = |at| OperationRecord {
            kind: OperationKind::StampCell,
            target: "c3".into(),
            state: OperationState::Running,
            steps: vec![OperationStep { at, what: "forming".into() }],
            began: Timestamp(0),
            by: String::new(),
        };
        assert_eq!(of_operation(7, &operation(NOW), NOW), None);
        let stuck = of_operation(7, &operation(NOW.minus(OPERATION_STUCK * 2)), NOW).expect("it does not move");
        assert!(stuck.what.contains("forming"), "{stuck:?}");
        let mut failing = operation(NOW);
        failing.steps[0].what = "cannot go on: no disk".into();
        assert!(of_operation(7, &failing, NOW).is_some_and(|stuck| stuck.what.contains("no disk")));
    }
}
