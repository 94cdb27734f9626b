//! Reloads a node's root keys, and rotates the cell's root key, which wraps (encrypts) the account keys.
//!
//! 1. Every node reads its root key file, tests the first key, and reports that key as its preferred one.
//! 2. When all nodes prefer the same key, the leader makes it the current key, rewraps each account's key with it, and
//!    retires the earlier root keys.
//!
//! No object is modified. The progress is not stored: a new leader examines all account keys again, and skips those
//! that are already rewrapped.
//!
//! For a root key in Vault, the job also renews the Vault token ([`vault_tokens`]), and tracks the key's versions
//! ([`vault_key_versions`]).

mod vault_key_versions;
mod vault_tokens;

use super::{IndexError, Job, JobProgress, execute};
use bulkhead_cell_index::{
    cell_key::CellKey,
    command::Command,
    encryption::{AccountKeyCommand, RootKeys},
    index::IndexHandle,
    keys::encryption::account_keys,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    encryption::{ACCOUNT_KEYS_PER_STEP_MAX, ROOT_KEYS_MAX, ROOT_KEYS_POLL_INTERVAL},
};
use bulkhead_cell_ops::encryption::{
    Keyring, RootKeyError,
    root_keys::{RootKey, RootKeyList},
};
use bulkhead_model::{AccountId, api::cell::ROOT_KEY_UNUSABLE_COUNTER};
use bulkhead_raft_store::StoreError;
use bulkhead_service::{Env, config::ConfigError};
use std::{path::PathBuf, time::Duration};
use vault_key_versions::VaultKeyVersionTracker;
use vault_tokens::TokenRenewals;

pub struct RootKeyMaintenance {
    keyring: Keyring,
    /// The path of the root key file, and the cell key.
    key_file_and_cell_key: (PathBuf, CellKey),
    index: IndexHandle,
    env: Env,
    /// The list of root keys that was last read from the file and given to the keyring.
    key_list: Option<RootKeyList>,
    /// The progress of a rotation: the revision of the cell's `RootKeys` record that it applies to, and the id of the
    /// next account whose key is to be rewrapped.
    rotation_position: Option<(u64, u64)>,
    /// The last account that `evict_deleted_accounts` has checked.
    last_checked_account: Option<AccountId>,
    token_renewals: TokenRenewals,
    version_tracker: VaultKeyVersionTracker,
    /// Whether the last step found that the root keys cannot unwrap all account keys, so that a restarted node could
    /// not serve all accounts.
    is_root_key_unusable: bool,
    activity: String,
    rewrapped_keys: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum RootKeysError {
    #[error("{0}. The node keeps using the keys it has loaded, but cannot restart until this is fixed")]
    File(#[from] ConfigError),
    #[error("{} is missing a key that the cell needs: {reason}. The node keeps using the keys it has loaded, but \
        cannot restart until this is fixed", file.display())]
    KeyMissingFromFile { file: PathBuf, reason: RootKeyError },
    #[error(transparent)]
    Key(#[from] RootKeyError),
    /// The current root key has failed its periodic test, or an earlier one cannot unwrap an account key that still
    /// depends on it.
    #[error(transparent)]
    Unusable(RootKeyError),
    #[error(
        "some account keys ({keys}, including that of account {account}) are wrapped by an old version of the root key \
         and cannot be rewrapped: {reason}. If min_decryption_version was raised in Vault, lower it until this job \
         reports that the newest version wraps all keys"
    )]
    RewrapFailed { keys: u64, account: AccountId, reason: RootKeyError },
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("the index cannot be read: {0}")]
    Store(#[from] StoreError),
    #[error("cannot read the root keys file: {0}")]
    ReadTaskFailed(String),
}

impl RootKeyMaintenance {
    pub fn new(keyring: Keyring, key_file_and_cell_key: (PathBuf, CellKey), index: IndexHandle, env: Env) -> Self {
        let version_tracker = VaultKeyVersionTracker::new(keyring.clone(), index.clone(), env.clone());
        Self {
            keyring,
            key_file_and_cell_key,
            index,
            env,
            key_list: None,
            rotation_position: None,
            last_checked_account: None,
            token_renewals: TokenRenewals::default(),
            version_tracker,
            is_root_key_unusable: false,
            activity: String::new(),
            rewrapped_keys: 0,
        }
    }

