//! Plans the waves (stages) of a rollout and decides its next step, without I/O. After each wave, the upgraded
//! processes are observed for a period called the *bake*.
//!
//! Processes restart one at a time, and only if [`find_stop_blocker`] allows it.

pub mod comparison;
mod rollback;

use crate::{
    directory::{
        record::{
            Cell,
            rollout::{BuildRollout, Restart, RolloutState, UpdatedProcess, Wave},
        },
        rules::cell,
    },
    limits::rollouts::{
        MEMORY_LEAK_FACTOR, MEMORY_LEAK_MARGIN_BYTES, RESTART_DURATIONS_KEPT, RESTART_TIMEOUT_FACTOR,
        RESTART_TIMEOUT_MAX, RESTART_TIMEOUT_MIN,
    },
    provision::{
        restart_safety::find_stop_blocker,
        rollout_provisioner::{Process, ProcessGroup},
    },
    settings::rules::waves,
};
use bulkhead_api::CellState;
use bulkhead_hosting::protocol::{RunningProcess, node_name};
use bulkhead_model::{
    CellId, NodeId, Timestamp,
    text::{format_bytes, format_duration},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[derive(Debug, Clone, Copy)]
pub struct FleetStatus<'a> {
    pub processes: &'a [Process],
    pub cells: &'a [(CellId, Cell)],
    /// The voters of the control plane.
    pub voters: &'a [NodeId],
    /// Describes other work that the rollout must wait for, because it is restarting processes or must not be
    /// interrupted.
    pub blocking_work: Option<&'a str>,
    pub now: Timestamp,
    /// When this node became the leader. No progress is made without a leader, so deadlines are counted from this time
    /// at the earliest.
    pub leader_since: Timestamp,
    /// The time that the restarting process may need to scan its disks. It extends the restart timeout, which is based
    /// on earlier restarts, possibly of nodes with less data.
    pub disk_scan_allowance: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutAction {
    Nothing,
    Wait(String),
    /// Store this rollout record, and optionally add a step description to the rollout's operation.
    UpdateRecord(Box<BuildRollout>, Option<String>),
    StampCell {
        cell: CellId,
        template: CellId,
    },
    RemoveCell(CellId),
    /// Every process in the wave is upgraded. Monitor them, using this cell for synthetic requests.
    Bake(Option<CellId>),
}

/// Plans the waves for a fleet. Given a cell, `certification_cell_name` returns the name of a temporary cell in which
/// to certify the build for that cell's blueprint, or `None` if no certification is needed.
pub fn plan_waves(
    cells: &[(CellId, Cell)],
    mut certification_cell_name: impl FnMut(&Cell) -> Option<CellId>,
) -> Vec<Wave> {
    let mut cells: Vec<_> = cells.iter().filter(|(_, cell)| cell::is_routed(&cell.state)).collect();
    // Upgrade small cells first, but put cells without tenants last, because they reveal little about a build.
    cells.sort_by_key(|(id, cell)| (cell.account_count == 0, cell.account_count, id));

    let mut blueprints = BTreeSet::new();
    let (first_cell_per_blueprint, other_cells): (Vec<_>, Vec<_>) =
        cells.iter().partition(|(_, cell)| blueprints.insert(&cell.blueprint_hash));
    let certification_wave = |(template, cell): &&&(CellId, Cell)| {
        Some(Wave::NewCell { cell: certification_cell_name(cell)?, template_cell: template.clone() })
    };
    let mut waves: Vec<Wave> = first_cell_per_blueprint.iter().filter_map(certification_wave).collect();

    for (id, cell) in first_cell_per_blueprint.iter().copied() {
        let process = cell.nodes.last().map(|node| node_name(id, node.node));
        waves.extend(process.map(|process| Wave::FirstNode { cell: id.clone(), process }));
        waves.push(Wave::Cells(vec![id.clone()]));
    }

    let mut other_cells = other_cells.iter().map(|(id, _)| id.clone());
    let mut planned_count = first_cell_per_blueprint.len();
    // The last wave of cells is `Wave::OtherCells`. It does not list its cells, because it also includes those that are
    // stamped in the meantime.
    for end in waves::wave_boundaries(cells.len()).filter(|end| *end < cells.len()) {
        let wave: Vec<_> = other_cells.by_ref().take(end.saturating_sub(planned_count)).collect();
        planned_count += wave.len();
        waves.extend((!wave.is_empty()).then_some(Wave::Cells(wave)));
    }

    waves.extend([Wave::OtherCells, Wave::Routers, Wave::ControlPlane]);
    waves
}

pub fn next_action(rollout: &BuildRollout, fleet_status: &FleetStatus<'_>) -> RolloutAction {
    match &rollout.state {
        RolloutState::AwaitingFinish | RolloutState::Finished | RolloutState::RolledBack { .. } => {
            RolloutAction::Nothing
        }
        RolloutState::RollingBack { reason } => rollback::next_rollback_step(rollout, fleet_status, reason),
        RolloutState::Running | RolloutState::Paused => {
            if let Some(reason) = detect_crash_or_leak(rollout, fleet_status) {
                return start_rollback(rollout, reason);
            }

            match record_process_instances(rollout, fleet_status).or_else(|| check_restart(rollout, fleet_status)) {
                Some(rollout_action) => rollout_action,
                None if rollout.state == RolloutState::Paused => {
                    RolloutAction::Wait("waiting for `bulkhead rollout resume`".into())
                }
                None => next_upgrade_step(rollout, fleet_status),
            }
        }
    }
}

pub fn start_rollback(rollout: &BuildRollout, reason: String) -> RolloutAction {
    let step = format!("rolling back: {reason}");
    update_record(BuildRollout { state: RolloutState::RollingBack { reason }, ..rollout.clone() }, step)
}

/// Ends the current wave, which has passed.
pub fn finish_wave(rollout: &BuildRollout, summary: &str) -> RolloutAction {
    let Some((wave, remaining)) = rollout.waves.split_first() else { return RolloutAction::Nothing };
    update_record(
        BuildRollout { waves: remaining.into(), ..rollout.clone() },
        format!("checks passed for {wave}: {summary}"),
    )
}

fn update_record(rollout: BuildRollout, step: String) -> RolloutAction {
    RolloutAction::UpdateRecord(Box::new(BuildRollout { progress: step.clone(), ..rollout }), Some(step))
}

/// Returns the position of each upgraded process in [`BuildRollout::updated_processes`], which is the order in which
/// they were upgraded.
pub fn upgrade_order(rollout: &BuildRollout) -> BTreeMap<&str, usize> {
    rollout.updated_processes.iter().map(|updated_process| updated_process.process.as_str()).zip(0..).collect()
}

impl FleetStatus<'_> {
    fn processes_by_name(&self) -> BTreeMap<&String, &Process> {
        self.processes.iter().map(|process| (&process.name, process)).collect()
    }

    fn process(&self, name: &str) -> Option<&Process> {
        self.processes.iter().find(|process| process.name == name)
    }

    fn cell(&self, id: &CellId) -> Option<&Cell> {
        self.cells.iter().find(|(cell_id, _)| cell_id == id).map(|(_, cell)| cell)
    }

    /// Returns the other processes in the same group. A worker has no peers, because its jobs can resume later.
    fn peers(&self, process: &Process) -> impl Iterator<Item = &Process> {
        self.processes.iter().filter(move |other| {
            process.group != ProcessGroup::Workers && other.group == process.group && other.name != process.name
        })
    }

    /// Returns why a process cannot stop now, or `None` if it can. Data that is missing on peers with `ignored_build`
    /// is not waited for.
    fn stop_wait_reason(&self, process: &Process, ignored_build: Option<&str>) -> Option<String> {
        let to_peer = |peer: &Process| Process {
            has_all_chunk_replicas: peer.has_all_chunk_replicas
                || ignored_build.is_some_and(|build| peer.runs_build(build)),
            ..peer.clone()
        };
        let peers: Vec<_> = self.peers(process).filter(|peer| peer.can_take_over(self.voters)).map(to_peer).collect();
        let cell = if let ProcessGroup::Cell(id) = &process.group { self.cell(id) } else { None };

        find_stop_blocker(process, &peers, cell, self.voters.len()).map(|blocker| format!("waiting for {blocker}"))
    }

    /// Returns why a process cannot be upgraded to `build` now, or `None` if it can.
    fn upgrade_wait_reason(&self, process: &Process, build: &str) -> Option<String> {
        // Do not spread a build that may be the reason why a peer is not ready.
        let unready_peer = self.peers(process).find(|peer| peer.runs_build(build) && !peer.is_serving());
        expected_down_reason(process)
            .or_else(|| self.stop_wait_reason(process, None))
            .or_else(|| unready_peer.map(|peer| format!("waiting for {} to be ready", peer.name)))
            .or_else(|| {
                (!process.has_rollout_build).then(|| format!("waiting for the build to arrive at {}", process.name))
            })
    }

    fn restart_record(&self, process: &Process) -> Option<Restart> {
        let instance = process.running.as_ref().map(|running| running.instance.clone());
        Some(Restart { process: process.name.clone(), instance, since: self.now })
    }
}

