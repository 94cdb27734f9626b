//! Cell endpoints (the nodes' own S3 listeners) in the fleet simulation. Tenants use the endpoint of their current
//! cell, or of a cell that their account has left.

mod scenarios;

use super::{Action, Actor, Feature, Invariant, moves::CELL_CHANGING_COMMANDS, objects};
use crate::fleet::{
    oracle::exemptions,
    programs::{ROUTER_HOSTS, admin_address, cell_number},
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
    tenant::{EntryPoint, Reply, Request, xml_elements},
};
use async_trait::async_trait;
use bulkhead_api::{Account, Standby};
use std::collections::BTreeSet;

/// An action whose presence in a run enables the cell endpoint on every node, for the whole run. Endpoints are off by
/// default, so that the recorded regression runs without this action replay unchanged.
pub const ENABLE_ENDPOINTS: Action = Actor::Tenant.action("enable-endpoints", 0);

const DIRECT_WRITES_COUNTER: &str = "writes served directly";
const RELAYED_WRITES_COUNTER: &str = "writes relayed";
const RELAYED_FOR_STANDBY_COUNTER: &str = "requests relayed because of a standby";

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
        scenarios.into_iter().map(|name| Actor::Tenant.action(name, 0)).chain([ENABLE_ENDPOINTS]).collect()
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[DIRECT_WRITES_COUNTER, RELAYED_WRITES_COUNTER, RELAYED_FOR_STANDBY_COUNTER]
    }

    async fn set_up(&self, fleet: &Fleet) {
        fleet
            .network
            .0
            .lock()
            .captured_by_port
            .extend(ROUTER_HOSTS.map(|router| (admin_address(router).port(), Vec::new())));
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        match step.action.name {
            "endpoint-move" => scenarios::move_under_load(fleet).await,
            "endpoint-cut-off" => scenarios::fail_over_while_cut_off(fleet).await,
            "endpoint-returns" => scenarios::restart_old_cell_after_failover(fleet).await,
            "endpoint-alone" => scenarios::stop_control_plane_and_routers(fleet).await,
            _ => {}
        }
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        if !fleet.provisioner.has_endpoints {
            return;
        }
        let result = fleet.eventually(async || check_all_accounts_reachable(fleet).await).await;
        fleet.require(result.is_ok(), Invariant::EndpointsReachAccount, || format!("{result:?}"));
        for account in 0..ACCOUNT_COUNT {
            check_writes_executed_once(fleet, account).await;
        }
    }
}

pub fn are_enabled_by(action: Action) -> bool {
    Endpoints.actions().iter().any(|endpoint_action| endpoint_action.name == action.name)
}

/// Chooses the cell endpoint that a step uses, if any. It belongs to the cell that last served the account, or to one
/// that served it earlier.
pub fn choose_cell_endpoint(fleet: &Fleet, step: Step) -> Option<EntryPoint> {
    if !fleet.provisioner.has_endpoints || step.with_chance_one_in("no endpoint", 3) {
        return None;
    }

    let cells_that_served_puts: Vec<_> =
        fleet.history().events_of_kinds(step.account, &["put"]).filter_map(|event| event.cell).collect();
    let cell = if step.with_chance_one_in("stale endpoint", 2) {
        step.try_pick("old cell", &cells_that_served_puts)?
    } else {
        *cells_that_served_puts.last()?
    };

    Some(EntryPoint::CellEndpoint(step.pick("endpoint", &fleet.layout.initial_node_hosts(cell))))
}

/// Determines whether a request was relayed, by searching the captured traffic to the routers for the request's unique
/// SDK invocation id. The result thus does not rely on what the node reports.
pub fn detect_routing(fleet: &Fleet, invocation_id: &str) -> EndpointRouting {
    let network_state = fleet.network.0.lock();
    let is_relayed = network_state
        .captured_by_port
        .values()
        .flatten()
        .any(|bytes| String::from_utf8_lossy(bytes).contains(invocation_id));
    if is_relayed { EndpointRouting::Relayed } else { EndpointRouting::Direct }
}

/// Checks that an endpoint relayed a request if the account certainly had a standby from `started_at` until now.
pub fn check_relayed_if_standby_exists(fleet: &Fleet, account: usize, started_at: u64, reply: &Reply) {
    if !reply.is_success() {
        return;
    }

    let history = fleet.history();
    let is_relayed = reply.endpoint_routing == Some(EndpointRouting::Relayed);
    if reply.body.is_empty() && reply.header("etag").is_some() {
        fleet.increment_counter(if is_relayed { RELAYED_WRITES_COUNTER } else { DIRECT_WRITES_COUNTER }.into());
    }

    let standby_removal_event_kinds = ["remove-standby", "give-up", "advice", "write-off", "delete-account", "purge"];
    let has_standby = history.events_of_kinds(account, &["add-standby"]).any(|add_event| {
        add_event.latest_possible_effect_at() < started_at
            && !history.has_event_since(add_event.started_at, account, &standby_removal_event_kinds)
            && !history.has_event_since(add_event.started_at, account, &CELL_CHANGING_COMMANDS)
    });

    if has_standby {
        fleet.increment_counter(RELAYED_FOR_STANDBY_COUNTER.into());
        fleet.require(is_relayed, Invariant::EndpointsReachAccount, || {
            format!("{} has a standby, but gets {reply}", fleet.account_id(account))
        });
    }
}

/// Checks that every account is reachable through every endpoint. A request must be relayed, unless the endpoint is in
/// the account's own cell and the account has no standby.
async fn check_all_accounts_reachable(fleet: &Fleet) -> Result<(), String> {
    let standbys: Vec<Standby> = fleet.query_cli("account standby").await?;
    for Account { account_id: id, cell: current_cell, .. } in fleet.query_cli::<Vec<Account>>("account list").await? {
        let current_cell = cell_number(current_cell.as_str());
        let has_standby = standbys.iter().any(|standby| standby.account_id == id);
        for cell in fleet.provisioner.cells() {
            let expected =
                if cell == current_cell && !has_standby { EndpointRouting::Direct } else { EndpointRouting::Relayed };
            for node in fleet.layout.initial_node_hosts(cell) {
                let reply = fleet
                    .send(fleet.account_index(id), Request::new("GET", "").via(EntryPoint::CellEndpoint(node)))
                    .await;
                let may_be_relayed_anyway = expected == EndpointRouting::Direct
                    && exemptions::may_still_relay_for_lost_standby(&fleet.history(), fleet.account_index(id));
                if !reply.is_success()
                    || reply.cell() != Some(current_cell)
                    || reply.endpoint_routing != Some(expected) && !may_be_relayed_anyway
                {
                    return Err(format!("{id} gets {reply} at host {node}; expected c{current_cell} ({expected:?})"));
                }
            }
        }
    }

    Ok(())
}

/// Checks that each write created at most one version. Skipped after a restore, a rewind or a merge of unsent writes,
/// because these may copy a version.
async fn check_writes_executed_once(fleet: &Fleet, account: usize) {
    if fleet.history().has_event_since(0, account, &fleet.history().version_changing_event_kinds) {
        return;
    }

    let request = Request::new("GET", format!("{}?versions=", objects::versioned_bucket(account)));
    let listing = fleet.send_with_retries(account, request).await;
    let mut versions = BTreeSet::new();
    for entry in xml_elements(listing.text(), "Version") {
        let [key, size] = ["Key", "Size"].map(|name| xml_elements(entry, name).next().expect(name));
        fleet.require(versions.insert((key, size)), Invariant::EndpointsReachAccount, || {
            format!("{key} ({size} bytes) was stored twice")
        });
    }
}
