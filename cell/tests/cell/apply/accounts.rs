//! Tests the index commands for accounts, access keys, quotas and routing epochs.

use super::{index_with_bucket, put_inline};
use bulkhead_cell_index::{
    command::{CapacityDimension, Command, CommandEnvelope, Rejection, SetAccount},
    legacy,
    record::{Account, AccountSettingsRecord, Credential, RateLimitsRecord},
};
use bulkhead_cell_limits::ACCESS_KEYS_PER_ACCOUNT_MAX;
use bulkhead_index_testing::{TestIndex, account, create_bucket, delete_bucket, put_account, put_settings};
use bulkhead_model::{
    AccessKeyId, AccountLimits, Epoch,
    api::control_plane::{Quota, ResourceAmounts},
    blueprint::Capacity,
};

fn access_key_id(n: u64) -> AccessKeyId {
    format!("K{n:019}").parse().expect("twenty characters")
}

fn put_access_key(n: u64, owner: u64) -> Command {
    Command::PutCredential {
        key: access_key_id(n),
        credential: Credential { account: account(owner), encrypted_secret: vec![7] },
    }
}

#[test]
fn full_cell_rejects_new_accounts_but_updates_existing() {
    let mut test_index = TestIndex::with_capacity(Capacity::storage_only(1, 1, 2));
    let expected = Rejection::CellFull { dimension: CapacityDimension::Accounts, used: 2, max: 2 };
    assert_eq!(test_index.run_rejected(put_account(3, 1)), expected);
    test_index.run_ok(put_account(1, 1));
    test_index.run_ok(Command::DeleteAccount { account: account(1) });
    test_index.run_ok(put_account(3, 1));
}

#[test]
fn account_epoch_never_decreases() {
    let mut test_index = TestIndex::new();
    test_index.run_ok(put_account(1, 5));
    assert_eq!(test_index.run_rejected(put_account(1, 4)), Rejection::AccountMoved { current_epoch: Epoch(5) });
}

#[test]
fn account_with_buckets_cannot_be_deleted() {
    let (mut test_index, bucket) = index_with_bucket("b");
    assert_eq!(
        test_index.run_rejected(Command::DeleteAccount { account: account(1) }),
        Rejection::AccountNotEmpty { buckets: 1 }
    );

    test_index.run_ok(delete_bucket(bucket, "b"));
    test_index.run_ok(Command::DeleteAccount { account: account(1) });
    test_index.run_ok(Command::DeleteAccount { account: account(1) });
    assert_eq!(test_index.view().account(account(1)).expect("in-memory read"), None);
}

#[test]
fn deleting_account_deletes_its_access_keys() {
    let mut test_index = TestIndex::new();
    test_index.run_ok(put_access_key(1, 1));
    test_index.run_ok(put_access_key(2, 2));
    test_index.run_ok(Command::DeleteAccount { account: account(1) });
    assert_eq!(test_index.view().credential(&access_key_id(1)).expect("in-memory read"), None);
    assert!(test_index.view().credential(&access_key_id(2)).expect("in-memory read").is_some());
}

#[test]
fn access_key_belongs_to_one_account() {
    let mut test_index = TestIndex::new();
    test_index.run_ok(put_access_key(1, 1));
    assert_eq!(test_index.run_rejected(put_access_key(1, 2)), Rejection::KeyOfAnotherAccount);

    let delete_by_other_account = Command::DeleteCredential { key: access_key_id(1), account: account(2) };
    assert_eq!(test_index.run_rejected(delete_by_other_account), Rejection::KeyOfAnotherAccount);
    assert_eq!(test_index.run_rejected(put_access_key(9, 9)), Rejection::NoSuchAccount);
    for _ in 0..2 {
        test_index.run_ok(Command::DeleteCredential { key: access_key_id(1), account: account(1) });
    }
}

#[test]
fn access_keys_per_account_are_limited() {
    let mut test_index = TestIndex::new();
    for n in 0..ACCESS_KEYS_PER_ACCOUNT_MAX {
        test_index.run_ok(put_access_key(n, 1));
    }

    let expected = Rejection::TooManyAccessKeys { used: ACCESS_KEYS_PER_ACCOUNT_MAX, max: ACCESS_KEYS_PER_ACCOUNT_MAX };
    assert_eq!(test_index.run_rejected(put_access_key(1_000, 1)), expected);
    test_index.run_ok(put_access_key(0, 1));
    test_index.run_ok(Command::DeleteCredential { key: access_key_id(0), account: account(1) });
    test_index.run_ok(put_access_key(1_000, 1));
}

