//! Standbys in the fleet simulation. Accounts get a standby copy in another region, and fail over and back. Their
//! unsent writes (those that had not reached the standby) are then merged back into their buckets.

use super::{
    Action, Actor, Feature, Invariant,
    outages::{HEALTH_DETECTION_MS, run_with_outage},
};
use crate::fleet::{
    history::{AccountRollback, Outcome},
    operator::{WAIT_OPTION, reports_unknown_outcome},
    programs::{cell_number, region_index},
    run::Fleet,
    steps::Step,
};
use async_trait::async_trait;
use bulkhead_api::{MoveOverview, Standby, StandbyState};
use serde_json::Value;

pub struct Standbys;

#[async_trait(?Send)]
impl Feature for Standbys {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Operator.action("add-standby", 5).mark_prerequisite(),
            Actor::Operator.action("remove-standby", 1),
            Actor::Operator.action("failover", 10),
            Actor::Operator.action("merge", 2).mark_changes_current_version(),
        ]
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &[
            "add-standby 1200 partition 50 put put put-locked 200 failover",
            "add-standby 1200 crash 50 failover 1200 purge 4800 restart",
        ]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let id = fleet.account_id(step.account);
        match name {
            "failover" if step.is_scripted() => drop(fail_over(fleet, account, "--force").await),
            "failover" => drop(fail_over(fleet, account, step.pick("force", &["", "--force"])).await),
            "merge" => drop(
                fleet.run_cli_and_record(name, account, format!("account unsent {id} --merge --allow-sse-s3")).await,
            ),
            "remove-standby" => {
                let mut standbys: Vec<Standby> = fleet.query_cli("account standby").await.unwrap_or_default();
                standbys.retain(|standby| standby.account_id == id);
                let cell = step.try_pick("standby", &standbys).map_or(1, |standby| cell_number(standby.cell.as_str()));
                fleet.run_cli_and_record(name, account, format!("account standby remove {id} c{cell} --yes")).await;
            }
            _ => add_standby(fleet, step).await,
        }
    }

    async fn follow_runbook(&self, fleet: &Fleet, is_stuck: bool) -> Result<(), String> {
        let standbys = fleet.query_cli::<Vec<Standby>>("account standby").await?;
        let mut result = Ok(());
        let kept_copies = fleet
            .query_cli::<MoveOverview>("account moves")
            .await?
            .copies
            .into_iter()
            .map(|copy| (copy.account_id, copy.cell, copy.reason));

        let copies = standbys
            .iter()
            .map(|standby| (standby.account_id, standby.cell.clone(), standby.stalled_reason.clone()))
            .chain(kept_copies);

        // The operator follows the advice in the status message of each standby and kept copy.
        for (id, cell, reason) in copies {
            let account = fleet.account_index(id);
            let reason = reason.unwrap_or_default();
            if fleet.fetch_account(account).await?.is_none() {
                result = Err(format!("{cell} has a copy of {id}, which the fleet does not have: {reason}"));
            }
            if reason.starts_with("a decision is needed") {
                result = Err(format!("the copy of {id} in {cell} is kept: {reason}"));
            }

            if reason.contains("no cell serves") || reason.contains("has not finished") {
                if !fail_over(fleet, account, &format!("--to {cell} --force")).await && is_stuck {
                    fleet
                        .run_cli_and_record("give-up", account, format!("account moves release {id} --force --yes"))
                        .await;
                }
            } else if reason.contains("cannot be copied") && is_stuck {
                fleet.run_cli_and_record("give-up", account, format!("account unsent {id} --abandon --yes")).await;
            } else if reason.contains(FORBIDDEN_REGION_TEXT) {
                allow_all_regions(fleet, account).await;
            } else if reason.contains("add the standby again") {
                fleet.run_cli_and_record("give-up", account, format!("account standby remove {id} {cell} --yes")).await;
            } else if reason.contains("moves release") && is_stuck {
                fleet.run_cli_and_record("give-up", account, format!("account standby remove {id} {cell} --yes")).await;
                fleet.run_cli_and_record("give-up", account, format!("account moves release {id} --force --yes")).await;
            }
        }

        for standby in standbys.iter().filter(|standby| {
            standby.state != StandbyState::Following
                || standby.stalled_reason.is_some()
                || standby.serving_cell.is_none()
        }) {
            result = Err(format!(
                "the standby of {} in {} is {:?}: {:?}",
                standby.account_id, standby.cell, standby.state, standby.stalled_reason
            ));
        }

        result
    }

    /// Checks that during an outage `health` reports the standby that could take over.
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        let standbys: Vec<Standby> = fleet.query_cli_with_retries("account standby").await;
        let Some(current_cell) =
            standbys.into_iter().find_map(|standby| standby.serving_cell).filter(|_| fleet.seed % 16 == 5)
        else {
            return;
        };

        let health_check = async {
            fleet.sleep_ms(HEALTH_DETECTION_MS).await;
            fleet.expect_health_warning("bulkhead account failover", || true).await;
        };

        run_with_outage(
            fleet,
            &format!("cell {current_cell}"),
            fleet.layout.initial_node_hosts(cell_number(current_cell.as_str())),
            None,
            health_check,
        )
        .await;
    }
}

