//! The fleet simulation's cell lifecycle: cells are stamped (created from a blueprint), replaced, lost, and written off
//! (declared permanently lost).

use super::{Action, Actor, Feature, Invariant, backups, standbys};
use crate::fleet::{
    history::Outcome,
    operator::WAIT_OPTION,
    programs::{CellNumber, REGIONS, cell_number, region_index},
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
};
use async_trait::async_trait;
use bulkhead_api::{self as api, CellState, RecoveryStatus};
use futures::future::join_all;

const LOST_CELLS_MAX: usize = 2;
/// Runs `cell replace`. It is listed as a fault that is never chosen at random, because another operator command would
/// change the steps of every seed.
const REPLACE_CELL_STEP: &str = "replace-cell";
const CELLS_REPLACED_COUNTER: &str = "cells replaced";

pub struct Cells;

#[async_trait(?Send)]
impl Feature for Cells {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Fault.action("lose-cell", 2),
            Actor::Operator.action("write-off", 3),
            Actor::Fault.action(REPLACE_CELL_STEP, 0),
        ]
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CELLS_REPLACED_COUNTER]
    }

    async fn set_up(&self, fleet: &Fleet) {
        let is_up =
            async || fleet.query_cli::<RecoveryStatus>("control-plane recovery").await?.fleet.ok_or(String::new());
        fleet.eventually(is_up).await.expect("the control plane starts");
        assert!(
            join_all((1..=fleet.layout.cell_count).map(|cell| stamp_cell(fleet, cell)))
                .await
                .into_iter()
                .all(|is_stamped| is_stamped)
        );
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let target_cell = fleet.pick_affected_cell(step).await;
        let lost_cells: Vec<CellNumber> = fleet.history().lost_cells.keys().copied().collect();
        match (step.action.name, step.try_pick("lost", &lost_cells)) {
            (REPLACE_CELL_STEP, _) => replace_cell(fleet, target_cell).await,
            ("lose-cell", _) => destroy_cell_if_allowed(fleet, target_cell),
            (_, Some(cell)) if step.is_scripted() || step.with_chance_one_in("runbook", 2) => {
                follow_lost_cell_runbook(fleet, cell).await
            }
            (_, cell) => write_off(fleet, cell.unwrap_or(target_cell)).await,
        }
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let listed_cells = fleet.query_cli::<Vec<api::Cell>>("cell list").await?;
        let existing_cells = fleet.provisioner.cells();
        let mut result = Ok(());
        for listed_cell in listed_cells.iter().filter(|listed_cell| listed_cell.state != CellState::Retired) {
            let cell = cell_number(listed_cell.cell.as_str());
            match listed_cell.state {
                CellState::Lost | CellState::Dismantling { .. } => {}
                _ if !existing_cells.contains(&cell) => follow_lost_cell_runbook(fleet, cell).await,
                CellState::Active | CellState::Draining => continue,
                _ => drop(fleet.run_cli_and_record("open", None, format!("cell open c{cell}")).await),
            }
            result = Err(format!("cell c{cell} is {:?}", listed_cell.state));
        }

        result
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        let history = fleet.history();
        let existing_cells = fleet.provisioner.cells();
        for cell in (1..fleet.provisioner.next_cell()).filter(|cell| !existing_cells.contains(cell)) {
            let is_retired =
                history.events_of_kinds(0, &["retire"]).any(|event| event.subject.contains(&format!(" c{cell} ")));
            let is_expected = is_retired || history.lost_cells.contains_key(&cell);
            fleet.require(is_expected, Invariant::WritesReadable, || {
                format!("cell c{cell} was removed without a command")
            });
        }
    }
}

pub async fn stamp_cell(fleet: &Fleet, cell: CellNumber) -> bool {
    let blueprint = if fleet.layout.is_erasure_coded(cell) { "dev-coded" } else { "dev" };
    let command_line =
        format!("cell stamp --name c{cell} --blueprint {blueprint} --region {} --wait 60", REGIONS[region_index(cell)]);
    fleet.run_cli_and_record("stamp", None, command_line).await.is_success()
}

async fn replace_cell(fleet: &Fleet, old: CellNumber) {
    // A cell's region follows from its number, and numbers have no gaps, so use up one of the other region.
    let spare = fleet.provisioner.next_cell();
    if region_index(spare) != region_index(old) && !stamp_cell(fleet, spare).await {
        return;
    }

    // With `=`, the new cell does not count as a subject of the retirement.
    let new = fleet.provisioner.next_cell();
    if region_index(new) == region_index(old) {
        run_replacement(fleet, &format!("cell replace c{old} --blueprint dev --name=c{new} --yes")).await;
    }
}

/// Runs `cell replace`, and records it as a drain and a retirement. If it fails, either may still have happened.
pub async fn run_replacement(fleet: &Fleet, command_line: &str) {
    let command_line = format!("{command_line} --wait 60");
    let event_indexes = ["drain", "retire"].map(|kind| fleet.begin_event(kind, None, command_line.clone()));
    fleet.log(format!("bulkhead {command_line}"));
    let command_result = fleet.run_cli(&command_line).await;
    fleet.log(format!("  replace: {:?}: {:.400}", command_result.outcome, command_result.text));

    let outcome = if command_result.is_success() { Outcome::Succeeded } else { Outcome::Unknown };
    for event_index in event_indexes {
        fleet.end_event(event_index, outcome);
    }
    if command_result.is_success() {
        fleet.increment_counter(CELLS_REPLACED_COUNTER.into());
    }
}

pub fn destroy_cell_if_allowed(fleet: &Fleet, cell: CellNumber) {
    if fleet.history().lost_cells.len() < LOST_CELLS_MAX && fleet.provisioner.cells().len() > 1 {
        destroy_cell(fleet, cell);
    }
}

fn destroy_cell(fleet: &Fleet, cell: CellNumber) {
    if !fleet.history().lost_cells.contains_key(&cell) {
        fleet.record_fault("lose-cell", None, format!("c{cell}"));
        fleet.history_mut().lost_cells.insert(cell, fleet.now_ms());
        fleet.provisioner.destroy_cell(cell);
    }
}

/// Writes off a cell. Its machines may still be intact, so they are destroyed afterwards, as a real operator would
/// remove them.
async fn write_off(fleet: &Fleet, cell: CellNumber) {
    let command_result =
        fleet.run_cli_and_record("write-off", None, format!("cell write-off c{cell} --yes {WAIT_OPTION}")).await;
    if command_result.outcome != Outcome::Rejected {
        destroy_cell(fleet, cell);
    }

    if fleet
        .history()
        .lost_cells
        .keys()
        .any(|other| command_result.text.contains(&format!("If cell c{other} is lost too")))
    {
        fleet.run_suggested_command(&command_result.text, "account standby remove").await;
    }
}

/// Follows the runbook "A cell is lost" in `docs/operators/disasters.md`.
async fn follow_lost_cell_runbook(fleet: &Fleet, cell: CellNumber) {
    if fleet
        .query_cli::<RecoveryStatus>("control-plane recovery")
        .await
        .is_ok_and(|recovery| !recovery.publishes_routes)
    {
        fleet.run_cli_and_record("finish", None, "control-plane recovery --finish".into()).await;
    }

    for account in 0..ACCOUNT_COUNT {
        if fleet.current_cell(account).await == cell {
            standbys::fail_over(fleet, account, "--force").await;
        }
    }

    write_off(fleet, cell).await;
    backups::restore_cell(fleet, cell).await;
}
