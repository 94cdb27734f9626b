//! Confirmation prompts. They appear only on a terminal, so unattended scripts never wait for input.

use super::{
    CliError,
    limits::PROMPT_ATTEMPTS_MAX,
    wording::{self, Wording},
};
use clap::Args;
use std::{
    fmt::Display,
    io::{self, BufRead, IsTerminal as _, Write},
    str::FromStr,
};

/// The `--yes` option of commands that destroy something.
#[derive(Debug, Clone, Copy, Args)]
pub struct Confirmation {
    /// Skip the confirmation prompt, which appears only on a terminal.
    #[arg(long)]
    yes: bool,
}

impl Confirmation {
    /// Whether a prompt will be shown.
    pub fn will_prompt(self) -> bool {
        !self.yes && is_terminal()
    }

    /// Shows `warning` and asks for confirmation. Does nothing unless [`Confirmation::will_prompt`] is true.
    ///
    /// # Errors
    /// Fails if the answer is not `y` or `yes`.
    pub fn confirm(self, warning: &str) -> Result<(), CliError> {
        if !self.will_prompt() {
            return Ok(());
        }
        let warning = Wording::current().with_place(warning);
        let response =
            read_answer(&format!("{warning}\nContinue? [y/N] "), &mut io::stdin().lock(), &mut io::stderr())?;
        if matches!(response.to_lowercase().as_str(), "y" | "yes") { Ok(()) } else { Err(cancelled_error()) }
    }
}

/// The `--yes` option of the most destructive commands. Without it, the user must type a name to confirm.
#[derive(Debug, Clone, Copy, Args)]
pub struct TypedConfirmation {
    /// Skip the confirmation prompt. Required when not running on a terminal.
    #[arg(long)]
    yes: bool,
}

impl TypedConfirmation {
    /// Whether the warning will be shown.
    pub fn will_warn(self) -> bool {
        !self.yes
    }

    /// Shows `warning` and requires the user to type `name`.
    ///
    /// # Errors
    /// Fails if the user types anything else, or if there is no terminal.
    pub fn confirm(self, warning: &str, name: &str) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }

        let warning = Wording::current().with_place(warning);
        if !is_terminal() {
            return Err(CliError::Failed(format!(
                "{warning}\nNothing was changed. To confirm, add --yes or run the command on a terminal."
            )));
        }

        let question = format!("{warning}\nType {name} to confirm: ");
        let response = read_answer(&question, &mut io::stdin().lock(), &mut io::stderr())?;
        if response == name { Ok(()) } else { Err(cancelled_error()) }
    }
}

/// Prompts for a value at the terminal. An empty line selects `default`.
///
/// # Errors
/// Fails if the answer cannot be parsed.
pub fn prompt_for_value<T: FromStr<Err: Display> + Display>(question: &str, default: T) -> Result<T, CliError> {
    match read_answer(&format!("{question} [{default}] "), &mut io::stdin().lock(), &mut io::stderr())?.as_str() {
        "" => Ok(default),
        input => input
            .parse()
            .map_err(|error| CliError::Failed(format!("invalid value {input:?}: {error}. Nothing was changed."))),
    }
}

/// Prompts until `parse` accepts the answer. An empty line selects `default`.
///
/// # Errors
/// Fails after several invalid answers.
pub fn prompt_until_valid<T>(
    question: &str,
    default: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<T, CliError> {
    for _ in 0..PROMPT_ATTEMPTS_MAX {
        let answer = prompt_for_value(question, default.to_owned())?;
        match parse(&answer) {
            Ok(value) => return Ok(value),
            Err(reason) => eprintln!("Cannot use {answer:?}: {reason}."),
        }
    }

    Err(CliError::Failed("there was no valid answer; run the command again to continue".into()))
}

/// # Errors
/// Fails after several invalid answers.
pub fn prompt_yes_or_no(question: &str, default: bool) -> Result<bool, CliError> {
    prompt_until_valid(question, if default { "yes" } else { "no" }, |answer| match answer.to_lowercase().as_str() {
        "y" | "yes" => Ok(true),
        "n" | "no" => Ok(false),
        _ => Err("expected yes or no".into()),
    })
}

/// Returns whether standard input and standard error are both terminals, so that a user can see and answer a prompt.
pub fn is_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

fn cancelled_error() -> CliError {
    CliError::Failed("cancelled; nothing was changed".into())
}

/// Prints `question` and reads one line. Returns an empty string at the end of input.
fn read_answer(question: &str, input: &mut impl BufRead, output: &mut impl Write) -> Result<String, CliError> {
    let question = wording::message(question);
    let mut line = String::new();
    let result = write!(output, "{question}").and_then(|()| output.flush()).and_then(|()| input.read_line(&mut line));
    result
        .map_err(|error| CliError::Failed(format!("cannot read from the terminal: {error}. Nothing was changed.")))?;
    Ok(line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prompt_prints_question_and_returns_one_trimmed_line() {
        let mut output = Vec::new();
        let read_input =
            |input: &str, output: &mut Vec<u8>| read_answer("Continue? ", &mut input.as_bytes(), output).ok();
        assert_eq!(read_input("c3 \r\nc4\n", &mut output).as_deref(), Some("c3"));
        assert_eq!(read_input("", &mut output).as_deref(), Some(""));
        assert_eq!(output, b"Continue? Continue? ");
    }

    #[test]
    fn without_terminal_no_prompt_appears_and_typed_confirmation_needs_yes() {
        // Skip the test if it is run from a terminal, where it would prompt.
        if is_terminal() {
            return;
        }
        assert!(!Confirmation { yes: false }.will_prompt());
        let confirm = |yes| TypedConfirmation { yes }.confirm("One cell.", "c3").map_err(|error| error.to_string());
        assert_eq!(confirm(true), Ok(()));
        assert!(confirm(false).is_err_and(|error| error.starts_with("One cell.") && error.contains("--yes")));
    }
}
