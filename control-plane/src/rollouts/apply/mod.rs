//! Applies rollout commands to the directory. The leader chooses each step, and this module checks that it is still
//! valid.
//!
//! Every Raft replica generates and stores the texts that describe the steps, so those texts must be identical in all
//! builds.

#[cfg(test)]
mod tests;

use super::command::RolloutCommand;
use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        read,
        record::rollout::{BuildProof, BuildRollout, RolloutState as State},
    },
    limits::rollouts::BUILD_PROOFS_KEPT,
};
use bulkhead_api::{OperationKind, OperationState};
use bulkhead_model::CellId;
use bulkhead_raft_store::StoreError;

pub fn apply_rollout_command(changes: &mut ChangeSet<'_>, command: RolloutCommand) -> ApplyResult {
    let current = read::last_rollout(changes.view)?;
    let operator = changes.caller();
    let (current, state, step_description) = match (command, current) {
        (RolloutCommand::RecordBuildProof(proof), _) => {
            record_build_proof(changes, proof)?;
            return Ok(CommandResult::Ok);
        }
        (RolloutCommand::StartRollout(new), current) => return start(changes, *new, current),
        (_, None) => return reject("no rollout has been started; start one with `bulkhead rollout start`"),
        (RolloutCommand::UpdateRollout { next, step_description }, Some(current)) => {
            return update_rollout(changes, &current, *next, step_description);
        }
        (RolloutCommand::PauseRollout, Some(current)) => (current, State::Paused, format!("paused by {operator}")),
        (RolloutCommand::ResumeRollout, Some(current)) => (current, State::Running, format!("resumed by {operator}")),
        (RolloutCommand::FinishRollout, Some(current)) => (current, State::Finished, format!("finished by {operator}")),
        (RolloutCommand::RollBackRollout, Some(current)) => (
            current,
            State::RollingBack { reason: format!("requested by {operator}") },
            format!("rollback started by {operator}"),
        ),
    };

    let build = &current.build;
    match (&current.state, &state) {
        (State::RollingBack { .. }, State::RollingBack { .. }) => return Ok(CommandResult::Ok),
        (from, to) if from == to => return Ok(CommandResult::Ok),
        (State::Finished, State::RollingBack { .. }) if current.has_new_data_format => {
            return reject(format!(
                "cannot roll back: build {build} writes formats that the previous build cannot read; roll out a build \
                 that supports them"
            ));
        }
        (State::Running, State::Paused) | (State::Paused, State::Running) => {}
        (State::AwaitingFinish, State::Finished) | (_, State::RollingBack { .. }) => {}
        (_, State::Finished) => return reject(format!("cannot finish: build {build} has not reached every process")),
        (_, _) => {
            return reject(format!("the rollout of {build} is over or is rolling back; see `bulkhead rollout status`"));
        }
    }

    changes.audit_command(format!("rollout of {build}"));
    let mut next = BuildRollout { state, progress: step_description.clone(), ..current.clone() };
    if next.state == State::Finished {
        next.state = State::Running;
        next.criteria.finishes_automatically = true;
        // Forget which execution (instance) of each process was running, so that restarts since the last wave are not
        // counted as crashes of the build.
        next.updated_processes.iter_mut().for_each(|updated_process| updated_process.instance = None);
    }

    store_rollout(changes, &current, next, Some(step_description))
}

fn reject(reason: impl Into<String>) -> ApplyResult {
    Err(Rejection::RolloutConflict { reason: reason.into() }.into())
}

