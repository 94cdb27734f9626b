//! `bulkhead audit`: searches the changes made by operators and by tenants.

mod backup;

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    output::{format_time, render_table},
};
use crate::{account_names::mentioned_accounts, endpoints::access};
use bulkhead_api::{AuditEntry, INTERNAL_CALLER, limits::HISTORY_ENTRIES_PER_RESPONSE};
use bulkhead_model::api::audit::{AuditQueryResult, AuditedChange};
use bulkhead_model::text::{format_bytes, format_count};
use clap::Args;
use serde_json::Value;

#[derive(Debug, Args)]
pub struct Audit {
    /// Show changes that tenants made to objects, buckets, users and policies.
    #[arg(long, conflicts_with_all = ["after", "full", "all"])]
    requests: bool,
    /// Show the requests that changed this bucket or its objects.
    #[arg(long, conflicts_with_all = ["after", "full", "all"])]
    bucket: Option<String>,
    /// Show the requests that changed the object with exactly this key.
    #[arg(long, value_name = "KEY", conflicts_with_all = ["after", "full", "all"])]
    object: Option<String>,
    /// Show the entries after this entry number.
    #[arg(long, value_name = "ENTRY", default_value_t = 0)]
    after: u64,
    /// Filter by token name, or `control-plane` for automatic changes.
    ///
    /// For tenant requests, specify a user, a role, an email address, an access key id or an IP address.
    #[arg(long, value_name = "AUTHOR")]
    who: Option<String>,
    /// Show only actions whose name contains this text, such as `limits` or `key`.
    #[arg(long, value_name = "TEXT")]
    what: Option<String>,
    /// Show only changes to this account and its keys.
    #[arg(long)]
    account: Option<AccountRef>,
    /// Start date or time in UTC, such as 2026-12-01 or 2026-12-01T14:05Z.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// End date or time in UTC (exclusive).
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Also show each changed record in full, before and after the change.
    #[arg(long)]
    full: bool,
    /// Include the control plane's internal steps. JSON output always includes them.
    #[arg(long)]
    all: bool,
    /// Read the operators' changes from the backup target, which also has those that have expired or were lost.
    #[arg(long, conflicts_with_all = ["requests", "bucket", "object", "after"])]
    from_backup: bool,
    /// Check the log of the operators' changes, and its backup, for gaps and tampering.
    ///
    /// With --from, findings in files that were written before that time are ignored.
    #[arg(long, conflicts_with_all = [
        "requests", "bucket", "object", "after", "who", "what", "account", "to", "full", "all", "from_backup",
    ])]
    verify: bool,
}

