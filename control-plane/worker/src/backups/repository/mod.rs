//! Stores account backups in a file system or an S3 bucket. `docs/reference/backup-format.md` describes the files.
//!
//! [`writer`] copies an account from its cell to the backup target, and [`reader`] copies it back into a cell.
//!
//! A backup consists of the same pages (batches of metadata) that a move would send to another cell. Pages are stored
//! in *index files*, and object data in *pack files*. A chain is a full backup and the incremental backups that follow
//! it. This module must not use the control plane's directory.
//!
//! Invariant: files are immutable, and an index file is written after its pack files. A crash can therefore leave
//! unreferenced pack files, but never an index file that references a missing one.

mod audit_files;
pub mod backup;
mod bucket;
mod chain;
mod cipher;
mod claims;
mod credentials;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod handle;
mod history;
mod inspect;
mod listing;
mod location;
mod locks;
mod owner;
mod prune;
pub mod reader;
pub mod repair;
mod restrictions;
mod scan;
mod settings;
mod signatures;
mod store;
mod target_check;
#[cfg(test)]
mod tests;
mod verify;
pub mod writer;

pub use audit_files::{RawAuditFile, audit_file_path};
pub use chain::{Chain, ChainMarker, IndexFileSummary};
pub use claims::{ClaimKind, TargetClaim, TargetClaimId};
pub use handle::{ChainHandle, MissingFiles, SecretsKey};
pub use history::HistoryEvent;
pub use listing::{BackupListing, LastBackup};
pub use settings::SavedSettings;
pub use target_check::CheckTarget;