#[test]
fn command_with_wrong_epoch_has_no_effect() {
    let mut test_index = TestIndex::new();
    let before = test_index.view().cell_usage().expect("in-memory read");
    for (account, epoch, current_epoch) in [(account(1), 2, Epoch(1)), (account(9), 1, Epoch(0))] {
        let command = create_bucket("b", 1, 1);
        let routed_epoch = Some((account, Epoch(epoch)));
        let envelope = CommandEnvelope {
            routed_account_and_epoch: routed_epoch,
            ..CommandEnvelope::new(test_index.time, command)
        };
        assert_eq!(test_index.apply(&envelope), Err(Rejection::AccountMoved { current_epoch }));
    }

    assert_eq!(test_index.view().cell_usage().expect("in-memory read"), before);
    let routed_epoch = Some((account(1), Epoch(1)));
    let envelope = CommandEnvelope {
        routed_account_and_epoch: routed_epoch,
        ..CommandEnvelope::new(test_index.time, create_bucket("b", 1, 1))
    };
    assert!(test_index.apply(&envelope).is_ok());
}

#[test]
fn limits_require_account_and_latest_version_wins() {
    let mut test_index = TestIndex::new();
    let put_limits = |account_number: u64, version: u64, write_requests: u64| {
        let limits = AccountLimits { write_requests: Some(write_requests), ..AccountLimits::default() };
        Command::PutLimitsV1(legacy::PutLimits {
            account: account(account_number),
            limits: RateLimitsRecord { limits, version },
        })
    };

    let write_limit = |test_index: &TestIndex| {
        test_index.view().account_rate_limits(account(1)).expect("in-memory read").limits.write_requests
    };
    test_index.run_ok(put_account(1, 1));
    test_index.run_ok(put_limits(1, 2, 60));
    test_index.run_ok(put_limits(1, 1, 50));
    assert_eq!(write_limit(&test_index), Some(60), "a delayed older version must not replace the limits");
    test_index.run_ok(put_account(1, 2));
    assert_eq!(write_limit(&test_index), Some(60), "putting the account again must keep its limits");
    test_index.run_ok(Command::DeleteAccount { account: account(1) });
    assert_eq!(test_index.run_rejected(put_limits(1, 3, 70)), Rejection::NoSuchAccount);
    assert_eq!(write_limit(&test_index), None);
}

#[test]
fn quota_is_exact_and_allows_same_size_overwrite() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let bytes_max = Some(10);
    let objects_max = Some(2);
    let buckets_max = Some(1);
    test_index.run_ok(put_settings(
        1,
        AccountSettingsRecord { bytes_max, objects_max, buckets_max, version: 1, ..AccountSettingsRecord::default() },
    ));
    put_inline(&mut test_index, bucket, "a", 1, 10);

    let second_put = test_index.build_inline_put(bucket, "b", 1, 1);
    let expected = Rejection::AccountQuotaExceeded { dimension: CapacityDimension::Bytes, used: 10, max: 10 };
    assert_eq!(test_index.run_rejected(Command::PutObject(second_put)), expected);
    put_inline(&mut test_index, bucket, "a", 1, 10);
    assert_eq!(test_index.run_rejected(create_bucket("c", 1, 2)), Rejection::TooManyBuckets { used: 1, max: 1 });
    test_index.create_bucket("theirs", 2);
}

