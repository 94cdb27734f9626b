//! Stores the claims with which copies of one fleet, which share its id, tell themselves apart.
//!
//! A claim is an [owner record](super::owner) with a unique id. The control plane decides which claims are its own.
//! Backups, restrictions and history events record the number of the claim under which they were written, and readers
//! ignore them if a later claim has disowned that number.

use super::{
    BackupError, BackupRepository,
    owner::{OwnerRecord, owner_file},
};
use crate::limits::backups::{CLAIMS_KEPT, CLAIMS_PRUNED_AT_ONCE, DISOWNED_BRANCHES_MAX, LISTED_STARTS_MAX};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

/// Includes the time, because two machines that resume from one snapshot of memory may draw the same random numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetClaimId {
    /// The number of the owner record.
    pub number: u32,
    pub at: Timestamp,
    pub random: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClaimKind {
    /// The first claim of a process that has started or resumed.
    Start,
    /// Marks that something new is written.
    Write,
    /// An operator has made this copy the real one.
    TakeOver,
    /// A recovered control plane takes the target back.
    Recovery,
    /// The original takes the target back from a copy, whose first claim has this number.
    Disown(u32),
}

impl ClaimKind {
    /// Whether those who write under an earlier claim must stop.
    pub fn displaces_writers(self) -> bool {
        !matches!(self, Self::Start | Self::Write)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetClaim {
    pub id: TargetClaimId,
    pub kind: ClaimKind,
    /// Whether only one machine has recorded the id, because the upgrade from 0.1.0 was not finished.
    #[serde(rename = "provisional")]
    pub is_provisional: bool,
}

/// Inclusive ranges of the numbers of disowned claims.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DisownedClaims(Vec<(u32, u32)>);

impl DisownedClaims {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn contains(&self, number: u32) -> bool {
        self.0.iter().any(|&(first, last)| (first..=last).contains(&number))
    }
}

/// The field with which a file records its claim.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ClaimTag {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<u32>,
}

impl BackupRepository {
    /// Returns the number of the newest owner record, and its claim if it has one.
    ///
    /// # Errors
    /// Returns [`BackupError::NotOwner`] if the target belongs to another fleet.
    pub async fn newest_claim(&self) -> Result<(u32, Option<TargetClaim>), BackupError> {
        self.own_record().await.map(|(number, record)| (number, record.claim))
    }

    /// Returns the start claim with which an unknown history branched off from a known claim, according to the owner
    /// record `newest`. Returns `None` if there is none, or if a later claim has displaced the writers.
    pub async fn find_unknown_start(
        &self,
        newest: u32,
        is_known: impl Fn(TargetClaimId) -> bool,
    ) -> Result<Option<TargetClaimId>, BackupError> {
        let starts = self.read_owner(newest).await?.map(|record| record.starts).unwrap_or_default();
        Ok(starts.into_iter().find(|&(parent, start)| is_known(parent) && !is_known(start)).map(|(_, start)| start))
    }

    /// Returns when the latest processes that wrote to the target were started. Any of them may have been a test copy.
    ///
    /// # Errors
    /// Fails if the target cannot be read.
    pub async fn start_times(&self) -> Result<Vec<Timestamp>, BackupError> {
        let Some(newest) = self.owner_numbers().await?.pop() else { return Ok(Vec::new()) };
        let starts = self.read_owner(newest).await?.into_iter().flat_map(|record| record.starts);
        Ok(starts.map(|(_, start)| start.at).collect())
    }

    /// Adds a claim, under which this repository then writes. Returns `false` if another claim was added first.
    ///
    /// # Errors
    /// Fails if the target cannot be written, or belongs to another fleet.
    pub async fn add_claim(&mut self, claim: TargetClaim) -> Result<bool, BackupError> {
        let number = claim.id.number;
        let (previous_number, mut record) = self.own_record().await?;
        if previous_number.checked_add(1) != Some(number) {
            return Ok(false);
        }

        let parent = record.claim.replace(claim);
        if claim.kind.displaces_writers() {
            record.taken_at = number;
            record.starts.clear();
        }
        match claim.kind {
            ClaimKind::TakeOver => record.since = claim.id.at,
            ClaimKind::Disown(first) => {
                let DisownedClaims(ranges) = &mut record.disowned;
                ranges.push((first, previous_number));
                ranges.drain(..ranges.len().saturating_sub(DISOWNED_BRANCHES_MAX));
            }
            ClaimKind::Start => {
                record.starts.extend(parent.map(|parent| (parent.id, claim.id)));
                record.starts.drain(..record.starts.len().saturating_sub(LISTED_STARTS_MAX));
            }
            ClaimKind::Write | ClaimKind::Recovery => {}
        }

        // The listing decides, because a failed request may have succeeded, and a pruned number can be created again.
        let result = self.store.create(&owner_file(number), record.encode(), None).await;
        let numbers = self.owner_numbers().await?;
        if numbers.last() < Some(&number) {
            return result.map(|()| false);
        }
        if numbers.last() > Some(&number) || self.read_owner(number).await?.as_ref() != Some(&record) {
            return Ok(false);
        }

        self.claim = Some(number);
        *self.disowned_claims.lock() = Some(record.disowned);
        self.prune_claims(&numbers).await;
        Ok(true)
    }

    async fn prune_claims(&self, numbers: &[u32]) {
        let outdated_count = numbers.len().saturating_sub(CLAIMS_KEPT);
        for &number in numbers.iter().take(outdated_count.min(CLAIMS_PRUNED_AT_ONCE)) {
            if let Err(error) = self.store.remove_or_hide_file(&owner_file(number)).await {
                tracing::warn!(%error, "could not remove an outdated claim from the backup target");
                return;
            }
        }
    }

    /// Makes this repository write under an existing claim.
    pub fn write_under_claim(&mut self, number: u32) {
        self.claim = Some(number);
    }

    /// The number of the claim under which this repository writes.
    pub fn claim(&self) -> Option<u32> {
        self.claim
    }

    /// Whether a file that records this claim was written by a copy that the original has disowned.
    pub async fn is_disowned(&self, claim: Option<u32>) -> Result<bool, BackupError> {
        let Some(number) = claim else { return Ok(false) };
        Ok(self.load_disowned_claims().await?.contains(number))
    }

    /// Uses the newest owner record that is intact, so that a damaged one does not prevent restores.
    pub(super) async fn load_disowned_claims(&self) -> Result<DisownedClaims, BackupError> {
        let cached = self.disowned_claims.lock().clone();
        if let Some(disowned) = cached {
            return Ok(disowned);
        }

        let mut disowned = DisownedClaims::default();
        for number in self.owner_numbers().await?.into_iter().rev().take(CLAIMS_KEPT) {
            if let Some(OwnerRecord { disowned: recorded, .. }) = self.read_owner(number).await? {
                disowned = recorded;
                break;
            }
        }

        *self.disowned_claims.lock() = Some(disowned.clone());
        Ok(disowned)
    }
}
