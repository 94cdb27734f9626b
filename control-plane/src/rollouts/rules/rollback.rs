//! Decides the next step of a rollback, without I/O.

use super::{FleetStatus, RolloutAction, update_record, upgrade_order};
use crate::{
    directory::{
        record::rollout::{BuildRollout, RolloutState, Wave},
        rules::cell,
    },
    provision::rollout_provisioner::Process,
};

/// Rolls back processes that are down first, and then the others in reverse order of their upgrade.
pub(super) fn next_rollback_step(
    rollout: &BuildRollout,
    fleet_status: &FleetStatus<'_>,
    reason: &str,
) -> RolloutAction {
    if let Some(Wave::NewCell { cell: id, .. }) = rollout.waves.first()
        && fleet_status.cell(id).is_some_and(|cell| cell::may_be_dismantled(&cell.state, true))
    {
        return RolloutAction::RemoveCell(id.clone());
    }

    let order = upgrade_order(rollout);
    let position = |process: &Process| order.get(process.name.as_str()).copied();
    let has_new_build = |process: &&Process| {
        let runs_new_build_unexpectedly = || {
            process.runs_build(&rollout.build)
                && !process.is_expected_down
                && rollout.desired_build(&process.name, None) != rollout.build
        };
        position(process).is_some() || (runs_new_build_unexpectedly() && !rollout.is_restarting(&process.name))
    };

    let next_process = fleet_status
        .processes
        .iter()
        .filter(has_new_build)
        .max_by_key(|process| (!process.is_ready, !process.has_all_chunk_replicas, position(process)));

    let restarting = rollout.restart.as_ref().filter(|restart| !rollout.has_updated(&restart.process));
    if let Some(process) = restarting.and_then(|restart| fleet_status.process(&restart.process)) {
        let has_old_build = process.runs_build(rollout.desired_build(&process.name, None));
        // If another process is down, this one may be unable to become ready for lack of a majority.
        let may_continue = process.is_ready || next_process.is_some_and(|next_process| !next_process.is_ready);
        if !(process.is_expected_down || has_old_build && may_continue) {
            return RolloutAction::Wait(format!("waiting for {} to be ready with its old build", process.name));
        }
    }

    let mut next_rollout = BuildRollout { restart: None, ..rollout.clone() };
    let Some(process) = next_process else {
        next_rollout.updated_processes.clear();
        next_rollout.state = RolloutState::RolledBack { reason: reason.into() };
        let step = match fleet_status.processes.iter().find(|process| process.is_expected_down) {
            Some(unreachable) => {
                format!("rolled back all reachable processes; run the rollback again when {} is back", unreachable.name)
            }
            None => "rolled back every process".into(),
        };

        return update_record(next_rollout, step);
    };

    // Do not wait for data that is missing on peers with the new build, because the build may be the cause.
    if process.is_ready
        && let Some(reason) = fleet_status.stop_wait_reason(process, Some(&rollout.build))
    {
        return RolloutAction::Wait(reason);
    }

    next_rollout.updated_processes.retain(|updated_process| updated_process.process != process.name);
    next_rollout.restart = fleet_status.restart_record(process);
    update_record(next_rollout, format!("restarting {} with its old build", process.name))
}
