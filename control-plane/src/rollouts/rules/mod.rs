//! Plans the waves of a rollout and decides its next step, without I/O.
//!
//! Processes restart one at a time, and only while their peers are ready and fully replicated, so no group loses two
//! AZs.

pub mod comparison;

use crate::{
    directory::{
        record::{
            Cell,
            rollout::{BuildRollout, Reached, Restart, RolloutState, Wave},
        },
        rules::cell,
    },
    limits::rollouts::{
        LEAK_BYTES, LEAK_TIMES, RESTART_PATIENCE_MAX, RESTART_PATIENCE_MIN, RESTART_TIMES, RESTARTS_KEPT,
    },
    provision::programs::{Group, Process},
    settings::rules::waves,
};
use bulkhead_api::CellState;
use bulkhead_hosting::wire::{Running, node_name};
use bulkhead_model::{
    CellId, Timestamp,
    text::{bytes, duration},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    pub processes: &'a [Process],
    pub cells: &'a [(CellId, Cell)],
    /// Other work that restarts processes at the moment, or must not be interrupted.
    pub busy: Option<&'a str>,
    pub now: Timestamp,
    /// When this node began to lead. Without a leader nothing was done, so no deadline runs before.
    pub leading_since: Timestamp,
    /// The time that the restarting process may need to read its disks. Restarts of emptier nodes do not predict it.
    pub disk_start_time: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    Nothing,
    Wait(String),
    /// Record this, with a step for the operation.
    Change(Box<BuildRollout>, Option<String>),
    Stamp {
        cell: CellId,
        like: CellId,
    },
    Remove(CellId),
    /// Every process in the wave is upgraded. Monitor them, using this cell for synthetic requests.
    Bake(Option<CellId>),
}

/// Whether a cell's nodes take part in rollouts.
pub fn takes_part(cell: &Cell) -> bool {
    cell::runs(&cell.state) && !cell::is_being_stamped(&cell.state)
}

/// The waves for a fleet. `new_cell` names the cell in which to certify the build for a cell's blueprint, if that is needed.
pub fn plan(cells: &[(CellId, Cell)], mut new_cell: impl FnMut(&Cell) -> Option<CellId>) -> Vec<Wave> {
    let mut cells: Vec<_> = cells.iter().filter(|(_, cell)| cell::is_routed(&cell.state)).collect();
    // Small cells first, but a cell without tenants shows little.
    cells.sort_by_key(|(id, cell)| (cell.accounts == 0, cell.accounts, id));
    let mut blueprints = BTreeSet::new();
    let (first, others): (Vec<_>, Vec<_>) = cells.iter().partition(|(_, cell)| blueprints.insert(&cell.blueprint_hash));
    let tried = |(like, cell): &&&(CellId, Cell)| Some(Wave::NewCell { cell: new_cell(cell)?, like: like.clone() });
    let mut waves: Vec<Wave> = first.iter().filter_map(tried).collect();
    for (id, cell) in first.iter().copied() {
        let process = cell.nodes.last().map(|node| node_name(id, node.node));
        waves.extend(process.map(|process| Wave::FirstNode { cell: id.clone(), process }));
        waves.push(Wave::Cells(vec![id.clone()]));
    }
    let mut others = others.iter().map(|(id, _)| id.clone());
    let mut planned = first.len();
    // The last wave is not listed: it also has the cells that are stamped until then.
    for end in waves::ends(cells.len()).filter(|end| *end < cells.len()) {
        let wave: Vec<_> = others.by_ref().take(end.saturating_sub(planned)).collect();
        planned += wave.len();
        waves.extend((!wave.is_empty()).then_some(Wave::Cells(wave)));
    }
    waves.extend([Wave::OtherCells, Wave::Routers, Wave::ControlPlane]);
    waves
}

