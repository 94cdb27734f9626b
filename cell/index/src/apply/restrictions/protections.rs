//! Keeps the settings that protect data through a recovery: versioning, object lock, the block of SSE-C, and the
//! retention of the undo log. Lifecycle rules that were changed are paused.
//!
//! Each entry has a setting's value as JSON. The latest value applies, unless it would switch the protection off.

use super::{impose, objects, update};
use crate::{
    apply::{Decision, buckets, draft::Draft, timers, undo, usage},
    command::{BucketChange, Refusal},
    copy,
    format::V15,
    keys,
    record::{Bucket, BucketId},
    restrictions::{
        self, Item, ItemKind,
        attributes::{self, CUSTOMER_KEYS, LIFECYCLE, OBJECT_LOCK, OTHER_TAGS, UNDO_DAYS, VERSIONING},
        guards::Guard,
        requests,
        withdrawals::Withdrawals,
    },
    version::{ObjectLock, Versioning},
};
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::StoreError;
use serde::{Serialize, de::DeserializeOwned};

/// Applies a tenant's change of a bucket, and records the settings that protect its objects.
pub fn change_bucket(draft: &mut Draft<'_>, id: BucketId, change: BucketChange) -> Decision {
    let state = usage::bucket(draft, id)?;
    let row = keys::buckets::by_name(&state.name);
    let before = draft.get(&row)?.ok_or(Refusal::NoSuchBucket)?;

    // An unchanged value still overrides an unsent one.
    let sets_versioning = matches!(change, BucketChange::Versioning { .. });
    let sets_lock = matches!(change, BucketChange::ObjectLock { .. });
    let blocks_customer_keys = matches!(change, BucketChange::Encryption { allows_customer_keys: Some(false), .. });
    let tags = stated_tags(&state.name, &change);
    let lacks_changes = restrictions::lacks_changes(draft.view(), state.owner)?;
    let overrides_key = lacks_changes && matches!(change, BucketChange::Encryption { default: Some(_), .. });
    if lacks_changes && !tags.is_empty() {
        impose(draft, state.owner, tags)?;
    }

    let done = buckets::change(draft, id, change)?;
    track_guards(draft, &state.name, &before)?;

    let Bucket { mode, encryption, owner, .. } = draft.get(&row)?.ok_or(Refusal::NoSuchBucket)?;
    let scope = |setting| scope(&state.name, &before, setting);
    if sets_versioning {
        record(draft, owner, scope(VERSIONING), &mode.versioning)?;
    }
    if sets_lock {
        record(draft, owner, scope(OBJECT_LOCK), &mode.object_lock)?;
    }
    if blocks_customer_keys || encryption.allows_customer_keys != before.encryption.allows_customer_keys {
        record(draft, owner, scope(CUSTOMER_KEYS), &encryption.allows_customer_keys)?;
    }
    if encryption.has_default_key() && (overrides_key || encryption.default.key != before.encryption.default.key) {
        objects::track(draft, &state, [ItemKind::ObjectProtection])?;
    }
    Ok(done)
}

/// Records that the command has changed or removed one of a bucket's lifecycle rules, if it has.
pub(super) fn track_rules(draft: &mut Draft<'_>, name: &str) -> Result<(), StoreError> {
    let Some(bucket) = draft.get(&keys::buckets::by_name(name))? else { return Ok(()) };
    let row = keys::buckets::lifecycle(bucket.id);
    let [before, after] =
        [row.get(draft.view())?, draft.get(&row)?].map(|lifecycle| lifecycle.map(|all| all.rules).unwrap_or_default());

    if before.iter().any(|rule| !after.contains(rule)) {
        record(draft, bucket.owner, scope(name, &bucket, LIFECYCLE), &())?;
    }
    Ok(())
}

