//! Gives a transfer worker access to one chain (a full backup and its incremental backups), and checks that the worker
//! sees the same files as the control plane.

use super::{BackupError, BackupRepository, Chain, cipher::BackupKeys, store::TargetStore};
use bulkhead_api::BackupTarget;
use bulkhead_model::{AccountId, FleetId};
use bulkhead_service::Env;
use bulkhead_transfer::{backup::BackupKey, ticket::SealedBackupKey};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Grants access to the files of one chain, but not to other chains, nor to the account's secrets, which the chain
/// stores under a separate key.
#[derive(Clone, Serialize, Deserialize)]
pub struct ChainHandle {
    target: BackupTarget,
    #[serde(rename = "fingerprint")]
    key_fingerprint: String,
    #[serde(rename = "writer")]
    writing_fleet: Option<FleetId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    claim: Option<u32>,
    file_key: [u8; 32],
    pub account: AccountId,
    pub name: String,
    /// The number of the chain's index files that the control plane has read.
    #[serde(rename = "indexes")]
    pub index_file_count: usize,
}

/// The key with which a cell encrypts the account's secrets (such as access keys) when it exports them to a chain.
/// It is an enum because the JSON of a job names the variant.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SecretsKey {
    Sealed(SealedBackupKey),
}

/// Files that were missing or too short, each with the offset of a missing byte.
pub type MissingFiles = BTreeMap<String, u64>;

impl ChainHandle {
    /// Opens the backup target on this machine, and loads as many of the chain's index files as the control plane has
    /// read.
    ///
    /// # Errors
    /// Fails if this machine cannot use the target, or sees different contents there.
    pub async fn open(&self, env: &Env) -> Result<(BackupRepository, Chain), BackupError> {
        let store = TargetStore::open(&self.target, env).await?;
        let target = self.target.clone();
        let keys = BackupKeys::OneChain { fingerprint: self.key_fingerprint.clone(), file_key: self.file_key };
        let repository = BackupRepository {
            store,
            keys,
            env: env.clone(),
            target,
            writing_fleet: self.writing_fleet,
            claim: self.claim,
            disowned_claims: Mutex::default(),
            missing_files: Mutex::default(),
        };

        repository.check_target_info_file().await?;
        let mut chain = Chain::load(&repository, self.account, self.name.clone()).await?;
        if chain.index_file_summaries.len() < self.index_file_count {
            return Err(repository.different_contents_error(&chain.path));
        }

        chain.index_file_summaries.truncate(self.index_file_count);
        Ok((repository, chain))
    }
}

impl BackupRepository {
    pub fn chain_handle(&self, chain: &Chain) -> ChainHandle {
        ChainHandle {
            target: self.target.clone(),
            key_fingerprint: self.keys.fingerprint(),
            writing_fleet: self.writing_fleet,
            claim: self.claim,
            file_key: self.keys.file_key(&chain.path),
            account: chain.account,
            name: chain.name.clone(),
            index_file_count: chain.index_file_summaries.len(),
        }
    }

    /// Returns the key that encrypts the account's secrets in a chain.
    ///
    /// # Errors
    /// Fails if the repository was opened without the master key.
    pub fn secrets_key(&self, ChainHandle { account, name, .. }: &ChainHandle) -> Result<BackupKey, BackupError> {
        let key = self.keys.secrets_key(&format!("{account}/{name}"));
        key.ok_or_else(|| BackupError::Unavailable("only the control plane has the backup key".into()))
    }

    /// Returns the files that reads through this repository have found to be missing or too short.
    pub fn missing_files(&self) -> MissingFiles {
        self.missing_files.lock().clone()
    }

    /// Checks that the files that a worker reported as missing or too short are also missing or too short on this
    /// machine. Otherwise, a volume that is not mounted on the worker would be mistaken for damage.
    ///
    /// # Errors
    /// Fails if this machine can read a byte that the worker could not, or if the target is not mounted here.
    pub async fn confirm_missing_files(&self, missing_files: &MissingFiles) -> Result<(), BackupError> {
        for (file, &offset) in missing_files {
            if file.starts_with('/') || file.contains("..") {
                return Err(BackupError::Unavailable(format!("the worker reported an invalid file name {file:?}")));
            }
            let byte = self.store.read_range(file, Some(offset..offset.saturating_add(1))).await?;
            if byte.is_some_and(|byte| !byte.is_empty()) {
                return Err(self.different_contents_error(file));
            }
        }

        if missing_files.is_empty() { Ok(()) } else { self.check_target_info_file().await }
    }

    pub(super) fn different_contents_error(&self, path: &str) -> BackupError {
        BackupError::Unavailable(format!(
            "the worker and the control plane see different contents of {path}; check that {} is the same storage on \
             both machines",
            self.target.location
        ))
    }
}
