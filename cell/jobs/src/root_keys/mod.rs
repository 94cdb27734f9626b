//! Keeps a node's root keys current, and rotates the cell's root key.
//!
//! ```text
//!  every node: reads its file ─► tries the first key ─► offers it in its reports
//!  the leader: all offer the same ─► it is current ─► wraps each account's key anew ─► retires the earlier ones
//! ```
//!
//! No object is touched. Nothing is stored about the progress: a new leader looks at all keys again, and skips those that are done.
//!
//! For a root key in Vault, the job also renews the [tokens], and follows the key's [versions].

mod tokens;
mod versions;

use super::{IndexError, Job, Progress, execute};
use bulkhead_cell_index::{
    command::Command,
    encryption::{KeyCommand, RootKeys},
    format::FORMAT_OF_ENCRYPTION,
    index::IndexHandle,
    keys::encryption::account_keys,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    encryption::{KEYS_LOOKED_AT_MAX, ROOT_KEYS_LOOK, ROOT_KEYS_MAX},
};
use bulkhead_cell_ops::encryption::{
    KeyError, Keyring,
    roots::{Listed, RootKey},
};
use bulkhead_model::{AccountId, api::cell::ROOT_KEY_UNUSABLE};
use bulkhead_replica::StoreError;
use bulkhead_service::{Env, config::ConfigError};
use std::{path::PathBuf, time::Duration};
use tokens::Tokens;
use versions::Versions;

pub struct KeepRootKeys {
    keyring: Keyring,
    /// The file of root keys, and the cell's key.
    source: (PathBuf, [u8; 32]),
    index: IndexHandle,
    env: Env,
    /// The list of keys that the keyring was last given.
    listed: Option<Listed>,
    /// The revision of the root keys that this node rotates to, and the id of the next account.
    rotating: Option<(u64, u64)>,
    /// The last account that was looked for, to see whether it is deleted.
    looked_for: Option<AccountId>,
    tokens: Tokens,
    versions: Versions,
    /// Whether the last step found that a node without keys in memory could not serve all accounts.
    is_unusable: bool,
    doing: String,
    rewrapped: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum RootKeysError {
    #[error("{0}. The node keeps using the keys it has loaded, but cannot restart until this is fixed")]
    File(#[from] ConfigError),
    #[error("{} is missing a key that the cell needs: {why}. \
         The node keeps using the keys it has loaded, but cannot restart until this is fixed", file.display())]
    Removed { file: PathBuf, why: KeyError },
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The current root key has failed its probe, or an earlier one cannot unwrap a key that still depends on it.
    #[error(transparent)]
    Unusable(KeyError),
    #[error(
        "some account keys ({keys}, including that of account {account}) are wrapped by an old version of the \
         root key and cannot be rewrapped: {why}. If min_decryption_version was raised in Vault, lower it \
         until this job reports that the newest version wraps all keys"
    )]
    Outdated { keys: u64, account: AccountId, why: KeyError },
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("the index cannot be read: {0}")]
    Store(#[from] StoreError),
    #[error("cannot read the root keys file: {0}")]
    Aborted(String),
}

impl KeepRootKeys {
    pub fn new(keyring: Keyring, source: (PathBuf, [u8; 32]), index: IndexHandle, env: Env) -> Self {
        let versions = Versions::new(keyring.clone(), index.clone(), env.clone());
        Self {
            keyring,
            source,
            index,
            env,
            listed: None,
            rotating: None,
            looked_for: None,
            tokens: Tokens::default(),
            versions,
            is_unusable: false,
            doing: String::new(),
            rewrapped: 0,
        }
    }

    async fn read_file(&mut self) -> Result<(), RootKeysError> {
        let (file, cell_key) = self.source.clone();
        let known = self.listed.clone();
        let tasks = self.env.tasks.clone();
        let changed = self.env.tasks.blocking(move || -> Result<_, RootKeysError> {
            let listed = Listed::read(&file, cell_key)?;
            Ok(if known.as_ref() == Some(&listed) { None } else { Some((RootKey::all(&listed, &tasks)?, listed)) })
        });
        if let Some((roots, listed)) = changed.await.map_err(|error| RootKeysError::Aborted(error.to_string()))?? {
            let set = self.keyring.set_roots(roots, self.index.local().root_keys()?.as_ref());
            set.map_err(|why| RootKeysError::Removed { file: self.source.0.clone(), why })?;
            self.listed = Some(listed);
        }
        Ok(())
    }

    /// Drops the keys of deleted accounts from memory, some at each step.
    fn forget_deleted(&mut self) -> Result<(), StoreError> {
        let accounts = self.keyring.accounts_after(self.looked_for, KEYS_LOOKED_AT_MAX);
        let view = self.index.local();
        self.looked_for = accounts.last().copied().filter(|_| accounts.len() == KEYS_LOOKED_AT_MAX);
        for account in accounts {
            if view.account_key(account)?.is_none() {
                self.keyring.forget(account);
            }
        }
        Ok(())
    }

