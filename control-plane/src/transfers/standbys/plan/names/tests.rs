//! Tests of which buckets and keys a failover removes from the standby or adds to the directory.

use super::*;
use crate::{
    directory::command::DisasterCommand,
    machine::tests::{Fleet, account, cell, key},
    recovery::rules::compare::tests::held,
    routing,
};
use bulkhead_model::{
    api::cell::HeldAccount,
    tombstone::{Deleted, Tombstone},
};

/// Account 1 with two keys that the directory does not have, and these buckets.
fn standby(buckets: &[(&str, u64)]) -> Holdings {
    let buckets = buckets.iter().map(|(name, claim)| ((*name).to_owned(), ClaimId(*claim))).collect();
    Holdings { account: HeldAccount { keys: vec![key(1), key(8), key(9)], ..held(1) }, buckets }
}

fn fleet() -> Fleet {
    let mut fleet = Fleet::with_cells(&["c1"], 10).with_account(1).with_account(2);
    let bucket = |name: &str| Deleted::Bucket { name: name.into(), claim: ClaimId(5) };
    let deleted = [bucket("deleted"), bucket("created-again"), Deleted::Key(key(8))];
    fleet.ok(DisasterCommand::AddTombstones(
        deleted.map(|what| Tombstone { account: account(1), what, epoch: Epoch(1) }).into(),
    ));
    fleet.ok(Command::ClaimBucket { bucket: "of-another".into(), account: account(2) });
    fleet
}

const BUCKETS: [(&str, u64); 4] = [("created-again", 6), ("deleted", 5), ("of-another", 3), ("unknown", 7)];

#[test]
fn only_what_has_a_tombstone_is_dropped_from_the_standby() {
    let dropped = |began| drop_call(&fleet().store, standby(&BUCKETS), Epoch(began)).expect("readable");
    assert_eq!(dropped(1), Call::Drop { buckets: vec!["deleted".into()], keys: vec![key(8)] });
    assert_eq!(dropped(2), Call::Drop { buckets: Vec::new(), keys: vec![key(8)] }, "restored from a backup since");
}

#[test]
fn buckets_and_keys_that_only_the_standby_has_are_adopted() {
    let mut fleet = fleet();
    let (steps, conflicts) = adoption(&fleet.store, &cell("c1"), &standby(&BUCKETS)).expect("readable");
    steps.into_iter().for_each(|step| fleet.ok(Command::Recover(step)));
    let owners =
        [("created-again", 1), ("of-another", 2), ("unknown", 1)].map(|(name, n)| (name.to_owned(), account(n)));
    assert_eq!(routing::read::owners(&fleet.store).expect("readable"), owners);
    assert_eq!(read::account(&fleet.store, account(1)).expect("readable").expect("known").keys, [key(1), key(9)]);
    assert!(matches!(conflicts.as_slice(), [one] if one.starts_with("bucket of-another")), "{conflicts:?}");
}
