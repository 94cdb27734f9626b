//! Ensures that a failover or restore does not disable the settings that protect data: versioning, object lock, the
//! blocking of SSE-C, and the retention of the undo log. Also pauses lifecycle rules that the tenant has since changed,
//! and repeats what an operator did to the history of a bucket.
//!
//! Each change of such a setting is recorded as a `Restriction::Denial`, which survives the recovery, although nothing
//! is denied: its scope names the setting, and its text is the value as JSON. After a recovery, the latest value is
//! applied again unless it would weaken the protection. A *safeguard* is a bucket setting that rejects or protects
//! writes.

use super::{impose, objects, update};
use crate::{
    account_scan,
    apply::{ApplyResult, bucket_history, buckets, scheduled_deletions, transaction::Transaction, undo, usage},
    command::{BucketChange, Rejection},
    format::{V15, V16},
    keys,
    record::{Bucket, BucketId},
    restrictions::{
        self, ConfigItem, ConfigItemKind,
        attributes::{
            self, ALL_TAGS_PLACEHOLDER, CUSTOMER_KEYS_SUFFIX, LIFECYCLE_SUFFIX, OBJECT_LOCK_SUFFIX, UNDO_DAYS_SUFFIX,
            VERSIONING_SUFFIX,
        },
        request_restrictions,
        safeguards::BucketSafeguard,
        withdrawals::Withdrawals,
    },
    undo::bucket_history::Erasure,
    version::{ObjectLockConfig, Versioning},
};
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StoreError;
use serde::{Serialize, de::DeserializeOwned};

/// The scope of a change to a bucket's history consists of this prefix, the bucket's name, a space and a suffix.
const HISTORY_SCOPE_PREFIX: &str = "history of ";
const ERASURE_SUFFIX: &str = ":erased";

/// Applies a tenant's change to a bucket. If it sets one of the protective settings, records the new value.
pub fn change_bucket(transaction: &mut Transaction<'_>, id: BucketId, change: BucketChange) -> ApplyResult {
    let state = usage::load_bucket_state(transaction, id)?;
    let row = keys::buckets::by_name(&state.name);
    let old_bucket = transaction.get(&row)?.ok_or(Rejection::NoSuchBucket)?;

    // Record a setting even if the request leaves it unchanged, because the request must still override an earlier
    // change that was lost in a failover.
    let sets_versioning = matches!(change, BucketChange::Versioning { .. });
    let sets_lock = matches!(change, BucketChange::ObjectLock { .. });
    let blocks_customer_keys = matches!(change, BucketChange::Encryption { allows_customer_keys: Some(false), .. });
    let tag_restrictions = tag_change_restrictions(&state.name, &change);
    let is_missing_changes = restrictions::has_unrecovered_changes(transaction.view_before_command(), state.owner)?;
    let may_override_lost_kms_default =
        is_missing_changes && matches!(change, BucketChange::Encryption { default: Some(_), .. });
    if is_missing_changes && !tag_restrictions.is_empty() {
        impose(transaction, state.owner, tag_restrictions)?;
    }

    let response = buckets::change(transaction, id, change)?;
    track_safeguards(transaction, &state.name, &old_bucket)?;

    let Bucket { mode, encryption, owner, .. } = transaction.get(&row)?.ok_or(Rejection::NoSuchBucket)?;
    let scope = |setting_suffix| setting_scope(&state.name, &old_bucket, setting_suffix);
    if sets_versioning {
        record_setting(transaction, owner, scope(VERSIONING_SUFFIX), &mode.versioning)?;
    }
    if sets_lock {
        record_setting(transaction, owner, scope(OBJECT_LOCK_SUFFIX), &mode.object_lock)?;
    }
    if blocks_customer_keys || encryption.allows_customer_keys != old_bucket.encryption.allows_customer_keys {
        record_setting(transaction, owner, scope(CUSTOMER_KEYS_SUFFIX), &encryption.allows_customer_keys)?;
    }
    if encryption.has_default_kms_key()
        && (may_override_lost_kms_default
            || encryption.default_encryption.key != old_bucket.encryption.default_encryption.key)
    {
        objects::record_bucket_restrictions(transaction, &state, [ConfigItemKind::LostKeyOrLockChange])?;
    }
    Ok(response)
}

