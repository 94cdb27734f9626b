//! The fleet simulation's account lifecycle: accounts are created, suspended, deleted, undeleted and purged.

use super::{Action, Actor, Feature, Invariant, VersionExpectation};
use crate::fleet::{
    history::{CLOCK_SKEW_MS, DAY_MS, History, ObjectWrite, Outcome},
    operator::WAIT_OPTION,
    oracle::{self, exemptions},
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
    tenant::Request,
};
use async_trait::async_trait;
use bulkhead_api::{Account, CreatedAccount};
use bulkhead_model::api::control_plane::AccountState;

pub struct Accounts;

#[async_trait(?Send)]
impl Feature for Accounts {
    fn actions(&self) -> Vec<Action> {
        [("suspend", 1), ("delete-account", 1), ("undelete", 2), ("purge", 1)]
            .map(|(action_name, weight)| Actor::Operator.action(action_name, weight))
            .into()
    }

    async fn set_up(&self, fleet: &Fleet) {
        let mut tenants = Vec::new();
        for account in 0..ACCOUNT_COUNT {
            let command_line = format!(
                "account create --name team-{account} --email team-{account}@example.com --region east --region west"
            );
            let account_result =
                fleet.run_cli_and_record("create", account, command_line).await.json::<CreatedAccount>();
            tenants.push(account_result.expect("the fleet has capacity for the account").into());
        }

        fleet.tenants.get_or_init(|| tenants);
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let action_name = step.action.name;
        let account = step.account;
        let id = fleet.account_id(step.account);
        let command_line = match action_name {
            "delete-account" => format!("account delete {id} --purge --yes {WAIT_OPTION}"),
            "purge" => format!("account delete {id} --purge --now --yes {WAIT_OPTION}"),
            _ => format!("account {action_name} {id}"),
        };

        let event_index = fleet.history().events.len();
        let command_result = fleet.run_cli_and_record(action_name, account, command_line).await;
        if !command_result.is_success() && command_result.text.contains(" failed: ") {
            // A purge that started and then failed may have deleted data, so record its outcome as unknown.
            fleet.end_event(event_index, Outcome::Unknown);
        }

        if action_name == "undelete" || !command_result.is_success() {
            return;
        }

        // Wait until the nodes' cached credentials have expired.
        fleet.sleep_ms(500).await;
        let reply = fleet.send(account, Request::new("GET", "")).await;
        let may_be_accessible =
            fleet.history().has_event_since(command_result.started_at, account, &["resume", "undelete"])
                || exemptions::may_still_serve_after_rollback(&fleet.history(), account, reply.cell())
                || action_name != "suspend"
                    && fleet.history().has_event_since(command_result.started_at, account, &["failover", "restore"])
                || action_name != "suspend"
                    && fleet.history().has_event_since(command_result.started_at, account, &["recover"]);

        fleet.require(!reply.is_success() || may_be_accessible, Invariant::CommandsReportAccurately, || {
            format!("after {action_name}, {id} gets {reply}")
        });

        // Usually reactivate the account, because few other actions have an effect on a suspended or deleted account.
        if action_name != "purge" && !step.with_chance_one_in("stays closed", 3) {
            fleet.sleep_ms(step.pick("closed", &[100, 1_000, 4_000])).await;
            let action_name = if action_name == "suspend" { "resume" } else { "undelete" };
            fleet.run_cli_and_record(action_name, account, format!("account {action_name} {id}")).await;
        }
    }

    async fn follow_runbook(&self, fleet: &Fleet, is_stuck: bool) -> Result<(), String> {
        let mut result = Ok(());
        for Account { account_id: id, state, .. } in fleet.query_cli::<Vec<Account>>("account list").await? {
            let account = fleet.account_index(id);
            let history = || fleet.history();
            let purge =
                history().events_of_kinds(account, &["purge"]).filter(|purge| purge.is_success()).last().cloned();

            // The directory and the account's cell each keep a tombstone, so every record of a purge can be lost only
            // if both the directory and a cell were lost.
            let may_have_lost_tombstone =
                |time| history().has_event_since(time, account, &["recover"]) && !history().lost_cells.is_empty();
            let exists_despite_purge = purge.is_some_and(|purge| {
                let was_restore_requested = history().events_of_kinds(account, &["restore", "failover"]).any(|event| {
                    (event.kind == "restore" && event.account.is_some() || event.subject.contains("--to"))
                        && event.latest_possible_effect_at() >= purge.started_at
                });
                !was_restore_requested && !may_have_lost_tombstone(purge.started_at)
            });

            match state {
                _ if exists_despite_purge => {}
                AccountState::Active if must_be_suspended(fleet, account).await => {}
                AccountState::Active => continue,
                // A directory recovery does not resume an interrupted purge. That purge has already disabled the
                // account's keys, so enable them again too.
                AccountState::Suspended if history().has_event_since(0, account, &["purge", "delete-account"]) => {
                    let key = fleet.tenant(account).root_key.borrow().0.clone();
                    fleet.run_cli_and_record("resume", account, format!("account resume {id}")).await;
                    fleet.run_cli_and_record("resume", account, format!("key enable {id} {key}")).await;
                }
                AccountState::Suspended => {
                    drop(fleet.run_cli_and_record("resume", account, format!("account resume {id}")).await)
                }
                AccountState::Deleted => {
                    drop(fleet.run_cli_and_record("undelete", account, format!("account undelete {id}")).await)
                }
                AccountState::Purging
                    if is_stuck && fleet.run_cli("health").await.text.contains("under object lock") =>
                {
                    fleet.jump_clocks(61 * DAY_MS).await;
                }
                AccountState::Creating | AccountState::Deleting | AccountState::Purging => {}
            }

            if exists_despite_purge && state == AccountState::Active {
                let reply = fleet.send(account, Request::new("GET", "")).await;
                let is_served = reply.is_success()
                    && !exemptions::may_still_serve_after_rollback(&history(), account, reply.cell());
                fleet.require(!is_served, Invariant::DeletedStaysDeleted, || {
                    format!("account {id} is served after its purge")
                });
            }

            result =
                Err(format!("account {id} is {state:?}{}", if exists_despite_purge { " after its purge" } else { "" }));
        }

        result
    }

    fn version_expectation(&self, history: &History, write: &ObjectWrite, now: u64) -> VersionExpectation {
        VersionExpectation::MayBeRemoved.if_true_else_must_exist(may_be_purged(history, write.account, now))
    }
}

async fn must_be_suspended(fleet: &Fleet, account: usize) -> bool {
    let last_suspension =
        fleet.history().events_of_kinds(account, &["suspend"]).filter(|event| event.is_success()).last().cloned();
    let Some(last_suspension) = last_suspension
        .filter(|last_suspension| !fleet.history().has_event_since(last_suspension.started_at, account, &["resume"]))
    else {
        return false;
    };

    !oracle::is_operator_revocation_lost(
        fleet,
        &last_suspension,
        &[&format!("{} Suspension", fleet.account_id(account))],
    )
    .await
}

pub fn may_be_purged(history: &History, account: usize, now: u64) -> bool {
    let is_undeleted = |time| {
        history.events_of_kinds(account, &["undelete"]).any(|event| event.is_success() && event.started_at > time)
    };
    history.has_event_since(0, account, &["purge"])
        || history
            .events_of_kinds(account, &["delete-account"])
            .any(|event| now + CLOCK_SKEW_MS >= event.started_at + 7 * DAY_MS && !is_undeleted(event.ended_at))
}
