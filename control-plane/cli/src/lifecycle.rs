//! `bulkhead cell lifecycle`: a row for each lifecycle rule of the cell's buckets.

use super::{
    CliError, Connection, Output,
    output::{table, time},
};
use crate::{endpoints::cells, names::Names};
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{BucketLifecycle, CellLifecycle, LifecyclePass, RuleOutcome},
    text::{bytes, count},
};

pub async fn show(api: &Connection, cell: &CellId) -> Result<Output, CliError> {
    let shown = api.call(cells::LIFECYCLE.of(&cell)).await?;
    let ids: Vec<_> = shown.buckets.iter().map(|bucket| bucket.account).collect();
    let names = api.names(ids).await;
    Ok(Output::new(text(cell.as_str(), &shown, &names), &shown))
}

fn text(cell: &str, shown: &CellLifecycle, names: &Names) -> String {
    let rows = shown.buckets.iter().flat_map(|bucket| rows(bucket, names));
    let head =
        ["bucket", "account", "started", "finished", "rule", "examined", "expired", "freed", "locked", "pending"];
    let mut text = table(head, rows, "No bucket of this cell has lifecycle rules.");
    if shown.left_out > 0 {
        text.push_str(&format!("Not shown: {} with rules.\n", count(shown.left_out, "more bucket")));
    }
    let pass = shown.pass.as_ref().map(|one| pass(cell, one)).unwrap_or_default();
    format!("{text}{pass}")
}

fn pass(cell: &str, pass: &LifecyclePass) -> String {
    let LifecyclePass { began, node, running, reported } = pass;
    let began = time(*began);
    let reported = time(*reported);
    if *running {
        format!("\nA pass has been running on {cell}-{node} since {began} (last update: {reported}).\n")
    } else {
        format!("\nThe last pass started at {began} and finished on {cell}-{node} at {reported}.\n")
    }
}

fn rows(bucket: &BucketLifecycle, names: &Names) -> Vec<[String; 10]> {
    let at = |time_of: Option<Timestamp>| time_of.map_or_else(|| "not yet".to_owned(), time);
    let row = |figures: [String; 6]| {
        let [rule, examined, expired, freed, locked, left] = figures;
        let name = bucket.bucket.clone();
        let account = names.of(bucket.account);
        [name, account, at(bucket.began), at(bucket.ended), rule, examined, expired, freed, locked, left]
    };
    if bucket.rules.is_empty() {
        return vec![row(["-"; 6].map(str::to_owned))];
    }
    let figures = |one: &RuleOutcome| {
        let RuleOutcome { rule, examined, expired, freed_bytes, locked, left } = one;
        let [examined, expired, locked, left] = [examined, expired, locked, left].map(ToString::to_string);
        [rule.clone(), examined, expired, bytes(*freed_bytes), locked, left]
    };
    bucket.rules.iter().map(figures).map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{AccountId, NodeId};

    const BEGAN: Timestamp = Timestamp(1_800_000_000_000);

    #[test]
    fn each_rule_has_a_row_and_a_bucket_that_waits_for_its_first_pass_too() {
        let account = AccountId::new(123_456_789_012).expect("twelve digits");
        let rule = RuleOutcome { rule: "old".into(), examined: 9, expired: 4, freed_bytes: 1_536, locked: 3, left: 2 };
        let ended = Some(Timestamp(BEGAN.0 + 60_000));
        let done = BucketLifecycle { bucket: "a".into(), account, began: Some(BEGAN), ended, rules: vec![rule] };
        let next = BucketLifecycle { bucket: "b".into(), account, began: None, ended: None, rules: Vec::new() };
        let pass = LifecyclePass { began: BEGAN, node: NodeId(2), running: true, reported: BEGAN };
        let shown =
            text("c1", &CellLifecycle { pass: Some(pass), buckets: vec![done, next], left_out: 7 }, &Names::default());
        let lines: Vec<_> = shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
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
    fn a_cell_without_rules_says_so() {
        assert_eq!(
            text("c1", &CellLifecycle::default(), &Names::default()),
            "No bucket of this cell has lifecycle rules.\n"
        );
    }
}