async fn add_standby(fleet: &Fleet, step: Step) {
    let account = step.account;
    let id = fleet.account_id(step.account);
    // Cells 1 and 3 are in one region, and 2 and 4 in the other.
    let standby_cell = step.pick("to", &[2, 4]) - region_index(fleet.current_cell(account).await);
    let command_line = format!("account standby add {id} --to c{standby_cell} {WAIT_OPTION}");
    let mut command_result = fleet.run_cli_and_record("add-standby", account, command_line.clone()).await;
    if command_result.text.contains("account regions") {
        allow_all_regions(fleet, account).await;
        command_result = fleet.run_cli_and_record("add-standby", account, command_line).await;
    }

    let mut is_in_sync = false;
    for standby in command_result
        .json::<Vec<Standby>>()
        .unwrap_or_default()
        .iter()
        .filter(|standby| standby.state == StandbyState::Following)
    {
        let cell = cell_number(standby.cell.as_str());
        fleet
            .history_mut()
            .copy_sync_times
            .extend(standby.last_sync_point.map(|sync_point| ((account, cell), sync_point.at.0)));
        is_in_sync |= cell == standby_cell;
    }

    fleet.require(is_in_sync || !command_result.is_success(), Invariant::CommandsReportAccurately, || {
        format!("no standby follows in c{standby_cell}: {}", command_result.text)
    });
}

/// Part of the error for a copy in a forbidden region.
const FORBIDDEN_REGION_TEXT: &str = "not an allowed region for the account; allow it";

async fn allow_all_regions(fleet: &Fleet, account: usize) {
    let command_line = format!("account regions {} east west", fleet.account_id(account));
    fleet.run_cli_and_record("regions", account, command_line).await;
}

/// Fails an account over, and records a forced failover in the history. Returns whether the command succeeded.
pub async fn fail_over(fleet: &Fleet, account: usize, options: &str) -> bool {
    let event_index = fleet.history().events.len();
    let copy_sync_times = fleet.history().copy_sync_times.clone();
    fleet.history_mut().rollbacks.push(AccountRollback::to_unknown_copy(event_index, account));

    let command_result = fleet
        .run_cli_and_record(
            "failover",
            account,
            format!("account failover {} {options} --yes {WAIT_OPTION}", fleet.account_id(account)),
        )
        .await;

    if command_result.text.contains(FORBIDDEN_REGION_TEXT) {
        allow_all_regions(fleet, account).await;
    }

    let Ok([failover_json]) = command_result.json::<[Value; 1]>() else { return false };
    if !command_result.is_success() {
        if reports_unknown_outcome(&command_result.text) {
            return false;
        }
        fleet.end_event(event_index, Outcome::Rejected);
    }

    let rollbacks = &mut fleet.history_mut().rollbacks;
    rollbacks.retain(|rollback| rollback.event_index != event_index);
    if failover_json["is_forced"] == true {
        let target_cell = failover_json["to"].as_str().map(cell_number);
        let complete_until = target_cell.and_then(|to| copy_sync_times.get(&(account, to))).copied().unwrap_or(0);
        rollbacks.push(AccountRollback { event_index, account, target_cell, copy_complete_until: complete_until });
        fleet.increment_counter("forced failovers".into());
    }

    command_result.is_success()
}
