//! Selects the changes of resource tags that count as restrictions. Most tags are only labels, and would fill the
//! account's record.

use super::{rows::ItemRow, untested_keys};
use crate::{
    access::{BucketAccess, Ownership},
    apply::draft::Draft,
    encryption::NamedKeyId,
    format,
    restrictions::{
        self, Item, ItemKind,
        attributes::{self, OF_RESOURCE},
        grants::Filter,
        requests, statements,
    },
};
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::StoreError;
use std::collections::BTreeSet;

/// `None` unless the subject could be a label.
fn condition_key(subject: &Subject) -> Option<String> {
    attributes::key(subject, OF_RESOURCE).filter(|_| !attributes::is_tag_of_identity(subject))
}

/// Turns the new values of tags that no policy tests into hints. The removal of a tag stays, because
/// [`newly_tested_tags`] could not find it later.
pub(super) fn demote_labels(
    draft: &Draft<'_>,
    account: AccountId,
    changes: &mut Vec<(Subject, bool)>,
) -> Result<(), StoreError> {
    let new_values =
        changes.iter().filter(|(subject, is_imposed)| *is_imposed && matches!(subject, Subject::Denial { .. }));
    let keys: BTreeSet<_> = new_values.filter_map(|(subject, _)| condition_key(subject)).collect();
    let mut labels = untested_keys(draft, account, keys)?;
    if !labels.is_empty() {
        let all = restrictions::of(draft.view(), account)?;
        labels.retain(|key| !requests::is_tested_by_sessions(&all, key));
    }

    let labels = select_labels(draft, account, changes.iter().map(|(subject, _)| subject), &labels, Sharing::Policy)?;
    changes.retain_mut(|(subject, is_imposed)| {
        if !*is_imposed || !labels.contains(subject) {
            return true;
        }
        let Subject::Denial { scope, what } = subject.clone() else { return false };
        *subject = Subject::Hint { scope, what };
        true
    });
    Ok(())
}

/// The settings that decide whether a resource counts as shared with other accounts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sharing {
    Policy,
    PolicyOrEnabledAcls,
}

/// The subjects about tags with `untested` keys, except those that another account's policies can test.
pub(super) fn select_labels<'s>(
    draft: &Draft<'_>,
    account: AccountId,
    subjects: impl Iterator<Item = &'s Subject>,
    untested: &BTreeSet<String>,
    sharing: Sharing,
) -> Result<BTreeSet<Subject>, StoreError> {
    let mut labels = BTreeSet::new();
    for subject in subjects.filter(|subject| condition_key(subject).is_some_and(|key| untested.contains(&key))) {
        if let Subject::Grant { scope, .. } | Subject::Denial { scope, .. } = subject
            && !is_shared(draft, account, scope.trim_end_matches(OF_RESOURCE), sharing)?
        {
            labels.insert(subject.clone());
        }
    }
    Ok(labels)
}

fn is_shared(draft: &Draft<'_>, account: AccountId, resource: &str, sharing: Sharing) -> Result<bool, StoreError> {
    let item = match resource.split_once(' ') {
        Some(("bucket", name)) => Some(Item::new(ItemKind::BucketAccess, name)),
        Some(("queue", name)) => Some(Item::new(ItemKind::Queue, name)),
        Some(("topic", name)) => Some(Item::new(ItemKind::Topic, name)),
        Some(("key", id)) => id.parse().ok().map(|NamedKeyId(id)| Item::new(ItemKind::KmsKey, id)),
        _ => None,
    };
    let Some(row) = item.map(|item| ItemRow::of(draft, account, item)).transpose()?.flatten() else { return Ok(false) };

    let Some(value) = draft.now(row.family, &row.key)? else { return Ok(false) };
    if sharing == Sharing::PolicyOrEnabledAcls
        && row.item.kind == ItemKind::BucketAccess
        && format::decode::<BucketAccess>(&value)?.ownership != Ownership::Enforced
    {
        return Ok(true);
    }

    let mut grants = Filter::default();
    grants.apply(draft, account, &row.item, Some(value))?;
    Ok(grants
        .seen
        .iter()
        .any(|one| matches!(one, Subject::Grant { what, .. } if statements::is_for_others(what, account))))
}

/// The current values of the tags that the new or narrowed statements among `changes` test.
pub(super) fn newly_tested_tags(
    draft: &Draft<'_>,
    account: AccountId,
    changes: &[(Subject, bool)],
) -> Result<Vec<Subject>, StoreError> {
    let mut statements = String::new();
    for (subject, is_imposed) in changes {
        if let (Subject::Denial { what, .. } | Subject::Remainder { what, .. }, true)
        | (Subject::Grant { what, .. }, false) = (subject, is_imposed)
            && what.starts_with(['{', '['])
        {
            statements += &what.to_ascii_lowercase();
        }
    }
    if !statements.contains("tag/") && !statements.contains("aliases") {
        return Ok(Vec::new());
    }

    let mut current = Filter::default();
    for ItemRow { item, family, key, .. } in ItemRow::all(draft, account)? {
        if !matches!(item.kind, ItemKind::User | ItemKind::Group | ItemKind::Role | ItemKind::AccessKey) {
            current.apply(draft, account, &item, draft.now(family, &key)?)?;
        }
    }

    let values = current.seen.into_iter().filter(|subject| matches!(subject, Subject::Denial { .. }));
    Ok(values.filter(|subject| condition_key(subject).is_some_and(|key| statements.contains(&key))).collect())
}

/// Records values that tags already had. Their entries are backdated, so that they override no unsent change.
pub(super) fn record_existing(record: &mut Restrictions, values: Vec<Subject>, now: Timestamp) {
    let first_gap = restrictions::gaps(record).iter().map(|gap| *gap.start()).min();
    let last_changes = attributes::last_changes(record, &values);

    for (value, changed) in values.into_iter().zip(last_changes) {
        if record.is_imposed(&value) != Some(true) {
            record.impose(value, changed.or(first_gap).unwrap_or(now));
        }
    }
}
