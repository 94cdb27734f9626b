//! The admin tokens of cells: read from files of this machine, derived from the fleet's key, or printed by a configured command.

use crate::limits::TOKEN_TIMEOUT;
use bulkhead_hosting::files::{private_dir, replace};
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

/// Why there is no token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error(transparent)]
    File(#[from] ConfigError),
    #[error("the token command ({program}) failed: {why}")]
    Command { program: String, why: String },
    #[error("cannot write the token file for the load test: {0}")]
    Unwritten(String),
}

/// Finds tokens. Cheap to clone.
#[derive(Debug, Clone)]
pub enum Tokens {
    /// The local provisioner wrote the tokens to files. `cells` has a directory for each cell.
    Files { cells: PathBuf },
    /// Derived from the fleet's key, in this file.
    Derived { key: PathBuf, cells: PathBuf },
    /// A command prints the token. `{cell}` in `argv` is replaced by the cell's name.
    Command { argv: Vec<String>, cells: PathBuf },
}

impl Tokens {
    /// The token for a cell's admin API.
    ///
    /// # Errors
    /// When the file does not exist, or the command does not print a token.
    pub async fn admin_of(&self, cell: &CellId) -> Result<Token, TokenError> {
        match self {
            Self::Files { cells } => Ok(config::read_token(&file(cells, cell))?),
            Self::Derived { key, .. } => Ok(Token::new(&derive(key, cell, "admin")?).expect("64 hex digits")),
            Self::Command { argv, .. } => {
                let text = fetch(argv, cell).await?;
                Token::new(&text).map_err(|why| TokenError::Command { program: argv.join(" "), why: why.to_string() })
            }
        }
    }

    /// A file with the token for a cell's admin API, for a program started on this machine.
    ///
    /// # Errors
    /// As for [`Tokens::admin_of`], or when the file cannot be written.
    pub async fn file_of(&self, cell: &CellId) -> Result<PathBuf, TokenError> {
        let (text, cells) = match self {
            Self::Files { cells } => return Ok(file(cells, cell)),
            Self::Derived { key, cells } => (derive(key, cell, "admin")?, cells),
            Self::Command { argv, cells } => (fetch(argv, cell).await?, cells),
        };
        let file = file(cells, cell);
        let written = private_dir(&cells.join(cell.as_str())).and_then(|()| replace(&file, &text));
        written.map_err(|why| TokenError::Unwritten(why.to_string()))?;
        Ok(file)
    }
}

/// A secret of a cell, in 64 hex digits. Every node of the control plane has the fleet's key, so none has to store or pass on the secrets of cells. Stored
/// objects depend on the result: it must never change.
///
/// # Errors
/// When the key cannot be read.
pub fn derive(key: &Path, cell: &CellId, purpose: &str) -> Result<String, TokenError> {
    keyed(key, &format!("bulkhead cell {cell} {purpose}"))
}

/// The token of the transfer worker on a host. Depends on the digest of the host's own token, because a removed host's name can be reused.
///
/// # Errors
/// When the key cannot be read.
pub fn of_worker(key: &Path, host_digest: &str) -> Result<String, TokenError> {
    keyed(key, &format!("bulkhead worker {host_digest}"))
}

fn keyed(key: &Path, label: &str) -> Result<String, TokenError> {
    let mut mac = Hmac::<Sha256>::new_from_slice(&config::read_key(key)?).expect("HMAC takes keys of any length");
    mac.update(label.as_bytes());
    Ok(hex::encode(mac.finalize().into_bytes()))
}

fn file(cells: &Path, cell: &CellId) -> PathBuf {
    cells.join(cell.as_str()).join("admin.token")
}

async fn fetch(argv: &[String], cell: &CellId) -> Result<String, TokenError> {
    let argv: Vec<String> = argv.iter().map(|word| word.replace("{cell}", cell.as_str())).collect();
    let failed = |why: String| TokenError::Command { program: argv.join(" "), why };
    let (program, arguments) = argv.split_first().ok_or_else(|| failed("the command is empty".into()))?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let ended = timeout(TOKEN_TIMEOUT, command.output()).await;
    let output = ended.map_err(|_| failed(format!("timed out after {}", text::duration(TOKEN_TIMEOUT))))?;
    let output = output.map_err(|why| failed(why.to_string()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().chars().take(300).collect::<String>();
    Err(failed(format!("{}: {said}", output.status)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_a_cell_on_hosts_is_derived_as_it_was_released() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), "07".repeat(32)).expect("writable");
        let key = derive(file.path(), &"c1".parse().expect("a label"), "key").expect("a key");
        assert_eq!(key, "5019e6468f7e0c95ca9f89824bff01850d4692b3645e177c6d6aeb78e3ce7bb2");
    }
}
