//! Runs Terraform as a child process, with a timeout for each command.
//!
//! Terraform writes its output to files, not to a pipe: if the control plane is killed, Terraform still finishes and
//! saves its state. The next command waits for the lock on that state.

use crate::limits::{
    TERRAFORM_ERROR_CHARS_MAX, TERRAFORM_ERROR_LINES_MAX, TERRAFORM_INIT_TIMEOUT, TERRAFORM_SHUTDOWN_TIMEOUT,
    TERRAFORM_TIMEOUT,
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

/// An error in running Terraform. Its message is recorded as the reason for the cell's failure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TerraformError {
    #[error("terraform cannot be started ({}: {reason}); install it on the control plane's machine, or set \
        provision.terraform.program", program.display())]
    NotInstalled { program: PathBuf, reason: String },
    #[error("terraform {step} failed: {reason}")]
    Failed { step: &'static str, reason: String },
    #[error("terraform {step} timed out after {} and was interrupted: {reason}", text::format_duration(*.timeout))]
    TimedOut { step: &'static str, timeout: Duration, reason: String },
    #[error("terraform returned invalid output for cell {cell}: {reason}")]
    InvalidOutput { cell: String, reason: String },
    #[error("{}: {reason}", file.display())]
    File { file: PathBuf, reason: String },
}

/// A subcommand of Terraform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subcommand {
    Init,
    Plan,
    Apply,
    Output,
}

impl Subcommand {
    fn name(self) -> &'static str {
        match self {
            Self::Init => "init",
            Self::Plan => "plan",
            Self::Apply => "apply",
            Self::Output => "output",
        }
    }

    fn timeout(self) -> Duration {
        match self {
            Self::Init => TERRAFORM_INIT_TIMEOUT,
            Self::Plan | Self::Apply | Self::Output => TERRAFORM_TIMEOUT,
        }
    }
}

/// Runs Terraform in the working directory of one cell.
#[derive(Debug, Clone)]
pub struct TerraformRunner {
    pub program: PathBuf,
    /// The directory of the root module.
    pub root_module_dir: PathBuf,
    /// The directory for logs: each subcommand writes its output and its errors to files.
    pub log_dir: PathBuf,
}

impl TerraformRunner {
    /// Runs one subcommand and returns its standard output.
    ///
    /// # Errors
    /// Returns a [`TerraformError`] that includes Terraform's own error message.
    pub async fn run(&self, subcommand: Subcommand, arguments: &[String]) -> Result<String, TerraformError> {
        let name = subcommand.name();
        let log = self.log_dir.join(format!("{name}.log"));
        let file_error = |reason: io::Error| TerraformError::File { file: log.clone(), reason: reason.to_string() };
        let output = File::create(&log).map_err(file_error)?;
        let error_log = self.log_dir.join(format!("{name}.errors.log"));
        let errors = File::create(&error_log).map_err(file_error)?;
        let mut command = Command::new(&self.program);
        command.arg(name).args(arguments).current_dir(&self.root_module_dir).process_group(0).kill_on_drop(false);
        command.env("TF_IN_AUTOMATION", "1").env("TF_INPUT", "0").env("CHECKPOINT_DISABLE", "1");

        let mut child = command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn().map_err(|reason| {
            TerraformError::NotInstalled { program: self.program.clone(), reason: reason.to_string() }
        })?;
        let summary = || error_summary(&read_or_empty(&error_log), &read_or_empty(&log));
        let time_limit = subcommand.timeout();

        match timeout(time_limit, child.wait()).await {
            Ok(Ok(status)) if status.success() => Ok(read_or_empty(&log)),
            Ok(Ok(_)) => Err(TerraformError::Failed { step: name, reason: summary() }),
            Ok(Err(reason)) => Err(file_error(reason)),
            Err(_) => {
                interrupt(&mut child).await.map_err(file_error)?;
                Err(TerraformError::TimedOut { step: name, timeout: time_limit, reason: summary() })
            }
        }
    }
}

/// Sends SIGINT, on which Terraform saves its state and exits. Kills it after [`TERRAFORM_SHUTDOWN_TIMEOUT`].
async fn interrupt(child: &mut Child) -> io::Result<ExitStatus> {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    if let Some(pid) = pid {
        kill_process(pid, Signal::INT)?;
    }
    if let Ok(status) = timeout(TERRAFORM_SHUTDOWN_TIMEOUT, child.wait()).await {
        return status;
    }

    child.kill().await?;
    child.wait().await
}

/// The text of a file, empty if it cannot be read.
fn read_or_empty(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

/// Returns Terraform's first error message without its box-drawing characters, or else its last lines of output.
fn error_summary(errors: &str, output: &str) -> String {
    let plain_lines = |text: &str| -> Vec<String> {
        let lines = text.lines().map(|line| line.trim_matches(|c: char| "╷│╵".contains(c) || c.is_whitespace()));
        lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
    };

    let errors = plain_lines(errors);
    let output = plain_lines(output);
    let lines = match errors.iter().position(|line| line.starts_with("Error:")) {
        Some(error_start) => &errors[error_start..errors.len().min(error_start + TERRAFORM_ERROR_LINES_MAX)],
        None if errors.is_empty() => &output[output.len().saturating_sub(TERRAFORM_ERROR_LINES_MAX)..],
        None => &errors[errors.len().saturating_sub(TERRAFORM_ERROR_LINES_MAX)..],
    };

    if lines.is_empty() {
        "no output".into()
    } else {
        lines.join(" / ").chars().take(TERRAFORM_ERROR_CHARS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_summary_omits_box_drawing_characters() {
        let errors =
            "╷\n│ Warning: old\n╵\n╷\n│ Error: Invalid value\n│ \n│   on main.tf line 3:\n│ \n│ No such image.\n╵\n";
        assert_eq!(error_summary(errors, "Planning…"), "Error: Invalid value / on main.tf line 3: / No such image.");
        assert_eq!(error_summary("", "one\ntwo\n"), "one / two");
        assert_eq!(error_summary("", ""), "no output");
    }

    #[tokio::test]
    async fn missing_program_error_gives_path_and_setting() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let terraform_runner = TerraformRunner {
            program: "/nowhere/terraform".into(),
            root_module_dir: dir.path().into(),
            log_dir: dir.path().into(),
        };
        let error =
            terraform_runner.run(Subcommand::Init, &[]).await.expect_err("the program does not exist").to_string();
        assert!(error.contains("/nowhere/terraform") && error.contains("provision.terraform.program"), "{error}");
    }
}