/// Records a restriction if the command has changed or removed one of a bucket's lifecycle rules.
pub(super) fn track_lifecycle_rules(transaction: &mut Transaction<'_>, name: &str) -> Result<(), StoreError> {
    let Some(bucket) = transaction.get(&keys::buckets::by_name(name))? else { return Ok(()) };
    let row = keys::buckets::lifecycle(bucket.id);
    let [old_rules, new_rules] = [row.get(transaction.view_before_command())?, transaction.get(&row)?]
        .map(|lifecycle| lifecycle.map(|lifecycle| lifecycle.rules).unwrap_or_default());

    if old_rules.iter().any(|rule| !new_rules.contains(rule)) {
        record_setting(transaction, bucket.owner, setting_scope(name, &bucket, LIFECYCLE_SUFFIX), &())?;
    }
    Ok(())
}

/// Records that a bucket was created with object lock, in case an earlier bucket of the same name is restored.
pub fn track_bucket_creation(transaction: &mut Transaction<'_>, name: &str) -> ApplyResult<()> {
    let row = keys::buckets::by_name(name);
    match transaction.get(&row)? {
        Some(bucket) if bucket.mode.object_lock.is_some() && row.get(transaction.view_before_command())?.is_none() => {
            Ok(record_setting(
                transaction,
                bucket.owner,
                setting_scope(name, &bucket, OBJECT_LOCK_SUFFIX),
                &bucket.mode.object_lock,
            )?)
        }
        Some(_) | None => Ok(()),
    }
}

fn tag_change_restrictions(bucket: &str, change: &BucketChange) -> Vec<Restriction> {
    let resource = format!("bucket {bucket}");
    if let BucketChange::MergeTags { put, remove } = change {
        [request_restrictions::for_tags_set(&resource, put), request_restrictions::for_tags_removed(&resource, remove)]
            .concat()
    } else if let BucketChange::Tags(tags) = change {
        [
            request_restrictions::for_tags_set(&resource, tags),
            request_restrictions::for_tags_removed(&resource, &[ALL_TAGS_PLACEHOLDER.into()]),
        ]
        .concat()
    } else {
        Vec::new()
    }
}

/// Sets and records the retention of the account's undo log. `None` selects the cell's default.
pub fn change_undo_days(transaction: &mut Transaction<'_>, account: AccountId, days: Option<u16>) -> ApplyResult<()> {
    undo::set_retention_days(transaction, account, days)?;
    Ok(record_setting(transaction, account, UNDO_DAYS_SUFFIX.into(), &days)?)
}

pub fn record_bucket_undo_days(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: &str,
    days: Option<u16>,
) -> Result<(), StoreError> {
    record_setting(transaction, account, format!("{HISTORY_SCOPE_PREFIX}{bucket} {UNDO_DAYS_SUFFIX}"), &days)
}

/// Records an erasure as an indirect denial, so that many erasures cannot evict a revocation.
pub fn record_erasure(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: &str,
    erasure: &Erasure,
) -> Result<(), StoreError> {
    let scope = format!("{HISTORY_SCOPE_PREFIX}{bucket} {ERASURE_SUFFIX}");
    let description = serde_json::to_string(erasure).expect("an erasure can always be serialized");
    impose(transaction, account, [Restriction::IndirectDenial { scope, description }])
}

/// Repeats the erasures and the latest retention periods of buckets that `new_restrictions` record.
fn reapply_bucket_histories(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    new_restrictions: &Restrictions,
    changes: &Withdrawals,
) -> Result<(), StoreError> {
    for restriction in new_restrictions.imposed() {
        let (Restriction::Denial { scope, description } | Restriction::IndirectDenial { scope, description }) =
            restriction
        else {
            continue;
        };

        let bucket_and_suffix = scope.strip_prefix(HISTORY_SCOPE_PREFIX).and_then(|rest| rest.split_once(' '));
        if let Some((bucket, ERASURE_SUFFIX)) = bucket_and_suffix
            && let Ok(erasure) = serde_json::from_str(description)
        {
            bucket_history::erase(transaction, account, bucket, erasure)?;
        } else if let Some((bucket, UNDO_DAYS_SUFFIX)) = bucket_and_suffix
            && let Some(days) = latest_setting_value(changes, scope)
        {
            bucket_history::set_days(transaction, account, bucket, days)?;
        }
    }

    Ok(())
}

