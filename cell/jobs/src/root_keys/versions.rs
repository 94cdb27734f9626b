//! Probes the root key in Vault, and rewraps the keys of accounts after Vault has rotated it.
//!
//! Each ciphertext states the version that produced it, so nothing else is stored. The scan covers every account key in the index, including those
//! of standbys and kept copies. The leader asks Vault to unwrap outdated keys. Every node also rewraps the keys that it has in memory, which works
//! even after Vault has stopped decrypting the old version.

use super::RootKeysError;
use crate::execute;
use bulkhead_cell_index::{
    command::Command,
    encryption::{AccountKey, KeyCommand, RootKeyName},
    index::IndexHandle,
    keys::encryption::account_keys,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    encryption::{KEYS_LOOKED_AT_MAX, REWRAP_STEP, VAULT_PROBE_INTERVAL},
};
use bulkhead_cell_ops::encryption::{KeyError, Keyring, Secret, roots::RootKey};
use bulkhead_model::AccountId;
use bulkhead_service::Env;
use tokio::time::Instant;

pub(super) struct Versions {
    keyring: Keyring,
    index: IndexHandle,
    env: Env,
    /// When the next probe is due. `None` before the first one, and after a failure.
    next_probe: Option<Instant>,
    /// `None` unless the cell's current root key is in Vault and has passed a probe.
    scan: Option<Scan>,
    pub rewrapped: u64,
}

/// Repeated passes over all account keys. They continue after a rotation is complete, since a key may be stored some time after it was wrapped.
struct Scan {
    root: RootKeyName,
    /// The version that wraps new keys.
    version: Option<u32>,
    /// The id of the next account.
    next: u64,
    current: Pass,
    /// The last complete pass.
    last: Option<Pass>,
}

#[derive(Default)]
struct Pass {
    /// Keys that an older version had wrapped when the pass read them.
    outdated: u64,
    /// How many of those could not be rewrapped, and the first of them.
    failed: u64,
    first_failure: Option<(AccountId, KeyError)>,
}

impl Scan {
    fn is_outdated(&self, root: &RootKey, stored: &AccountKey) -> bool {
        root.version_of(stored).zip(self.version).is_some_and(|(own, newest)| own < newest)
    }

    fn is_complete(&self) -> bool {
        self.current.outdated == 0 && self.last.as_ref().is_some_and(|last| last.outdated == 0)
    }
}

impl Versions {
    pub fn new(keyring: Keyring, index: IndexHandle, env: Env) -> Self {
        Self { keyring, index, env, next_probe: None, scan: None, rewrapped: 0 }
    }

    /// The version of the root key in Vault at the last probe, and whether that version wraps all keys.
    pub fn newest(&self) -> Option<(u32, bool)> {
        self.scan.as_ref().and_then(|scan| Some((scan.version?, scan.is_complete())))
    }

    /// Does nothing unless `current`, the cell's root key, is in Vault.
    pub async fn step(&mut self, current: Option<&RootKeyName>) -> Result<(), RootKeysError> {
        let roots = self.keyring.roots();
        let Some(root) = roots.iter().find(|root| Some(&root.name) == current && root.is_in_vault()) else {
            self.scan = None;
            return Ok(());
        };
        let known = self.scan.take().filter(|scan| scan.root == root.name);
        let mut scan = self.probe(root, known).await?;
        let advanced = self.advance(root, &mut scan).await;
        let scan = self.scan.insert(scan);
        advanced?;
        match &scan.last {
            Some(Pass { failed, first_failure: Some((account, why)), .. }) => {
                Err(RootKeysError::Outdated { keys: *failed, account: *account, why: why.clone() })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks the root key if that is due. Returns the scan for the version that Vault uses now.
    async fn probe(&mut self, root: &RootKey, known: Option<Scan>) -> Result<Scan, RootKeysError> {
        let rng = &self.env.rng;
        let now = self.env.clock.now();
        let known = match known {
            Some(scan) if self.next_probe.is_some_and(|due| now < due) => return Ok(scan),
            known => known,
        };
        let probe = root.wrap_checked(rng, AccountId::PROBE, &Secret::random(rng)).await;
        let version = root.version_of(&probe.map_err(RootKeysError::Unusable)?);
        let fresh = || Scan { root: root.name.clone(), version, next: 0, current: Pass::default(), last: None };
        let scan = known.filter(|scan| scan.version == version).unwrap_or_else(fresh);
        // A key that was deleted in Vault and created again passes the check above, but unwraps no stored key.
        let sample = account_keys(self.index.local().reader(), 0, 1)?.pop();
        if let Some((account, stored)) = sample.filter(|(_, key)| key.root == root.name && !scan.is_outdated(root, key))
        {
            root.unwrap(account, &stored).await.map_err(RootKeysError::Unusable)?;
        }
        self.next_probe = Some(now + VAULT_PROBE_INTERVAL);
        Ok(scan)
    }

    /// Continues the pass: for one page if all keys were current, and otherwise for [`REWRAP_STEP`].
    async fn advance(&mut self, root: &RootKey, scan: &mut Scan) -> Result<(), RootKeysError> {
        let deadline = self.env.clock.now() + REWRAP_STEP;
        loop {
            let page = account_keys(self.index.local().reader(), scan.next, KEYS_LOOKED_AT_MAX)?;
            let mut is_last = page.len() < KEYS_LOOKED_AT_MAX;
            let mut wrapped = Vec::new();
            for (account, stored) in page {
                scan.next = account.value() + 1;
                if !scan.is_outdated(root, &stored) {
                    continue;
                }
                scan.current.outdated += 1;
                match self.rewrap(root, account, &stored).await {
                    Ok(key) => wrapped.extend(key.map(|key| (account, key))),
                    Err(why) => {
                        scan.current.failed += 1;
                        scan.current.first_failure.get_or_insert((account, why));
                    }
                }
                if self.env.clock.now() >= deadline {
                    is_last = false;
                    break;
                }
            }
            if !wrapped.is_empty() {
                let count = wrapped.len() as u64;
                let command = Command::Key(KeyCommand::Rewrap(wrapped));
                execute(&self.index, command, self.env.clock.now() + COMMIT_TIMEOUT).await?;
                self.rewrapped += count;
            }
            if is_last {
                scan.next = 0;
                scan.last = Some(std::mem::take(&mut scan.current));
            }
            if is_last || scan.is_complete() || self.env.clock.now() >= deadline {
                return Ok(());
            }
        }
    }

    /// Wraps a key with the newest version. `None` if the key is left to the leader.
    async fn rewrap(
        &self,
        root: &RootKey,
        account: AccountId,
        stored: &AccountKey,
    ) -> Result<Option<AccountKey>, KeyError> {
        if !self.index.replica().is_leader() && self.keyring.known(account, stored.id).is_none() {
            return Ok(None);
        }
        let key = self.keyring.open(account, stored).await?;
        root.wrap_checked(&self.env.rng, account, &key.secret).await.map(Some)
    }
}