fn expected_down_reason(process: &Process) -> Option<String> {
    process
        .is_expected_down
        .then(|| format!("waiting for {}, which is stopped or on an unreachable machine", process.name))
}

/// Detects a crash or a memory leak in an upgraded process. Either causes an immediate rollback, without any
/// statistical test.
fn detect_crash_or_leak(rollout: &BuildRollout, fleet_status: &FleetStatus<'_>) -> Option<String> {
    // Memory use is compared only within a cell, whose nodes have the same work and the same caches.
    let mut old_nodes = BTreeMap::<&CellId, Vec<&Process>>::new();
    for process in
        fleet_status.processes.iter().filter(|process| process.is_ready && !process.runs_build(&rollout.build))
    {
        if let ProcessGroup::Cell(cell) = &process.group {
            old_nodes.entry(cell).or_default().push(process);
        }
    }

    let processes = fleet_status.processes_by_name();
    rollout.updated_processes.iter().find_map(|UpdatedProcess { process: name, instance }| {
        let process = processes.get(name).filter(|process| !process.is_expected_down)?;
        let recorded_instance = instance
            .as_ref()
            .filter(|recorded_instance| process.last_stopped_instance.as_ref() != Some(recorded_instance))?;
        let current = process.running.as_ref();
        let Some(current) = current.filter(|current| {
            current.instance == *recorded_instance || current.instance.boot_id != recorded_instance.boot_id
        }) else {
            return Some(format!("{name} has crashed"));
        };

        let ProcessGroup::Cell(cell) = &process.group else { return None };
        let old_peers = old_nodes.get(cell)?.iter().filter(|peer| peer.name != *name);
        let max_old_bytes = old_peers.filter_map(|peer| Some(peer.running.as_ref()?.memory_bytes)).max()?;
        let has_memory_leak = current.memory_bytes > max_old_bytes * MEMORY_LEAK_FACTOR + MEMORY_LEAK_MARGIN_BYTES;
        let new_memory = format_bytes(current.memory_bytes);
        let old_memory = format_bytes(max_old_bytes);
        has_memory_leak.then(|| {
            format!("{name} uses {new_memory} of memory, while nodes with the old build use at most {old_memory}")
        })
    })
}

