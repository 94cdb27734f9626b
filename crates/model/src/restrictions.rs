//! The restrictions of an account or of the fleet. A restriction records a withdrawal of access, such as a suspension
//! or a deleted key, that must stay in force even if data is restored to an earlier time.
//!
//! The control plane's directory, the cells and the backup target each keep a copy, and `Restrictions::merge` combines
//! them. A restriction is *lifted* (removed) only by an entry that says so, never by a missing entry. The serialized
//! formats in this module must not change.

mod rekeys;

pub use rekeys::{Rekey, SecretFilter, SecretFingerprint};

use crate::{
    AccessKeyId, CellId, Epoch, NodeId, Timestamp,
    clock::{is_far_ahead, limit_stored_time},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The maximum total size of the evictable entries. Beyond it, the oldest are dropped, which
/// `Restriction::EvictionMarker` records.
const EVICTABLE_BYTES_MAX: usize = 256 << 10;
/// The nominal size of an entry, excluding the text of a grant or denial.
const ENTRY_BYTES: usize = 128;
const INDIRECT_DENIALS_PER_KIND_MAX: usize = 200;
/// How long the entries for revoked sessions and share links are kept. It exceeds the lifetime of any session or share
/// link.
pub const SESSION_REVOCATION_RETENTION: Duration = Duration::from_hours(8 * 24);
/// How long the entries for revoked host keys are kept. It exceeds the lifetime of a host's certificate.
pub const HOST_KEY_REVOCATION_RETENTION: Duration = Duration::from_hours(400 * 24);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Restriction {
    Suspension,
    /// The region must not hold the account's data. If the entry is lifted, the region is explicitly allowed.
    #[serde(rename = "region")]
    ForbiddenRegion(String),
    DisabledKey(AccessKeyId),
    DeletedKey(AccessKeyId),
    /// The session or share link with this access key id was revoked.
    #[serde(rename = "session")]
    RevokedSession(AccessKeyId),
    /// All sessions and share links that the role with this id issued before the restriction were revoked. If the text
    /// has the form `ISSUER since TIME`, only those issued between that time and the restriction were revoked.
    #[serde(rename = "role_sessions")]
    RevokedRoleSessions(String),
    /// The operator token with this digest was revoked.
    #[serde(rename = "token")]
    RevokedOperatorToken(String),
    /// A permission was withdrawn, or a replication rule or webhook was removed. The scope identifies a bucket, an
    /// identity or another resource.
    #[serde(rename = "grant")]
    RevokedGrant {
        scope: String,
        #[serde(rename = "what")]
        description: String,
    },
    /// A `Deny` statement or a setting that blocks access was added.
    Denial {
        scope: String,
        #[serde(rename = "what")]
        description: String,
    },
    /// The part of a revoked grant that the bucket, identity or other resource in `scope` still allowed afterwards.
    /// `revoked_grant` is the description of that grant.
    #[serde(rename = "remainder")]
    StillAllowedPart {
        scope: String,
        #[serde(rename = "withdrawn")]
        revoked_grant: String,
        #[serde(rename = "what")]
        description: String,
    },
    /// Marks that entries up to this entry's time were evicted to save space. Any grant from before that time may have
    /// been withdrawn.
    #[serde(rename = "forgotten")]
    EvictionMarker,
    /// The share links that this session created were revoked.
    #[serde(rename = "links")]
    RevokedShareLinks(AccessKeyId),
    /// The operator session with this digest was revoked.
    #[serde(rename = "operator_session")]
    RevokedOperatorSession(String),
    /// All sessions that this operator started before the restriction were revoked.
    #[serde(rename = "operator")]
    AllOperatorSessions(String),
    /// A grant was removed from the ACL of at least one object in the bucket. The objects are not listed, because there
    /// can be too many. Each account epoch has its own entry, so that a change after a failover does not hide an
    /// earlier one that never reached the standby.
    #[serde(rename = "object_acls")]
    RevokedObjectAclGrant {
        bucket: String,
        epoch: Epoch,
    },
    /// Like `RevokedObjectAclGrant`, but for changes to object tags, on which policies can depend.
    #[serde(rename = "object_tags")]
    ChangedObjectTags {
        bucket: String,
        epoch: Epoch,
    },
    /// The account may have lost the object versions that bucket replication had delivered to it from this time on.
    LostReplicas(Timestamp),
    /// The account is missing the changes from this position onwards in the change feed of `cell`, or of an unknown
    /// cell. A copy of the account that has changes beyond this position must not be deleted.
    LostChanges {
        cell: Option<CellId>,
        position: u64,
    },
    /// The account was deleted or purged. If a recovered directory still lists the account as active, the account is
    /// suspended.
    #[serde(rename = "deletion")]
    AccountDeletion,
    /// The operator token with this name made changes after its revocation. An operator lifts the entry after reviewing
    /// them.
    MisusedToken(String),
    /// A recovery of the cell has removed this node from its Raft group. The node's copy of the index must never serve
    /// requests again.
    ExpelledNode {
        cell: CellId,
        node: NodeId,
    },
    /// The KMS key of the bucket or of one of its objects changed, or the lock on a version was strengthened.
    #[serde(rename = "object_protection")]
    ObjectKeyOrLockChange {
        bucket: String,
        epoch: Epoch,
    },
    /// Like `Denial`, but for a routine change that can restrict access only indirectly, such as a new group
    /// membership. These entries have their own limit, so that they never cause a revocation to be evicted.
    #[serde(rename = "hint")]
    IndirectDenial {
        scope: String,
        #[serde(rename = "what")]
        description: String,
    },
    /// The backup taken at this time may contain changes that the account has lost, so none of its backups may expire.
    /// The entry is lifted when an operator confirms it.
    NewerBackup(Timestamp),
    /// The fleet no longer accepts the TLS certificates of the host whose public key has this digest.
    RevokedHostKey(String),
    /// Release 0.1.0 recorded this when its cells began to sign their vouchers. Later releases only preserve it.
    RevokedSharedVoucherKey,
    /// `account rekey` has revoked all credentials of the account. A copy that lacks this entry loses all its keys.
    Rekey(Rekey),
    /// Access keys have had these secrets. After the next rekey, they cannot be set again.
    UsedKeySecrets(SecretFilter),
}

impl Restriction {
    /// The account is served by an older copy of its fleet, so its replication rules and webhooks are paused.
    pub const OLDER_COPY_MARKER: Self = Self::LostChanges { cell: None, position: u64::MAX };

    /// Returns the entry that records that objects were copied between two buckets while the account was missing
    /// changes.
    pub fn for_copy_between_buckets(source: &str, destination: &str, epoch: Epoch) -> Self {
        Self::Denial { scope: format!("bucket {source} copies"), description: format!("{destination} {}", epoch.0) }
    }

    /// Returns the scope of a revoked grant or a denial: the bucket, identity or other resource to which it applies.
    pub fn scope(&self) -> Option<&str> {
        if let Self::RevokedGrant { scope, .. } | Self::Denial { scope, .. } = self { Some(scope) } else { None }
    }

    /// Whether the entry records a loss of data instead of a withdrawal of access.
    pub fn is_data_loss(&self) -> bool {
        matches!(self, Self::LostReplicas(_) | Self::LostChanges { .. })
    }

    /// Whether the account must serve no requests while the entry is in force.
    pub fn blocks_all_requests(&self) -> bool {
        matches!(self, Self::Suspension | Self::AccountDeletion)
    }

    fn is_session_revocation(&self) -> bool {
        matches!(self, Self::RevokedSession(_) | Self::RevokedOperatorSession(_) | Self::AllOperatorSessions(_))
    }

    /// Returns how long the entry is kept, if it revokes something that expires.
    fn retention(&self) -> Option<Duration> {
        if self.is_session_revocation() || matches!(self, Self::RevokedShareLinks(_)) {
            return Some(SESSION_REVOCATION_RETENTION);
        }
        matches!(self, Self::RevokedHostKey(_)).then_some(HOST_KEY_REVOCATION_RETENTION)
    }

    /// Returns the size that the entry counts towards `EVICTABLE_BYTES_MAX`, or `None` if it is not evicted by size.
    fn evictable_bytes(&self) -> Option<usize> {
        match self {
            Self::Suspension
            | Self::AccountDeletion
            | Self::ForbiddenRegion(_)
            | Self::EvictionMarker
            | Self::IndirectDenial { .. } => None,
            Self::RevokedSession(_)
            | Self::RevokedShareLinks(_)
            | Self::RevokedOperatorSession(_)
            | Self::AllOperatorSessions(_)
            | Self::RevokedHostKey(_)
            | Self::RevokedSharedVoucherKey
            | Self::Rekey(_)
            | Self::UsedKeySecrets(_) => None,
            // Only recoveries add these entries, so there are few of them.
            Self::ExpelledNode { .. } | Self::LostReplicas(_) | Self::LostChanges { .. } | Self::NewerBackup(_) => None,
            Self::MisusedToken(_) | Self::ObjectKeyOrLockChange { .. } => Some(ENTRY_BYTES),
            Self::RevokedObjectAclGrant { .. } | Self::ChangedObjectTags { .. } => Some(ENTRY_BYTES),
            // Only operators can disable root keys, so a tenant cannot create many of these entries.
            Self::DisabledKey(key) if key.embedded_account_id().is_none() => None,
            Self::DisabledKey(_)
            | Self::DeletedKey(_)
            | Self::RevokedRoleSessions(_)
            | Self::RevokedOperatorToken(_) => Some(ENTRY_BYTES),
            Self::RevokedGrant { scope, description } | Self::Denial { scope, description } => {
                Some(ENTRY_BYTES + scope.len() + description.len())
            }
            Self::StillAllowedPart { scope, revoked_grant, description } => {
                Some(ENTRY_BYTES + scope.len() + revoked_grant.len() + description.len())
            }
        }
    }
}

/// The state of one restriction. In a merge, the entry with the later timestamp is kept, and with equal timestamps the
/// lifted one. Lifting does not change the timestamp, so it cannot cancel a restriction that was imposed again
/// elsewhere in the meantime.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RestrictionState {
    #[serde(rename = "imposed")]
    pub imposed_at: Timestamp,
    pub is_lifted: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(Restriction, RestrictionState)>", into = "Vec<(Restriction, RestrictionState)>")]
pub struct Restrictions(BTreeMap<Restriction, RestrictionState>);

impl From<Vec<(Restriction, RestrictionState)>> for Restrictions {
    fn from(entries: Vec<(Restriction, RestrictionState)>) -> Self {
        Self(entries.into_iter().collect())
    }
}

impl From<Restrictions> for Vec<(Restriction, RestrictionState)> {
    fn from(restrictions: Restrictions) -> Self {
        restrictions.0.into_iter().collect()
    }
}

impl Restrictions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn entries(&self) -> impl Iterator<Item = (&Restriction, &RestrictionState)> {
        self.0.iter()
    }

    pub fn get(&self, restriction: &Restriction) -> Option<RestrictionState> {
        self.0.get(restriction).copied()
    }

    /// Returns whether the restriction is in force, or `None` if there is no entry for it.
    pub fn is_imposed(&self, restriction: &Restriction) -> Option<bool> {
        self.get(restriction).map(|entry| !entry.is_lifted)
    }

    pub fn is_expelled(&self, cell: &CellId, node: NodeId) -> bool {
        self.is_imposed(&Restriction::ExpelledNode { cell: cell.clone(), node }) == Some(true)
    }

    /// Returns the restrictions that are in force.
    pub fn imposed(&self) -> impl Iterator<Item = &Restriction> {
        self.entries().filter(|(_, entry)| !entry.is_lifted).map(|(restriction, _)| restriction)
    }

    /// Returns when access was last restricted. Entries that record data loss, a newer backup or secrets are
    /// ignored.
    pub fn last_revocation_at(&self) -> Timestamp {
        let revocations = self.entries().filter(|(restriction, _)| {
            !restriction.is_data_loss()
                && !matches!(restriction, Restriction::NewerBackup(_) | Restriction::UsedKeySecrets(_))
        });
        revocations.map(|(_, entry)| entry.imposed_at).max().unwrap_or_default()
    }

    /// Returns the time with which to impose restrictions at `now`. If a wrong clock has dated an entry in the future,
    /// later entries are dated just after it. They then keep their order, and are not dropped as the oldest.
    pub fn next_time(&self, now: Timestamp) -> Timestamp {
        let latest = self.last_revocation_at();
        if is_far_ahead(latest, now) { latest.plus(Duration::from_millis(1)) } else { now }
    }

    /// Imposes a restriction. The new entry supersedes the existing one even if the clock has gone backwards.
    pub fn impose(&mut self, restriction: Restriction, now: Timestamp) {
        let previous = self.get(&restriction).max(self.get(&Restriction::EvictionMarker)).unwrap_or_default();
        let imposed_at = now.max(Timestamp(previous.imposed_at.0 + 1));
        self.0.insert(restriction, RestrictionState { imposed_at, is_lifted: false });
    }

    pub fn lift(&mut self, restriction: Restriction) {
        if matches!(restriction, Restriction::ForbiddenRegion(_)) || self.0.contains_key(&restriction) {
            self.0.entry(restriction).or_default().is_lifted = true;
        }
    }

    pub fn set(&mut self, restriction: Restriction, is_imposed: bool, now: Timestamp) {
        if is_imposed { self.impose(restriction, now) } else { self.lift(restriction) }
    }

    /// Combines two copies of the restrictions, and limits the size of the result. No entry expires.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        self.merge_at(other, Some(Timestamp::default()))
    }

    /// Like [`Self::merge`], but drops the revocations that had expired at the last revocation, or at `expiry_time` if
    /// that is much earlier. With `None`, a date from a wrong clock drops them too, as it does in the floor's formats.
    #[must_use]
    pub fn merge_at(&self, other: &Self, expiry_time: Option<Timestamp>) -> Self {
        let mut merged = self.clone();
        for (restriction, entry) in other.entries() {
            let merged_entry = merged.0.entry(restriction.clone()).or_default();
            *merged_entry = *entry.max(merged_entry);
        }
        merged.enforce_size_limits(expiry_time);
        merged
    }

    /// Whether a merge may have dropped the revocation of a session that was issued at this time.
    pub fn may_have_dropped_revocation(&self, issued_at: Timestamp) -> bool {
        issued_at.plus(SESSION_REVOCATION_RETENTION) < self.last_revocation_at()
    }

    /// Returns the entries that a merge would add to `base` or change in it, except those that any copy may have
    /// dropped as expired. This compares copies. To find the entries to store, use [`Self::newer_than_at`].
    #[must_use]
    pub fn newer_than(&self, base: &Self) -> Self {
        self.newer_than_at(base, None)
    }

    /// Returns the entries that [`Self::merge_at`] would add to `base` or change in it.
    #[must_use]
    pub fn newer_than_at(&self, base: &Self, expiry_time: Option<Timestamp>) -> Self {
        base.merge_at(self, expiry_time).filter(|restriction, entry| base.get(restriction) != Some(entry))
    }

    /// Like `newer_than`, but also includes the restrictions that a merge would evict, if they were imposed during a
    /// period whose changes `base` has lost.
    #[must_use]
    pub fn missing_from(&self, base: &Self) -> Self {
        let merged = base.merge(self);
        let is_in_lost_period = |time: Timestamp| {
            base.entries().any(|(restriction, loss)| {
                matches!(restriction, Restriction::LostReplicas(since) if (*since..=loss.imposed_at).contains(&time))
            })
        };

        let evicted = self.clone().filter(|restriction, entry| {
            let is_evicted =
                restriction.evictable_bytes().is_some() && base.get(restriction).or(merged.get(restriction)).is_none();
            is_evicted && !entry.is_lifted && is_in_lost_period(entry.imposed_at)
        });

        let mut missing = self.newer_than(base);
        missing.0.extend(evicted.0);
        missing
    }

    #[must_use]
    pub fn filter(mut self, predicate: impl Fn(&Restriction, RestrictionState) -> bool) -> Self {
        self.0.retain(|restriction, entry| predicate(restriction, *entry));
        self
    }

    /// Applies the region restrictions to a list of allowed regions.
    pub fn apply_to_regions(&self, mut allowed: Vec<String>) -> Vec<String> {
        for (restriction, entry) in self.entries() {
            let Restriction::ForbiddenRegion(region) = restriction else { continue };
            if !entry.is_lifted {
                allowed.retain(|other| other != region);
            } else if !allowed.contains(region) {
                allowed.push(region.clone());
            }
        }

        allowed
    }

    #[must_use]
    pub fn with_indirect_denials_as_direct(&self) -> Self {
        let mut result = self.clone();
        for (restriction, entry) in self.entries() {
            if let Restriction::IndirectDenial { scope, description } = restriction {
                let denial = result
                    .0
                    .entry(Restriction::Denial { scope: scope.clone(), description: description.clone() })
                    .or_default();
                *denial = *entry.max(denial);
            }
        }

        result
    }

    /// Keeps only the newest `INDIRECT_DENIALS_PER_KIND_MAX` indirect denials of each kind. The kind is the text after
    /// the last colon in the scope.
    fn trim_indirect_denials(&mut self) {
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        for (restriction, entry) in self.entries() {
            if let Restriction::IndirectDenial { scope, .. } = restriction {
                let kind = scope.rsplit_once(':').map(|(_, kind)| kind.to_owned());
                by_kind.entry(kind).or_default().push((entry.imposed_at, restriction.clone()));
            }
        }

        for mut denials in by_kind.into_values() {
            denials.sort_unstable();
            for (_, restriction) in denials.iter().rev().skip(INDIRECT_DENIALS_PER_KIND_MAX) {
                self.0.remove(restriction);
            }
        }
    }

    fn enforce_size_limits(&mut self, expiry_time: Option<Timestamp>) {
        self.trim_indirect_denials();
        self.combine_rekey_entries();

        let sizes =
            self.entries().filter_map(|(restriction, entry)| Some((entry.imposed_at, restriction.evictable_bytes()?)));
        let mut sizes: Vec<_> = sizes.collect();
        sizes.sort_unstable();

        let mut total = 0;
        for (imposed_at, bytes) in sizes.into_iter().rev() {
            total += bytes;
            if total > EVICTABLE_BYTES_MAX {
                let marker = self.0.entry(Restriction::EvictionMarker).or_default();
                marker.imposed_at = marker.imposed_at.max(imposed_at);
                break;
            }
        }

        let evicted_until = self.get(&Restriction::EvictionMarker).map(|entry| entry.imposed_at);
        let last_revocation_at = self.last_revocation_at();
        let now = expiry_time.map_or(last_revocation_at, |time| limit_stored_time(last_revocation_at, time));
        self.0.retain(|restriction, entry| {
            let is_evicted = restriction.evictable_bytes().is_some() && Some(entry.imposed_at) <= evicted_until;
            let has_expired = restriction.retention().is_some_and(|retention| entry.imposed_at.plus(retention) < now);
            !is_evicted && !has_expired
        });
    }

    /// The number of revoked sessions that may still be unexpired.
    pub fn revoked_session_count(&self, now: Timestamp) -> usize {
        let sessions = self.entries().filter(|(restriction, _)| restriction.is_session_revocation());
        sessions.filter(|(_, entry)| now <= entry.imposed_at.plus(SESSION_REVOCATION_RETENTION)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the restrictions of an account that is suspended and resumed at the given times.
    fn suspension_history(changes: &[(bool, u64)]) -> Restrictions {
        let mut restrictions = Restrictions::default();
        changes
            .iter()
            .for_each(|(is_imposed, time)| restrictions.set(Restriction::Suspension, *is_imposed, Timestamp(*time)));
        restrictions
    }

    #[test]
    fn merge_keeps_the_most_recent_change() {
        let suspended = suspension_history(&[(true, 5)]);
        let resumed = suspension_history(&[(true, 5), (false, 9)]);
        for (case, left, right, expected) in [
            ("missing entry", &suspended, suspension_history(&[]), true),
            ("lifted later", &resumed, suspended.clone(), false),
            ("lifted without knowing of it", &resumed, suspension_history(&[(true, 7)]), true),
            ("clock went back", &resumed, suspension_history(&[(true, 5), (false, 9), (true, 1)]), true),
        ] {
            assert_eq!(left.merge(&right), right.merge(left), "{case}");
            assert_eq!(left.merge(&right).is_imposed(&Restriction::Suspension), Some(expected), "{case}");
        }
    }

    #[test]
    fn revocation_expires_by_the_expiry_time_but_not_by_a_jump() {
        let day = |number: u64| Timestamp(0).plus(Duration::from_hours(24 * number));
        for revocation in [Restriction::RevokedHostKey("host".into()), Restriction::RevokedOperatorSession("me".into())]
        {
            let mut before = Restrictions::default();
            before.impose(revocation.clone(), day(1));
            let during = suspension_history(&[(true, day(3_000).0)]);

            assert_eq!(before.merge(&during).is_imposed(&revocation), Some(true));
            assert_eq!(before.newer_than_at(&during, Some(day(2))), before);
            assert_eq!(before.merge_at(&during, Some(day(3_000))), during);
        }
    }

    #[test]
    fn old_indirect_denials_are_dropped_without_eviction_marker() {
        let indirect_denial =
            |number: u64| Restriction::IndirectDenial { scope: String::new(), description: number.to_string() };
        let mut unbounded = Restrictions::default();
        (1..=5_000).for_each(|time| unbounded.impose(indirect_denial(time), Timestamp(time)));

        let bounded = Restrictions::default().merge(&unbounded);

        assert_eq!(bounded.entries().count(), INDIRECT_DENIALS_PER_KIND_MAX);
        assert!(bounded.get(&indirect_denial(5_000)).is_some() && bounded.get(&Restriction::EvictionMarker).is_none());
        assert!(unbounded.newer_than(&bounded).is_empty(), "copies must converge");
    }

    #[test]
    fn eviction_adds_marker_and_keeps_suspension() {
        let mut unbounded = suspension_history(&[(true, 1)]);
        let capacity = (EVICTABLE_BYTES_MAX / ENTRY_BYTES) as u64;
        (1..=capacity + 10)
            .for_each(|time| unbounded.impose(Restriction::RevokedRoleSessions(time.to_string()), Timestamp(time)));

        let bounded = Restrictions::default().merge(&unbounded);

        assert_eq!(bounded.entries().count() as u64, capacity + 2);
        assert_eq!(bounded.get(&Restriction::EvictionMarker).map(|entry| entry.imposed_at), Some(Timestamp(10)));
        assert_eq!(bounded.is_imposed(&Restriction::Suspension), Some(true));
        assert!(unbounded.newer_than(&bounded).is_empty(), "copies must converge");
    }
}
