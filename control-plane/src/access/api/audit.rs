//! `/v1/audit`: lists changes to the directory (the control plane's database), each with its caller and the record
//! before and after the change.

use crate::{
    context::Context,
    directory::{self, read, record::AuditRecord},
    http::{
        account_names,
        error::{ApiResult, HttpError},
        extract::QueryParams,
        routes::AuditCommands,
    },
    limits::HISTORY_ENTRIES_PER_RESPONSE,
};
use axum::{Extension, Json, extract::State};
use bulkhead_api::{AuditEntry, periods};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::Deserialize;
use serde_json::Value;
use std::num::NonZeroUsize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditQuery {
    #[serde(default)]
    pub after: u64,
    before: Option<u64>,
    #[serde(default)]
    newest_first: bool,
    limit: Option<NonZeroUsize>,
    #[serde(rename = "who")]
    caller: Option<String>,
    #[serde(rename = "what")]
    action_text: Option<String>,
    account: Option<String>,
    from: Option<String>,
    to: Option<String>,
}

/// The criteria that an audit entry must match. A field that is `None` matches every entry.
pub struct Filter {
    /// Exclusive bounds of the sequence number.
    after: u64,
    before: u64,
    caller: Option<String>,
    /// Lower-case text that the entry's action name or its description must contain.
    action_text: Option<String>,
    account: Option<AccountId>,
    from: Timestamp,
    to: Timestamp,
    commands: AuditCommands,
}

impl Filter {
    pub fn from_query(query: AuditQuery, cx: &Context, commands: AuditCommands) -> Result<Self, HttpError> {
        let parse_time = |name, text: Option<String>, default| {
            text.map_or(Ok(Timestamp(default)), |text| periods::parse_time(name, &text))
        };
        let account = query.account.map(|name| account_names::resolve_account(&cx.directory, &name));
        Ok(Self {
            after: query.after,
            before: query.before.unwrap_or(u64::MAX),
            caller: query.caller.map(|name| directory::caller::without_label(&name).to_owned()),
            action_text: query.action_text.map(|action_text| action_text.to_lowercase()),
            account: account.transpose()?,
            from: parse_time("from", query.from, 0).map_err(HttpError::bad_request)?,
            to: parse_time("to", query.to, u64::MAX).map_err(HttpError::bad_request)?,
            commands,
        })
    }

    pub fn matches(&self, record: &AuditRecord) -> bool {
        // Search the text of the target and of the records before and after the change, because keys, bucket name
        // claims and operations also contain the id of their account.
        let mentions_account = |account: AccountId| {
            let id = account.to_string();
            [Some(&record.target), record.before.as_ref(), record.after.as_ref()]
                .into_iter()
                .flatten()
                .any(|text| text.contains(&id))
        };

        self.caller.as_ref().is_none_or(|caller| caller == directory::caller::without_label(&record.caller))
            && self.action_text.as_ref().is_none_or(|action_text| {
                // Ignore spaces in the search text, because the CLI displays the action `InviteHost` as `invite host`.
                action_name(record).to_lowercase().contains(&action_text.replace(' ', ""))
                    || cli_command_or_description(record, &self.commands).contains(action_text)
            })
            && self.account.is_none_or(mentions_account)
            && (self.from..self.to).contains(&record.at)
    }

    pub fn to_entry(&self, sequence: u64, record: AuditRecord) -> AuditEntry {
        AuditEntry {
            sequence,
            at: record.at,
            action: action_name(&record),
            command: cli_command_or_description(&record, &self.commands),
            author: record.caller,
            target: record.target,
            before: record.before,
            after: record.after,
        }
    }
}

pub async fn list(
    State(cx): State<Context>,
    Extension(commands): Extension<AuditCommands>,
    QueryParams(query): QueryParams<AuditQuery>,
) -> ApiResult<Vec<AuditEntry>> {
    let limit = query.limit.map_or(HISTORY_ENTRIES_PER_RESPONSE, |limit| limit.get().min(HISTORY_ENTRIES_PER_RESPONSE));
    let search = if query.newest_first { search_newest_first } else { search_oldest_first };
    let filter = Filter::from_query(query, &cx, commands)?;
    let view = cx.directory.linearizable_view().await?;
    let mut entries = search(&view, &filter, limit)?;
    entries.truncate(limit);

    Ok(Json(entries.into_iter().map(|(sequence, record)| filter.to_entry(sequence, record)).collect()))
}

/// Searches forwards until at least `limit` entries match or the log ends.
fn search_oldest_first(
    view: &dyn StateReader,
    filter: &Filter,
    limit: usize,
) -> Result<Vec<(u64, AuditRecord)>, StoreError> {
    let mut entries = Vec::new();
    let mut after = filter.after;
    while entries.len() < limit {
        let mut page = read::audit_entries(view, after, HISTORY_ENTRIES_PER_RESPONSE)?;
        page.retain(|(sequence, _)| *sequence < filter.before);
        let Some((last_sequence, _)) = page.last() else { break };
        after = *last_sequence;
        entries.extend(page.into_iter().filter(|(_, record)| filter.matches(record)));
    }

    Ok(entries)
}