/// Records which execution (instance) of each upgraded process is running. If the instance changes later, the process
/// has crashed, and even a new leader can detect that.
fn record_process_instances(rollout: &BuildRollout, fleet_status: &FleetStatus<'_>) -> Option<RolloutAction> {
    let processes = fleet_status.processes_by_name();
    let with_instance = |updated_process: &UpdatedProcess| {
        let process = processes
            .get(&updated_process.process)
            .filter(|process| !process.is_expected_down && process.runs_build(&rollout.build));
        UpdatedProcess {
            instance: process.and_then(|process| Some(process.running.clone()?.instance)),
            ..updated_process.clone()
        }
    };

    let updated_processes: Vec<_> = rollout.updated_processes.iter().map(with_instance).collect();
    (updated_processes != rollout.updated_processes)
        .then(|| RolloutAction::UpdateRecord(Box::new(BuildRollout { updated_processes, ..rollout.clone() }), None))
}

fn check_restart(rollout: &BuildRollout, fleet_status: &FleetStatus<'_>) -> Option<RolloutAction> {
    let Restart { process: name, instance: old_instance, since } = rollout.restart.as_ref()?;
    let mut next = BuildRollout { restart: None, ..rollout.clone() };
    let Some(process) = fleet_status.process(name) else {
        return Some(update_record(next, format!("{name} was removed")));
    };
    let elapsed = Duration::from_millis(fleet_status.now.0.saturating_sub(since.max(&fleet_status.leader_since).0));
    if process.runs_build(&rollout.build) && process.is_ready {
        next.recent_restart_seconds.insert(0, elapsed.as_secs());
        next.recent_restart_seconds.truncate(RESTART_DURATIONS_KEPT);
        return Some(update_record(next, format!("upgraded {name}")));
    }

    let typical_timeout = rollout
        .recent_restart_seconds
        .iter()
        .max()
        .map(|seconds| Duration::from_secs(*seconds) * RESTART_TIMEOUT_FACTOR);
    let timeout = typical_timeout.unwrap_or(RESTART_TIMEOUT_MAX).clamp(RESTART_TIMEOUT_MIN, RESTART_TIMEOUT_MAX);
    let timeout = timeout + fleet_status.disk_scan_allowance * RESTART_TIMEOUT_FACTOR;
    let is_new_instance =
        |running: &RunningProcess| old_instance.as_ref().is_some_and(|old_instance| *old_instance != running.instance);

    Some(match &process.running {
        // A single-node control plane cannot roll itself back, so the helper process that restarted it starts the old
        // build again if the new one fails. Detect that here.
        Some(running)
            if process.group == ProcessGroup::ControlPlane
                && running.build != rollout.build
                && is_new_instance(running) =>
        {
            start_rollback(rollout, format!("{name} reverted to its old build; check its log"))
        }
        None if process.started_with_build.as_ref() == Some(&rollout.build) && !process.is_expected_down => {
            start_rollback(rollout, format!("{name} exited right after starting; check its log"))
        }
        _ if elapsed > timeout => {
            start_rollback(rollout, format!("{name} is not ready after {}", format_duration(timeout)))
        }
        _ => RolloutAction::Wait(format!("waiting for {name} to be ready")),
    })
}