    async fn reload_root_key_file(&mut self) -> Result<(), RootKeysError> {
        let (file, cell_key) = self.key_file_and_cell_key.clone();
        let previous_list = self.key_list.clone();
        let tasks = self.env.tasks.clone();
        let reload_task = self.env.tasks.run_blocking_work(move || -> Result<_, RootKeysError> {
            let key_list = RootKeyList::read(&file, &cell_key)?;
            Ok(if previous_list.as_ref() == Some(&key_list) {
                None
            } else {
                Some((RootKey::open_all(&key_list, &tasks)?, key_list))
            })
        });

        if let Some((root_keys, key_list)) =
            reload_task.await.map_err(|error| RootKeysError::ReadTaskFailed(error.to_string()))??
        {
            let result = self.keyring.set_root_keys(root_keys, self.index.local_view().root_keys()?.as_ref());
            result.map_err(|reason| RootKeysError::KeyMissingFromFile {
                file: self.key_file_and_cell_key.0.clone(),
                reason,
            })?;
            self.key_list = Some(key_list);
        }

        Ok(())
    }

    /// Drops the unwrapped keys of deleted accounts from memory. Checks a limited number of accounts per call.
    fn evict_deleted_accounts(&mut self) -> Result<(), StoreError> {
        let accounts = self.keyring.cached_accounts_after(self.last_checked_account, ACCOUNT_KEYS_PER_STEP_MAX);
        let view = self.index.local_view();
        self.last_checked_account = accounts.last().copied().filter(|_| accounts.len() == ACCOUNT_KEYS_PER_STEP_MAX);
        for account in accounts {
            if view.account_key(account)?.is_none() {
                self.keyring.evict_account_key(account);
            }
        }

        Ok(())
    }

    /// Advances the switch to the first root key in the file. Returns whether there is more to do immediately.
    async fn switch_to_preferred_key(&mut self, root_keys: Option<RootKeys>) -> Result<bool, RootKeysError> {
        self.keyring.verify_preferred_root_key(&self.env.rng).await?;
        Ok(self.index.replica().is_leader() && self.rotate(root_keys).await?)
    }

    /// Runs the leader's part of the rotation. Returns whether there is more to do immediately.
    async fn rotate(&mut self, root_keys: Option<RootKeys>) -> Result<bool, RootKeysError> {
        let can_become_current = |name: &_| {
            root_keys
                .as_ref()
                .is_none_or(|root_keys| root_keys.current != *name && root_keys.retiring.len() < ROOT_KEYS_MAX)
        };
        if let Some(name) = self.keyring.agreed_root_key().ok().filter(can_become_current) {
            self.execute(AccountKeyCommand::SetRootKey(name.clone())).await?;
            tracing::info!(root_key = %name, "all nodes prefer this root key, so it wraps the keys of accounts from \
                now on");
            return Ok(true);
        }

        let Some(root_keys) = root_keys.filter(|root_keys| !root_keys.retiring.is_empty()) else { return Ok(false) };
        let first_account =
            self.rotation_position.filter(|(revision, _)| *revision == root_keys.revision).map_or(0, |(_, next)| next);

        // Reading the local index is safe because it includes this revision of the root keys. Any account key that it
        // does not contain yet was created later, and so is wrapped by the current root key.
        let keys = account_keys(self.index.local_view().reader(), first_account, ACCOUNT_KEYS_PER_STEP_MAX)?;
        let Some(next_account) = keys.last().map(|(account, _)| account.value() + 1) else {
            self.execute(AccountKeyCommand::RetireOldRootKeys { revision: root_keys.revision }).await?;
            tracing::info!(root_key = %root_keys.current, "this root key wraps all keys of accounts; the earlier ones \
                are not needed any more");
            return Ok(true);
        };

        let mut rewrapped_keys = Vec::new();
        for (account, stored_key) in
            keys.into_iter().filter(|(_, stored_key)| stored_key.root_key_name != root_keys.current)
        {
            let key = self.keyring.unwrap_account_key(account, &stored_key).await.map_err(RootKeysError::Unusable)?;
            rewrapped_keys.push((
                account,
                self.keyring.wrap_account_key(&self.env.rng, &root_keys.current, account, &key.secret).await?,
            ));
        }

        if !rewrapped_keys.is_empty() {
            let count = rewrapped_keys.len() as u64;
            self.execute(AccountKeyCommand::Rewrap(rewrapped_keys)).await?;
            self.rewrapped_keys += count;
        }

        self.rotation_position = Some((root_keys.revision, next_account));
        Ok(true)
    }

