//! Applies the revocations of an IAM identity to another identity with the same name.
//!
//! Around a failover, two cells can each create an identity with the same name but a different id. Restrictions
//! (recorded withdrawals of access) refer to identities by id. The tenant's request used the name, however, so it
//! applies to both identities if both already had that name. A *lost period* is a period whose changes the account lost
//! in a recovery.

use super::config_item_rows::ConfigItemRow;
use crate::{
    apply::transaction::Transaction,
    format,
    identity::{Identity, IdentityKind},
    keys::identities,
    restrictions::{
        self, ConfigItemKind,
        attributes::{PRINCIPAL_ATTRIBUTES_SUFFIX, USERNAME_PREFIX},
        statement_texts, withdrawals,
    },
};
use bulkhead_cell_limits::moves::CROSS_CELL_CLOCK_SKEW_MAX;
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StoreError;
use std::{collections::BTreeMap, ops::RangeInclusive};

/// The id of an identity is recorded as a restriction whose scope is this prefix followed by `KIND/NAME`.
const ID_SCOPE_PREFIX: &str = "id of ";
const ID_LENGTH: usize = 21;
const IDENTITY_KINDS: [(&str, ConfigItemKind, IdentityKind); 3] = [
    ("user", ConfigItemKind::User, IdentityKind::User),
    ("group", ConfigItemKind::Group, IdentityKind::Group),
    ("role", ConfigItemKind::Role, IdentityKind::Role),
];

/// Returns the restrictions that record the id of an identity that a request has created or changed, and the ids of its
/// groups.
pub(super) fn identity_id_entries(
    transaction: &Transaction<'_>,
    row: &ConfigItemRow,
) -> Result<Vec<Restriction>, StoreError> {
    let Some((kind, ..)) = IDENTITY_KINDS.into_iter().find(|(_, kind, _)| *kind == row.item.kind) else {
        return Ok(Vec::new());
    };
    let value =
        transaction.get_raw_before_transaction(row.family, &row.key)?.or(transaction.get_raw(row.family, &row.key)?);
    let Some(identity) = value.as_deref().map(format::decode::<Identity>).transpose()? else { return Ok(Vec::new()) };

    let id_entry = |kind, identity: &Identity| Restriction::Denial {
        scope: format!("{ID_SCOPE_PREFIX}{kind}/{}", identity.name),
        description: identity.id.clone(),
    };

    let mut entries = vec![id_entry(kind, &identity)];
    for name in &identity.groups {
        let group =
            identities::identity(row.account, IdentityKind::Group, name).get(transaction.view_before_command())?;
        entries.extend(group.map(|group| id_entry("group", &group)));
    }
    Ok(entries)
}

/// Returns copies of the entries in `new_restrictions` in which the id of another cell's identity is replaced with the
/// id of this cell's identity of the same name. `all_restrictions` includes `new_restrictions`.
pub(super) fn translate_ids(
    transaction: &Transaction<'_>,
    account: AccountId,
    new_restrictions: &Restrictions,
    all_restrictions: &Restrictions,
) -> Result<Vec<Restriction>, StoreError> {
    let lost_periods = restrictions::lost_periods(all_restrictions);
    let new_restrictions = statement_texts::replace_digests_with_texts(new_restrictions, all_restrictions);

    let mut local_ids_by_other_id = BTreeMap::new();
    for (restriction, entry) in new_restrictions.entries() {
        for (kind, name, id) in mentioned_identities(restriction, account) {
            let Some(local_identity) = transaction
                .get(&identities::identity(account, kind, name))?
                .filter(|local_identity| local_identity.id != id)
            else {
                continue;
            };

            let name_change_restriction = Restriction::Denial {
                scope: format!("{}{PRINCIPAL_ATTRIBUTES_SUFFIX}", local_identity.id),
                description: format!("{USERNAME_PREFIX}{}", local_identity.name),
            };

            let name_assigned_at = all_restrictions
                .get(&name_change_restriction)
                .map_or(local_identity.created_at, |rename_entry| rename_entry.imposed_at);
            if lost_periods
                .iter()
                .any(|lost_period| revocation_applies(lost_period, name_assigned_at, entry.imposed_at))
            {
                local_ids_by_other_id.insert(id, local_identity.id);
            }
        }
    }

    let replace_ids = |text: &mut String| {
        local_ids_by_other_id.iter().for_each(|(other_id, local_id)| *text = text.replace(other_id, local_id))
    };
    let mut changes = Vec::new();
    for restriction in new_restrictions
        .imposed()
        .filter(|restriction| !withdrawals::is_outdated_exception(&new_restrictions, restriction))
    {
        let mut translated_restriction = restriction.clone();
        if let Restriction::RevokedGrant { scope, description: statement }
        | Restriction::Denial { scope, description: statement } = &mut translated_restriction
        {
            [scope, statement].into_iter().for_each(replace_ids);
        } else if let Restriction::StillAllowedPart { scope, revoked_grant, description: statement } =
            &mut translated_restriction
        {
            [scope, revoked_grant, statement].into_iter().for_each(replace_ids);
        }

        changes.extend((translated_restriction != *restriction).then_some((translated_restriction, true)));
    }

    statement_texts::replace_texts_with_digests(&mut changes);
    Ok(changes.into_iter().map(|(restriction, _)| restriction).collect())
}

/// Returns whether the identity got its name during the lost period and the revocation came after that period. The
/// times come from different clocks, so the comparison allows for skew.
fn revocation_applies(
    lost_period: &RangeInclusive<Timestamp>,
    name_assigned_at: Timestamp,
    revoked_at: Timestamp,
) -> bool {
    let is_in_lost_period = lost_period.start().minus(CROSS_CELL_CLOCK_SKEW_MAX) <= name_assigned_at
        && name_assigned_at <= *lost_period.end();
    is_in_lost_period && lost_period.end().minus(CROSS_CELL_CLOCK_SKEW_MAX) <= revoked_at
}

/// Returns the kind, name and id of each identity that the restriction mentions. In a stored policy statement, a
/// principal's ARN is followed by a space and its id.
fn mentioned_identities(restriction: &Restriction, account: AccountId) -> Vec<(IdentityKind, &str, &str)> {
    let (Restriction::RevokedGrant { scope, description: statement }
    | Restriction::Denial { scope, description: statement }) = restriction
    else {
        return Vec::new();
    };
    let prefix = format!("arn:aws:iam::{account}:");
    let principals = statement.split('"').filter_map(|text| text.strip_prefix(&prefix)?.split_once(' '));

    let candidates =
        principals.chain(scope.strip_prefix(ID_SCOPE_PREFIX).map(|resource| (resource, statement.as_str())));
    // Check the format of the id, because a tenant can put any other string that looks like an ARN into a statement.
    let is_id =
        |id: &str| id.len() == ID_LENGTH && id.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit());

    candidates
        .filter(|(_, id)| is_id(id))
        .filter_map(|(resource, id)| {
            let (.., kind) = IDENTITY_KINDS.into_iter().find(|(kind, ..)| resource.starts_with(kind))?;
            Some((kind, resource.rsplit_once('/')?.1, id))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_applies_to_name_assigned_in_lost_period_despite_clock_skew() {
        let lost_period = Timestamp(100_000)..=Timestamp(200_000);

        assert!(revocation_applies(&lost_period, Timestamp(99_000), Timestamp(199_000)));
        assert!(
            !revocation_applies(&lost_period, Timestamp(1_000), Timestamp(300_000)),
            "the identity got its name before the lost period, so both cells had it"
        );
    }
}
