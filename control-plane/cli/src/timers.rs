//! `bulkhead account timers`: lists and resumes the automatic actions that are paused when an account is returned to an
//! earlier state.
//!
//! "Timers" are lifecycle rules, replication rules, webhooks and scheduled KMS key deletions. They are paused so that
//! outdated rules do not delete or send data. The command also lists the access and protection settings that the tenant
//! must review. Rewinds, restores and forced failovers print the same list.

use super::{
    CliError, Connection, Output,
    output::{format_time, render_table},
    prompt::Confirmation,
    standby::AccountSelection,
};
use crate::{endpoints::rewind, names::AccountNames};
use bulkhead_control_plane::limits::standbys::CONCURRENT_ACCOUNTS;
use bulkhead_model::{
    AccountId,
    api::cell::{ConfirmRules, PausedActions, PausedRules},
};
use clap::Args;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::Serialize;

#[derive(Debug, Args)]
pub struct Command {
    #[command(flatten)]
    accounts: AccountSelection,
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
    yes: Confirmation,
}

/// The timers of one account.
#[derive(Serialize)]
struct AccountTimers {
    account_id: AccountId,
    #[serde(flatten)]
    timers: PausedActions,
    /// The error, if the account's timers could not be fetched or resumed. `timers` is then empty.
    error: Option<String>,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let accounts = self.accounts.find(api).await?;
        if self.object_access {
            self.yes
                .confirm("This lets the ACLs and tags of objects grant access again, even if they are outdated.")?;
        } else if self.confirm && self.yes.will_prompt() {
            let scope = self.bucket.as_ref().map(|bucket| format!(" of bucket {bucket}")).unwrap_or_default();
            let account_timers = request_timers(api, accounts.clone(), None).await;
            let listing = describe_timers(api, &account_timers).await;
            let access_note = if self.restore_access { " It also grants the withdrawn access again." } else { "" };
            self.yes.confirm(&format!(
                "{listing}This resumes the paused rules{scope}, which will delete expired objects and keys, and send \
                 data.{access_note}"
            ))?;
        }

        let confirm_request = self.confirm.then_some(ConfirmRules {
            bucket: self.bucket,
            restore_access: self.restore_access,
            object_access: self.object_access,
        });

        let account_timers = request_timers(api, accounts, confirm_request.as_ref()).await;
        let has_failed = account_timers.iter().any(|entry| entry.error.is_some());
        let mut text = describe_timers(api, &account_timers).await;
        if text.is_empty() {
            text.push_str("Nothing is paused, and no KMS key is pending deletion.\n");
        }

        if self.confirm && !has_failed {
            text.insert_str(
                0,
                if self.object_access {
                    "Resumed access through ACLs and tags.\n"
                } else if self.restore_access {
                    "Resumed the paused rules, and granted the withdrawn access again. KMS keys whose deletion had \
                     been scheduled stay disabled.\n"
                } else {
                    "Resumed the paused rules.\n"
                },
            );
        }

        Ok(Output::new(text, &account_timers).with_exit_status(has_failed.into()))
    }
}

/// Returns the notice that is printed after a rewind, a restore or a forced failover of these accounts. It is empty if
/// they have no such timers.
pub async fn paused_timers_notice(api: &Connection, accounts: Vec<AccountId>) -> String {
    let account_timers = request_timers(api, accounts, None).await;
    let mut text = describe_timers(api, &account_timers).await;
    if account_timers.iter().any(|entry| entry.error.is_some()) {
        text.push_str(
            "Check lifecycle rules and pending KMS key deletions now: a cell that is not fully upgraded does not pause \
             or postpone them.\n",
        );
    }

    if text.is_empty() { text } else { format!("\n{text}") }
}

async fn request_timers(
    api: &Connection,
    accounts: Vec<AccountId>,
    confirm_request: Option<&ConfirmRules>,
) -> Vec<AccountTimers> {
    stream::iter(accounts)
        .map(|account| request_account_timers(api, account, confirm_request).boxed())
        .buffered(CONCURRENT_ACCOUNTS)
        .collect()
        .await
}

async fn request_account_timers(
    api: &Connection,
    account_id: AccountId,
    confirm_request: Option<&ConfirmRules>,
) -> AccountTimers {
    let result: Result<PausedActions, CliError> = match confirm_request {
        Some(request) => api.call_with_body(rewind::CONFIRM_RULES.with_ids(&account_id), request).await,
        None => api.call(rewind::TIMERS.with_ids(&account_id)).await,
    };
    match result {
        Ok(timers) => AccountTimers { account_id, timers, error: None },
        Err(error) => AccountTimers { account_id, timers: PausedActions::default(), error: Some(error.to_string()) },
    }
}

async fn describe_timers(api: &Connection, account_timers: &[AccountTimers]) -> String {
    let ids: Vec<_> = account_timers
        .iter()
        .filter(|entry| entry.error.is_some() || entry.timers != PausedActions::default())
        .map(|entry| entry.account_id)
        .collect();
    let names = api.account_names(ids).await;
    format_timers(account_timers, &names)
}