/// Searches backwards until at least `limit` entries match. Sequence numbers are consecutive, so an empty page means
/// that all older entries have expired.
fn search_newest_first(
    view: &dyn StateReader,
    filter: &Filter,
    limit: usize,
) -> Result<Vec<(u64, AuditRecord)>, StoreError> {
    let mut entries = Vec::new();
    let mut last_sequence = directory::read::counters(view)?.last_audit_entry_id.min(filter.before.saturating_sub(1));
    while entries.len() < limit {
        let after = last_sequence.saturating_sub(HISTORY_ENTRIES_PER_RESPONSE as u64).max(filter.after);
        let mut page = read::audit_entries(view, after, HISTORY_ENTRIES_PER_RESPONSE)?;
        page.retain(|(sequence, _)| *sequence <= last_sequence);
        if page.is_empty() {
            break;
        }
        last_sequence = after;
        entries.extend(page.into_iter().rev().filter(|(_, record)| filter.matches(record)));
    }

    Ok(entries)
}

/// Returns the name of a change, which is normally the stored name of its directory command. The command that is stored
/// as "MoveAccount" does not move an account between cells: it suspends, resumes or purges one. Such a change is named
/// after the account's new state. The name is derived on read so that this also applies to existing entries.
fn action_name(entry: &AuditRecord) -> String {
    if entry.action != "MoveAccount" {
        return entry.action.clone();
    }

    let after: Value = entry.after.as_deref().and_then(|after| serde_json::from_str(after).ok()).unwrap_or_default();
    let name = match after["state"].as_str() {
        Some("suspended") => "SuspendAccount",
        Some("active") => "ResumeAccount",
        Some("purging") => "PurgeAccount",
        Some(_) | None => "MoveAccount",
    };

    name.to_owned()
}

/// Returns the `bulkhead` subcommand that makes a change. For a change that the control plane makes by itself, returns
/// a short description. An action that a handler records itself is declared with its endpoint instead.
fn cli_command_or_description(entry: &AuditRecord, commands: &AuditCommands) -> String {
    let new_record_contains = |text| entry.after.as_deref().is_some_and(|new_record| new_record.contains(text));
    let is_by_operator = entry.caller != directory::caller::INTERNAL_CALLER;
    let name = action_name(entry);
    let description = match name.as_str() {
        "CreateAccount" | "PlaceAccount" | "ActivateAccount" => "account create",
        "BeginDeleteAccount" | "ForgetAccount" => "account delete",
        "CancelDeletion" => "(not deleted: the account has queued messages)",
        "SoftDeleteAccount" | "PurgeAccount" | "PurgeDeletedAccount" => "account delete --purge",
        "RestoreAccount" => "account undelete",
        "SuspendAccount" => "account suspend",
        "ResumeAccount" => "account resume",
        "SetLimits" => "account limits",
        "SetQuota" => "account quota",
        "SetReservation" => "account reserve",
        "LimitsInForce" | "SettingsInForce" => "(confirmed by the cell)",
        "CreateKey" | "ActivateKey" => "key create",
        "BeginDeleteKey" | "ForgetKey" => "key delete",
        "SwitchKey" if new_record_contains(r#""disabled":true"#) => "key disable",
        "SwitchKey" if new_record_contains(r#""disabled":false"#) => "key enable",
        "SwitchKey" => "(a key was disabled or enabled)",
        "StampCell" | "RequestCell" | "PlanCell" | "WaiveCertificate" => "cell stamp",
        "ResumeCell" => "cell resume",
        "CertifyCell" => "cell certify",
        "AdvanceCell" if is_by_operator && new_record_contains(r#""state":"active""#) => "cell open",
        "AdvanceCell" if is_by_operator && new_record_contains(r#""state":"draining""#) => "cell drain",
        "AdvanceCell" if is_by_operator && new_record_contains(r#""state":{"closed""#) => "cell close",
        "AdvanceCell" | "MoveCell" => "(the cell's next state)",
        "DismantleCell" if new_record_contains(r#""forget":false"#) => "cell retire",
        "DismantleCell" | "ForgetCell" => "cell teardown",
        "WriteOffCell" | "WriteOffAccounts" | "WriteOffBuckets" => "cell write-off",
        "ReplaceNode" | "PlanReplacement" | "MoveReplacement" | "RestartReplacement" | "FinishReplacement" => {
            "node replace"
        }
        "ReplaceLostNode" => "node replace --lost",
        "CreateToken" => "token create",
        "RevokeToken" => "token revoke",
        "SetSetting" | "StepSetting" | "FinishSetting" => "setting set",
        "RollBackSetting" => "setting rollback",
        "Recover" => "(compared with the cells)",
        other => commands.get(other).copied().unwrap_or(other),
    };

    description.to_owned()
}