pub fn next(rollout: &BuildRollout, facts: &Facts<'_>) -> Next {
    match &rollout.state {
        RolloutState::Done | RolloutState::Finished | RolloutState::RolledBack { .. } => Next::Nothing,
        RolloutState::RollingBack { why } => back(rollout, facts, why),
        RolloutState::Running | RolloutState::Paused => {
            if let Some(why) = harm(rollout, facts) {
                return turn_back(rollout, why);
            }
            match observe(rollout, facts).or_else(|| follow_restart(rollout, facts)) {
                Some(next) => next,
                None if rollout.state == RolloutState::Paused => {
                    Next::Wait("waiting for `bulkhead rollout resume`".into())
                }
                None => forward(rollout, facts),
            }
        }
    }
}

pub fn turn_back(rollout: &BuildRollout, why: String) -> Next {
    let step = format!("rolling back: {why}");
    change(BuildRollout { state: RolloutState::RollingBack { why }, ..rollout.clone() }, step)
}

/// Ends the current wave, which has passed.
pub fn end_wave(rollout: &BuildRollout, found: &str) -> Next {
    let Some((wave, left)) = rollout.waves.split_first() else { return Next::Nothing };
    change(BuildRollout { waves: left.into(), ..rollout.clone() }, format!("checks passed for {wave}: {found}"))
}

fn change(rollout: BuildRollout, step: String) -> Next {
    Next::Change(Box::new(BuildRollout { progress: step.clone(), ..rollout }), Some(step))
}

/// The position of each process in [`BuildRollout::reached`].
pub fn order_reached(rollout: &BuildRollout) -> BTreeMap<&str, usize> {
    rollout.reached.iter().map(|reached| reached.process.as_str()).zip(0..).collect()
}

impl Facts<'_> {
    fn by_name(&self) -> BTreeMap<&String, &Process> {
        self.processes.iter().map(|process| (&process.name, process)).collect()
    }

    fn process(&self, name: &str) -> Option<&Process> {
        self.processes.iter().find(|process| process.name == name)
    }

    fn cell(&self, id: &CellId) -> Option<&Cell> {
        self.cells.iter().find(|(known, _)| known == id).map(|(_, cell)| cell)
    }

    /// A worker does not wait for other workers, because its jobs can resume later.
    fn peers(&self, of: &Process) -> impl Iterator<Item = &Process> {
        self.processes
            .iter()
            .filter(move |other| of.group != Group::Workers && other.group == of.group && other.name != of.name)
    }

    /// Why a process cannot be restarted now.
    fn needs(&self, process: &Process) -> Option<String> {
        if process.is_excused {
            return Some(format!("waiting for {}, which is stopped or on an unreachable machine", process.name));
        }
        self.peers(process).find_map(Process::lacks)
    }

    fn restart(&self, process: &Process) -> Option<Restart> {
        let of = process.running.as_ref().map(|running| running.instance.clone());
        Some(Restart { process: process.name.clone(), of, since: self.now })
    }
}

/// A crash or a leak, which stops a rollout without statistics.
fn harm(rollout: &BuildRollout, facts: &Facts<'_>) -> Option<String> {
    // Only nodes of a cell have the same work and the same caches.
    let mut old = BTreeMap::<&CellId, Vec<&Process>>::new();
    for process in facts.processes.iter().filter(|process| process.is_ready && !process.runs(&rollout.build)) {
        if let Group::Cell(cell) = &process.group {
            old.entry(cell).or_default().push(process);
        }
    }
    let processes = facts.by_name();
    rollout.reached.iter().find_map(|Reached { process: name, instance }| {
        let process = processes.get(name).filter(|process| !process.is_excused)?;
        let first = instance.as_ref().filter(|first| process.stopped.as_ref() != Some(first))?;
        let now = process.running.as_ref();
        let Some(now) = now.filter(|now| now.instance == *first || now.instance.boot != first.boot) else {
            return Some(format!("{name} has crashed"));
        };
        let Group::Cell(cell) = &process.group else { return None };
        let old = old.get(cell)?.iter().filter(|peer| peer.name != *name);
        let largest = old.filter_map(|peer| Some(peer.running.as_ref()?.memory_bytes)).max()?;
        let leaks = now.memory_bytes > largest * LEAK_TIMES + LEAK_BYTES;
        let new = bytes(now.memory_bytes);
        let old = bytes(largest);
        leaks.then(|| format!("{name} uses {new} of memory, while nodes with the old build use at most {old}"))
    })
}

