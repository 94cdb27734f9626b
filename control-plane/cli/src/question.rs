//! Confirmation prompts. They appear only on a terminal, so unattended scripts never wait for input.

use super::CliError;
use clap::Args;
use std::{
    fmt::Display,
    io::{self, BufRead, IsTerminal as _, Write},
    str::FromStr,
};

/// The `--yes` option of commands that destroy something.
#[derive(Debug, Clone, Copy, Args)]
pub struct Yes {
    /// Skip the confirmation prompt, which appears only on a terminal.
    #[arg(long)]
    yes: bool,
}

impl Yes {
    /// Whether a prompt will be shown.
    pub fn asks(self) -> bool {
        !self.yes && is_terminal()
    }

    /// Shows `what` and asks for confirmation. Does nothing unless [`Yes::asks`].
    ///
    /// # Errors
    /// When the answer is not `y` or `yes`.
    pub fn ask(self, what: &str) -> Result<(), CliError> {
        if !self.asks() {
            return Ok(());
        }
        let answer = answer(&format!("{what}\nContinue? [y/N] "), &mut io::stdin().lock(), &mut io::stderr())?;
        if matches!(answer.to_lowercase().as_str(), "y" | "yes") { Ok(()) } else { Err(nothing_done()) }
    }
}

/// The `--yes` option of the most destructive commands. Without it, the user must type a name to confirm.
#[derive(Debug, Clone, Copy, Args)]
pub struct TypedName {
    /// Skip the confirmation prompt. Required when not running on a terminal.
    #[arg(long)]
    yes: bool,
}

impl TypedName {
    /// Shows `what` and requires the user to type `name`.
    ///
    /// # Errors
    /// When something else is typed, or there is no terminal.
    pub fn demand(self, what: &str, name: &str) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }
        if !is_terminal() {
            return Err(CliError::Refused(format!(
                "{what}\nNothing was changed. To confirm, add --yes or run the command on a terminal."
            )));
        }
        let question = format!("{what}\nType {name} to confirm: ");
        let answer = answer(&question, &mut io::stdin().lock(), &mut io::stderr())?;
        if answer == name { Ok(()) } else { Err(nothing_done()) }
    }
}

/// Asks for a value at the terminal. An empty line takes the `default`.
///
/// # Errors
/// When the answer is not such a value.
pub fn value<T: FromStr<Err: Display> + Display>(question: &str, default: T) -> Result<T, CliError> {
    match answer(&format!("{question} [{default}] "), &mut io::stdin().lock(), &mut io::stderr())?.as_str() {
        "" => Ok(default),
        typed => typed
            .parse()
            .map_err(|why| CliError::Refused(format!("invalid value {typed:?}: {why}. Nothing was changed."))),
    }
}

/// Whether a person can see and answer a prompt.
pub fn is_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

fn nothing_done() -> CliError {
    CliError::Refused("cancelled; nothing was changed".into())
}

/// Prints `question` and reads one line. Returns an empty string at the end of input.
fn answer(question: &str, input: &mut impl BufRead, output: &mut impl Write) -> Result<String, CliError> {
    let mut line = String::new();
    let read = write!(output, "{question}").and_then(|()| output.flush()).and_then(|()| input.read_line(&mut line));
    read.map_err(|error| CliError::Refused(format!("cannot read from the terminal: {error}. Nothing was changed.")))?;
    Ok(line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_is_written_and_its_answer_is_one_line_without_its_end() {
        let mut shown = Vec::new();
        let answered = |typed: &str, shown: &mut Vec<u8>| answer("Continue? ", &mut typed.as_bytes(), shown).ok();
        assert_eq!(answered("c3 \r\nc4\n", &mut shown).as_deref(), Some("c3"));
        assert_eq!(answered("", &mut shown).as_deref(), Some(""));
        assert_eq!(shown, b"Continue? Continue? ");
    }

    #[test]
    fn without_a_terminal_nothing_is_asked_and_a_name_that_must_be_typed_is_demanded() {
        // Tests may be run at a terminal.
        if is_terminal() {
            return;
        }
        assert!(!Yes { yes: false }.asks());
        let demanded = |yes| TypedName { yes }.demand("One cell.", "c3").map_err(|error| error.to_string());
        assert_eq!(demanded(true), Ok(()));
        assert!(demanded(false).is_err_and(|why| why.starts_with("One cell.") && why.contains("--yes")));
    }
}
