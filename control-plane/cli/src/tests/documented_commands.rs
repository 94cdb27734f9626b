//! Checks that the commands in the documentation use only subcommands and flags that exist.

use crate::Arguments;
use clap::{Arg, Command, CommandFactory as _};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Commands that the executable's `main` handles itself, and that the clap parser therefore does not know.
const INTERNAL_COMMANDS: [&str; 2] = ["about", "pages"];

fn markdown_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("readable").path());
    let files = entries.flat_map(|path| if path.is_dir() { markdown_files(&path) } else { vec![path] });
    files.filter(|file| file.extension().is_some_and(|extension| extension == "md")).collect()
}

/// Returns the inline code spans of a Markdown page, and the lines of its code blocks.
fn code_snippets(page: &str) -> Vec<String> {
    let mut snippets = Vec::new();
    for (index, part) in page.split("```").enumerate() {
        if index % 2 == 0 {
            snippets.extend(part.split('`').skip(1).step_by(2).map(str::to_owned));
        } else if !part.starts_with("mermaid") {
            snippets.extend(part.replace("\\\n", " ").lines().map(str::to_owned));
        }
    }

    snippets
}

/// The arguments of each `bulkhead` command in a line of shell code.
fn invocations(line: &str) -> Vec<Vec<&str>> {
    let mut argument_lists = Vec::new();
    for command in line.split('#').next().unwrap_or_default().split(['|', ';', '&', '(', ')']) {
        let command = command.trim_start().trim_start_matches("sudo -u bulkhead ");
        let precedes_program =
            |word: &&str| word.contains('=') || ["$", "!", "sudo", "if", "until", "while", "do", "then"].contains(word);
        let mut words = command.split_whitespace().skip_while(precedes_program);
        if words.next().is_some_and(|program| program == "bulkhead" || program.ends_with("/bulkhead")) {
            argument_lists.push(words.collect());
        }
    }

    argument_lists
}

/// Returns the first unknown subcommand or flag in `words`. Values and placeholders are not checked.
fn first_unknown_subcommand_or_flag<'a>(mut command: &Command, words: &[&'a str]) -> Option<&'a str> {
    let mut next_is_flag_value = false;
    for &word in words {
        let word = word.trim_matches(['[', ']']);
        if let Some(flag) = word.strip_prefix("--") {
            let name = flag.split('=').next().unwrap_or_default();
            let has_name =
                |arg: &&Arg| arg.get_long() == Some(name) || arg.get_all_aliases().unwrap_or_default().contains(&name);
            let Some(arg) = command.get_arguments().find(has_name) else { return Some(word) };
            next_is_flag_value = arg.get_action().takes_values() && !flag.contains('=');
        } else if !std::mem::take(&mut next_is_flag_value) && command.has_subcommands() {
            let Some(subcommand) = command.find_subcommand(word) else {
                let looks_like_subcommand = word.starts_with(|letter: char| letter.is_ascii_lowercase());
                return (looks_like_subcommand && !INTERNAL_COMMANDS.contains(&word)).then_some(word);
            };
            command = subcommand;
        }
    }

    None
}

fn find_unknown_subcommands_and_flags(root: &Command, page: &str) -> Vec<String> {
    let mut errors = Vec::new();
    for line in code_snippets(page) {
        for words in invocations(&line) {
            errors.extend(
                first_unknown_subcommand_or_flag(root, &words)
                    .map(|word| format!("{word} in `bulkhead {}`", words.join(" "))),
            );
        }
    }
    errors
}

fn parser() -> Command {
    let mut root = Arguments::command();
    root.build();
    root
}

#[test]
fn documented_commands_and_flags_exist() {
    let root = parser();
    let mut files = markdown_files(Path::new("../../docs"));
    let mut unknown_words = Vec::new();
    assert!(files.len() > 20, "only {} pages", files.len());
    files.push("../../README.md".into());
    for file in files {
        let page = fs::read_to_string(&file).expect("readable");
        unknown_words.extend(
            find_unknown_subcommands_and_flags(&root, &page).iter().map(|error| format!("{}: {error}", file.display())),
        );
    }
    assert!(unknown_words.is_empty(), "unknown subcommands or flags: {unknown_words:#?}");
}

#[test]
fn unknown_subcommands_and_flags_are_found_in_spans_and_blocks() {
    let page =
        "`bulkhead key lost`, `bulkhead --data dir fleet | jq --tab`\n```sh\nx=$(bulkhead fleet \\\n --wide)\n```";
    assert_eq!(
        find_unknown_subcommands_and_flags(&parser(), page),
        ["lost in `bulkhead key lost`", "--wide in `bulkhead fleet --wide`"]
    );
}
