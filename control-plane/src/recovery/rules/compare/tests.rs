//! Tests of the comparison between the directory and a cell.

use super::*;
use crate::{
    directory::command::{Command, DisasterCommand, RecoveryStep},
    machine::tests::{Fleet, account, cell, key},
};
use bulkhead_model::{
    Epoch,
    api::control_plane::{Quota, Stats},
    tombstone::{DeletedResource, Tombstone},
};

pub(crate) fn held_account(n: u64) -> HeldAccount {
    HeldAccount {
        account: account(n),
        display_name: format!("Account {n}"),
        email: format!("A{n}@example.com"),
        epoch: Epoch(1),
        keys: vec![key(n)],
        limits: Default::default(),
        limits_version: 0,
        quota: Quota::default(),
        reserved: Stats::default(),
        suspended: false,
        disabled_keys: Vec::new(),
        settings_version: 0,
    }
}

fn bucket(name: &str, n: u64, claim: u64) -> HeldBucket {
    HeldBucket { bucket: name.into(), account: account(n), claim: ClaimId(claim) }
}

fn compare_with(before: &Fleet, cell_holdings: &CellHoldings, after: &Fleet) -> Differences {
    let c1 = cell("c1");
    let records =
        read_directory_records(&before.store, &[(c1.clone(), CellHoldings::default())].into()).expect("readable");
    differences(&c1, cell_holdings, &records[&c1], &before.store, &after.store).expect("readable")
}

fn fleet() -> Fleet {
    Fleet::with_cells(&["c1", "c2"], 10).with_account(1)
}

fn claim_bucket(fleet: &mut Fleet, name: &str) {
    let buckets = vec![crate::directory::command::recovery::AdoptedBucket {
        bucket: name.into(),
        account: account(1),
        claim: ClaimId(5),
    }];
    fleet.apply_ok(Command::Recover(RecoveryStep::AdoptBuckets { buckets }));
}

#[test]
fn matching_directory_has_same_checksum_and_no_differences() {
    let mut fleet = fleet();
    claim_bucket(&mut fleet, "a");
    let cell_holdings = CellHoldings { accounts: vec![held_account(1)], buckets: vec![bucket("a", 1, 5)] };
    let mut hasher = HoldingsHasher::default();
    hasher.add_account(account(1), Epoch(1), 0, 0);
    hasher.add_key(&key(1), account(1));
    hasher.add_bucket("a", account(1), ClaimId(5));
    assert!(checksums(&fleet.store).expect("readable")[&cell("c1")].matches(&hasher.finish()));
    assert_eq!(compare_with(&fleet, &cell_holdings, &fleet), Differences::default());
}

#[test]
fn deletion_is_cancelled_if_the_cell_has_later_settings() {
    let mut fleet = fleet();
    fleet.apply_ok(Command::BeginDeleteAccount { account: account(1) });
    let undeleted = |settings_version| {
        let cell_holdings =
            CellHoldings { accounts: vec![HeldAccount { settings_version, ..held_account(1) }], buckets: Vec::new() };
        compare_with(&fleet, &cell_holdings, &fleet).undeleted
    };

    assert_eq!(undeleted(0), []);
    assert_eq!(undeleted(1), [account(1)]);
}

#[test]
fn records_added_and_removed_in_cell_are_found() {
    let mut fleet = fleet();
    claim_bucket(&mut fleet, "gone");
    claim_bucket(&mut fleet, "again");

    let second = HeldAccount { keys: vec![key(2), key(3)], ..held_account(2) };
    let first = HeldAccount { keys: Vec::new(), ..held_account(1) };
    let cell_holdings =
        CellHoldings { accounts: vec![first, second], buckets: vec![bucket("again", 1, 9), bucket("new", 2, 7)] };
    let differences = compare_with(&fleet, &cell_holdings, &fleet);
    assert_eq!(
        differences.accounts.iter().map(|adopted| (adopted.account, adopted.keys.len())).collect::<Vec<_>>(),
        [(account(2), 2)]
    );

    let names: Vec<_> = differences.buckets.iter().map(|adopted| (adopted.bucket.as_str(), adopted.claim.0)).collect();
    assert_eq!(names, [("again", 9), ("new", 7)]);
    assert_eq!(differences.removed.buckets, [("gone".to_owned(), ClaimId(5))]);
    assert_eq!(differences.removed.keys, [key(1)]);
    assert!(differences.conflicts.is_empty());
    assert!(
        compare_with(&fleet, &CellHoldings::default(), &fleet).removed.is_empty(),
        "a missing account may be in an unreachable cell"
    );
}

#[test]
fn cell_holding_purged_account_does_not_restore_it() {
    let mut fleet = fleet();
    fleet.apply_ok(DisasterCommand::AddTombstones(vec![Tombstone {
        account: account(2),
        resource: DeletedResource::Account,
        epoch: Epoch(2),
    }]));

    let holdings_at = |epoch| CellHoldings {
        accounts: vec![held_account(1), HeldAccount { epoch: Epoch(epoch), ..held_account(2) }],
        buckets: vec![bucket("erased", 2, 7)],
    };

    assert_eq!(compare_with(&fleet, &holdings_at(1), &fleet), Differences::default());
    assert!(
        compare_with(&fleet, &holdings_at(3), &fleet).has_missing_records(),
        "the account was restored from a backup after its purge"
    );
}

#[test]
fn concurrent_creations_and_deletions_are_not_differences() {
    let before = Fleet::with_cells(&["c1"], 10);
    let mut after = Fleet::with_cells(&["c1"], 10).with_account(1);
    claim_bucket(&mut after, "a");

    let holdings = || CellHoldings { accounts: vec![held_account(1)], buckets: vec![bucket("a", 1, 5)] };
    assert_eq!(compare_with(&before, &holdings(), &after), Differences::default(), "created meanwhile");
    assert_eq!(compare_with(&after, &holdings(), &before), Differences::default(), "deleted after the cell was read");
    assert_eq!(
        compare_with(&after, &CellHoldings::default(), &before),
        Differences::default(),
        "deleted before the cell was read"
    );
}

#[test]
fn conflicting_claims_are_reported_and_not_imported() {
    let mut fleet = fleet();
    claim_bucket(&mut fleet, "a");
    let other = HeldAccount { email: "a1@EXAMPLE.com".into(), keys: vec![key(1)], ..held_account(2) };
    let cell_holdings = CellHoldings { accounts: vec![held_account(1), other], buckets: vec![bucket("a", 2, 9)] };
    let differences = compare_with(&fleet, &cell_holdings, &fleet);
    assert!(!differences.has_missing_records(), "{differences:?}");
    assert_eq!(differences.conflicts.len(), 3, "{:?}", differences.conflicts);
    for (conflict, prefix) in differences.conflicts.iter().zip(["access key", "e-mail address", "bucket a"]) {
        assert!(conflict.starts_with(prefix) && conflict.contains("account 100000000001"), "{conflict}");
    }
}
