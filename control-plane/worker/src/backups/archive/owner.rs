//! Tracks which fleet owns a backup target. Only the owner may write or delete files, but any fleet with the key may read them.
//!
//! Ownership is recorded in numbered files, and the highest number identifies the current owner. The files are created conditionally, so only one of
//! two concurrent claims succeeds. Ownership is checked before every change, so a former owner stops even in the middle of a backup.

use super::{Archive, BackupError, chain::damaged};
use bulkhead_model::{FleetId, Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const OWNERS: &str = "owners/";
const ADVICE: &str = "This fleet can only restore from it. To create backups, set another target, or run `bulkhead backup take-over` \
 if no other fleet still uses this one";

#[derive(Serialize, Deserialize)]
struct Owner {
    fleet: FleetId,
    since: Timestamp,
}

fn file(number: u32) -> String {
    format!("{OWNERS}{number:08}.json")
}

impl Archive {
    /// Allows `fleet` to write, if it owns the target.
    ///
    /// A target that has no owner yet is new, or was written by an earlier build. It goes to the fleet that uses it: one that `has_backups` there, or
    /// that has had it as its target `since` before its oldest chain began.
    ///
    /// # Errors
    /// [`BackupError::ReadOnly`] if the target belongs to another fleet.
    pub async fn claim(
        &mut self,
        fleet: FleetId,
        since: Timestamp,
        has_backups: impl FnOnce() -> Result<bool, BackupError>,
    ) -> Result<(), BackupError> {
        self.writer = Some(fleet);
        if self.last_owner().await?.is_none() && (has_backups()? || !self.has_chain_before(since).await?) {
            return self.add_owner(0, fleet).await;
        }
        self.check_owner().await
    }

    /// Makes `fleet` the owner, whoever has been so far.
    ///
    /// # Errors
    /// When the target cannot be written, or another fleet takes it over at the same time.
    pub async fn take_over(&mut self, fleet: FleetId) -> Result<(), BackupError> {
        self.writer = Some(fleet);
        match self.check_owner().await {
            Err(BackupError::ReadOnly(_) | BackupError::Damaged { .. }) => {
                let next = self.last_owner().await?.map_or(0, |last| last.saturating_add(1));
                self.add_owner(next, fleet).await
            }
            checked => checked,
        }
    }

    /// Creates a file as the owner. A bucket with object lock keeps it `until` then.
    pub(super) async fn write(&self, name: &str, bytes: Bytes, until: Option<Timestamp>) -> Result<(), BackupError> {
        self.check_owner().await?;
        self.store.create(name, bytes, until).await
    }

    /// Removes all files below a prefix as the owner.
    pub(super) async fn remove_all(&self, prefix: &str) -> Result<(), BackupError> {
        self.check_owner().await?;
        self.store.remove_all(prefix).await
    }

    async fn check_owner(&self) -> Result<(), BackupError> {
        let to = &self.target.to;
        let Some(file) = self.last_owner().await?.map(file) else {
            return Err(BackupError::ReadOnly(format!("{to} contains backups whose owner is not known. {ADVICE}")));
        };
        let bytes = self.store.read(&file, None).await?.ok_or_else(|| damaged(&file))?;
        let Owner { fleet, .. } = serde_json::from_slice(&bytes).map_err(|_| damaged(&file))?;
        if self.writer == Some(fleet) {
            return Ok(());
        }
        Err(BackupError::ReadOnly(format!("{to} belongs to another fleet ({fleet}). {ADVICE}")))
    }

    async fn last_owner(&self) -> Result<Option<u32>, BackupError> {
        let names = self.store.list(OWNERS).await?;
        Ok(names.iter().filter_map(|name| name.strip_suffix(".json")?.parse().ok()).max())
    }

    async fn add_owner(&self, number: u32, fleet: FleetId) -> Result<(), BackupError> {
        self.check_conditional_writes().await?;
        let owner = serde_json::to_vec(&Owner { fleet, since: self.env.clock.wall() }).expect("plain data");
        match self.store.create(&file(number), owner.into(), None).await {
            Err(error) if self.last_owner().await? < Some(number) => Err(error),
            // Another task of this fleet, or another fleet, may have been faster.
            Ok(()) | Err(_) => self.check_owner().await,
        }
    }

    async fn has_chain_before(&self, time: Timestamp) -> Result<bool, BackupError> {
        for account in self.accounts().await? {
            if self.chains(account).await?.first().is_some_and(|(_, began)| *began < time) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
