//! Questions before something is made or destroyed. Only a person at a terminal is asked, so scripts need no change.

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
    /// Do not ask. Without a terminal nothing is asked anyway.
    #[arg(long)]
    yes: bool,
}

impl Yes {
    /// Whether a person has to be asked.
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
        let answer = answer(&format!("{what}\nGo on? [y/N] "), &mut io::stdin().lock(), &mut io::stderr())?;
        if matches!(answer.to_lowercase().as_str(), "y" | "yes") { Ok(()) } else { Err(nothing_done()) }
    }
}

/// The `--yes` option of a command that cannot be undone and must not happen by accident: without it, `name` has to be typed at a terminal.
#[derive(Debug, Clone, Copy, Args)]
pub struct TypedName {
    /// Do not ask for the name. Required without a terminal.
    #[arg(long)]
    yes: bool,
}

impl TypedName {
    /// Shows what goes, and demands that `name` is typed.
    ///
    /// # Errors
    /// When something else is typed, or nobody can be asked.
    pub fn demand(self, what: &str, name: &str) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }
        if !is_terminal() {
            return Err(CliError::Refused(format!(
                "{what}\nNothing was done: say --yes, or run the command at a terminal."
            )));
        }
        let question = format!("{what}\nType {name} to go on: ");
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
        typed => typed.parse().map_err(|why| CliError::Refused(format!("Nothing was done: {typed:?}: {why}."))),
    }
}

fn is_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

fn nothing_done() -> CliError {
    CliError::Refused("Nothing was done.".into())
}

/// The line that is typed after a question. Nothing if the input ends.
fn answer(question: &str, input: &mut impl BufRead, output: &mut impl Write) -> Result<String, CliError> {
    let mut line = String::new();
    let read = write!(output, "{question}").and_then(|()| output.flush()).and_then(|()| input.read_line(&mut line));
    read.map_err(|error| CliError::Refused(format!("Nothing was done: the terminal cannot be read: {error}.")))?;
    Ok(line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_is_written_and_its_answer_is_one_line_without_its_end() {
        let mut shown = Vec::new();
        let answered = |typed: &str, shown: &mut Vec<u8>| answer("Go on? ", &mut typed.as_bytes(), shown).ok();
        assert_eq!(answered("c3 \r\nc4\n", &mut shown).as_deref(), Some("c3"));
        assert_eq!(answered("", &mut shown).as_deref(), Some(""));
        assert_eq!(shown, b"Go on? Go on? ");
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
