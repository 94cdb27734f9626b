//! Upgrades in the fleet simulation: a rollout restarts the nodes of all cells with another build, while other commands
//! and faults continue.

use super::{Action, Actor, Feature, Invariant};
use crate::{
    fleet::{installer::NEW_BUILD, programs::admin_address, run::Fleet, steps::Step},
    host::TOKEN,
};
use async_trait::async_trait;
use bulkhead_api::endpoints::rollouts::{RolloutStatus, StartRollout};
use bulkhead_cell_index::format;
use bulkhead_control_plane::directory::record::rollout::{RolloutCriteria, RolloutState};
use bulkhead_hosting::builds::{self, BuildInfo};
use bulkhead_service::{auth::Token, client::Client};
use http::Method;
use std::time::Duration;

const UPGRADE: &str = "upgrade";
const FINISHED_ROLLOUTS_COUNTER: &str = "finished rollouts";

pub struct Upgrades;

#[async_trait(?Send)]
impl Feature for Upgrades {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.action(UPGRADE, 0)]
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        if seed % 12 == 5 { vec![UPGRADE] } else { Vec::new() }
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[FINISHED_ROLLOUTS_COUNTER]
    }

    async fn perform_action(&self, fleet: &Fleet, _: Step) {
        start_rollout(fleet).await;
    }

    /// Waits until the rollout is no longer in progress. A rollback is acceptable, because injected faults can make a
    /// good build look faulty.
    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        if !fleet.history().has_event_since(0, 0, &[UPGRADE]) {
            return Ok(());
        }

        let RolloutStatus { rollout, processes_by_build, .. } = fleet.query_cli("rollout status --wait 10").await?;
        let Some(rollout) = rollout else { return Ok(()) };
        if rollout.state == RolloutState::Finished {
            fleet.increment_counter(FINISHED_ROLLOUTS_COUNTER.into());
            fleet.require(processes_by_build.len() == 1, Invariant::CommandsReportAccurately, || {
                format!("the rollout has finished with {processes_by_build:?}")
            });
        }
        if rollout.is_in_progress() { Err(format!("the rollout: {}", rollout.progress)) } else { Ok(()) }
    }
}

/// Starts a rollout through the control plane's API, because the `rollout start` command would install a real
/// executable.
pub async fn start_rollout(fleet: &Fleet) {
    let build_info = BuildInfo {
        build: NEW_BUILD.into(),
        ..builds::current_info(format::NEWEST_FORMAT, bulkhead_control_plane::directory::format::NEWEST)
    };

    let request = StartRollout {
        build_info,
        criteria: RolloutCriteria { bake_seconds: 0, requests_min: 1, finishes_automatically: true },
        certify_in_new_cell: false,
    };

    let client = Client::new(Some(&Token::new(&TOKEN.to_uppercase()).expect("long enough")), None);
    let api_address = admin_address(fleet.layout.control_plane_hosts()[0]);
    let timeout = Duration::from_secs(8);
    let result =
        client.call_json::<_, RolloutStatus>(Method::POST, api_address, "/v1/rollout", Some(&request), timeout).await;
    fleet.record_fault(UPGRADE, None, format!("{:?}", result.map(drop)));
}