    /// Works toward the root key that the file prefers. Returns whether there is more to do at once.
    async fn change_root(&mut self, roots: Option<RootKeys>) -> Result<bool, RootKeysError> {
        self.keyring.offer_preferred(&self.env.rng).await?;
        let replica = self.index.replica();
        Ok(replica.is_leader() && replica.version() >= FORMAT_OF_ENCRYPTION && self.rotate(roots).await?)
    }

    /// The leader's part. Returns whether there is more to do at once.
    async fn rotate(&mut self, roots: Option<RootKeys>) -> Result<bool, RootKeysError> {
        let is_new = |name: &_| {
            roots.as_ref().is_none_or(|roots| roots.current != *name && roots.retiring.len() < ROOT_KEYS_MAX)
        };
        if let Some(name) = self.keyring.agreed().ok().filter(is_new) {
            self.execute(KeyCommand::UseRoot(name.clone())).await?;
            tracing::info!(root_key = %name, "all nodes prefer this root key, so it wraps the keys of accounts from now on");
            return Ok(true);
        }
        let Some(roots) = roots.filter(|roots| !roots.retiring.is_empty()) else { return Ok(false) };
        let first = self.rotating.filter(|(revision, _)| *revision == roots.revision).map_or(0, |(_, next)| next);
        // This state has the revision, so every key that is not in it will be wrapped by the current root key.
        let keys = account_keys(self.index.local().reader(), first, KEYS_LOOKED_AT_MAX)?;
        let Some(next) = keys.last().map(|(account, _)| account.value() + 1) else {
            self.execute(KeyCommand::Retire { revision: roots.revision }).await?;
            tracing::info!(root_key = %roots.current, "this root key wraps all keys of accounts; the earlier ones are not needed any more");
            return Ok(true);
        };
        let mut wrapped = Vec::new();
        for (account, stored) in keys.into_iter().filter(|(_, stored)| stored.root != roots.current) {
            let key = self.keyring.open(account, &stored).await.map_err(RootKeysError::Unusable)?;
            wrapped.push((account, self.keyring.wrap(&self.env.rng, &roots.current, account, &key.secret).await?));
        }
        if !wrapped.is_empty() {
            let count = wrapped.len() as u64;
            self.execute(KeyCommand::Rewrap(wrapped)).await?;
            self.rewrapped += count;
        }
        self.rotating = Some((roots.revision, next));
        Ok(true)
    }

    async fn execute(&self, command: KeyCommand) -> Result<(), IndexError> {
        execute(&self.index, Command::Key(command), self.env.clock.now() + COMMIT_TIMEOUT).await.map(drop)
    }

    /// The state of the root keys, for `bulkhead cell jobs`.
    fn describe(&self, roots: Option<&RootKeys>) -> String {
        let Some(RootKeys { current, retiring, .. }) = roots else { return "the cell has no root key yet".into() };
        let preferred = self.keyring.root_names().into_iter().next().filter(|preferred| preferred != current);
        let shown = |name| self.keyring.shown(name);
        let current = shown(current);
        if self.is_unusable {
            return format!("{current} cannot unwrap all keys");
        }
        match (preferred.as_ref().map(shown), self.keyring.agreed()) {
            (Some(preferred), Err(nodes)) if !nodes.is_empty() => {
                let nodes = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                format!("{current} is in use; to switch to {preferred}, list it first on nodes {nodes}")
            }
            (Some(preferred), _) => format!("{current} is in use; {preferred} is next"),
            (None, _) if retiring.is_empty() => match self.versions.newest() {
                Some((version, true)) => format!("{current} at version {version} wraps all keys"),
                Some((version, false)) => format!("{current} is at version {version}; older versions are still needed"),
                None => format!("{current} wraps all keys"),
            },
            (None, _) => {
                let retiring = retiring.iter().map(shown).collect::<Vec<_>>().join(", ");
                format!("changing to {current}; still needed: {retiring}")
            }
        }
    }
}

impl Job for KeepRootKeys {
    const NAME: &'static str = "root keys";
    type Error = RootKeysError;

    async fn step(&mut self) -> Result<Duration, RootKeysError> {
        self.forget_deleted()?;
        let read = self.read_file().await;
        let roots = self.index.local().root_keys()?;
        self.tokens.renew(&self.keyring, &self.env.clock).await;
        let probed = self.versions.step(roots.as_ref().map(|roots| &roots.current)).await;
        self.is_unusable = matches!(probed, Err(RootKeysError::Unusable(_) | RootKeysError::Outdated { .. }));
        self.doing = self.describe(roots.as_ref());
        // A failed probe must not prevent the change to another root key.
        let changed = match read {
            Ok(()) => self.change_root(roots).await,
            Err(error) => Err(error),
        };
        self.is_unusable |= matches!(changed, Err(RootKeysError::Unusable(_)));
        probed?;
        let has_more = changed?;
        if let Some(failure) = self.keyring.take_failure().filter(|_| !has_more) {
            return Err(failure.into());
        }
        Ok(if has_more { Duration::ZERO } else { ROOT_KEYS_LOOK })
    }

    fn progress(&self) -> Progress {
        let mut counts = vec![("keys_wrapped_anew", self.rewrapped + self.versions.rewrapped)];
        counts.extend(self.is_unusable.then_some((ROOT_KEY_UNUSABLE, 1)));
        Progress { doing: self.doing.clone(), counts }
    }
}
