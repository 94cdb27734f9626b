//! Handles API tokens whose revocation was lost when the directory (the control plane's database) was recovered from an
//! older state.
//!
//! Such a token was valid again for a while. This module deletes it, finds the changes that it made after its
//! revocation, and returns restrictions (records of withdrawn access) that undo the access granted by those changes.

use crate::directory::{
    caller::INITIAL_TOKEN_NAME,
    change_set::ChangeSet,
    keys, read,
    record::{AccessKeyRecord, Account, AuditRecord, TokenRecord},
};
use bulkhead_api::Role;
use bulkhead_model::{
    AccessKeyId, AccountId, Timestamp,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Misuse {
    /// The names of the tokens that made changes after their revocation.
    pub tokens: BTreeSet<String>,
    /// The restrictions that withdraw the access which those changes granted.
    pub withdrawals: BTreeMap<AccountId, BTreeSet<Restriction>>,
}

/// Returns the restriction that is stored alongside the digest when the initial admin token is revoked. That token has
/// no record in the directory, so a recovery could not otherwise tell that the digest belongs to it.
pub fn initial_token_marker() -> Restriction {
    Restriction::Token("initial".into())
}

/// Details that are stored with each token revocation. If the token is revoked again in a recovered directory, the
/// marker preserves the time of the first revocation.
#[derive(Serialize, Deserialize)]
pub struct TokenMarker {
    name: String,
    digest: String,
    is_admin: bool,
    #[serde(rename = "at")]
    revoked_at: Timestamp,
}

impl TokenMarker {
    pub fn new(name: &str, token: &TokenRecord, revoked_at: Timestamp) -> Self {
        Self { name: name.into(), digest: token.digest.clone(), is_admin: token.role == Role::Admin, revoked_at }
    }

    pub fn to_restriction(&self) -> Restriction {
        Restriction::Token(serde_json::to_string(self).expect("plain data"))
    }
}

pub fn revoke(changes: &mut ChangeSet<'_>, stored: &Restrictions, merged: &Restrictions) -> Result<Misuse, StoreError> {
    let tokens = read::tokens(changes.view)?;
    let mut revocation_times = BTreeMap::new();
    let mut admin_revocations = Vec::new();
    for (restriction, entry) in merged.newer_than(stored).entries() {
        if let Some((name, is_admin)) = caller_without_record(changes.view, stored, restriction)? {
            revocation_times.insert(name, entry.imposed_at);
            admin_revocations.extend(is_admin.then_some(entry.imposed_at));
        }
    }

    for (name, token) in &tokens {
        if let Some(entry) = merged.get(&Restriction::Token(token.digest.clone())) {
            revocation_times.insert(name.clone(), entry.imposed_at);
            admin_revocations.extend((token.role == Role::Admin).then_some(entry.imposed_at));
        }
    }

    let misuse =
        if revocation_times.is_empty() { Misuse::default() } else { find_misuse(changes.view, &mut revocation_times)? };

    // Delete the revoked tokens. Also delete every token that was created after an admin token's revocation, because
    // that admin token may have created it.
    for (name, token) in tokens {
        let is_revoked =
            revocation_times.contains_key(&name) || merged.get(&Restriction::Token(token.digest)).is_some();
        if is_revoked || admin_revocations.iter().any(|revoked_at| *revoked_at < token.created) {
            changes.delete_token(&name)?;
        }
    }

    // Remove hosts whose token was revoked. A host that still runs nodes keeps its record, although its token is
    // rejected.
    for (name, host) in read::hosts::hosts(changes.view)? {
        let is_unused = host.running_nodes().next().is_none() && host.control_plane_node_id.is_none();
        if is_unused && merged.get(&Restriction::Token(host.token_digest.clone())).is_some() {
            changes.remove_host(&name, &host);
            changes.delete(keys::META, keys::worker_role(&name));
        }
    }

    // Add every revoked digest to the deny list. This is the only way to revoke the initial admin token, which is
    // stored in a file and has no record to delete.
    for restriction in merged.imposed() {
        if let Restriction::Token(digest) = restriction
            && parse_json::<TokenMarker>(Some(digest)).is_none()
        {
            changes.put(keys::META, keys::revoked_token(digest), &());
        }
    }

    Ok(misuse)
}

/// Identifies the caller that `revocation` refers to, if the caller has no token record and may have been accepted
/// after the revocation. Returns the caller's name and whether the caller is known to be an admin.
fn caller_without_record(
    view: &dyn StateReader,
    stored: &Restrictions,
    revocation: &Restriction,
) -> Result<Option<(String, bool)>, StoreError> {
    Ok(match revocation {
        Restriction::Token(_) if *revocation == initial_token_marker() => Some((INITIAL_TOKEN_NAME.into(), true)),
        Restriction::Token(text) => parse_json::<TokenMarker>(Some(text))
            .filter(|marker| {
                stored
                    .get(&Restriction::Token(marker.digest.clone()))
                    .is_some_and(|entry| entry.imposed_at > marker.revoked_at)
            })
            .map(|marker| (marker.name, marker.is_admin)),
        Restriction::Operator(name) if read::is_on_hold(view)? => Some((name.clone(), false)),
        _ => None,
    })
}

/// Finds the changes that tokens made after their revocation. `revocation_times` maps each token to its revocation
/// time, and is extended with the tokens that the revoked tokens created.
fn find_misuse(
    view: &dyn StateReader,
    revocation_times: &mut BTreeMap<String, Timestamp>,
) -> Result<Misuse, StoreError> {
    let mut misuse = Misuse::default();
    let audit_entries = read::audit_entries(view, 0, usize::MAX)?;
    // If the audit log has been trimmed, the entries for a token that was revoked before the oldest remaining entry may
    // be missing. Assume that such a token was misused.
    if let Some((_, oldest)) = audit_entries.first().filter(|(sequence, _)| *sequence > 1) {
        misuse.tokens.extend(
            revocation_times.iter().filter(|(_, revoked_at)| **revoked_at < oldest.at).map(|(name, _)| name.clone()),
        );
    }

    for (_, change) in audit_entries {
        let created_token = change.target.strip_prefix("token ").filter(|_| change.after.is_some());
        let Some(&revoked_at) = revocation_times.get(&change.caller).filter(|revoked_at| **revoked_at < change.at)
        else {
            // This change was not made by a revoked token. If it creates a new token with the name of a revoked one,
            // stop treating that name as revoked.
            revocation_times.retain(|name, revoked_at| created_token != Some(name) || change.at <= *revoked_at);
            continue;
        };

        if let Some(name) = created_token {
            revocation_times.insert(name.to_owned(), revoked_at);
        }

        let withdrawal = root_key_withdrawal(&change)
            .or_else(|| user_key_withdrawal(&change))
            .or_else(|| account_withdrawals(&change));
        if let Some((account, restrictions)) = withdrawal {
            misuse.withdrawals.entry(account).or_default().extend(restrictions);
        }
        misuse.tokens.insert(change.caller);
    }

    Ok(misuse)
}

/// Returns restrictions that suspend an account that was changed in any way, and that remove any added regions.
fn account_withdrawals(change: &AuditRecord) -> Option<(AccountId, Vec<Restriction>)> {
    let id = change.target.rsplit_once("account ")?.1.split(' ').next()?.parse().ok()?;
    let mut restrictions = vec![Restriction::Suspension];

    let records = parse_json::<Account>(change.before.as_deref()).zip(parse_json::<Account>(change.after.as_deref()));
    if let Some((before, after)) = records {
        restrictions.extend(
            after
                .allowed_regions
                .into_iter()
                .filter(|region| !before.allowed_regions.contains(region))
                .map(Restriction::Region),
        );
    }
    Some((id, restrictions))
}

/// Returns restrictions that disable a root access key that was created or enabled.
fn root_key_withdrawal(change: &AuditRecord) -> Option<(AccountId, Vec<Restriction>)> {
    let id = change.target.strip_prefix("key ")?.parse().ok()?;
    let before: Option<AccessKeyRecord> = parse_json(change.before.as_deref());
    let after: AccessKeyRecord = parse_json(change.after.as_deref())?;

    let is_granted = !after.disabled && before.is_none_or(|before| before.disabled);
    is_granted.then(|| (after.account, key_withdrawals(id)))
}

/// Returns restrictions that disable an access key that was created for a user.
fn user_key_withdrawal(change: &AuditRecord) -> Option<(AccountId, Vec<Restriction>)> {
    let (id, _) = change.target.strip_prefix("key ")?.split_once(" of user ")?;
    let id: AccessKeyId = id.parse().ok()?;
    Some((id.account()?, key_withdrawals(id)))
}

/// Returns restrictions that disable the key. They also suspend the account, because the key may have been used to
/// create other credentials or change policies.
fn key_withdrawals(key: AccessKeyId) -> Vec<Restriction> {
    vec![Restriction::DisabledKey(key), Restriction::Suspension]
}

fn parse_json<T: DeserializeOwned>(record: Option<&str>) -> Option<T> {
    serde_json::from_str(record?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        accounts::command::MergeRestrictions,
        directory::command::{Command, DisasterCommand, hold::HoldCommand},
        machine::tests::{DirectoryFixture, account_id},
        transfers::standbys::command::StandbyCommand,
    };
    use bulkhead_model::api::control_plane::AccountState;
    use bulkhead_raft_store::Mutation;

    /// Returns a directory at time 20 that has no record that the token `former` was revoked at time 10.
    fn fleet() -> DirectoryFixture {
        let mut fleet = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
        fleet.caller = Some("other".into());
        fleet.apply_ok(Command::CreateToken { name: "former".into(), role: Role::Admin, digest: "digest".into() });
        fleet.apply_ok(StandbyCommand::SetRegions { account: account_id(1), regions: vec!["near".into()] });
        fleet.apply_ok(Command::SoftDeleteAccount { account: account_id(1), keep_seconds: 60 });
        fleet.time = Timestamp(20);
        fleet
    }

    /// Imports the revocation of the token `former`, and returns whether the token is then reported as misused.
    fn import_revocation(fleet: &mut DirectoryFixture) -> bool {
        let mut restrictions = Restrictions::default();
        restrictions.impose(Restriction::Token("digest".into()), Timestamp(10));
        fleet.caller = Some("the recovery".into());
        fleet.apply_ok(MergeRestrictions { account: None, restrictions, needs_delivery: false });

        let stored = read::restrictions(&fleet.store, None).expect("readable");
        stored.is_imposed(&Restriction::MisusedToken("former".into())) == Some(true)
    }

    #[test]
    fn undeletion_and_added_region_are_undone() {
        let mut fleet = fleet();
        fleet.caller = Some("former".into());
        fleet.apply_ok(Command::UndeleteAccount { account: account_id(1) });
        fleet.apply_ok(StandbyCommand::SetRegions {
            account: account_id(1),
            regions: vec!["near".into(), "far".into()],
        });

        assert!(import_revocation(&mut fleet));

        let record = read::account(&fleet.store, account_id(1)).expect("readable").expect("the account exists");
        assert_eq!((record.state, record.allowed_regions), (AccountState::Suspended, vec!["near".to_owned()]));
    }

    #[test]
    fn misuse_starts_hold_that_cannot_be_lifted_before_review() {
        let mut fleet = fleet();
        fleet.caller = Some("former".into());
        fleet.apply_ok(Command::UndeleteAccount { account: account_id(1) });

        assert!(import_revocation(&mut fleet));
        fleet.apply_ok(DisasterCommand::Hold(HoldCommand::LiftHold));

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
        let early_entries = read::audit_entries(&fleet.store, 0, usize::MAX).expect("readable");
        fleet.apply_ok(Command::UndeleteAccount { account: account_id(1) });
        let delete_entry =
            |(sequence, _): (u64, _)| Mutation::Delete { family: keys::AUDIT, key: keys::numbered_record(sequence) };
        fleet.store.write(early_entries.into_iter().map(delete_entry).collect::<Vec<_>>());

        assert!(import_revocation(&mut fleet));
    }
}
