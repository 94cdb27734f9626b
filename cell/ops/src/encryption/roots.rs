//! The root keys that a node has: those in its file of root keys, and the cell's key behind them.
//!
//! The node prefers the first. The others only unwrap, until the cell has replaced them.

use super::{
    KeyError, Secret,
    vault::{self, Vault, VaultKey},
};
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

/// The file of root keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    key: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum Entry {
    /// A file with 32 bytes in hex.
    File(PathBuf),
    Vault(VaultKey),
}

impl Validate for File {
    fn validate(&self) -> Result<(), String> {
        if self.key.len() > ROOT_KEYS_MAX {
            return Err(format!("the file lists {} keys, but at most {ROOT_KEYS_MAX} are allowed", self.key.len()));
        }
        self.key.iter().try_for_each(|entry| match entry {
            Entry::File(_) => Ok(()),
            Entry::Vault(key) => key.check(),
        })
    }
}

/// The root keys as the node's files state them. Equal as long as nobody changes the files.
#[derive(Clone, PartialEq, Eq)]
pub struct Listed {
    keys: Vec<Source>,
    /// Where relative paths begin.
    directory: PathBuf,
}

#[derive(Clone, PartialEq, Eq)]
enum Source {
    /// With its file as the list names it; `None` for the cell's key.
    Bytes([u8; 32], Option<PathBuf>),
    Vault(VaultKey),
}

impl std::fmt::Debug for Listed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Listed(<redacted>)")
    }
}

impl Listed {
    /// Reads a file of root keys and the keys that it names. A file that does not exist lists none.
    ///
    /// # Errors
    /// The first file that cannot be read or is not valid, and why.
    pub fn read(path: &Path, cell_key: [u8; 32]) -> Result<Self, ConfigError> {
        let file = match config::load::<File>(path) {
            Err(ConfigError::Unreadable { why, .. }) if why.kind() == std::io::ErrorKind::NotFound => File::default(),
            file => file?,
        };
        let directory = path.parent().unwrap_or(path).to_owned();
        let read = |entry| match entry {
            Entry::File(file) => config::read_key(&directory.join(&file)).map(|bytes| Source::Bytes(bytes, Some(file))),
            Entry::Vault(key) => Ok(Source::Vault(key)),
        };
        let keys =
            file.key.into_iter().map(read).chain([Ok(Source::Bytes(cell_key, None))]).collect::<Result<_, _>>()?;
        Ok(Self { keys, directory })
    }
}

/// A key that wraps the keys of accounts.
pub struct RootKey {
    pub name: RootKeyName,
    holder: Holder,
}

enum Holder {
    Node(Secret, Option<PathBuf>),
    Vault(Box<Vault>),
}

impl RootKey {
    /// The listed keys in their order. May read files.
    ///
    /// # Errors
    /// When the client for Vault cannot be made.
    pub fn all(listed: &Listed, tasks: &Tasks) -> Result<Vec<Self>, KeyError> {
        let open = |source: &Source| match source {
            Source::Bytes(bytes, file) => Ok(Self::of_bytes(*bytes, file.clone())),
            Source::Vault(key) => {
                let name = RootKeyName(key.name());
                match Vault::new(key, &listed.directory, tasks.clone()) {
                    Ok(vault) => Ok(Self { name, holder: Holder::Vault(Box::new(vault)) }),
                    Err(why) => Err(KeyError::Unusable { root: name, why }),
                }
            }
        };
        listed.keys.iter().map(open).collect()
    }

    /// A key from this file; without one, the cell's key.
    pub fn of_bytes(bytes: [u8; 32], file: Option<PathBuf>) -> Self {
        let secret = Secret::new(bytes);
        let name = RootKeyName(format!("key {}", hex::encode(secret.derive_bytes::<8>("name of a root key", &[]))));
        Self { name, holder: Holder::Node(secret, file) }
    }

    /// # Errors
    /// When Vault does not do it.
    pub async fn wrap(&self, rng: &Rng, account: AccountId, key: &Secret) -> Result<AccountKey, KeyError> {
        let bound = account.value().to_be_bytes();
        let wrapped = match &self.holder {
            Holder::Node(root, _) => root.wrap(rng, key, &bound),
            Holder::Vault(vault) => {
                vault.encrypt(&[&key.bytes()[..], &bound].concat()).await.map_err(|why| self.unusable(why))?
            }
        };
        Ok(AccountKey { id: id_of(key), root: self.name.clone(), wrapped: wrapped.into() })
    }

