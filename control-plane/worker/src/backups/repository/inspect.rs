//! Examines a target before a new fleet uses it. Writes nothing.

use super::{BackupError, BackupRepository, store::TargetStore};
use bulkhead_api::BackupTarget;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_service::Env;

impl BackupRepository {
    /// Returns whether any account has a folder in the target. Needs no key.
    ///
    /// # Errors
    /// Fails if the target cannot be read.
    pub async fn has_accounts(target: &BackupTarget, env: &Env) -> Result<bool, BackupError> {
        let names = TargetStore::open(target, env).await?.list("").await?;
        Ok(names.iter().any(|name| name.parse::<AccountId>().is_ok()))
    }

    /// Returns whether any account has a readable backup up to the second `until`.
    ///
    /// # Errors
    /// Fails if the target cannot be read.
    pub async fn has_backup_until(&self, until: Timestamp) -> Result<bool, BackupError> {
        for account in self.list_accounts().await? {
            let points = self.list_backups(account, Vec::new()).await?.backups.points;
            if points.iter().any(|point| point.at.unix_seconds() <= until.unix_seconds()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the key file has the key of every account's newest chain. It lacks one if it was saved before a
    /// rotation.
    ///
    /// # Errors
    /// Fails if the target cannot be read.
    pub async fn has_newest_keys(&self) -> Result<bool, BackupError> {
        for account in self.list_accounts().await? {
            let newest_chain = self.list_chains(account).await?.pop();
            if newest_chain.is_some_and(|(chain, _)| !self.keys.has_key_of(&format!("{account}/{chain}"))) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
