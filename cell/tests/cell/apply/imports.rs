//! Tests copying an account to another cell. After all pages of its rows have been imported, the copy must equal the
//! account, regardless of concurrent changes.

use super::{
    encryption::{account_key, account_key_encryption, create_key_command},
    moves::{AccountCopier, account_digests, cell_key, target_cell},
    put_chunked, put_inline,
    random_histories::{ReferenceModel, Step, step_strategy},
};
use bulkhead_cell_index::{
    access::CorsRule,
    command::{BucketChange, Command, ObjectChange, PutObject, Rejection},
    encryption::{AccountKeyCommand, encrypted_size},
    feed::RowChange,
    identity::{AccountConfigChange, AccountConfigRevision, Identity, IdentityKind, InlinePolicy, UserAccessKey},
    keys, legacy,
    move_state::{ImportPage, MoveCommand},
    record::{AccountSettingsRecord, RateLimitsRecord},
    version::{Retention, RetentionMode, VersionAttributes, Versioning},
    website::WebsiteConfig,
};
use bulkhead_cell_ops::encryption::{
    Secret,
    blocks::{BlobCipher, ChunkPosition},
};
use bulkhead_index_testing::{
    MIB, START_TIME, TestIndex, account, consistency, create_upload, delete_objects, put_settings, upload_id,
};
use bulkhead_model::{AccessKeyId, Epoch, Timestamp};
use bulkhead_raft_store::StateColumnFamily;
use bulkhead_service::env::Rng;
use proptest::prelude::*;

/// Generates a random bucket or object operation, optionally followed by a change to a bucket's configuration or an
/// object's tags.
fn change_strategy() -> impl Strategy<Value = (Step, Option<(usize, usize, u8)>)> {
    (step_strategy(), prop::option::of((0..2_usize, 0..4_usize, 0..6_u8)))
}

pub(super) fn apply_config_or_tag_change(
    test_index: &mut TestIndex,
    (bucket_index, key_index, change_kind): (usize, usize, u8),
) {
    let Ok(Some(bucket)) = test_index.view().bucket(["one", "two"][bucket_index]) else { return };
    let bucket_change = |change| Command::ChangeBucket { bucket: bucket.id, change };
    let tags = vec![("t".to_owned(), change_kind.to_string())];
    let command = match change_kind {
        0 => bucket_change(BucketChange::Versioning { enabled: true }),
        1 if bucket.mode.versioning == Versioning::Enabled => {
            bucket_change(BucketChange::Versioning { enabled: false })
        }
        2 => bucket_change(BucketChange::Tags(tags)),
        3 => bucket_change(BucketChange::Policy(Some("{}".into()))),
        _ => Command::ChangeObject {
            bucket: bucket.id,
            key: ["a", "a/b", "a/c", "\u{0}b"][key_index].into(),
            version: None,
            change: ObjectChange::Tags(tags),
        },
    };

    let _ = test_index.run(command);
}

