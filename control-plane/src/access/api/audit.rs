//! `/v1/audit`: lists changes to the directory, each with its caller and the record before and after.

use crate::{
    context::Context,
    directory::{self, read, record::AuditRecord},
    http::{
        error::{Failure, Reply},
        extract::Params,
        names, periods,
    },
    limits::AUDIT_PER_ANSWER,
};
use axum::{Json, extract::State};
use bulkhead_api::AuditEntry;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::{Reader, StoreError};
use serde::Deserialize;
use serde_json::Value;
use std::num::NonZeroUsize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditQuery {
    #[serde(default)]
    after: u64,
    before: Option<u64>,
    #[serde(default)]
    newest_first: bool,
    limit: Option<NonZeroUsize>,
    who: Option<String>,
    what: Option<String>,
    account: Option<String>,
    from: Option<String>,
    to: Option<String>,
}

/// Selects entries. A field that is `None` matches every entry.
struct Filter {
    /// Exclusive bounds of the sequence number.
    after: u64,
    before: u64,
    who: Option<String>,
    /// Lowercase.
    what: Option<String>,
    account: Option<AccountId>,
    from: Timestamp,
    to: Timestamp,
}

impl Filter {
    fn of(wanted: AuditQuery, cx: &Context) -> Result<Self, Failure> {
        let time = |name, text: Option<String>, default| {
            text.map_or(Ok(Timestamp(default)), |text| periods::moment(name, &text))
        };
        let account = wanted.account.map(|name| names::resolve(&cx.directory, &name));
        Ok(Self {
            after: wanted.after,
            before: wanted.before.unwrap_or(u64::MAX),
            who: wanted.who,
            what: wanted.what.map(|what| what.to_lowercase()),
            account: account.transpose()?,
            from: time("from", wanted.from, 0).map_err(Failure::invalid)?,
            to: time("to", wanted.to, u64::MAX).map_err(Failure::invalid)?,
        })
    }

    fn wants(&self, record: &AuditRecord) -> bool {
        // Keys, claims and operations name their account in their record.
        let is_about = |account: AccountId| {
            let id = account.to_string();
            [Some(&record.target), record.before.as_ref(), record.after.as_ref()]
                .into_iter()
                .flatten()
                .any(|text| text.contains(&id))
        };
        self.who.as_ref().is_none_or(|who| *who == record.who)
            && self.what.as_ref().is_none_or(|what| {
                // The command line shows `InviteHost` as `invite host`.
                name(record).to_lowercase().contains(&what.replace(' ', "")) || in_words(record).contains(what)
            })
            && self.account.is_none_or(is_about)
            && (self.from..self.to).contains(&record.at)
    }
}

pub async fn list(State(cx): State<Context>, Params(wanted): Params<AuditQuery>) -> Reply<Vec<AuditEntry>> {
    let limit = wanted.limit.map_or(AUDIT_PER_ANSWER, |limit| limit.get().min(AUDIT_PER_ANSWER));
    let search = if wanted.newest_first { newest } else { oldest };
    let filter = Filter::of(wanted, &cx)?;
    let view = cx.directory.view().await?;
    let mut entries = search(&view, &filter, limit)?;
    entries.truncate(limit);
    let shown = entries.into_iter().map(|(sequence, record)| AuditEntry {
        sequence,
        at: record.at,
        what: name(&record),
        command: in_words(&record),
        who: record.who,
        target: record.target,
        before: record.before,
        after: record.after,
    });
    Ok(Json(shown.collect()))
}

/// Searches forwards until at least `count` entries match.
fn oldest(view: &dyn Reader, filter: &Filter, count: usize) -> Result<Vec<(u64, AuditRecord)>, StoreError> {
    let mut entries = Vec::new();
    let mut after = filter.after;
    while entries.len() < count {
        let mut page = read::audit(view, after, AUDIT_PER_ANSWER)?;
        page.retain(|(sequence, _)| *sequence < filter.before);
        let Some((last, _)) = page.last() else { break };
        after = *last;
        entries.extend(page.into_iter().filter(|(_, record)| filter.wants(record)));
    }
    Ok(entries)
}