fn start(changes: &mut ChangeSet<'_>, new: BuildRollout, current: Option<BuildRollout>) -> ApplyResult {
    if let Some(current @ BuildRollout { build, state, .. }) = &current {
        if matches!(state, State::Running | State::Paused) && *build == new.build {
            return Ok(CommandResult::OperationStarted { operation: current.operation });
        }

        if current.is_in_progress() {
            return reject(format!(
                "the rollout of {build} is under way: wait for it, or run `bulkhead rollout rollback`"
            ));
        }

        if *state == State::AwaitingFinish {
            return reject(format!(
                "build {build} is still on trial; first run `bulkhead rollout finish` or `bulkhead rollout rollback`"
            ));
        }
    }

    let operation = changes.start_operation(OperationKind::RollOut, new.build.clone(), "begun")?;
    let (version, restart_seconds) =
        current.map(|current| (current.version, current.recent_restart_seconds)).unwrap_or_default();
    changes.audit_command(format!("rollout of {}", new.build));
    changes.put_rollout(&BuildRollout {
        operation,
        version: version + 1,
        recent_restart_seconds: restart_seconds,
        ..new
    });
    Ok(CommandResult::OperationStarted { operation })
}

fn update_rollout(
    changes: &mut ChangeSet<'_>,
    current: &BuildRollout,
    next: BuildRollout,
    step_description: Option<String>,
) -> ApplyResult {
    if next.version != current.version {
        return reject("the rollout has changed in the meantime");
    }

    if next.updated_processes.len() > current.updated_processes.len()
        && let Some((host, _)) =
            read::hosts::hosts(changes.view)?.iter().find(|(_, host)| host.maintenance_state.is_out_of_service())
    {
        return reject(format!("host {host} is still out of service"));
    }

    store_rollout(changes, current, next, step_description)
}

fn store_rollout(
    changes: &mut ChangeSet<'_>,
    current: &BuildRollout,
    mut next: BuildRollout,
    step_description: Option<String>,
) -> ApplyResult {
    let state = match &next.state {
        State::Running | State::Paused | State::RollingBack { .. } => OperationState::Running,
        State::AwaitingFinish | State::Finished => OperationState::Succeeded,
        State::RolledBack { reason } => OperationState::Failed { reason: format!("rolled back: {reason}") },
    };

    if next.is_in_progress() && !current.is_in_progress() {
        next.operation = changes.start_operation(OperationKind::RollOut, next.build.clone(), &next.progress)?;
    } else if step_description.is_some() {
        changes.update_operation(Some(next.operation), step_description, state)?;
    }

    if matches!(next.state, State::RollingBack { .. })
        && next.state != current.state
        && !next.updated_processes.is_empty()
    {
        let mut proofs = read::proven_builds(changes.view)?;
        proofs.0.retain(|proof| proof.build != next.build || proof.certificate_digest.is_some());
        changes.put_build_proofs(&proofs);
    }

    changes.put_rollout(&BuildRollout { version: current.version + 1, ..next });
    Ok(CommandResult::Ok)
}

fn record_build_proof(changes: &mut ChangeSet<'_>, proof: BuildProof) -> Result<(), StoreError> {
    let mut proofs = read::proven_builds(changes.view)?;
    if proofs.is_new_or_adds_certificate(&proof) {
        proofs
            .0
            .retain(|existing| (&existing.build, &existing.blueprint_hash) != (&proof.build, &proof.blueprint_hash));
        proofs.0.push(proof);
        proofs.0.drain(..proofs.0.len().saturating_sub(BUILD_PROOFS_KEPT));
        changes.put_build_proofs(&proofs);
    }

    Ok(())
}

/// If `id` is the temporary cell that the rollout created only to certify its build, records the build as proven and
/// finishes that cell's wave. Returns whether `id` is that cell.
pub fn finish_certification_cell_wave(
    changes: &mut ChangeSet<'_>,
    id: &CellId,
    proof: Option<BuildProof>,
) -> Result<bool, StoreError> {
    let Some(current) = read::last_rollout(changes.view)?.filter(|rollout| rollout.is_certification_cell(id)) else {
        return Ok(false);
    };
    let step_description = match proof {
        Some(proof) => record_build_proof(changes, proof)
            .map(|()| format!("certification passed; removing the temporary cell {id}"))?,
        None => format!("certification is not required; removing the temporary cell {id}"),
    };

    changes.update_operation(Some(current.operation), Some(step_description), OperationState::Running)?;
    let waves = current.waves.iter().skip(1).cloned().collect();
    changes.put_rollout(&BuildRollout { waves, version: current.version + 1, ..current });
    Ok(true)
}