/// Records the instances that run the build, so that the next leader notices a crash too.
fn observe(rollout: &BuildRollout, facts: &Facts<'_>) -> Option<Next> {
    let processes = facts.by_name();
    let seen = |reached: &Reached| {
        let process =
            processes.get(&reached.process).filter(|process| !process.is_excused && process.runs(&rollout.build));
        Reached { instance: process.and_then(|process| Some(process.running.clone()?.instance)), ..reached.clone() }
    };
    let reached: Vec<_> = rollout.reached.iter().map(seen).collect();
    (reached != rollout.reached).then(|| Next::Change(Box::new(BuildRollout { reached, ..rollout.clone() }), None))
}

fn follow_restart(rollout: &BuildRollout, facts: &Facts<'_>) -> Option<Next> {
    let Restart { process: name, of, since } = rollout.restart.as_ref()?;
    let mut next = BuildRollout { restart: None, ..rollout.clone() };
    let Some(process) = facts.process(name) else { return Some(change(next, format!("{name} was removed"))) };
    let took = Duration::from_millis(facts.now.0.saturating_sub(since.max(&facts.leading_since).0));
    if process.runs(&rollout.build) && process.is_ready {
        next.restart_seconds.insert(0, took.as_secs());
        next.restart_seconds.truncate(RESTARTS_KEPT);
        return Some(change(next, format!("upgraded {name}")));
    }
    let usual = rollout.restart_seconds.iter().max().map(|seconds| Duration::from_secs(*seconds) * RESTART_TIMES);
    let patience = usual.unwrap_or(RESTART_PATIENCE_MAX).clamp(RESTART_PATIENCE_MIN, RESTART_PATIENCE_MAX);
    let patience = patience + facts.disk_start_time * RESTART_TIMES;
    let is_another = |running: &Running| of.as_ref().is_some_and(|of| *of != running.instance);
    Some(match &process.running {
        // A single-node control plane cannot roll itself back, so the process that restarted it does.
        Some(running)
            if process.group == Group::ControlPlane && running.build != rollout.build && is_another(running) =>
        {
            turn_back(rollout, format!("{name} reverted to its old build; check its log"))
        }
        None if process.started_with.as_ref() == Some(&rollout.build) && !process.is_excused => {
            turn_back(rollout, format!("{name} exited right after starting; check its log"))
        }
        _ if took > patience => turn_back(rollout, format!("{name} is not ready after {}", duration(patience))),
        _ => Next::Wait(format!("waiting for {name} to be ready")),
    })
}

fn is_in(wave: &Wave, process: &Process) -> bool {
    match (wave, &process.group) {
        (Wave::NewCell { .. }, _) => false,
        (Wave::FirstNode { process: first, .. }, _) => *first == process.name,
        (Wave::Cells(cells), group) => matches!(group, Group::Cell(cell) if cells.contains(cell)),
        (Wave::OtherCells, group) => matches!(group, Group::Cell(_)),
        (Wave::Routers, group) => *group == Group::Routers,
        (Wave::ControlPlane, group) => *group == Group::ControlPlane,
    }
}

/// The processes that the current wave has yet to restart.
fn pending<'a>(rollout: &BuildRollout, processes: &'a [Process]) -> Vec<&'a Process> {
    // After the last wave come the workers, and the processes that have joined the fleet meanwhile.
    let members = processes.iter().filter(|process| rollout.waves.first().is_none_or(|wave| is_in(wave, process)));
    let reached = order_reached(rollout);
    members.filter(|process| !process.runs(&rollout.build) && !reached.contains_key(process.name.as_str())).collect()
}

