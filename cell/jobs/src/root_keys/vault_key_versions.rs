//! Periodically probes (tests) the root key in Vault, and rewraps the account keys after Vault has rotated it.
//!
//! Each wrapped account key records the version of the root key that wrapped it, so no other progress is stored. A scan
//! for outdated keys covers every account key in the index, including those of accounts that this cell holds only as a
//! copy. The leader asks Vault to unwrap outdated keys. Every node also rewraps the keys that it has in memory, which
//! works even after Vault has stopped decrypting the old version.

use super::RootKeysError;
use crate::execute;
use bulkhead_cell_index::{
    command::Command,
    encryption::{AccountKey, AccountKeyCommand, RootKeyName},
    index::IndexHandle,
    keys::encryption::account_keys,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    encryption::{ACCOUNT_KEYS_PER_STEP_MAX, REWRAP_STEP_DURATION, VAULT_PROBE_INTERVAL},
};
use bulkhead_cell_ops::encryption::{Keyring, RootKeyError, Secret, root_keys::RootKey};
use bulkhead_model::AccountId;
use bulkhead_service::Env;
use tokio::time::Instant;

pub(super) struct VaultKeyVersionTracker {
    keyring: Keyring,
    index: IndexHandle,
    env: Env,
    /// When the next probe is due. `None` before the first one, and after a failure.
    next_probe_at: Option<Instant>,
    /// `None` unless the cell's current root key is in Vault and has passed a probe.
    scan: Option<KeyScan>,
    pub rewrapped_keys: u64,
}

/// Repeated passes over all account keys. They continue after a rotation is complete, because an account key that was
/// wrapped by the old version may be stored in the index some time later.
struct KeyScan {
    root_key_name: RootKeyName,
    /// The version of the root key with which Vault wraps new keys.
    version: Option<u32>,
    /// The id of the account at which the current pass continues.
    next_account: u64,
    current_pass: ScanPass,
    /// The last complete pass.
    last_pass: Option<ScanPass>,
}

#[derive(Default)]
struct ScanPass {
    /// The number of account keys that were still wrapped by an older version of the root key when the pass read them.
    outdated_keys: u64,
    /// How many of those could not be rewrapped, and the first of them.
    failed_keys: u64,
    first_failure: Option<(AccountId, RootKeyError)>,
}

impl KeyScan {
    fn is_outdated(&self, root_key: &RootKey, stored_key: &AccountKey) -> bool {
        root_key
            .vault_key_version(stored_key)
            .zip(self.version)
            .is_some_and(|(key_version, newest)| key_version < newest)
    }

    fn is_rotation_complete(&self) -> bool {
        self.current_pass.outdated_keys == 0 && self.last_pass.as_ref().is_some_and(|last| last.outdated_keys == 0)
    }
}

impl VaultKeyVersionTracker {
    pub fn new(keyring: Keyring, index: IndexHandle, env: Env) -> Self {
        Self { keyring, index, env, next_probe_at: None, scan: None, rewrapped_keys: 0 }
    }

    /// The version of the root key in Vault at the last probe, and whether that version wraps all keys.
    pub fn newest_version(&self) -> Option<(u32, bool)> {
        self.scan.as_ref().and_then(|scan| Some((scan.version?, scan.is_rotation_complete())))
    }