    /// # Errors
    /// When Vault does not do it, or the result is not this account's key.
    pub async fn unwrap(&self, account: AccountId, stored: &AccountKey) -> Result<Secret, KeyError> {
        let bound = account.value().to_be_bytes();
        let key = match &self.holder {
            Holder::Node(root, _) => root.unwrap(&stored.wrapped, &bound).ok(),
            Holder::Vault(vault) => {
                let plain = vault.decrypt(&stored.wrapped).await.map_err(|why| self.unusable(why))?;
                plain.strip_suffix(&bound).and_then(|bytes| bytes.try_into().ok()).map(Secret::new)
            }
        };
        let key = key.filter(|key| id_of(key) == stored.id);
        key.ok_or_else(|| self.unusable(format!("it cannot unwrap the key of account {account}")))
    }

    /// Wraps a key, and proves that it can be unwrapped: a token may allow the one and not the other.
    ///
    /// # Errors
    /// As [`RootKey::wrap`] and [`RootKey::unwrap`].
    pub async fn wrap_checked(&self, rng: &Rng, account: AccountId, key: &Secret) -> Result<AccountKey, KeyError> {
        let stored = self.wrap(rng, account, key).await?;
        self.unwrap(account, &stored).await?;
        Ok(stored)
    }

    pub fn is_in_vault(&self) -> bool {
        matches!(self.holder, Holder::Vault(_))
    }

    /// The version of this key in Vault that has wrapped `stored`. `None` if another root key has, or this key is not in Vault.
    pub fn version_of(&self, stored: &AccountKey) -> Option<u32> {
        vault::version_of(&stored.wrapped).filter(|_| self.is_in_vault() && stored.root == self.name)
    }

    /// Renews the token for Vault, and returns its new lease. `None` if the key is not in Vault.
    pub async fn renew_token(&self) -> Option<Result<Duration, String>> {
        match &self.holder {
            Holder::Node(..) => None,
            Holder::Vault(vault) => Some(vault.renew_token().await),
        }
    }

    fn unusable(&self, why: String) -> KeyError {
        KeyError::Unusable { root: self.name.clone(), why }
    }
}

impl std::fmt::Display for RootKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "\"{}\"", self.name)?;
        match &self.holder {
            Holder::Node(_, Some(file)) => write!(f, " ({})", file.display()),
            Holder::Node(_, None) => f.write_str(" (the cell's key)"),
            Holder::Vault(_) => Ok(()),
        }
    }
}

pub fn id_of(key: &Secret) -> AccountKeyId {
    AccountKeyId(key.derive_bytes("id of an account key", &[]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(files: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).expect("writable");
        }
        let listed = Listed::read(&dir.path().join("root-keys.toml"), [7; 32]).map_err(|error| error.to_string())?;
        let keys = RootKey::all(&listed, &Tasks::default()).map_err(|error| error.to_string())?;
        Ok(keys.into_iter().map(|key| key.name.0).collect())
    }

    #[test]
    fn the_cells_key_follows_the_listed_ones() {
        let cell = RootKey::of_bytes([7; 32], None).name.0;
        let other = RootKey::of_bytes([0xab; 32], None).name.0;
        assert_eq!(names(&[]), Ok(vec![cell.clone()]));
        let list = "[[key]]\nvault = { address = 'http://127.0.0.1:8200', key = 'c1', version = 2, token_file = 't' }\n\
                    [[key]]\nfile = 'a.key'";
        let found = names(&[("root-keys.toml", list), ("a.key", &"ab".repeat(32))]);
        assert_eq!(found, Ok(vec!["vault transit/c1 version 2".to_owned(), other, cell]));
    }

    #[test]
    fn a_wrong_list_is_refused_with_its_file_and_the_reason() {
        let vault = |rest: &str| format!("[[key]]\nvault = {{ token_file = 't', {rest} }}");
        for (list, reason) in [
            ("[[key]]\nfile = 'lost.key'".to_owned(), "lost.key cannot be read"),
            ("[[key]]\nfile = 'short.key'".to_owned(), "a key must be 64 hex digits"),
            ("[[key]]\npath = 'a.key'".to_owned(), "expected `file` or `vault`"),
            ("[[keys]]\nfile = 'a.key'".to_owned(), "unknown field `keys`"),
            (vault("address = 'http://vault.example.org', key = 'k'"), "must begin with https://"),
            (vault("address = 'https://vault.example.org', key = 'a b'"), "key is \"a b\""),
            (vault("address = 'https://vault.example.org', key = 'k', ca_file = 'lost.crt'"), "lost.crt"),
            ("[[key]]\nfile = 'short.key'\n".repeat(9), "at most 8"),
        ] {
            let why = names(&[("root-keys.toml", &list), ("short.key", "ab")]).expect_err(&list);
            assert!(why.contains(reason), "{why}");
        }
    }
}
