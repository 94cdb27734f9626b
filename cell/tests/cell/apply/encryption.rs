//! Tests the index commands for account keys, root keys and encrypted objects.

use super::{create_object_lock_bucket, put_chunked};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    command::{BucketChange, Command, CommandResponse, DeleteObject, ObjectChange, PutObject, Rejection},
    encryption::{
        AccountKey, AccountKeyCommand, AccountKeyId, DefaultEncryption, DefaultKey, EncryptObject, Encryption,
        EncryptionKeyKind, RootKeyName, RootKeys,
    },
    keys,
    record::{BlobId, BucketId, Layout, Object},
    version::{ClientVersionId, Retention, RetentionMode},
};
use bulkhead_index_testing::{MIB, TestIndex, account, create_upload, delete_bucket, upload_id};
use bulkhead_model::Timestamp;

fn root_key_name(name: &str) -> RootKeyName {
    RootKeyName(name.into())
}

pub fn account_key(key_id_byte: u8, wrapped_by: &str) -> AccountKey {
    AccountKey {
        id: AccountKeyId([key_id_byte; 8]),
        root_key_name: root_key_name(wrapped_by),
        wrapped_key: wrapped_by.as_bytes().to_vec().into(),
    }
}

pub fn create_key_command(account_number: u64, key: AccountKey) -> Command {
    Command::EncryptionKey(AccountKeyCommand::Create { account: account(account_number), key })
}

pub fn account_key_encryption(key_id_byte: u8) -> Encryption {
    Encryption::new(AccountKeyId([key_id_byte; 8]), EncryptionKeyKind::Account)
}

fn stored_key(test_index: &TestIndex, account_number: u64) -> Option<AccountKey> {
    test_index.view().account_key(account(account_number)).expect("in-memory read")
}

fn encrypted_put(test_index: &mut TestIndex, bucket: BucketId, key_id_byte: u8, len: u64) -> PutObject {
    PutObject {
        encryption: Some(account_key_encryption(key_id_byte)),
        ..test_index.build_chunked_put(bucket, "k", 1, len)
    }
}

/// Returns an index in which account 1 has key 1 and a bucket with object lock.
fn index_with_object_lock_bucket() -> (TestIndex, BucketId) {
    let mut test_index = TestIndex::new();
    let bucket = create_object_lock_bucket(&mut test_index, "one", 1);
    test_index.run_ok(create_key_command(1, account_key(1, "a")));
    (test_index, bucket)
}

fn lock_object(test_index: &mut TestIndex, bucket: BucketId) -> Timestamp {
    let retention = Retention::new(RetentionMode::Compliance, Timestamp(test_index.time.0 + 60_000));
    let change = ObjectChange::Retention { retention: Some(retention), bypass_governance: false };
    test_index.run_ok(Command::ChangeObject { bucket, key: "k".into(), version: None, change });
    retention.until
}

fn current_object(test_index: &TestIndex, bucket: BucketId) -> Object {
    test_index.view().object(bucket, "k").expect("in-memory read").expect("it was put")
}

#[test]
fn account_key_is_never_replaced() {
    let (mut test_index, _) = index_with_object_lock_bucket();
    test_index.run_ok(create_key_command(1, account_key(2, "a")));
    test_index.run_ok(Command::EncryptionKey(AccountKeyCommand::Rewrap(vec![
        (account(1), account_key(2, "a")),
        (account(2), account_key(3, "a")),
    ])));
    assert_eq!((stored_key(&test_index, 1), stored_key(&test_index, 2)), (Some(account_key(1, "a")), None));
    assert_eq!(test_index.run_rejected(create_key_command(3, account_key(4, "a"))), Rejection::NoSuchAccount);
}

