//! Tests of the CLI's argument parsing, help and output.

mod documented_commands;
mod help;
mod outputs;

use super::{
    Arguments,
    output::{Output, format_time, key_value_lines, render_table},
};
use crate::server_code::loopback;
use bulkhead_model::Timestamp;
use bulkhead_service::{Env, http::ListenerOptions};
use clap::{Command, CommandFactory as _, Parser as _};
use std::net::SocketAddr;

/// Serves a mock API on a free port.
pub async fn serve(env: &Env, routes: axum::Router) -> SocketAddr {
    let server = bulkhead_service::http::serve(env, loopback(0), ListenerOptions::new("api"), routes).await;
    server.expect("a free port").address
}

fn collect_subcommands(command: &Command, path: &str, commands: &mut Vec<(String, Command)>) {
    for child in command.get_subcommands().filter(|child| child.get_name() != "help") {
        let path = format!("{path} {}", child.get_name());
        commands.push((path.clone(), child.clone()));
        collect_subcommands(child, &path, commands);
    }
}

/// Compares `actual` with a file in `snapshots/`. Run the tests with `UPDATE_EXPECT=1` to accept a change.
fn assert_snapshot(name: &str, actual: &str) {
    let file = std::env::current_dir().expect("the package directory").join("snapshots").join(name);
    expect_test::expect_file![file].assert_eq(actual);
}

/// Every command with its path, starting with `bulkhead` itself.
fn all_commands() -> Vec<(String, Command)> {
    let mut root = Arguments::command();
    root.build();
    let mut commands = vec![("bulkhead".to_owned(), root.clone())];
    collect_subcommands(&root, "bulkhead", &mut commands);
    commands
}

#[test]
fn summaries_are_one_line_and_arguments_are_documented() {
    let mut problems = Vec::new();
    for (path, command) in all_commands() {
        let summary = command.get_about().map(ToString::to_string).unwrap_or_default();
        if !(1..=80).contains(&summary.len()) || summary.contains('\n') || summary.contains(". ") {
            problems.push(format!("{path}: the summary must be one sentence of up to 80 characters: {summary}"));
        }
        for arg in command.get_arguments().filter(|arg| arg.get_help().is_none() && !arg.is_hide_set()) {
            problems.push(format!("{path}: {} has no help", arg.get_id()));
        }
    }

    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn destructive_commands_accept_yes() {
    let verbs = ["delete", "revoke", "remove", "teardown", "retire", "write-off"];
    for (path, command) in all_commands().iter().filter(|(_, command)| verbs.contains(&command.get_name())) {
        assert!(command.get_arguments().any(|arg| arg.get_long() == Some("yes")), "{path}");
    }
}

#[test]
fn version_includes_build_id() {
    assert_eq!(crate::format_version("0.1.0+078f2ff431dd"), "0.1.0 (build 078f2ff431dd)");
    assert_eq!(crate::format_version("0.1.0"), "0.1.0");
}

#[test]
fn argument_errors_are_json_only_with_json_flag() {
    let error_json = |line: &str| {
        let words: Vec<std::ffi::OsString> = line.split(' ').map(Into::into).collect();
        crate::usage_error_json(&words, &Arguments::try_parse_from(&words).expect_err(line))
    };

    let report = error_json("bulkhead fleet --wrong --json").expect("JSON was requested");
    assert!(report.starts_with(r#"{"error":{"code":"usage","message":"unexpected argument '--wrong'"#), "{report}");
    for line in ["bulkhead fleet --wrong", "bulkhead --json --help", "bulkhead fleet -- --json"] {
        assert_eq!(error_json(line), None, "{line}");
    }
}

#[test]
fn help_of_every_command_has_a_valid_example() {
    let mut commands = Vec::new();
    collect_subcommands(&Arguments::command(), "bulkhead", &mut commands);
    assert!(commands.len() > 15, "only {} commands", commands.len());
    for (path, command) in commands {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let example = help.strip_prefix("Example: ").unwrap_or_else(|| panic!("{path} --help has no example"));
        assert!(example.starts_with(&path), "the example of {path} is of another command: {example}");
        let parsed = Arguments::try_parse_from(example.split_whitespace());
        assert!(parsed.is_ok(), "{example}: {}", parsed.expect_err("shown").render());
    }
}

#[test]
fn clap_definition_is_consistent() {
    Arguments::command().debug_assert();
}

#[test]
fn invalid_id_error_lists_allowed_characters() {
    let error = Arguments::try_parse_from(["bulkhead", "key", "find", "12"]).expect_err("too short").to_string();
    assert!(error.contains("3 to 256 bytes"), "{error}");
    let error = Arguments::try_parse_from(["bulkhead", "cell", "stamp", "--name", "C_1"])
        .expect_err("the cell name is invalid")
        .to_string();
    assert!(error.contains("1 to 32 characters from a-z, 0-9 and '-'"), "{error}");
}

#[test]
fn tables_are_aligned_and_empty_tables_show_a_hint() {
    let rows = [["c1".to_owned(), "active".to_owned()], ["cell-two".to_owned(), "failed".to_owned()]];
    assert_eq!(render_table(["cell", "state"], rows, "none"), "CELL      STATE\nc1        active\ncell-two  failed\n");
    assert_eq!(render_table(["cell"], [], "There are none."), "There are none.\n");
    assert_eq!(key_value_lines(&[("name", "team-a".into()), ("id", "1".into())]), "name  team-a\nid    1\n");
    assert_eq!(format_time(Timestamp(1_800_000_000_123)), "2027-01-15T08:00:00Z");
}

#[test]
fn output_renders_as_text_or_json() {
    let output = Output::new("one\n".into(), &[1]);
    assert_eq!((output.render(false).as_str(), output.render(true).as_str()), ("one\n", "[\n  1\n]\n"));
}
