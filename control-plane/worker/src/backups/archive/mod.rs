//! Stores account backups in a file system or an S3 bucket. `docs/reference/backup-format.md` describes the files.
//!
//! ```text
//!  cell ─► pages, chunks ─► writer ─► store ─► reader ─► pages, chunks ─► cell
//! ```
//!
//! A backup consists of the same pages that a move would send to another cell. This module must not use the control plane's directory.
//!
//! Invariant: files are immutable, and an index is written after its packs. A crash can therefore leave unreferenced packs, but never an index with
//! missing packs.

pub mod backup;
mod bucket;
mod chain;
mod cipher;
mod credentials;
pub mod damage;
mod handle;
mod history;
mod location;
mod owner;
mod prune;
pub mod reader;
mod restrictions;
mod store;
mod survey;
#[cfg(test)]
mod tests;
mod verify;
pub mod writer;

pub use chain::{Chain, Note, Summary};
pub use handle::{ChainHandle, Gaps, SecretsKey};
pub use history::Event;
pub use survey::{LastBackup, Survey};

use crate::{
    backups::archive::{
        cipher::{Keys, MasterKey},
        store::Store,
    },
    limits::backups::{DAYS_MAX, EVERY_HOURS_MAX},
};
use bulkhead_api::{BackupPoint, BackupTarget};
use bulkhead_model::{AccountId, FleetId, Timestamp};
use bulkhead_moves::call::Failure;
use bulkhead_service::Env;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The file that identifies a backup target. Its key fingerprint distinguishes a wrong key from damaged data.
const MARK: &str = "bulkhead-backups.json";
const FORMAT: u32 = 1;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    format: u32,
    key: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BackupError {
    /// A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// A file is missing, or has other bytes than were written.
    #[error("{file} is {why}")]
    Damaged { file: String, why: String },
    #[error("{0}")]
    Refused(String),
    /// This fleet does not own the target.
    #[error("{0}")]
    ReadOnly(String),
}

impl From<Failure> for BackupError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Transient(why) => Self::Unavailable(why),
            Failure::Permanent(why) => Self::Refused(why),
        }
    }
}

