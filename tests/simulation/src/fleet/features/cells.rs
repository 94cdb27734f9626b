//! Cells are stamped, lost and written off.

use super::{Action, Actor, Feature, Rule, backups, standbys};
use crate::fleet::{
    history::Outcome,
    operator::WAIT,
    plan::{ACCOUNTS, Step},
    programs::{Cell, REGIONS, number, region},
    scenario::Fleet,
};
use async_trait::async_trait;
use bulkhead_api::{self as api, CellState, Recovery};
use futures::future::join_all;

const LOST_MAX: usize = 2;

pub struct Cells;

#[async_trait(?Send)]
impl Feature for Cells {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.does("lose-cell", 2), Actor::Operator.does("write-off", 3)]
    }

    async fn set_up(&self, fleet: &Fleet) {
        let is_up = async || fleet.show::<Recovery>("control-plane recovery").await?.fleet.ok_or(String::new());
        fleet.eventually(is_up).await.expect("the control plane starts");
        assert!(
            join_all((1..=fleet.shape.cells).map(|cell| stamp(fleet, cell))).await.into_iter().all(|is_done| is_done)
        );
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let target = fleet.target(step).await;
        let lost: Vec<Cell> = fleet.history().lost.keys().copied().collect();
        match (step.action.name, step.pick_any("lost", &lost)) {
            ("lose-cell", _) => lose(fleet, target),
            (_, Some(cell)) if step.is_aimed() || step.one_in("runbook", 2) => follow_runbook(fleet, cell).await,
            (_, cell) => write_off(fleet, cell.unwrap_or(target)).await,
        }
    }

    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let listed = fleet.show::<Vec<api::Cell>>("cell list").await?;
        let existing = fleet.provisioner.cells();
        let mut result = Ok(());
        for one in listed.iter().filter(|one| one.state != CellState::Retired) {
            let cell = number(one.cell.as_str());
            match one.state {
                CellState::Lost | CellState::Dismantling { .. } => {}
                _ if !existing.contains(&cell) => follow_runbook(fleet, cell).await,
                CellState::Active | CellState::Draining => continue,
                _ => drop(fleet.command("open", None, format!("cell open c{cell}")).await),
            }
            result = Err(format!("cell c{cell} is {:?}", one.state));
        }
        result
    }

    async fn check(&self, fleet: &Fleet) {
        let history = fleet.history();
        let existing = fleet.provisioner.cells();
        for cell in (1..fleet.provisioner.next_cell()).filter(|cell| !existing.contains(cell)) {
            let is_retired = history.of(0, &["retire"]).any(|event| event.subject.contains(&format!(" c{cell} ")));
            let is_expected = is_retired || history.lost.contains_key(&cell);
            fleet.require(is_expected, Rule::Readable, || format!("cell c{cell} was removed without a command"));
        }
    }
}

pub async fn stamp(fleet: &Fleet, cell: Cell) -> bool {
    let blueprint = if fleet.shape.is_coded(cell) { " --blueprint dev-coded" } else { "" };
    let line = format!("cell stamp --name c{cell}{blueprint} --region {} --wait 60", REGIONS[region(cell)]);
    fleet.command("stamp", None, line).await.is_done()
}

pub fn lose(fleet: &Fleet, cell: Cell) {
    if fleet.history().lost.len() < LOST_MAX && fleet.provisioner.cells().len() > 1 {
        destroy(fleet, cell);
    }
}

fn destroy(fleet: &Fleet, cell: Cell) {
    if !fleet.history().lost.contains_key(&cell) {
        fleet.happen("lose-cell", None, format!("c{cell}"));
        fleet.history_mut().lost.insert(cell, fleet.now());
        fleet.provisioner.destroy(cell);
    }
}

/// A cell that is only down can be written off too. The operator then removes its machines.
async fn write_off(fleet: &Fleet, cell: Cell) {
    let told = fleet.command("write-off", None, format!("cell write-off c{cell} --yes {WAIT}")).await;
    if told.outcome != Outcome::Refused {
        destroy(fleet, cell);
    }
    if fleet.history().lost.keys().any(|other| told.text.contains(&format!("If cell c{other} is lost too"))) {
        fleet.follow_advice(&told.text, "account standby remove").await;
    }
}

/// "A cell is lost" in `docs/operators/disasters.md`.
async fn follow_runbook(fleet: &Fleet, cell: Cell) {
    if fleet.show::<Recovery>("control-plane recovery").await.is_ok_and(|recovery| !recovery.publishes) {
        fleet.command("finish", None, "control-plane recovery --finish".into()).await;
    }
    for account in 0..ACCOUNTS {
        if fleet.home(account).await == cell {
            standbys::fail_over(fleet, account, "--force").await;
        }
    }
    write_off(fleet, cell).await;
    backups::restore_cell(fleet, cell).await;
}