/// The cells on whose nodes' status the next step depends. Other nodes are not asked, and count as not ready.
pub fn cells_to_ask(rollout: &BuildRollout, processes: &[Process]) -> BTreeSet<CellId> {
    let cells_with = |matches: &dyn Fn(&Process) -> bool| -> BTreeSet<CellId> {
        let cell = |one: &Process| if let Group::Cell(cell) = &one.group { Some(cell.clone()) } else { None };
        processes.iter().filter(|one| matches(one)).filter_map(cell).collect()
    };
    let reached = order_reached(rollout);
    let upgraded = cells_with(&|one| {
        one.runs(&rollout.build) || rollout.restarts(&one.name) || reached.contains_key(one.name.as_str())
    });
    // A rollback starts with the nodes that are down, in any cell.
    if matches!(rollout.state, RolloutState::RollingBack { .. }) {
        return upgraded;
    }
    let mixed = &upgraded & &cells_with(&|one| !one.runs(&rollout.build));
    let current = [
        pending(rollout, processes).first().map(|next| &next.name),
        rollout.reached.last().map(|last| &last.process),
        if let Some(Wave::FirstNode { process, .. }) = rollout.waves.first() { Some(process) } else { None },
    ];
    &mixed | &cells_with(&|one| rollout.restarts(&one.name) || current.contains(&Some(&one.name)))
}

fn forward(rollout: &BuildRollout, facts: &Facts<'_>) -> Next {
    let wave = rollout.waves.first();
    if let Some(Wave::NewCell { cell, like }) = wave {
        return new_cell(rollout, facts, cell, like);
    }
    if let Some(busy) = facts.busy {
        return Next::Wait(format!("waiting for {busy}"));
    }
    let left = pending(rollout, facts.processes);
    // A process that is down costs nothing. Otherwise a group is finished before the next, with its leader last.
    let group = left.first().map(|process| &process.group);
    let left = left.into_iter().filter(|process| Some(&process.group) == group);
    let is_silent_worker = |process: &Process| process.is_excused && process.group == Group::Workers;
    if let Some(process) = left.min_by_key(|process| (is_silent_worker(process), process.is_ready, process.is_leader)) {
        let arrival = (!process.has_build).then(|| format!("waiting for the build to arrive at {}", process.name));
        if let Some(what) = facts.needs(process).or(arrival) {
            return Next::Wait(what);
        }
        let mut next = BuildRollout { restart: facts.restart(process), ..rollout.clone() };
        next.reached.push(Reached { process: process.name.clone(), instance: None });
        return change(next, format!("restarting {}", process.name));
    }
    match wave {
        Some(wave) => bake(rollout, facts, wave),
        None if rollout.has_new_format && !rollout.pace.finishes => change(
            BuildRollout { state: RolloutState::Done, ..rollout.clone() },
            "every process runs the build; run `bulkhead rollout finish` to enable its new data formats".into(),
        ),
        None => change(
            BuildRollout { state: RolloutState::Finished, ..rollout.clone() },
            "every process runs the build".into(),
        ),
    }
}

fn new_cell(rollout: &BuildRollout, facts: &Facts<'_>, id: &CellId, like: &CellId) -> Next {
    match facts.cell(id).map(|cell| &cell.state) {
        None if facts.cell(like).is_none() => turn_back(rollout, format!("cell {like} no longer exists")),
        None => match facts.processes.iter().find(|process| !process.has_build && !process.is_excused) {
            Some(process) => Next::Wait(format!("waiting for the build to arrive at {}", process.name)),
            None => Next::Stamp { cell: id.clone(), like: like.clone() },
        },
        Some(state) if cell::is_being_stamped(state) => {
            Next::Wait(format!("the new cell {id} is {}", cell::name(state)))
        }
        Some(CellState::Failed { why }) => turn_back(
            rollout,
            format!(
                "the new cell {id} has failed: {why}. If the fleet has no room for another cell, use --no-new-cell"
            ),
        ),
        Some(state) => turn_back(rollout, format!("the new cell {id} is {}", cell::name(state))),
    }
}

