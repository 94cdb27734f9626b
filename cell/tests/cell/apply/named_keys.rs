//! Tests that named (KMS) keys and their aliases are stored, copied and deleted with their account.

use bulkhead_cell_index::{
    account_scan,
    command::Command,
    keys::{named_keys, row_types::RowCategory},
};
use bulkhead_index_testing::{TestIndex, account, named_keys::test_named_key};

#[test]
fn keys_and_aliases_are_copied_and_deleted_with_their_account() {
    let mut test_index = TestIndex::new();
    for (owner, n) in [(1, 1), (1, 2), (2, 3)] {
        test_index.put_named_key(owner, test_named_key(n));
    }

    let copied_rows =
        account_scan::account_rows(&test_index.store, account(1), &[RowCategory::Tenant], &[], usize::MAX)
            .expect("in-memory read");
    let is_copied = |row: Vec<u8>| copied_rows.iter().any(|change| change.key == row);
    assert!(is_copied(named_keys::key(account(1), test_named_key(2).id).key));
    assert!(is_copied(named_keys::alias(account(1), &format!("alias/{}", test_named_key(2).id)).key));

    test_index.run_ok(Command::DeleteAccount { account: account(1) });
    let remaining = named_keys::list_after(&test_index.store, None, 10).expect("in-memory read");
    assert_eq!(remaining, [(account(2), test_named_key(3))]);
    let aliases = [1, 2].map(|owner| test_index.view().key_aliases(account(owner)).expect("in-memory read").len());
    assert_eq!(aliases, [0, 1]);
}

#[test]
fn keys_of_all_accounts_can_be_paginated() {
    let mut test_index = TestIndex::new();
    let owned_keys = [(1, 1), (1, 255), (2, 0)];
    owned_keys.into_iter().for_each(|(owner, n)| test_index.put_named_key(owner, test_named_key(n)));

    let mut start_after = None;
    for (owner, n) in owned_keys {
        assert_eq!(
            named_keys::list_after(&test_index.store, start_after, 1).expect("in-memory read"),
            [(account(owner), test_named_key(n))]
        );
        start_after = Some((account(owner), test_named_key(n).id));
    }
    assert_eq!(named_keys::list_after(&test_index.store, start_after, 1).expect("in-memory read"), []);
}
