//! Accounts move between cells, moves are cancelled and undone, and cells are drained. One cell serves each account, and routers know which.

use super::{Action, Actor, Feature, Rule};
use crate::fleet::{
    history::Outcome,
    operator::WAIT,
    oracle::exemptions,
    plan::{ACCOUNTS, Step},
    programs::{ROUTERS, number},
    scenario::Fleet,
    tenant::Request,
};
use async_trait::async_trait;
use bulkhead_api::{self as api, Account, AccountMove, MoveState};

/// The commands after which an account may be in another cell.
pub const RELOCATING: [&str; 6] = ["move", "undo", "drain", "failover", "restore", "recover"];

pub struct Moves;

#[async_trait(?Send)]
impl Feature for Moves {
    fn actions(&self) -> Vec<Action> {
        [("move", 7), ("cancel-move", 2), ("undo", 3), ("release", 1), ("drain", 1)]
            .map(|(name, weight)| Actor::Operator.does(name, weight))
            .into()
    }

    fn incidents(&self) -> &'static [&'static str] {
        &["move 2000 lose-cell"]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let id = fleet.id(step.account);
        let to = step.pick_any("to", &fleet.provisioner.cells()).unwrap_or(1);
        let line = match name {
            "drain" => return drain(fleet, step).await,
            "move" => format!("account move {id} --to c{to} {WAIT}"),
            "undo" => format!("account moves undo {id} {WAIT}"),
            "release" => format!("account moves release {id} --yes {WAIT}"),
            _ => {
                // A move takes less than a second, so a random cancellation would seldom meet one.
                let event = fleet.history().events.len();
                if fleet.command("move", account, format!("account move {id} --to c{to} --wait 0")).await.is_done() {
                    fleet.end(event, Outcome::Unknown);
                }
                fleet.sleep(step.pick("delay", &[0, 50, 100, 200, 300])).await;
                format!("account moves cancel {id} {WAIT}")
            }
        };
        let told = fleet.command(name, account, line).await;
        if !told.is_done() || !["move", "undo"].contains(&name) {
            return;
        }
        let moved: AccountMove = told.json().expect("the command succeeded");
        let reached = moved.to.as_ref().map(|to| number(to.as_str()));
        fleet.require(name == "undo" || reached == Some(to), Rule::Truthful, || {
            format!("a move to c{to} says: {}", told.text)
        });
        if !moved.is_failover {
            fleet.history_mut().copied.insert((account, number(moved.from.as_str())), moved.began_at.0);
        }
        let reply = fleet.send(account, Request::new("GET", "")).await;
        let history = fleet.history();
        let others = history.of(account, &RELOCATING).filter(|event| event.until() >= told.began).count() - 1;
        let is_there = !reply.is_done()
            || reply.cell() == reached
            || others > 0
            || exemptions::may_be_former_cell(&history, account, reply.cell());
        fleet.require(is_there, Rule::Truthful, || format!("{id} gets {reply} after: {}", told.text));
    }

    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let all: api::Moves = fleet.show("account moves").await?;
        if let Some(one) = all.moves.iter().find(|one| !matches!(one.state, MoveState::Done | MoveState::Failed)) {
            return Err(format!("the move of {} is {:?}: {:?}", one.account_id, one.state, one.why));
        }
        for known in fleet.show::<Vec<Account>>("account list").await? {
            let account = fleet.index(known.account_id);
            for router in ROUTERS {
                let reply = fleet.send(account, Request::new("GET", "").via(router)).await;
                if !reply.is_done() || reply.cell() != Some(number(known.cell.as_str())) {
                    return Err(format!(
                        "{} is in {}, but router {router} answers {reply}",
                        known.account_id, known.cell
                    ));
                }
            }
        }
        Ok(())
    }

    async fn check(&self, fleet: &Fleet) {
        for account in 0..ACCOUNTS {
            let home =
                fleet.account(account).await.expect("the fleet has settled").map(|known| number(known.cell.as_str()));
            for cell in fleet.provisioner.cells().into_iter().filter(|cell| Some(*cell) != home) {
                let request = Request::new("PUT", format!("plain-{account}/probe")).via(fleet.shape.nodes(cell)[0]);
                let accepts = fleet.send(account, request).await.is_done();
                fleet.require(!accepts, Rule::OneWriter, || {
                    format!("c{cell} serves {}, whose cell is {home:?}", fleet.id(account))
                });
            }
        }
    }
}

async fn drain(fleet: &Fleet, step: Step) {
    let cell = fleet.target(step).await;
    let told = fleet.command("drain", None, format!("cell drain c{cell} {WAIT}")).await;
    if told.is_done() && step.one_in("retire", 2) && fleet.provisioner.cells().len() > 3 {
        fleet.command("retire", None, format!("cell retire c{cell} --yes {WAIT}")).await;
    }
    if let Ok(drained) = told.json::<api::Cell>() {
        fleet.require(!told.is_done() || drained.accounts == 0, Rule::Truthful, || {
            format!("a drain ends with: {}", told.text)
        });
    }
}
