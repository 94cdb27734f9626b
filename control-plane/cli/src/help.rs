//! Lays out `--help` so that each page fits on a screen.
//!
//! Only the presentation changes. Manual pages and shell completions are generated from the original definition, so
//! they still offer the global options for every command.

use clap::{Arg, ArgAction, Command};

/// The top-level commands by task, in the order in which `bulkhead --help` lists them.
pub const COMMAND_GROUPS: [(&str, &[&str]); 3] = [
    (
        "Set up and upgrade a fleet",
        &["server", "dev", "init", "apply", "export", "host", "blueprint", "tls", "dns", "setting", "rollout"],
    ),
    (
        "Monitor and maintain the fleet",
        &[
            "health",
            "status",
            "fleet",
            "slo",
            "usage",
            "audit",
            "operation",
            "cell",
            "node",
            "disk",
            "worker",
            "clock",
            "control-plane",
            "token",
            "secret",
            "recovery-file",
        ],
    ),
    (
        "Work with accounts and buckets",
        &["account", "key", "user", "access", "backup", "import", "login", "logout", "archive", "dedup"],
    ),
];

const OVERVIEW_FOOTER: &str =
    "To try Bulkhead, run `bulkhead server DIR`. For details, add --help to a command. --version shows the build.";
const COMMAND_FOOTER: &str = "For global options such as --json and --endpoint, see `bulkhead --help`.";
const COMMAND_TEMPLATE: &str = "{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}";

/// Groups the commands of `root`, lists its global options only once, and puts each option on the same line as its
/// description.
pub fn with_compact_help(root: Command) -> Command {
    // clap copies each global option into every subcommand that has no option with the same ID. Adding hidden copies
    // first keeps the global options out of the subcommands' help.
    let global_options = root.get_arguments().filter(|option| option.is_global_set());
    let hidden_options: Vec<Arg> = global_options.map(|option| option.clone().hide(true)).collect();
    let template = overview_template(&root);

    root.help_template(template)
        .long_about(None)
        .after_help(OVERVIEW_FOOTER)
        .mut_args(|option| option.long_help(None).hide_env_values(true))
        .mut_subcommands(|command| compact_subcommand(command).args(&hidden_options))
        // The footer mentions these two options, which keeps the overview on one screen.
        .disable_help_flag(true)
        .disable_version_flag(true)
        .arg(Arg::new("help").short('h').long("help").action(ArgAction::Help).global(true).hide(true))
        .arg(Arg::new("version").short('V').long("version").action(ArgAction::Version).hide(true))
}

/// The template of `bulkhead --help`. clap cannot group subcommands, so the list is part of the template.
fn overview_template(root: &Command) -> String {
    let header_style = root.get_styles().get_header();
    let literal_style = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();

    // Follow the format of clap's own command list: every line is indented, and only the lines that hold a command name
    // are indented by two spaces.
    let mut commands = format!("{header_style}Commands:{header_style:#}\n");
    for (heading, names) in COMMAND_GROUPS {
        commands.push_str(&format!(" {header_style}{heading}:{header_style:#}\n"));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let summary = command.get_about().map(ToString::to_string).unwrap_or_default();
            commands.push_str(&format!("  {literal_style}{name:width$}{literal_style:#}  {summary}\n"));
        }
    }

    let options = format!("{header_style}Global options:{header_style:#}\n{{options}}");
    format!("{{about}}\n{{usage-heading}} {{usage}}\n\n{commands}\n{options}{{after-help}}")
}

/// Switches a subcommand's help to the two-column layout. clap spreads each option over three or more lines if a
/// command has any long help text, so the long texts are moved into the fields for short help. No text is lost.
fn compact_subcommand(command: Command) -> Command {
    let description = command.get_long_about().or(command.get_about()).cloned().unwrap_or_default();
    let example = command.get_after_help().map(|example| format!("{example}\n\n")).unwrap_or_default();

    command
        .help_template(COMMAND_TEMPLATE)
        .before_help(description)
        .long_about(None)
        .after_help(example + COMMAND_FOOTER)
        .mut_args(join_paragraphs)
        .mut_subcommands(compact_subcommand)
}

fn join_paragraphs(option: Arg) -> Arg {
    match option.get_long_help().map(ToString::to_string) {
        Some(text) => option.help(text.replace("\n\n", " ")).long_help(None),
        None => option,
    }
}