impl Audit {
    fn query_parameters(&self) -> [(&'static str, Option<String>); 7] {
        let Self { who, what, from, to, bucket, object, .. } = self;
        let account = &self.account.as_ref().map(AccountRef::to_string);
        [
            ("who", who),
            ("what", what),
            ("account", account),
            ("from", from),
            ("to", to),
            ("bucket", bucket),
            ("object", object),
        ]
        .map(|(name, value)| (name, value.clone()))
    }

    /// Fetches the audit log until it has `HISTORY_ENTRIES_PER_RESPONSE` entries to show, or the log ends. Also returns
    /// the number of entries that it left out because they are internal (see [`is_internal`]).
    async fn fetch_entries(&self, api: &Connection, show_internal: bool) -> Result<(Vec<AuditEntry>, usize), CliError> {
        let mut entries = Vec::new();
        let mut hidden_count = 0;
        let mut after = self.after;
        loop {
            let page = api
                .call(
                    access::AUDIT_LOG
                        .without_ids()
                        .with_query("after", Some(after))
                        .with_queries(&self.query_parameters()),
                )
                .await?;
            let is_last_page = page.len() < HISTORY_ENTRIES_PER_RESPONSE;
            for entry in page {
                after = entry.sequence;
                if show_internal || !is_internal(&entry) {
                    entries.push(entry);
                } else {
                    hidden_count += 1;
                }

                if entries.len() == HISTORY_ENTRIES_PER_RESPONSE {
                    return Ok((entries, hidden_count));
                }
            }

            if is_last_page {
                return Ok((entries, hidden_count));
            }
        }
    }

    pub async fn run(self, api: &Connection, json: bool) -> Result<Output, CliError> {
        if self.requests || self.bucket.is_some() || self.object.is_some() {
            let result =
                api.call(access::LIST_TENANT_CHANGES.without_ids().with_queries(&self.query_parameters())).await?;
            return Ok(Output::formatted(tenant_changes_text, &result)
                .with_exit_status((!result.gap_reasons.is_empty()).into()));
        }

        if self.verify {
            return backup::verify(&self, api).await;
        }

        let show_internal = json || self.all || self.who.as_deref() == Some(INTERNAL_CALLER);
        if self.from_backup {
            return backup::search(&self, api, show_internal).await;
        }

        let (entries, hidden_count) = self.fetch_entries(api, show_internal).await?;
        if json {
            return Ok(Output::new(String::new(), &entries));
        }

        let mut text = self.entries_text(api, &entries, hidden_count).await;
        if let Some(last) = entries.get(HISTORY_ENTRIES_PER_RESPONSE - 1) {
            text.push_str(&format!("For later entries, add --after {}\n", last.sequence));
        }
        Ok(Output::new(text, &entries))
    }

    async fn entries_text(&self, api: &Connection, entries: &[AuditEntry], hidden_count: usize) -> String {
        let accounts: Vec<_> = entries.iter().flat_map(|entry| mentioned_accounts(&entry.target)).collect();
        let names = api.account_names(accounts).await;
        let format_row = |entry: &AuditEntry| {
            [
                entry.sequence.to_string(),
                format_time(entry.at),
                entry.author.clone(),
                action_name(entry),
                names.add_names_to_text(&entry.target),
                summarize_change(entry),
            ]
        };

        let mut text = render_table(
            ["entry", "time", "who", "what", "target", "changed"],
            entries.iter().map(format_row),
            "No matching entries. To see changes made by tenants, add --requests.",
        );

        if hidden_count > 0 {
            text.push_str(&format!(
                "{} hidden. To show everything, add --all.\n",
                format_count(hidden_count, "internal step")
            ));
        }

        if self.full {
            for entry in entries {
                let format_value = |record: &Option<String>| record.clone().unwrap_or_else(|| "-".into());
                text.push_str(&format!(
                    "\n{} {}\n  before  {}\n  after   {}\n",
                    entry.sequence,
                    entry.target,
                    format_value(&entry.before),
                    format_value(&entry.after)
                ));
            }
        }

        text
    }
}

/// Returns whether an entry is an internal step: a change that the control plane made by itself, or a follow-up to an
/// operator's change that has its own entry.
fn is_internal(entry: &AuditEntry) -> bool {
    let is_follow_up = match entry.action.as_str() {
        "ActivateAccount" | "ActivateKey" | "LimitsInForce" | "SettingsInForce" => true,
        // These actions either finish a deletion or roll back a failed creation. Only the former is a follow-up. It is
        // recognized by the previous state of the account or key.
        "ForgetAccount" | "ForgetKey" => {
            entry.before.as_ref().is_some_and(|record| record.contains(r#""state":"deleting""#))
        }
        _ => false,
    };

    is_follow_up || entry.author == INTERNAL_CALLER
}

/// Returns the CLI command that made a change. If the entry has no command, returns the action name as lowercase words:
/// `InviteHost` becomes `invite host`.
fn action_name(entry: &AuditEntry) -> String {
    let name = if entry.command.is_empty() { &entry.action } else { &entry.command };
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }

    words
}

fn tenant_changes_text(result: &AuditQueryResult) -> String {
    let format_row = |change: &AuditedChange| {
        let object = match (&change.object_key, &change.object_key_hash) {
            (Some(key), _) => format!("/{key}"),
            (None, Some(hash)) => format!("/(key {hash})"),
            (None, None) => String::new(),
        };

        let oidc_identity =
            change.oidc_identity.as_ref().map(|oidc_identity| format!(" ({})", oidc_identity.escape_debug()));
        [
            format_time(change.at),
            format!("{}{}", change.caller, oidc_identity.unwrap_or_default()),
            change.access_key_id.as_ref().map_or("-", |key| key.as_str()).to_owned(),
            change.client_address.clone().unwrap_or_else(|| "-".into()),
            format!("{}{}", change.action, if change.is_outcome_unknown { " (outcome unknown)" } else { "" }),
            // Tenants choose these names, so escape them to keep control characters from reaching the operator's
            // terminal.
            format!("{}{object}", change.target).escape_debug().to_string(),
        ]
    };

    let rows = result.changes.iter().map(format_row);
    let empty_message = "No matching requests.";
    let mut text = render_table(["time", "who", "access key id", "address", "what", "target"], rows, empty_message);
    if let Some(before) = result.next_page_before {
        let exact_time = format_time(before).replace('Z', &format!(".{:03}Z", before.0 % 1_000));
        text.push_str(&format!("For earlier requests, add --to {exact_time}\n"));
    }

    text.extend(result.gap_reasons.iter().map(|reason| format!("INCOMPLETE  {reason}\n")));
    text
}

/// Describes a changed field. Limits and quotas appear as flags with their new values. Fields that hold only a version,
/// a timestamp or the state last confirmed by the cell are omitted.
fn describe_field(name: &str, before: Option<&Value>, after: &Value) -> Vec<String> {
    let unset_text = match name {
        "limits" => "default",
        "quota" => "none",
        _ if name.ends_with("_version") || name.ends_with("_in_cell") || name == "since" => return Vec::new(),
        _ => return vec![name.replace('_', " ")],
    };

    let before = before.unwrap_or(&Value::Null);
    let changed_values = after.as_object().into_iter().flatten().filter(|(flag, value)| before[flag] != **value);
    let format_value = |flag: &str, value: &Value| match value.as_u64() {
        Some(size) if flag.starts_with("bytes") => format_bytes(size),
        None if value.is_null() => unset_text.to_owned(),
        Some(_) | None => value.to_string(),
    };

    changed_values.map(|(flag, value)| format!("--{} {}", flag.replace('_', "-"), format_value(flag, value))).collect()
}

/// Summarizes an entry as `created`, `removed` or a list of the fields that changed.
fn summarize_change(entry: &AuditEntry) -> String {
    let parse_fields = |record: &Option<String>| {
        let parsed = record.as_deref().and_then(|text| serde_json::from_str(text).ok());
        match parsed {
            Some(Value::Object(fields)) => fields,
            Some(_) | None => serde_json::Map::new(),
        }
    };

    match (&entry.before, &entry.after) {
        (None, None) => String::new(),
        (None, _) => "created".into(),
        (_, None) => "removed".into(),
        (Some(_), Some(_)) => {
            let before = parse_fields(&entry.before);
            let after = parse_fields(&entry.after);
            let differing_fields: Vec<_> =
                after.iter().filter(|(name, value)| before.get(*name) != Some(value)).collect();
            differing_fields
                .into_iter()
                .flat_map(|(name, value)| describe_field(name, before.get(name), value))
                .collect::<Vec<_>>()
                .join(", ")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Timestamp;

    #[test]
    fn entry_summary_lists_changed_fields() {
        let entry = |before: Option<&str>, after: Option<&str>| AuditEntry {
            sequence: 1,
            at: Timestamp(0),
            author: "ci".into(),
            action: "SetLimits".into(),
            command: String::new(),
            target: "account 1".into(),
            before: before.map(str::to_owned),
            after: after.map(str::to_owned),
        };

        assert_eq!(summarize_change(&entry(Some(r#"{"a":1,"b":2}"#), Some(r#"{"a":1,"b":3}"#))), "b");
        let quota =
            |bytes, version| format!(r#"{{"quota":{{"bytes":{bytes},"objects":1}},"settings_version":{version}}}"#);
        assert_eq!(summarize_change(&entry(Some(&quota("5", 1)), Some(&quota("null", 2)))), "--bytes none");
        assert_eq!(summarize_change(&entry(None, Some("{}"))), "created");
        assert_eq!(summarize_change(&entry(Some("{}"), None)), "removed");
    }
}
