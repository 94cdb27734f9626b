//! Tests of the comparison between the directory and a cell.

use super::*;
use crate::{
    directory::command::{Command, DisasterCommand, RecoveryStep},
    machine::tests::{Fleet, account, cell, key},
};
use bulkhead_model::{
    Epoch,
    api::control_plane::{Figures, Quota},
    tombstone::{Deleted, Tombstone},
};

pub(crate) fn held(n: u64) -> HeldAccount {
    HeldAccount {
        account: account(n),
        display_name: format!("Account {n}"),
        email: format!("A{n}@example.com"),
        epoch: Epoch(1),
        keys: vec![key(n)],
        limits: Default::default(),
        limits_version: 0,
        quota: Quota::default(),
        reserved: Figures::default(),
        suspended: false,
        disabled_keys: Vec::new(),
        settings_version: 0,
    }
}

fn bucket(name: &str, n: u64, claim: u64) -> HeldBucket {
    HeldBucket { bucket: name.into(), account: account(n), claim: ClaimId(claim) }
}

fn compared(before: &Fleet, held: &Held, after: &Fleet) -> Differences {
    let c1 = cell("c1");
    let recorded = recorded(&before.store, &[(c1.clone(), Held::default())].into()).expect("readable");
    differences(&c1, held, &recorded[&c1], &before.store, &after.store).expect("readable")
}

fn fleet() -> Fleet {
    Fleet::with_cells(&["c1", "c2"], 10).with_account(1)
}

fn claim(fleet: &mut Fleet, name: &str) {
    let buckets = vec![crate::directory::command::recovery::AdoptedBucket {
        bucket: name.into(),
        account: account(1),
        claim: ClaimId(5),
    }];
    fleet.ok(Command::Recover(RecoveryStep::AdoptBuckets { buckets }));
}

#[test]
fn a_directory_that_agrees_has_the_same_sum_and_no_differences() {
    let mut fleet = fleet();
    claim(&mut fleet, "a");
    let held = Held { accounts: vec![held(1)], buckets: vec![bucket("a", 1, 5)] };
    let mut adder = Adder::default();
    adder.account(account(1), Epoch(1), 0, 0);
    adder.key(&key(1), account(1));
    adder.bucket("a", account(1), ClaimId(5));
    assert!(sums(&fleet.store).expect("readable")[&cell("c1")].agrees(&adder.sum()));
    assert_eq!(compared(&fleet, &held, &fleet), Differences::default());
}

#[test]
fn deletion_is_cancelled_if_the_cell_has_later_settings() {
    let mut fleet = fleet();
    fleet.ok(Command::BeginDeleteAccount { account: account(1) });
    let undeleted = |settings_version| {
        let held = Held { accounts: vec![HeldAccount { settings_version, ..held(1) }], buckets: Vec::new() };
        compared(&fleet, &held, &fleet).undeleted
    };

    assert_eq!(undeleted(0), []);
    assert_eq!(undeleted(1), [account(1)]);
}

#[test]
fn what_only_the_cell_has_is_found_and_what_it_has_lost_too() {
    let mut fleet = fleet();
    claim(&mut fleet, "gone");
    claim(&mut fleet, "again");
    let second = HeldAccount { keys: vec![key(2), key(3)], ..held(2) };
    let first = HeldAccount { keys: Vec::new(), ..held(1) };
    let held = Held { accounts: vec![first, second], buckets: vec![bucket("again", 1, 9), bucket("new", 2, 7)] };
    let found = compared(&fleet, &held, &fleet);
    assert_eq!(
        found.accounts.iter().map(|found| (found.account, found.keys.len())).collect::<Vec<_>>(),
        [(account(2), 2)]
    );
    let names: Vec<_> = found.buckets.iter().map(|found| (found.bucket.as_str(), found.claim.0)).collect();
    assert_eq!(names, [("again", 9), ("new", 7)]);
    assert_eq!(found.gone.buckets, [("gone".to_owned(), ClaimId(5))]);
    assert_eq!(found.gone.keys, [key(1)]);
    assert!(found.conflicts.is_empty());
    assert!(compared(&fleet, &Held::default(), &fleet).gone.is_empty(), "a missing account may be in a silent cell");
}

#[test]
fn a_cell_that_holds_a_purged_account_does_not_bring_it_back() {
    let mut fleet = fleet();
    fleet.ok(DisasterCommand::AddTombstones(vec![Tombstone {
        account: account(2),
        what: Deleted::Account,
        epoch: Epoch(2),
    }]));
    let at = |epoch| Held {
        accounts: vec![held(1), HeldAccount { epoch: Epoch(epoch), ..held(2) }],
        buckets: vec![bucket("erased", 2, 7)],
    };
    assert_eq!(compared(&fleet, &at(1), &fleet), Differences::default());
    assert!(compared(&fleet, &at(3), &fleet).lacks_any(), "it was restored from a backup since");
}

#[test]
fn what_comes_and_goes_during_the_comparison_is_no_difference() {
    let before = Fleet::with_cells(&["c1"], 10);
    let mut after = Fleet::with_cells(&["c1"], 10).with_account(1);
    claim(&mut after, "a");
    let all = || Held { accounts: vec![held(1)], buckets: vec![bucket("a", 1, 5)] };
    assert_eq!(compared(&before, &all(), &after), Differences::default(), "created meanwhile");
    assert_eq!(compared(&after, &all(), &before), Differences::default(), "deleted after the cell was read");
    assert_eq!(compared(&after, &Held::default(), &before), Differences::default(), "deleted before the cell was read");
}

#[test]
fn what_two_claim_is_listed_and_left_alone() {
    let mut fleet = fleet();
    claim(&mut fleet, "a");
    let other = HeldAccount { email: "a1@EXAMPLE.com".into(), keys: vec![key(1)], ..held(2) };
    let held = Held { accounts: vec![held(1), other], buckets: vec![bucket("a", 2, 9)] };
    let found = compared(&fleet, &held, &fleet);
    assert!(!found.lacks_any(), "{found:?}");
    assert_eq!(found.conflicts.len(), 3, "{:?}", found.conflicts);
    for (conflict, what) in found.conflicts.iter().zip(["access key", "e-mail address", "bucket a"]) {
        assert!(conflict.starts_with(what) && conflict.contains("account 100000000001"), "{conflict}");
    }
}
