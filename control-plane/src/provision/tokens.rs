//! The admin tokens of cells: read from files of this machine, derived from the fleet's key, or printed by a configured
//! command.

use super::fleet_key::FleetKey;
use crate::limits::TOKEN_COMMAND_TIMEOUT;
use bulkhead_hosting::files::{create_private_dir, write_atomically};
use bulkhead_model::{CellId, text};
use bulkhead_service::{auth::Token, config::ConfigError};
use std::{
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::{process::Command, time::timeout};

/// The reason why a token could not be obtained.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error(transparent)]
    File(#[from] ConfigError),
    #[error("the token command ({program}) failed: {reason}")]
    Command { program: String, reason: String },
    #[error("cannot write the token file for the load test: {0}")]
    WriteFailed(String),
}

/// The source of the cells' admin tokens. Cheap to clone.
#[derive(Debug, Clone)]
pub enum CellTokens {
    /// The local provisioner wrote the tokens to files. `cells_dir` has a subdirectory for each cell.
    Files { cells_dir: PathBuf },
    /// The tokens are derived from the fleet key, which is stored in `key_file`.
    Derived { key_file: PathBuf, cells_dir: PathBuf },
    /// A command prints the token. `{cell}` in `argv` is replaced by the cell's name.
    Command { argv: Vec<String>, cells_dir: PathBuf },
}

impl CellTokens {
    /// Returns the token for a cell's admin API.
    ///
    /// # Errors
    /// Fails if the file does not exist, or if the command does not print a token.
    pub async fn admin_token(&self, cell: &CellId) -> Result<Token, TokenError> {
        match self {
            Self::Files { cells_dir } => Ok(Token::watch(&token_path(cells_dir, cell))?),
            Self::Derived { key_file, .. } => {
                let cell = cell.clone();
                Ok(Token::watch_derived(key_file, move |text| Ok(FleetKey::parse(text)?.cell_token(&cell, "admin")))?)
            }
            Self::Command { argv, .. } => {
                let text = run_token_command(argv, cell).await?;
                Token::parse(&text).map_err(|reason| TokenError::Command { program: argv.join(" "), reason })
            }
        }
    }

    /// Returns a file with the token for a cell's admin API, for a program started on this machine.
    ///
    /// # Errors
    /// Fails like [`CellTokens::admin_token`], or if the file cannot be written.
    pub async fn admin_token_file(&self, cell: &CellId) -> Result<PathBuf, TokenError> {
        let (text, cells_dir) = match self {
            Self::Files { cells_dir } => return Ok(token_path(cells_dir, cell)),
            Self::Derived { key_file, cells_dir } => (FleetKey::read(key_file)?.cell_token(cell, "admin"), cells_dir),
            Self::Command { argv, cells_dir } => (run_token_command(argv, cell).await?, cells_dir),
        };

        let file = token_path(cells_dir, cell);
        let result = create_private_dir(&cells_dir.join(cell.as_str())).and_then(|()| write_atomically(&file, &text));
        result.map_err(|reason| TokenError::WriteFailed(reason.to_string()))?;
        Ok(file)
    }
}

fn token_path(cells_dir: &Path, cell: &CellId) -> PathBuf {
    cells_dir.join(cell.as_str()).join("admin.token")
}

async fn run_token_command(argv: &[String], cell: &CellId) -> Result<String, TokenError> {
    let argv: Vec<String> = argv.iter().map(|word| word.replace("{cell}", cell.as_str())).collect();
    let command_error = |reason: String| TokenError::Command { program: argv.join(" "), reason };
    let (program, arguments) = argv.split_first().ok_or_else(|| command_error("the command is empty".into()))?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);

    let result = timeout(TOKEN_COMMAND_TIMEOUT, command.output()).await;
    let output = result
        .map_err(|_| command_error(format!("timed out after {}", text::format_duration(TOKEN_COMMAND_TIMEOUT))))?;
    let output = output.map_err(|reason| command_error(reason.to_string()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }

    let stderr = String::from_utf8_lossy(&output.stderr).trim().chars().take(300).collect::<String>();
    Err(command_error(format!("{}: {stderr}", output.status)))
}
