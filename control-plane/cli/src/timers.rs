//! `bulkhead account timers`: lists and confirms what was paused when an account went back in time.
//!
//! Rewinds, restores and forced failovers print the same list.

use super::{
    CliError, Connection, Output,
    output::{table, time},
    question::Yes,
    standby::Accounts,
};
use crate::{endpoints::rewind, names::Names};
use bulkhead_control_plane::limits::standbys::ACCOUNTS_AT_ONCE;
use bulkhead_model::{
    AccountId,
    api::cell::{ConfirmRules, PausedRules, Timers},
};
use clap::Args;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::Serialize;

#[derive(Debug, Args)]
pub struct Command {
    #[command(flatten)]
    accounts: Accounts,
    /// Resume the paused lifecycle rules, replication rules and webhooks. Requires an admin token.
    #[arg(long)]
    confirm: bool,
    /// Also grant the listed access again, for example if an attacker had withdrawn it.
    #[arg(long, requires = "confirm", conflicts_with_all = ["cell", "region"])]
    restore_access: bool,
    /// Instead, let the listed ACLs and tags of objects grant access again.
    #[arg(long, requires = "confirm", conflicts_with = "restore_access")]
    object_access: bool,
    /// Resume only the rules of this bucket.
    #[arg(long, requires = "confirm", conflicts_with_all = ["cell", "region"])]
    bucket: Option<String>,
    #[command(flatten)]
    yes: Yes,
}

/// The timers of one account.
#[derive(Serialize)]
struct Listed {
    account_id: AccountId,
    #[serde(flatten)]
    timers: Timers,
    /// Why the request failed. The lists are then empty.
    error: Option<String>,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let accounts = self.accounts.find(api).await?;
        if self.object_access {
            self.yes.ask("This lets the ACLs and tags of objects grant access again, even if they are outdated.")?;
        } else if self.confirm && self.yes.asks() {
            let scope = self.bucket.as_ref().map(|bucket| format!(" of bucket {bucket}")).unwrap_or_default();
            let all = request(api, accounts.clone(), None).await;
            let listed = described(api, &all).await;
            let access = if self.restore_access { " It also grants the withdrawn access again." } else { "" };
            self.yes.ask(&format!(
                "{listed}This resumes the paused rules{scope}, which will delete expired objects and keys, and send data.{access}"
            ))?;
        }
        let confirm = self.confirm.then_some(ConfirmRules {
            bucket: self.bucket,
            restore_access: self.restore_access,
            object_access: self.object_access,
        });
        let all = request(api, accounts, confirm.as_ref()).await;
        let has_failed = all.iter().any(|one| one.error.is_some());
        let mut shown = described(api, &all).await;
        if shown.is_empty() {
            shown.push_str("Nothing is paused, and no KMS key is pending deletion.\n");
        }
        if self.confirm && !has_failed {
            shown.insert_str(
                0,
                if self.object_access {
                    "Resumed access through ACLs and tags.\n"
                } else if self.restore_access {
                    "Resumed the paused rules, and granted the withdrawn access again. KMS keys whose deletion had been \
                     scheduled stay disabled.\n"
                } else {
                    "Resumed the paused rules.\n"
                },
            );
        }
        Ok(Output::new(shown, &all).ending_with(has_failed.into()))
    }
}

/// The text that follows a rewind, a restore or a forced failover of these accounts. Empty if they have no such timers.
pub async fn notice(api: &Connection, accounts: Vec<AccountId>) -> String {
    let all = request(api, accounts, None).await;
    let mut shown = described(api, &all).await;
    if all.iter().any(|one| one.error.is_some()) {
        shown.push_str(
            "Check lifecycle rules and pending KMS key deletions now: a cell that is not fully upgraded \
         does not pause or postpone them.\n",
        );
    }
    if shown.is_empty() { shown } else { format!("\n{shown}") }
}

async fn request(api: &Connection, accounts: Vec<AccountId>, confirm: Option<&ConfirmRules>) -> Vec<Listed> {
    stream::iter(accounts).map(|account| one(api, account, confirm).boxed()).buffered(ACCOUNTS_AT_ONCE).collect().await
}

async fn one(api: &Connection, account_id: AccountId, confirm: Option<&ConfirmRules>) -> Listed {
    let answer: Result<Timers, CliError> = match confirm {
        Some(wanted) => api.send(rewind::CONFIRM_RULES.of(&account_id), wanted).await,
        None => api.call(rewind::TIMERS.of(&account_id)).await,
    };
    match answer {
        Ok(timers) => Listed { account_id, timers, error: None },
        Err(error) => Listed { account_id, timers: Timers::default(), error: Some(error.to_string()) },
    }
}

async fn described(api: &Connection, all: &[Listed]) -> String {
    let ids: Vec<_> = all
        .iter()
        .filter(|one| one.error.is_some() || one.timers != Timers::default())
        .map(|one| one.account_id)
        .collect();
    let names = api.names(ids).await;
    text(all, &names)
}

