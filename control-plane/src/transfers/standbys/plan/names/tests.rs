//! Tests of which buckets and keys a failover removes from the standby or adds to the directory.

use super::*;
use crate::{
    directory::command::DisasterCommand,
    machine::tests::{DirectoryFixture, account_id, cell_id, key_id},
    recovery::rules::compare::tests::stored_account,
    routing,
};
use bulkhead_model::{
    api::cell::StoredAccount,
    tombstone::{DeletedResource, Tombstone},
};

/// Returns the contents of a standby of account 1, with these buckets and two keys that the directory does not have.
fn standby_holdings(buckets: &[(&str, u64)]) -> CellInventory {
    let buckets = buckets.iter().map(|(name, claim)| ((*name).to_owned(), ClaimId(*claim))).collect();
    CellInventory {
        account: StoredAccount { keys: vec![key_id(1), key_id(8), key_id(9)], ..stored_account(1) },
        buckets,
    }
}

fn fleet() -> DirectoryFixture {
    let mut fleet = DirectoryFixture::with_cells(&["c1"], 10).with_account(1).with_account(2);
    let bucket = |name: &str| DeletedResource::Bucket { name: name.into(), claim: ClaimId(5) };
    let deleted = [bucket("deleted"), bucket("created-again"), DeletedResource::Key(key_id(8))];
    fleet.apply_ok(DisasterCommand::AddTombstones(
        deleted.map(|item| Tombstone { account: account_id(1), resource: item, epoch: Epoch(1) }).into(),
    ));
    fleet.apply_ok(Command::ClaimBucket { bucket: "of-another".into(), account: account_id(2) });
    fleet
}

const BUCKETS: [(&str, u64); 4] = [("created-again", 6), ("deleted", 5), ("of-another", 3), ("unknown", 7)];

#[test]
fn only_items_with_tombstones_are_dropped_from_standby() {
    let call_at =
        |copy_epoch| drop_call(&fleet().store, standby_holdings(&BUCKETS), Epoch(copy_epoch)).expect("readable");
    assert_eq!(call_at(1), Call::Drop { buckets: vec!["deleted".into()], keys: vec![key_id(8)] });
    assert_eq!(
        call_at(2),
        Call::Drop { buckets: Vec::new(), keys: vec![key_id(8)] },
        "the account was restored from a backup after the deletion"
    );
}

#[test]
fn buckets_and_keys_that_only_the_standby_has_are_adopted() {
    let mut fleet = fleet();
    let (steps, conflicts) = plan_import(&fleet.store, &cell_id("c1"), &standby_holdings(&BUCKETS)).expect("readable");
    steps.into_iter().for_each(|step| fleet.apply_ok(Command::Recover(step)));
    let owners =
        [("created-again", 1), ("of-another", 2), ("unknown", 1)].map(|(name, n)| (name.to_owned(), account_id(n)));
    assert_eq!(routing::read::bucket_owners(&fleet.store).expect("readable"), owners);
    assert_eq!(
        read::account(&fleet.store, account_id(1)).expect("readable").expect("known").keys,
        [key_id(1), key_id(9)]
    );
    assert!(matches!(conflicts.as_slice(), [conflict] if conflict.starts_with("bucket of-another")), "{conflicts:?}");
}
