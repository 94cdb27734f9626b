//! Deletes the tokens whose revocation a recovered directory had forgotten, and finds what they have done meanwhile.

use crate::directory::{
    caller::FIRST_TOKEN,
    change_set::ChangeSet,
    keys, read,
    record::{Account, AuditRecord, Key},
};
use bulkhead_api::Role;
use bulkhead_model::{
    AccountId, Timestamp,
    api::control_plane::AccountState,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::{Reader, StoreError};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Misuse {
    /// The names of the tokens that made changes after their revocation.
    pub tokens: BTreeSet<String>,
    /// The restrictions that withdraw the access which those changes granted.
    pub withdrawals: BTreeMap<AccountId, BTreeSet<Subject>>,
}

/// Accompanies the digest of a revoked initial token, which has no record by which a recovery could recognise it.
pub fn initial_token() -> Subject {
    Subject::Token("initial".into())
}

pub fn revoke(set: &mut ChangeSet<'_>, known: &Restrictions, merged: &Restrictions) -> Result<Misuse, StoreError> {
    let tokens = read::tokens(set.view)?;
    let mut revoked = BTreeMap::new();
    let mut admin_revocations = Vec::new();
    if let Some(entry) = merged.newer_than(known).get(&initial_token()) {
        revoked.insert(FIRST_TOKEN.to_owned(), entry.imposed);
        admin_revocations.push(entry.imposed);
    }
    for (name, token) in &tokens {
        if let Some(entry) = merged.get(&Subject::Token(token.digest.clone())) {
            revoked.insert(name.clone(), entry.imposed);
            admin_revocations.extend((token.role == Role::Admin).then_some(entry.imposed));
        }
    }

    // An admin token that was valid again may have been used to create others.
    for (name, token) in tokens {
        if revoked.contains_key(&name) || admin_revocations.iter().any(|at| *at < token.created) {
            set.delete_token(&name)?;
        }
    }
    // The first token is in a file, and has no record to delete.
    for subject in merged.imposed() {
        if let Subject::Token(digest) = subject {
            set.put(keys::META, keys::revoked(digest), &());
        }
    }

    if revoked.is_empty() { Ok(Misuse::default()) } else { find_misuse(set.view, revoked) }
}

/// `revoked` has the time of each token's revocation.
fn find_misuse(view: &dyn Reader, mut revoked: BTreeMap<String, Timestamp>) -> Result<Misuse, StoreError> {
    let mut misuse = Misuse::default();
    for (_, change) in read::audit(view, 0, usize::MAX)? {
        let Some(&revoked_at) = revoked.get(&change.who).filter(|at| **at < change.at) else { continue };

        if let Some(name) = change.target.strip_prefix("token ").filter(|_| change.after.is_some()) {
            revoked.insert(name.to_owned(), revoked_at);
        }
        if let Some((account, subjects)) = account_withdrawals(&change).or_else(|| key_withdrawal(&change)) {
            misuse.withdrawals.entry(account).or_default().extend(subjects);
        }
        misuse.tokens.insert(change.who);
    }
    Ok(misuse)
}

/// Undoes a resumption, an undeletion, and the addition of regions.
fn account_withdrawals(change: &AuditRecord) -> Option<(AccountId, Vec<Subject>)> {
    let id = change.target.strip_prefix("account ")?.parse().ok()?;
    let before: Account = parse(change.before.as_deref())?;
    let after: Account = parse(change.after.as_deref())?;

    let added = after.regions.into_iter().filter(|region| !before.regions.contains(region));
    let mut subjects: Vec<_> = added.map(Subject::Region).collect();
    if before.state != AccountState::Active && after.state == AccountState::Active {
        subjects.push(Subject::Suspension);
    }
    (!subjects.is_empty()).then_some((id, subjects))
}

/// Disables a root access key that was created or enabled.
fn key_withdrawal(change: &AuditRecord) -> Option<(AccountId, Vec<Subject>)> {
    let id = change.target.strip_prefix("key ")?.parse().ok()?;
    let before: Option<Key> = parse(change.before.as_deref());
    let after: Key = parse(change.after.as_deref())?;

    let is_granted = !after.disabled && before.is_none_or(|before| before.disabled);
    is_granted.then(|| (after.account, vec![Subject::DisabledKey(id)]))
}

fn parse<T: DeserializeOwned>(record: Option<&str>) -> Option<T> {
    serde_json::from_str(record?).ok()
}
