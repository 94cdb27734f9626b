//! The configuration arguments that all servers share.

use super::{DocumentedConfig, example, find_problems};
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

#[derive(Debug, clap::Args)]
pub struct ConfigArguments {
    /// Path to the configuration file (TOML).
    #[arg(long, value_name = "FILE", required_unless_present = "example")]
    config: Option<PathBuf>,
    /// Check the configuration and the files it refers to, report all problems, and exit.
    #[arg(long)]
    check: bool,
    /// Print an example configuration that documents every key, and exit.
    #[arg(long, conflicts_with = "config")]
    example: bool,
}

impl ConfigArguments {
    /// Returns the configuration file if `--check` was given.
    pub fn file_to_check(&self) -> Option<&Path> {
        self.config.as_deref().filter(|_| self.check)
    }

    /// Returns the configuration file with which to start the server.
    ///
    /// # Errors
    /// With `--check` or `--example`, performs that action instead, and returns the code with which the process must
    /// exit.
    pub fn config_file_or_exit<T: DocumentedConfig>(&self) -> Result<&Path, ExitCode> {
        let Some(file) = &self.config else {
            print!("{}", example::<T>());
            return Err(ExitCode::SUCCESS);
        };

        if !self.check {
            return Ok(file);
        }

        let problems = find_problems::<T>(file);
        if problems.is_empty() {
            println!("{} is valid", file.display());
            return Err(ExitCode::SUCCESS);
        }

        eprintln!("{} cannot be used:", file.display());
        problems.iter().for_each(|problem| eprintln!("  {problem}"));
        Err(ExitCode::FAILURE)
    }
}
