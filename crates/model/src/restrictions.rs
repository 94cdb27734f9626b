//! The restrictions of an account or of the fleet. Data can go back in time, but restrictions cannot.
//!
//! The directory, the cells and the backup target each keep a copy, and `Restrictions::merge` combines them. A
//! missing entry says nothing, so it never lifts a restriction. All formats in this module are frozen.

use crate::{AccessKeyId, CellId, Epoch, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The total size of the entries that can be forgotten.
const HISTORY_BYTES_MAX: usize = 256 << 10;
/// The size that an entry counts for, apart from the text of a grant or denial.
const ENTRY_BYTES: usize = 128;
const HINTS_MAX: usize = 200;
/// Longer than any session or share link lasts.
const SESSION_KEPT: Duration = Duration::from_hours(8 * 24);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    Suspension,
    /// The region must not hold the account's data. A lifted entry allows it.
    Region(String),
    DisabledKey(AccessKeyId),
    DeletedKey(AccessKeyId),
    /// One session or share link.
    Session(AccessKeyId),
    /// All sessions and links that the role with this id issued before the restriction. The form `ISSUER since TIME`
    /// covers only the sessions and links that were issued between that time and the restriction.
    RoleSessions(String),
    /// The operator's token with this digest.
    Token(String),
    /// A permission or a delivery was withdrawn. The scope identifies a bucket, an identity or another resource.
    Grant {
        scope: String,
        what: String,
    },
    /// A `Deny` statement or a block was added.
    Denial {
        scope: String,
        what: String,
    },
    /// The part of the grant `withdrawn` that the scope still allowed afterwards.
    Remainder {
        scope: String,
        withdrawn: String,
        what: String,
    },
    /// Entries up to this time were dropped for lack of space, so no older grant can be trusted.
    Forgotten,
    /// The share links that this session has created.
    Links(AccessKeyId),
    /// The operator's session with this digest.
    OperatorSession(String),
    /// All sessions that this operator began before the restriction.
    Operator(String),
    /// The ACL of some object has lost a grant. There can be too many such objects to list. Each epoch has its own
    /// entry, so that a later change does not hide an unsent one.
    ObjectAcls {
        bucket: String,
        epoch: Epoch,
    },
    /// The same for a change of tags, on which policies can depend.
    ObjectTags {
        bucket: String,
        epoch: Epoch,
    },
    /// The account may have lost the replicas that it had received from this time on.
    LostReplicas(Timestamp),
    /// The account lacks the changes from this position on in the feed of `cell`, or of an unknown cell. A copy that has
    /// read further must not be deleted.
    LostChanges {
        cell: Option<CellId>,
        position: u64,
    },
    /// The account was deleted or purged. A directory that has it as active suspends it.
    Deletion,
    /// The token with this name made changes after its revocation. An operator lifts the entry after reviewing them.
    MisusedToken(String),
    /// A recovery of the cell has expelled the node, whose index must not serve again.
    ExpelledNode {
        cell: CellId,
        node: NodeId,
    },
    /// The bucket or one of its objects got another KMS key, or a version got a stronger lock.
    ObjectProtection {
        bucket: String,
        epoch: Epoch,
    },
    /// Like `Denial`, for a routine change that withdraws nothing by itself, such as a new group membership. Only the
    /// latest hints are kept, so that they never displace a revocation.
    Hint {
        scope: String,
        what: String,
    },
    /// The backup of this time may have changes that the account has lost, so no backup expires. An operator's
    /// confirmation lifts the entry.
    NewerBackup(Timestamp),
}

impl Subject {
    /// Records that objects were copied between two buckets while the account lacked changes.
    pub fn copy(source: &str, destination: &str, epoch: Epoch) -> Self {
        Self::Denial { scope: format!("bucket {source} copies"), what: format!("{destination} {}", epoch.0) }
    }

    /// The scope of a grant or a denial.
    pub fn scope(&self) -> Option<&str> {
        if let Self::Grant { scope, .. } | Self::Denial { scope, .. } = self { Some(scope) } else { None }
    }

    /// Whether the entry records a loss of data, and withdraws no access.
    pub fn is_loss(&self) -> bool {
        matches!(self, Self::LostReplicas(_) | Self::LostChanges { .. })
    }

    /// Whether the account must serve no requests while the entry is in force.
    pub fn closes_account(&self) -> bool {
        matches!(self, Self::Suspension | Self::Deletion)
    }

    fn is_session(&self) -> bool {
        matches!(self, Self::Session(_) | Self::OperatorSession(_) | Self::Operator(_))
    }