    async fn execute(&self, command: AccountKeyCommand) -> Result<(), IndexError> {
        execute(&self.index, Command::EncryptionKey(command), self.env.clock.now() + COMMIT_TIMEOUT).await.map(drop)
    }

    /// The state of the root keys, for `bulkhead cell jobs`.
    fn describe(&self, root_keys: Option<&RootKeys>) -> String {
        let Some(RootKeys { current, retiring, .. }) = root_keys else { return "the cell has no root key yet".into() };
        let preferred = self.keyring.root_key_names().into_iter().next().filter(|preferred| preferred != current);
        let display_name = |name| self.keyring.describe_root_key(name);
        let current = display_name(current);
        if self.is_root_key_unusable {
            return format!("{current} cannot unwrap all keys");
        }

        match (preferred.as_ref().map(display_name), self.keyring.agreed_root_key()) {
            (Some(preferred), Err(nodes)) if !nodes.is_empty() => {
                let nodes = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                format!("{current} is in use; to switch to {preferred}, list it first on nodes {nodes}")
            }
            (Some(preferred), _) => format!("{current} is in use; {preferred} is next"),
            (None, _) if retiring.is_empty() => match self.version_tracker.newest_version() {
                Some((version, true)) => format!("{current} at version {version} wraps all keys"),
                Some((version, false)) => format!("{current} is at version {version}; older versions are still needed"),
                None => format!("{current} wraps all keys"),
            },
            (None, _) => {
                let retiring = retiring.iter().map(display_name).collect::<Vec<_>>().join(", ");
                format!("changing to {current}; still needed: {retiring}")
            }
        }
    }
}

impl Job for RootKeyMaintenance {
    const NAME: &'static str = "root keys";
    type Error = RootKeysError;

    async fn step(&mut self) -> Result<Duration, RootKeysError> {
        self.evict_deleted_accounts()?;
        let read_result = self.reload_root_key_file().await;
        let root_keys = self.index.local_view().root_keys()?;
        self.token_renewals.renew(&self.keyring, &self.env.clock).await;

        let tracker_result = self.version_tracker.step(root_keys.as_ref().map(|root_keys| &root_keys.current)).await;
        self.is_root_key_unusable =
            matches!(tracker_result, Err(RootKeysError::Unusable(_) | RootKeysError::RewrapFailed { .. }));
        self.activity = self.describe(root_keys.as_ref());

        // Try to change the root key even if the current one failed its test, so that an unusable key can be replaced.
        let change_result = match read_result {
            Ok(()) => self.switch_to_preferred_key(root_keys).await,
            Err(error) => Err(error),
        };

        self.is_root_key_unusable |= matches!(change_result, Err(RootKeysError::Unusable(_)));
        tracker_result?;
        let has_more = change_result?;
        if let Some(failure) = self.keyring.take_failure().filter(|_| !has_more) {
            return Err(failure.into());
        }
        Ok(if has_more { Duration::ZERO } else { ROOT_KEYS_POLL_INTERVAL })
    }

    fn progress(&self) -> JobProgress {
        let mut counts = vec![("keys_wrapped_anew", self.rewrapped_keys + self.version_tracker.rewrapped_keys)];
        counts.extend(self.is_root_key_unusable.then_some((ROOT_KEY_UNUSABLE_COUNTER, 1)));
        JobProgress { activity: self.activity.clone(), counts }
    }
}
