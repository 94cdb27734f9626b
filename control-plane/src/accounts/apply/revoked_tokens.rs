//! Handles API tokens whose revocation was lost when the directory (the control plane's database) was recovered from an
//! older state.
//!
//! Such a token was valid again for a while. This module deletes it, finds the changes that it made after its
//! revocation, and returns restrictions (records of withdrawn access) that undo the access granted by those changes.

use crate::directory::{
    caller::{INITIAL_TOKEN_NAME, without_label},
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
pub struct TokenMisuse {
    /// The names of the tokens that made changes after their revocation.
    pub token_names: BTreeSet<String>,
    /// The restrictions that withdraw the access which those changes granted.
    pub restrictions_by_account: BTreeMap<AccountId, BTreeSet<Restriction>>,
}

/// Returns an additional restriction that is imposed when the initial admin token is revoked, next to the one that
/// holds the token's digest. That token has no record in the directory, so a recovery could not otherwise tell that the
/// digest belongs to it.
pub fn initial_token_revocation_marker() -> Restriction {
    Restriction::RevokedOperatorToken("initial".into())
}

/// The details of a token's revocation. A revocation is recorded as two `RevokedOperatorToken` restrictions: one holds
/// the token's digest, and the other holds these details as JSON. If the token is revoked again in a recovered
/// directory, the details preserve the time of the first revocation.
#[derive(Serialize, Deserialize)]
pub struct TokenRevocationDetails {
    name: String,
    digest: String,
    is_admin: bool,
    #[serde(rename = "at")]
    revoked_at: Timestamp,
}

impl TokenRevocationDetails {
    pub fn new(name: &str, token: &TokenRecord, revoked_at: Timestamp) -> Self {
        Self { name: name.into(), digest: token.digest.clone(), is_admin: token.role == Role::Admin, revoked_at }
    }

    pub fn to_restriction(&self) -> Restriction {
        Restriction::RevokedOperatorToken(serde_json::to_string(self).expect("plain data"))
    }
}

pub fn enforce_revocations(
    changes: &mut ChangeSet<'_>,
    stored: &Restrictions,
    merged: &Restrictions,
) -> Result<TokenMisuse, StoreError> {
    let tokens = read::tokens(changes.view)?;
    let mut revocation_times = BTreeMap::new();
    let mut admin_revocation_times = Vec::new();
    for (restriction, entry) in merged.newer_than(stored).entries() {
        if let Some((name, is_admin)) = revoked_caller_without_record(changes.view, stored, restriction)? {
            revocation_times.insert(name, entry.imposed_at);
            admin_revocation_times.extend(is_admin.then_some(entry.imposed_at));
        }
    }

    for (name, token) in &tokens {
        if let Some(entry) = merged.get(&Restriction::RevokedOperatorToken(token.digest.clone())) {
            revocation_times.insert(name.clone(), entry.imposed_at);
            admin_revocation_times.extend((token.role == Role::Admin).then_some(entry.imposed_at));
        }
    }

    let misuse = if revocation_times.is_empty() {
        TokenMisuse::default()
    } else {
        find_misuse(changes.view, &mut revocation_times)?
    };

    // Delete the revoked tokens. Also delete every token that was created after an admin token's revocation, because
    // that admin token may have created it.
    for (name, token) in tokens {
        let is_revoked = revocation_times.contains_key(&name)
            || merged.get(&Restriction::RevokedOperatorToken(token.digest)).is_some();
        if is_revoked || admin_revocation_times.iter().any(|revoked_at| *revoked_at < token.created_at) {
            changes.delete_token(&name)?;
        }
    }

    // Remove hosts whose revocation the directory had lost. A host that still runs nodes keeps its record, although its
    // token is rejected.
    for (name, host) in read::hosts::hosts(changes.view)? {
        let is_unused = host.nodes_desired_to_run().next().is_none() && host.control_plane_node_id.is_none();
        let is_revoked = merged.get(&Restriction::RevokedOperatorToken(host.token_digest.clone())).is_some();
        if is_unused && is_revoked && read::hosts::removed_host(changes.view, &host.token_digest)?.is_none() {
            changes.remove_host(&name, &host);
            changes.delete(keys::META, keys::worker_role(&name));
        }
    }

    // Add every revoked digest to the deny list. This is the only way to revoke the initial admin token, which is
    // stored in a file and has no record to delete.
    for restriction in merged.imposed() {
        if let Restriction::RevokedOperatorToken(digest) = restriction
            && parse_json::<TokenRevocationDetails>(Some(digest)).is_none()
        {
            changes.put(keys::META, keys::revoked_token(digest), &());
        }
    }

    Ok(misuse)
}

/// Identifies the caller that `revocation` refers to, if the caller has no token record and may have been accepted
/// after the revocation. Returns the caller's name and whether the caller is known to be an admin.
fn revoked_caller_without_record(
    view: &dyn StateReader,
    stored: &Restrictions,
    revocation: &Restriction,
) -> Result<Option<(String, bool)>, StoreError> {
    Ok(match revocation {
        Restriction::RevokedOperatorToken(_) if *revocation == initial_token_revocation_marker() => {
            Some((INITIAL_TOKEN_NAME.into(), true))
        }
        Restriction::RevokedOperatorToken(text) => parse_json::<TokenRevocationDetails>(Some(text))
            .filter(|details| {
                stored
                    .get(&Restriction::RevokedOperatorToken(details.digest.clone()))
                    .is_some_and(|entry| entry.imposed_at > details.revoked_at)
            })
            .map(|details| (details.name, details.is_admin)),
        Restriction::AllOperatorSessions(name) if read::is_on_hold(view)? => Some((name.clone(), false)),
        _ => None,
    })
}

/// Finds the changes that tokens made after their revocation. `revocation_times` maps each token to its revocation
/// time, and is extended with the tokens that the revoked tokens created.
fn find_misuse(
    view: &dyn StateReader,
    revocation_times: &mut BTreeMap<String, Timestamp>,
) -> Result<TokenMisuse, StoreError> {
    let mut misuse = TokenMisuse::default();
    let audit_entries = read::audit_entries(view, 0, usize::MAX)?;
    // If the audit log has been trimmed, it may lack the changes of a token that was revoked before its oldest
    // remaining entry. Assume that such a token was misused.
    if let Some((_, oldest)) = audit_entries.first().filter(|(sequence, _)| *sequence > 1) {
        misuse.token_names.extend(
            revocation_times.iter().filter(|(_, revoked_at)| **revoked_at < oldest.at).map(|(name, _)| name.clone()),
        );
    }

    for (_, change) in audit_entries {
        let created_token = change.target.strip_prefix("token ").filter(|_| change.after.is_some());
        let caller = without_label(&change.caller);
        let Some(&revoked_at) = revocation_times.get(caller).filter(|revoked_at| **revoked_at < change.at) else {
            // This change was not made by a revoked token. If it creates a new token with the name of a revoked one,
            // stop treating that name as revoked.
            revocation_times.retain(|name, revoked_at| created_token != Some(name) || change.at <= *revoked_at);
            continue;
        };

        if let Some(name) = created_token {
            revocation_times.insert(name.to_owned(), revoked_at);
        }

        let account_restrictions = restrictions_for_root_key_change(&change)
            .or_else(|| restrictions_for_user_key_change(&change))
            .or_else(|| restrictions_for_account_change(&change));
        if let Some((account, restrictions)) = account_restrictions {
            misuse.restrictions_by_account.entry(account).or_default().extend(restrictions);
        }
        misuse.token_names.insert(caller.to_owned());
    }

    Ok(misuse)
}

/// Returns restrictions for any change that a revoked token made to an account. They suspend the account, and forbid
/// any regions that the change allowed.
fn restrictions_for_account_change(change: &AuditRecord) -> Option<(AccountId, Vec<Restriction>)> {
    let id = change.target.rsplit_once("account ")?.1.split(' ').next()?.parse().ok()?;
    let mut restrictions = vec![Restriction::Suspension];

    let records = parse_json::<Account>(change.before.as_deref()).zip(parse_json::<Account>(change.after.as_deref()));
    if let Some((before, after)) = records {
        restrictions.extend(
            after
                .allowed_regions
                .into_iter()
                .filter(|region| !before.allowed_regions.contains(region))
                .map(Restriction::ForbiddenRegion),
        );
    }
    Some((id, restrictions))
}

/// Returns restrictions that disable a root access key, if the audit entry shows that the key was created or enabled.
fn restrictions_for_root_key_change(change: &AuditRecord) -> Option<(AccountId, Vec<Restriction>)> {
    let id = change.target.strip_prefix("key ")?.parse().ok()?;
    let before: Option<AccessKeyRecord> = parse_json(change.before.as_deref());
    let after: AccessKeyRecord = parse_json(change.after.as_deref())?;

    let is_newly_usable = !after.disabled && before.is_none_or(|before| before.disabled);
    is_newly_usable.then(|| (after.account, restrictions_for_misused_key(id)))
}

/// Returns restrictions that disable a user's access key, if the audit entry shows that the key was created.
fn restrictions_for_user_key_change(change: &AuditRecord) -> Option<(AccountId, Vec<Restriction>)> {
    let (id, _) = change.target.strip_prefix("key ")?.split_once(" of user ")?;
    let id: AccessKeyId = id.parse().ok()?;
    Some((id.embedded_account_id()?, restrictions_for_misused_key(id)))
}

/// Returns restrictions that disable the key. They also suspend the account, because the key may have been used to
/// create other credentials or change policies.
fn restrictions_for_misused_key(key: AccessKeyId) -> Vec<Restriction> {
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
        directory::command::{Command, DisasterRecoveryCommand, hold::HoldCommand},
        machine::tests::{DirectoryFixture, account_id},
        transfers::standbys::command::StandbyCommand,
    };
    use bulkhead_model::api::control_plane::AccountState;
    use bulkhead_raft_store::Mutation;

    /// Returns a directory whose clock is at time 20, and in which the token named "former" is still valid. The tests
    /// then import the token's revocation, which is dated at time 10.
    fn fixture() -> DirectoryFixture {
        let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
        fixture.caller = Some("other".into());
        fixture.apply_ok(Command::CreateToken { name: "former".into(), role: Role::Admin, digest: "digest".into() });
        fixture.apply_ok(StandbyCommand::SetRegions { account: account_id(1), regions: vec!["near".into()] });
        fixture.apply_ok(Command::SoftDeleteAccount { account: account_id(1), undelete_window_seconds: 60 });
        fixture.time = Timestamp(20);
        fixture
    }

    /// Imports the revocation of the token `former`, and returns whether the token is then reported as misused.
    fn import_revocation(fixture: &mut DirectoryFixture) -> bool {
        let mut restrictions = Restrictions::default();
        restrictions.impose(Restriction::RevokedOperatorToken("digest".into()), Timestamp(10));
        fixture.caller = Some("the recovery".into());
        fixture.apply_ok(MergeRestrictions { account: None, restrictions, must_send_to_cell: false });

        let stored = read::restrictions(&fixture.store, None).expect("readable");
        stored.is_imposed(&Restriction::MisusedToken("former".into())) == Some(true)
    }

    #[test]
    fn undeletion_and_region_added_by_revoked_token_are_undone() {
        let mut fixture = fixture();
        fixture.caller = Some("former".into());
        fixture.apply_ok(Command::UndeleteAccount { account: account_id(1) });
        fixture.apply_ok(StandbyCommand::SetRegions {
            account: account_id(1),
            regions: vec!["near".into(), "far".into()],
        });

        assert!(import_revocation(&mut fixture));

        let record = read::account(&fixture.store, account_id(1)).expect("readable").expect("the account exists");
        assert_eq!((record.state, record.allowed_regions), (AccountState::Suspended, vec!["near".to_owned()]));
    }

    #[test]
    fn misuse_starts_hold_that_cannot_be_lifted_before_review() {
        let mut fixture = fixture();
        fixture.caller = Some("former".into());
        fixture.apply_ok(Command::UndeleteAccount { account: account_id(1) });

        assert!(import_revocation(&mut fixture));
        fixture.apply_ok(DisasterRecoveryCommand::Hold(HoldCommand::LiftHold));

        assert!(read::is_on_hold(&fixture.store).expect("readable"));
    }

    #[test]
    fn misuse_by_a_revoked_person_is_found_whatever_their_label() {
        let mut fixture = fixture();
        fixture.caller = Some("sso:sub:1042:ana".into());
        fixture.apply_ok(Command::UndeleteAccount { account: account_id(1) });

        for (name, is_misused) in [("sso:sub:1042", true), ("sso:sub:104", false), ("sso:ana", false)] {
            let mut revocation_times = BTreeMap::from([(name.to_owned(), Timestamp(10))]);
            let misuse = find_misuse(&fixture.store, &mut revocation_times).expect("readable");
            assert_eq!(misuse.token_names.contains(name), is_misused, "{name}");
        }
    }

    #[test]
    fn revocation_of_an_unused_token_starts_no_hold() {
        let mut fixture = fixture();

        assert!(!import_revocation(&mut fixture));

        assert!(!read::is_on_hold(&fixture.store).expect("readable"));
    }

    #[test]
    fn token_is_reported_if_the_audit_log_begins_after_its_revocation() {
        assert!(!import_revocation(&mut fixture()));

        let mut fixture = fixture();
        let early_entries = read::audit_entries(&fixture.store, 0, usize::MAX).expect("readable");
        fixture.apply_ok(Command::UndeleteAccount { account: account_id(1) });
        let delete_entry =
            |(sequence, _): (u64, _)| Mutation::Delete { family: keys::AUDIT, key: keys::numbered_record(sequence) };
        fixture.store.write(early_entries.into_iter().map(delete_entry).collect::<Vec<_>>());

        assert!(import_revocation(&mut fixture));
    }
}
