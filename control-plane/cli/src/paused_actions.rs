//! `bulkhead account timers`: lists and resumes the automatic actions that are paused when an account is returned to an
//! earlier state.
//!
//! These actions are lifecycle rules, replication rules, webhooks and scheduled KMS key deletions. They are paused so
//! that outdated rules do not delete or send data. The command also lists the permissions, KMS keys and object locks
//! that may be outdated, which the tenant must review. Rewinds, restores and forced failovers print the same list.

use super::{
    CliError, Connection, Output,
    output::{format_time, render_table},
    prompt::Confirmation,
    standby::AccountSelection,
};
use crate::{account_names::AccountNames, endpoints::rewind};
use bulkhead_api::limits::CONCURRENT_ACCOUNT_REQUESTS;
use bulkhead_model::{
    AccountId,
    api::cell::{PausedActions, PausedLifecycleRules, ResumePausedActions},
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

/// The paused actions of one account.
#[derive(Serialize)]
struct AccountPausedActions {
    account_id: AccountId,
    #[serde(flatten)]
    paused_actions: PausedActions,
    /// The error, if the account's paused actions could not be fetched or resumed. `paused_actions` is then empty.
    error: Option<String>,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let accounts = self.accounts.resolve(api).await?;
        if self.object_access {
            self.yes
                .confirm("This lets the ACLs and tags of objects grant access again, even if they are outdated.")?;
        } else if self.confirm && self.yes.will_prompt() {
            let scope = self.bucket.as_ref().map(|bucket| format!(" of bucket {bucket}")).unwrap_or_default();
            let actions_by_account = fetch_or_resume_actions(api, accounts.clone(), None).await;
            let listing = describe_paused_actions(api, &actions_by_account).await;
            let access_note = if self.restore_access { " It also grants the withdrawn access again." } else { "" };
            self.yes.confirm(&format!(
                "{listing}This resumes the paused rules{scope}, which will delete expired objects and keys, and send \
                 data.{access_note}"
            ))?;
        }

        let resume_request = self.confirm.then_some(ResumePausedActions {
            bucket: self.bucket,
            restore_access: self.restore_access,
            object_access_only: self.object_access,
        });

        let actions_by_account = fetch_or_resume_actions(api, accounts, resume_request.as_ref()).await;
        let has_failed = actions_by_account.iter().any(|entry| entry.error.is_some());
        let mut text = describe_paused_actions(api, &actions_by_account).await;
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

        Ok(Output::new(text, &actions_by_account).with_exit_status(has_failed.into()))
    }
}

/// Returns the notice that is printed after a rewind, a restore or a forced failover of these accounts. It is empty if
/// they have no paused actions and nothing for the tenant to review.
pub async fn paused_actions_notice(api: &Connection, accounts: Vec<AccountId>) -> String {
    let actions_by_account = fetch_or_resume_actions(api, accounts, None).await;
    let mut text = describe_paused_actions(api, &actions_by_account).await;
    if actions_by_account.iter().any(|entry| entry.error.is_some()) {
        text.push_str(
            "Check lifecycle rules and pending KMS key deletions now: an unfinished upgrade can keep them from being \
             paused or postponed.\n",
        );
    }

    if text.is_empty() { text } else { format!("\n{text}") }
}

async fn fetch_or_resume_actions(
    api: &Connection,
    accounts: Vec<AccountId>,
    resume_request: Option<&ResumePausedActions>,
) -> Vec<AccountPausedActions> {
    stream::iter(accounts)
        .map(|account| fetch_or_resume_account_actions(api, account, resume_request).boxed())
        .buffered(CONCURRENT_ACCOUNT_REQUESTS)
        .collect()
        .await
}

async fn fetch_or_resume_account_actions(
    api: &Connection,
    account_id: AccountId,
    resume_request: Option<&ResumePausedActions>,
) -> AccountPausedActions {
    let result: Result<PausedActions, CliError> = match resume_request {
        Some(request) => api.call_with_body(rewind::RESUME_PAUSED_ACTIONS.with_ids(&account_id), request).await,
        None => api.call(rewind::PAUSED_ACTIONS.with_ids(&account_id)).await,
    };
    match result {
        Ok(paused_actions) => AccountPausedActions { account_id, paused_actions, error: None },
        Err(error) => AccountPausedActions {
            account_id,
            paused_actions: PausedActions::default(),
            error: Some(error.to_string()),
        },
    }
}

async fn describe_paused_actions(api: &Connection, actions_by_account: &[AccountPausedActions]) -> String {
    let account_ids: Vec<_> = actions_by_account
        .iter()
        .filter(|entry| entry.error.is_some() || entry.paused_actions != PausedActions::default())
        .map(|entry| entry.account_id)
        .collect();
    let names = api.account_names(account_ids).await;
    format_paused_actions(actions_by_account, &names)
}

