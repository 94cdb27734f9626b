//! `bulkhead account timers`: lists paused lifecycle rules and pending KMS key deletions.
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
    /// Resume the paused lifecycle rules. Requires an admin token.
    #[arg(long)]
    confirm: bool,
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
        if self.confirm && self.yes.asks() {
            let scope = self.bucket.as_ref().map(|bucket| format!(" of bucket {bucket}")).unwrap_or_default();
            let all = request(api, accounts.clone(), None).await;
            let listed = described(api, &all).await;
            self.yes.ask(&format!(
                "{listed}This resumes the paused rules{scope}, which will delete all expired objects."
            ))?;
        }
        let confirm = self.confirm.then_some(ConfirmRules { bucket: self.bucket });
        let all = request(api, accounts, confirm.as_ref()).await;
        let has_failed = all.iter().any(|one| one.error.is_some());
        let mut shown = described(api, &all).await;
        if shown.is_empty() {
            shown.push_str("No lifecycle rule is paused, and no KMS key is pending deletion.\n");
        }
        if self.confirm && !has_failed {
            shown.insert_str(0, "Resumed the lifecycle rules.\n");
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
        .filter(|one| {
            one.error.is_some() || !one.timers.paused_rules.is_empty() || !one.timers.key_deletions.is_empty()
        })
        .map(|one| one.account_id)
        .collect();
    let names = api.names(ids).await;
    text(all, &names)
}

fn text(all: &[Listed], names: &Names) -> String {
    let (mut rules, mut keys, mut errors) = (Vec::new(), Vec::new(), String::new());
    for Listed { account_id, timers, error } in all {
        let id = || names.of(*account_id);
        rules.extend(timers.paused_rules.iter().map(|paused| [id(), paused.bucket.clone(), rule_ids(paused)]));
        keys.extend(timers.key_deletions.iter().map(|deletion| [id(), deletion.key.clone(), time(deletion.at)]));
        errors
            .extend(error.iter().map(|why| format!("The request for the timers of account {} failed: {why}\n", id())));
    }
    let mut text = String::new();
    let mut paused = all.iter().filter(|one| !one.timers.paused_rules.is_empty());
    if let Some(first) = paused.next() {
        let account = if paused.next().is_none() { first.account_id.to_string() } else { "ACCOUNT".into() };
        text.push_str("These lifecycle rules are paused because the tenant may have removed them since:\n");
        text.push_str(&table(["account", "bucket", "rules"], rules, ""));
        text.push_str(&format!("To resume them, run `bulkhead account timers {account} --confirm`.\n"));
    }
    if !keys.is_empty() {
        text.push_str(
            "These KMS keys are pending deletion. The tenant can keep them with `aws kms cancel-key-deletion`:\n",
        );
        text.push_str(&table(["account", "key", "destroyed after"], keys, ""));
    }
    text + &errors
}

fn rule_ids(PausedRules { count, rules, .. }: &PausedRules) -> String {
    // Tenants choose these ids, so control characters are escaped.
    let ids: Vec<_> = rules.iter().map(|id| id.escape_debug().to_string()).collect();
    match count.saturating_sub(rules.len() as u64) {
        0 => ids.join(", "),
        more => format!("{} and {more} more", ids.join(", ")),
    }
}
