//! Deletes the tokens whose revocation a recovered directory had forgotten, and finds what they have done meanwhile.

use crate::directory::{
    caller::FIRST_TOKEN,
    change_set::ChangeSet,
    keys, read,
    record::{Account, AuditRecord, Key, TokenRecord},
};
use bulkhead_api::Role;
use bulkhead_model::{
    AccessKeyId, AccountId, Timestamp,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::{Reader, StoreError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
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

/// Accompanies each revocation of a token, so that repeating the revocation in a recovered directory does not hide the
/// time of the first one.
#[derive(Serialize, Deserialize)]
pub struct TokenMarker {
    name: String,
    digest: String,
    is_admin: bool,
    at: Timestamp,
}

impl TokenMarker {
    pub fn new(name: &str, token: &TokenRecord, at: Timestamp) -> Self {
        Self { name: name.into(), digest: token.digest.clone(), is_admin: token.role == Role::Admin, at }
    }

    pub fn subject(&self) -> Subject {
        Subject::Token(serde_json::to_string(self).expect("plain data"))
    }
}

pub fn revoke(set: &mut ChangeSet<'_>, known: &Restrictions, merged: &Restrictions) -> Result<Misuse, StoreError> {
    let tokens = read::tokens(set.view)?;
    let mut revoked = BTreeMap::new();
    let mut admin_revocations = Vec::new();
    for (subject, entry) in merged.newer_than(known).entries() {
        if let Some((name, is_admin)) = caller_without_record(set.view, known, subject)? {
            revoked.insert(name, entry.imposed);
            admin_revocations.extend(is_admin.then_some(entry.imposed));
        }
    }
    for (name, token) in &tokens {
        if let Some(entry) = merged.get(&Subject::Token(token.digest.clone())) {
            revoked.insert(name.clone(), entry.imposed);
            admin_revocations.extend((token.role == Role::Admin).then_some(entry.imposed));
        }
    }

    let misuse = if revoked.is_empty() { Misuse::default() } else { find_misuse(set.view, &mut revoked)? };

    // An admin token that was valid again may have been used to create others.
    for (name, token) in tokens {
        let is_revoked = revoked.contains_key(&name) || merged.get(&Subject::Token(token.digest)).is_some();
        if is_revoked || admin_revocations.iter().any(|at| *at < token.created) {
            set.delete_token(&name)?;
        }
    }
    // A host that still has nodes in this directory keeps its record, but its token is refused.
    for (name, host) in read::hosts::hosts(set.view)? {
        let is_unused = host.running().next().is_none() && host.control_plane.is_none();
        if is_unused && merged.get(&Subject::Token(host.token_digest.clone())).is_some() {
            set.remove_host(&name, &host);
            set.delete(keys::META, keys::worker_role(&name));
        }
    }
    // The first token is in a file, and has no record to delete.
    for subject in merged.imposed() {
        if let Subject::Token(digest) = subject
            && parse::<TokenMarker>(Some(digest)).is_none()
        {
            set.put(keys::META, keys::revoked(digest), &());
        }
    }

    Ok(misuse)
}

/// If this directory may have accepted a caller despite a revocation, and has no record of that caller, returns the
/// caller's name and whether it is known to be an admin.
fn caller_without_record(
    view: &dyn Reader,
    known: &Restrictions,
    revocation: &Subject,
) -> Result<Option<(String, bool)>, StoreError> {
    Ok(match revocation {
        Subject::Token(_) if *revocation == initial_token() => Some((FIRST_TOKEN.into(), true)),
        Subject::Token(text) => parse::<TokenMarker>(Some(text))
            .filter(|marker| {
                known.get(&Subject::Token(marker.digest.clone())).is_some_and(|own| own.imposed > marker.at)
            })
            .map(|marker| (marker.name, marker.is_admin)),
        Subject::Operator(name) if read::is_on_hold(view)? => Some((name.clone(), false)),
        _ => None,
    })
}

/// `revoked` has the time of each token's revocation. Adds the tokens that those have created.
fn find_misuse(view: &dyn Reader, revoked: &mut BTreeMap<String, Timestamp>) -> Result<Misuse, StoreError> {
    let mut misuse = Misuse::default();
    let changes = read::audit(view, 0, usize::MAX)?;
    // The entries that show a token's changes may have been trimmed.
    if let Some((_, oldest)) = changes.first().filter(|(number, _)| *number > 1) {
        misuse.tokens.extend(revoked.iter().filter(|(_, at)| **at < oldest.at).map(|(name, _)| name.clone()));
    }

    for (_, change) in changes {
        let created = change.target.strip_prefix("token ").filter(|_| change.after.is_some());
        let Some(&revoked_at) = revoked.get(&change.who).filter(|at| **at < change.at) else {
            // Somebody else has given the name to a new token.
            revoked.retain(|name, at| created != Some(name) || change.at <= *at);
            continue;
        };

        if let Some(name) = created {
            revoked.insert(name.to_owned(), revoked_at);
        }
        let withdrawal = root_key_withdrawal(&change)
            .or_else(|| user_key_withdrawal(&change))
            .or_else(|| account_withdrawals(&change));
        if let Some((account, subjects)) = withdrawal {
            misuse.withdrawals.entry(account).or_default().extend(subjects);
        }
        misuse.tokens.insert(change.who);
    }
    Ok(misuse)
}

/// Suspends the account that was changed in any way, and undoes the addition of regions.
fn account_withdrawals(change: &AuditRecord) -> Option<(AccountId, Vec<Subject>)> {
    let id = change.target.rsplit_once("account ")?.1.split(' ').next()?.parse().ok()?;
    let mut subjects = vec![Subject::Suspension];

    let records = parse::<Account>(change.before.as_deref()).zip(parse::<Account>(change.after.as_deref()));
    if let Some((before, after)) = records {
        subjects
            .extend(after.regions.into_iter().filter(|region| !before.regions.contains(region)).map(Subject::Region));
    }
    Some((id, subjects))
}

/// Disables a root access key that was created or enabled.
fn root_key_withdrawal(change: &AuditRecord) -> Option<(AccountId, Vec<Subject>)> {
    let id = change.target.strip_prefix("key ")?.parse().ok()?;
    let before: Option<Key> = parse(change.before.as_deref());
    let after: Key = parse(change.after.as_deref())?;

    let is_granted = !after.disabled && before.is_none_or(|before| before.disabled);
    is_granted.then(|| (after.account, key_withdrawals(id)))
}

/// Disables an access key that was created for a user.
fn user_key_withdrawal(change: &AuditRecord) -> Option<(AccountId, Vec<Subject>)> {
    let (id, _) = change.target.strip_prefix("key ")?.split_once(" of user ")?;
    let id: AccessKeyId = id.parse().ok()?;
    Some((id.account()?, key_withdrawals(id)))
}

/// The key may have created other credentials or changed policies, so the account is suspended as well.
fn key_withdrawals(key: AccessKeyId) -> Vec<Subject> {
    vec![Subject::DisabledKey(key), Subject::Suspension]
}

fn parse<T: DeserializeOwned>(record: Option<&str>) -> Option<T> {
    serde_json::from_str(record?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        accounts::command::MergeRestrictions,
        directory::command::{Command, DisasterCommand, hold::HoldCommand},
        machine::tests::{Fleet, account},
        transfers::standbys::command::StandbyCommand,
    };
    use bulkhead_model::api::control_plane::AccountState;
    use bulkhead_replica::Mutation;

    /// A directory at time 20 whose token `former` was revoked at time 10 without its knowledge.
    fn fleet() -> Fleet {
        let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1);
        fleet.who = Some("other".into());
        fleet.ok(Command::CreateToken { name: "former".into(), role: Role::Admin, digest: "digest".into() });
        fleet.ok(StandbyCommand::SetRegions { account: account(1), regions: vec!["near".into()] });
        fleet.ok(Command::SoftDeleteAccount { account: account(1), keep_seconds: 60 });
        fleet.time = Timestamp(20);
        fleet
    }

    /// Returns whether the token is reported as misused.
    fn import_revocation(fleet: &mut Fleet) -> bool {
        let mut restrictions = Restrictions::default();
        restrictions.impose(Subject::Token("digest".into()), Timestamp(10));
        fleet.who = Some("the recovery".into());
        fleet.ok(MergeRestrictions { account: None, restrictions, needs_delivery: false });

        let known = read::restrictions(&fleet.store, None).expect("readable");
        known.is_imposed(&Subject::MisusedToken("former".into())) == Some(true)
    }

    #[test]
    fn undeletion_and_added_region_are_undone() {
        let mut fleet = fleet();
        fleet.who = Some("former".into());
        fleet.ok(Command::UndeleteAccount { account: account(1) });
        fleet.ok(StandbyCommand::SetRegions { account: account(1), regions: vec!["near".into(), "far".into()] });

        assert!(import_revocation(&mut fleet));

        let record = read::account(&fleet.store, account(1)).expect("readable").expect("the account exists");
        assert_eq!((record.state, record.regions), (AccountState::Suspended, vec!["near".to_owned()]));
    }

    #[test]
    fn misuse_starts_a_hold_that_cannot_be_lifted_before_the_review() {
        let mut fleet = fleet();
        fleet.who = Some("former".into());
        fleet.ok(Command::UndeleteAccount { account: account(1) });

        assert!(import_revocation(&mut fleet));
        fleet.ok(DisasterCommand::Hold(HoldCommand::LiftHold));

        assert!(read::is_on_hold(&fleet.store).expect("readable"));
    }

    #[test]
    fn revocation_of_an_unused_token_starts_no_hold() {
        let mut fleet = fleet();

        assert!(!import_revocation(&mut fleet));

        assert!(!read::is_on_hold(&fleet.store).expect("readable"));
    }

    #[test]
    fn token_is_reported_if_the_audit_log_begins_after_its_revocation() {
        assert!(!import_revocation(&mut fleet()));

        let mut fleet = fleet();
        let early = read::audit(&fleet.store, 0, usize::MAX).expect("readable");
        fleet.ok(Command::UndeleteAccount { account: account(1) });
        let trim = |(number, _): (u64, _)| Mutation::Delete { family: keys::AUDIT, key: keys::number(number) };
        fleet.store.write(early.into_iter().map(trim).collect::<Vec<_>>());

        assert!(import_revocation(&mut fleet));
    }
}
