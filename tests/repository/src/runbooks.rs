//! Every problem and every alert has a runbook that gives its meaning, its impact, the steps to take and how to confirm the fix.

use bulkhead_api::health::Kind;
use std::{collections::BTreeSet, fs, path::Path};

/// The beginnings of a section's four points.
const POINTS: [&str; 4] = ["**Meaning:** ", "**Tenant impact:** ", "1. ", "**Resolved when** "];

fn read(file: &str) -> String {
    let file = Path::new("../..").join(file);
    fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

#[test]
fn every_problem_and_every_alert_has_a_runbook_of_four_points() {
    let alerts = read("deploy/monitoring/alerts.yml");
    let runbooks = read("docs/operators/runbooks.md");
    let named =
        alerts.split("runbook: \"docs/operators/runbooks.md#").skip(1).filter_map(|rest| rest.split('"').next());
    let named = named.filter(|name| !name.contains("$labels.kind")).map(str::to_owned);
    let expected: BTreeSet<String> = Kind::ALL.iter().map(|(_, name)| (*name).to_owned()).chain(named).collect();
    let sections: Vec<_> = runbooks.split("\n## ").skip(1).filter_map(|section| section.split_once('\n')).collect();
    assert_eq!(sections.iter().map(|(name, _)| (*name).to_owned()).collect::<BTreeSet<_>>(), expected);
    for (name, text) in sections {
        let points: Vec<_> = text.lines().filter(|line| line.starts_with("**") || line.starts_with("1. ")).collect();
        assert_eq!(points.len(), POINTS.len(), "{name}");
        for (point, begins) in points.iter().zip(POINTS) {
            assert!(point.starts_with(begins), "{name}: {point}");
        }
    }
}

#[test]
fn a_kind_has_the_same_name_in_json_and_in_metrics() {
    for (kind, name) in Kind::ALL {
        assert_eq!(serde_json::to_value(kind).expect("JSON"), name);
    }
}
