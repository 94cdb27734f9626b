//! The cell's copy of an account's `Restrictions`, and the configuration that is paused until an operator confirms it.
//! A restriction records a removal of access, so that a restore or failover cannot undo it. It is imposed when the
//! access is removed, and lifted when the access is granted again.
//!
//! When older rows are restored, or newer restrictions arrive, the index changes the rows to comply. Requests therefore
//! need not read the restrictions, except to check sessions, which have no rows.

pub(crate) mod attributes;
mod conditions;
pub(crate) mod grants;
mod inherited;
pub(crate) mod predecessors;
pub mod replication_history;
pub mod request_restrictions;
pub(crate) mod revocations;
mod rules;
pub mod safeguards;
pub mod session_revocation;
pub(crate) mod statement_texts;
pub(crate) mod statements;
mod values;
pub(crate) mod withdrawals;

use crate::{
    keys::{self, accounts, entry_with_prefix, row_types::AccountRowType},
    named_key::NamedKey,
    queue::{Queue, read::scan_account_rows},
    record::BucketId,
};
use bulkhead_model::{
    AccountId, Epoch, Timestamp,
    api::cell::ActivateCopy,
    restrictions::{Restriction, RestrictionState, Restrictions},
};
use bulkhead_raft_store::{StateColumnFamily, StateReader, StoreError};
use bulkhead_transfer::AccountPresence;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// A value for `Restriction::RevokedRoleSessions` that selects all sessions that were obtained with a web identity
/// token.
pub const WEB_IDENTITY_SESSIONS: &str = "identity providers";
/// A value for `Restriction::RevokedRoleSessions` that selects all sessions that were obtained with the session of
/// another role.
pub const CHAINED_ROLE_SESSIONS: &str = "roles";
/// In the name of a `ConfigItemKind::LateRevocation` item, this text precedes the name of the resource to which access
/// was revoked.
pub const LOST_ACCESS_PREFIX: &str = "principals that lost access to ";
/// The name of the inline policy to which an identity's missing `Deny` statements are added.
pub const RESTRICTIONS_POLICY_NAME: &str = "BulkheadRestrictions";
/// If a restore or failover undid the renaming of a user or group, this tag holds the newer name. Managing the identity
/// then requires permission for that name too.
pub const LOST_NEW_NAME_TAG: &str = "bulkhead:later-name";
/// The attribute in which a webhook's queue saves its topic and subscription, after a restriction has removed the
/// subscription.
pub(crate) const REMOVED_SUBSCRIPTION_ATTRIBUTE: &str = "BulkheadRemovedSubscription";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestrictionCommand {
    /// Applies restrictions from the control plane, unless the account is being moved or this cell holds only a copy of
    /// it.
    Merge(Restrictions),
    Activate {
        activation: ActivateCopy,
        day_length_ms: u64,
    },
    /// Resumes the paused items of the account, or of one bucket.
    ConfirmPausedItems {
        bucket: Option<String>,
        restores_withdrawn_access: bool,
    },
    ResumeObjectAclsAndTags {
        bucket: Option<String>,
    },
    /// Records that objects are about to be copied between two buckets. It is proposed if the object tags in the source
    /// bucket may be outdated.
    RecordObjectCopy {
        source: String,
        destination: String,
    },
    /// Records that an object is about to be copied onto itself with new tags. It is proposed if the object may have
    /// changes that were lost in a failover.
    RecordRetagging {
        bucket: String,
    },
    /// Stores a KMS key that existed only in the cell that lost the account in a failover, unless the account has
    /// received or deleted the key in the meantime.
    SaveUnsentKmsKey(Box<NamedKey>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRestriction {
    pub restriction: Restriction,
    pub state: RestrictionState,
    /// The time since which the account's rows reflect the restriction. This can be long after another cell imposed it.
    pub applied_at: Timestamp,
}

impl StoredRestriction {
    /// Whether a cell that lacks this restriction may delete object versions or queue messages that it should have
    /// kept, either automatically or at the request of a principal that has lost access.
    pub fn may_prevent_deletions(&self) -> bool {
        let setting_suffixes = [
            attributes::VERSIONING_SUFFIX,
            attributes::LIFECYCLE_SUFFIX,
            attributes::OBJECT_LOCK_SUFFIX,
            attributes::CUSTOMER_KEYS_SUFFIX,
            attributes::MESSAGE_RETENTION_SUFFIX,
            attributes::DEAD_LETTER_QUEUE_SUFFIX,
        ];

        revocations::RevocationKind::from_restriction(&self.restriction).is_some() && !self.state.is_lifted
            || matches!(&self.restriction, Restriction::RevokedGrant { description , .. } if description.starts_with("dead letters "))
            || matches!(&self.restriction, Restriction::Denial { scope, .. } if scope.starts_with("key ") && !self.state.is_lifted)
            || setting_suffixes.iter().any(|suffix| attributes::condition_key(&self.restriction, suffix).is_some())
    }
}

/// Identifies a row of an account's configuration, or a pause or warning that has no row. The identification is the
/// same in every cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigItem {
    pub kind: ConfigItemKind,
    /// The name of the bucket, or the part of the row's key after the account.
    pub name: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigItemKind {
    Policy,
    Group,
    User,
    Role,
    IdentityProvider,
    KmsKey,
    Queue,
    Topic,
    BucketAccess,
    Replication,
    Lifecycle,
    AccessKey,
    Notifications,
    BucketTags,
    /// The ACLs of all objects in a bucket. This kind, `ObjectTags` and `KeyDeletion` have no row, and can only be
    /// paused.
    ObjectAcls,
    ObjectTags,
    KeyDeletion,
    /// An alias of a KMS key.
    KeyAlias,
    /// A change of the KMS key or object lock of a bucket or some of its objects may have been lost. This kind has no
    /// row, and is only reported to the operator.
    LostKeyOrLockChange,
    Logging,
    /// An access key or principal kept its access for a while after that access was revoked or restricted. This kind is
    /// only reported to the operator.
    LateRevocation,
    /// Any version in a bucket may have lost its retention or legal hold, so none can be deleted. This kind is always
    /// paused together with `LostKeyOrLockChange`.
    LostObjectLocks,
    /// Some of the account's restrictions were dropped for lack of space, so any policy may be missing a `Deny`
    /// statement. This kind is only reported to the operator.
    DroppedDenyStatements,
    /// A backup may contain changes that the account has lost: see `Restriction::NewerBackup`. The item's name is the
    /// time of the backup.
    NewerBackup,
}

impl ConfigItem {
    pub fn new(kind: ConfigItemKind, name: impl AsRef<[u8]>) -> Self {
        Self { kind, name: name.as_ref().to_vec() }
    }

    pub fn is_webhook(&self) -> bool {
        self.kind == ConfigItemKind::Queue && self.name.starts_with(Queue::WEBHOOK_PREFIX.as_bytes())
    }

    /// Whether the item is the lifecycle rule that expires unsent writes, which had not reached the standby before a
    /// failover.
    pub fn is_unsent_writes_expiry_rule(&self) -> bool {
        self.kind == ConfigItemKind::Lifecycle && crate::unsent::is_hidden_bucket(&String::from_utf8_lossy(&self.name))
    }

    pub fn is_object_acls_or_tags(&self) -> bool {
        matches!(self.kind, ConfigItemKind::ObjectAcls | ConfigItemKind::ObjectTags)
    }

    /// Whether the item sends data out of the account.
    pub fn is_outbound_delivery(&self) -> bool {
        self.kind == ConfigItemKind::Replication || self.is_webhook()
    }
}

/// An item that waits for an operator's confirmation: paused lifecycle rules, a paused replication or webhook, or a
/// reported loss of access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausedItem(pub ConfigItem);

/// The value that a row had before restrictions were applied to it. Kept until the row changes again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginalConfigItem {
    pub item: ConfigItem,
    pub original_value: Option<Bytes>,
}

pub fn load(view: &dyn StateReader, account: AccountId) -> Result<Restrictions, StoreError> {
    load_since(view, account, Timestamp::default())
}

/// Loads the entries that were imposed or applied at or after `past_time`, and that the account's state from that time
/// may therefore not reflect.
pub fn load_since(
    view: &dyn StateReader,
    account: AccountId,
    past_time: Timestamp,
) -> Result<Restrictions, StoreError> {
    let mut entries = Vec::new();
    for (_, stored) in
        scan_account_rows(view, &accounts::row_type_prefix(AccountRowType::Restriction, account), &[], usize::MAX)?
    {
        let StoredRestriction { restriction, state, applied_at } = stored;
        // The `EvictionMarker` entry is rewritten whenever the restrictions exceed their size limit, so ignore when it
        // was applied. Its `imposed_at` is that of the last entry that was evicted.
        let effective_at = if restriction == Restriction::EvictionMarker {
            state.imposed_at
        } else {
            state.imposed_at.max(applied_at)
        };
        if effective_at >= past_time {
            entries.push((restriction, state));
        }
    }

    Ok(entries.into())
}

/// Whether the account lost changes in a failover or recovery that another cell or a backup may still have. If so, even
/// a request that changes nothing here must be recorded as a restriction, because it may withdraw access that those
/// changes grant.
pub fn has_unrecovered_changes(view: &dyn StateReader, account: AccountId) -> Result<bool, StoreError> {
    Ok(unrecovered_changes_since(view, account)?.is_some())
}

/// Returns the time of the earliest failover or recovery whose lost changes are still missing.
pub fn unrecovered_changes_since(view: &dyn StateReader, account: AccountId) -> Result<Option<Timestamp>, StoreError> {
    let unresolved_losses = lost_changes_entries(view, account)?.filter(|loss| !loss.state.is_lifted);
    Ok(unresolved_losses.map(|loss| loss.state.imposed_at.min(loss.applied_at)).min())
}

/// Returns the periods whose changes were lost before `time` and have never been recovered. The cell that served the
/// account at `time` did not have these changes.
pub(crate) fn lost_periods_before(
    view: &dyn StateReader,
    account: AccountId,
    time: Timestamp,
) -> Result<Vec<RangeInclusive<Timestamp>>, StoreError> {
    let unrecovered_losses = lost_changes_entries(view, account)?
        .map(|loss| loss.state)
        .filter(|entry| !entry.is_lifted && entry.imposed_at < time);
    let Some(first_loss_at) = unrecovered_losses.map(|entry| entry.imposed_at).min() else { return Ok(Vec::new()) };

    let mut periods = lost_periods(&load(view, account)?);
    periods.retain(|period| *period.end() >= first_loss_at && *period.end() < time);
    // `periods` can be empty if the entry of a loss was replaced by that of a later loss with the same start time. In
    // that case, assume that any change before the first loss may be missing.
    Ok(if periods.is_empty() { vec![Timestamp::default()..=first_loss_at] } else { periods })
}

/// Returns the periods whose changes may have been lost in a failover or recovery, ordered by their end.
pub(crate) fn lost_periods(restrictions: &Restrictions) -> Vec<RangeInclusive<Timestamp>> {
    let mut periods = Vec::new();
    for (restriction, entry) in restrictions.entries() {
        if let Restriction::LostReplicas(since) = restriction {
            periods.push(*since..=entry.imposed_at);
        }
    }
    periods.sort_by_key(|period| *period.end());
    periods
}

/// Whether the account has ever lost changes in a failover or recovery. If so, its rows may still contain denials that
/// were removed in the lost changes.
pub fn has_ever_lost_changes(view: &dyn StateReader, account: AccountId) -> Result<bool, StoreError> {
    Ok(lost_changes_entries(view, account)?.next().is_some())
}

/// Returns the epoch number to store in new restriction entries, or `None` if the cell does not serve the account.
/// Entries with different epochs do not replace each other. Recovering a cell does not change the account's epoch, so
/// the timestamp of the last data loss is added to the epoch number. This keeps new entries distinct from the lost
/// ones.
pub(crate) fn epoch_for_new_restrictions(
    view: &dyn StateReader,
    account: AccountId,
) -> Result<Option<Epoch>, StoreError> {
    let AccountPresence::Serving { epoch } = crate::move_state::load(view, account)?.presence else { return Ok(None) };
    let last_loss_at = lost_changes_entries(view, account)?.map(|loss| loss.state.imposed_at).max().unwrap_or_default();
    Ok(Some(Epoch(epoch.0 + last_loss_at.0)))
}

pub(crate) fn lost_changes_entries(
    view: &dyn StateReader,
    account: AccountId,
) -> Result<impl Iterator<Item = StoredRestriction>, StoreError> {
    let stored_entries = scan_account_rows::<StoredRestriction>(
        view,
        &keys::restrictions::lost_changes_prefix(account),
        &[],
        usize::MAX,
    )?;
    Ok(stored_entries
        .into_iter()
        .map(|(_, loss)| loss)
        .filter(|loss| matches!(loss.restriction, Restriction::LostChanges { .. })))
}

/// Whether the account has unrecovered changes, or has writes that were recovered after a failover but are not yet
/// merged into their buckets.
pub fn may_have_unsent_writes(view: &dyn StateReader, account: AccountId) -> Result<bool, StoreError> {
    Ok(crate::unsent::hidden_bucket(view, account)?.is_some() || has_unrecovered_changes(view, account)?)
}

pub fn load_restriction_state(
    view: &dyn StateReader,
    account: AccountId,
    restriction: &Restriction,
) -> Result<Option<RestrictionState>, StoreError> {
    Ok(keys::restrictions::entry(account, restriction).get(view)?.map(|stored| stored.state))
}

pub fn paused_config_items(view: &dyn StateReader, account: AccountId) -> Result<Vec<ConfigItem>, StoreError> {
    let paused_rows =
        scan_account_rows(view, &accounts::row_type_prefix(AccountRowType::Paused, account), &[], usize::MAX)?;
    Ok(paused_rows.into_iter().map(|(_, PausedItem(item))| item).collect())
}

pub fn is_paused(
    view: &dyn StateReader,
    account: AccountId,
    kind: ConfigItemKind,
    name: impl AsRef<[u8]>,
) -> Result<bool, StoreError> {
    Ok(keys::restrictions::paused_item(account, &ConfigItem::new(kind, name)).get(view)?.is_some())
}

/// Whether an item of this kind is paused for a bucket. For example, paused object ACLs or tags must not grant access.
pub fn is_bucket_config_paused(
    view: &dyn StateReader,
    bucket: BucketId,
    kind: ConfigItemKind,
) -> Result<bool, StoreError> {
    let Some(state) = keys::buckets::state(bucket).get(view)? else { return Ok(false) };
    is_paused(view, state.owner, kind, state.name)
}

/// Returns the marker that records when an operator resumed tag-based access to a bucket's objects. It is stored as a
/// `Denial` entry, although it is not a `Deny` statement.
pub(crate) fn tag_access_resumed_marker(bucket: &str) -> Restriction {
    Restriction::Denial { scope: format!("confirmed tags of {bucket}"), description: "before".into() }
}

/// Whether the objects that a bucket had at `time` may have had outdated tags, because later changes of those tags were
/// lost.
pub(crate) fn had_outdated_tags(
    view: &dyn StateReader,
    account: AccountId,
    bucket: &str,
    time: Timestamp,
) -> Result<bool, StoreError> {
    let confirmation = load_restriction_state(view, account, &tag_access_resumed_marker(bucket))?;
    let eviction_marker = load_restriction_state(view, account, &Restriction::EvictionMarker)?;
    Ok(confirmation.or(eviction_marker).is_some_and(|entry| time <= entry.imposed_at))
}

/// Whether the item is a webhook whose subscription was removed by a restriction.
pub fn is_removed_webhook(view: &dyn StateReader, account: AccountId, item: &ConfigItem) -> Result<bool, StoreError> {
    let queue = keys::queues::queue(account, &String::from_utf8_lossy(&item.name)).get(view)?;
    Ok(queue.is_some_and(|queue| queue.attributes.iter().any(|(name, _)| name == REMOVED_SUBSCRIPTION_ATTRIBUTE)))
}

/// Whether copying an object between two buckets of the account needs a [`RestrictionCommand::RecordObjectCopy`] first.
pub fn must_record_object_copy(
    view: &dyn StateReader,
    account: AccountId,
    source: &str,
    destination: &str,
) -> Result<bool, StoreError> {
    if is_paused(view, account, ConfigItemKind::ObjectTags, source)? {
        return Ok(!is_paused(view, account, ConfigItemKind::ObjectTags, destination)?);
    }
    let Some(epoch) = epoch_for_new_restrictions(view, account)? else { return Ok(false) };
    Ok(has_unrecovered_changes(view, account)?
        && load_restriction_state(view, account, &Restriction::for_copy_between_buckets(source, destination, epoch))?
            .is_none())
}

pub fn original_config_items(
    view: &dyn StateReader,
    account: AccountId,
) -> Result<Vec<OriginalConfigItem>, StoreError> {
    let original_rows =
        scan_account_rows(view, &accounts::row_type_prefix(AccountRowType::Withdrawn, account), &[], usize::MAX)?;
    Ok(original_rows.into_iter().map(|(_, original)| original).collect())
}

/// Returns up to `max` accounts whose ids are greater than `after` and that have a row of type `tag` in `family`.
pub fn accounts_with_row_type(
    view: &dyn StateReader,
    family: StateColumnFamily,
    tag: u8,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<AccountId>, StoreError> {
    let mut cursor = view.cursor_with_upper_bound(family, &[tag + 1]);
    let mut account_ids: Vec<AccountId> = Vec::new();
    while account_ids.len() < max {
        let next_id = account_ids.last().copied().or(after).map_or(0, |last_account| last_account.value() + 1);
        cursor.seek(&[&[tag][..], &next_id.to_be_bytes()].concat())?;
        let Some((rest, _)) = entry_with_prefix(&*cursor, &[tag]) else { break };
        account_ids.push(accounts::parse_account("a row of an account", rest.get(..8).unwrap_or(rest))?);
    }

    Ok(account_ids)
}
