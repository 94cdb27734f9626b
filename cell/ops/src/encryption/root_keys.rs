//! Loads a node's root keys, which wrap (encrypt) the keys of accounts. They are the keys in the node's root keys file,
//! followed by the cell key.
//!
//! The node prefers the first key. The others are used only for unwrapping, until the cell has rewrapped all account
//! keys with the preferred one.

use super::{
    RootKeyError, Secret,
    vault::{self, VaultClient, VaultKeyConfig},
};
use bulkhead_cell_index::cell_key::CellKey;
use bulkhead_cell_index::encryption::{AccountKey, AccountKeyId, RootKeyName};
use bulkhead_cell_limits::encryption::ROOT_KEYS_MAX;
use bulkhead_model::AccountId;
use bulkhead_service::{
    config::{self, ConfigError, Validate},
    env::{Rng, Tasks},
};
use serde::Deserialize;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// The contents of the root keys file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct RootKeysFile {
    #[serde(default)]
    key: Vec<RootKeyEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum RootKeyEntry {
    /// A file with 32 bytes in hex.
    File(PathBuf),
    Vault(VaultKeyConfig),
}

impl Validate for RootKeysFile {
    fn validate(&self) -> Result<(), String> {
        if self.key.len() > ROOT_KEYS_MAX {
            return Err(format!("the file lists {} keys, but at most {ROOT_KEYS_MAX} are allowed", self.key.len()));
        }
        self.key.iter().try_for_each(|entry| match entry {
            RootKeyEntry::File(_) => Ok(()),
            RootKeyEntry::Vault(key) => key.validate_fields(),
        })
    }
}

/// The root keys as configured in the node's files. Comparing two values shows whether the files have changed between
/// two reads.
#[derive(Clone, PartialEq, Eq)]
pub struct RootKeyList {
    keys: Vec<KeySource>,
    /// The base directory for relative paths.
    directory: PathBuf,
}

#[derive(Clone, PartialEq, Eq)]
enum KeySource {
    /// The key's bytes, and its path as written in the root keys file. The path is `None` for the cell key.
    Bytes([u8; 32], Option<PathBuf>),
    Vault(VaultKeyConfig),
}

impl std::fmt::Debug for RootKeyList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RootKeyList(<redacted>)")
    }
}

impl RootKeyList {
    /// Reads a root keys file and the key files that it refers to. A missing root keys file counts as empty.
    ///
    /// # Errors
    /// Fails on the first file that is unreadable or invalid.
    pub fn read(path: &Path, cell_key: &CellKey) -> Result<Self, ConfigError> {
        let file = match config::load::<RootKeysFile>(path) {
            Err(ConfigError::Unreadable { reason, .. }) if reason.kind() == std::io::ErrorKind::NotFound => {
                RootKeysFile::default()
            }
            file => file?,
        };

        let directory = path.parent().unwrap_or(path).to_owned();
        let read = |entry| match entry {
            RootKeyEntry::File(file) => {
                config::read_key(&directory.join(&file)).map(|bytes| KeySource::Bytes(bytes, Some(file)))
            }
            RootKeyEntry::Vault(key) => Ok(KeySource::Vault(key)),
        };

        let cell_keys = cell_key.all_bytes().into_iter().map(|bytes| Ok(KeySource::Bytes(bytes, None)));
        let keys = file.key.into_iter().map(read).chain(cell_keys).collect::<Result<_, _>>()?;
        Ok(Self { keys, directory })
    }
}

/// A key that wraps the keys of accounts.
pub struct RootKey {
    pub name: RootKeyName,
    backend: Backend,
}

enum Backend {
    InMemory(Secret, Option<PathBuf>),
    Vault(Box<VaultClient>),
}

impl RootKey {
    /// Opens the listed keys in order. May read files.
    ///
    /// # Errors
    /// Fails if the Vault client cannot be created.
    pub fn open_all(key_list: &RootKeyList, tasks: &Tasks) -> Result<Vec<Self>, RootKeyError> {
        let open = |source: &KeySource| match source {
            KeySource::Bytes(bytes, file) => Ok(Self::from_bytes(*bytes, file.clone())),
            KeySource::Vault(key) => {
                let name = RootKeyName(key.name());
                match VaultClient::new(key, &key_list.directory, tasks.clone()) {
                    Ok(vault) => Ok(Self { name, backend: Backend::Vault(Box::new(vault)) }),
                    Err(reason) => Err(RootKeyError::Unusable { root: name, reason }),
                }
            }
        };

        key_list.keys.iter().map(open).collect()
    }

    /// Creates a root key from bytes that were read from `file`. Without a file, it is the cell key.
    pub fn from_bytes(bytes: [u8; 32], file: Option<PathBuf>) -> Self {
        let secret = Secret::new(bytes);
        let name = RootKeyName(format!("key {}", hex::encode(secret.derive_bytes::<8>("name of a root key", &[]))));
        Self { name, backend: Backend::InMemory(secret, file) }
    }

    /// Wraps (encrypts) the key of an account.
    ///
    /// # Errors
    /// Fails if the request to Vault fails.
    pub async fn wrap(&self, rng: &Rng, account: AccountId, key: &Secret) -> Result<AccountKey, RootKeyError> {
        let associated_data = account.value().to_be_bytes();
        let wrapped = match &self.backend {
            Backend::InMemory(root_secret, _) => root_secret.wrap_key(rng, key, &associated_data),
            Backend::Vault(vault) => vault
                .encrypt(&[&key.bytes()[..], &associated_data].concat())
                .await
                .map_err(|reason| self.unusable_error(reason))?,
        };

        Ok(AccountKey { id: account_key_id(key), root_key_name: self.name.clone(), wrapped_key: wrapped.into() })
    }