fn bake(rollout: &BuildRollout, facts: &Facts<'_>, wave: &Wave) -> Next {
    let reached = rollout.reached.last().and_then(|last| facts.process(&last.process));
    let reached = reached.filter(|process| is_in(wave, process));
    let one = match wave {
        // The first node is tried even if it ran the build already.
        Wave::FirstNode { process, .. } => facts.process(process),
        Wave::NewCell { .. } | Wave::Cells(_) | Wave::OtherCells | Wave::Routers | Wave::ControlPlane => reached,
    };
    let Some(one) = one else {
        return Next::Change(Box::new(BuildRollout { waves: rollout.waves[1..].into(), ..rollout.clone() }), None);
    };
    // The bake itself looks at readiness: a build that keeps its node from being ready is judged by its errors.
    if let Some(what) =
        facts.peers(one).chain([one]).find(|process| process.is_excused).and_then(|one| facts.needs(one))
    {
        return Next::Wait(what);
    }
    Next::Bake(match &one.group {
        Group::Cell(cell) => Some(cell.clone()),
        Group::Routers => facts.cells.iter().find(|(_, cell)| cell::is_routed(&cell.state)).map(|(id, _)| id.clone()),
        Group::ControlPlane | Group::Workers => None,
    })
}

/// Rolls back processes that are down first, and then the others in reverse order of their upgrade.
fn back(rollout: &BuildRollout, facts: &Facts<'_>, why: &str) -> Next {
    if let Some(Wave::NewCell { cell: id, .. }) = rollout.waves.first()
        && facts.cell(id).is_some_and(|cell| cell::may_be_dismantled(&cell.state, true))
    {
        return Next::Remove(id.clone());
    }
    let order = order_reached(rollout);
    let place = |process: &Process| order.get(process.name.as_str()).copied();
    let has_it = |process: &&Process| {
        let is_newer = || {
            process.runs(&rollout.build)
                && !process.is_excused
                && rollout.build_of(&process.name, None) != rollout.build
        };
        place(process).is_some() || (is_newer() && !rollout.restarts(&process.name))
    };
    let next = facts.processes.iter().filter(has_it).max_by_key(|one| (!one.is_ready, !one.is_whole, place(one)));
    let restarting = rollout.restart.as_ref().filter(|restart| !rollout.has_reached(&restart.process));
    if let Some(process) = restarting.and_then(|restart| facts.process(&restart.process)) {
        let is_back = process.runs(rollout.build_of(&process.name, None));
        // Without another one that is down, this one may have no majority.
        let may_go_on = process.is_ready || next.is_some_and(|next| !next.is_ready);
        if !(process.is_excused || is_back && may_go_on) {
            return Next::Wait(format!("waiting for {} to be ready with its old build", process.name));
        }
    }
    let mut changed = BuildRollout { restart: None, ..rollout.clone() };
    let Some(process) = next else {
        changed.reached.clear();
        changed.state = RolloutState::RolledBack { why: why.into() };
        let step = match facts.processes.iter().find(|process| process.is_excused) {
            Some(away) => {
                format!("rolled back all reachable processes; run the rollback again when {} is back", away.name)
            }
            None => "rolled back every process".into(),
        };
        return change(changed, step);
    };
    // The build may be the reason why a node lacks copies.
    let is_awaited = |peer: &&Process| !(peer.is_ready && !peer.is_excused && peer.runs(&rollout.build));
    if let Some(what) = facts.peers(process).filter(is_awaited).find_map(Process::lacks).filter(|_| process.is_ready) {
        return Next::Wait(what);
    }
    changed.reached.retain(|reached| reached.process != process.name);
    changed.restart = facts.restart(process);
    change(changed, format!("restarting {} with its old build", process.name))
}

#[cfg(test)]
pub(crate) mod tests;