impl From<bulkhead_replica::StoreError> for BackupError {
    fn from(error: bulkhead_replica::StoreError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

pub fn days(days: u32) -> Duration {
    Duration::from_secs(u64::from(days) * 24 * 60 * 60)
}

/// A target with its key. Read-only until [`Archive::claim`] or [`Archive::take_over`] has succeeded.
pub struct Archive {
    store: Store,
    key: Keys,
    env: Env,
    pub target: BackupTarget,
    /// The fleet on whose behalf files are written and removed.
    writer: Option<FleetId>,
    gaps: Mutex<Gaps>,
}

impl Archive {
    /// Opens a target, and marks it if it is new.
    ///
    /// # Errors
    /// Names the setting that is wrong, or why the target cannot be used. The same applies to the functions below.
    pub async fn create(target: BackupTarget, env: &Env) -> Result<Self, BackupError> {
        for (flag, value, allowed) in [
            ("--every-hours", target.every_hours, 1..=EVERY_HOURS_MAX),
            ("--full-days", target.full_days, 0..=DAYS_MAX),
            ("--keep-days", target.keep_days, 0..=DAYS_MAX),
            ("--drill-days", target.drill_days, 0..=DAYS_MAX),
        ] {
            if !allowed.contains(&value) {
                let (least, most) = allowed.into_inner();
                return Err(BackupError::Refused(format!("{flag} is {value}, but must be between {least} and {most}")));
            }
        }
        let archive = Self::reach(target, env).await?;
        if !archive.is_marked().await? {
            archive.check_conditional_writes().await?;
            let mark =
                serde_json::to_vec(&Mark { format: FORMAT, key: archive.key.fingerprint() }).expect("plain data");
            archive.store.create(MARK, mark.into(), None).await?;
        }
        Ok(archive)
    }

    /// Opens an existing target. Requires the marker file, so that an unmounted volume is not mistaken for a new target.
    pub async fn open(target: BackupTarget, env: &Env) -> Result<Self, BackupError> {
        let archive = Self::reach(target, env).await?;
        archive.check_mark().await?;
        Ok(archive)
    }

    async fn check_mark(&self) -> Result<(), BackupError> {
        if self.is_marked().await? {
            return Ok(());
        }
        let to = &self.target.to;
        Err(BackupError::Unavailable(format!(
            "{MARK} was not found in {to}; check that the target is mounted on every control plane machine and worker"
        )))
    }

    async fn reach(target: BackupTarget, env: &Env) -> Result<Self, BackupError> {
        let key = MasterKey::parse(&store::read_text(&target.key_file, env).await?);
        let key = key.map(Keys::Master).ok_or_else(|| {
            BackupError::Refused(format!(
                "{} must contain 64 hex digits; generate a key with `openssl rand -hex 32`",
                target.key_file
            ))
        })?;
        Ok(Self {
            store: Store::open(&target, env).await?,
            key,
            env: env.clone(),
            target,
            writer: None,
            gaps: Mutex::default(),
        })
    }

    async fn is_marked(&self) -> Result<bool, BackupError> {
        let Some(bytes) = self.store.read(MARK, None).await? else { return Ok(false) };
        let to = &self.target.to;
        let file = &self.target.key_file;
        match serde_json::from_slice::<Mark>(&bytes) {
            Ok(mark) if mark.format > FORMAT => Err(BackupError::Refused(format!(
                "the backups in {to} were written by a newer build; upgrade Bulkhead to read them"
            ))),
            Ok(mark) if mark.key == self.key.fingerprint() => Ok(true),
            Ok(_) => Err(BackupError::Refused(format!("the key in {file} does not match the backups in {to}"))),
            Err(_) => Err(BackupError::Damaged { file: MARK.into(), why: "damaged".into() }),
        }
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
    pub async fn accounts(&self) -> Result<Vec<AccountId>, BackupError> {
        Ok(self.store.list("").await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// The names of an account's chains with their beginnings, the oldest first.
    pub async fn chains(&self, account: AccountId) -> Result<Vec<(String, Timestamp)>, BackupError> {
        let names = self.store.list(&format!("{account}/")).await?.into_iter();
        Ok(names.filter_map(|name| Some((name.clone(), chain::began(&name)?))).collect())
    }

    /// Loads the part of a chain that is needed to restore `point`.
    pub async fn chain(&self, account: AccountId, point: &BackupPoint) -> Result<Chain, BackupError> {
        let mut chain = Chain::load(self, account, point.chain.clone()).await?;
        if chain.summaries.len() <= point.index as usize {
            return Err(chain
                .damage
                .clone()
                .unwrap_or(BackupError::Damaged { file: chain.index(point.index), why: "missing".into() }));
        }
        chain.summaries.truncate(point.index as usize + 1);
        Ok(chain)
    }

    /// Adds a note to a chain, unless it has that note already.
    pub async fn note(&self, account: AccountId, chain: &str, note: Note) -> Result<(), BackupError> {
        let path = format!("{account}/{chain}/");
        if self.store.list(&path).await?.iter().any(|name| name == note.file()) {
            return Ok(());
        }
        self.write(&format!("{path}{}", note.file()), bytes::Bytes::new(), self.locked_until(chain)).await
    }

    /// The retention date for a chain's files, which is when its last backup expires. `None` if that has passed.
    fn locked_until(&self, chain: &str) -> Option<Timestamp> {
        let now = self.env.clock.wall();
        let ends = chain::began(chain).unwrap_or(now).plus(days(self.target.full_days)).max(now);
        Some(ends.plus(days(self.target.keep_days))).filter(|until| *until > now)
    }

    /// Removes all backups of an account.
    pub async fn forget(&self, account: AccountId) -> Result<(), BackupError> {
        // The record of a purge must outlast the backups, even if the removal is interrupted.
        for (chain, _) in self.chains(account).await? {
            self.remove_all(&format!("{account}/{chain}/")).await?;
        }
        self.remove_all(&format!("{account}/")).await
    }
}