    /// `None` if the entry does not count towards `HISTORY_BYTES_MAX`.
    fn history_bytes(&self) -> Option<usize> {
        match self {
            Self::Suspension | Self::Deletion | Self::Region(_) | Self::Forgotten | Self::Hint { .. } => None,
            Self::Session(_) | Self::Links(_) | Self::OperatorSession(_) | Self::Operator(_) => None,
            // Only recoveries add these.
            Self::ExpelledNode { .. } | Self::LostReplicas(_) | Self::LostChanges { .. } | Self::NewerBackup(_) => None,
            Self::MisusedToken(_) | Self::ObjectProtection { .. } => Some(ENTRY_BYTES),
            Self::ObjectAcls { .. } | Self::ObjectTags { .. } => Some(ENTRY_BYTES),
            // Only operators change root keys.
            Self::DisabledKey(key) if key.account().is_none() => None,
            Self::DisabledKey(_) | Self::DeletedKey(_) | Self::RoleSessions(_) | Self::Token(_) => Some(ENTRY_BYTES),
            Self::Grant { scope, what } | Self::Denial { scope, what } => Some(ENTRY_BYTES + scope.len() + what.len()),
            Self::Remainder { scope, withdrawn, what } => {
                Some(ENTRY_BYTES + scope.len() + withdrawn.len() + what.len())
            }
        }
    }
}

/// The greater of two entries wins. Lifting keeps the time, so it cannot cancel a restriction that was imposed again
/// elsewhere meanwhile.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entry {
    pub imposed: Timestamp,
    pub is_lifted: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(Subject, Entry)>", into = "Vec<(Subject, Entry)>")]
pub struct Restrictions(BTreeMap<Subject, Entry>);

impl From<Vec<(Subject, Entry)>> for Restrictions {
    fn from(entries: Vec<(Subject, Entry)>) -> Self {
        Self(entries.into_iter().collect())
    }
}

impl From<Restrictions> for Vec<(Subject, Entry)> {
    fn from(restrictions: Restrictions) -> Self {
        restrictions.0.into_iter().collect()
    }
}

