//! Keys of accounts, root keys, and encrypted objects.

use super::{locked_bucket, put_large};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    command::{BucketChange, Command, DeleteObject, Done, ObjectChange, PutObject, Refusal},
    encryption::{
        AccountKey, AccountKeyId, DefaultEncryption, DefaultKey, EncryptObject, Encryption, KeyCommand, KeyKind,
        RootKeyName, RootKeys,
    },
    keys,
    record::{BlobId, BucketId, Layout, Object},
    testing::{MIB, World, account, create_upload, delete_bucket, upload},
    version::{Retention, RetentionMode, VersionName},
};
use bulkhead_model::Timestamp;

fn root(name: &str) -> RootKeyName {
    RootKeyName(name.into())
}

pub fn key(id: u8, wrapped_by: &str) -> AccountKey {
    AccountKey { id: AccountKeyId([id; 8]), root: root(wrapped_by), wrapped: wrapped_by.as_bytes().to_vec().into() }
}

pub fn create(n: u64, key: AccountKey) -> Command {
    Command::Key(KeyCommand::Create { account: account(n), key })
}

pub fn by_key(id: u8) -> Encryption {
    Encryption::new(AccountKeyId([id; 8]), KeyKind::Account)
}

fn stored(world: &World, n: u64) -> Option<AccountKey> {
    world.view().account_key(account(n)).expect("memory")
}

fn encrypted(world: &mut World, bucket: BucketId, id: u8, len: u64) -> PutObject {
    PutObject { encryption: Some(by_key(id)), ..world.large(bucket, "k", 1, len) }
}

/// A world whose first account has key 1, and a bucket with object lock.
fn locking() -> (World, BucketId) {
    let mut world = World::new();
    let bucket = locked_bucket(&mut world, "one", 1);
    world.must(create(1, key(1, "a")));
    (world, bucket)
}

fn lock(world: &mut World, bucket: BucketId) -> Timestamp {
    let retention = Retention::new(RetentionMode::Compliance, Timestamp(world.time.0 + 60_000));
    let change = ObjectChange::Retention { retention: Some(retention), bypass: false };
    world.must(Command::ChangeObject { bucket, key: "k".into(), version: None, change });
    retention.until
}

fn current(world: &World, bucket: BucketId) -> Object {
    world.view().object(bucket, "k").expect("memory").expect("it was put")
}

#[test]
fn the_key_of_an_account_is_never_replaced_by_another() {
    let (mut world, _) = locking();
    world.must(create(1, key(2, "a")));
    world.must(Command::Key(KeyCommand::Rewrap(vec![(account(1), key(2, "a")), (account(2), key(3, "a"))])));
    assert_eq!((stored(&world, 1), stored(&world, 2)), (Some(key(1, "a")), None));
    assert_eq!(world.refused(create(3, key(4, "a"))), Refusal::NoSuchAccount);
}

#[test]
fn bytes_that_another_key_has_encrypted_are_refused() {
    let (mut world, bucket) = locking();
    let keyless = world.bucket("two", 2);
    for (bucket, id) in [(bucket, 2), (keyless, 1)] {
        let put = encrypted(&mut world, bucket, id, 5);
        assert_eq!(world.refused(Command::PutObject(put)), Refusal::KeysChanged);
        let mut create = create_upload(bucket, "k", upload(1));
        if let Command::CreateUpload { encryption, .. } = &mut create {
            *encryption = Some(by_key(id));
        }
        assert_eq!(world.refused(create), Refusal::KeysChanged);
    }
}

#[test]
fn a_write_that_has_missed_the_buckets_default_key_is_refused() {
    let (mut world, bucket) = locking();
    let default = Some(DefaultEncryption { key: DefaultKey::Named(None), bucket_key: false });
    let change = BucketChange::Encryption { default, allows_customer_keys: None };
    let unaware = |world: &mut World| PutObject { assumes_no_default_key: true, ..encrypted(world, bucket, 1, 5) };
    let before = unaware(&mut world);
    world.must(Command::PutObject(before));
    world.must(Command::ChangeBucket { bucket, change });
    for put in [unaware(&mut world), world.large(bucket, "k", 1, 5)] {
        assert_eq!(world.refused(Command::PutObject(put)), Refusal::KeysChanged);
    }
    let asks_for_it = encrypted(&mut world, bucket, 1, 5);
    world.must(Command::PutObject(asks_for_it));
}

