//! Accounts get standbys, fail over and back, and have their unsent writes merged.

use super::{
    Action, Actor, Feature, Rule,
    outages::{NOTICED_MS, outage},
};
use crate::fleet::{
    history::{Outcome, Setback},
    operator::{WAIT, is_uncertain},
    plan::Step,
    programs::{number, region},
    scenario::Fleet,
};
use async_trait::async_trait;
use bulkhead_api::{Moves, Standby, StandbyState};
use bulkhead_model::error_text::DECISION_NEEDED;
use serde_json::Value;

pub struct Standbys;

#[async_trait(?Send)]
impl Feature for Standbys {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Operator.does("add-standby", 5).early(),
            Actor::Operator.does("remove-standby", 1),
            Actor::Operator.does("failover", 10),
            Actor::Operator.does("merge", 2).rewriting(),
        ]
    }

    fn incidents(&self) -> &'static [&'static str] {
        &[
            "add-standby 1200 partition 50 put put put-locked 200 failover",
            "add-standby 1200 crash 50 failover 1200 purge 4800 restart",
        ]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let id = fleet.id(step.account);
        match name {
            "failover" if step.is_aimed() => drop(fail_over(fleet, account, "--force").await),
            "failover" => drop(fail_over(fleet, account, step.pick("force", &["", "--force"])).await),
            "merge" => drop(fleet.command(name, account, format!("account unsent {id} --merge --allow-sse-s3")).await),
            "remove-standby" => {
                let mut all: Vec<Standby> = fleet.show("account standby").await.unwrap_or_default();
                all.retain(|one| one.account_id == id);
                let cell = step.pick_any("standby", &all).map_or(1, |one| number(one.cell.as_str()));
                fleet.command(name, account, format!("account standby remove {id} c{cell} --yes")).await;
            }
            _ => add(fleet, step).await,
        }
    }

    async fn settle(&self, fleet: &Fleet, is_stuck: bool) -> Result<(), String> {
        let all = fleet.show::<Vec<Standby>>("account standby").await?;
        let mut result = Ok(());
        let kept = fleet
            .show::<Moves>("account moves")
            .await?
            .copies
            .into_iter()
            .map(|one| (one.account_id, one.cell, one.why));
        let copies = all.iter().map(|one| (one.account_id, one.cell.clone(), one.why.clone())).chain(kept);
        // The operator does what the reason says.
        for (id, cell, why) in copies {
            let account = fleet.index(id);
            let why = why.unwrap_or_default();
            if fleet.account(account).await?.is_none() {
                result = Err(format!("{cell} has a copy of {id}, which the fleet does not have: {why}"));
            }
            if why.starts_with(DECISION_NEEDED) {
                result = Err(format!("the copy of {id} in {cell} is kept: {why}"));
            }
            if why.contains("no cell serves") || why.contains("has not finished") {
                if !fail_over(fleet, account, &format!("--to {cell} --force")).await && is_stuck {
                    fleet.command("give-up", account, format!("account moves release {id} --force --yes")).await;
                }
            } else if why.contains("cannot be copied") && is_stuck {
                fleet.command("give-up", account, format!("account unsent {id} --abandon --yes")).await;
            } else if why.contains("add the standby again") {
                fleet.command("give-up", account, format!("account standby remove {id} {cell} --yes")).await;
            } else if why.contains("moves release") && is_stuck {
                fleet.command("give-up", account, format!("account standby remove {id} {cell} --yes")).await;
                fleet.command("give-up", account, format!("account moves release {id} --force --yes")).await;
            }
        }
        for one in
            all.iter().filter(|one| one.state != StandbyState::Following || one.why.is_some() || one.home.is_none())
        {
            result =
                Err(format!("the standby of {} in {} is {:?}: {:?}", one.account_id, one.cell, one.state, one.why));
        }
        result
    }

    /// During an outage, `health` names the standby that could take over.
    async fn tear_down(&self, fleet: &Fleet) {
        let all: Vec<Standby> = fleet.read("account standby").await;
        let Some(home) = all.into_iter().find_map(|one| one.home).filter(|_| fleet.seed % 16 == 5) else { return };
        let noticed = async {
            fleet.sleep(NOTICED_MS).await;
            fleet.expect_warning("bulkhead account failover", || true).await;
        };
        outage(fleet, &format!("cell {home}"), fleet.shape.nodes(number(home.as_str())), None, noticed).await;
    }
}

async fn add(fleet: &Fleet, step: Step) {
    let account = step.account;
    let id = fleet.id(step.account);
    // Cells 1 and 3 are in one region, and 2 and 4 in the other.
    let to = step.pick("to", &[2, 4]) - region(fleet.home(account).await);
    let line = format!("account standby add {id} --to c{to} {WAIT}");
    let mut told = fleet.command("add-standby", account, line.clone()).await;
    if told.text.contains("account regions") {
        fleet.command("regions", account, format!("account regions {id} east west")).await;
        told = fleet.command("add-standby", account, line).await;
    }
    let mut is_in_sync = false;
    for one in told.json::<Vec<Standby>>().unwrap_or_default().iter().filter(|one| one.state == StandbyState::Following)
    {
        let cell = number(one.cell.as_str());
        fleet.history_mut().copied.extend(one.in_sync.map(|in_sync| ((account, cell), in_sync.at.0)));
        is_in_sync |= cell == to;
    }
    fleet.require(is_in_sync || !told.is_done(), Rule::Truthful, || {
        format!("no standby follows in c{to}: {}", told.text)
    });
}

/// Returns whether the command succeeded.
pub async fn fail_over(fleet: &Fleet, account: usize, options: &str) -> bool {
    let event = fleet.history().events.len();
    let copied = fleet.history().copied.clone();
    fleet.history_mut().setbacks.push(Setback { event, account, to: None, complete_until: 0 });
    let told = fleet
        .command("failover", account, format!("account failover {} {options} --yes {WAIT}", fleet.id(account)))
        .await;
    let Ok([result]) = told.json::<[Value; 1]>() else { return false };
    if !told.is_done() {
        if is_uncertain(&told.text) {
            return false;
        }
        fleet.end(event, Outcome::Refused);
    }
    let setbacks = &mut fleet.history_mut().setbacks;
    setbacks.retain(|setback| setback.event != event);
    if result["is_forced"] == true {
        let to = result["to"].as_str().map(number);
        let complete_until = to.and_then(|to| copied.get(&(account, to))).copied().unwrap_or(0);
        setbacks.push(Setback { event, account, to, complete_until });
        fleet.count("forced failovers".into());
    }
    told.is_done()
}