    /// # Errors
    /// Fails if the request to Vault fails, or the result is not this account's key.
    pub async fn unwrap_key(&self, account: AccountId, wrapped_key: &AccountKey) -> Result<Secret, RootKeyError> {
        let associated_data = account.value().to_be_bytes();
        let key = match &self.backend {
            Backend::InMemory(root_secret, _) => {
                root_secret.unwrap_key(&wrapped_key.wrapped_key, &associated_data).ok()
            }
            Backend::Vault(vault) => {
                let plaintext =
                    vault.decrypt(&wrapped_key.wrapped_key).await.map_err(|reason| self.unusable_error(reason))?;
                plaintext.strip_suffix(&associated_data).and_then(|bytes| bytes.try_into().ok()).map(Secret::new)
            }
        };

        let key = key.filter(|key| account_key_id(key) == wrapped_key.id);
        key.ok_or_else(|| self.unusable_error(format!("it cannot unwrap the key of account {account}")))
    }

    /// Wraps a key and verifies that it can be unwrapped, because a Vault token may allow encryption but not
    /// decryption.
    ///
    /// # Errors
    /// Fails like [`RootKey::wrap`] and [`RootKey::unwrap_key`].
    pub async fn wrap_and_verify(
        &self,
        rng: &Rng,
        account: AccountId,
        key: &Secret,
    ) -> Result<AccountKey, RootKeyError> {
        let wrapped_key = self.wrap(rng, account, key).await?;
        self.unwrap_key(account, &wrapped_key).await?;
        Ok(wrapped_key)
    }

    pub fn is_in_vault(&self) -> bool {
        matches!(self.backend, Backend::Vault(_))
    }

    /// Returns the version of this Vault key that wrapped `wrapped_key`. Returns `None` if another root key wrapped it,
    /// or this key is not in Vault.
    pub fn vault_key_version(&self, wrapped_key: &AccountKey) -> Option<u32> {
        vault::ciphertext_key_version(&wrapped_key.wrapped_key)
            .filter(|_| self.is_in_vault() && wrapped_key.root_key_name == self.name)
    }

    /// Renews the token with which this node authenticates to Vault, and returns the duration of its new lease. Returns
    /// `None` if the key is not in Vault.
    pub async fn renew_token(&self) -> Option<Result<Duration, String>> {
        match &self.backend {
            Backend::InMemory(..) => None,
            Backend::Vault(vault) => Some(vault.renew_token().await),
        }
    }

    fn unusable_error(&self, reason: String) -> RootKeyError {
        RootKeyError::Unusable { root: self.name.clone(), reason }
    }
}

impl std::fmt::Display for RootKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "\"{}\"", self.name)?;
        match &self.backend {
            Backend::InMemory(_, Some(file)) => write!(f, " ({})", file.display()),
            Backend::InMemory(_, None) => f.write_str(" (the cell's key)"),
            Backend::Vault(_) => Ok(()),
        }
    }
}

pub fn account_key_id(key: &Secret) -> AccountKeyId {
    AccountKeyId(key.derive_bytes("id of an account key", &[]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_key_names(files: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).expect("writable");
        }
        let key_list = RootKeyList::read(&dir.path().join("root-keys.toml"), &CellKey::new([7; 32]))
            .map_err(|error| error.to_string())?;
        let keys = RootKey::open_all(&key_list, &Tasks::default()).map_err(|error| error.to_string())?;
        Ok(keys.into_iter().map(|key| key.name.0).collect())
    }

    #[test]
    fn cell_key_follows_listed_keys() {
        let cell_key_name = RootKey::from_bytes([7; 32], None).name.0;
        let file_key_name = RootKey::from_bytes([0xab; 32], None).name.0;
        assert_eq!(load_key_names(&[]), Ok(vec![cell_key_name.clone()]));
        let list = "[[key]]\nvault = { address = 'http://127.0.0.1:8200', key = 'c1', version = 2, token_file = 't' }\n\
                    [[key]]\nfile = 'a.key'";
        let names = load_key_names(&[("root-keys.toml", list), ("a.key", &"ab".repeat(32))]);
        assert_eq!(names, Ok(vec!["vault transit/c1 version 2".to_owned(), file_key_name, cell_key_name]));
    }

    #[test]
    fn invalid_key_list_is_rejected_with_file_and_reason() {
        let vault_entry = |other_fields: &str| format!("[[key]]\nvault = {{ token_file = 't', {other_fields} }}");
        for (list, reason) in [
            ("[[key]]\nfile = 'lost.key'".to_owned(), "lost.key cannot be read"),
            ("[[key]]\nfile = 'short.key'".to_owned(), "a key must be 64 hex digits"),
            ("[[key]]\npath = 'a.key'".to_owned(), "expected `file` or `vault`"),
            ("[[keys]]\nfile = 'a.key'".to_owned(), "unknown field `keys`"),
            (vault_entry("address = 'http://vault.example.org', key = 'k'"), "must begin with https://"),
            (vault_entry("address = 'https://vault.example.org', key = 'a b'"), "key is \"a b\""),
            (vault_entry("address = 'https://vault.example.org', key = 'k', ca_file = 'lost.crt'"), "lost.crt"),
            ("[[key]]\nfile = 'short.key'\n".repeat(9), "at most 8"),
        ] {
            let error = load_key_names(&[("root-keys.toml", &list), ("short.key", "ab")]).expect_err(&list);
            assert!(error.contains(reason), "{error}");
        }
    }
}