#[test]
fn objects_and_usage_have_plain_lengths_and_blobs_stored_ones() {
    let (mut world, bucket) = locking();
    let put = encrypted(&mut world, bucket, 1, 4 * MIB + 1);
    let blob = put.layout.first_blob().expect("one segment");
    world.must(Command::PutObject(put));
    let usage = world.view().bucket_usage(bucket).expect("memory").expect("it exists");
    assert_eq!((current(&world, bucket).len, usage.bytes), (4 * MIB + 1, 4 * MIB + 1));
    let named =
        BlobState::Named { bucket, key: "k".into(), len: 4 * MIB + 1 + 65 * 16, chunk_bytes: (4 << 20) + 64 * 16 };
    assert_eq!(keys::blobs::row(blob).get(&world.store).expect("memory"), Some(named));
    let without_tag = PutObject { encryption: Some(by_key(1)), ..world.small(bucket, "small", 1, 5) };
    assert_eq!(world.refused(Command::PutObject(without_tag)), Refusal::BadDigest);
}

#[test]
fn the_key_goes_with_its_account_but_not_while_a_version_is_locked() {
    let (mut world, bucket) = locking();
    let put = encrypted(&mut world, bucket, 1, 5);
    world.must(Command::PutObject(put));
    let until = lock(&mut world, bucket);
    let version = Some(current(&world, bucket).version().name());
    let objects = vec![DeleteObject { key: "k".into(), version, ..DeleteObject::default() }];
    let purge = |world: &mut World| {
        world.must(Command::DeleteObjects { bucket, objects: objects.clone(), bypass: true });
        let _ = world.run(delete_bucket(bucket, "one"));
        world.run(Command::DeleteAccount { account: account(1) })
    };
    assert_eq!(purge(&mut world), Err(Refusal::AccountNotEmpty { buckets: 1 }));
    assert_eq!(stored(&world, 1), Some(key(1, "a")));
    world.time = until;
    assert_eq!((purge(&mut world), stored(&world, 1)), (Ok(Done::Ok), None));
}

#[test]
fn a_root_key_is_needed_until_it_is_retired_and_wraps_nothing_new() {
    let (mut world, _) = locking();
    let roots = |world: &World| world.view().root_keys().expect("memory").expect("the first key has set it");
    world.must(Command::Key(KeyCommand::UseRoot(root("b"))));
    assert_eq!(world.refused(create(2, key(2, "a"))), Refusal::KeysChanged);
    world.must(Command::Key(KeyCommand::Rewrap(vec![(account(1), key(1, "b"))])));
    assert_eq!(stored(&world, 1), Some(key(1, "b")));
    // A leader that was replaced reports the end of a rotation which another one has followed.
    let earlier = roots(&world).revision;
    world.must(Command::Key(KeyCommand::UseRoot(root("c"))));
    assert_eq!(world.refused(Command::Key(KeyCommand::Retire { revision: earlier })), Refusal::KeysChanged);
    let late = Command::Key(KeyCommand::Rewrap(vec![(account(1), key(1, "b"))]));
    assert_eq!(world.refused(late), Refusal::KeysChanged);
    assert_eq!(roots(&world), RootKeys { current: root("c"), retiring: vec![root("b"), root("a")], revision: 3 });
    world.must(Command::Key(KeyCommand::Retire { revision: 3 }));
    assert_eq!(roots(&world).retiring, []);
}

#[test]
fn an_old_version_is_encrypted_in_place_unless_it_was_replaced() {
    let (mut world, bucket) = locking();
    put_large(&mut world, bucket, "k", 1, 5);
    lock(&mut world, bucket);
    let before = current(&world, bucket);
    let version = before.version().name();
    let replaces = before.layout.first_blob();
    let encrypt = |world: &mut World, version, replaces, len| {
        let key = "k".into();
        let layout = Layout::Segments(world.segments(len));
        let encryption = by_key(1);
        let command = EncryptObject { bucket, key, version, replaces, layout, body: None, encryption };
        world.run(Command::EncryptObject(Box::new(command)))
    };
    let other = Some(world.blob());
    assert_eq!(encrypt(&mut world, version, other, 5), Err(Refusal::NoSuchVersion));
    assert_eq!(encrypt(&mut world, VersionName::Null, replaces, 5), Err(Refusal::NoSuchVersion));
    assert_eq!(encrypt(&mut world, version, replaces, 4), Err(Refusal::BadDigest));
    assert_eq!(current(&world, bucket), before);
    world.time = Timestamp(world.time.0 + 1);
    assert_eq!(encrypt(&mut world, version, replaces, 5), Ok(Done::Ok));
    let after = current(&world, bucket);
    assert_eq!(after, Object { layout: after.layout.clone(), encryption: Some(by_key(1)), ..before });
    let state = |blob: Option<BlobId>| keys::blobs::row(blob.expect("a blob")).get(&world.store).expect("memory");
    assert!(matches!(state(replaces), Some(BlobState::Released { .. })));
    assert!(matches!(state(after.layout.first_blob()), Some(BlobState::Named { len: 21, .. })));
}
