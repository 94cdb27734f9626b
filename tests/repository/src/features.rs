//! Checks that programs and tests use their dependencies with the same Cargo features, so that no crate is compiled
//! twice.

use std::{collections::BTreeSet, process::Command};

fn crates_with_features(cargo_tree_args: &[&str]) -> BTreeSet<String> {
    let mut command = Command::new("cargo");
    command.args(["tree", "--frozen", "--prefix", "none", "--format", "{p} {f}"]).args(cargo_tree_args);
    let output = command.output().expect("cargo can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_enable_no_features_that_the_programs_lack() {
    let program_crates = crates_with_features(&["--package", "bulkhead", "--edges", "normal,build"]);
    let test_crates = crates_with_features(&["--workspace"]);
    assert!(program_crates.len() > 100, "only {} crates were listed", program_crates.len());

    let compiled_twice: Vec<_> = program_crates.difference(&test_crates).collect();
    assert!(
        compiled_twice.is_empty(),
        "tests enable extra features of these crates; enable the same features in crates/service: {compiled_twice:?}"
    );
}
