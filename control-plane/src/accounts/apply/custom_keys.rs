//! Applies the commands that reserve the ids of custom access keys. An id is in the routing table exactly while it is
//! claimed.

use crate::{
    accounts::command::CustomKeyCommand,
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        keys, read,
    },
};
use bulkhead_model::{AccessKeyId, AccountId, routing::RoutingChange};
use bulkhead_raft_store::StoreError;

pub fn run(changes: &mut ChangeSet<'_>, command: CustomKeyCommand) -> ApplyResult {
    match command {
        CustomKeyCommand::ClaimKeyId { routing_id, claim } => {
            changes.require_account(claim.account)?;
            let existing = read::key_claims::claim(changes.view, &routing_id)?;
            if existing.is_some_and(|existing| existing.account != claim.account) {
                return Err(Rejection::KeyIdTaken.into());
            }

            changes.put(keys::META, keys::key_claim(&routing_id), &claim);
            changes.put(keys::META, keys::key_claim_of_account(claim.account, &routing_id), &claim);
            if existing.is_none() {
                changes.publish_routing_change(&RoutingChange::Key { key: routing_id, account: claim.account });
            }
            Ok(CommandResult::Ok)
        }
        CustomKeyCommand::ReleaseKeyId { routing_id, claim } => {
            if read::key_claims::claim(changes.view, &routing_id)? == Some(claim) {
                release(changes, claim.account, routing_id);
            }
            Ok(CommandResult::Ok)
        }
        CustomKeyCommand::ActivateWithCustomKey { account, unused_key } => {
            super::activate_account(changes, account, unused_key, false)
        }
    }
}

pub(super) fn release_all(changes: &mut ChangeSet<'_>, account: AccountId) -> Result<(), StoreError> {
    for (routing_id, _) in read::key_claims::of_account(changes.view, account)? {
        release(changes, account, routing_id);
    }
    Ok(())
}

fn release(changes: &mut ChangeSet<'_>, account: AccountId, routing_id: AccessKeyId) {
    changes.delete(keys::META, keys::key_claim(&routing_id));
    changes.delete(keys::META, keys::key_claim_of_account(account, &routing_id));
    changes.publish_routing_change(&RoutingChange::KeyRemoved { key: routing_id });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::{command::Command, record::key_claims::KeyClaim},
        machine::tests::{DirectoryFixture, account_id, key_id},
    };

    fn routing_id() -> AccessKeyId {
        "chosen".parse::<AccessKeyId>().expect("a key id").routing_id()
    }

    fn claim(account: u64, nonce: u64) -> CustomKeyCommand {
        CustomKeyCommand::ClaimKeyId {
            routing_id: routing_id(),
            claim: KeyClaim { account: account_id(account), nonce },
        }
    }

    #[test]
    fn id_is_free_only_after_its_latest_claim_is_released() {
        let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1).with_account(2);
        let release_claim = |nonce| CustomKeyCommand::ReleaseKeyId {
            routing_id: routing_id(),
            claim: KeyClaim { account: account_id(1), nonce },
        };
        fixture.apply_ok(claim(1, 1));
        fixture.apply_ok(claim(1, 2));

        fixture.apply_ok(release_claim(1));
        assert_eq!(fixture.apply(claim(2, 3)), Err(Rejection::KeyIdTaken));

        fixture.apply_ok(release_claim(2));
        fixture.apply_ok(claim(2, 3));
        assert!(read::key_claims::of_account(&fixture.store, account_id(1)).expect("readable").is_empty());
    }

    #[test]
    fn account_with_custom_key_has_no_generated_key_and_its_deletion_frees_the_id() {
        let mut fixture = DirectoryFixture::with_cells(&["c1"], 10);
        let account = account_id(1);
        fixture.create_account(1, &["c1"]).expect("the cell has capacity");
        fixture.apply_ok(claim(1, 1));
        fixture.apply_ok(CustomKeyCommand::ActivateWithCustomKey { account, unused_key: key_id(1) });
        assert!(read::account(&fixture.store, account).expect("readable").expect("it exists").keys.is_empty());
        assert!(read::access_key(&fixture.store, &key_id(1)).expect("readable").is_none());

        fixture.apply_ok(Command::BeginDeleteAccount { account });
        fixture.apply_ok(Command::RemoveAccountRecord { account });
        assert!(read::key_claims::all(&fixture.store).expect("readable").is_empty());
    }
}
