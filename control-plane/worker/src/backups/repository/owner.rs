//! Tracks which fleet owns a backup target. Only the owner may write or delete files, but any fleet with the backup key
//! may read them.
//!
//! Ownership is recorded in numbered files, and the highest number identifies the current owner. A file is created only
//! if it does not exist, so only one of two fleets that try at the same time becomes the owner. Ownership is checked
//! before every change, so a former owner stops even in the middle of a backup. Copies of one fleet tell themselves
//! apart by the [claims](super::claims) in these files.

use super::{
    BackupError, BackupRepository,
    chain::damaged_error,
    claims::{DisownedClaims, TargetClaim, TargetClaimId},
};
use bulkhead_model::{FleetId, Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const OWNERS_PREFIX: &str = "owners/";
const READ_ONLY_ADVICE: &str = "This fleet can only restore from it. To create backups, set another target, or run \
    `bulkhead backup take-over` if no other fleet still uses this one";

/// Release 0.1.0 reads and writes only the first two fields.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OwnerRecord {
    pub fleet: FleetId,
    pub since: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<TargetClaim>,
    /// The lowest number of a claim under which files may still be written.
    #[serde(default)]
    pub taken_at: u32,
    #[serde(default, skip_serializing_if = "DisownedClaims::is_empty")]
    pub disowned: DisownedClaims,
    /// The latest start claims since `taken_at`, each after the id of the claim before it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub starts: Vec<(TargetClaimId, TargetClaimId)>,
}

impl OwnerRecord {
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("plain data").into()
    }
}

pub(super) fn owner_file(number: u32) -> String {
    format!("{OWNERS_PREFIX}{number:08}.json")
}

impl BackupRepository {
    /// Allows `fleet` to write, if it owns the target.
    ///
    /// A target without an owner is either new or was written by an earlier build. `fleet` becomes its owner if
    /// `has_recorded_backups` returns true, or if the target has no backup chain older than `configured_at`, the time
    /// at which the fleet configured this target.
    ///
    /// # Errors
    /// Returns [`BackupError::NotOwner`] if the target belongs to another fleet.
    pub async fn acquire_ownership(
        &mut self,
        fleet: FleetId,
        configured_at: Timestamp,
        has_recorded_backups: impl FnOnce() -> Result<bool, BackupError>,
    ) -> Result<(), BackupError> {
        self.writing_fleet = Some(fleet);
        self.claim = None;
        if self.last_owner_number().await?.is_none()
            && (has_recorded_backups()? || !self.has_chain_before(configured_at).await?)
        {
            return self.add_owner(0, fleet).await;
        }
        self.check_owner().await
    }

    /// Makes `fleet` the owner, regardless of the previous owner.
    ///
    /// # Errors
    /// Fails if the target cannot be written, or if another fleet takes it over at the same time.
    pub async fn take_over_ownership(&mut self, fleet: FleetId) -> Result<(), BackupError> {
        self.writing_fleet = Some(fleet);
        self.claim = None;
        match self.check_owner().await {
            Err(BackupError::NotOwner(_) | BackupError::Damaged { .. }) => {
                let next = self.last_owner_number().await?.map_or(0, |last| last.saturating_add(1));
                self.add_owner(next, fleet).await
            }
            result => result,
        }
    }

    /// Creates a file after checking ownership. A bucket with object lock retains it until `retain_until`.
    pub(super) async fn write(
        &self,
        name: &str,
        bytes: Bytes,
        retain_until: Option<Timestamp>,
    ) -> Result<(), BackupError> {
        self.check_owner().await?;
        self.store.create(name, bytes, retain_until).await
    }

    /// Removes all files under a prefix after checking ownership.
    pub(super) async fn remove_all(&self, prefix: &str) -> Result<(), BackupError> {
        self.check_owner().await?;
        self.store.remove_all(prefix).await
    }

    /// Removes a file after checking ownership.
    pub(super) async fn remove_file(&self, name: &str) -> Result<(), BackupError> {
        self.check_owner().await?;
        self.store.remove_file(name).await
    }

    /// Returns since when `fleet` has owned the target without interruption, or `None` if it is not the owner.
    ///
    /// # Errors
    /// Fails if the record of the owner cannot be read.
    pub async fn owned_since(&self, fleet: FleetId) -> Result<Option<Timestamp>, BackupError> {
        Ok(self.current_owner().await?.filter(|(_, owner)| owner.fleet == fleet).map(|(_, owner)| owner.since))
    }

    /// Returns `None` if the record is missing or damaged.
    pub(super) async fn read_owner(&self, number: u32) -> Result<Option<OwnerRecord>, BackupError> {
        let bytes = self.store.read_range(&owner_file(number), None).await?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    async fn current_owner(&self) -> Result<Option<(u32, OwnerRecord)>, BackupError> {
        let Some(number) = self.last_owner_number().await? else { return Ok(None) };
        let record = self.read_owner(number).await?.ok_or_else(|| damaged_error(&owner_file(number)))?;
        *self.disowned_claims.lock() = Some(record.disowned.clone());
        Ok(Some((number, record)))
    }

    /// Returns the newest record and its number, if the writing fleet is the owner.
    pub(super) async fn own_record(&self) -> Result<(u32, OwnerRecord), BackupError> {
        let target_url = &self.target.location;
        let Some((number, record)) = self.current_owner().await? else {
            return Err(BackupError::NotOwner(format!(
                "{target_url} contains backups whose owner is not known. {READ_ONLY_ADVICE}"
            )));
        };

        let fleet = record.fleet;
        if self.writing_fleet == Some(fleet) {
            return Ok((number, record));
        }
        Err(BackupError::NotOwner(format!("{target_url} belongs to another fleet ({fleet}). {READ_ONLY_ADVICE}")))
    }

    async fn check_owner(&self) -> Result<(), BackupError> {
        let (_, record) = self.own_record().await?;
        if self.claim.is_none_or(|claim| claim >= record.taken_at) {
            return Ok(());
        }

        let target_url = &self.target.location;
        Err(BackupError::NotOwner(format!("{target_url} was taken over during this operation; see `bulkhead health`")))
    }

    /// Returns the numbers of the records in ascending order.
    pub(super) async fn owner_numbers(&self) -> Result<Vec<u32>, BackupError> {
        let names = self.store.list(OWNERS_PREFIX).await?;
        let mut numbers: Vec<u32> = names.iter().filter_map(|name| name.strip_suffix(".json")?.parse().ok()).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    async fn last_owner_number(&self) -> Result<Option<u32>, BackupError> {
        Ok(self.owner_numbers().await?.pop())
    }

    async fn add_owner(&self, number: u32, fleet: FleetId) -> Result<(), BackupError> {
        self.check_conditional_writes().await?;
        let since = self.env.clock.wall_time();
        let disowned = self.load_disowned_claims().await?;
        let owner = OwnerRecord { fleet, since, claim: None, taken_at: number, disowned, starts: Vec::new() };
        match self.store.create(&owner_file(number), owner.encode(), None).await {
            Err(error) if self.last_owner_number().await? < Some(number) => Err(error),
            // Another task of this fleet, or another fleet, may have created the file first, so check which fleet is
            // now the owner.
            Ok(()) | Err(_) => self.check_owner().await,
        }
    }

    async fn has_chain_before(&self, time: Timestamp) -> Result<bool, BackupError> {
        for account in self.list_accounts().await? {
            if self.list_chains(account).await?.first().is_some_and(|(_, started_at)| *started_at < time) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
