//! Extends the revocations of an identity to one that another cell has given the same name.
//!
//! Scopes contain ids, but the tenant's request named the identity, and came after both had got the name.

use super::rows::ItemRow;
use crate::{
    apply::draft::Draft,
    format,
    identity::{Identity, IdentityKind},
    keys::identities,
    restrictions::{
        self, ItemKind,
        attributes::{NAME, OF_PRINCIPAL},
        texts, withdrawals,
    },
};
use bulkhead_cell_limits::moves::CLOCK_MARGIN;
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::StoreError;
use std::{collections::BTreeMap, ops::RangeInclusive};

/// Precedes `KIND/NAME` in the scope of the entry that holds the id of an identity.
const ID_OF: &str = "id of ";
const ID_LENGTH: usize = 21;
const KINDS: [(&str, ItemKind, IdentityKind); 3] = [
    ("user", ItemKind::User, IdentityKind::User),
    ("group", ItemKind::Group, IdentityKind::Group),
    ("role", ItemKind::Role, IdentityKind::Role),
];

/// The entries with the ids of an identity that a request has created or changed, and of its groups.
pub(super) fn ids(draft: &Draft<'_>, row: &ItemRow) -> Result<Vec<Subject>, StoreError> {
    let Some((kind, ..)) = KINDS.into_iter().find(|(_, kind, _)| *kind == row.item.kind) else { return Ok(Vec::new()) };
    let value = draft.stored(row.family, &row.key)?.or(draft.now(row.family, &row.key)?);
    let Some(identity) = value.as_deref().map(format::decode::<Identity>).transpose()? else { return Ok(Vec::new()) };

    let subject =
        |kind, of: &Identity| Subject::Denial { scope: format!("{ID_OF}{kind}/{}", of.name), what: of.id.clone() };
    let mut subjects = vec![subject(kind, &identity)];
    for name in &identity.groups {
        let group = identities::identity(row.account, IdentityKind::Group, name).get(draft.view())?;
        subjects.extend(group.map(|group| subject("group", &group)));
    }
    Ok(subjects)
}

/// The `new` restrictions of other identities, with the ids that their names have in this cell. `all` includes `new`.
pub(super) fn translate(
    draft: &Draft<'_>,
    account: AccountId,
    new: &Restrictions,
    all: &Restrictions,
) -> Result<Vec<Subject>, StoreError> {
    let gaps = restrictions::gaps(all);
    let new = texts::expand(new, all);

    let mut ids = BTreeMap::new();
    for (subject, entry) in new.entries() {
        for (kind, name, id) in named_identities(subject, account) {
            let Some(own) = draft.get(&identities::identity(account, kind, name))?.filter(|own| own.id != id) else {
                continue;
            };
            let renaming =
                Subject::Denial { scope: format!("{}{OF_PRINCIPAL}", own.id), what: format!("{NAME}{}", own.name) };
            let named = all.get(&renaming).map_or(own.created, |renaming| renaming.imposed);
            if gaps.iter().any(|gap| is_overridden(gap, named, entry.imposed)) {
                ids.insert(id, own.id);
            }
        }
    }

    let replace_ids = |text: &mut String| ids.iter().for_each(|(other, own)| *text = text.replace(other, own));
    let mut changes = Vec::new();
    for subject in new.imposed().filter(|subject| !withdrawals::is_outdated(&new, subject)) {
        let mut own = subject.clone();
        if let Subject::Grant { scope, what } | Subject::Denial { scope, what } = &mut own {
            [scope, what].into_iter().for_each(replace_ids);
        } else if let Subject::Remainder { scope, withdrawn, what } = &mut own {
            [scope, withdrawn, what].into_iter().for_each(replace_ids);
        }
        changes.extend((own != *subject).then_some((own, true)));
    }

    texts::shorten(&mut changes);
    Ok(changes.into_iter().map(|(subject, _)| subject).collect())
}

/// Whether an identity got its name in the gap, and the revocation came after it. Each time is from another clock.
fn is_overridden(gap: &RangeInclusive<Timestamp>, named: Timestamp, revoked: Timestamp) -> bool {
    let is_in_gap = gap.start().minus(CLOCK_MARGIN) <= named && named <= *gap.end();
    is_in_gap && gap.end().minus(CLOCK_MARGIN) <= revoked
}

/// The kind, name and id of each identity that the subject names. In a statement, a principal's id follows its ARN.
fn named_identities(subject: &Subject, account: AccountId) -> Vec<(IdentityKind, &str, &str)> {
    let (Subject::Grant { scope, what } | Subject::Denial { scope, what }) = subject else { return Vec::new() };
    let prefix = format!("arn:aws:iam::{account}:");
    let principals = what.split('"').filter_map(|text| text.strip_prefix(&prefix)?.split_once(' '));

    let all = principals.chain(scope.strip_prefix(ID_OF).map(|resource| (resource, what.as_str())));
    // Tenants choose the other texts in a statement.
    let is_id =
        |id: &str| id.len() == ID_LENGTH && id.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit());
    all.filter(|(_, id)| is_id(id))
        .filter_map(|(resource, id)| {
            let (.., kind) = KINDS.into_iter().find(|(kind, ..)| resource.starts_with(kind))?;
            Some((kind, resource.rsplit_once('/')?.1, id))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_overrides_an_unsent_identity_although_the_clocks_differ() {
        let gap = Timestamp(100_000)..=Timestamp(200_000);

        assert!(is_overridden(&gap, Timestamp(99_000), Timestamp(199_000)));
        assert!(!is_overridden(&gap, Timestamp(1_000), Timestamp(300_000)), "both cells had the identity");
    }
}
