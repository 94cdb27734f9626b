//! Finds the cells that are full or filling up, the regions with little headroom, and leftovers that occupy space.

use super::{cells, hosts, purposes::CellPurposes};
use crate::{
    context::{
        Context,
        health::{CapacityHistory, HealthHistory, SuccessorAdvice},
    },
    directory::{
        record::{Cell, placement::CellPurpose},
        rules::{cell, load::CapacityUsage},
    },
    hosts::plan::describe_hosts,
    limits::health::{SUCCESSOR_ADVICE_AGE_MAX, TRANSITION_REPORT_AFTER},
    monitoring::rules::{self, DetectedProblem, capacity, space, standalone},
    placement::plan::headroom,
    transfers::moves,
};
use bulkhead_api::{
    BlueprintHeadroom,
    health::{CellForecast, Severity},
};
use bulkhead_hosting::blueprint_proposal::{FitOptions, propose_blueprint};
use bulkhead_model::{CellId, api::control_plane::ResourceKind, erasure::ErasureScheme};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::{BTreeMap, BTreeSet};

const ADD_DISKS_ADVICE: &str =
    "no larger cell fits yet; first add disks to the cell's hosts (`bulkhead disk prepare DEVICE`), or add hosts";

#[derive(Default)]
pub struct CapacityReport {
    pub problems: Vec<DetectedProblem>,
    pub forecasts: Vec<CellForecast>,
    pub full_cells: BTreeSet<CellId>,
    pub notices: Vec<String>,
}

/// The inputs of the capacity checks.
pub struct CapacityCheck<'a> {
    pub cx: &'a Context,
    pub view: &'a dyn StateReader,
    pub cells: &'a [(CellId, Cell)],
    pub purposes: &'a CellPurposes,
}

