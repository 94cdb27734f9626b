//! The admin tokens of cells: read from files of this machine, derived from the fleet's key, or printed by a configured
//! command.

use crate::limits::TOKEN_COMMAND_TIMEOUT;
use bulkhead_hosting::files::{create_private_dir, write_atomically};
use bulkhead_model::{CellId, text};
use bulkhead_service::{
    auth::Token,
    config::{self, ConfigError},
};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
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
            Self::Files { cells_dir } => Ok(config::read_token(&token_path(cells_dir, cell))?),
            Self::Derived { key_file, .. } => {
                Ok(Token::new(&derive_cell_secret(key_file, cell, "admin")?).expect("64 hex digits"))
            }
            Self::Command { argv, .. } => {
                let text = run_token_command(argv, cell).await?;
                Token::new(&text)
                    .map_err(|reason| TokenError::Command { program: argv.join(" "), reason: reason.to_string() })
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
            Self::Derived { key_file, cells_dir } => (derive_cell_secret(key_file, cell, "admin")?, cells_dir),
            Self::Command { argv, cells_dir } => (run_token_command(argv, cell).await?, cells_dir),
        };

        let file = token_path(cells_dir, cell);
        let result = create_private_dir(&cells_dir.join(cell.as_str())).and_then(|()| write_atomically(&file, &text));
        result.map_err(|reason| TokenError::WriteFailed(reason.to_string()))?;
        Ok(file)
    }
}

/// Derives a secret of a cell, as 64 hex digits. Every node of the control plane has the fleet key, so no node has to
/// store or pass on the secrets of cells. Stored objects depend on the result, so the derivation must never change.
///
/// # Errors
/// Fails if the key cannot be read.
pub fn derive_cell_secret(key_file: &Path, cell: &CellId, purpose: &str) -> Result<String, TokenError> {
    hmac_hex(key_file, &format!("bulkhead cell {cell} {purpose}"))
}

/// Derives the token of the transfer worker on a host. It is derived from the digest of the host's own token and not
/// from the host's name, because a removed host's name can be reused.
///
/// # Errors
/// Fails if the key cannot be read.
pub fn worker_token(key_file: &Path, host_token_digest: &str) -> Result<String, TokenError> {
    hmac_hex(key_file, &format!("bulkhead worker {host_token_digest}"))
}

/// Derives the key that encrypts the configuration of hosts in the directory. The derivation must never change.
///
/// # Errors
/// Fails if the key cannot be read.
pub fn host_config_key(key_file: &Path) -> Result<[u8; 32], TokenError> {
    hmac(key_file, "bulkhead host configuration")
}

fn hmac_hex(key_file: &Path, label: &str) -> Result<String, TokenError> {
    hmac(key_file, label).map(hex::encode)
}

fn hmac(key_file: &Path, label: &str) -> Result<[u8; 32], TokenError> {
    let mut mac = Hmac::<Sha256>::new_from_slice(&config::read_key(key_file)?).expect("HMAC takes keys of any length");
    mac.update(label.as_bytes());
    Ok(mac.finalize().into_bytes().into())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_key_derivation_matches_released_builds() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), "07".repeat(32)).expect("writable");
        let cell_key = derive_cell_secret(file.path(), &"c1".parse().expect("a valid name"), "key").expect("a key");
        assert_eq!(cell_key, "5019e6468f7e0c95ca9f89824bff01850d4692b3645e177c6d6aeb78e3ce7bb2");
    }
}