    /// Probes the root key and continues the scan. Does nothing unless `current_root_key`, the cell's root key, is in
    /// Vault.
    pub async fn step(&mut self, current_root_key: Option<&RootKeyName>) -> Result<(), RootKeysError> {
        let root_keys = self.keyring.root_keys();
        let Some(root_key) =
            root_keys.iter().find(|root_key| Some(&root_key.name) == current_root_key && root_key.is_in_vault())
        else {
            self.scan = None;
            return Ok(());
        };

        let existing_scan = self.scan.take().filter(|scan| scan.root_key_name == root_key.name);
        let mut scan = self.probe(root_key, existing_scan).await?;
        let advance_result = self.advance(root_key, &mut scan).await;
        let scan = self.scan.insert(scan);
        advance_result?;

        match &scan.last_pass {
            Some(ScanPass { failed_keys: failed, first_failure: Some((account, error)), .. }) => {
                Err(RootKeysError::RewrapFailed { keys: *failed, account: *account, reason: error.clone() })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks the root key if that is due. Returns the scan for the version that Vault uses now.
    async fn probe(&mut self, root_key: &RootKey, existing_scan: Option<KeyScan>) -> Result<KeyScan, RootKeysError> {
        let rng = &self.env.rng;
        let now = self.env.clock.now();
        let existing_scan = match existing_scan {
            Some(scan) if self.next_probe_at.is_some_and(|due_at| now < due_at) => return Ok(scan),
            existing_scan => existing_scan,
        };

        let probe = root_key.wrap_and_verify(rng, AccountId::PROBE, &Secret::random(rng)).await;
        let version = root_key.vault_key_version(&probe.map_err(RootKeysError::Unusable)?);
        let new_scan = || KeyScan {
            root_key_name: root_key.name.clone(),
            version,
            next_account: 0,
            current_pass: ScanPass::default(),
            last_pass: None,
        };

        let scan = existing_scan.filter(|scan| scan.version == version).unwrap_or_else(new_scan);
        // Also unwrap a stored key. A root key that was deleted in Vault and created again passes the check above, but
        // cannot unwrap existing keys.
        let sample = account_keys(self.index.local_view().reader(), 0, 1)?.pop();
        if let Some((account, stored_key)) =
            sample.filter(|(_, key)| key.root_key_name == root_key.name && !scan.is_outdated(root_key, key))
        {
            root_key.unwrap_key(account, &stored_key).await.map_err(RootKeysError::Unusable)?;
        }

        self.next_probe_at = Some(now + VAULT_PROBE_INTERVAL);
        Ok(scan)
    }

    /// Continues the pass. Reads one page if no outdated keys are known, and otherwise continues for up to
    /// [`REWRAP_STEP_DURATION`].
    async fn advance(&mut self, root_key: &RootKey, scan: &mut KeyScan) -> Result<(), RootKeysError> {
        let deadline = self.env.clock.now() + REWRAP_STEP_DURATION;
        loop {
            let page = account_keys(self.index.local_view().reader(), scan.next_account, ACCOUNT_KEYS_PER_STEP_MAX)?;
            let mut is_pass_finished = page.len() < ACCOUNT_KEYS_PER_STEP_MAX;
            let mut rewrapped_keys = Vec::new();
            for (account, stored_key) in page {
                scan.next_account = account.value() + 1;
                if !scan.is_outdated(root_key, &stored_key) {
                    continue;
                }

                scan.current_pass.outdated_keys += 1;
                match self.rewrap(root_key, account, &stored_key).await {
                    Ok(key) => rewrapped_keys.extend(key.map(|key| (account, key))),
                    Err(error) => {
                        scan.current_pass.failed_keys += 1;
                        scan.current_pass.first_failure.get_or_insert((account, error));
                    }
                }

                if self.env.clock.now() >= deadline {
                    is_pass_finished = false;
                    break;
                }
            }

            if !rewrapped_keys.is_empty() {
                let count = rewrapped_keys.len() as u64;
                let command = Command::EncryptionKey(AccountKeyCommand::Rewrap(rewrapped_keys));
                execute(&self.index, command, self.env.clock.now() + COMMIT_TIMEOUT).await?;
                self.rewrapped_keys += count;
            }

            if is_pass_finished {
                scan.next_account = 0;
                scan.last_pass = Some(std::mem::take(&mut scan.current_pass));
            }

            if is_pass_finished || scan.is_rotation_complete() || self.env.clock.now() >= deadline {
                return Ok(());
            }
        }
    }

    /// Wraps an account key with the newest version of the root key. Returns `None` if this node is not the leader and
    /// does not have the key in memory; the leader then rewraps it.
    async fn rewrap(
        &self,
        root_key: &RootKey,
        account: AccountId,
        stored_key: &AccountKey,
    ) -> Result<Option<AccountKey>, RootKeyError> {
        if !self.index.replica().is_leader() && self.keyring.cached_account_key(account, stored_key.id).is_none() {
            return Ok(None);
        }
        let key = self.keyring.unwrap_account_key(account, stored_key).await?;
        root_key.wrap_and_verify(&self.env.rng, account, &key.secret).await.map(Some)
    }
}
