//! Tests of the comparison between the directory and a cell.

use super::*;
use crate::{
    directory::command::{Command, DisasterRecoveryCommand, RecoveryStep},
    machine::tests::{DirectoryFixture, account_id, cell_id, key_id},
};
use bulkhead_model::{
    Epoch,
    api::control_plane::{Quota, ResourceAmounts},
    tombstone::{DeletedResource, Tombstone},
};

pub(crate) fn stored_account(n: u64) -> StoredAccount {
    StoredAccount {
        account_id: account_id(n),
        display_name: format!("Account {n}"),
        email: format!("A{n}@example.com"),
        epoch: Epoch(1),
        keys: vec![key_id(n)],
        limits: Default::default(),
        limits_version: 0,
        quota: Quota::default(),
        reserved: ResourceAmounts::default(),
        suspended: false,
        disabled_keys: Vec::new(),
        settings_version: 0,
    }
}

fn bucket(name: &str, n: u64, claim: u64) -> StoredBucket {
    StoredBucket { bucket: name.into(), account: account_id(n), claim: ClaimId(claim) }
}

fn compare_with(
    directory_before: &DirectoryFixture,
    cell_contents: &CellContents,
    directory_after: &DirectoryFixture,
) -> DirectoryDiff {
    let c1 = cell_id("c1");
    let records = read_directory_records(&directory_before.store, &[(c1.clone(), CellContents::default())].into())
        .expect("readable");
    diff_against_cell(&c1, cell_contents, &records[&c1], &directory_before.store, &directory_after.store)
        .expect("readable")
}

fn fixture() -> DirectoryFixture {
    DirectoryFixture::with_cells(&["c1", "c2"], 10).with_account(1)
}

fn import_bucket(fixture: &mut DirectoryFixture, name: &str) {
    let buckets = vec![crate::directory::command::recovery::ImportedBucket {
        bucket: name.into(),
        account: account_id(1),
        claim: ClaimId(5),
    }];
    fixture.apply_ok(Command::Recover(RecoveryStep::ImportBuckets { buckets }));
}

#[test]
fn matching_directory_has_same_digest_and_no_differences() {
    let mut fixture = fixture();
    import_bucket(&mut fixture, "a");
    let cell_contents = CellContents { accounts: vec![stored_account(1)], buckets: vec![bucket("a", 1, 5)] };
    let mut hasher = InventoryHasher::default();
    hasher.add_account(account_id(1), Epoch(1), 0, 0);
    hasher.add_key(&key_id(1), account_id(1));
    hasher.add_bucket("a", account_id(1), ClaimId(5));
    assert!(inventory_digests(&fixture.store).expect("readable")[&cell_id("c1")].matches(&hasher.finish()));
    assert_eq!(compare_with(&fixture, &cell_contents, &fixture), DirectoryDiff::default());
}

#[test]
fn deletion_is_cancelled_if_the_cell_has_later_settings() {
    let mut fixture = fixture();
    fixture.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });
    let undeleted = |settings_version| {
        let cell_contents = CellContents {
            accounts: vec![StoredAccount { settings_version, ..stored_account(1) }],
            buckets: Vec::new(),
        };
        compare_with(&fixture, &cell_contents, &fixture).undeleted_accounts
    };

    assert_eq!(undeleted(0), []);
    assert_eq!(undeleted(1), [account_id(1)]);
}

#[test]
fn records_added_and_removed_in_cell_are_found() {
    let mut fixture = fixture();
    import_bucket(&mut fixture, "gone");
    import_bucket(&mut fixture, "again");

    let second = StoredAccount { keys: vec![key_id(2), key_id(3)], ..stored_account(2) };
    let first = StoredAccount { keys: Vec::new(), ..stored_account(1) };
    let cell_contents =
        CellContents { accounts: vec![first, second], buckets: vec![bucket("again", 1, 9), bucket("new", 2, 7)] };
    let differences = compare_with(&fixture, &cell_contents, &fixture);
    assert_eq!(
        differences
            .accounts_to_import
            .iter()
            .map(|imported| (imported.account, imported.keys.len()))
            .collect::<Vec<_>>(),
        [(account_id(2), 2)]
    );

    let names: Vec<_> =
        differences.buckets_to_import.iter().map(|imported| (imported.bucket.as_str(), imported.claim.0)).collect();
    assert_eq!(names, [("again", 9), ("new", 7)]);
    assert_eq!(differences.removed.buckets, [("gone".to_owned(), ClaimId(5))]);
    assert_eq!(differences.removed.keys, [key_id(1)]);
    assert!(differences.conflicts.is_empty());
    assert!(
        compare_with(&fixture, &CellContents::default(), &fixture).removed.is_empty(),
        "a missing account may be in an unreachable cell"
    );
}

#[test]
fn purged_account_is_not_imported_from_cell_that_still_has_it() {
    let mut fixture = fixture();
    fixture.apply_ok(DisasterRecoveryCommand::AddTombstones(vec![Tombstone {
        account: account_id(2),
        resource: DeletedResource::Account,
        epoch: Epoch(2),
    }]));

    let contents_at_epoch = |epoch| CellContents {
        accounts: vec![stored_account(1), StoredAccount { epoch: Epoch(epoch), ..stored_account(2) }],
        buckets: vec![bucket("erased", 2, 7)],
    };

    assert_eq!(compare_with(&fixture, &contents_at_epoch(1), &fixture), DirectoryDiff::default());
    assert!(
        compare_with(&fixture, &contents_at_epoch(3), &fixture).has_missing_records(),
        "the account was restored from a backup after its purge"
    );
}

#[test]
fn concurrent_creations_and_deletions_are_not_differences() {
    let directory_before = DirectoryFixture::with_cells(&["c1"], 10);
    let mut directory_after = DirectoryFixture::with_cells(&["c1"], 10).with_account(1);
    import_bucket(&mut directory_after, "a");

    let cell_contents = || CellContents { accounts: vec![stored_account(1)], buckets: vec![bucket("a", 1, 5)] };
    assert_eq!(
        compare_with(&directory_before, &cell_contents(), &directory_after),
        DirectoryDiff::default(),
        "created meanwhile"
    );
    assert_eq!(
        compare_with(&directory_after, &cell_contents(), &directory_before),
        DirectoryDiff::default(),
        "deleted after the cell was read"
    );
    assert_eq!(
        compare_with(&directory_after, &CellContents::default(), &directory_before),
        DirectoryDiff::default(),
        "deleted before the cell was read"
    );
}

#[test]
fn conflicting_claims_are_reported_and_not_imported() {
    let mut fixture = fixture();
    import_bucket(&mut fixture, "a");
    let other = StoredAccount { email: "a1@EXAMPLE.com".into(), keys: vec![key_id(1)], ..stored_account(2) };
    let cell_contents = CellContents { accounts: vec![stored_account(1), other], buckets: vec![bucket("a", 2, 9)] };
    let differences = compare_with(&fixture, &cell_contents, &fixture);
    assert!(!differences.has_missing_records(), "{differences:?}");
    assert_eq!(differences.conflicts.len(), 3, "{:?}", differences.conflicts);
    for (conflict, prefix) in differences.conflicts.iter().zip(["access key", "e-mail address", "bucket a"]) {
        assert!(conflict.starts_with(prefix) && conflict.contains("account 100000000001"), "{conflict}");
    }
}