#[test]
fn data_encrypted_with_wrong_key_is_rejected() {
    let (mut test_index, bucket) = index_with_object_lock_bucket();
    let bucket_without_key = test_index.create_bucket("two", 2);
    for (bucket, key_id_byte) in [(bucket, 2), (bucket_without_key, 1)] {
        let put = encrypted_put(&mut test_index, bucket, key_id_byte, 5);
        assert_eq!(test_index.run_rejected(Command::PutObject(put)), Rejection::EncryptionKeysChanged);
        let mut create_command = create_upload(bucket, "k", upload_id(1));
        if let Command::CreateUpload { encryption, .. } = &mut create_command {
            *encryption = Some(account_key_encryption(key_id_byte));
        }
        assert_eq!(test_index.run_rejected(create_command), Rejection::EncryptionKeysChanged);
    }
}

#[test]
fn write_unaware_of_bucket_default_key_is_rejected() {
    let (mut test_index, bucket) = index_with_object_lock_bucket();
    let default_encryption = Some(DefaultEncryption { key: DefaultKey::Named(None), uses_bucket_key: false });
    let change = BucketChange::Encryption { default: default_encryption, allows_customer_keys: None };
    let put_assuming_no_default_key = |test_index: &mut TestIndex| PutObject {
        assumes_no_default_kms_key: true,
        ..encrypted_put(test_index, bucket, 1, 5)
    };

    let put_before_change = put_assuming_no_default_key(&mut test_index);
    test_index.run_ok(Command::PutObject(put_before_change));
    test_index.run_ok(Command::ChangeBucket { bucket, change });
    for put in [put_assuming_no_default_key(&mut test_index), test_index.build_chunked_put(bucket, "k", 1, 5)] {
        assert_eq!(test_index.run_rejected(Command::PutObject(put)), Rejection::EncryptionKeysChanged);
    }

    let explicitly_encrypted = encrypted_put(&mut test_index, bucket, 1, 5);
    test_index.run_ok(Command::PutObject(explicitly_encrypted));
}

#[test]
fn usage_counts_plaintext_and_blobs_count_ciphertext() {
    let (mut test_index, bucket) = index_with_object_lock_bucket();
    let put = encrypted_put(&mut test_index, bucket, 1, 4 * MIB + 1);
    let blob = put.layout.first_blob().expect("one segment");
    test_index.run_ok(Command::PutObject(put));

    let usage = test_index.view().bucket_usage(bucket).expect("in-memory read").expect("it exists");
    assert_eq!((current_object(&test_index, bucket).len, usage.bytes), (4 * MIB + 1, 4 * MIB + 1));
    let expected_state =
        BlobState::Referenced { bucket, key: "k".into(), len: 4 * MIB + 1 + 65 * 16, chunk_bytes: (4 << 20) + 64 * 16 };
    assert_eq!(keys::blobs::row(blob).get(&test_index.store).expect("in-memory read"), Some(expected_state));

    let put_without_auth_tag =
        PutObject { encryption: Some(account_key_encryption(1)), ..test_index.build_inline_put(bucket, "small", 1, 5) };
    assert_eq!(test_index.run_rejected(Command::PutObject(put_without_auth_tag)), Rejection::BadDigest);
}

#[test]
fn account_key_is_deleted_only_after_locks_expire() {
    let (mut test_index, bucket) = index_with_object_lock_bucket();
    let put = encrypted_put(&mut test_index, bucket, 1, 5);
    test_index.run_ok(Command::PutObject(put));

    let retain_until = lock_object(&mut test_index, bucket);
    let version = Some(current_object(&test_index, bucket).version().client_version_id());
    let objects = vec![DeleteObject { key: "k".into(), version, ..DeleteObject::default() }];
    let try_delete_everything = |test_index: &mut TestIndex| {
        test_index.run_ok(Command::DeleteObjects { bucket, objects: objects.clone(), bypass_governance: true });
        let _ = test_index.run(delete_bucket(bucket, "one"));
        test_index.run(Command::DeleteAccount { account: account(1) })
    };

    assert_eq!(try_delete_everything(&mut test_index), Err(Rejection::AccountNotEmpty { buckets: 1 }));
    assert_eq!(stored_key(&test_index, 1), Some(account_key(1, "a")));
    test_index.time = retain_until;
    assert_eq!((try_delete_everything(&mut test_index), stored_key(&test_index, 1)), (Ok(CommandResponse::Ok), None));
}