impl CapacityCheck<'_> {
    pub fn run(&self, history: &mut HealthHistory) -> Result<CapacityReport, StoreError> {
        let mut report = CapacityReport::default();
        let mut previous_histories = std::mem::take(&mut history.capacity);
        for (id, record) in self.cells {
            if !cell::is_routed(&record.state) {
                continue;
            }

            if self.purposes.temporary.contains(id) {
                report.problems.push(capacity::leftover_temporary_cell_problem(id));
            } else {
                history.capacity.insert(id.clone(), previous_histories.remove(id).unwrap_or_default());
            }
        }

        for (id, record) in self.cells {
            if let Some(cell_history) = history.capacity.get_mut(id) {
                self.check_cell(id, record, cell_history, &mut report)?;
            }
        }

        let now = self.cx.env.clock.now();
        for (id, (successor, record)) in &self.purposes.successors {
            // The problem of a full cell has the same remedy.
            if !report.full_cells.contains(id)
                && self.is_replacement_idle(id, record)?
                && history.conditions.age(format!("replacement of cell {id}"), now) >= TRANSITION_REPORT_AFTER
            {
                report.problems.push(capacity::unfinished_replacement_problem(id, successor));
            }
        }

        let headroom_problems = self.headroom_problems(&report.full_cells)?;
        report.problems.extend(headroom_problems);
        Ok(report)
    }

    fn check_cell(
        &self,
        id: &CellId,
        record: &Cell,
        history: &mut CapacityHistory,
        report: &mut CapacityReport,
    ) -> Result<(), StoreError> {
        let Some(used) = self.cx.cell_monitor.last_usage(id) else { return Ok(()) };
        // Reservations do not cause a cell to refuse uploads, so count only the stored data.
        let mut usage = CapacityUsage { used, ..record.capacity_usage(used) };
        let cell_report = cells::current_report(self.cx, id, record);

        let nodes = cell_report.iter().flat_map(|cell| &cell.nodes);
        let storages: Vec<_> = nodes.map(|node| node.storage.as_ref()).collect();
        let shortened_logs = storages.iter().flatten().find_map(|storage| storage.shortened_undo_logs);
        report.notices.extend(shortened_logs.map(|logs| space::shortened_undo_logs_notice(id, logs)));

        // A standalone cell may share its disk with other programs, so its capacity depends on the free space.
        let standalone_storage = storages.first().copied().flatten().filter(|_| record.is_standalone());
        let usable_bytes = standalone_storage.and_then(space::room_bytes);
        usage.capacity.bytes = usable_bytes.map_or(usage.capacity.bytes, |usable| used.bytes.saturating_add(usable));

        let counts = cell_report.as_deref().map(cells::request_counts);
        let is_refusing = rules::is_refusing_uploads(&counts.unwrap_or_default());
        let now = self.cx.env.clock.wall_time();

        capacity::record_usage(history, &usage, is_refusing, now);
        let forecast = capacity::forecast(id, history, &usage, now);
        let soon_full = capacity::soon_full_dimension(&forecast, now);
        report.forecasts.push(forecast);

        if let Some(storage) = standalone_storage {
            let time_left = soon_full.filter(|(dimension, _)| *dimension == ResourceKind::Bytes).map(|(_, time)| time);
            let problem = space::standalone_problem(id, used.bytes, storage, time_left);
            let is_full = problem.as_ref().is_some_and(|problem| problem.severity == Severity::Outage);
            report.full_cells.extend(is_full.then(|| id.clone()));
            report.problems.extend(problem);
        }

        let successor = self.purposes.successors.get(id);
        let (dimension, time_left) = match (capacity::full_dimension(history, &usage, is_refusing), soon_full) {
            (Some(dimension), _) => (dimension, None),
            (None, Some((dimension, time_left))) if successor.is_none() => (dimension, Some(time_left)),
            (None, _) => return Ok(()),
        };
        if dimension == ResourceKind::Bytes && usable_bytes.is_some() {
            return Ok(());
        }

        let remediation = match successor {
            Some(_) => capacity::replace_with_fitted_command(id, None),
            None if record.is_standalone() => standalone::GROW_ADVICE.to_owned(),
            None => self.replacement_advice((id, record), &usage, dimension, history)?,
        };
        report.full_cells.extend(time_left.is_none().then(|| id.clone()));
        let mut problem = capacity::full_cell_problem(id, &usage, dimension, time_left, remediation);
        if dimension == ResourceKind::Bytes && !storages.is_empty() {
            // The sum is unknown unless every node has reported its part.
            let cell_space = storages.iter().map(|storage| (*storage)?.space).sum();
            problem.description = space::with_breakdown(&problem.description, cell_space);
        }
        report.problems.push(problem);
        Ok(())
    }

    /// Returns how to get a larger cell. Fitting a blueprint examines every host, so the result is cached.
    fn replacement_advice(
        &self,
        (id, record): (&CellId, &Cell),
        usage: &CapacityUsage,
        dimension: ResourceKind,
        history: &mut CapacityHistory,
    ) -> Result<String, StoreError> {
        let cx = self.cx;
        let (Some(provisioner), Ok(blueprint)) =
            (cx.provisioner.host_provisioner(), cx.provisioner.blueprint(id, record))
        else {
            return Ok(format!("choose a larger blueprint, and run: bulkhead cell replace {id} --blueprint NAME"));
        };

        let now = cx.env.clock.now();
        let revision = hosts::revision(provisioner)?;
        if let Some(advice) = &history.successor_advice
            && advice.revision == revision
            && now < advice.computed_at + SUCCESSOR_ADVICE_AGE_MAX
        {
            return Ok(advice.text.clone());
        }

        let all_hosts = describe_hosts(cx, provisioner, self.view)?;
        let new_id = self.free_cell_name();
        let purpose = CellPurpose::SuccessorOf(id.clone());
        let mut largest = (0, ADD_DISKS_ADVICE.to_owned());
        for scheme in [None, Some(ErasureScheme::FivePlusFour)] {
            let options = FitOptions { scheme, predecessor: Some((id, &blueprint)), ..FitOptions::default() };
            let Ok(proposal) = propose_blueprint("fit", &all_hosts, options) else { continue };
            let proposed = headroom::declared_capacity(&proposal.capacity);
            if proposed.get(dimension) > largest.0
                && capacity::is_useful_successor(usage, dimension, proposed)
                && provisioner.no_room_reason(&new_id, &proposal, Some(&purpose))?.is_none()
            {
                largest = (proposed.get(dimension), capacity::replace_with_fitted_command(id, scheme));
            }
        }

        let (_, text) = largest;
        history.successor_advice = Some(SuccessorAdvice { revision, computed_at: now, text: text.clone() });
        Ok(text)
    }

    /// Returns whether the successor is ready, and the old cell is neither moving an account nor being removed.
    fn is_replacement_idle(&self, id: &CellId, successor: &Cell) -> Result<bool, StoreError> {
        Ok(cell::is_routed(&successor.state)
            && self.cells.iter().any(|(other, record)| other == id && cell::should_run(&record.state))
            && moves::read::running_moves(self.view)?.iter().all(|(_, record)| record.state.from != *id))
    }

    /// Reports each region in which no blueprint has enough headroom, unless a full cell is the cause.
    fn headroom_problems(&self, full_cells: &BTreeSet<CellId>) -> Result<Vec<DetectedProblem>, StoreError> {
        let CellPurposes { temporary, successors } = self.purposes;
        let lasting_cells = self.cells.iter().filter(|(id, _)| !temporary.contains(id) && !successors.contains_key(id));
        let lasting_cells: Vec<_> = lasting_cells.cloned().collect();
        let (_, mut headrooms) = headroom::fleet_headroom(self.cx, self.view, &lasting_cells)?;

        headrooms.sort_by_key(|entry| entry.percent);
        let mut largest_by_region: BTreeMap<_, _> =
            headrooms.iter().map(|entry| (entry.region.as_str(), entry)).collect();
        let default_region = self.cx.provisioner.default_region();
        for (_, record) in self.cells.iter().filter(|(id, record)| full_cells.contains(id) && !record.is_standalone()) {
            largest_by_region.remove(record.region_or(default_region));
        }

        let floor_percent = self.cx.headroom_config.floor_percent;
        let stamp_command = format!("bulkhead cell stamp --name {}", self.free_cell_name());
        let to_problem = |entry: &BlueprintHeadroom| {
            let remediation = match floor_percent {
                0 if entry.region == default_region => stamp_command.clone(),
                0 => format!("{stamp_command} --region {}", entry.region),
                _ => entry.next_action.clone(),
            };
            capacity::check_headroom(&entry.region, entry.percent, floor_percent, &remediation)
        };
        Ok(largest_by_region.into_values().filter_map(to_problem).collect())
    }

    /// Returns the first of the names `c1`, `c2` and so on that no cell has.
    fn free_cell_name(&self) -> CellId {
        let taken: BTreeSet<_> = self.cells.iter().map(|(id, _)| id.as_str()).collect();
        let mut names = (1..=taken.len() + 1).map(|number| format!("c{number}"));
        let name = names.find(|name| !taken.contains(name.as_str())).expect("there are more names than cells");
        name.parse().expect("a letter and a number are a valid name")
    }
}