/// Records that a bucket was created with object lock, in case an earlier one with its name comes back.
pub fn track_creation(draft: &mut Draft<'_>, name: &str) -> Decision<()> {
    let row = keys::buckets::by_name(name);
    match draft.get(&row)? {
        Some(bucket) if bucket.mode.object_lock.is_some() && row.get(draft.view())?.is_none() => {
            Ok(record(draft, bucket.owner, scope(name, &bucket, OBJECT_LOCK), &bucket.mode.object_lock)?)
        }
        Some(_) | None => Ok(()),
    }
}

fn stated_tags(bucket: &str, change: &BucketChange) -> Vec<Subject> {
    let resource = format!("bucket {bucket}");
    if let BucketChange::MergeTags { put, remove } = change {
        [requests::tags_set(&resource, put), requests::tags_removed(&resource, remove)].concat()
    } else if let BucketChange::Tags(tags) = change {
        [requests::tags_set(&resource, tags), requests::tags_removed(&resource, &[OTHER_TAGS.into()])].concat()
    } else {
        Vec::new()
    }
}

/// `None` selects the cell's default.
pub fn change_undo_days(draft: &mut Draft<'_>, account: AccountId, days: Option<u16>) -> Decision<()> {
    undo::set_days(draft, account, days)?;
    Ok(record(draft, account, UNDO_DAYS.into(), &days)?)
}

/// Repeats the changes in `new` that no later one has replaced.
pub(super) fn restrict(draft: &mut Draft<'_>, account: AccountId, new: &Restrictions) -> Decision<()> {
    let changes = current_changes(draft, account, new)?;
    if changes.is_empty() {
        return Ok(());
    }

    if let Some(days) = latest::<Option<u16>>(&changes, UNDO_DAYS) {
        let default = draft.cell.undo.days;
        if days.unwrap_or(default) > draft.get(&keys::accounts::undo_days(account))?.map_or(default, |own| own.0) {
            undo::set_days(draft, account, days)?;
        }
    }

    for (name, bucket) in copy::buckets(draft.view(), account)? {
        if latest::<()>(&changes, &scope(&name, &bucket, LIFECYCLE)).is_some() {
            timers::pause_rules_of(draft, bucket.id)?;
        }
        protect_bucket(draft, &changes, &name, &bucket)?;

        let created = bucket.created;
        let of_namesakes = |setting| scopes_of_namesakes(new, &name, created, setting);
        if of_namesakes(CUSTOMER_KEYS).any(|scope| latest(&changes, scope) == Some(false)) {
            buckets::change(
                draft,
                bucket.id,
                BucketChange::Encryption { default: None, allows_customer_keys: Some(false) },
            )?;
        }

        // Object lock cannot be switched off again, so the tenant decides whether this bucket gets it.
        if of_namesakes(VERSIONING).chain(of_namesakes(OBJECT_LOCK)).next().is_some() {
            buckets::change(draft, bucket.id, BucketChange::Versioning { enabled: true })?;
            objects::pause(draft, account, vec![Item::new(ItemKind::ObjectProtection, &name)])?;
        }
    }
    Ok(())
}

/// The scopes of a setting in other buckets of this name, if it was changed after this one was created.
fn scopes_of_namesakes<'r>(
    entries: &'r Restrictions,
    name: &'r str,
    created: Timestamp,
    setting: &'r str,
) -> impl Iterator<Item = &'r String> {
    entries.entries().filter_map(move |(subject, entry)| {
        let Subject::Denial { scope, .. } = subject else { return None };
        let other: u64 = scope.strip_suffix(setting)?.strip_prefix(&format!("bucket {name} "))?.parse().ok()?;
        (other != created.0 && entry.imposed > created).then_some(scope)
    })
}

/// Whether a bucket has blocked SSE-C since `target`. `past` is its record at that time.
pub fn has_blocked_customer_keys(draft: &Draft<'_>, name: &str, past: &Bucket, target: Timestamp) -> Decision<bool> {
    let since = restrictions::since(draft.view(), past.owner, target)?;
    let changes = current_changes(draft, past.owner, &since)?;

    let own = scope(name, past, CUSTOMER_KEYS);
    Ok(scopes_of_namesakes(&since, name, past.created, CUSTOMER_KEYS)
        .chain([&own])
        .any(|scope| latest(&changes, scope) == Some(false)))
}