/// Searches backwards. Sequence numbers are consecutive, so an empty range means that all older entries have expired.
fn newest(view: &dyn Reader, filter: &Filter, count: usize) -> Result<Vec<(u64, AuditRecord)>, StoreError> {
    let mut entries = Vec::new();
    let mut last = directory::read::counters(view)?.last_audit.min(filter.before.saturating_sub(1));
    while entries.len() < count {
        let after = last.saturating_sub(AUDIT_PER_ANSWER as u64).max(filter.after);
        let mut page = read::audit(view, after, AUDIT_PER_ANSWER)?;
        page.retain(|(sequence, _)| *sequence <= last);
        if page.is_empty() {
            break;
        }
        last = after;
        entries.extend(page.into_iter().rev().filter(|(_, record)| filter.wants(record)));
    }
    Ok(entries)
}

/// The name of a change, normally that of its directory command. `MoveAccount` covers three changes, so it is named after the
/// account's new state. Doing this on read also covers existing entries.
fn name(entry: &AuditRecord) -> String {
    if entry.what != "MoveAccount" {
        return entry.what.clone();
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

/// The command of `bulkhead` that makes a change, or what the control plane did, in words.
fn in_words(entry: &AuditRecord) -> String {
    let after = |text| entry.after.as_deref().is_some_and(|after| after.contains(text));
    let by_operator = entry.who != directory::caller::ITSELF;
    let name = name(entry);
    let words = match name.as_str() {
        "CreateAccount" | "PlaceAccount" | "ActivateAccount" => "account create",
        "BeginDeleteAccount" | "ForgetAccount" => "account delete",
        "CancelDeletion" => "(not deleted: the account has queued messages)",
        "SoftDeleteAccount" | "PurgeAccount" | "PurgeDeletedAccount" => "account delete --purge",
        "RestoreAccount" => "account restore",
        "SuspendAccount" => "account suspend",
        "ResumeAccount" => "account resume",
        "SetLimits" => "account limits",
        "SetQuota" => "account quota",
        "SetReservation" => "account reserve",
        "LimitsInForce" | "SettingsInForce" => "(confirmed by the cell)",
        "CreateKey" | "ActivateKey" => "key create",
        "BeginDeleteKey" | "ForgetKey" => "key delete",
        "SwitchKey" if after(r#""disabled":true"#) => "key disable",
        "SwitchKey" if after(r#""disabled":false"#) => "key enable",
        "SwitchKey" => "(a key was disabled or enabled)",
        "CreateUser" => "user create",
        "DeleteUser" => "user delete",
        "CreateUserKey" => "user key create",
        "DeleteUserKey" => "user key delete",
        "StampCell" | "RequestCell" | "PlanCell" | "WaiveCertificate" => "cell stamp",
        "ResumeCell" => "cell resume",
        "CertifyCell" => "cell certify",
        "AdvanceCell" if by_operator && after(r#""state":"active""#) => "cell open",
        "AdvanceCell" if by_operator && after(r#""state":"draining""#) => "cell drain",
        "AdvanceCell" if by_operator && after(r#""state":{"closed""#) => "cell close",
        "AdvanceCell" | "MoveCell" => "(the cell's next state)",
        "DismantleCell" if after(r#""forget":false"#) => "cell retire",
        "DismantleCell" | "ForgetCell" => "cell teardown",
        "WriteOffCell" | "WriteOffAccounts" | "WriteOffBuckets" => "cell write-off",
        "ReplaceNode" | "PlanReplacement" | "MoveReplacement" | "RestartReplacement" | "FinishReplacement" => {
            "node replace"
        }
        "ReplaceLostNode" => "node replace --lost",
        "RecoverCell" => "cell recover",
        "AddDisk" => "disk add",
        "ReplaceDisk" | "TakeDiskOffline" => "disk replace",
        "ReplaceLostDisk" => "disk replace --lost",
        "RemoveDisk" => "disk remove",
        "RemoveLostDisk" => "disk remove --lost",
        "CreateToken" => "token create",
        "RevokeToken" => "token revoke",
        "SetSetting" | "StepSetting" | "FinishSetting" => "setting set",
        "RollBackSetting" => "setting rollback",
        "Recover" => "(compared with the cells)",
        other => other,
    };
    words.to_owned()
}
