//! Programs and tests use their dependencies with the same features, so that no crate is compiled twice.

use std::{collections::BTreeSet, process::Command};

fn crates_with_features(selection: &[&str]) -> BTreeSet<String> {
    let mut command = Command::new("cargo");
    command.args(["tree", "--frozen", "--prefix", "none", "--format", "{p} {f}"]).args(selection);
    let output = command.output().expect("cargo can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_enable_no_features_that_the_programs_lack() {
    let programs = crates_with_features(&["--package", "bulkhead", "--edges", "normal,build"]);
    let tests = crates_with_features(&["--workspace"]);
    assert!(programs.len() > 100, "only {} crates were listed", programs.len());

    let compiled_twice: Vec<_> = programs.difference(&tests).collect();
    assert!(compiled_twice.is_empty(), "enable the features that tests add in crates/service: {compiled_twice:?}");
}
