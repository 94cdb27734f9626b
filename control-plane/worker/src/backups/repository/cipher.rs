//! Derives the keys that encrypt the *records* of which backup files consist (chunks, pages of metadata and headers).
//! Each *chain* (a full backup and its incremental backups) has its own keys. Performs no I/O.

use bulkhead_service::secret_file::SecretFile;
use bulkhead_transfer::backup::BackupKey;
use ring::hkdf::{HKDF_SHA256, Prk};

/// Precedes the fingerprint of the master key in the name of a chain that does not use the original key.
const KEY_MARKER: &str = "-key";

/// A key from the operator's key file. The keys of each chain are derived from it.
pub struct MasterKey(Prk);

impl MasterKey {
    /// Parses a key file. It lists the current key first and the original key last.
    pub fn parse_all(text: &str) -> Option<Vec<Self>> {
        let keys = SecretFile::parse(text).and_then(|file| file.keys()).ok()?;
        Some(keys.iter().map(|bytes| Self(Prk::new_less_safe(HKDF_SHA256, bytes))).collect())
    }

    fn fingerprint(&self) -> String {
        hex::encode(&self.derive("check", "")[..8])
    }

    fn derive(&self, purpose: &str, input: &str) -> [u8; 32] {
        let info = [purpose.as_bytes(), &[0], input.as_bytes()];
        let mut bytes = [0; 32];
        self.0
            .expand(&info, HKDF_SHA256)
            .and_then(|derived| derived.fill(&mut bytes))
            .expect("HKDF can produce 32 bytes");
        bytes
    }
}

/// The keys of a backup target that are available to this process.
pub enum BackupKeys {
    /// The result of [`MasterKey::parse_all`], which is never empty.
    Master(Vec<MasterKey>),
    /// The key of a single chain. Workers get only this key.
    OneChain { fingerprint: String, file_key: [u8; 32] },
}

impl BackupKeys {
    /// Identifies the original master key without revealing it.
    pub fn fingerprint(&self) -> String {
        match self {
            Self::Master(keys) => keys[keys.len() - 1].fingerprint(),
            Self::OneChain { fingerprint, .. } => fingerprint.clone(),
        }
    }

    /// Returns the end of the name of a new chain, which identifies the current key.
    pub fn chain_name_suffix(&self) -> String {
        match self {
            Self::Master(keys) if keys.len() > 1 => format!("{KEY_MARKER}{}", keys[0].fingerprint()),
            Self::Master(_) | Self::OneChain { .. } => String::new(),
        }
    }

    /// Whether this process has the key of the chain at this path. The functions below require that.
    pub fn has_key_of(&self, path: &str) -> bool {
        match self {
            Self::Master(keys) => find_master_key(keys, path).is_some(),
            Self::OneChain { .. } => true,
        }
    }

    /// The key for the files of the chain at this path.
    pub fn file_key(&self, path: &str) -> [u8; 32] {
        match self {
            Self::Master(keys) => find_master_key(keys, path).unwrap_or(&keys[0]).derive("files", path),
            Self::OneChain { file_key, .. } => *file_key,
        }
    }

    /// The keys that files outside the chains may have, starting with the one for new files.
    pub fn all_file_keys(&self, path: &str) -> Vec<[u8; 32]> {
        match self {
            Self::Master(keys) => keys.iter().map(|key| key.derive("files", path)).collect(),
            Self::OneChain { file_key, .. } => vec![*file_key],
        }
    }

    /// The key with which a cell encrypts the account's secrets in the chain at this path. `None` without the master
    /// key.
    pub fn secrets_key(&self, path: &str) -> Option<BackupKey> {
        match self {
            Self::Master(keys) => Some(BackupKey(find_master_key(keys, path)?.derive("secrets", path))),
            Self::OneChain { .. } => None,
        }
    }
}

fn find_master_key<'k>(keys: &'k [MasterKey], path: &str) -> Option<&'k MasterKey> {
    match path.split_once(KEY_MARKER) {
        Some((_, rest)) => keys.iter().find(|key| rest.starts_with(&key.fingerprint())),
        None => keys.last(),
    }
}
