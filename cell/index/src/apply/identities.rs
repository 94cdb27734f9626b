//! Users, groups, managed policies, users' access keys, named keys with their aliases, queues and topics.
//!
//! The proposer decides what changes, from a view of the account's identities. The changes are made together, and only if no other change came
//! between: so no user is left in a group that is gone.

use super::{Decision, draft::Draft, moves, queues, restrictions};
use crate::{
    command::{Done, Refusal},
    format::Record,
    identity::{IdentityChange, IdentityKind, KeyUse, Revision},
    keys::{self, Row, within},
};
use bulkhead_model::{AccessKeyId, AccountId, restrictions::Subject};
use bulkhead_replica::StoreError;

/// Makes changes that were decided for this revision.
pub(super) fn change(
    draft: &mut Draft<'_>,
    account: AccountId,
    revision: Revision,
    changes: Vec<IdentityChange>,
) -> Decision {
    draft.get(&keys::accounts::record(account))?.ok_or(Refusal::NoSuchAccount)?;
    let row = keys::identities::revision(account);
    if draft.get(&row)?.unwrap_or_default() != revision {
        return Err(Refusal::IdentitiesChanged.into());
    }
    draft.put(row, &Revision(revision.0 + 1));
    for change in changes {
        match change {
            IdentityChange::Identity { kind, name, identity } => {
                set(draft, keys::identities::identity(account, kind, &name), identity)
            }
            IdentityChange::Policy { name, policy } => set(draft, keys::identities::policy(account, &name), policy),
            IdentityChange::Provider { name, provider } => {
                set(draft, keys::identities::provider(account, &name), provider)
            }
            IdentityChange::NamedKey { id, key } => set(draft, keys::named_keys::key(account, id), key),
            IdentityChange::Alias { name, alias } => set(draft, keys::named_keys::alias(account, &name), alias),
            IdentityChange::Queue { name, queue } => queues::set(draft, account, &name, queue),
            IdentityChange::Topic { name, topic } => set(draft, keys::queues::topic(account, &name), topic),
            IdentityChange::RevokeSession(key) => restrictions::impose(draft, account, [Subject::Session(key)])?,
            IdentityChange::RevokeSessionAndLinks(key) => {
                restrictions::impose(draft, account, [Subject::Links(key.clone()), Subject::Session(key)])?;
            }
            IdentityChange::Restrict(subjects) => restrictions::impose(draft, account, subjects)?,
            IdentityChange::Key { key, value } => {
                let by_key = keys::credentials::by_key(&key);
                if draft.get(&by_key)?.is_some_and(|other| other.account != account) {
                    return Err(Refusal::KeyOfAnotherAccount.into());
                }
                match value {
                    Some((credential, user_key)) => {
                        draft.put(by_key, &credential);
                        draft.put(keys::credentials::by_account(account, &key), &());
                        draft.put(keys::identities::user_key(&key), &user_key);
                    }
                    None => delete_key(draft, account, &key),
                }
            }
        }
    }
    Ok(Done::Ok)
}

/// Makes the index refuse changes that were decided before this command.
pub(super) fn next_revision(draft: &mut Draft<'_>, account: AccountId) -> Result<(), StoreError> {
    let row = keys::identities::revision(account);
    let Revision(revision) = draft.get(&row)?.unwrap_or_default();
    draft.put(row, &Revision(revision + 1));
    Ok(())
}

/// Deletes all rows of an access key.
pub(super) fn delete_key(draft: &mut Draft<'_>, account: AccountId, key: &AccessKeyId) {
    draft.delete(keys::credentials::by_key(key));
    draft.delete(keys::credentials::by_account(account, key));
    draft.delete(keys::identities::user_key(key));
    draft.delete(keys::identities::key_use(key));
}

/// Stores a value, or deletes the row.
fn set<T: Record>(draft: &mut Draft<'_>, row: Row<T>, value: Option<T>) {
    match value {
        Some(value) => draft.put(row, &value),
        None => draft.delete(row),
    }
}

/// Records the last uses of access keys that the cell still serves.
pub(super) fn note_uses(draft: &mut Draft<'_>, uses: Vec<(AccessKeyId, KeyUse)>) -> Decision {
    for (key, last) in uses {
        let row = keys::identities::key_use(&key);
        let is_news = draft.get(&row)?.is_none_or(|recorded| recorded.time < last.time);
        if is_news
            && let Some(credential) = draft.get(&keys::credentials::by_key(&key))?
            && !moves::is_withheld(draft, credential.account)?
        {
            draft.put(row, &last);
        }
    }
    Ok(Done::Ok)
}

/// Deletes all identities, restrictions and named keys of an account. Their access keys are deleted with the account's.
pub(super) fn delete_all(draft: &mut Draft<'_>, account: AccountId) -> Decision<()> {
    let kinds = [IdentityKind::User, IdentityKind::Group, IdentityKind::Role]
        .map(|kind| keys::identities::of_kind(account, kind));
    let others =
        [keys::identities::policies, keys::identities::providers, keys::named_keys::keys, keys::named_keys::aliases];
    let restrictions = keys::restrictions::TAGS.map(|tag| keys::accounts::of_kind(tag, account));
    for prefix in kinds.into_iter().chain(others.map(|prefix| prefix(account))).chain(restrictions) {
        let mut cursor = draft.cursor(keys::accounts::FAMILY);
        cursor.seek(&prefix)?;
        while let Some((rest, _)) = within(&*cursor, &prefix) {
            draft.delete_at(keys::accounts::FAMILY, [&prefix, rest].concat());
            cursor.advance()?;
        }
    }
    draft.delete(keys::identities::revision(account));
    Ok(())
}
