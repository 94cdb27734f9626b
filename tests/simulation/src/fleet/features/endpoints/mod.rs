//! Cell endpoints (the nodes' own S3 listeners) in the fleet simulation. Tenants use the endpoint of their current
//! cell, or of a cell that their account has left.

mod scenarios;

use super::{Action, Actor, Feature, Invariant, moves::RELOCATING_COMMANDS, objects};
use crate::fleet::{
    oracle::exemptions,
    plan::{ACCOUNT_COUNT, Step},
    programs::{ROUTER_HOSTS, admin_address, cell_number},
    scenario::Fleet,
    tenant::{EntryPoint, Reply, Request, xml_elements},
};
use async_trait::async_trait;
use bulkhead_api::{Account, Standby};
use std::collections::BTreeSet;

/// Gives the nodes endpoints for the whole run. Endpoints are opt-in, so that saved simulation runs without this step
/// replay unchanged.
pub const ENABLE: Action = Actor::Tenant.action("enable-endpoints", 0);

const DIRECT_WRITES: &str = "writes served directly";
const RELAYED_WRITES: &str = "writes relayed";
const RELAYED_FOR_STANDBY: &str = "requests relayed because of a standby";

/// Whether a cell endpoint passed a request to a router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointRouting {
    Direct,
    Relayed,
}

pub struct Endpoints;

#[async_trait(?Send)]
impl Feature for Endpoints {
    fn actions(&self) -> Vec<Action> {
        let scenarios = ["endpoint-move", "endpoint-cut-off", "endpoint-returns", "endpoint-alone"];
        scenarios.into_iter().map(|name| Actor::Tenant.action(name, 0)).chain([ENABLE]).collect()
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[DIRECT_WRITES, RELAYED_WRITES, RELAYED_FOR_STANDBY]
    }

    async fn set_up(&self, fleet: &Fleet) {
        fleet
            .network
            .0
            .lock()
            .captured_by_port
            .extend(ROUTER_HOSTS.map(|router| (admin_address(router).port(), Vec::new())));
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
        let result = fleet.eventually(async || reach_all_accounts(fleet).await).await;
        fleet.require(result.is_ok(), Invariant::Endpoints, || format!("{result:?}"));
        for account in 0..ACCOUNT_COUNT {
            check_executed_once(fleet, account).await;
        }
    }
}

pub fn are_enabled_by(action: Action) -> bool {
    Endpoints.actions().iter().any(|endpoint_action| endpoint_action.name == action.name)
}

/// Chooses the endpoint that a step uses, if any. It belongs to the cell that last served the account, or to one that
/// served it earlier.
pub fn choose(fleet: &Fleet, step: Step) -> Option<EntryPoint> {
    if !fleet.provisioner.has_endpoints || step.one_in("no endpoint", 3) {
        return None;
    }

    let previous_cells: Vec<_> =
        fleet.history().events_of(step.account, &["put"]).filter_map(|event| event.cell).collect();
    let cell = if step.one_in("stale endpoint", 2) {
        step.try_pick("old cell", &previous_cells)?
    } else {
        *previous_cells.last()?
    };

    Some(EntryPoint::Endpoint(step.pick("endpoint", &fleet.layout.initial_nodes(cell))))
}

/// Determines whether a request was relayed, by searching the captured traffic to the routers for its unique marker.
/// The result thus does not rely on what the node reports.
pub fn detect_route(fleet: &Fleet, marker: &str) -> EndpointRouting {
    let net = fleet.network.0.lock();
    let is_relayed =
        net.captured_by_port.values().flatten().any(|bytes| String::from_utf8_lossy(bytes).contains(marker));
    if is_relayed { EndpointRouting::Relayed } else { EndpointRouting::Direct }
}

/// Checks that an endpoint relayed a request if the account certainly had a standby from `started_at` until now.
pub fn check_route(fleet: &Fleet, account: usize, started_at: u64, reply: &Reply) {
    if !reply.is_success() {
        return;
    }

    let history = fleet.history();
    let is_relayed = reply.endpoint_routing == Some(EndpointRouting::Relayed);
    if reply.body.is_empty() && reply.header("etag").is_some() {
        fleet.increment_counter(if is_relayed { RELAYED_WRITES } else { DIRECT_WRITES }.into());
    }

    let removal_kinds = ["remove-standby", "give-up", "advice", "write-off", "delete-account", "purge"];
    let has_standby = history.events_of(account, &["add-standby"]).any(|add_event| {
        add_event.latest_effect_at() < started_at
            && !history.has_event_since(add_event.started_at, account, &removal_kinds)
            && !history.has_event_since(add_event.started_at, account, &RELOCATING_COMMANDS)
    });

    if has_standby {
        fleet.increment_counter(RELAYED_FOR_STANDBY.into());
        fleet.require(is_relayed, Invariant::Endpoints, || {
            format!("{} has a standby, but gets {reply}", fleet.account_id(account))
        });
    }
}

/// Checks that every account is reachable through every endpoint. A request must be relayed, unless the endpoint is in
/// the account's own cell and the account has no standby.
async fn reach_all_accounts(fleet: &Fleet) -> Result<(), String> {
    let standbys: Vec<Standby> = fleet.query_cli("account standby").await?;
    for Account { account_id: id, cell: current_cell, .. } in fleet.query_cli::<Vec<Account>>("account list").await? {
        let current_cell = cell_number(current_cell.as_str());
        let has_standby = standbys.iter().any(|standby| standby.account_id == id);
        for cell in fleet.provisioner.cells() {
            let expected =
                if cell == current_cell && !has_standby { EndpointRouting::Direct } else { EndpointRouting::Relayed };
            for node in fleet.layout.initial_nodes(cell) {
                let reply =
                    fleet.send(fleet.account_index(id), Request::new("GET", "").via(EntryPoint::Endpoint(node))).await;
                let is_excused = expected == EndpointRouting::Direct
                    && exemptions::may_have_forgotten_standby(&fleet.history(), fleet.account_index(id));
                if !reply.is_success()
                    || reply.cell() != Some(current_cell)
                    || reply.endpoint_routing != Some(expected) && !is_excused
                {
                    return Err(format!("{id} gets {reply} at host {node}; expected c{current_cell} ({expected:?})"));
                }
            }
        }
    }

    Ok(())
}

/// Checks that each write created at most one version. Skipped after a restore, rewind or merge, because these may copy
/// a version.
async fn check_executed_once(fleet: &Fleet, account: usize) {
    if fleet.history().has_event_since(0, account, &fleet.history().object_rewriting_kinds) {
        return;
    }

    let request = Request::new("GET", format!("{}?versions=", objects::versioned_bucket(account)));
    let listing = fleet.send_with_retries(account, request).await;
    let mut versions = BTreeSet::new();
    for entry in xml_elements(listing.text(), "Version") {
        let [key, size] = ["Key", "Size"].map(|name| xml_elements(entry, name).next().expect(name));
        fleet.require(versions.insert((key, size)), Invariant::Endpoints, || {
            format!("{key} ({size} bytes) was stored twice")
        });
    }
}
