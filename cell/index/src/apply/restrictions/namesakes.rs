//! Extends the revocations of an identity to one that another cell has created under the same name.
//!
//! Scopes contain ids, but the tenant's request named the identity, and came after both were created.

use super::rows::ItemRow;
use crate::{
    apply::draft::Draft,
    format,
    identity::{Identity, IdentityKind},
    keys::identities,
    restrictions::{self, ItemKind},
};
use bulkhead_model::{
    AccountId,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::StoreError;

/// The beginnings of the scopes whose entries hold the id that goes with a name.
const USER: &str = "id of user/";
const GROUP: &str = "id of group/";
const ROLE: &str = "id of role/";

/// The entries with the ids of an identity that a request has changed, and of its groups.
pub(super) fn ids(draft: &Draft<'_>, row: &ItemRow) -> Result<Vec<Subject>, StoreError> {
    let kinds = [(ItemKind::User, USER), (ItemKind::Group, GROUP), (ItemKind::Role, ROLE)];
    let Some((_, prefix)) = kinds.into_iter().find(|(kind, _)| *kind == row.item.kind) else { return Ok(Vec::new()) };
    let Some(stored) = draft.stored(row.family, &row.key)? else { return Ok(Vec::new()) };
    let identity: Identity = format::decode(&stored)?;

    let subject =
        |prefix, of: &Identity| Subject::Denial { scope: format!("{prefix}{}", of.name), what: of.id.clone() };
    let mut subjects = vec![subject(prefix, &identity)];
    for name in &identity.groups {
        let group = identities::identity(row.account, IdentityKind::Group, name).get(draft.view())?;
        subjects.extend(group.map(|group| subject(GROUP, &group)));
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
    let mut ids = Vec::new();
    for (prefix, kind) in [(USER, IdentityKind::User), (GROUP, IdentityKind::Group), (ROLE, IdentityKind::Role)] {
        for (subject, entry) in new.entries() {
            if let Subject::Denial { scope, what: id } = subject
                && let Some(name) = scope.strip_prefix(prefix)
                && let Some(own) = draft.get(&identities::identity(account, kind, name))?.filter(|own| own.id != *id)
                && gaps.iter().any(|gap| gap.contains(&own.created) && *gap.end() <= entry.imposed)
            {
                ids.push((id, own.id));
            }
        }
    }

    let translate = |subject: &Subject| {
        let mut own = subject.clone();
        if let Subject::Grant { scope, what }
        | Subject::Denial { scope, what }
        | Subject::Remainder { scope, what, .. } = &mut own
        {
            for (other_id, own_id) in &ids {
                *scope = scope.replace(*other_id, own_id);
                if what.starts_with("group id ") {
                    *what = what.replace(*other_id, own_id);
                }
            }
        }
        (own != *subject).then_some(own)
    };
    Ok(new.imposed().filter(|subject| !new.is_outdated_remainder(subject)).filter_map(translate).collect())
}
