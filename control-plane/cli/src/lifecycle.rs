//! `bulkhead cell lifecycle`: shows the result of each lifecycle rule of the cell's buckets. A pass is one run of all
//! rules.

use super::{
    CliError, Connection, Output,
    output::{format_time, render_table},
};
use crate::{account_names::AccountNames, endpoints::cells};
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{BucketLifecycle, CellLifecycle, LifecyclePass, RuleOutcome},
    text::{format_bytes, format_count},
};

pub async fn show(api: &Connection, cell: &CellId) -> Result<Output, CliError> {
    let lifecycle = api.call(cells::LIFECYCLE_RULE_RESULTS.with_ids(&cell)).await?;
    let account_ids: Vec<_> = lifecycle.buckets.iter().map(|bucket| bucket.account).collect();
    let names = api.account_names(account_ids).await;
    Ok(Output::new(format_lifecycle(cell.as_str(), &lifecycle, &names), &lifecycle))
}

fn format_lifecycle(cell: &str, lifecycle: &CellLifecycle, names: &AccountNames) -> String {
    let rows = lifecycle.buckets.iter().flat_map(|bucket| bucket_rows(bucket, names));
    let headings =
        ["bucket", "account", "started", "finished", "rule", "examined", "expired", "freed", "locked", "pending"];
    let mut text = render_table(headings, rows, "No bucket of this cell has lifecycle rules.");
    if lifecycle.omitted_buckets > 0 {
        text.push_str(&format!("Not shown: {} with rules.\n", format_count(lifecycle.omitted_buckets, "more bucket")));
    }

    let pass_summary = lifecycle.pass.as_ref().map(|pass| describe_pass(cell, pass)).unwrap_or_default();
    format!("{text}{pass_summary}")
}

fn describe_pass(cell: &str, pass: &LifecyclePass) -> String {
    let LifecyclePass { started_at, node, running, reported_at } = pass;
    let started_at = format_time(*started_at);
    let reported_at = format_time(*reported_at);
    if *running {
        format!("\nA pass has been running on {cell}-{node} since {started_at} (last update: {reported_at}).\n")
    } else {
        format!("\nThe last pass started at {started_at} and finished on {cell}-{node} at {reported_at}.\n")
    }
}

fn bucket_rows(bucket: &BucketLifecycle, names: &AccountNames) -> Vec<[String; 10]> {
    let format_optional_time =
        |timestamp: Option<Timestamp>| timestamp.map_or_else(|| "not yet".to_owned(), format_time);
    let prepend_bucket_columns = |columns: [String; 6]| {
        let [rule, examined, expired, freed, locked, pending] = columns;
        let name = bucket.bucket.clone();
        let account = names.label_for(bucket.account);
        [
            name,
            account,
            format_optional_time(bucket.started_at),
            format_optional_time(bucket.finished_at),
            rule,
            examined,
            expired,
            freed,
            locked,
            pending,
        ]
    };

    if bucket.rules.is_empty() {
        return vec![prepend_bucket_columns(["-"; 6].map(str::to_owned))];
    }

    let rule_columns = |outcome: &RuleOutcome| {
        let RuleOutcome { rule, examined, expired, freed_bytes, locked, unconfirmed_deletions: pending } = outcome;
        let [examined, expired, locked, pending] = [examined, expired, locked, pending].map(ToString::to_string);
        [rule.clone(), examined, expired, format_bytes(*freed_bytes), locked, pending]
    };

    bucket.rules.iter().map(rule_columns).map(prepend_bucket_columns).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{AccountId, NodeId};

    const STARTED_AT: Timestamp = Timestamp(1_800_000_000_000);

    #[test]
    fn table_has_row_per_rule_and_per_bucket_awaiting_first_pass() {
        let account = AccountId::new(123_456_789_012).expect("twelve digits");
        let rule = RuleOutcome {
            rule: "old".into(),
            examined: 9,
            expired: 4,
            freed_bytes: 1_536,
            locked: 3,
            unconfirmed_deletions: 2,
        };
        let finished_at = Some(Timestamp(STARTED_AT.0 + 60_000));
        let finished_bucket = BucketLifecycle {
            bucket: "a".into(),
            account,
            started_at: Some(STARTED_AT),
            finished_at,
            rules: vec![rule],
        };

        let waiting_bucket =
            BucketLifecycle { bucket: "b".into(), account, started_at: None, finished_at: None, rules: Vec::new() };
        let pass = LifecyclePass { started_at: STARTED_AT, node: NodeId(2), running: true, reported_at: STARTED_AT };
        let output = format_lifecycle(
            "c1",
            &CellLifecycle { pass: Some(pass), buckets: vec![finished_bucket, waiting_bucket], omitted_buckets: 7 },
            &AccountNames::default(),
        );

        let lines: Vec<_> = output.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(
            lines,
            [
                "BUCKET ACCOUNT STARTED FINISHED RULE EXAMINED EXPIRED FREED LOCKED PENDING",
                "a 123456789012 2027-01-15T08:00:00Z 2027-01-15T08:01:00Z old 9 4 1.5 KiB 3 2",
                "b 123456789012 not yet not yet - - - - - -",
                "Not shown: 7 more buckets with rules.",
                "",
                "A pass has been running on c1-2 since 2027-01-15T08:00:00Z (last update: 2027-01-15T08:00:00Z).",
            ]
        );
    }

    #[test]
    fn cell_without_rules_prints_empty_message() {
        assert_eq!(
            format_lifecycle("c1", &CellLifecycle::default(), &AccountNames::default()),
            "No bucket of this cell has lifecycle rules.\n"
        );
    }
}
