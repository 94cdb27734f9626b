//! The cell's copy of an account's `Restrictions`, and the configuration that awaits a confirmation.
//!
//! The index records every withdrawal of access. When older rows come back, or newer restrictions arrive, it changes
//! the rows to comply. Requests therefore read the restrictions only for sessions, which have no rows.

pub(crate) mod attributes;
mod conditions;
pub(crate) mod grants;
pub mod guards;
mod inherited;
pub(crate) mod predecessors;
pub mod replication_history;
pub mod requests;
pub(crate) mod revocations;
mod rules;
pub(crate) mod statements;
pub(crate) mod texts;
pub mod undue;
mod values;
pub(crate) mod withdrawals;

use crate::{
    keys::{self, accounts, tags::AccountTag, within},
    named_key::NamedKey,
    queue::{Queue, read::rows},
    record::BucketId,
};
use bulkhead_model::{
    AccountId, Epoch, Timestamp,
    api::cell::Activation,
    restrictions::{Entry, Restrictions, Subject},
};
use bulkhead_moves::Presence;
use bulkhead_replica::{Family, Reader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// In `Subject::RoleSessions`, all sessions that were obtained with the token of an identity provider.
pub const WEB_SESSIONS: &str = "identity providers";
/// Likewise, those that were obtained with the session of another role.
pub const CHAINED_SESSIONS: &str = "roles";
/// In the name of an `ItemKind::LateRevocation`, precedes a resource.
pub const PRINCIPALS_OF: &str = "principals that lost access to ";
/// The inline policy that receives the `Deny` statements that an identity lacks.
pub const DENIALS_POLICY: &str = "BulkheadRestrictions";
/// The tag with the name that a user or group has lost. Managing it requires permission for that name too.
pub const LATER_NAME: &str = "bulkhead:later-name";
/// The attribute of a webhook's queue that holds its topic and its withdrawn subscription.
pub(crate) const REMOVED_SUBSCRIPTION: &str = "BulkheadRemovedSubscription";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestrictCommand {
    /// Applies the directory's restrictions, unless the account is a copy or is being moved.
    Merge(Restrictions),
    Activate {
        activation: Activation,
        day_ms: u64,
    },
    /// Resumes what is paused in the account, or in one bucket.
    Confirm {
        bucket: Option<String>,
        restores_access: bool,
    },
    ResumeObjectAccess {
        bucket: Option<String>,
    },
    /// Precedes a copy between two buckets, if the tags in the source may be outdated.
    RecordCopy {
        source: String,
        destination: String,
    },
    /// Precedes a copy that replaces the tags of its own source, if the object may have unsent changes.
    RecordRetagging {
        bucket: String,
    },
    /// Stores a KMS key that only a deposed cell had, unless the account has got or deleted it meanwhile.
    SaveKey(Box<NamedKey>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRestriction {
    pub subject: Subject,
    pub entry: Entry,
    /// Since when the account's rows reflect the entry. That can be long after another cell has imposed it.
    pub applied: Timestamp,
}

impl StoredRestriction {
    /// Whether a cell that lacks this entry may drop versions or messages that it should have kept, by itself or at the
    /// request of somebody who has lost access.
    pub fn affects_retention(&self) -> bool {
        let settings = [
            attributes::VERSIONING,
            attributes::LIFECYCLE,
            attributes::OBJECT_LOCK,
            attributes::CUSTOMER_KEYS,
            attributes::MESSAGE_RETENTION,
            attributes::DEAD_LETTERS,
        ];
        revocations::Revocation::of(&self.subject).is_some() && !self.entry.is_lifted
            || matches!(&self.subject, Subject::Grant { what, .. } if what.starts_with("dead letters "))
            || matches!(&self.subject, Subject::Denial { scope, .. } if scope.starts_with("key ") && !self.entry.is_lifted)
            || settings.iter().any(|setting| attributes::key(&self.subject, setting).is_some())
    }
}

/// A row of an account's configuration, identified in the same way in every cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub kind: ItemKind,
    /// The name of the bucket, or the part of the row's key after the account.
    pub name: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemKind {
    Policy,
    Group,
    User,
    Role,
    Provider,
    KmsKey,
    Queue,
    Topic,
    BucketAccess,
    Replication,
    Lifecycle,
    AccessKey,
    Notifications,
    BucketTags,
    /// The ACLs of all objects in a bucket. This kind and the next two have no row, and can only be paused.
    ObjectAcls,
    ObjectTags,
    KeyDeletion,
    /// An alias of a KMS key.
    Alias,
    /// A bucket or some of its objects may have lost a KMS key or a lock. This kind has no row, and is only reported.
    ObjectProtection,
    Logging,
    /// An access key that worked for a while after it was revoked or restricted. This kind is only reported too.
    LateRevocation,
    /// Any version in a bucket may have lost its lock, so none can be deleted. Accompanies `ObjectProtection`.
    ObjectLocks,
    /// The account's record has dropped entries, so any policy may lack a `Deny` statement. This kind is only reported.
    ForgottenDenials,
    /// Reports a `Subject::NewerBackup`. The name is its time.
    NewerBackup,
}

impl Item {
    pub fn new(kind: ItemKind, name: impl AsRef<[u8]>) -> Self {
        Self { kind, name: name.as_ref().to_vec() }
    }

    pub fn is_webhook(&self) -> bool {
        self.kind == ItemKind::Queue && self.name.starts_with(Queue::WEBHOOK_PREFIX.as_bytes())
    }

    /// Whether the item is the expiry of the writes that a failover has left behind.
    pub fn is_unsent(&self) -> bool {
        self.kind == ItemKind::Lifecycle && crate::unsent::is_hidden(&String::from_utf8_lossy(&self.name))
    }

    pub fn is_object_access(&self) -> bool {
        matches!(self.kind, ItemKind::ObjectAcls | ItemKind::ObjectTags)
    }

    /// Whether the item sends data out of the account.
    pub fn is_delivery(&self) -> bool {
        self.kind == ItemKind::Replication || self.is_webhook()
    }
}

/// Lifecycle rules, a delivery or a loss of access that an operator must confirm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused(pub Item);

/// The value that a row had before restrictions were applied to it. Kept until the row changes again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawn {
    pub item: Item,
    pub original: Option<Bytes>,
}

pub fn of(view: &dyn Reader, account: AccountId) -> Result<Restrictions, StoreError> {
    since(view, account, Timestamp::default())
}

/// The entries that the account's state at the time `past` may not reflect.
pub fn since(view: &dyn Reader, account: AccountId, past: Timestamp) -> Result<Restrictions, StoreError> {
    let mut entries = Vec::new();
    for (_, stored) in rows(view, &accounts::of_kind(AccountTag::Restriction, account), &[], usize::MAX)? {
        let StoredRestriction { subject, entry, applied } = stored;
        // This entry is rewritten whenever the record overflows, and has the time of the last entry that was dropped.
        let at = if subject == Subject::Forgotten { entry.imposed } else { entry.imposed.max(applied) };
        if at >= past {
            entries.push((subject, entry));
        }
    }
    Ok(entries.into())
}

/// Whether another cell or a backup may have changes of the account that this cell lacks. A request that changes
/// nothing here may then still withdraw access that they grant.
pub fn lacks_changes(view: &dyn Reader, account: AccountId) -> Result<bool, StoreError> {
    Ok(lacks_changes_since(view, account)?.is_some())
}

/// The time of the first recovery whose lost changes are still missing.
pub fn lacks_changes_since(view: &dyn Reader, account: AccountId) -> Result<Option<Timestamp>, StoreError> {
    let missing = losses(view, account)?.filter(|loss| !loss.entry.is_lifted);
    Ok(missing.map(|loss| loss.entry.imposed.min(loss.applied)).min())
}

/// The periods whose changes were missing from the account just before the time `at`, and were never saved. A cell that
/// served the account then did not know of them.
pub(crate) fn gaps_before(
    view: &dyn Reader,
    account: AccountId,
    at: Timestamp,
) -> Result<Vec<RangeInclusive<Timestamp>>, StoreError> {
    let unsaved = losses(view, account)?.map(|loss| loss.entry).filter(|entry| !entry.is_lifted && entry.imposed < at);
    let Some(first) = unsaved.map(|entry| entry.imposed).min() else { return Ok(Vec::new()) };

    let mut all = gaps(&of(view, account)?);
    all.retain(|gap| *gap.end() >= first && *gap.end() < at);
    // A later loss from the same time on has replaced the entry.
    Ok(if all.is_empty() { vec![Timestamp::default()..=first] } else { all })
}

/// The periods whose changes a recovery may have lost, in the order of the recoveries.
pub(crate) fn gaps(restrictions: &Restrictions) -> Vec<RangeInclusive<Timestamp>> {
    let mut gaps = Vec::new();
    for (subject, entry) in restrictions.entries() {
        if let Subject::LostReplicas(since) = subject {
            gaps.push(*since..=entry.imposed);
        }
    }
    gaps.sort_by_key(|gap| *gap.end());
    gaps
}

/// Whether the account has ever lost changes. Its rows may then have denials that its record shows as lifted.
pub fn was_recovered(view: &dyn Reader, account: AccountId) -> Result<bool, StoreError> {
    Ok(losses(view, account)?.next().is_some())
}

/// The epoch under which a served account records its changes. The time of the last loss is added, because the recovery
/// of a cell keeps the account's epoch, and later entries must not hide the lost ones.
pub(crate) fn recording_epoch(view: &dyn Reader, account: AccountId) -> Result<Option<Epoch>, StoreError> {
    let Presence::Serving { epoch } = crate::residence::of(view, account)?.presence else { return Ok(None) };
    let last_loss = losses(view, account)?.map(|loss| loss.entry.imposed).max().unwrap_or_default();
    Ok(Some(Epoch(epoch.0 + last_loss.0)))
}

pub(crate) fn losses(
    view: &dyn Reader,
    account: AccountId,
) -> Result<impl Iterator<Item = StoredRestriction>, StoreError> {
    let stored = rows::<StoredRestriction>(view, &keys::restrictions::lost_changes(account), &[], usize::MAX)?;
    Ok(stored.into_iter().map(|(_, loss)| loss).filter(|loss| matches!(loss.subject, Subject::LostChanges { .. })))
}

/// Whether the account lacks changes, or has saved writes that are not merged yet.
pub fn may_have_unsent(view: &dyn Reader, account: AccountId) -> Result<bool, StoreError> {
    Ok(crate::unsent::bucket(view, account)?.is_some() || lacks_changes(view, account)?)
}

pub fn entry(view: &dyn Reader, account: AccountId, subject: &Subject) -> Result<Option<Entry>, StoreError> {
    Ok(keys::restrictions::entry(account, subject).get(view)?.map(|stored| stored.entry))
}

pub fn paused(view: &dyn Reader, account: AccountId) -> Result<Vec<Item>, StoreError> {
    let stored = rows(view, &accounts::of_kind(AccountTag::Paused, account), &[], usize::MAX)?;
    Ok(stored.into_iter().map(|(_, Paused(item))| item).collect())
}

pub fn is_paused(
    view: &dyn Reader,
    account: AccountId,
    kind: ItemKind,
    name: impl AsRef<[u8]>,
) -> Result<bool, StoreError> {
    Ok(keys::restrictions::paused(account, &Item::new(kind, name)).get(view)?.is_some())
}

/// Whether the ACLs or the tags of a bucket's objects must grant nothing.
pub fn is_paused_in(view: &dyn Reader, bucket: BucketId, kind: ItemKind) -> Result<bool, StoreError> {
    let Some(state) = keys::buckets::state(bucket).get(view)? else { return Ok(false) };
    is_paused(view, state.owner, kind, state.name)
}

/// Records when an operator ended the pause of a bucket's object tags.
pub(crate) fn confirmed_tags(bucket: &str) -> Subject {
    Subject::Denial { scope: format!("confirmed tags of {bucket}"), what: "before".into() }
}

/// Whether the objects that a bucket had at the time `at` may have had outdated tags.
pub(crate) fn had_outdated_tags(
    view: &dyn Reader,
    account: AccountId,
    bucket: &str,
    at: Timestamp,
) -> Result<bool, StoreError> {
    let confirmation = entry(view, account, &confirmed_tags(bucket))?;
    let forgotten = entry(view, account, &Subject::Forgotten)?;
    Ok(confirmation.or(forgotten).is_some_and(|entry| at <= entry.imposed))
}

/// Whether the item is a webhook whose subscription was withdrawn.
pub fn is_removed_webhook(view: &dyn Reader, account: AccountId, item: &Item) -> Result<bool, StoreError> {
    let queue = keys::queues::queue(account, &String::from_utf8_lossy(&item.name)).get(view)?;
    Ok(queue.is_some_and(|queue| queue.attributes.iter().any(|(name, _)| name == REMOVED_SUBSCRIPTION)))
}

/// Whether a copy between two buckets of the account needs a [`RestrictCommand::RecordCopy`] first.
pub fn must_record_copy(
    view: &dyn Reader,
    account: AccountId,
    source: &str,
    destination: &str,
) -> Result<bool, StoreError> {
    if is_paused(view, account, ItemKind::ObjectTags, source)? {
        return Ok(!is_paused(view, account, ItemKind::ObjectTags, destination)?);
    }
    let Some(epoch) = recording_epoch(view, account)? else { return Ok(false) };
    Ok(lacks_changes(view, account)? && entry(view, account, &Subject::copy(source, destination, epoch))?.is_none())
}

pub fn withdrawn(view: &dyn Reader, account: AccountId) -> Result<Vec<Withdrawn>, StoreError> {
    let stored = rows(view, &accounts::of_kind(AccountTag::Withdrawn, account), &[], usize::MAX)?;
    Ok(stored.into_iter().map(|(_, withdrawn)| withdrawn).collect())
}

/// Up to `max` accounts above `after` that have a row whose key consists of `tag`, the account and possibly more.
pub fn accounts_with(
    view: &dyn Reader,
    family: Family,
    tag: u8,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<AccountId>, StoreError> {
    let mut cursor = view.cursor_before(family, &[tag + 1]);
    let mut found: Vec<AccountId> = Vec::new();
    while found.len() < max {
        let next = found.last().copied().or(after).map_or(0, |last| last.value() + 1);
        cursor.seek(&[&[tag][..], &next.to_be_bytes()].concat())?;
        let Some((rest, _)) = within(&*cursor, &[tag]) else { break };
        found.push(accounts::account("a row of an account", rest.get(..8).unwrap_or(rest))?);
    }
    Ok(found)
}