/// Reapplies the settings that `new_restrictions` record, unless a later change has replaced them.
pub(super) fn reapply_settings(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    new_restrictions: &Restrictions,
) -> ApplyResult<()> {
    let changes = latest_setting_changes(transaction, account, new_restrictions)?;
    if transaction.cell_format >= V16 {
        reapply_bucket_histories(transaction, account, new_restrictions, &changes)?;
    }
    if changes.is_empty() {
        return Ok(());
    }

    if let Some(days) = latest_setting_value::<Option<u16>>(&changes, UNDO_DAYS_SUFFIX) {
        let default_days = transaction.cell_state.undo_logs.default_days;
        if days.unwrap_or(default_days)
            > transaction.get(&keys::accounts::undo_days(account))?.map_or(default_days, |account_days| account_days.0)
        {
            undo::set_retention_days(transaction, account, days)?;
        }
    }

    for (name, bucket) in account_scan::buckets(transaction.view_before_command(), account)? {
        if latest_setting_value::<()>(&changes, &setting_scope(&name, &bucket, LIFECYCLE_SUFFIX)).is_some() {
            scheduled_deletions::pause_bucket_lifecycle_rules(transaction, bucket.id)?;
        }
        reapply_bucket_settings(transaction, &changes, &name, &bucket)?;

        let created_at = bucket.created_at;
        let same_name_scopes =
            |setting_suffix| scopes_of_same_name_buckets(new_restrictions, &name, created_at, setting_suffix);
        if same_name_scopes(CUSTOMER_KEYS_SUFFIX).any(|scope| latest_setting_value(&changes, scope) == Some(false)) {
            buckets::change(
                transaction,
                bucket.id,
                BucketChange::Encryption { default: None, allows_customer_keys: Some(false) },
            )?;
        }

        // Another bucket of this name had versioning or object lock. Enable only versioning, and list the bucket for an
        // operator's review. Object lock is irreversible, so that decision is left to the tenant.
        if same_name_scopes(VERSIONING_SUFFIX).chain(same_name_scopes(OBJECT_LOCK_SUFFIX)).next().is_some() {
            buckets::change(transaction, bucket.id, BucketChange::Versioning { enabled: true })?;
            objects::pause_items(
                transaction,
                account,
                vec![ConfigItem::new(ConfigItemKind::LostKeyOrLockChange, &name)],
            )?;
        }
    }

    Ok(())
}

/// Returns the scopes (keys) of the entries that record this setting for other buckets with the same name, if they were
/// recorded after this bucket was created.
fn scopes_of_same_name_buckets<'r>(
    entries: &'r Restrictions,
    name: &'r str,
    created_at: Timestamp,
    setting_suffix: &'r str,
) -> impl Iterator<Item = &'r String> {
    entries.entries().filter_map(move |(restriction, entry)| {
        let Restriction::Denial { scope, .. } = restriction else { return None };
        let other_created_ms: u64 =
            scope.strip_suffix(setting_suffix)?.strip_prefix(&format!("bucket {name} "))?.parse().ok()?;
        (other_created_ms != created_at.0 && entry.imposed_at > created_at).then_some(scope)
    })
}

/// Returns whether the tenant has blocked SSE-C for a bucket at any time after `target_time`, and has not allowed it
/// again. `past_bucket` is the bucket's record at `target_time`.
pub fn has_blocked_customer_keys(
    transaction: &Transaction<'_>,
    name: &str,
    past_bucket: &Bucket,
    target_time: Timestamp,
) -> ApplyResult<bool> {
    let recent_restrictions =
        restrictions::load_since(transaction.view_before_command(), past_bucket.owner, target_time)?;
    let changes = latest_setting_changes(transaction, past_bucket.owner, &recent_restrictions)?;

    let own_scope = setting_scope(name, past_bucket, CUSTOMER_KEYS_SUFFIX);
    Ok(scopes_of_same_name_buckets(&recent_restrictions, name, past_bucket.created_at, CUSTOMER_KEYS_SUFFIX)
        .chain([&own_scope])
        .any(|scope| latest_setting_value(&changes, scope) == Some(false)))
}

