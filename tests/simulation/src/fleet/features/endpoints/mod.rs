//! Tenants use the endpoint of their current cell, or of a cell that their account has left.

mod scenarios;

use super::{Action, Actor, Feature, Rule, moves::RELOCATING, objects};
use crate::fleet::{
    oracle::exemptions,
    plan::{ACCOUNTS, Step},
    programs::{ROUTERS, admin, number},
    scenario::Fleet,
    tenant::{Entrance, Reply, Request, elements},
};
use async_trait::async_trait;
use bulkhead_api::{Account, Standby};
use std::collections::BTreeSet;

/// Gives the nodes endpoints for the whole run. Recorded runs without this step keep their requests and timing.
pub const ENABLE: Action = Actor::Tenant.does("enable-endpoints", 0);

const DIRECT: &str = "writes served directly";
const RELAYED: &str = "writes relayed";
const RELAYED_FOR_STANDBY: &str = "requests relayed because of a standby";

/// Whether a cell endpoint passed a request to a router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Direct,
    Relayed,
}

pub struct Endpoints;

#[async_trait(?Send)]
impl Feature for Endpoints {
    fn actions(&self) -> Vec<Action> {
        let scenarios = ["endpoint-move", "endpoint-cut-off", "endpoint-returns", "endpoint-alone"];
        scenarios.into_iter().map(|name| Actor::Tenant.does(name, 0)).chain([ENABLE]).collect()
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[DIRECT, RELAYED, RELAYED_FOR_STANDBY]
    }

    async fn set_up(&self, fleet: &Fleet) {
        fleet.wires.0.lock().captured.extend(ROUTERS.map(|router| (admin(router).port(), Vec::new())));
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        match step.action.name {
            "endpoint-move" => scenarios::move_under_load(fleet).await,
            "endpoint-cut-off" => scenarios::fail_over_while_cut_off(fleet).await,
            "endpoint-returns" => scenarios::return_after_failover(fleet).await,
            "endpoint-alone" => scenarios::stop_shared_services(fleet).await,
            _ => {}
        }
    }

    async fn check(&self, fleet: &Fleet) {
        if !fleet.provisioner.has_endpoints {
            return;
        }
        let reached = fleet.eventually(async || reach_all_accounts(fleet).await).await;
        fleet.require(reached.is_ok(), Rule::Endpoints, || format!("{reached:?}"));
        for account in 0..ACCOUNTS {
            check_executed_once(fleet, account).await;
        }
    }
}

pub fn are_enabled_by(action: Action) -> bool {
    Endpoints.actions().iter().any(|own| own.name == action.name)
}

/// The endpoint that a step uses, if any: that of the cell that last served the account, or of an earlier one.
pub fn choose(fleet: &Fleet, step: Step) -> Option<Entrance> {
    if !fleet.provisioner.has_endpoints || step.one_in("no endpoint", 3) {
        return None;
    }
    let known: Vec<_> = fleet.history().of(step.account, &["put"]).filter_map(|event| event.cell).collect();
    let cell = if step.one_in("stale endpoint", 2) { step.pick_any("old cell", &known)? } else { *known.last()? };
    Some(Entrance::Endpoint(step.pick("endpoint", &fleet.shape.nodes(cell))))
}

/// Searches the traffic to the routers for a request's unique marker, so that the result does not rely on the node.
pub fn route_of(fleet: &Fleet, marker: &str) -> Route {
    let net = fleet.wires.0.lock();
    let is_relayed = net.captured.values().flatten().any(|sent| String::from_utf8_lossy(sent).contains(marker));
    if is_relayed { Route::Relayed } else { Route::Direct }
}

/// Checks that an endpoint relayed a request if the account certainly had a standby from `began` until now.
pub fn check_route(fleet: &Fleet, account: usize, began: u64, reply: &Reply) {
    if !reply.is_done() {
        return;
    }
    let history = fleet.history();
    let is_relayed = reply.route == Some(Route::Relayed);
    if reply.body.is_empty() && reply.header("etag").is_some() {
        fleet.count(if is_relayed { RELAYED } else { DIRECT }.into());
    }
    let removing = ["remove-standby", "give-up", "advice", "write-off", "delete-account", "purge"];
    let has_standby = history.of(account, &["add-standby"]).any(|added| {
        added.until() < began
            && !history.since(added.began, account, &removing)
            && !history.since(added.began, account, &RELOCATING)
    });
    if has_standby {
        fleet.count(RELAYED_FOR_STANDBY.into());
        fleet.require(is_relayed, Rule::Endpoints, || format!("{} has a standby, but gets {reply}", fleet.id(account)));
    }
}

/// Every endpoint must lead to the account's cell, which serves directly unless the account has a standby.
async fn reach_all_accounts(fleet: &Fleet) -> Result<(), String> {
    let standbys: Vec<Standby> = fleet.show("account standby").await?;
    for Account { account_id: id, cell: home, .. } in fleet.show::<Vec<Account>>("account list").await? {
        let home = number(home.as_str());
        let has_standby = standbys.iter().any(|one| one.account_id == id);
        for cell in fleet.provisioner.cells() {
            let expected = if cell == home && !has_standby { Route::Direct } else { Route::Relayed };
            for node in fleet.shape.nodes(cell) {
                let reply = fleet.send(fleet.index(id), Request::new("GET", "").via(Entrance::Endpoint(node))).await;
                let is_excused = expected == Route::Direct
                    && exemptions::may_have_forgotten_standby(&fleet.history(), fleet.index(id));
                if !reply.is_done() || reply.cell() != Some(home) || reply.route != Some(expected) && !is_excused {
                    return Err(format!("{id} gets {reply} at host {node}; expected c{home} ({expected:?})"));
                }
            }
        }
    }
    Ok(())
}

/// Each write creates at most one version. Restores, rewinds and merges may copy a version.
async fn check_executed_once(fleet: &Fleet, account: usize) {
    if fleet.history().since(0, account, &fleet.history().rewriting) {
        return;
    }
    let request = Request::new("GET", format!("{}?versions=", objects::versioned(account)));
    let listing = fleet.insist(account, request).await;
    let mut seen = BTreeSet::new();
    for entry in elements(listing.text(), "Version") {
        let [key, size] = ["Key", "Size"].map(|name| elements(entry, name).next().expect(name));
        fleet.require(seen.insert((key, size)), Rule::Endpoints, || format!("{key} ({size} bytes) was stored twice"));
    }
}
