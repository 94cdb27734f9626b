//! `bulkhead cell lifecycle`: a row for each lifecycle rule of the cell's buckets.

use super::{
    CliError, Connection, Output,
    output::{table, time},
};
use crate::endpoints::cells;
use bulkhead_model::text::bytes;
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{BucketLifecycle, CellLifecycle, LifecyclePass, RuleOutcome},
};

pub async fn show(api: &Connection, cell: &CellId) -> Result<Output, CliError> {
    Ok(Output::of(text, &api.call(cells::LIFECYCLE.of(&cell)).await?))
}

fn text(shown: &CellLifecycle) -> String {
    let rows = shown.buckets.iter().flat_map(rows);
    let head = ["bucket", "account", "began", "ended", "rule", "examined", "expired", "freed", "locked", "left"];
    let mut text = table(head, rows, "No bucket of this cell has lifecycle rules.");
    if shown.left_out > 0 {
        text.push_str(&format!("{} more buckets have rules and are not shown.\n", shown.left_out));
    }
    let pass = shown.pass.as_ref().map(pass).unwrap_or_default();
    format!("{text}{pass}")
}

fn pass(pass: &LifecyclePass) -> String {
    let LifecyclePass { began, node, running, reported } = pass;
    let (began, reported) = (time(*began), time(*reported));
    if *running {
        format!("\nThe pass that began at {began} runs on node {node}, which last reported at {reported}.\n")
    } else {
        format!("\nThe last pass began at {began} and ended on node {node} at {reported}.\n")
    }
}

fn rows(bucket: &BucketLifecycle) -> Vec<[String; 10]> {
    let at = |time_of: Option<Timestamp>| time_of.map_or_else(|| "not yet".to_owned(), time);
    let row = |figures: [String; 6]| {
        let [rule, examined, expired, freed, locked, left] = figures;
        let (name, account) = (bucket.bucket.clone(), bucket.account.to_string());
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
        let shown = text(&CellLifecycle { pass: Some(pass), buckets: vec![done, next], left_out: 7 });
        let lines: Vec<_> = shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(
            lines,
            [
                "BUCKET ACCOUNT BEGAN ENDED RULE EXAMINED EXPIRED FREED LOCKED LEFT",
                "a 123456789012 2027-01-15T08:00:00Z 2027-01-15T08:01:00Z old 9 4 1.5 KiB 3 2",
                "b 123456789012 not yet not yet - - - - - -",
                "7 more buckets have rules and are not shown.",
                "",
                "The pass that began at 2027-01-15T08:00:00Z runs on node 2, which last reported at 2027-01-15T08:00:00Z.",
            ]
        );
    }

    #[test]
    fn a_cell_without_rules_says_so() {
        assert_eq!(text(&CellLifecycle::default()), "No bucket of this cell has lifecycle rules.\n");
    }
}
