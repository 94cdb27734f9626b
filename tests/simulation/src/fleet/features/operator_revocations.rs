//! A fleet simulation feature in which the operator revokes an API token, removes a region from an account's allowed
//! regions, and restricts the trusted identity providers in a setting. All three count as revocations, which a recovery
//! of the directory must not undo.

use super::{Action, Actor, Feature, Invariant};
use crate::fleet::{
    history::Event,
    oracle,
    programs::{REGIONS, region_index},
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
};
use async_trait::async_trait;

const REVOKE_TOKEN: &str = "revoke-token";
const RESTRICT_REGION: &str = "restrict-region";
const CHANGE_SETTING: &str = "change-setting";
const CHECKED_AFTER_RECOVERY_COUNTER: &str = "operator's revocations checked after a recovery";
const TOKEN_NAME: &str = "former-operator";
const SETTING: &str = "cell.identity-provider-hosts";
const SETTING_VALUE: &str = "trusted.example";

pub struct OperatorRevocations;

#[async_trait(?Send)]
impl Feature for OperatorRevocations {
    /// These operator actions are declared with `Actor::Fault`. With `Actor::Operator`, extra seeds would be needed to
    /// run each one concurrently with every other operator command.
    fn actions(&self) -> Vec<Action> {
        [REVOKE_TOKEN, RESTRICT_REGION, CHANGE_SETTING].map(|name| Actor::Fault.action(name, 0)).into()
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        [REVOKE_TOKEN, CHANGE_SETTING].into_iter().chain(seed.is_multiple_of(3).then_some(RESTRICT_REGION)).collect()
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CHECKED_AFTER_RECOVERY_COUNTER, RESTRICT_REGION]
    }

    async fn set_up(&self, fleet: &Fleet) {
        assert!(fleet.run_cli(&format!("token create --name {TOKEN_NAME} --role admin")).await.is_success());
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let command_line = match name {
            REVOKE_TOKEN => format!("token revoke {TOKEN_NAME} --yes"),
            CHANGE_SETTING => format!("setting set {SETTING} {SETTING_VALUE} --bake-seconds 0"),
            _ => format!(
                "account regions {} {}",
                fleet.account_id(step.account),
                REGIONS[region_index(fleet.current_cell(step.account).await)]
            ),
        };

        fleet.run_cli_and_record(name, (name == RESTRICT_REGION).then_some(step.account), command_line).await;
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        if let Some(event) = last_successful_event(fleet, 0, REVOKE_TOKEN) {
            check_revocation(
                fleet,
                &event,
                r#"{"token":"#,
                !query_json(fleet, "token list").await.contains(TOKEN_NAME),
            )
            .await;
        }

        if let Some(event) = last_successful_event(fleet, 0, CHANGE_SETTING) {
            check_revocation(
                fleet,
                &event,
                SETTING_VALUE,
                query_json(fleet, &format!("setting show {SETTING}")).await.contains(SETTING_VALUE),
            )
            .await;
        }

        for account in 0..ACCOUNT_COUNT {
            if let Some(event) = last_successful_event(fleet, account, RESTRICT_REGION)
                && !fleet.history().has_event_since(event.started_at, account, &["regions"])
                && let Some(account_record) = fleet.fetch_account(account).await.expect("the fleet has settled")
            {
                let other_region =
                    REGIONS.into_iter().find(|region| !event.subject.ends_with(region)).expect("two regions");
                let is_allowed = account_record.regions.contains(&other_region.into())
                    || REGIONS[region_index(fleet.current_cell(account).await)] == other_region;
                check_revocation(
                    fleet,
                    &event,
                    &format!("{} ForbiddenRegion({other_region:?})", account_record.account_id),
                    !is_allowed,
                )
                .await;
            }
        }
    }
}

fn last_successful_event(fleet: &Fleet, account: usize, kind: &str) -> Option<Event> {
    fleet.history().events_of_kinds(account, &[kind]).last().filter(|event| event.is_success()).cloned()
}

async fn query_json(fleet: &Fleet, command_line: &str) -> String {
    fleet.query_cli_with_retries::<serde_json::Value>(command_line).await.to_string()
}

async fn check_revocation(fleet: &Fleet, event: &Event, search_text: &str, is_in_effect: bool) {
    if !oracle::is_operator_revocation_lost(fleet, event, &[search_text]).await {
        fleet.require(is_in_effect, Invariant::RevokedStaysRevoked, || format!("`{}` was undone", event.subject));
        oracle::check_revocation_recorded_twice(fleet, event, async || {
            oracle::is_recorded_in_cells(fleet, &[search_text]).await
        })
        .await;
        if fleet.history().has_event_since(event.ended_at, 0, &["recover"]) {
            fleet.increment_counter(CHECKED_AFTER_RECOVERY_COUNTER.into());
        }
    }
}
