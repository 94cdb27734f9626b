//! Gives a transfer worker access to one chain, and checks that the worker sees the same files as the control plane.

use super::{Archive, BackupError, Chain, cipher::Keys, store::Store};
use bulkhead_api::BackupTarget;
use bulkhead_model::{AccountId, FleetId};
use bulkhead_moves::{backup::BackupKey, ticket::SealedKey};
use bulkhead_service::Env;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Opens the files of one chain, but neither other chains nor the secrets in its pages.
#[derive(Clone, Serialize, Deserialize)]
pub struct ChainHandle {
    target: BackupTarget,
    fingerprint: String,
    writer: Option<FleetId>,
    file_key: [u8; 32],
    pub account: AccountId,
    pub name: String,
    /// The number of indexes that the control plane has read.
    pub indexes: usize,
}

/// The key with which a cell protects the secrets in the pages of a chain.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SecretsKey {
    Sealed(SealedKey),
    /// For a cell that is too old for sealed keys. Must not leave the control plane.
    Plain(BackupKey),
}

/// Files that were missing or too short, each with the offset of a byte that it lacked.
pub type Gaps = BTreeMap<String, u64>;

impl ChainHandle {
    /// Opens the target on this machine, and loads as much of the chain as the control plane has.
    ///
    /// # Errors
    /// When this machine cannot use the target, or finds something else there.
    pub async fn open(&self, env: &Env) -> Result<(Archive, Chain), BackupError> {
        let store = Store::open(&self.target, env).await?;
        let target = self.target.clone();
        let key = Keys::OneChain { fingerprint: self.fingerprint.clone(), files: self.file_key };
        let archive = Archive { store, key, env: env.clone(), target, writer: self.writer, gaps: Mutex::default() };
        archive.check_mark().await?;
        let mut chain = Chain::load(&archive, self.account, self.name.clone()).await?;
        if chain.summaries.len() < self.indexes {
            return Err(archive.differs(&chain.path));
        }
        chain.summaries.truncate(self.indexes);
        Ok((archive, chain))
    }
}

impl Archive {
    pub fn handle(&self, chain: &Chain) -> ChainHandle {
        ChainHandle {
            target: self.target.clone(),
            fingerprint: self.key.fingerprint(),
            writer: self.writer,
            file_key: self.key.files(&chain.path),
            account: chain.account,
            name: chain.name.clone(),
            indexes: chain.summaries.len(),
        }
    }

    /// # Errors
    /// When the archive was opened without the master key.
    pub fn secrets(&self, ChainHandle { account, name, .. }: &ChainHandle) -> Result<BackupKey, BackupError> {
        let key = self.key.secrets(&format!("{account}/{name}"));
        key.ok_or_else(|| BackupError::Unavailable("only the control plane has the backup key".into()))
    }

    /// The gaps that reads through this archive have found.
    pub fn gaps(&self) -> Gaps {
        self.gaps.lock().clone()
    }

    /// Checks a worker's gaps before its report of damage is believed. A volume that was unmounted on the worker looks like missing files.
    ///
    /// # Errors
    /// Unless the target has the same gaps on this machine.
    pub async fn confirm(&self, gaps: &Gaps) -> Result<(), BackupError> {
        for (file, &offset) in gaps {
            if file.starts_with('/') || file.contains("..") {
                return Err(BackupError::Unavailable(format!("the worker reported an invalid file name {file:?}")));
            }
            let byte = self.store.read(file, Some(offset..offset.saturating_add(1))).await?;
            if byte.is_some_and(|byte| !byte.is_empty()) {
                return Err(self.differs(file));
            }
        }
        if gaps.is_empty() { Ok(()) } else { self.check_mark().await }
    }

    pub(super) fn differs(&self, path: &str) -> BackupError {
        BackupError::Unavailable(format!(
            "the worker and the control plane see different contents of {path}; check that {} is the same storage on both machines",
            self.target.to
        ))
    }
}
