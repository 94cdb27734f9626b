//! Tests of which buckets and access keys a failover removes from the standby or adds to the directory.

use super::*;
use crate::{
    directory::command::DisasterRecoveryCommand,
    machine::tests::{DirectoryFixture, account_id, cell_id, key_id},
    recovery::rules::compare::tests::stored_account,
    routing,
};
use bulkhead_model::{
    api::cell::StoredAccount,
    tombstone::{DeletedResource, Tombstone},
};

/// Returns the inventory of a standby of account 1, with these buckets (names and claim ids). Of its three access keys,
/// the directory has only the first.
fn standby_inventory(buckets: &[(&str, u64)]) -> AccountInventory {
    let buckets = buckets.iter().map(|(name, claim)| ((*name).to_owned(), ClaimId(*claim))).collect();
    AccountInventory {
        account: StoredAccount { keys: vec![key_id(1), key_id(8), key_id(9)], ..stored_account(1) },
        buckets,
    }
}

fn fixture() -> DirectoryFixture {
    let mut fixture = DirectoryFixture::with_cells(&["c1"], 10).with_account(1).with_account(2);
    let bucket = |name: &str| DeletedResource::Bucket { name: name.into(), claim: ClaimId(5) };
    let deleted = [bucket("deleted"), bucket("created-again"), DeletedResource::AccessKey(key_id(8))];
    fixture.apply_ok(DisasterRecoveryCommand::AddTombstones(
        deleted.map(|resource| Tombstone { account: account_id(1), resource, epoch: Epoch(1) }).into(),
    ));
    fixture.apply_ok(Command::ClaimBucket { bucket: "of-another".into(), account: account_id(2) });
    fixture
}

const BUCKETS: [(&str, u64); 4] = [("created-again", 6), ("deleted", 5), ("of-another", 3), ("unknown", 7)];

#[test]
fn only_items_with_tombstones_are_dropped_from_standby() {
    let delete_call_at_epoch = |copy_epoch| {
        build_delete_call(&fixture().store, standby_inventory(&BUCKETS), Epoch(copy_epoch)).expect("readable")
    };
    assert_eq!(
        delete_call_at_epoch(1),
        Call::DeleteFromCopy { buckets: vec!["deleted".into()], keys: vec![key_id(8)] }
    );
    assert_eq!(
        delete_call_at_epoch(2),
        Call::DeleteFromCopy { buckets: Vec::new(), keys: vec![key_id(8)] },
        "the account was restored from a backup after the deletion"
    );
}

#[test]
fn buckets_and_keys_that_only_the_standby_has_are_imported() {
    let mut fixture = fixture();
    let (steps, conflicts) =
        plan_import(&fixture.store, &cell_id("c1"), &standby_inventory(&BUCKETS)).expect("readable");
    steps.into_iter().for_each(|step| fixture.apply_ok(Command::Recover(step)));
    let owners =
        [("created-again", 1), ("of-another", 2), ("unknown", 1)].map(|(name, n)| (name.to_owned(), account_id(n)));
    assert_eq!(routing::read::bucket_owners(&fixture.store).expect("readable"), owners);
    assert_eq!(
        read::account(&fixture.store, account_id(1)).expect("readable").expect("known").keys,
        [key_id(1), key_id(9)]
    );
    assert!(matches!(conflicts.as_slice(), [conflict] if conflict.starts_with("bucket of-another")), "{conflicts:?}");
}
