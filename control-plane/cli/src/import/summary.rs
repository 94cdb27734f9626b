//! The result of an import command: its text, its JSON and its exit status.

use crate::{Output, output::render_table};
use bulkhead_import::{
    Finding, FindingCounts,
    buckets::{BucketReport, BucketState},
    objects::Totals,
    pass::{Expirations, PassReport},
};
use bulkhead_model::{
    AccountId,
    text::{escape_line, format_bytes, format_count},
};
use serde::Serialize;
use std::collections::BTreeMap;

/// The exit status if everything succeeded, except that something cannot be imported.
const SKIPPED_EXIT_STATUS: u8 = 3;

#[derive(Debug, Default, Serialize)]
pub struct Summary {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    #[serde(flatten)]
    pub report: PassReport,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub estimate: Option<Estimate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expirations: Option<Expirations>,
    /// What a comparison has left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_compared: Vec<&'static str>,
    /// Whether the command can have changed objects.
    #[serde(skip)]
    pub shows_changes: bool,
    /// What was done, and what to do next.
    #[serde(skip)]
    pub conclusion: String,
    /// Why `finish` has refused.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<String>,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub struct Estimate {
    pub copy_seconds: u64,
    pub pause_seconds: u64,
}

impl Summary {
    pub fn new(report: PassReport, conclusion: String) -> Self {
        Self { report, conclusion, ..Self::default() }
    }

    pub fn into_output(
        self,
        account: AccountId,
        totals: Totals,
        counts: FindingCounts,
        findings: Vec<Finding>,
    ) -> Output {
        #[derive(Serialize)]
        struct Document {
            account: AccountId,
            #[serde(flatten)]
            summary: Summary,
            totals: Totals,
            finding_counts: BTreeMap<&'static str, u64>,
            findings: Vec<Finding>,
        }

        let text = self.format(counts);
        let exit_status = if self.refusals.is_empty() { exit_status(counts) } else { 1 };
        let finding_counts = BTreeMap::from([
            ("difference", counts.differences),
            ("error", counts.errors),
            ("skipped", counts.skipped),
            ("warning", counts.warnings),
        ]);
        let document = Document { account, summary: self, totals, finding_counts, findings };
        Output::new(text, &document).with_exit_status(exit_status)
    }

    fn format(&self, counts: FindingCounts) -> String {
        let has_findings = counts != FindingCounts::default();
        let mut text = String::from(if has_findings { "\n" } else { "" });

        let row = |bucket: &BucketReport| {
            let Totals { versions, delete_markers, bytes, .. } = bucket.totals;
            let is_listed = versions + delete_markers > 0;
            let amounts = [versions.to_string(), delete_markers.to_string(), format_bytes(bytes)];
            let [versions, delete_markers, size] = amounts.map(|amount| if is_listed { amount } else { "-".into() });
            let changes = if self.shows_changes { format_changes(bucket.totals) } else { String::new() };
            [escape_line(&bucket.name), state_name(bucket.state).into(), versions, delete_markers, size, changes]
        };
        let changes_heading = if self.shows_changes { "changes" } else { "" };
        let headings = ["bucket", "state", "versions", "delete markers", "size", changes_heading];
        text += &render_table(headings, self.report.buckets.iter().map(row), "There are no buckets.");
        text.push('\n');

        if let Some(identities) = &self.report.identities {
            let users = format_count(identities.users, "user");
            let groups = format_count(identities.groups, "group");
            let policies = format_count(identities.policies, "policy");
            let keys = format_count(identities.keys, "access key");
            let changes = format!(" ({})", format_count(identities.changes, "change"));
            let changes = if self.shows_changes { changes.as_str() } else { "" };
            text += &format!("Identities: {users}, {groups}, {policies}, {keys}{changes}\n");
        }
        if has_findings {
            text += &format!("Findings: {}\n", format_counts(counts));
        }

        text + &self.conclusion + "\n"
    }
}

pub fn has_failed(counts: FindingCounts) -> bool {
    counts.errors > 0 || counts.differences > 0
}

fn exit_status(counts: FindingCounts) -> u8 {
    match counts.skipped {
        _ if has_failed(counts) => 1,
        0 => 0,
        _ => SKIPPED_EXIT_STATUS,
    }
}

fn state_name(state: BucketState) -> &'static str {
    match state {
        BucketState::New => "new",
        BucketState::Open => "open",
        BucketState::Finished => "finished",
        BucketState::Deleted => "deleted",
        BucketState::Blocked => "blocked",
    }
}

fn join_nonzero<const N: usize>(parts: [(u64, String); N]) -> String {
    let parts: Vec<String> = parts.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text).collect();
    if parts.is_empty() { "none".into() } else { parts.join(", ") }
}

fn format_changes(totals: Totals) -> String {
    let Totals { copied_versions: copied, updated_versions: updated, deleted_versions: deleted, .. } = totals;
    join_nonzero([
        (copied, format!("{copied} copied ({})", format_bytes(totals.copied_bytes))),
        (updated, format!("{updated} updated")),
        (deleted, format!("{deleted} deleted")),
    ])
}

fn format_counts(counts: FindingCounts) -> String {
    join_nonzero([
        (counts.errors, format_count(counts.errors, "error")),
        (counts.differences, format_count(counts.differences, "difference")),
        (counts.skipped, format!("{} skipped", counts.skipped)),
        (counts.warnings, format_count(counts.warnings, "warning")),
    ])
}

pub fn format_expirations(expirations: &Expirations) -> String {
    if expirations.is_empty() {
        return "No lifecycle rule would delete anything now.\n".into();
    }

    let mut rows = Vec::new();
    for (bucket, rules) in expirations {
        for (id, rule) in rules {
            rows.push([
                bucket.clone(),
                escape_line(id),
                rule.current_objects.to_string(),
                rule.noncurrent_versions.to_string(),
                rule.delete_markers.to_string(),
                format_bytes(rule.bytes),
                escape_line(&rule.example_keys.join(", ")),
            ]);
        }
    }

    let headings = ["bucket", "rule", "current objects", "old versions", "delete markers", "size", "examples"];
    format!("Once the import is finished, lifecycle rules will delete:\n{}", render_table(headings, rows, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_warnings_allow_exit_status_zero() {
        let counts = FindingCounts { warnings: 1, ..FindingCounts::default() };
        assert_eq!(exit_status(counts), 0);
        assert_eq!(exit_status(FindingCounts { skipped: 1, ..counts }), SKIPPED_EXIT_STATUS);
        assert_eq!(exit_status(FindingCounts { skipped: 1, errors: 1, ..counts }), 1);
        assert_eq!(exit_status(FindingCounts { skipped: 1, differences: 1, ..counts }), 1);
    }
}
