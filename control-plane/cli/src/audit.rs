//! `bulkhead audit`: searches the changes made by operators and by tenants.

use super::{
    CliError, Connection, Output,
    output::{table, time},
    who::Who,
};
use crate::{endpoints::access, names::mentioned};
use bulkhead_api::AuditEntry;
use bulkhead_control_plane::{directory::caller::ITSELF, limits::AUDIT_PER_ANSWER};
use bulkhead_model::api::audit::{Change, FoundChanges};
use bulkhead_model::text::{bytes, count};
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
    account: Option<Who>,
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
}

impl Audit {
    fn query(&self) -> [(&'static str, Option<String>); 7] {
        let Self { who, what, from, to, bucket, object, .. } = self;
        let account = &self.account.as_ref().map(Who::to_string);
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

    /// Reads pages until there is a full page of entries to show, or the log ends. Also returns the number of hidden entries.
    async fn entries(&self, api: &Connection, show_internal: bool) -> Result<(Vec<AuditEntry>, usize), CliError> {
        let mut entries = Vec::new();
        let mut hidden = 0;
        let mut after = self.after;
        loop {
            let page = api.call(access::AUDIT.target().with("after", Some(after)).with_all(&self.query())).await?;
            let is_last = page.len() < AUDIT_PER_ANSWER;
            for entry in page {
                after = entry.sequence;
                if show_internal || !is_internal(&entry) {
                    entries.push(entry);
                } else {
                    hidden += 1;
                }
                if entries.len() == AUDIT_PER_ANSWER {
                    return Ok((entries, hidden));
                }
            }
            if is_last {
                return Ok((entries, hidden));
            }
        }
    }

    pub async fn run(self, api: &Connection, json: bool) -> Result<Output, CliError> {
        if self.requests || self.bucket.is_some() || self.object.is_some() {
            let found = api.call(access::REQUESTS.target().with_all(&self.query())).await?;
            return Ok(Output::of(requests_text, &found).ending_with((!found.gaps.is_empty()).into()));
        }
        let (entries, hidden) = self.entries(api, json || self.all || self.who.as_deref() == Some(ITSELF)).await?;
        if json {
            return Ok(Output::new(String::new(), &entries));
        }
        let accounts: Vec<_> = entries.iter().flat_map(|entry| mentioned(&entry.target)).collect();
        let names = api.names(accounts).await;
        let row = |one: &AuditEntry| {
            [
                one.sequence.to_string(),
                time(one.at),
                one.who.clone(),
                action(one),
                names.insert_into(&one.target),
                changed(one),
            ]
        };
        let mut text = table(
            ["entry", "time", "who", "what", "target", "changed"],
            entries.iter().map(row),
            "No matching entries. To see changes made by tenants, add --requests.",
        );
        if hidden > 0 {
            text.push_str(&format!("{} hidden. To show everything, add --all.\n", count(hidden, "internal step")));
        }
        if let Some(last) = entries.get(AUDIT_PER_ANSWER - 1) {
            text.push_str(&format!("For later entries, add --after {}\n", last.sequence));
        }
        if self.full {
            for one in &entries {
                let shown = |record: &Option<String>| record.clone().unwrap_or_else(|| "-".into());
                text.push_str(&format!(
                    "\n{} {}\n  before  {}\n  after   {}\n",
                    one.sequence,
                    one.target,
                    shown(&one.before),
                    shown(&one.after)
                ));
            }
        }
        Ok(Output::new(text, &entries))
    }
}

/// Whether an entry is automatic, or only completes a change that has its own entry.
fn is_internal(entry: &AuditEntry) -> bool {
    let is_follow_up = match entry.what.as_str() {
        "ActivateAccount" | "ActivateKey" | "LimitsInForce" | "SettingsInForce" => true,
        // These also roll back a failed creation, which must stay visible.
        "ForgetAccount" | "ForgetKey" => {
            entry.before.as_ref().is_some_and(|record| record.contains(r#""state":"deleting""#))
        }
        _ => false,
    };
    is_follow_up || entry.who == ITSELF
}

/// The command that made a change. An action without a command is spelled out: `InviteHost` becomes `invite host`.
fn action(entry: &AuditEntry) -> String {
    let name = if entry.command.is_empty() { &entry.what } else { &entry.command };
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}

fn requests_text(found: &FoundChanges) -> String {
    let row = |one: &Change| {
        let object = match (&one.object, &one.object_hash) {
            (Some(key), _) => format!("/{key}"),
            (None, Some(hash)) => format!("/(key {hash})"),
            (None, None) => String::new(),
        };
        let person = one.person.as_ref().map(|person| format!(" ({})", person.escape_debug()));
        [
            time(one.at),
            format!("{}{}", one.who, person.unwrap_or_default()),
            one.access_key_id.as_ref().map_or("-", |key| key.as_str()).to_owned(),
            one.address.clone().unwrap_or_else(|| "-".into()),
            format!("{}{}", one.action, if one.uncertain { " (outcome unknown)" } else { "" }),
            // Tenants choose these, and must not control the operator's terminal.
            format!("{}{object}", one.target).escape_debug().to_string(),
        ]
    };
    let rows = found.changes.iter().map(row);
    let none = "No matching requests.";
    let mut text = table(["time", "who", "access key id", "address", "what", "target"], rows, none);
    if let Some(before) = found.more_before {
        let exact = time(before).replace('Z', &format!(".{:03}Z", before.0 % 1_000));
        text.push_str(&format!("For earlier requests, add --to {exact}\n"));
    }
    text.extend(found.gaps.iter().map(|gap| format!("INCOMPLETE  {gap}\n")));
    text
}

/// Describes a changed field. Limits and quotas appear as flags with their new values. Bookkeeping fields are omitted.
fn field(name: &str, before: Option<&Value>, after: &Value) -> Vec<String> {
    let unset = match name {
        "limits" => "default",
        "quota" => "none",
        _ if name.ends_with("_version") || name.ends_with("_in_cell") || name == "since" => return Vec::new(),
        _ => return vec![name.replace('_', " ")],
    };
    let before = before.unwrap_or(&Value::Null);
    let changed = after.as_object().into_iter().flatten().filter(|(flag, value)| before[flag] != **value);
    let shown = |flag: &str, value: &Value| match value.as_u64() {
        Some(size) if flag.starts_with("bytes") => bytes(size),
        None if value.is_null() => unset.to_owned(),
        Some(_) | None => value.to_string(),
    };
    changed.map(|(flag, value)| format!("--{} {}", flag.replace('_', "-"), shown(flag, value))).collect()
}

/// The names of the fields that changed.
fn changed(entry: &AuditEntry) -> String {
    let fields = |record: &Option<String>| {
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
            let before = fields(&entry.before);
            let after = fields(&entry.after);
            let names: Vec<_> = after.iter().filter(|(name, value)| before.get(*name) != Some(value)).collect();
            names
                .into_iter()
                .flat_map(|(name, value)| field(name, before.get(name), value))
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
    fn an_entry_names_the_fields_that_changed() {
        let entry = |before: Option<&str>, after: Option<&str>| AuditEntry {
            sequence: 1,
            at: Timestamp(0),
            who: "ci".into(),
            what: "SetLimits".into(),
            command: String::new(),
            target: "account 1".into(),
            before: before.map(str::to_owned),
            after: after.map(str::to_owned),
        };
        assert_eq!(changed(&entry(Some(r#"{"a":1,"b":2}"#), Some(r#"{"a":1,"b":3}"#))), "b");
        let quota =
            |bytes, version| format!(r#"{{"quota":{{"bytes":{bytes},"objects":1}},"settings_version":{version}}}"#);
        assert_eq!(changed(&entry(Some(&quota("5", 1)), Some(&quota("null", 2)))), "--bytes none");
        assert_eq!(changed(&entry(None, Some("{}"))), "created");
        assert_eq!(changed(&entry(Some("{}"), None)), "removed");
    }
}