fn format_timers(account_timers: &[AccountTimers], names: &AccountNames) -> String {
    let mut rule_rows = Vec::new();
    let mut key_rows = Vec::new();
    let mut errors = String::new();
    for AccountTimers { account_id, timers, error } in account_timers {
        let account_label = || names.label_for(*account_id);
        rule_rows.extend(
            timers
                .paused_rules
                .iter()
                .filter(|paused_rules| !is_unsent_writes_bucket(paused_rules))
                .map(|paused_rules| [account_label(), paused_rules.bucket.clone(), format_rule_ids(paused_rules)]),
        );

        key_rows.extend(
            timers
                .key_deletions
                .iter()
                .map(|deletion| [account_label(), deletion.key.clone(), format_time(deletion.at)]),
        );

        errors.extend(
            error
                .iter()
                .map(|reason| format!("The request for the timers of account {} failed: {reason}\n", account_label())),
        );
    }

    let mut text = String::new();
    let affected_accounts: Vec<_> =
        account_timers.iter().filter(|entry| entry.timers != PausedActions::default()).collect();
    let account_argument =
        if let [only_entry] = affected_accounts[..] { only_entry.account_id.to_string() } else { "ACCOUNT".into() };
    let confirm_command = format!("bulkhead account timers {account_argument} --confirm");

    if !rule_rows.is_empty() {
        text.push_str("These lifecycle rules are paused because the tenant may have removed them since:\n");
        text.push_str(&render_table(["account", "bucket", "rules"], rule_rows, ""));
        text.push_str(&format!("To resume them, run `{confirm_command}`.\n"));
    }

    for entry in account_timers {
        for PausedRules { bucket, .. } in
            entry.timers.paused_rules.iter().filter(|paused_rules| is_unsent_writes_bucket(paused_rules))
        {
            text.push_str(&format!(
                "Account {0} has unsent writes; see `bulkhead account unsent {0}`. To delete them 30 days after they \
                 were saved, run `bulkhead account timers {0} --confirm --bucket {bucket}`.\n",
                entry.account_id
            ));
        }
    }

    if let Some(table) = resource_table(account_timers, names, |timers| &timers.paused_deliveries) {
        text.push_str(&format!("These deliveries are paused:\n{table}To resume them, run `{confirm_command}`.\n"));
    }

    text += &access_text(account_timers, names, &account_argument, &confirm_command);
    if !key_rows.is_empty() {
        text.push_str(
            "These KMS keys are pending deletion. The tenant can keep them with `aws kms cancel-key-deletion`:\n",
        );
        text.push_str(&render_table(["account", "key", "destroyed after"], key_rows, ""));
    }

    if let Some(table) = resource_table(account_timers, names, |timers| &timers.paused_key_deletions) {
        text.push_str(&format!(
            "These deletions are paused, because the tenant may have cancelled them or still need the keys:\n{table}To \
             resume them, run `{confirm_command}`.\n"
        ));
    }

    if let Some(table) = resource_table(account_timers, names, |timers| &timers.newer_backups) {
        text.push_str(&format!(
            "These backups may have writes that their account has lost, so its backups do not expire:\n{table}Repair \
             any files that `bulkhead backup list {account_argument}` reports as damaged. Copy what you need with \
             `bulkhead backup restore {account_argument} --at TIME --bucket NAME --into OTHER`, then run \
             `{confirm_command}`.\n"
        ));
    }

    text + &errors
}

/// Describes the access and protection that the tenant must review. `confirm_command` is the command that completes the
/// review.
fn access_text(
    account_timers: &[AccountTimers],
    names: &AccountNames,
    account_argument: &str,
    confirm_command: &str,
) -> String {
    let mut text = String::new();
    if let Some(table) = resource_table(account_timers, names, |timers| &timers.withdrawn_access) {
        text.push_str(&format!(
            "These resources came back without the access that had been withdrawn from \
             them:\n{table}`{confirm_command}` ends the warning in `health`. To grant that access again, add \
             --restore-access.\n"
        ));
    }

    if let Some(table) = resource_table(account_timers, names, |timers| &timers.paused_object_access) {
        text.push_str(&format!(
            "These grant no access, because the tenant's latest changes to some of them were undone:\n{table}Their \
             buckets are not replicated meanwhile, and no object expires by its tags. Once the tenant has repeated the \
             latest changes of ACLs, tags and legal holds, run `{confirm_command} --object-access`.\n"
        ));
    }

    if let Some(table) = resource_table(account_timers, names, |timers| &timers.outdated_protection) {
        text.push_str(&format!(
            "These resources or their objects may lack their latest KMS key, retention, legal hold or other \
             protection. If their versioning was off, overwritten objects are only in the undo log:\n{table}Have the \
             tenant check them and each bucket's default encryption, then run `{confirm_command}`. Until then, \
             versions that may have lost a lock cannot be deleted.\n"
        ));
    }

    if let Some(table) = resource_table(account_timers, names, |timers| &timers.late_revocations) {
        text.push_str(&format!(
            "These credentials kept their access for a while after it was withdrawn, or were created or enabled \
             meanwhile:\n{table}Any keys and permissions that they have created are still in effect. Find those and \
             their subscriptions with `bulkhead audit --account {account_argument} --requests`, then run \
             `{confirm_command}`.\n"
        ));
    }

    text
}

fn resource_table(
    account_timers: &[AccountTimers],
    names: &AccountNames,
    select_list: fn(&PausedActions) -> &Vec<String>,
) -> Option<String> {
    let mut rows = Vec::new();
    for entry in account_timers {
        rows.extend(
            select_list(&entry.timers)
                .iter()
                .map(|name| [names.label_for(entry.account_id), name.escape_debug().to_string()]),
        );
    }

    (!rows.is_empty()).then(|| render_table(["account", "resource"], rows, ""))
}

fn is_unsent_writes_bucket(paused_rules: &PausedRules) -> bool {
    paused_rules.bucket.starts_with(".unsent-")
}

fn format_rule_ids(PausedRules { count, rules, .. }: &PausedRules) -> String {
    // Tenants choose these ids, so escape them to keep control characters from reaching the operator's terminal.
    let ids: Vec<_> = rules.iter().map(|id| id.escape_debug().to_string()).collect();
    match count.saturating_sub(rules.len() as u64) {
        0 => ids.join(", "),
        unlisted_count => format!("{} and {unlisted_count} more", ids.join(", ")),
    }
}
