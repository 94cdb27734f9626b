//! Ends the role sessions that may have been issued only because a revocation arrived late.

use super::{rows::ItemRow, update};
use crate::{
    apply::draft::Draft,
    copy, format,
    identity::{Identity, IdentityKind},
    keys,
    restrictions::ItemKind,
};
use bulkhead_model::{AccountId, restrictions::Subject};
use bulkhead_replica::StoreError;

/// Call this after the command has applied restrictions to an account that was already in service.
pub(super) fn revoke_undue(draft: &mut Draft<'_>, account: AccountId) -> Result<(), StoreError> {
    let issuers = [restricted_roles(draft)?, restricted_keys(draft, account)?].concat();
    if issuers.is_empty() {
        return Ok(());
    }

    let now = draft.time();
    draft.put(keys::restrictions::unreported(account), &());
    update(draft, account, |record| issuers.into_iter().for_each(|id| record.impose(Subject::RoleSessions(id), now)))
}

/// The ids of the roles whose trust policies the command has changed.
fn restricted_roles(draft: &Draft<'_>) -> Result<Vec<String>, StoreError> {
    let mut ids = Vec::new();
    for ((family, key), value) in draft.writes() {
        if ItemRow::at(draft, *family, key)?.is_some_and(|row| row.item.kind == ItemKind::Role)
            && let Some((before, after)) = draft.stored(*family, key)?.zip(value.as_deref())
        {
            let before: Identity = format::decode(&before)?;
            let after: Identity = format::decode(after)?;
            if before.role.map(|role| role.trust) != after.role.map(|role| role.trust) {
                ids.push(after.id);
            }
        }
    }
    Ok(ids)
}

/// The ids of the access keys that the command has revoked, or whose users it has changed.
fn restricted_keys(draft: &Draft<'_>, account: AccountId) -> Result<Vec<String>, StoreError> {
    let mut ids = Vec::new();
    for id in copy::access_keys(draft.view(), account, &[], usize::MAX)? {
        let key_row = keys::identities::user_key(&id);
        let Some(key) = key_row.get(draft.view())? else { continue };
        let user_row = keys::identities::identity(account, IdentityKind::User, &key.user);

        if draft.get(&key_row)? != Some(key) || draft.get(&user_row)? != user_row.get(draft.view())? {
            ids.push(id.to_string());
        }
    }
    Ok(ids)
}