impl Restrictions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn entries(&self) -> impl Iterator<Item = (&Subject, &Entry)> {
        self.0.iter()
    }

    pub fn get(&self, subject: &Subject) -> Option<Entry> {
        self.0.get(subject).copied()
    }

    /// `None` if nothing is known about the subject.
    pub fn is_imposed(&self, subject: &Subject) -> Option<bool> {
        self.get(subject).map(|entry| !entry.is_lifted)
    }

    pub fn is_expelled(&self, cell: &CellId, node: NodeId) -> bool {
        self.is_imposed(&Subject::ExpelledNode { cell: cell.clone(), node }) == Some(true)
    }

    /// The subjects whose restrictions are in force.
    pub fn imposed(&self) -> impl Iterator<Item = &Subject> {
        self.entries().filter(|(_, entry)| !entry.is_lifted).map(|(subject, _)| subject)
    }

    /// The time of the latest restriction.
    pub fn latest(&self) -> Timestamp {
        let revocations =
            self.entries().filter(|(subject, _)| !subject.is_loss() && !matches!(subject, Subject::NewerBackup(_)));
        revocations.map(|(_, entry)| entry.imposed).max().unwrap_or_default()
    }

    /// Supersedes the existing entry even if the clock has gone back.
    pub fn impose(&mut self, subject: Subject, now: Timestamp) {
        let previous = self.get(&subject).max(self.get(&Subject::Forgotten)).unwrap_or_default();
        let imposed = now.max(Timestamp(previous.imposed.0 + 1));
        self.0.insert(subject, Entry { imposed, is_lifted: false });
    }

    pub fn lift(&mut self, subject: Subject) {
        if matches!(subject, Subject::Region(_)) || self.0.contains_key(&subject) {
            self.0.entry(subject).or_default().is_lifted = true;
        }
    }

    pub fn set(&mut self, subject: Subject, is_imposed: bool, now: Timestamp) {
        if is_imposed { self.impose(subject, now) } else { self.lift(subject) }
    }

    /// Combines two copies, and bounds the size of the result.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut merged = self.clone();
        for (subject, entry) in other.entries() {
            let own = merged.0.entry(subject.clone()).or_default();
            *own = *entry.max(own);
        }
        merged.trim();
        merged
    }

    /// The entries that merging would add to `known`.
    #[must_use]
    pub fn newer_than(&self, known: &Self) -> Self {
        known.merge(self).filter(|subject, entry| known.get(subject) != Some(entry))
    }

    /// Like `newer_than`, but includes the restrictions that `known` has missed in a recovery and has no room for.
    #[must_use]
    pub fn unknown_to(&self, known: &Self) -> Self {
        let merged = known.merge(self);
        let was_missed = |at: Timestamp| {
            known.entries().any(|(subject, loss)| {
                matches!(subject, Subject::LostReplicas(since) if (*since..=loss.imposed).contains(&at))
            })
        };
        let dropped = self.clone().filter(|subject, entry| {
            let is_dropped = subject.history_bytes().is_some() && known.get(subject).or(merged.get(subject)).is_none();
            is_dropped && !entry.is_lifted && was_missed(entry.imposed)
        });

        let mut unknown = self.newer_than(known);
        unknown.0.extend(dropped.0);
        unknown
    }

    #[must_use]
    pub fn filter(mut self, keeps: impl Fn(&Subject, Entry) -> bool) -> Self {
        self.0.retain(|subject, entry| keeps(subject, *entry));
        self
    }

    /// Brings a list of allowed regions up to date.
    pub fn regions(&self, mut allowed: Vec<String>) -> Vec<String> {
        for (subject, entry) in self.entries() {
            let Subject::Region(region) = subject else { continue };
            if !entry.is_lifted {
                allowed.retain(|other| other != region);
            } else if !allowed.contains(region) {
                allowed.push(region.clone());
            }
        }
        allowed
    }

    #[must_use]
    pub fn with_hints_as_denials(&self) -> Self {
        let mut all = self.clone();
        for (subject, entry) in self.entries() {
            if let Subject::Hint { scope, what } = subject {
                let denial = all.0.entry(Subject::Denial { scope: scope.clone(), what: what.clone() }).or_default();
                *denial = *entry.max(denial);
            }
        }
        all
    }

    /// Each kind of hint has its own limit. The kind follows the last colon in the scope.
    fn trim_hints(&mut self) {
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        for (subject, entry) in self.entries() {
            if let Subject::Hint { scope, .. } = subject {
                let kind = scope.rsplit_once(':').map(|(_, kind)| kind.to_owned());
                by_kind.entry(kind).or_default().push((entry.imposed, subject.clone()));
            }
        }

        for mut hints in by_kind.into_values() {
            hints.sort_unstable();
            for (_, subject) in hints.iter().rev().skip(HINTS_MAX) {
                self.0.remove(subject);
            }
        }
    }

    fn trim(&mut self) {
        self.trim_hints();

        let sizes = self.entries().filter_map(|(subject, entry)| Some((entry.imposed, subject.history_bytes()?)));
        let mut sizes: Vec<_> = sizes.collect();
        sizes.sort_unstable();

        let mut total = 0;
        for (imposed, bytes) in sizes.into_iter().rev() {
            total += bytes;
            if total > HISTORY_BYTES_MAX {
                let forgotten = self.0.entry(Subject::Forgotten).or_default();
                forgotten.imposed = forgotten.imposed.max(imposed);
                break;
            }
        }

        let forgotten = self.get(&Subject::Forgotten).map(|entry| entry.imposed);
        let latest = self.latest();
        self.0.retain(|subject, entry| {
            let is_forgotten = subject.history_bytes().is_some() && Some(entry.imposed) <= forgotten;
            let expires = subject.is_session() || matches!(subject, Subject::Links(_));
            let has_expired = expires && entry.imposed.plus(SESSION_KEPT) < latest;
            !is_forgotten && !has_expired
        });
    }

    /// The number of revoked sessions that may still be unexpired.
    pub fn revoked_sessions(&self, now: Timestamp) -> usize {
        let sessions = self.entries().filter(|(subject, _)| subject.is_session());
        sessions.filter(|(_, entry)| now <= entry.imposed.plus(SESSION_KEPT)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Suspends and resumes an account at the given times.
    fn history(changes: &[(bool, u64)]) -> Restrictions {
        let mut record = Restrictions::default();
        changes.iter().for_each(|(is_imposed, at)| record.set(Subject::Suspension, *is_imposed, Timestamp(*at)));
        record
    }

    #[test]
    fn newer_entry_wins_and_otherwise_the_stricter_one() {
        let suspended = history(&[(true, 5)]);
        let resumed = history(&[(true, 5), (false, 9)]);
        for (case, one, other, expected) in [
            ("missing entry", &suspended, history(&[]), true),
            ("lifted later", &resumed, suspended.clone(), false),
            ("lifted without knowing of it", &resumed, history(&[(true, 7)]), true),
            ("clock went back", &resumed, history(&[(true, 5), (false, 9), (true, 1)]), true),
        ] {
            assert_eq!(one.merge(&other), other.merge(one), "{case}");
            assert_eq!(one.merge(&other).is_imposed(&Subject::Suspension), Some(expected), "{case}");
        }
    }

    #[test]
    fn old_hints_are_dropped_without_a_trace() {
        let hint = |number: u64| Subject::Hint { scope: String::new(), what: number.to_string() };
        let mut all = Restrictions::default();
        (1..=5_000).for_each(|at| all.impose(hint(at), Timestamp(at)));

        let bounded = Restrictions::default().merge(&all);

        assert_eq!(bounded.entries().count(), HINTS_MAX);
        assert!(bounded.get(&hint(5_000)).is_some() && bounded.get(&Subject::Forgotten).is_none());
        assert!(all.newer_than(&bounded).is_empty(), "copies must converge");
    }

    #[test]
    fn full_record_notes_what_it_forgets_and_keeps_the_suspension() {
        let mut all = history(&[(true, 1)]);
        let capacity = (HISTORY_BYTES_MAX / ENTRY_BYTES) as u64;
        (1..=capacity + 10).for_each(|at| all.impose(Subject::RoleSessions(at.to_string()), Timestamp(at)));

        let bounded = Restrictions::default().merge(&all);

        assert_eq!(bounded.entries().count() as u64, capacity + 2);
        assert_eq!(bounded.get(&Subject::Forgotten).map(|entry| entry.imposed), Some(Timestamp(10)));
        assert_eq!(bounded.is_imposed(&Subject::Suspension), Some(true));
        assert!(all.newer_than(&bounded).is_empty(), "copies must converge");
    }
}
