//! A rollout restarts the nodes of all cells with another build, while other commands and faults continue.

use super::{Action, Actor, Feature, Rule};
use crate::{
    fleet::{installer::NEW_BUILD, plan::Step, programs::admin, scenario::Fleet},
    host::TOKEN,
};
use async_trait::async_trait;
use bulkhead_cell_index::format;
use bulkhead_control_plane::{
    directory::record::rollout::{Pace, RolloutState},
    rollouts::endpoints::{RolloutStatus, StartRollout},
};
use bulkhead_hosting::builds::About;
use bulkhead_service::{auth::Token, client::Client};
use http::Method;
use std::time::Duration;

const UPGRADE: &str = "upgrade";
const FINISHED: &str = "finished rollouts";

pub struct Upgrades;

#[async_trait(?Send)]
impl Feature for Upgrades {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.does(UPGRADE, 0)]
    }

    fn extra_steps(&self, seed: u64) -> Vec<&'static str> {
        if seed % 12 == 5 { vec![UPGRADE] } else { Vec::new() }
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[FINISHED]
    }

    async fn act(&self, fleet: &Fleet, _: Step) {
        start(fleet).await;
    }

    /// Faults may make a harmless build look bad, so a rollback is acceptable.
    async fn settle(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        if !fleet.history().since(0, 0, &[UPGRADE]) {
            return Ok(());
        }
        let RolloutStatus { rollout, builds, .. } = fleet.show("rollout status --wait 10").await?;
        let Some(rollout) = rollout else { return Ok(()) };
        if rollout.state == RolloutState::Finished {
            fleet.count(FINISHED.into());
            fleet.require(builds.len() == 1, Rule::Truthful, || format!("the rollout has finished with {builds:?}"));
        }
        if rollout.is_under_way() { Err(format!("the rollout: {}", rollout.progress)) } else { Ok(()) }
    }
}

/// Calls the API, because `rollout start` installs a real executable.
pub async fn start(fleet: &Fleet) {
    let about = About {
        build: NEW_BUILD.into(),
        ..About::own(format::NEWEST, bulkhead_control_plane::directory::format::NEWEST)
    };
    let request = StartRollout { about, pace: Pace { bake_seconds: 0, requests: 1, finishes: true }, new_cell: false };
    let client = Client::new(Some(&Token::new(&TOKEN.to_uppercase()).expect("long enough")), None);
    let api = admin(fleet.shape.control_planes()[0]);
    let timeout = Duration::from_secs(8);
    let started = client.json::<_, RolloutStatus>(Method::POST, api, "/v1/rollout", Some(&request), timeout).await;
    fleet.happen(UPGRADE, None, format!("{:?}", started.map(drop)));
}