fn is_in_wave(wave: &Wave, process: &Process) -> bool {
    match (wave, &process.group) {
        (Wave::NewCell { .. }, _) => false,
        (Wave::FirstNode { process: first, .. }, _) => *first == process.name,
        (Wave::Cells(cells), group) => matches!(group, ProcessGroup::Cell(cell) if cells.contains(cell)),
        (Wave::OtherCells, group) => matches!(group, ProcessGroup::Cell(_)),
        (Wave::Routers, group) => *group == ProcessGroup::Routers,
        (Wave::ControlPlane, group) => *group == ProcessGroup::ControlPlane,
    }
}

/// The processes that the current wave has yet to restart.
fn pending_processes<'a>(rollout: &BuildRollout, processes: &'a [Process]) -> Vec<&'a Process> {
    // When no wave remains, select all processes that still have the old build: the workers, and those that joined the
    // fleet during the rollout.
    let members = processes.iter().filter(|process| rollout.waves.first().is_none_or(|wave| is_in_wave(wave, process)));
    let upgraded = upgrade_order(rollout);
    members
        .filter(|process| !process.runs_build(&rollout.build) && !upgraded.contains_key(process.name.as_str()))
        .collect()
}

/// Returns the cells whose node statuses the next step depends on. Other nodes are not queried, and count as not ready.
pub fn cells_to_query(rollout: &BuildRollout, processes: &[Process]) -> BTreeSet<CellId> {
    let cells_with = |matches: &dyn Fn(&Process) -> bool| -> BTreeSet<CellId> {
        let cell =
            |process: &Process| if let ProcessGroup::Cell(cell) = &process.group { Some(cell.clone()) } else { None };
        processes.iter().filter(|process| matches(process)).filter_map(cell).collect()
    };

    let upgraded_processes = upgrade_order(rollout);
    let upgraded_cells = cells_with(&|process| {
        process.runs_build(&rollout.build)
            || rollout.is_restarting(&process.name)
            || upgraded_processes.contains_key(process.name.as_str())
    });

    // A rollback starts with the nodes that are down, in any cell, so all upgraded cells must be queried.
    if matches!(rollout.state, RolloutState::RollingBack { .. }) {
        return upgraded_cells;
    }

    let cells_with_both_builds = &upgraded_cells & &cells_with(&|process| !process.runs_build(&rollout.build));
    let current_processes = [
        pending_processes(rollout, processes).first().map(|next| &next.name),
        rollout.updated_processes.last().map(|last| &last.process),
        if let Some(Wave::FirstNode { process, .. }) = rollout.waves.first() { Some(process) } else { None },
    ];

    &cells_with_both_builds
        | &cells_with(&|process| {
            rollout.is_restarting(&process.name) || current_processes.contains(&Some(&process.name))
        })
}

