//! Checks that every health problem and alert has a runbook that gives its meaning, its impact, the steps to take and
//! how to confirm the fix.

use crate::tidy::read;
use bulkhead_api::health::ProblemKind;
use std::collections::BTreeSet;

/// The prefixes of the four parts of a runbook.
const PART_PREFIXES: [&str; 4] = ["**Meaning:** ", "**Tenant impact:** ", "1. ", "**Resolved when** "];

#[test]
fn every_problem_and_alert_has_a_four_part_runbook() {
    let alerts = read("deploy/monitoring/alerts.yml");
    let runbooks = read("docs/operators/runbooks.md");
    let alert_runbooks =
        alerts.split("runbook: \"docs/operators/runbooks.md#").skip(1).filter_map(|rest| rest.split('"').next());
    let alert_runbooks = alert_runbooks.filter(|name| !name.contains("$labels.kind")).map(str::to_owned);
    let expected_sections: BTreeSet<String> =
        ProblemKind::ALL.iter().map(|(_, name)| (*name).to_owned()).chain(alert_runbooks).collect();
    let sections: Vec<_> = runbooks.split("\n## ").skip(1).filter_map(|section| section.split_once('\n')).collect();
    assert_eq!(sections.iter().map(|(name, _)| (*name).to_owned()).collect::<BTreeSet<_>>(), expected_sections);

    for (name, text) in sections {
        let parts: Vec<_> = text.lines().filter(|line| line.starts_with("**") || line.starts_with("1. ")).collect();
        assert_eq!(parts.len(), PART_PREFIXES.len(), "{name}");
        for (part, prefix) in parts.iter().zip(PART_PREFIXES) {
            assert!(part.starts_with(prefix), "{name}: {part}");
        }
    }
}

#[test]
fn problem_kind_has_same_name_in_json_and_metrics() {
    for (kind, name) in ProblemKind::ALL {
        assert_eq!(serde_json::to_value(kind).expect("JSON"), name);
    }
}