fn text(all: &[Listed], names: &Names) -> String {
    let mut rules = Vec::new();
    let mut keys = Vec::new();
    let mut errors = String::new();
    for Listed { account_id, timers, error } in all {
        let id = || names.of(*account_id);
        rules.extend(
            timers
                .paused_rules
                .iter()
                .filter(|paused| !is_unsent(paused))
                .map(|paused| [id(), paused.bucket.clone(), rule_ids(paused)]),
        );
        keys.extend(timers.key_deletions.iter().map(|deletion| [id(), deletion.key.clone(), time(deletion.at)]));
        errors
            .extend(error.iter().map(|why| format!("The request for the timers of account {} failed: {why}\n", id())));
    }
    let mut text = String::new();
    let affected: Vec<_> = all.iter().filter(|one| one.timers != Timers::default()).collect();
    let account = if let [only] = affected[..] { only.account_id.to_string() } else { "ACCOUNT".into() };
    let confirm = format!("bulkhead account timers {account} --confirm");
    if !rules.is_empty() {
        text.push_str("These lifecycle rules are paused because the tenant may have removed them since:\n");
        text.push_str(&table(["account", "bucket", "rules"], rules, ""));
        text.push_str(&format!("To resume them, run `{confirm}`.\n"));
    }
    for one in all {
        for PausedRules { bucket, .. } in one.timers.paused_rules.iter().filter(|paused| is_unsent(paused)) {
            text.push_str(&format!(
                "Account {0} has unsent writes; see `bulkhead account unsent {0}`. To delete them 30 days after they \
                 were saved, run `bulkhead account timers {0} --confirm --bucket {bucket}`.\n",
                one.account_id
            ));
        }
    }
    if let Some(table) = resources(all, names, |timers| &timers.paused_deliveries) {
        text.push_str(&format!("These deliveries are paused:\n{table}To resume them, run `{confirm}`.\n"));
    }
    text += &access_text(all, names, &account, &confirm);
    if !keys.is_empty() {
        text.push_str(
            "These KMS keys are pending deletion. The tenant can keep them with `aws kms cancel-key-deletion`:\n",
        );
        text.push_str(&table(["account", "key", "destroyed after"], keys, ""));
    }
    if let Some(table) = resources(all, names, |timers| &timers.paused_key_deletions) {
        text.push_str(&format!(
            "These deletions are paused, because the tenant may have cancelled them or still need the keys:\n{table}\
             To resume them, run `{confirm}`.\n"
        ));
    }
    if let Some(table) = resources(all, names, |timers| &timers.newer_backups) {
        text.push_str(&format!(
            "These backups may have writes that their account has lost, so its backups do not expire:\n{table}\
             Repair any files that `bulkhead backup list {account}` reports as damaged. Copy what you need with \
             `bulkhead backup restore {account} --at TIME --bucket NAME --into OTHER`, then run `{confirm}`.\n"
        ));
    }
    text + &errors
}

/// `confirm` is the command that ends the review.
fn access_text(all: &[Listed], names: &Names, account: &str, confirm: &str) -> String {
    let mut text = String::new();
    if let Some(table) = resources(all, names, |timers| &timers.withdrawn_access) {
        text.push_str(&format!(
            "These resources came back without the access that had been withdrawn from them:\n{table}\
             `{confirm}` ends the warning in `health`. To grant that access again, add --restore-access.\n"
        ));
    }
    if let Some(table) = resources(all, names, |timers| &timers.paused_object_access) {
        text.push_str(&format!(
            "These grant no access, because the tenant's latest changes to some of them were undone:\n{table}\
             Their buckets are not replicated meanwhile, and no object expires by its tags. Once the tenant has \
             repeated the latest changes of ACLs, tags and legal holds, run `{confirm} --object-access`.\n"
        ));
    }
    if let Some(table) = resources(all, names, |timers| &timers.outdated_protection) {
        text.push_str(&format!(
            "These resources or their objects may lack their latest KMS key, retention, legal hold or other \
             protection. If their versioning was off, overwritten objects are only in the undo log:\n{table}\
             Have the tenant check them and each bucket's default encryption, then run `{confirm}`. Until then, \
             versions that may have lost a lock cannot be deleted.\n"
        ));
    }
    if let Some(table) = resources(all, names, |timers| &timers.late_revocations) {
        text.push_str(&format!(
            "These credentials kept their access for a while after it was withdrawn, or were created or enabled meanwhile:\n{table}\
             Any keys and permissions that they have created are still in effect. Find those and their subscriptions \
             with `bulkhead audit --account {account} --requests`, then run `{confirm}`.\n"
        ));
    }
    text
}

fn resources(all: &[Listed], names: &Names, list: fn(&Timers) -> &Vec<String>) -> Option<String> {
    let mut rows = Vec::new();
    for one in all {
        rows.extend(list(&one.timers).iter().map(|name| [names.of(one.account_id), name.escape_debug().to_string()]));
    }
    (!rows.is_empty()).then(|| table(["account", "resource"], rows, ""))
}

fn is_unsent(paused: &PausedRules) -> bool {
    paused.bucket.starts_with(".unsent-")
}

fn rule_ids(PausedRules { count, rules, .. }: &PausedRules) -> String {
    // Tenants choose these ids, so control characters are escaped.
    let ids: Vec<_> = rules.iter().map(|id| id.escape_debug().to_string()).collect();
    match count.saturating_sub(rules.len() as u64) {
        0 => ids.join(", "),
        more => format!("{} and {more} more", ids.join(", ")),
    }
}
