//! Records the restrictions that follow from reusing the name of a bucket, a queue or a topic.

use super::rows::ItemRow;
use crate::{
    apply::draft::Draft,
    format,
    keys::{self, buckets},
    record::Bucket,
    restrictions::{
        self, Item, ItemKind, StoredRestriction, attributes::OF_RESOURCE, grants::Filter, predecessors, withdrawals,
    },
};
use bulkhead_model::{AccountId, restrictions::Subject};
use bulkhead_replica::StoreError;

/// Precedes the scope of the grants that a deleted bucket or queue had.
pub const DELETED: &str = "deleted ";
/// Among those grants, shows that the bucket may have lacked the default blocks of ACLs and public access.
pub const OWN_SETTINGS: &str = "own settings";

/// The owners and scopes of the resources that the command has created.
pub(super) fn created(draft: &Draft<'_>, rows: &[ItemRow]) -> Result<Vec<(AccountId, String)>, StoreError> {
    let mut created = Vec::new();
    for ((family, key), value) in draft.writes() {
        if *family == buckets::FAMILY
            && buckets::is_by_name(key)
            && let Some(bucket) = value
            && draft.stored(*family, key)?.is_none()
        {
            created.push((format::decode::<Bucket>(bucket)?.owner, format!("bucket {}", buckets::name(&key[1..])?)));
        }
    }
    for row in rows.iter().filter(|row| matches!(row.item.kind, ItemKind::Queue | ItemKind::Topic)) {
        if draft.stored(row.family, &row.key)?.is_none() {
            let kind = if row.item.kind == ItemKind::Queue { "queue" } else { "topic" };
            created.push((row.account, format!("{kind} {}", String::from_utf8_lossy(&row.item.name))));
        }
    }
    Ok(created)
}

/// A `new` resource lacks the grants of a deleted one with its name, which must not come back in its place. Returns the
/// subjects to impose (true) or lift.
pub(super) fn withdraw(
    draft: &mut Draft<'_>,
    account: AccountId,
    new: &str,
) -> Result<Vec<(Subject, bool)>, StoreError> {
    let mut changes = Vec::new();
    let record = restrictions::of(draft.view(), account)?;
    for subject in record.imposed() {
        if subject.scope() == Some(&format!("{new} sources")) {
            changes.push((subject.clone(), false));
        } else if let Some(copy) = predecessors::copy(subject, new).filter(|_| !new.starts_with("topic "))
            && !predecessors::is_new_exception(&record, &copy)
            && let Some(original) = draft.get(&keys::restrictions::entry(account, subject))?
        {
            draft.put(keys::restrictions::entry(account, &copy), &StoredRestriction { subject: copy, ..original });
        }

        if let Subject::Grant { scope, what } = subject
            && let Some(scope) = scope.strip_prefix(DELETED)
            && scope.trim_end_matches(OF_RESOURCE) == new
        {
            let grant = Subject::Grant { scope: scope.into(), what: what.clone() };
            let mut defaults = Filter::default();
            if let Some(name) = new.strip_prefix("bucket ").filter(|_| what == OWN_SETTINGS) {
                defaults.apply(draft, account, &Item::new(ItemKind::BucketAccess, name), None)?;
            }
            changes.extend(withdrawals::between(&[grant].into(), &defaults.seen));
        }
    }
    Ok(changes)
}