/// Encrypts some objects and uploads, because a copy can reuse a blob for another row only if the blob is encrypted.
pub(super) fn encrypt_some_writes(command: &mut Command) {
    match command {
        Command::PutObject(put) if put.len % 2 == 0 => {
            put.encryption = Some(account_key_encryption(1));
            // The index rejects an encrypted inline body that is too short to include its authentication tag.
            if let Some(body) = &mut put.body {
                let mut encrypted_body = body.to_vec();
                encrypted_body.resize(encrypted_size(u32::try_from(put.len).expect("small")) as usize, 0);
                *body = encrypted_body.into();
            }
        }
        Command::CreateUpload { encryption, key, .. } if key.len() > 1 => *encryption = Some(account_key_encryption(1)),
        _ => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn copy_updated_from_change_feed_equals_source(
        steps_before_copy in prop::collection::vec(change_strategy(), 0..30),
        steps_during_copy in prop::collection::vec((change_strategy(), prop::bool::weighted(0.2)), 1..60),
    ) {
        let mut test_index = TestIndex::new();
        let mut model = ReferenceModel::default();
        let mut target = target_cell();
        test_index.run_ok(create_key_command(1, account_key(1, "root")));
        let mut apply_step = |test_index: &mut TestIndex, (step, extra_change): &(Step, Option<_>)| {
            let (mut command, _) = model.next_command(test_index, step);
            encrypt_some_writes(&mut command);
            let outcome = test_index.run(command);
            model.record_ids(test_index, step, &outcome);
            extra_change.iter().for_each(|extra_change| apply_config_or_tag_change(test_index, *extra_change));
        };
        steps_before_copy.iter().for_each(|step| apply_step(&mut test_index, step));
        let mut copier = AccountCopier::start(&mut test_index, &mut target, 1, None);
        for (step, copies_page) in &steps_during_copy {
            apply_step(&mut test_index, step);
            if *copies_page {
                copier.copy_page(&test_index, &mut target);
            }
        }
        copier.catch_up(&test_index, &mut target);
        // Run `CleanUp` several times, because each command removes only some of the rows of deleted buckets.
        (0..10).for_each(|_| drop(target.run_ok(Command::Move(MoveCommand::CleanUp))));
        consistency::assert_consistent(&target.store);
        prop_assert_eq!(account_digests(&mut test_index).first_difference(&account_digests(&mut target)), None);
    }
}

#[test]
fn import_rejects_rows_outside_the_account_and_skipped_pages() {
    let mut source = TestIndex::new();
    let mut target = target_cell();
    AccountCopier::start(&mut source, &mut target, 1, None);

    let import = |import_step, family: StateColumnFamily, key: Vec<u8>| {
        let rows = vec![RowChange { family_index: family.index, key: key.into(), value: None }];
        let page = Box::new(ImportPage { rows, ..ImportPage::default() });
        Command::Move(MoveCommand::Import { account: account(1), copy_start_epoch: Epoch(1), import_step, page })
    };

    let other_bucket = target.create_bucket("theirs", 2);
    let tags_row_key = || keys::buckets::tags(other_bucket).key;
    assert_eq!(target.run_rejected(import(1, keys::buckets::FAMILY, tags_row_key())), Rejection::InvalidImport);
    assert_eq!(
        target.run_rejected(import(1, keys::meta::FAMILY, keys::meta::cell_state().key)),
        Rejection::InvalidImport
    );

    let account_row_key = keys::accounts::record(account(2)).key;
    assert_eq!(target.run_rejected(import(1, keys::accounts::FAMILY, account_row_key)), Rejection::InvalidImport);
    assert_eq!(
        target.run_rejected(import(2, keys::buckets::FAMILY, tags_row_key())),
        Rejection::ImportOutOfOrder { expected_step: 1 }
    );
}

/// The number of objects in each of the two non-empty buckets of [`populate_account`]. In the second bucket each object
/// has an older version, and some also have a delete marker.
const OBJECTS_PER_BUCKET: u64 = 3_500;

/// Gives account 1 every kind of data that an account can have.
fn populate_account(test_index: &mut TestIndex) {
    let key: AccessKeyId = "AKIAIOSFODNN7EXAMPLE".parse().expect("twenty characters");
    let user_key_id = AccessKeyId::for_user(account(1), 7);
    let credential = |key: &AccessKeyId| cell_key().encrypt_secret(&Rng::from_seed(1), account(1), key, "a secret");
    let user = Identity {
        inline_policies: vec![InlinePolicy { name: "p".into(), document: "{}".into() }],
        ..Identity::new("ada".into(), "AIDA".into(), START_TIME)
    };

    let user_key =
        UserAccessKey { user: "ada".into(), created_at: START_TIME, is_active: true, expires_at: None, custom: None };
    let changes = vec![
        AccountConfigChange::Identity { kind: IdentityKind::User, name: "ada".into(), identity: Some(user) },
        AccountConfigChange::AccessKey { value: Some((credential(&user_key_id), user_key)), key_id: user_key_id },
    ];

    test_index.run_ok(Command::PutCredential { credential: credential(&key), key });
    test_index.run_ok(Command::ChangeAccountConfig {
        account: account(1),
        revision: AccountConfigRevision(0),
        changes,
    });
    let limits = RateLimitsRecord { version: 3, ..RateLimitsRecord::default() };
    test_index.run_ok(Command::PutLimitsV1(legacy::PutLimits { account: account(1), limits }));

    let settings = AccountSettingsRecord { buckets_max: Some(20), version: 4, ..AccountSettingsRecord::default() };
    test_index.run_ok(put_settings(1, settings));
    test_index.create_bucket("empty", 1);

    let unversioned_bucket = test_index.create_bucket("plain", 1);
    let locked_bucket = test_index.create_bucket("locked", 1);
    let cors =
        CorsRule { allowed_origins: vec!["*".into()], allowed_methods: vec!["GET".into()], ..CorsRule::default() };
    for (bucket, change) in [
        (unversioned_bucket, BucketChange::Tags(vec![("t".into(), "v".into())])),
        (unversioned_bucket, BucketChange::Cors(vec![cors])),
        (
            unversioned_bucket,
            BucketChange::Website(Some(WebsiteConfig::Pages(bulkhead_cell_index::website::WebsitePages {
                index_document: "i".into(),
                error_document: None,
                routing_rules: Vec::new(),
            }))),
        ),
        (locked_bucket, BucketChange::Versioning { enabled: true }),
        (locked_bucket, BucketChange::ObjectLock { default_retention: None }),
    ] {
        test_index.run_ok(Command::ChangeBucket { bucket, change });
    }

    let retention = Some(Retention::new(RetentionMode::Compliance, Timestamp(START_TIME.0 + 1_000_000)));
    let attributes = VersionAttributes {
        tags: vec![("t".into(), "v".into())],
        retention,
        has_legal_hold: true,
        ..VersionAttributes::default()
    };

    for n in 0..OBJECTS_PER_BUCKET {
        let key = format!("{:x}/{n}", n % 16);
        let etag_byte = u8::try_from(n % 250).expect("small");
        let object = if n % 2 == 0 {
            test_index.build_inline_put(unversioned_bucket, &key, etag_byte, 9)
        } else {
            test_index.build_chunked_put(unversioned_bucket, &key, etag_byte, 9)
        };

        test_index.run_ok(Command::PutObject(object));
        put_inline(test_index, locked_bucket, &key, etag_byte, 5);
        let second_version = test_index.build_chunked_put(locked_bucket, &key, etag_byte, 7);
        test_index.run_ok(Command::PutObject(PutObject {
            attributes: if n % 3 == 0 { attributes.clone() } else { VersionAttributes::default() },
            ..second_version
        }));

        if n % 5 == 0 {
            test_index.run_ok(delete_objects(locked_bucket, &[&key]));
        }

        if n % 100 == 0 {
            test_index.run_ok(create_upload(unversioned_bucket, &key, upload_id(n)));
            let part = test_index.build_put_part(unversioned_bucket, &key, upload_id(n), 3, etag_byte, 5 * MIB);
            test_index.run_ok(part);
        }
    }
}

#[test]
fn full_account_copy_has_matching_digests() {
    let mut source = TestIndex::new();
    let mut target = target_cell();
    populate_account(&mut source);

    let mut copier = AccountCopier::start(&mut source, &mut target, 1, None);
    let unversioned_bucket = source.view().bucket("plain").expect("in-memory read").expect("furnished").id;
    // Make changes before, at and after the scan's current position.
    for n in 0..40 {
        copier.copy_page(&source, &mut target);
        source.run_ok(delete_objects(unversioned_bucket, &[&format!("{:x}/{n}", n % 16)]));
        put_chunked(&mut source, unversioned_bucket, &format!("{:x}/new", n * 7 % 16), 1, n);
    }

    copier.catch_up(&source, &mut target);
    consistency::assert_consistent(&target.store);
    let source_digests = account_digests(&mut source);
    assert_eq!(source_digests.first_difference(&account_digests(&mut target)), None);

    let rows = source_digests.buckets.values().map(|digest| digest.rows).sum::<u64>();
    assert!(rows > 10_000, "{rows} rows");
    let totals = |test_index: &TestIndex| test_index.view().account_totals(account(1)).expect("in-memory read");
    assert_eq!(totals(&source), totals(&target));

    let change = ObjectChange::Tags(vec![("forgotten".into(), "by the copy".into())]);
    source.run_ok(Command::ChangeObject { bucket: unversioned_bucket, key: "0/160".into(), version: None, change });
    // The change also records a restriction, which alters the digest of the account-level rows. Reset that digest, so
    // that only the bucket's digest differs.
    let mut changed_digests = account_digests(&mut source);
    changed_digests.account = source_digests.account;

    let difference = changed_digests
        .first_difference(&account_digests(&mut target))
        .expect("a single changed tag must change the digest");
    assert!(difference.contains("bucket plain"), "{difference}");
}

#[test]
fn move_copies_wrapped_key_and_objects_without_decrypting() {
    let mut source = TestIndex::new();
    let mut target = target_cell();
    let bucket = source.create_bucket("one", 1);
    let secret = Secret::new([1; 32]);
    source.run_ok(create_key_command(1, account_key(1, "ours")));

    let put = source.build_inline_put(bucket, "k", 1, 5);
    let cipher = |blob| BlobCipher::new(&secret, blob);
    let body = cipher(put.layout.first_blob().expect("inline")).encrypt(ChunkPosition::only_chunk(5), b"moved");
    source.run_ok(Command::PutObject(PutObject {
        body: Some(body.into()),
        encryption: Some(account_key_encryption(1)),
        ..put
    }));

    // The import fails until the account key is wrapped by the target cell's root key.
    target.run_ok(create_key_command(2, account_key(2, "theirs")));
    let mut copier = AccountCopier::start(&mut source, &mut target, 1, None);
    let (import, _) = copier.next_import(&source, &mut target);
    assert_eq!(target.run_rejected(import), Rejection::EncryptionKeysChanged);
    source.run_ok(Command::EncryptionKey(AccountKeyCommand::SetRootKey(account_key(1, "theirs").root_key_name)));
    source.run_ok(Command::EncryptionKey(AccountKeyCommand::Rewrap(vec![(account(1), account_key(1, "theirs"))])));
    copier.catch_up(&source, &mut target);

    let view = target.view();
    assert_eq!(view.account_key(account(1)).expect("in-memory read"), Some(account_key(1, "theirs")));
    let bucket = view.bucket("one").expect("in-memory read").expect("it was brought in").id;
    let object = view.object(bucket, "k").expect("in-memory read").expect("it was brought in");
    let blob = object.layout.first_blob().expect("inline");
    let origin_blob = object.encryption.expect("encrypted").origin_blob_id(blob);
    let decrypted = cipher(origin_blob).decrypt(
        ChunkPosition::only_chunk(5),
        &(0..5),
        view.inline_body(blob).expect("in-memory read"),
    );
    assert_eq!((decrypted.as_deref(), origin_blob == blob), (Ok(&b"moved"[..]), false));
    assert_eq!(account_digests(&mut source).first_difference(&account_digests(&mut target)), None);
}