use crate::{
    backups::repository::{
        cipher::{BackupKeys, MasterKey},
        store::TargetStore,
    },
    limits::backups::{BACKUP_INTERVAL_HOURS_MAX, BACKUP_SETTING_DAYS_MAX},
};
use bulkhead_api::{BackupPoint, BackupTarget};
use bulkhead_model::{AccountId, FleetId, Timestamp};
use bulkhead_service::Env;
use bulkhead_transfer::call::TransferFailure;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The file that identifies a backup target. It contains a fingerprint of the backup key, so that a wrong key is not
/// mistaken for damaged data.
const TARGET_INFO_FILE: &str = "bulkhead-backups.json";
const FORMAT_VERSION: u32 = 1;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TargetInfo {
    format: u32,
    #[serde(rename = "key")]
    key_fingerprint: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BackupError {
    /// A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// A file is missing, or its contents differ from what was written.
    #[error("{file} is {reason}")]
    Damaged {
        file: String,
        #[serde(rename = "why")]
        reason: String,
    },
    #[error("{0}")]
    Refused(String),
    /// This fleet does not own the target.
    #[error("{0}")]
    #[serde(rename = "ReadOnly")]
    NotOwner(String),
}

impl From<TransferFailure> for BackupError {
    fn from(failure: TransferFailure) -> Self {
        match failure {
            TransferFailure::Transient(reason) => Self::Unavailable(reason),
            TransferFailure::Permanent(reason) => Self::Refused(reason),
        }
    }
}

impl From<bulkhead_raft_store::StoreError> for BackupError {
    fn from(error: bulkhead_raft_store::StoreError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

fn missing_target_info_error(target_url: &str) -> BackupError {
    BackupError::Unavailable(format!(
        "{TARGET_INFO_FILE} was not found in {target_url}; check that the target is mounted on every control plane \
         machine and worker"
    ))
}

pub fn days(days: u32) -> Duration {
    Duration::from_secs(u64::from(days) * 24 * 60 * 60)
}

/// An open backup target and its encryption keys. Read-only until [`BackupRepository::acquire_ownership`] or
/// [`BackupRepository::take_over_ownership`] has succeeded.
pub struct BackupRepository {
    store: TargetStore,
    keys: BackupKeys,
    env: Env,
    pub target: BackupTarget,
    /// The fleet on whose behalf files are written and removed.
    writing_fleet: Option<FleetId>,
    /// The number of the claim under which files are written.
    claim: Option<u32>,
    /// From the newest owner record that was read, if any.
    disowned_claims: Mutex<Option<claims::DisownedClaims>>,
    missing_files: Mutex<MissingFiles>,
}

impl BackupRepository {
    /// Opens a backup target, and writes `TARGET_INFO_FILE` if the target is new.
    ///
    /// # Errors
    /// Fails if a setting is invalid or the target cannot be used.
    pub async fn create(target: BackupTarget, env: &Env) -> Result<Self, BackupError> {
        for (flag, value, allowed) in [
            ("--every-hours", target.interval_hours, 1..=BACKUP_INTERVAL_HOURS_MAX),
            ("--full-days", target.full_interval_days, 0..=BACKUP_SETTING_DAYS_MAX),
            ("--keep-days", target.keep_days, 0..=BACKUP_SETTING_DAYS_MAX),
            ("--drill-days", target.drill_interval_days, 0..=BACKUP_SETTING_DAYS_MAX),
        ] {
            if !allowed.contains(&value) {
                let (min, max) = allowed.into_inner();
                return Err(BackupError::Refused(format!("{flag} is {value}, but must be between {min} and {max}")));
            }
        }

        let repository = Self::open_unchecked(target, env).await?;
        if !repository.has_target_info_file().await? {
            repository.check_conditional_writes().await?;
            let target_info = serde_json::to_vec(&TargetInfo {
                format: FORMAT_VERSION,
                key_fingerprint: repository.keys.fingerprint(),
            })
            .expect("plain data");
            repository.store.create(TARGET_INFO_FILE, target_info.into(), None).await?;
        }

        Ok(repository)
    }

    /// Opens an existing target. Requires `TARGET_INFO_FILE`, so that an unmounted volume is not mistaken for a new
    /// target.
    pub async fn open(target: BackupTarget, env: &Env) -> Result<Self, BackupError> {
        let repository = Self::open_unchecked(target, env).await?;
        repository.check_target_info_file().await?;
        Ok(repository)
    }

    async fn check_target_info_file(&self) -> Result<(), BackupError> {
        if self.has_target_info_file().await? {
            return Ok(());
        }
        Err(missing_target_info_error(&self.target.location))
    }

    async fn open_unchecked(target: BackupTarget, env: &Env) -> Result<Self, BackupError> {
        let key = MasterKey::parse_all(&store::read_secret_file(&target.key_file, env).await?);
        let key = key.map(BackupKeys::Master).ok_or_else(|| {
            BackupError::Refused(format!(
                "{} must contain 64 hex digits on each line; generate a key with `openssl rand -hex 32`",
                target.key_file
            ))
        })?;

        Ok(Self {
            store: TargetStore::open(&target, env).await?,
            keys: key,
            env: env.clone(),
            target,
            writing_fleet: None,
            claim: None,
            disowned_claims: Mutex::default(),
            missing_files: Mutex::default(),
        })
    }

    async fn has_target_info_file(&self) -> Result<bool, BackupError> {
        let Some(bytes) = self.store.read_range(TARGET_INFO_FILE, None).await? else { return Ok(false) };
        let target_url = &self.target.location;
        let file = &self.target.key_file;
        match serde_json::from_slice::<TargetInfo>(&bytes) {
            Ok(target_info) if target_info.format > FORMAT_VERSION => Err(BackupError::Refused(format!(
                "the backups in {target_url} were written by a newer build; upgrade Bulkhead to read them"
            ))),
            Ok(target_info) if target_info.key_fingerprint == self.keys.fingerprint() => Ok(true),
            Ok(_) => Err(BackupError::Refused(format!("the key in {file} does not match the backups in {target_url}"))),
            Err(_) => Err(BackupError::Damaged { file: TARGET_INFO_FILE.into(), reason: "damaged".into() }),
        }
    }

    /// Fails if a chain was written after a rotation whose key is missing from the key file.
    pub fn require_key_of(&self, chain_path: &str) -> Result<(), BackupError> {
        if self.keys.has_key_of(chain_path) {
            return Ok(());
        }
        let reason = format!(
            "encrypted with a newer backup key than those in {}; use the newest recovery file",
            self.target.key_file
        );
        Err(BackupError::Damaged { file: chain_path.to_owned(), reason })
    }

    /// Fails if the target would let one writer overwrite the files of another.
    pub async fn check_conditional_writes(&self) -> Result<(), BackupError> {
        self.store.check_conditional_writes().await
    }

    /// Fails if this machine can only read the target.
    pub async fn check_writable(&self) -> Result<(), BackupError> {
        self.store.check_writable().await
    }

    /// The accounts that have backups.
    pub async fn list_accounts(&self) -> Result<Vec<AccountId>, BackupError> {
        Ok(self.store.list("").await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Returns the names and start times of an account's chains, oldest first.
    pub async fn list_chains(&self, account: AccountId) -> Result<Vec<(String, Timestamp)>, BackupError> {
        let names = self.store.list(&format!("{account}/")).await?.into_iter();
        Ok(names.filter_map(|name| Some((name.clone(), chain::parse_start_time(&name)?))).collect())
    }

    /// Loads the part of a chain that is needed to restore `point`.
    pub async fn load_chain(&self, account: AccountId, point: &BackupPoint) -> Result<Chain, BackupError> {
        let mut chain = Chain::load(self, account, point.chain.clone()).await?;
        if chain.index_file_summaries.len() <= point.last_index_number as usize {
            return Err(chain.index_file_error.clone().unwrap_or(BackupError::Damaged {
                file: chain.index_file_path(point.last_index_number),
                reason: "missing".into(),
            }));
        }

        chain.index_file_summaries.truncate(point.last_index_number as usize + 1);
        Ok(chain)
    }

    /// Adds a marker file, which records a state such as `Damaged`, to a chain, unless the chain already has it.
    pub async fn add_marker(&self, account: AccountId, chain: &str, marker: ChainMarker) -> Result<(), BackupError> {
        let path = format!("{account}/{chain}/");
        if self.store.list(&path).await?.iter().any(|name| name == marker.file_name()) {
            return Ok(());
        }
        self.write(&format!("{path}{}", marker.file_name()), bytes::Bytes::new(), self.retain_until(chain)).await
    }

    /// Returns the object lock retention date for a chain's files, which is when the chain's last possible backup
    /// expires. Returns `None` if that time has passed.
    fn retain_until(&self, chain: &str) -> Option<Timestamp> {
        // A lock cannot be shortened, so neither a clock that jumped nor a chain that it dated may lengthen it.
        let now = self.env.clock.expiry_time();
        let started_at = chain::parse_start_time(chain).map_or(now, |start| self.env.clock.expiry_time_at(start));
        let last_backup_at = started_at.plus(days(self.target.full_interval_days)).max(now);
        Some(last_backup_at.plus(days(self.target.keep_days))).filter(|until| *until > now)
    }

    /// Returns when object lock stops protecting the backups in a chain that started at `chain_started_at`, or `None`
    /// if the target has no object lock.
    pub fn locked_until(&self, chain_started_at: Timestamp) -> Option<Timestamp> {
        let retention = days(self.target.full_interval_days + self.target.keep_days);
        self.store.has_object_lock().then(|| chain_started_at.plus(retention))
    }

    /// Removes all backups of an account.
    pub async fn remove_account(&self, account: AccountId) -> Result<(), BackupError> {
        // Remove the oldest chain first and the history files last, so that an interrupted removal cannot leave backups
        // without their latest restrictions or the record of their purge.
        for (chain, _) in self.list_chains(account).await? {
            self.remove_chain(account, &chain).await?;
        }
        self.remove_all(&format!("{account}/")).await
    }

    /// Removes a chain. It becomes impossible to restore before it loses its restrictions.
    pub async fn remove_chain(&self, account: AccountId, chain: &str) -> Result<(), BackupError> {
        self.remove_file(&Chain::new(self, account, chain.to_owned()).index_file_path(0)).await?;
        self.remove_all(&format!("{account}/{chain}/")).await
    }
}
