//! Runs Terraform as a child process, with a timeout for each command.
//!
//! Terraform writes its output to files, not to a pipe: if the control plane is killed, Terraform still finishes and saves its state. The
//! next command waits for the lock on that state.

use crate::limits::{
    COMPLAINT_CHARS_MAX, COMPLAINT_LINES_MAX, TERRAFORM_GRACE, TERRAFORM_INIT_TIMEOUT, TERRAFORM_TIMEOUT,
};
use bulkhead_model::text;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

/// Why Terraform failed. The text becomes the cause of the cell's failure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TerraformError {
    #[error("terraform cannot be started ({}: {why}); install it on the control plane's machine, or set provision.terraform.program", program.display())]
    Missing { program: PathBuf, why: String },
    #[error("terraform {step} failed: {why}")]
    Failed { step: &'static str, why: String },
    #[error("terraform {step} timed out after {} and was interrupted: {why}", text::duration(*.patience))]
    Late { step: &'static str, patience: Duration, why: String },
    #[error("terraform returned invalid output for cell {cell}: {why}")]
    Answer { cell: String, why: String },
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: String },
}

/// A subcommand of Terraform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Init,
    Plan,
    Apply,
    Output,
}

impl Step {
    fn name(self) -> &'static str {
        match self {
            Self::Init => "init",
            Self::Plan => "plan",
            Self::Apply => "apply",
            Self::Output => "output",
        }
    }

    fn patience(self) -> Duration {
        match self {
            Self::Init => TERRAFORM_INIT_TIMEOUT,
            Self::Plan | Self::Apply | Self::Output => TERRAFORM_TIMEOUT,
        }
    }
}

/// Terraform in the directory of one cell.
#[derive(Debug, Clone)]
pub struct Program {
    pub file: PathBuf,
    /// The directory of the root module.
    pub root: PathBuf,
    /// The directory for logs: each step writes its output and its errors to a file.
    pub logs: PathBuf,
}

impl Program {
    /// Runs one step and returns its standard output.
    ///
    /// # Errors
    /// [`TerraformError`], with Terraform's own error message.
    pub async fn run(&self, step: Step, arguments: &[String]) -> Result<String, TerraformError> {
        let name = step.name();
        let log = self.logs.join(format!("{name}.log"));
        let failed = |why: io::Error| TerraformError::File { file: log.clone(), why: why.to_string() };
        let answers = File::create(&log).map_err(failed)?;
        let complaints = self.logs.join(format!("{name}.errors.log"));
        let errors = File::create(&complaints).map_err(failed)?;
        let mut command = Command::new(&self.file);
        command.arg(name).args(arguments).current_dir(&self.root).process_group(0).kill_on_drop(false);
        command.env("TF_IN_AUTOMATION", "1").env("TF_INPUT", "0").env("CHECKPOINT_DISABLE", "1");
        let mut child = command
            .stdin(Stdio::null())
            .stdout(answers)
            .stderr(errors)
            .spawn()
            .map_err(|why| TerraformError::Missing { program: self.file.clone(), why: why.to_string() })?;
        let said = || complaint(&read(&complaints), &read(&log));
        let patience = step.patience();
        match timeout(patience, child.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(read(&log)),
            Ok(Ok(_)) => Err(TerraformError::Failed { step: name, why: said() }),
            Ok(Err(why)) => Err(failed(why)),
            Err(_) => {
                interrupt(&mut child).await.map_err(failed)?;
                Err(TerraformError::Late { step: name, patience, why: said() })
            }
        }
    }
}

/// Sends SIGINT, on which Terraform saves its state and ends. Kills it after [`TERRAFORM_GRACE`].
async fn interrupt(child: &mut Child) -> io::Result<ExitStatus> {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    if let Some(pid) = pid {
        kill_process(pid, Signal::INT)?;
    }
    if let Ok(ended) = timeout(TERRAFORM_GRACE, child.wait()).await {
        return ended;
    }
    child.kill().await?;
    child.wait().await
}

/// The text of a file, empty if it cannot be read.
fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

/// Terraform's first error message without the frame around it, or else its last lines of output.
fn complaint(errors: &str, answers: &str) -> String {
    let plain = |text: &str| -> Vec<String> {
        let lines = text.lines().map(|line| line.trim_matches(|c: char| "╷│╵".contains(c) || c.is_whitespace()));
        lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
    };
    let errors = plain(errors);
    let answers = plain(answers);
    let lines = match errors.iter().position(|line| line.starts_with("Error:")) {
        Some(first) => &errors[first..errors.len().min(first + COMPLAINT_LINES_MAX)],
        None if errors.is_empty() => &answers[answers.len().saturating_sub(COMPLAINT_LINES_MAX)..],
        None => &errors[errors.len().saturating_sub(COMPLAINT_LINES_MAX)..],
    };
    if lines.is_empty() { "no output".into() } else { lines.join(" / ").chars().take(COMPLAINT_CHARS_MAX).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_told_in_terraforms_words_without_its_frame() {
        let errors =
            "╷\n│ Warning: old\n╵\n╷\n│ Error: Invalid value\n│ \n│   on main.tf line 3:\n│ \n│ No such image.\n╵\n";
        assert_eq!(complaint(errors, "Planning…"), "Error: Invalid value / on main.tf line 3: / No such image.");
        assert_eq!(complaint("", "one\ntwo\n"), "one / two");
        assert_eq!(complaint("", ""), "no output");
    }

    #[tokio::test]
    async fn a_program_that_is_not_there_is_named_with_what_to_do() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let program = Program { file: "/nowhere/terraform".into(), root: dir.path().into(), logs: dir.path().into() };
        let error = program.run(Step::Init, &[]).await.expect_err("absent").to_string();
        assert!(error.contains("/nowhere/terraform") && error.contains("provision.terraform.program"), "{error}");
    }
}
