//! Accounts are created, suspended, deleted, undeleted and purged.

use super::{Action, Actor, Fate, Feature, Rule};
use crate::fleet::{
    history::{DAY, History, Outcome, SKEW, Write},
    operator::WAIT,
    oracle::{self, exemptions},
    plan::{ACCOUNTS, Step},
    scenario::Fleet,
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
            .map(|(name, weight)| Actor::Operator.does(name, weight))
            .into()
    }

    async fn set_up(&self, fleet: &Fleet) {
        let mut tenants = Vec::new();
        for account in 0..ACCOUNTS {
            let line = format!(
                "account create --name team-{account} --email team-{account}@example.com --region east --region west"
            );
            let created = fleet.command("create", account, line).await.json::<CreatedAccount>();
            tenants.push(created.expect("the fleet has room").into());
        }
        fleet.tenants.get_or_init(|| tenants);
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let id = fleet.id(step.account);
        let line = match name {
            "delete-account" => format!("account delete {id} --purge --yes {WAIT}"),
            "purge" => format!("account delete {id} --purge --now --yes {WAIT}"),
            _ => format!("account {name} {id}"),
        };
        let event = fleet.history().events.len();
        let told = fleet.command(name, account, line).await;
        if !told.is_done() && told.text.contains(" failed: ") {
            // A purge that has begun and then failed may have deleted data.
            fleet.end(event, Outcome::Unknown);
        }
        if name == "undelete" || !told.is_done() {
            return;
        }
        // Nodes cache a credential for this long.
        fleet.sleep(500).await;
        let reply = fleet.send(account, Request::new("GET", "")).await;
        let may_be_open = fleet.history().since(told.began, account, &["resume", "undelete"])
            || exemptions::may_be_former_cell(&fleet.history(), account, reply.cell())
            || name != "suspend" && fleet.history().since(told.began, account, &["failover", "restore"])
            || name != "suspend" && fleet.history().since(told.began, account, &["recover"]);
        fleet.require(!reply.is_done() || may_be_open, Rule::Truthful, || format!("after {name}, {id} gets {reply}"));
        // Few other actions have an effect on a closed account.
        if name != "purge" && !step.one_in("stays closed", 3) {
            fleet.sleep(step.pick("closed", &[100, 1_000, 4_000])).await;
            let name = if name == "suspend" { "resume" } else { "undelete" };
            fleet.command(name, account, format!("account {name} {id}")).await;
        }
    }

    async fn settle(&self, fleet: &Fleet, is_stuck: bool) -> Result<(), String> {
        let mut result = Ok(());
        for Account { account_id: id, state, .. } in fleet.show::<Vec<Account>>("account list").await? {
            let account = fleet.index(id);
            let history = || fleet.history();
            let purge = history().of(account, &["purge"]).filter(|purge| purge.is_done()).last().cloned();
            // The directory and the account's cell each keep a tombstone.
            let may_be_forgotten = |at| history().since(at, account, &["recover"]) && !history().lost.is_empty();
            let is_back = purge.is_some_and(|purge| {
                let is_asked_for = history().of(account, &["restore", "failover"]).any(|one| {
                    (one.kind == "restore" && one.account.is_some() || one.subject.contains("--to"))
                        && one.until() >= purge.began
                });
                !is_asked_for && !may_be_forgotten(purge.began)
            });
            match state {
                _ if is_back => {}
                AccountState::Active if must_be_suspended(fleet, account).await => {}
                AccountState::Active => continue,
                // A recovery does not resume a purge, which has disabled the account's keys.
                AccountState::Suspended if history().since(0, account, &["purge", "delete-account"]) => {
                    let key = &fleet.tenant(account).signer.access_key_id;
                    fleet.command("resume", account, format!("account resume {id}")).await;
                    fleet.command("resume", account, format!("key enable {id} {key}")).await;
                }
                AccountState::Suspended => drop(fleet.command("resume", account, format!("account resume {id}")).await),
                AccountState::Deleted => {
                    drop(fleet.command("undelete", account, format!("account undelete {id}")).await)
                }
                AccountState::Purging
                    if is_stuck && fleet.execute("health").await.text.contains("under object lock") =>
                {
                    fleet.jump(61 * DAY).await;
                }
                AccountState::Creating | AccountState::Deleting | AccountState::Purging => {}
            }
            if is_back && state == AccountState::Active {
                let reply = fleet.send(account, Request::new("GET", "")).await;
                let is_served = reply.is_done() && !exemptions::may_be_former_cell(&history(), account, reply.cell());
                fleet.require(!is_served, Rule::StaysDeleted, || format!("account {id} is served after its purge"));
            }
            result = Err(format!("account {id} is {state:?}{}", if is_back { " after its purge" } else { "" }));
        }
        result
    }

    fn fate(&self, history: &History, write: &Write, now: u64) -> Fate {
        Fate::MayBeRemoved.when(may_be_purged(history, write.account, now))
    }
}

async fn must_be_suspended(fleet: &Fleet, account: usize) -> bool {
    let last = fleet.history().of(account, &["suspend"]).filter(|one| one.is_done()).last().cloned();
    let Some(last) = last.filter(|last| !fleet.history().since(last.began, account, &["resume"])) else { return false };
    !oracle::is_operator_record_lost(fleet, &last, &[&format!("{} Suspension", fleet.id(account))]).await
}

pub fn may_be_purged(history: &History, account: usize, now: u64) -> bool {
    let is_undeleted = |at| history.of(account, &["undelete"]).any(|one| one.is_done() && one.began > at);
    history.since(0, account, &["purge"])
        || history
            .of(account, &["delete-account"])
            .any(|one| now + SKEW >= one.began + 7 * DAY && !is_undeleted(one.ended))
}
