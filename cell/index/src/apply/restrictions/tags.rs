//! Selects the changes of resource tags that count as restrictions. Most tags are only labels, and would fill the
//! account's record.

use super::{rows::ItemRow, untested_keys};
use crate::{
    apply::draft::Draft,
    encryption::NamedKeyId,
    restrictions::{
        self, Item, ItemKind,
        attributes::{self, OF_RESOURCE},
        grants::Filter,
        requests, statements, texts,
        triggered::Attribute,
    },
};
use bulkhead_model::{
    AccountId,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::StoreError;
use std::collections::BTreeSet;

fn condition_key(subject: &Subject) -> Option<String> {
    attributes::key(subject, OF_RESOURCE)
}

/// Drops the new values of tags that no policy tests. The removal of a tag stays, because [`newly_tested_tags`] could
/// not find it later.
pub(super) fn drop_labels(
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

    let dropped = select_labels(draft, account, changes.iter().map(|(subject, _)| subject), &labels)?;
    changes.retain(|(subject, is_imposed)| !is_imposed || !dropped.contains(subject));
    Ok(())
}

/// The subjects about tags with `untested` keys, except those that another account's policies can test.
pub(super) fn select_labels<'s>(
    draft: &Draft<'_>,
    account: AccountId,
    subjects: impl Iterator<Item = &'s Subject>,
    untested: &BTreeSet<String>,
) -> Result<BTreeSet<Subject>, StoreError> {
    let mut labels = BTreeSet::new();
    for subject in subjects.filter(|subject| condition_key(subject).is_some_and(|key| untested.contains(&key))) {
        if let Subject::Grant { scope, .. } | Subject::Denial { scope, .. } = subject
            && !is_shared(draft, account, scope.trim_end_matches(OF_RESOURCE))?
        {
            labels.insert(subject.clone());
        }
    }
    Ok(labels)
}

/// Whether the policy or ACL of a resource grants something to another account.
fn is_shared(draft: &Draft<'_>, account: AccountId, resource: &str) -> Result<bool, StoreError> {
    let item = match resource.split_once(' ') {
        Some(("bucket", name)) => Some(Item::new(ItemKind::BucketAccess, name)),
        Some(("queue", name)) => Some(Item::new(ItemKind::Queue, name)),
        Some(("topic", name)) => Some(Item::new(ItemKind::Topic, name)),
        Some(("key", id)) => id.parse().ok().map(|NamedKeyId(id)| Item::new(ItemKind::KmsKey, id)),
        _ => None,
    };
    let Some(row) = item.map(|item| ItemRow::of(draft, account, item)).transpose()?.flatten() else { return Ok(false) };

    let mut grants = Filter::default();
    grants.apply(draft, account, &row.item, draft.now(row.family, &row.key)?)?;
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
) -> Result<Vec<(Subject, bool)>, StoreError> {
    let mut statements = String::new();
    for (subject, is_imposed) in changes {
        if let (Subject::Denial { what, .. } | Subject::Remainder { what, .. }, true)
        | (Subject::Grant { what, .. }, false) = (subject, is_imposed)
            && what.starts_with('{')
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
    let tested = values.filter(|subject| condition_key(subject).is_some_and(|key| statements.contains(&key)));
    Ok(tested.map(|subject| (subject, true)).collect())
}

/// The restrictions that keep data closed when `selected` changes tags or aliases in the account's rows. A new tag that
/// would grant access is left out, and the denials of each tag that is left out stay in force.
pub(super) fn triggered_denials(
    draft: &Draft<'_>,
    account: AccountId,
    selected: &Restrictions,
) -> Result<BTreeSet<Subject>, StoreError> {
    let changed: Vec<_> = selected.imposed().filter_map(|one| Some((one, Attribute::of(one, account)?))).collect();
    if changed.is_empty() {
        return Ok(BTreeSet::new());
    }

    let mut current = Filter::default();
    for ItemRow { item, family, key, .. } in ItemRow::all(draft, account)? {
        current.apply(draft, account, &item, draft.now(family, &key)?)?;
    }
    let present: Vec<_> = current.seen.iter().filter_map(|one| Attribute::of(one, account)).collect();

    // A rewind may not have brought back the rows of the recorded denials yet.
    let record = restrictions::of(draft.view(), account)?;
    let recorded = texts::expand(&record, &record).filter(|subject, _| matches!(subject, Subject::Denial { .. }));
    let statements: BTreeSet<_> = current.seen.iter().chain(recorded.imposed()).filter(has_condition).collect();

    let all = record.merge(selected);
    let latest = texts::expand(&attributes::without_replaced(selected, &all), &all);
    let added = latest.imposed().filter(|subject| !matches!(subject, Subject::Grant { .. })).filter(has_condition);
    let with_added: BTreeSet<_> = added.chain(statements.iter().copied()).collect();

    let mut subjects = BTreeSet::new();
    for (subject, attribute) in &changed {
        match (subject, current.seen.contains(subject), attribute.removal()) {
            (Subject::Grant { .. }, true, _) => {
                subjects.extend(statements.iter().filter_map(|statement| attribute.denial_for(statement)));
            }
            (Subject::Denial { .. }, false, Some(removal)) if latest.get(subject).is_some() => {
                let earlier = present.iter().find(|other| attribute.replaces(other));
                if statements.iter().any(|statement| attribute.opens(statement, earlier)) {
                    subjects.insert(removal);
                    subjects.extend(with_added.iter().filter_map(|statement| attribute.denial_for(statement)));
                }
            }
            _ => {}
        }
    }
    Ok(subjects)
}

fn has_condition(subject: &&Subject) -> bool {
    matches!(subject, Subject::Grant { what, .. } | Subject::Denial { what, .. } if what.contains("Condition"))
}
