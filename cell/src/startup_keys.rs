//! Checks at startup that a node has the cell key and root keys that its data needs. With a wrong key, the node would
//! reject every request, and might store secrets that no other node can read.

use crate::config::Config;
use bulkhead_cell_index::view::IndexView;
use bulkhead_cell_limits::encryption::CELL_KEY_CHECK_SAMPLE_SIZE;
use bulkhead_cell_ops::encryption::{
    Keyring, RootKeyError,
    root_keys::{RootKey, RootKeyList},
};
use bulkhead_raft_store::StoreError;
use bulkhead_service::{config::ConfigError, env::Tasks};
use std::path::PathBuf;

/// Why a node cannot start with its keys.
#[derive(Debug, thiserror::Error)]
pub enum StartupKeyError {
    #[error(
        "{} is not the key that this node's data was encrypted with. No keys or objects were changed. Copy the correct \
         file from another node in the cell or from your backup",
        file.display()
    )]
    WrongCellKey { file: PathBuf },
    #[error(
        "{reason}, which is required to decrypt the cell's data. Available keys: {available}. No keys or objects were \
         changed. Add the key to {}, as on the cell's other nodes",
        file.display()
    )]
    MissingRootKey { reason: RootKeyError, available: String, file: PathBuf },
    #[error(transparent)]
    File(#[from] ConfigError),
    #[error(transparent)]
    Vault(#[from] RootKeyError),
    #[error("the index cannot be read")]
    Index(#[from] StoreError),
}

/// Builds the keyring of a starting node, and checks its keys against `view` of its index. Vault does not have to be
/// reachable.
///
/// # Errors
/// Fails if a key is wrong or missing. The error identifies the key and its file.
pub fn build_keyring(config: &Config, view: &IndexView, tasks: &Tasks) -> Result<Keyring, StartupKeyError> {
    let cell_key = &config.cell_key;
    let credentials = view.credentials(CELL_KEY_CHECK_SAMPLE_SIZE)?;
    if !credentials.is_empty()
        && credentials.iter().all(|(id, credential)| cell_key.decrypt_secret(id, credential).is_err())
    {
        return Err(StartupKeyError::WrongCellKey { file: config.file.cell_key_file.clone() });
    }

    let file = config.file.root_keys_path();
    let root_keys = RootKey::open_all(&RootKeyList::read(&file, cell_key)?, tasks)?;
    let available = root_keys.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let keyring = Keyring::from_cell_key(cell_key.original_bytes());
    keyring.set_root_keys(root_keys, view.root_keys()?.as_ref()).map_err(|reason| StartupKeyError::MissingRootKey {
        reason,
        available,
        file,
    })?;

    Ok(keyring)
}
