//! Keeps code for old programs from returning. A `Gate` at or below the floor does not compile, so these checks reject
//! the other ways to write one.

use crate::tidy::{assert_no_line, assert_no_violations, sources};

/// The files and folders that may depend on any format: `apply`, the codecs, and the code that raises the format.
const FORMAT_AWARE_NAMES: [&str; 7] =
    ["apply", "change_set", "format", "legacy", "raft-store", "upgrade_floor", "cold_start"];

/// The names of variables and methods that give the format of a Raft group.
const GROUP_FORMAT_NAMES: [&str; 4] = ["format_version", "cell_format", "index_format", "directory_format"];

fn may_compare_formats(path: &str) -> bool {
    let mut names = path.trim_end_matches(".rs").split('/');
    names.any(|name| FORMAT_AWARE_NAMES.contains(&name) || name.ends_with("tests") || name == "golden")
}

/// Whether a line orders a group's format against a fixed one, such as `V12` or `12`.
fn compares_with_fixed_format(line: &str) -> bool {
    let is_fixed_format = |word: &&str| {
        let name = word.trim_end_matches([')', ',', ';']).rsplit([':', '(']).next().unwrap_or_default();
        name.trim_start_matches('V').parse::<u8>().is_ok() || name.contains("FORMAT") && !name.contains("NEWEST")
    };

    let words: Vec<_> = line.split_whitespace().collect();
    GROUP_FORMAT_NAMES.iter().any(|name| line.contains(name))
        && words.windows(3).any(|words| ["<", "<=", ">", ">="].contains(&words[1]) && words.iter().any(is_fixed_format))
}

#[test]
fn only_apply_and_the_codecs_compare_formats_without_a_gate() {
    assert!(compares_with_fixed_format("if replica.format_version() < format::V12 {"));
    assert!(compares_with_fixed_format("Ok(self.index_format(cell).await? >= Some(QUEUES_INDEX_FORMAT_MIN))"));
    assert!(!compares_with_fixed_format("if replica.format_version() < NEWEST_FORMAT {"));

    let rule = "declare a `Gate` in the crate's `upgrade` module";
    assert_no_line(rule, |path| !may_compare_formats(path), compares_with_fixed_format);
}

#[test]
fn gates_are_in_upgrade_modules_that_a_later_release_deletes() {
    let version = |text: &str| text.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<u32>>>();
    let mut violations = Vec::new();
    for source in sources().into_iter().filter(|source| !source.path.ends_with("upgrade_floor.rs")) {
        if !source.path.ends_with("/src/upgrade.rs") {
            violations.extend(source.violating_lines(|line| line.contains("Gate::") && line.contains("_format(")));
            continue;
        }

        let deleting_release =
            source.text.split_once(" deletes this module").and_then(|(text, _)| text.rsplit(' ').next());
        if deleting_release.and_then(version) <= version(env!("CARGO_PKG_VERSION")) {
            violations.push(source.path);
        }
    }
    assert_no_violations("an `upgrade` module holds the gates, and names a later release that deletes it", &violations);
}