#[test]
fn unused_reserved_capacity_ignores_accounts_with_default_quota() {
    let (mut test_index, first_bucket) = index_with_bucket("b");
    let second_bucket = test_index.create_bucket("c", 2);
    for (bucket, etag_byte, size) in [(first_bucket, 1, 10), (second_bucket, 2, 30)] {
        put_inline(&mut test_index, bucket, "a", etag_byte, size);
    }

    let default_quota = Quota { bytes: Some(100), objects: Some(5), buckets: None };
    for (version, bytes, objects, expected) in [
        (1, None, None, (0, 0)),
        (2, Some(100), Some(5), (0, 0)),
        (3, Some(50), Some(5), (40, 0)),
        (4, Some(4), Some(9), (0, 8)),
    ] {
        test_index.run_ok(put_settings(
            1,
            AccountSettingsRecord {
                bytes_max: bytes,
                objects_max: objects,
                version,
                ..AccountSettingsRecord::default()
            },
        ));
        let unused = test_index.view().unused_reserved_capacity(&default_quota).expect("in-memory read");
        assert_eq!((unused.bytes, unused.objects), expected, "{bytes:?} {objects:?}");
    }

    // If the account has an explicit reservation, it is used instead of the quota.
    for (version, reserved, expected) in [(5, (0, 0), (0, 0)), (6, (25, 1), (15, 0))] {
        let reserved = Some(ResourceAmounts { bytes: reserved.0, objects: reserved.1, ..ResourceAmounts::default() });
        test_index.run_ok(put_settings(
            1,
            AccountSettingsRecord {
                bytes_max: Some(50),
                reserved_capacity: reserved,
                version,
                ..AccountSettingsRecord::default()
            },
        ));
        let unused = test_index.view().unused_reserved_capacity(&default_quota).expect("in-memory read");
        assert_eq!((unused.bytes, unused.objects), expected, "{reserved:?}");
    }
}

#[test]
fn settings_require_account_and_latest_version_wins() {
    let mut test_index = TestIndex::new();
    let set_suspended = |set_suspended, version| {
        put_settings(
            1,
            AccountSettingsRecord { is_suspended: set_suspended, version, ..AccountSettingsRecord::default() },
        )
    };
    test_index.run_ok(set_suspended(true, 2));
    test_index.run_ok(set_suspended(false, 1));
    assert!(test_index.view().account_settings(account(1)).expect("in-memory read").is_suspended);
    assert_eq!(test_index.run_rejected(put_settings(9, AccountSettingsRecord::default())), Rejection::NoSuchAccount);
    test_index.run_ok(Command::DeleteAccount { account: account(1) });
    test_index.run_ok(put_account(1, 1));
    assert!(
        !test_index.view().account_settings(account(1)).expect("in-memory read").is_suspended,
        "the settings must be deleted with the account"
    );
}

#[test]
fn set_account_is_atomic_and_stale_version_reverts_nothing() {
    let set_account = |version, may_create, new_key: u64, deleted_keys| {
        Command::SetAccount(Box::new(SetAccount {
            account: account(3),
            may_create,
            record: Account { display_name: "n".into(), email: "n@example.org".into(), epoch: Epoch(1) },
            limits: RateLimitsRecord { version, ..RateLimitsRecord::default() },
            settings: AccountSettingsRecord { bytes_max: Some(version), version, ..AccountSettingsRecord::default() },
            new_key: Some((access_key_id(new_key), Credential { account: account(3), encrypted_secret: vec![7] })),
            deleted_keys,
        }))
    };

    let mut test_index = TestIndex::new();
    test_index.run_ok(put_access_key(1, 1));
    assert_eq!(test_index.run_rejected(set_account(1, true, 1, Vec::new())), Rejection::KeyOfAnotherAccount);
    assert_eq!(
        test_index.run_rejected(set_account(1, false, 2, Vec::new())),
        Rejection::NoSuchAccount,
        "the rejected command must not have created the account"
    );

    test_index.run_ok(set_account(1, true, 2, Vec::new()));
    test_index.run_ok(set_account(3, false, 3, vec![access_key_id(2)]));
    test_index.run_ok(set_account(2, false, 4, Vec::new()));

    let view = test_index.view();
    assert_eq!(view.account_settings(account(3)).expect("readable").bytes_max, Some(3));
    assert_eq!(view.account_rate_limits(account(3)).expect("readable").version, 3);
    assert_eq!([2, 3, 4].map(|n| view.credential(&access_key_id(n)).expect("readable").is_some()), [false, true, true]);
}

#[test]
fn full_cell_accepts_probes_without_counting_usage() {
    let mut test_index = TestIndex::with_capacity(Capacity::storage_only(1, 1, 2));
    let before = test_index.view().cell_usage().expect("readable");
    let probe_account_number = bulkhead_model::AccountId::PROBE.value() - bulkhead_model::AccountId::FIRST;
    test_index.run_ok(put_account(probe_account_number, 1));
    let bucket = test_index.create_bucket("probes", probe_account_number);
    put_inline(&mut test_index, bucket, "key", 1, 100);
    assert_eq!(test_index.view().cell_usage().expect("readable"), before);
    assert_eq!(test_index.view().internal_account_buckets().expect("readable"), [], "no certification clears it away");
}