fn next_upgrade_step(rollout: &BuildRollout, fleet_status: &FleetStatus<'_>) -> RolloutAction {
    let wave = rollout.waves.first();
    if let Some(Wave::NewCell { cell, template_cell: template }) = wave {
        return next_certification_cell_step(rollout, fleet_status, cell, template);
    }
    if let Some(blocker) = fleet_status.blocking_work {
        return RolloutAction::Wait(format!("waiting for {blocker}"));
    }

    let remaining = pending_processes(rollout, fleet_status.processes);
    // Finish one group of processes before starting the next. Within a group, restart a process that is already down
    // first, because that costs no availability, and the leader last.
    let group = remaining.first().map(|process| &process.group);
    let remaining = remaining.into_iter().filter(|process| Some(&process.group) == group);
    let is_unreachable_worker = |process: &Process| process.is_expected_down && process.group == ProcessGroup::Workers;

    if let Some(process) =
        remaining.min_by_key(|process| (is_unreachable_worker(process), process.is_ready, process.is_leader))
    {
        if let Some(reason) = fleet_status.upgrade_wait_reason(process, &rollout.build) {
            return RolloutAction::Wait(reason);
        }
        let mut next = BuildRollout { restart: fleet_status.restart_record(process), ..rollout.clone() };
        next.updated_processes.push(UpdatedProcess { process: process.name.clone(), instance: None });
        return update_record(next, format!("restarting {}", process.name));
    }

    match wave {
        Some(wave) => next_bake_step(rollout, fleet_status, wave),
        None if rollout.has_new_data_format && !rollout.criteria.finishes_automatically => update_record(
            BuildRollout { state: RolloutState::AwaitingFinish, ..rollout.clone() },
            "every process runs the build; run `bulkhead rollout finish` to enable its new data formats".into(),
        ),
        None => update_record(
            BuildRollout { state: RolloutState::Finished, ..rollout.clone() },
            "every process runs the build".into(),
        ),
    }
}

fn next_certification_cell_step(
    rollout: &BuildRollout,
    fleet_status: &FleetStatus<'_>,
    id: &CellId,
    template: &CellId,
) -> RolloutAction {
    match fleet_status.cell(id).map(|cell| &cell.state) {
        None if fleet_status.cell(template).is_none() => {
            start_rollback(rollout, format!("cell {template} no longer exists"))
        }
        None => {
            match fleet_status.processes.iter().find(|process| !process.has_rollout_build && !process.is_expected_down)
            {
                Some(process) => RolloutAction::Wait(format!("waiting for the build to arrive at {}", process.name)),
                None => RolloutAction::StampCell { cell: id.clone(), template: template.clone() },
            }
        }
        Some(state) if cell::is_being_stamped(state) => {
            RolloutAction::Wait(format!("the new cell {id} is {}", cell::state_name(state)))
        }
        Some(CellState::Failed { reason }) => start_rollback(
            rollout,
            format!(
                "the new cell {id} has failed: {reason}. If the fleet has no room for another cell, use --no-new-cell"
            ),
        ),
        Some(state) => start_rollback(rollout, format!("the new cell {id} is {}", cell::state_name(state))),
    }
}

fn next_bake_step(rollout: &BuildRollout, fleet_status: &FleetStatus<'_>, wave: &Wave) -> RolloutAction {
    let last_upgraded = rollout.updated_processes.last().and_then(|last| fleet_status.process(&last.process));
    let last_upgraded = last_upgraded.filter(|process| is_in_wave(wave, process));
    let observed_process = match wave {
        // The process of this wave is monitored even if it already ran the new build and was therefore not restarted.
        Wave::FirstNode { process, .. } => fleet_status.process(process),
        Wave::NewCell { .. } | Wave::Cells(_) | Wave::OtherCells | Wave::Routers | Wave::ControlPlane => last_upgraded,
    };

    let Some(observed_process) = observed_process else {
        return RolloutAction::UpdateRecord(
            Box::new(BuildRollout { waves: rollout.waves[1..].into(), ..rollout.clone() }),
            None,
        );
    };

    // Wait only for processes that are intentionally down, and not for those that are merely not ready. The bake checks
    // readiness itself, so that a build that keeps its node from becoming ready is rejected for its errors.
    if let Some(reason) = fleet_status.peers(observed_process).chain([observed_process]).find_map(expected_down_reason)
    {
        return RolloutAction::Wait(reason);
    }

    RolloutAction::Bake(match &observed_process.group {
        ProcessGroup::Cell(cell) => Some(cell.clone()),
        ProcessGroup::Routers => {
            fleet_status.cells.iter().find(|(_, cell)| cell::is_routed(&cell.state)).map(|(id, _)| id.clone())
        }
        ProcessGroup::ControlPlane | ProcessGroup::Workers => None,
    })
}

#[cfg(test)]
pub(crate) mod tests;
