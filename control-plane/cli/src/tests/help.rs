//! Tests of the help pages as the executable prints them.

use super::{assert_snapshot, collect_subcommands};
use crate::{Arguments, help};
use clap::{CommandFactory as _, FromArgMatches as _, error::ErrorKind};
use std::path::Path;

const TERMINAL_COLUMNS: usize = 120;
const OVERVIEW_LINES_MAX: usize = 56;
const PAGE_LINES_MAX: usize = 40;

/// Returns each command's path and its `--help` output. The first page is the overview, which `bulkhead --help` prints.
fn help_pages() -> Vec<(String, String)> {
    let mut commands = vec![("bulkhead".to_owned(), Arguments::command())];
    collect_subcommands(&Arguments::command(), "bulkhead", &mut commands);

    let mut parser = help::with_compact_help(Arguments::command()).term_width(TERMINAL_COLUMNS);
    let mut pages = Vec::new();
    for (path, _) in commands {
        let response = parser.try_get_matches_from_mut(path.split(' ').chain(["--help"])).expect_err(&path);
        assert_eq!(response.kind(), ErrorKind::DisplayHelp, "{response}");
        pages.push((path, response.to_string()));
    }
    pages
}

#[test]
fn help_matches_its_snapshot() {
    let mut text = String::new();
    for (path, page) in help_pages() {
        for line in format!("$ {path} --help\n{page}\n").lines() {
            text.push_str(line.trim_end());
            text.push('\n');
        }
    }
    assert_snapshot("help.txt", &text);
}

#[test]
fn every_help_page_fits_on_a_screen() {
    for (path, page) in help_pages() {
        let lines_max = if path == "bulkhead" { OVERVIEW_LINES_MAX } else { PAGE_LINES_MAX };
        assert!(page.lines().count() <= lines_max, "`{path} --help` has more than {lines_max} lines:\n{page}");
    }
}

#[test]
fn every_visible_command_is_in_exactly_one_group() {
    let root = Arguments::command();
    let mut commands: Vec<&str> =
        root.get_subcommands().filter(|command| !command.is_hide_set()).map(clap::Command::get_name).collect();
    commands.sort_unstable();

    let mut grouped_commands: Vec<&str> =
        help::COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    grouped_commands.sort_unstable();

    assert_eq!(grouped_commands, commands);
}

#[test]
fn only_the_overview_lists_the_global_options() {
    for (path, page) in help_pages() {
        let is_overview = path == "bulkhead";
        assert_eq!(page.contains("--idempotency-key <KEY>"), is_overview, "{page}");
        assert_eq!(page.contains("see `bulkhead --help`"), !is_overview, "{page}");
    }
}

#[test]
fn global_options_are_accepted_at_every_position() {
    help::with_compact_help(Arguments::command()).debug_assert();

    let command = ["bulkhead", "user", "key", "list", "team-a", "alice"];
    for position in 1..=command.len() {
        let words = [&command[..position], &["--data", "elsewhere", "--json"], &command[position..]].concat();
        let matches =
            help::with_compact_help(Arguments::command()).try_get_matches_from(&words).expect("valid arguments");
        let arguments = Arguments::from_arg_matches(&matches).expect("valid arguments");

        assert!(arguments.json, "{words:?}");
        assert_eq!(arguments.settings.data, Path::new("elsewhere"), "{words:?}");
    }
}
