//! Account moves in the fleet simulation: accounts move between cells, moves are cancelled and undone, and cells are
//! drained. Exactly one cell must serve each account, and the routers must route to it.

use super::{Action, Actor, Feature, Invariant};
use crate::fleet::{
    history::Outcome,
    operator::WAIT_OPTION,
    oracle::exemptions,
    programs::{ROUTER_HOSTS, cell_number},
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
    tenant::Request,
};
use async_trait::async_trait;
use bulkhead_api::{self as api, Account, AccountMove, MoveState};

/// The commands after which an account may be in another cell.
pub const CELL_CHANGING_COMMANDS: [&str; 6] = ["move", "undo", "drain", "failover", "restore", "recover"];

pub struct Moves;

#[async_trait(?Send)]
impl Feature for Moves {
    fn actions(&self) -> Vec<Action> {
        [("move", 7), ("cancel-move", 2), ("undo", 3), ("release", 1), ("drain", 1)]
            .map(|(name, weight)| Actor::Operator.action(name, weight))
            .into()
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &["move 2000 lose-cell"]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let id = fleet.account_id(step.account);
        let requested_cell = step.try_pick("to", &fleet.provisioner.cells()).unwrap_or(1);
        let command_line = match name {
            "drain" => return drain(fleet, step).await,
            "move" => format!("account move {id} --to c{requested_cell} {WAIT_OPTION}"),
            "undo" => format!("account moves undo {id} {WAIT_OPTION}"),
            "release" => format!("account moves release {id} --yes {WAIT_OPTION}"),
            _ => {
                // Start a move just before cancelling. A move takes less than a second, so a cancellation at a random
                // time would seldom overlap one.
                let event_index = fleet.history().events.len();
                if fleet
                    .run_cli_and_record("move", account, format!("account move {id} --to c{requested_cell} --wait 0"))
                    .await
                    .is_success()
                {
                    fleet.end_event(event_index, Outcome::Unknown);
                }

                fleet.sleep_ms(step.pick("delay", &[0, 50, 100, 200, 300])).await;
                format!("account moves cancel {id} {WAIT_OPTION}")
            }
        };

        let command_result = fleet.run_cli_and_record(name, account, command_line).await;
        if !command_result.is_success() || !["move", "undo"].contains(&name) {
            return;
        }

        let account_move: AccountMove = command_result.json().expect("the command succeeded");
        let target_cell = account_move.to.as_ref().map(|to| cell_number(to.as_str()));
        fleet.require(
            name == "undo" || target_cell == Some(requested_cell),
            Invariant::CommandsReportAccurately,
            || format!("a move to c{requested_cell} says: {}", command_result.text),
        );

        if !account_move.is_forced_failover {
            fleet
                .history_mut()
                .copy_sync_times
                .insert((account, cell_number(account_move.from.as_str())), account_move.started_at.0);
        }

        let reply = fleet.send(account, Request::new("GET", "")).await;
        let history = fleet.history();
        let other_cell_change_count = history
            .events_of_kinds(account, &CELL_CHANGING_COMMANDS)
            .filter(|event| event.latest_possible_effect_at() >= command_result.started_at)
            .count()
            - 1;

        let is_served_by_target = !reply.is_success()
            || reply.cell() == target_cell
            || other_cell_change_count > 0
            || exemptions::may_still_serve_after_rollback(&history, account, reply.cell());

        fleet.require(is_served_by_target, Invariant::CommandsReportAccurately, || {
            format!("{id} gets {reply} after: {}", command_result.text)
        });
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let moves: api::MoveOverview = fleet.query_cli("account moves").await?;
        if let Some(account_move) =
            moves.moves.iter().find(|account_move| !matches!(account_move.state, MoveState::Done | MoveState::Failed))
        {
            return Err(format!(
                "the move of {} is {:?}: {:?}",
                account_move.account_id, account_move.state, account_move.reason
            ));
        }

        for account_record in fleet.query_cli::<Vec<Account>>("account list").await? {
            let account = fleet.account_index(account_record.account_id);
            for router in ROUTER_HOSTS {
                let reply = fleet.send(account, Request::new("GET", "").via(router)).await;
                if !reply.is_success() || reply.cell() != Some(cell_number(account_record.cell.as_str())) {
                    return Err(format!(
                        "{} is in {}, but router {router} answers {reply}",
                        account_record.account_id, account_record.cell
                    ));
                }
            }
        }

        Ok(())
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for account in 0..ACCOUNT_COUNT {
            let current_cell = fleet
                .fetch_account(account)
                .await
                .expect("the fleet has settled")
                .map(|account_record| cell_number(account_record.cell.as_str()));

            for cell in fleet.provisioner.cells().into_iter().filter(|cell| Some(*cell) != current_cell) {
                let request =
                    Request::new("PUT", format!("plain-{account}/probe")).via(fleet.layout.initial_node_hosts(cell)[0]);
                let is_accepted = fleet.send(account, request).await.is_success();
                fleet.require(!is_accepted, Invariant::SingleWritableCell, || {
                    format!("c{cell} serves {}, whose cell is {current_cell:?}", fleet.account_id(account))
                });
            }
        }
    }
}

async fn drain(fleet: &Fleet, step: Step) {
    let cell = fleet.pick_affected_cell(step).await;
    let command_result = fleet.run_cli_and_record("drain", None, format!("cell drain c{cell} {WAIT_OPTION}")).await;
    if command_result.is_success() && step.with_chance_one_in("retire", 2) && fleet.provisioner.cells().len() > 3 {
        fleet.run_cli_and_record("retire", None, format!("cell retire c{cell} --yes {WAIT_OPTION}")).await;
    }

    if let Ok(drained_cell) = command_result.json::<api::Cell>() {
        fleet.require(
            !command_result.is_success() || drained_cell.account_count == 0,
            Invariant::CommandsReportAccurately,
            || format!("a drain ends with: {}", command_result.text),
        );
    }
}
