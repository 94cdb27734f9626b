//! Selects the changes of resource tags that count as restrictions. Most tags are only labels, and would fill the
//! account's record.

use super::{rows::ItemRow, untested_keys};
use crate::{
    apply::draft::Draft,
    restrictions::{
        self, ItemKind,
        attributes::{self, OF_RESOURCE},
        grants::{DENY_ALL, Filter, deny_other_accounts},
        requests,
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

    changes
        .retain(|(subject, is_imposed)| !is_imposed || condition_key(subject).is_none_or(|key| !labels.contains(&key)));
    Ok(())
}

/// The current values of the tags that the new or narrowed statements among `changes` test.
pub(super) fn newly_tested_tags(
    draft: &Draft<'_>,
    account: AccountId,
    changes: &[(Subject, bool)],
) -> Result<Vec<(Subject, bool)>, StoreError> {
    let mut statements = String::new();
    for (subject, is_imposed) in changes {
        if let Subject::Denial { what, .. } | Subject::Remainder { what, .. } = subject
            && *is_imposed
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
        if matches!(
            item.kind,
            ItemKind::BucketTags | ItemKind::Queue | ItemKind::Topic | ItemKind::KmsKey | ItemKind::Alias
        ) {
            current.apply(draft, account, &item, draft.now(family, &key)?)?;
        }
    }

    let values = current.seen.into_iter().filter(|subject| matches!(subject, Subject::Denial { .. }));
    let tested = values.filter(|subject| condition_key(subject).is_some_and(|key| statements.contains(&key)));
    Ok(tested.map(|subject| (subject, true)).collect())
}

/// Removing a tag is no revocation if policies deny access because of it, and must not open data that comes back.
///
/// Such a tag stays if no policy uses it in another way, and otherwise its identity is denied everything.
pub(super) fn keep_restrictive(
    draft: &Draft<'_>,
    account: AccountId,
    mut selected: Restrictions,
    all: &Restrictions,
) -> Result<Restrictions, StoreError> {
    let mut removed = Vec::new();
    for subject in selected.imposed() {
        let Subject::Grant { scope, what } = subject else { continue };
        if let Some(tag) = what.strip_prefix("tag ") {
            removed.push((subject.clone(), format!("PrincipalTag/{tag}"), Some(scope.clone())));
        } else if what.starts_with("Tag/") {
            removed.push((subject.clone(), what.clone(), None));
        }
    }
    if removed.is_empty() {
        return Ok(selected);
    }

    let mut current = Filter::default();
    for ItemRow { item, family, key, .. } in ItemRow::all(draft, account)? {
        current.apply(draft, account, &item, draft.now(family, &key)?)?;
    }
    // A rewind may not have brought back the rows of the recorded statements yet.
    let statements = statements_among(current.seen.iter().chain(all.imposed()));

    for (subject, attribute, identity) in removed.into_iter().filter(|(subject, ..)| current.seen.contains(subject)) {
        let key = attributes::key_of(&attribute);
        let mut restricts = false;
        let mut may_grant = requests::is_tested_by_sessions(all, &key);
        for statement in statements.iter().filter(|text| attributes::is_tested(&key, &text.to_ascii_lowercase())) {
            let effects = attributes::effects_of_tag(&attribute, statement);
            restricts |= effects.contains(&true);
            may_grant |= effects != [true];
        }

        if restricts && !may_grant {
            selected.lift(subject);
        }
        if let Some(scope) = identity.filter(|_| restricts) {
            let what = if may_grant { DENY_ALL.into() } else { deny_other_accounts(account) };
            selected.impose(Subject::Denial { scope, what }, draft.time());
        }
    }
    Ok(selected)
}

fn statements_among<'s>(subjects: impl Iterator<Item = &'s Subject>) -> BTreeSet<&'s String> {
    let text = |subject: &'s Subject| {
        let (Subject::Grant { what, .. } | Subject::Denial { what, .. }) = subject else { return None };
        what.starts_with('{').then_some(what)
    };
    subjects.filter_map(text).collect()
}
