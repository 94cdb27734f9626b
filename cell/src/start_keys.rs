//! Checks at startup that a node has the keys that its data needs. With a wrong key it would refuse every request, and might store secrets that no
//! other node can read.

use crate::config::Config;
use bulkhead_cell_index::{seal::CellKey, view::IndexView};
use bulkhead_cell_limits::encryption::CREDENTIALS_TRIED;
use bulkhead_cell_ops::encryption::{
    KeyError, Keyring,
    roots::{Listed, RootKey},
};
use bulkhead_replica::StoreError;
use bulkhead_service::{config::ConfigError, env::Tasks};
use std::path::PathBuf;

/// Why a node cannot start with its keys.
#[derive(Debug, thiserror::Error)]
pub enum WrongKeys {
    #[error(
        "{} is not the key that this node's data was encrypted with. No keys or objects were changed. Copy \
         the correct file from another node in the cell or from your backup",
        file.display()
    )]
    CellKey { file: PathBuf },
    #[error(
        "{why}, which is required to decrypt the cell's data. Available keys: {has}. No keys or objects were \
         changed. Add the key to {}, as on the cell's other nodes",
        file.display()
    )]
    RootKey { why: KeyError, has: String, file: PathBuf },
    #[error(transparent)]
    File(#[from] ConfigError),
    #[error(transparent)]
    Vault(#[from] KeyError),
    #[error("the index cannot be read")]
    Index(#[from] StoreError),
}

/// The keyring of a node that starts with this state of the index. Vault need not answer.
///
/// # Errors
/// Names the key that is wrong or lacking, and its file.
pub fn keyring(config: &Config, view: &IndexView, tasks: &Tasks) -> Result<Keyring, WrongKeys> {
    let cell_key = CellKey::new(config.cell_key);
    let credentials = view.credentials(CREDENTIALS_TRIED)?;
    if !credentials.is_empty() && credentials.iter().all(|(id, credential)| cell_key.open(id, credential).is_err()) {
        return Err(WrongKeys::CellKey { file: config.file.cell_key_file.clone() });
    }
    let file = config.file.root_keys();
    let roots = RootKey::all(&Listed::read(&file, config.cell_key)?, tasks)?;
    let has = roots.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let keyring = Keyring::of_cell_key(config.cell_key);
    keyring.set_roots(roots, view.root_keys()?.as_ref()).map_err(|why| WrongKeys::RootKey { why, has, file })?;
    Ok(keyring)
}