fn format_paused_actions(actions_by_account: &[AccountPausedActions], names: &AccountNames) -> String {
    let mut lifecycle_rule_rows = Vec::new();
    let mut key_deletion_rows = Vec::new();
    let mut errors = String::new();
    for AccountPausedActions { account_id, paused_actions, error } in actions_by_account {
        let account_label = || names.label_for(*account_id);
        lifecycle_rule_rows.extend(
            paused_actions
                .paused_rules
                .iter()
                .filter(|paused_rules| !is_unsent_writes_bucket(paused_rules))
                .map(|paused_rules| [account_label(), paused_rules.bucket.clone(), format_rule_ids(paused_rules)]),
        );

        key_deletion_rows.extend(
            paused_actions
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
        actions_by_account.iter().filter(|entry| entry.paused_actions != PausedActions::default()).collect();
    let account_argument =
        if let [only_entry] = affected_accounts[..] { only_entry.account_id.to_string() } else { "ACCOUNT".into() };
    let confirm_command = format!("bulkhead account timers {account_argument} --confirm");

    if !lifecycle_rule_rows.is_empty() {
        text.push_str("These lifecycle rules are paused because the tenant may have removed them since:\n");
        text.push_str(&render_table(["account", "bucket", "rules"], lifecycle_rule_rows, ""));
        text.push_str(&format!("To resume them, run `{confirm_command}`.\n"));
    }

    for entry in actions_by_account {
        for PausedLifecycleRules { bucket, .. } in
            entry.paused_actions.paused_rules.iter().filter(|paused_rules| is_unsent_writes_bucket(paused_rules))
        {
            text.push_str(&format!(
                "Account {0} has unsent writes; see `bulkhead account unsent {0}`. To delete them 30 days after they \
                 were saved, run `bulkhead account timers {0} --confirm --bucket {bucket}`.\n",
                entry.account_id
            ));
        }
    }

    if let Some(table) =
        resource_table(actions_by_account, names, |paused_actions| &paused_actions.paused_replication_and_webhooks)
    {
        text.push_str(&format!("These deliveries are paused:\n{table}To resume them, run `{confirm_command}`.\n"));
    }

    text += &format_access_review(actions_by_account, names, &account_argument, &confirm_command);
    if !key_deletion_rows.is_empty() {
        text.push_str(
            "These KMS keys are pending deletion. The tenant can keep them with `aws kms cancel-key-deletion`:\n",
        );
        text.push_str(&render_table(["account", "key", "destroyed after"], key_deletion_rows, ""));
    }

    if let Some(table) =
        resource_table(actions_by_account, names, |paused_actions| &paused_actions.paused_key_deletions)
    {
        text.push_str(&format!(
            "These deletions are paused, because the tenant may have cancelled them or still need the keys:\n{table}To \
             resume them, run `{confirm_command}`.\n"
        ));
    }

    if let Some(table) = resource_table(actions_by_account, names, |paused_actions| &paused_actions.newer_backups) {
        text.push_str(&format!(
            "These backups may have writes that their account has lost, so its backups do not expire:\n{table}Repair \
             any files that `bulkhead backup list {account_argument}` reports as damaged. Copy what you need with \
             `bulkhead backup restore {account_argument} --at TIME --bucket NAME --into OTHER`, then run \
             `{confirm_command}`.\n"
        ));
    }

    text + &errors
}

/// Describes the permissions, KMS keys and object locks that may be outdated, which the tenant must review.
/// `confirm_command` is the command line that marks the review as complete.
fn format_access_review(
    actions_by_account: &[AccountPausedActions],
    names: &AccountNames,
    account_argument: &str,
    confirm_command: &str,
) -> String {
    let mut text = String::new();
    if let Some(table) = resource_table(actions_by_account, names, |paused_actions| &paused_actions.withdrawn_access) {
        text.push_str(&format!(
            "These resources came back without the access that had been withdrawn from \
             them:\n{table}`{confirm_command}` ends the warning in `health`. To grant that access again, add \
             --restore-access.\n"
        ));
    }

    if let Some(table) =
        resource_table(actions_by_account, names, |paused_actions| &paused_actions.paused_object_access)
    {
        text.push_str(&format!(
            "These grant no access, because the tenant's latest changes to some of them were undone:\n{table}Their \
             buckets are not replicated meanwhile, and no object expires by its tags. Once the tenant has repeated the \
             latest changes of ACLs, tags and legal holds, run `{confirm_command} --object-access`.\n"
        ));
    }

    if let Some(table) =
        resource_table(actions_by_account, names, |paused_actions| &paused_actions.outdated_keys_or_locks)
    {
        text.push_str(&format!(
            "These resources or their objects may lack their latest KMS key, retention, legal hold or other \
             protection. If their versioning was off, overwritten objects are only in the undo log:\n{table}Have the \
             tenant check them and each bucket's default encryption, then run `{confirm_command}`. Until then, \
             versions that may have lost a lock cannot be deleted.\n"
        ));
    }

    if let Some(table) = resource_table(actions_by_account, names, |paused_actions| &paused_actions.keys_revoked_late) {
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
    actions_by_account: &[AccountPausedActions],
    names: &AccountNames,
    select_list: fn(&PausedActions) -> &Vec<String>,
) -> Option<String> {
    let mut rows = Vec::new();
    for entry in actions_by_account {
        rows.extend(
            select_list(&entry.paused_actions)
                .iter()
                .map(|name| [names.label_for(entry.account_id), name.escape_debug().to_string()]),
        );
    }

    (!rows.is_empty()).then(|| render_table(["account", "resource"], rows, ""))
}

fn is_unsent_writes_bucket(paused_rules: &PausedLifecycleRules) -> bool {
    paused_rules.bucket.starts_with(".unsent-")
}

fn format_rule_ids(PausedLifecycleRules { count, rules, .. }: &PausedLifecycleRules) -> String {
    // Tenants choose these ids, so escape them to keep control characters from reaching the operator's terminal.
    let ids: Vec<_> = rules.iter().map(|id| id.escape_debug().to_string()).collect();
    match count.saturating_sub(rules.len() as u64) {
        0 => ids.join(", "),
        unlisted_count => format!("{} and {unlisted_count} more", ids.join(", ")),
    }
}