fn reapply_bucket_settings(
    transaction: &mut Transaction<'_>,
    changes: &Withdrawals,
    name: &str,
    bucket: &Bucket,
) -> ApplyResult<()> {
    let versioning: Option<Versioning> = latest_setting_value(changes, &setting_scope(name, bucket, VERSIONING_SUFFIX));
    let lock: Option<ObjectLockConfig> =
        latest_setting_value(changes, &setting_scope(name, bucket, OBJECT_LOCK_SUFFIX));
    let allows_customer_keys: Option<bool> =
        latest_setting_value(changes, &setting_scope(name, bucket, CUSTOMER_KEYS_SUFFIX));

    if versioning == Some(Versioning::Enabled) || lock.is_some() {
        buckets::change(transaction, bucket.id, BucketChange::Versioning { enabled: true })?;
    }
    if let Some(ObjectLockConfig { default_retention }) = lock {
        buckets::change(transaction, bucket.id, BucketChange::ObjectLock { default_retention })?;
    }
    if allows_customer_keys == Some(false) {
        buckets::change(transaction, bucket.id, BucketChange::Encryption { default: None, allows_customer_keys })?;
    }
    Ok(())
}

/// Lists for an operator's review the buckets that accepted writes before this cell learned of their safeguards. Their
/// objects may have been overwritten, or written without the default retention or with SSE-C.
pub(super) fn report_late_safeguards(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    new_restrictions: &Restrictions,
) -> ApplyResult<()> {
    let mut items = Vec::new();
    for safeguard in
        [BucketSafeguard::Versioning, BucketSafeguard::DefaultRetention, BucketSafeguard::BlockCustomerKeys]
    {
        items.extend(
            safeguard
                .enabled_buckets(new_restrictions)
                .map(|(name, _)| ConfigItem::new(ConfigItemKind::LostKeyOrLockChange, name)),
        );
    }

    items.extend(
        BucketSafeguard::DefaultRetention
            .enabled_buckets(new_restrictions)
            .map(|(name, _)| ConfigItem::new(ConfigItemKind::LostObjectLocks, name)),
    );

    Ok(objects::pause_items(transaction, account, items)?)
}

/// Records the safeguards that the command has enabled or disabled. `old_bucket` is the bucket's record before the
/// command.
fn track_safeguards(transaction: &mut Transaction<'_>, name: &str, old_bucket: &Bucket) -> ApplyResult<()> {
    let epoch = restrictions::epoch_for_new_restrictions(transaction.view_before_command(), old_bucket.owner)?;
    let Some(epoch) = epoch.filter(|_| transaction.cell_format >= V15 && !old_bucket.owner.is_reserved_for_testing())
    else {
        return Ok(());
    };

    let new_bucket = transaction.get(&keys::buckets::by_name(name))?.ok_or(Rejection::NoSuchBucket)?;
    let old_access = keys::buckets::access(old_bucket.id).get(transaction.view_before_command())?.unwrap_or_default();
    let new_access = transaction.get(&keys::buckets::access(old_bucket.id))?.unwrap_or_default();

    for safeguard in BucketSafeguard::ALL {
        let is_on = safeguard.is_on(&new_bucket, &new_access);
        let has_new_retention_period = safeguard == BucketSafeguard::DefaultRetention
            && new_bucket.mode.object_lock != old_bucket.mode.object_lock;
        if has_new_retention_period || is_on != safeguard.is_on(old_bucket, &old_access) {
            let now = super::imposition_time(transaction, old_bucket.owner)?;
            update(transaction, old_bucket.owner, |account_restrictions| {
                safeguard.record_setting(account_restrictions, name, is_on, epoch, now)
            })?;
        }
    }

    Ok(())
}

fn latest_setting_changes(
    transaction: &Transaction<'_>,
    account: AccountId,
    selected_restrictions: &Restrictions,
) -> ApplyResult<Withdrawals> {
    let all_restrictions =
        restrictions::load(transaction.view_before_command(), account)?.merge_at(selected_restrictions, None);
    Ok(Withdrawals::new(&attributes::without_superseded_entries(selected_restrictions, &all_restrictions)))
}

/// Returns the scope (key) under which a bucket setting is recorded. It includes the creation time, to distinguish the
/// bucket from others that have had the same name.
fn setting_scope(name: &str, bucket: &Bucket, setting_suffix: &str) -> String {
    format!("bucket {name} {}{setting_suffix}", bucket.created_at.0)
}

fn record_setting(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    scope: String,
    value: &impl Serialize,
) -> Result<(), StoreError> {
    if transaction.cell_format < V15 || account.is_reserved_for_testing() {
        return Ok(());
    }

    let json = serde_json::to_string(value).expect("a setting can always be serialized");
    impose(transaction, account, [Restriction::Denial { scope, description: json }])
}

fn latest_setting_value<T: DeserializeOwned>(changes: &Withdrawals, scope: &str) -> Option<T> {
    changes.imposed_denials(scope).find_map(|value| serde_json::from_str(value).ok())
}
