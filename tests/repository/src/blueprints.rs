//! Checks that every blueprint (cell definition) in the repository is valid, and that Terraform's copies are up to
//! date.

use crate::tidy::{read, workspace_root};
use bulkhead_model::Blueprint;
use std::{fs, path::PathBuf};

fn blueprints() -> Vec<(String, Blueprint)> {
    let entries = fs::read_dir(workspace_root().join("blueprints")).expect("the blueprints directory exists");
    let files = entries.map(|entry| entry.expect("readable").path());
    let parse = |file: PathBuf| {
        let stem = file.file_stem().expect("a name").to_string_lossy().into_owned();
        assert!(file.extension().is_some_and(|extension| extension == "toml"), "{} is not a TOML file", file.display());
        let text = fs::read_to_string(&file).expect("UTF-8");
        (stem, Blueprint::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display())))
    };

    files.map(parse).collect()
}

#[test]
fn every_blueprint_is_valid_and_named_after_its_file() {
    let blueprints = blueprints();
    assert!(blueprints.len() >= 2, "only {} blueprints were found; the directory may be wrong", blueprints.len());
    for (file_stem, blueprint) in blueprints {
        assert_eq!(file_stem, blueprint.name);
        blueprint.check_feasible().expect("a shipped blueprint is feasible");
    }
}

#[test]
fn terraform_copies_match_blueprints_exactly() {
    let mut checked_count = 0;
    for (file_stem, blueprint) in blueprints().into_iter().filter(|(_, blueprint)| blueprint.machine.is_some()) {
        let copy = format!("terraform/environments/example/blueprints/{file_stem}.json");
        let text = read(&copy);
        let regenerate_command = format!("bulkhead blueprint canonical blueprints/{file_stem}.toml >{copy}");
        assert_eq!(
            text.trim_end(),
            blueprint.canonical_json(),
            "the Terraform copy is out of date; regenerate it: {regenerate_command}"
        );

        for test in ["cell", "fleet"] {
            let test = format!("terraform/tests/{test}.tftest.hcl");
            let text = read(&test);
            assert!(text.contains(&blueprint.hash()), "{test} does not contain hash {}", blueprint.hash());
        }

        checked_count += 1;
    }

    assert!(checked_count > 0, "no blueprint is for Terraform");
}
