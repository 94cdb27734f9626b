//! `bulkhead audit`: the log of all changes to the fleet, and the requests of tenants that changed something.

use super::{
    CliError, Connection, Output,
    output::{table, time},
    who::Who,
};
use crate::endpoints::access;
use bulkhead_model::api::{
    audit::{Change, FoundChanges},
    control_plane::AuditEntry,
};
use clap::Args;
use serde_json::Value;

#[derive(Debug, Args)]
pub struct Audit {
    /// Show what tenants changed through S3 and IAM, instead of what operators changed: objects, buckets, users, policies.
    #[arg(long, conflicts_with_all = ["after", "full"])]
    requests: bool,
    /// Show the requests that changed this bucket or its objects.
    #[arg(long, conflicts_with_all = ["after", "full"])]
    bucket: Option<String>,
    /// Show the requests that changed the object with exactly this key.
    #[arg(long, value_name = "KEY", conflicts_with_all = ["after", "full"])]
    object: Option<String>,
    /// Show entries after this sequence number, up to 500 at a time.
    #[arg(long, default_value_t = 0)]
    after: u64,
    /// Show only what was changed with this token, or by `control-plane` itself. For requests: a user or role, an access key id, or an address.
    #[arg(long, value_name = "AUTHOR")]
    who: Option<String>,
    /// Show only changes with this in their name, such as `limits` or `key`.
    #[arg(long, value_name = "TEXT")]
    what: Option<String>,
    /// Show only changes of this account and its keys.
    #[arg(long)]
    account: Option<Who>,
    /// Begin with this date or time (UTC).
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// End with this date or time (UTC), which is not included.
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Also show each changed record in full, before and after the change.
    #[arg(long)]
    full: bool,
}

/// Entries in one answer.
const ENTRIES_MAX: usize = 500;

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

    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        if self.requests || self.bucket.is_some() || self.object.is_some() {
            let found = api.call(access::REQUESTS.target().with_all(&self.query())).await?;
            return Ok(Output::of(requests_text, &found).ending_with((!found.gaps.is_empty()).into()));
        }
        let entries = api.call(access::AUDIT.target().with("after", Some(self.after)).with_all(&self.query())).await?;
        let row = |one: &AuditEntry| {
            let (what, who) = (if one.command.is_empty() { &one.what } else { &one.command }.clone(), one.who.clone());
            [one.sequence.to_string(), time(one.at), who, what, one.target.clone(), changed(one)]
        };
        let mut text = table(
            ["entry", "time", "who", "what", "target", "changed"],
            entries.iter().map(row),
            "No entry of the audit log is like that. What tenants changed is shown with --requests.",
        );
        if let Some(last) = entries.get(ENTRIES_MAX - 1) {
            text.push_str(&format!("There may be more: add --after {}\n", last.sequence));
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

fn requests_text(found: &FoundChanges) -> String {
    let row = |one: &Change| {
        let object = match (&one.object, &one.object_hash) {
            (Some(key), _) => format!("/{key}"),
            (None, Some(hash)) => format!("/(key {hash})"),
            (None, None) => String::new(),
        };
        [
            time(one.at),
            one.who.clone(),
            one.access_key_id.as_ref().map_or("-", |key| key.as_str()).to_owned(),
            one.address.clone().unwrap_or_else(|| "-".into()),
            format!("{}{}", one.action, if one.uncertain { " (outcome unknown)" } else { "" }),
            // Tenants choose these, and must not control the operator's terminal.
            format!("{}{object}", one.target).escape_debug().to_string(),
        ]
    };
    let rows = found.changes.iter().map(row);
    let none = "No request in the nodes' journals is like that.";
    let mut text = table(["time", "who", "access key id", "address", "what", "target"], rows, none);
    if let Some(before) = found.more_before {
        let exact = time(before).replace('Z', &format!(".{:03}Z", before.0 % 1_000));
        text.push_str(&format!("There may be earlier ones: add --to {exact}\n"));
    }
    text.extend(found.gaps.iter().map(|gap| format!("INCOMPLETE  {gap}\n")));
    text
}

/// A changed field in the words of the CLI: limits and quotas as flags with their new values. Counters of versions are left out.
fn field(name: &str, before: Option<&Value>, after: &Value) -> Vec<String> {
    let unset = match name {
        "limits" => "default",
        "quota" => "none",
        _ if name.ends_with("_version") || name.ends_with("_in_cell") || name == "since" => return Vec::new(),
        _ => return vec![name.replace('_', " ")],
    };
    let before = before.unwrap_or(&Value::Null);
    let changed = after.as_object().into_iter().flatten().filter(|(flag, value)| before[flag] != **value);
    let shown = |value: &Value| if value.is_null() { unset.to_owned() } else { value.to_string() };
    changed.map(|(flag, value)| format!("--{} {}", flag.replace('_', "-"), shown(value))).collect()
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
            let (before, after) = (fields(&entry.before), fields(&entry.after));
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
