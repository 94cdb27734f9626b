//! Keeps a bucket's versioning and object lock through a recovery, and pauses lifecycle rules that were changed. The
//! earlier settings would destroy versions that the tenant expects to be kept.

use super::{objects, update};
use crate::{
    apply::{Decision, buckets, draft::Draft, timers, usage},
    command::{BucketChange, Refusal},
    copy,
    format::V15,
    keys,
    record::{Bucket, BucketId},
    restrictions::{
        self, ItemKind,
        attributes::{self, LIFECYCLE, OBJECT_LOCK, VERSIONING},
        withdrawals::Withdrawals,
    },
    version::{ObjectLock, Versioning},
};
use bulkhead_model::{
    AccountId,
    restrictions::{Restrictions, Subject},
};
use serde::{Serialize, de::DeserializeOwned};

/// Applies a tenant's change of a bucket, and records the settings that protect its objects.
pub fn change_bucket(draft: &mut Draft<'_>, id: BucketId, change: BucketChange) -> Decision {
    let state = usage::bucket(draft, id)?;
    let row = keys::buckets::by_name(&state.name);
    let before = draft.get(&row)?.ok_or(Refusal::NoSuchBucket)?;
    let old_rules = draft.get(&keys::buckets::lifecycle(id))?.map(|lifecycle| lifecycle.rules).unwrap_or_default();
    let removes_rule =
        matches!(&change, BucketChange::Lifecycle { rules, .. } if old_rules.iter().any(|old| !rules.contains(old)));

    let done = buckets::change(draft, id, change)?;
    let after = draft.get(&row)?.ok_or(Refusal::NoSuchBucket)?;
    if draft.cell_format < V15 || state.owner.is_reserved() {
        return Ok(done);
    }

    if removes_rule {
        record(draft, state.owner, scope(&state.name, &after, LIFECYCLE), &())?;
    }
    if after.mode.versioning != before.mode.versioning {
        record(draft, state.owner, scope(&state.name, &after, VERSIONING), &after.mode.versioning)?;
    }
    if after.mode.object_lock != before.mode.object_lock {
        record(draft, state.owner, scope(&state.name, &after, OBJECT_LOCK), &after.mode.object_lock)?;
    }
    if after.encryption.has_default_key() && after.encryption.default.key != before.encryption.default.key {
        objects::track(draft, &state, [ItemKind::ObjectProtection])?;
    }
    Ok(done)
}

/// Repeats the changes in `new` that no later one has replaced. Versioning is never suspended.
pub(super) fn restrict(draft: &mut Draft<'_>, account: AccountId, new: &Restrictions) -> Decision<()> {
    let all = restrictions::of(draft.view(), account)?.merge(new);
    let changes = Withdrawals::new(&attributes::without_replaced(new, &all));
    if changes.is_empty() {
        return Ok(());
    }

    for (name, bucket) in copy::buckets(draft.view(), account)? {
        let versioning: Option<Versioning> = latest(&changes, &scope(&name, &bucket, VERSIONING));
        let lock: Option<ObjectLock> = latest(&changes, &scope(&name, &bucket, OBJECT_LOCK));

        if changes.denials(&scope(&name, &bucket, LIFECYCLE)).next().is_some() {
            timers::pause_rules_of(draft, bucket.id)?;
        }
        if versioning == Some(Versioning::Enabled) || lock.is_some() {
            buckets::change(draft, bucket.id, BucketChange::Versioning { enabled: true })?;
        }
        if let Some(ObjectLock { default }) = lock {
            buckets::change(draft, bucket.id, BucketChange::ObjectLock { default })?;
        }
    }
    Ok(())
}

/// The time of creation distinguishes the bucket from others that have had its name.
fn scope(name: &str, bucket: &Bucket, setting: &str) -> String {
    format!("bucket {name} {}{setting}", bucket.created.0)
}

fn record(draft: &mut Draft<'_>, account: AccountId, scope: String, value: &impl Serialize) -> Decision<()> {
    let what = serde_json::to_string(value).expect("plain data");
    let now = draft.time();
    Ok(update(draft, account, |record| record.impose(Subject::Denial { scope, what }, now))?)
}

fn latest<T: DeserializeOwned>(changes: &Withdrawals, scope: &str) -> Option<T> {
    changes.denials(scope).find_map(|value| serde_json::from_str(value).ok())
}