#[test]
fn old_root_key_cannot_wrap_new_keys_and_is_kept_until_retired() {
    let (mut test_index, _) = index_with_object_lock_bucket();
    let root_keys = |test_index: &TestIndex| {
        test_index.view().root_keys().expect("in-memory read").expect("the first key has set it")
    };
    test_index.run_ok(Command::EncryptionKey(AccountKeyCommand::SetRootKey(root_key_name("b"))));
    assert_eq!(test_index.run_rejected(create_key_command(2, account_key(2, "a"))), Rejection::EncryptionKeysChanged);
    test_index.run_ok(Command::EncryptionKey(AccountKeyCommand::Rewrap(vec![(account(1), account_key(1, "b"))])));
    assert_eq!(stored_key(&test_index, 1), Some(account_key(1, "b")));

    // A former leader reports the end of a root key rotation after a newer rotation has started.
    let earlier_revision = root_keys(&test_index).revision;
    test_index.run_ok(Command::EncryptionKey(AccountKeyCommand::SetRootKey(root_key_name("c"))));
    assert_eq!(
        test_index
            .run_rejected(Command::EncryptionKey(AccountKeyCommand::RetireOldRootKeys { revision: earlier_revision })),
        Rejection::EncryptionKeysChanged
    );

    let stale_rewrap = Command::EncryptionKey(AccountKeyCommand::Rewrap(vec![(account(1), account_key(1, "b"))]));
    assert_eq!(test_index.run_rejected(stale_rewrap), Rejection::EncryptionKeysChanged);
    assert_eq!(
        root_keys(&test_index),
        RootKeys { current: root_key_name("c"), retiring: vec![root_key_name("b"), root_key_name("a")], revision: 3 }
    );
    test_index.run_ok(Command::EncryptionKey(AccountKeyCommand::RetireOldRootKeys { revision: 3 }));
    assert_eq!(root_keys(&test_index).retiring, []);
}

#[test]
fn existing_version_is_encrypted_in_place_unless_replaced() {
    let (mut test_index, bucket) = index_with_object_lock_bucket();
    put_chunked(&mut test_index, bucket, "k", 1, 5);
    lock_object(&mut test_index, bucket);

    let before = current_object(&test_index, bucket);
    let version = before.version().client_version_id();
    let replaced_blob = before.layout.first_blob();
    let encrypt = |test_index: &mut TestIndex, version, replaced_blob, len| {
        let key = "k".into();
        let layout = Layout::Segments(test_index.new_segments(len));
        let encryption = account_key_encryption(1);
        let command =
            EncryptObject { bucket, key, version, expected_first_blob: replaced_blob, layout, body: None, encryption };
        test_index.run(Command::EncryptObject(Box::new(command)))
    };

    let other_blob = Some(test_index.new_blob_id());
    assert_eq!(encrypt(&mut test_index, version, other_blob, 5), Err(Rejection::NoSuchVersion));
    assert_eq!(encrypt(&mut test_index, ClientVersionId::Null, replaced_blob, 5), Err(Rejection::NoSuchVersion));
    assert_eq!(encrypt(&mut test_index, version, replaced_blob, 4), Err(Rejection::BadDigest));
    assert_eq!(current_object(&test_index, bucket), before);
    test_index.time = Timestamp(test_index.time.0 + 1);
    assert_eq!(encrypt(&mut test_index, version, replaced_blob, 5), Ok(CommandResponse::Ok));

    let after = current_object(&test_index, bucket);
    assert_eq!(after, Object { layout: after.layout.clone(), encryption: Some(account_key_encryption(1)), ..before });
    let state =
        |blob: Option<BlobId>| keys::blobs::row(blob.expect("a blob")).get(&test_index.store).expect("in-memory read");
    assert!(matches!(state(replaced_blob), Some(BlobState::Released { .. })));
    assert!(matches!(state(after.layout.first_blob()), Some(BlobState::Referenced { len: 21, .. })));
}