fn protect_bucket(draft: &mut Draft<'_>, changes: &Withdrawals, name: &str, bucket: &Bucket) -> Decision<()> {
    let versioning: Option<Versioning> = latest(changes, &scope(name, bucket, VERSIONING));
    let lock: Option<ObjectLock> = latest(changes, &scope(name, bucket, OBJECT_LOCK));
    let allows_customer_keys: Option<bool> = latest(changes, &scope(name, bucket, CUSTOMER_KEYS));

    if versioning == Some(Versioning::Enabled) || lock.is_some() {
        buckets::change(draft, bucket.id, BucketChange::Versioning { enabled: true })?;
    }
    if let Some(ObjectLock { default }) = lock {
        buckets::change(draft, bucket.id, BucketChange::ObjectLock { default })?;
    }
    if allows_customer_keys == Some(false) {
        buckets::change(draft, bucket.id, BucketChange::Encryption { default: None, allows_customer_keys })?;
    }
    Ok(())
}

/// Lists the buckets whose objects may have been overwritten, or written without their retention or with an unknown key.
pub(super) fn report_late_guards(draft: &mut Draft<'_>, account: AccountId, new: &Restrictions) -> Decision<()> {
    let mut items = Vec::new();
    for guard in [Guard::Versioning, Guard::DefaultRetention, Guard::BlockCustomerKeys] {
        items.extend(guard.buckets(new).map(|(name, _)| Item::new(ItemKind::ObjectProtection, name)));
    }
    items.extend(Guard::DefaultRetention.buckets(new).map(|(name, _)| Item::new(ItemKind::ObjectLocks, name)));
    Ok(objects::pause(draft, account, items)?)
}

/// Records the guards that the command has switched on or off. `before` is the bucket's record before the command.
fn track_guards(draft: &mut Draft<'_>, name: &str, before: &Bucket) -> Decision<()> {
    let epoch = restrictions::recording_epoch(draft.view(), before.owner)?;
    let Some(epoch) = epoch.filter(|_| draft.cell_format >= V15 && !before.owner.is_reserved()) else { return Ok(()) };

    let after = draft.get(&keys::buckets::by_name(name))?.ok_or(Refusal::NoSuchBucket)?;
    let old_access = keys::buckets::access(before.id).get(draft.view())?.unwrap_or_default();
    let new_access = draft.get(&keys::buckets::access(before.id))?.unwrap_or_default();
    let now = draft.time();

    for guard in Guard::ALL {
        let is_on = guard.is_on(&after, &new_access);
        let has_new_period = guard == Guard::DefaultRetention && after.mode.object_lock != before.mode.object_lock;
        if has_new_period || is_on != guard.is_on(before, &old_access) {
            update(draft, before.owner, |record| guard.set(record, name, is_on, epoch, now))?;
        }
    }
    Ok(())
}

fn current_changes(draft: &Draft<'_>, account: AccountId, selected: &Restrictions) -> Decision<Withdrawals> {
    let all = restrictions::of(draft.view(), account)?.merge(selected);
    Ok(Withdrawals::new(&attributes::without_replaced(selected, &all)))
}

/// The time of creation distinguishes the bucket from others that have had its name.
fn scope(name: &str, bucket: &Bucket, setting: &str) -> String {
    format!("bucket {name} {}{setting}", bucket.created.0)
}

fn record(draft: &mut Draft<'_>, account: AccountId, scope: String, value: &impl Serialize) -> Result<(), StoreError> {
    if draft.cell_format < V15 || account.is_reserved() {
        return Ok(());
    }

    let what = serde_json::to_string(value).expect("plain data");
    impose(draft, account, [Subject::Denial { scope, what }])
}

fn latest<T: DeserializeOwned>(changes: &Withdrawals, scope: &str) -> Option<T> {
    changes.denials(scope).find_map(|value| serde_json::from_str(value).ok())
}
