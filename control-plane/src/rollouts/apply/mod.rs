//! Applies rollout commands to the directory. The leader chooses each step, and this module checks that it is still
//! valid.
//!
//! Every replica stores the step texts written here, so they must be identical in all builds.

#[cfg(test)]
mod tests;

use super::command::RolloutCommand;
use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        read,
        record::rollout::{BuildRollout, Proof, RolloutState as State},
    },
    limits::rollouts::PROOFS_KEPT,
};
use bulkhead_api::{OperationKind, OperationState};
use bulkhead_model::CellId;
use bulkhead_replica::StoreError;

pub fn run(set: &mut ChangeSet<'_>, command: RolloutCommand) -> Decision {
    let known = read::rollout(set.view)?;
    let who = set.who();
    let (known, state, step) = match (command, known) {
        (RolloutCommand::ProveBuild(proof), _) => {
            prove(set, proof)?;
            return Ok(Done::Ok);
        }
        (RolloutCommand::StartRollout(new), known) => return start(set, *new, known),
        (_, None) => return refused("no rollout has been started; start one with `bulkhead rollout start`"),
        (RolloutCommand::StepRollout { next, step }, Some(known)) => return take_step(set, &known, *next, step),
        (RolloutCommand::PauseRollout, Some(known)) => (known, State::Paused, format!("paused by {who}")),
        (RolloutCommand::ResumeRollout, Some(known)) => (known, State::Running, format!("resumed by {who}")),
        (RolloutCommand::FinishRollout, Some(known)) => (known, State::Finished, format!("finished by {who}")),
        (RolloutCommand::RollBackRollout, Some(known)) => {
            (known, State::RollingBack { why: format!("requested by {who}") }, format!("rollback started by {who}"))
        }
    };
    let build = &known.build;
    match (&known.state, &state) {
        (State::RollingBack { .. }, State::RollingBack { .. }) => return Ok(Done::Ok),
        (from, to) if from == to => return Ok(Done::Ok),
        (State::Finished, State::RollingBack { .. }) if known.has_new_format => {
            return refused(format!(
                "cannot roll back: build {build} writes formats that the previous build cannot read; roll out a build that supports them"
            ));
        }
        (State::Running, State::Paused) | (State::Paused, State::Running) => {}
        (State::Done, State::Finished) | (_, State::RollingBack { .. }) => {}
        (_, State::Finished) => return refused(format!("cannot finish: build {build} has not reached every process")),
        (_, _) => {
            return refused(format!(
                "the rollout of {build} is over or is rolling back; see `bulkhead rollout status`"
            ));
        }
    }
    set.note_change_of(format!("rollout of {build}"));
    let mut next = BuildRollout { state, progress: step.clone(), ..known.clone() };
    if next.state == State::Finished {
        next.state = State::Running;
        next.pace.finishes = true;
        // Restarts since the last wave say nothing about the build.
        next.reached.iter_mut().for_each(|reached| reached.instance = None);
    }
    store(set, &known, next, Some(step))
}

fn refused(why: impl Into<String>) -> Decision {
    Err(Refusal::Rollout { why: why.into() }.into())
}

fn start(set: &mut ChangeSet<'_>, new: BuildRollout, known: Option<BuildRollout>) -> Decision {
    if let Some(known @ BuildRollout { build, state, .. }) = &known {
        if matches!(state, State::Running | State::Paused) && *build == new.build {
            return Ok(Done::Operation { operation: known.operation });
        }
        if known.is_under_way() {
            return refused(format!(
                "the rollout of {build} is under way: wait for it, or run `bulkhead rollout rollback`"
            ));
        }
        if *state == State::Done {
            return refused(format!(
                "build {build} is still on trial; first run `bulkhead rollout finish` or `bulkhead rollout rollback`"
            ));
        }
    }
    let operation = set.begin_operation(OperationKind::RollOut, new.build.clone(), "begun")?;
    let (version, restart_seconds) = known.map(|known| (known.version, known.restart_seconds)).unwrap_or_default();
    set.note_change_of(format!("rollout of {}", new.build));
    set.put_rollout(&BuildRollout { operation, version: version + 1, restart_seconds, ..new });
    Ok(Done::Operation { operation })
}

fn take_step(set: &mut ChangeSet<'_>, known: &BuildRollout, next: BuildRollout, step: Option<String>) -> Decision {
    if next.version != known.version {
        return refused("the rollout has changed in the meantime");
    }
    if next.reached.len() > known.reached.len()
        && let Some((host, _)) = read::hosts::hosts(set.view)?.iter().find(|(_, host)| host.turn.is_out())
    {
        return refused(format!("host {host} is still out of service"));
    }
    store(set, known, next, step)
}

fn store(set: &mut ChangeSet<'_>, known: &BuildRollout, mut next: BuildRollout, step: Option<String>) -> Decision {
    let state = match &next.state {
        State::Running | State::Paused | State::RollingBack { .. } => OperationState::Running,
        State::Done | State::Finished => OperationState::Succeeded,
        State::RolledBack { why } => OperationState::Failed { why: format!("rolled back: {why}") },
    };
    if next.is_under_way() && !known.is_under_way() {
        next.operation = set.begin_operation(OperationKind::RollOut, next.build.clone(), &next.progress)?;
    } else if step.is_some() {
        set.note_operation(Some(next.operation), step, state)?;
    }
    if matches!(next.state, State::RollingBack { .. }) && next.state != known.state && !next.reached.is_empty() {
        let mut proofs = read::proofs(set.view)?;
        proofs.0.retain(|proof| proof.build != next.build || proof.certificate.is_some());
        set.put_proofs(&proofs);
    }
    set.put_rollout(&BuildRollout { version: known.version + 1, ..next });
    Ok(Done::Ok)
}

fn prove(set: &mut ChangeSet<'_>, proof: Proof) -> Result<(), StoreError> {
    let mut proofs = read::proofs(set.view)?;
    if proofs.lack(&proof) {
        proofs.0.retain(|known| (&known.build, &known.blueprint_hash) != (&proof.build, &proof.blueprint_hash));
        proofs.0.push(proof);
        proofs.0.drain(..proofs.0.len().saturating_sub(PROOFS_KEPT));
        set.put_proofs(&proofs);
    }
    Ok(())
}

/// Ends the wave of a cell that was stamped only to be certified, if `id` is that cell. Returns whether it is.
pub fn end_trial(set: &mut ChangeSet<'_>, id: &CellId, proof: Option<Proof>) -> Result<bool, StoreError> {
    let Some(known) = read::rollout(set.view)?.filter(|rollout| rollout.tries(id)) else { return Ok(false) };
    let step = match proof {
        Some(proof) => prove(set, proof).map(|()| format!("certification passed; removing the temporary cell {id}"))?,
        None => format!("certification is not required; removing the temporary cell {id}"),
    };
    set.note_operation(Some(known.operation), Some(step), OperationState::Running)?;
    let waves = known.waves.iter().skip(1).cloned().collect();
    set.put_rollout(&BuildRollout { waves, version: known.version + 1, ..known });
    Ok(true)
}
