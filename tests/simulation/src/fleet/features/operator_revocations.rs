//! The operator revokes a token, withdraws a region from an account, and changes a setting. No recovery undoes these.

use super::{Action, Actor, Feature, Rule};
use crate::fleet::{
    history::Event,
    oracle,
    plan::{ACCOUNTS, Step},
    programs::{REGIONS, region},
    scenario::Fleet,
};
use async_trait::async_trait;

const REVOKE_TOKEN: &str = "revoke-token";
const RESTRICT_REGION: &str = "restrict-region";
const CHANGE_SETTING: &str = "change-setting";
const CHECKED_AFTER_RECOVERY: &str = "operator's revocations checked after a recovery";
const TOKEN: &str = "former-operator";
const SETTING: &str = "cell.identity-provider-hosts";
const HOST: &str = "trusted.example";

pub struct OperatorRevocations;

#[async_trait(?Send)]
impl Feature for OperatorRevocations {
    /// They count as faults, because the seeds would otherwise have to pair them with every other command.
    fn actions(&self) -> Vec<Action> {
        [REVOKE_TOKEN, RESTRICT_REGION, CHANGE_SETTING].map(|name| Actor::Fault.does(name, 0)).into()
    }

    fn extra_steps(&self, seed: u64) -> Vec<&'static str> {
        [REVOKE_TOKEN, CHANGE_SETTING].into_iter().chain(seed.is_multiple_of(3).then_some(RESTRICT_REGION)).collect()
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[CHECKED_AFTER_RECOVERY, RESTRICT_REGION]
    }

    async fn set_up(&self, fleet: &Fleet) {
        assert!(fleet.execute(&format!("token create --name {TOKEN} --role admin")).await.is_done());
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let line = match name {
            REVOKE_TOKEN => format!("token revoke {TOKEN} --yes"),
            CHANGE_SETTING => format!("setting set {SETTING} {HOST} --bake-seconds 0"),
            _ => format!(
                "account regions {} {}",
                fleet.id(step.account),
                REGIONS[region(fleet.home(step.account).await)]
            ),
        };
        fleet.command(name, (name == RESTRICT_REGION).then_some(step.account), line).await;
    }

    async fn check(&self, fleet: &Fleet) {
        if let Some(event) = last_done(fleet, 0, REVOKE_TOKEN) {
            check(fleet, &event, r#"{"token":"#, !shown(fleet, "token list").await.contains(TOKEN)).await;
        }
        if let Some(event) = last_done(fleet, 0, CHANGE_SETTING) {
            check(fleet, &event, HOST, shown(fleet, &format!("setting show {SETTING}")).await.contains(HOST)).await;
        }
        for account in 0..ACCOUNTS {
            if let Some(event) = last_done(fleet, account, RESTRICT_REGION)
                && !fleet.history().since(event.began, account, &["regions"])
                && let Some(known) = fleet.account(account).await.expect("the fleet has settled")
            {
                let other = REGIONS.into_iter().find(|region| !event.subject.ends_with(region)).expect("two regions");
                let is_allowed =
                    known.regions.contains(&other.into()) || REGIONS[region(fleet.home(account).await)] == other;
                check(fleet, &event, &format!("{} Region({other:?})", known.account_id), !is_allowed).await;
            }
        }
    }
}

fn last_done(fleet: &Fleet, account: usize, kind: &str) -> Option<Event> {
    fleet.history().of(account, &[kind]).last().filter(|event| event.is_done()).cloned()
}

async fn shown(fleet: &Fleet, line: &str) -> String {
    fleet.read::<serde_json::Value>(line).await.to_string()
}

async fn check(fleet: &Fleet, event: &Event, record: &str, holds: bool) {
    if !oracle::is_operator_record_lost(fleet, event, &[record]).await {
        fleet.require(holds, Rule::StaysRevoked, || format!("`{}` was undone", event.subject));
        oracle::check_second_record(fleet, event, async || oracle::is_in_cells(fleet, &[record]).await).await;
        if fleet.history().since(event.ended, 0, &["recover"]) {
            fleet.count(CHECKED_AFTER_RECOVERY.into());
        }
    }
}
