//! Copies of accounts: a copy that has imported all pages equals the account, whatever happened meanwhile.

use super::{
    encryption::{by_key, create, key},
    histories::{Model, Step, step},
    moves::{Copier, cell_key, proof, target},
    put_large, put_small,
};
use bulkhead_cell_index::{
    access::CorsRule,
    command::{BucketChange, Command, ObjectChange, PutObject, Refusal},
    encryption::{KeyCommand, stored_bytes},
    feed::RowChange,
    identity::{Identity, IdentityChange, IdentityKind, NamedPolicy, Revision, UserKey},
    keys,
    record::{LimitsRecord, Settings},
    residence::{MoveCommand, Page},
    testing::{MIB, START, World, account, audit, create_upload, delete, upload},
    version::{Marks, Retention, RetentionMode, Versioning},
    website::Website,
};
use bulkhead_cell_ops::encryption::{
    Secret,
    blocks::{BlobCipher, ChunkPlace},
};
use bulkhead_model::{AccessKeyId, Epoch, Timestamp};
use bulkhead_replica::Family;
use bulkhead_service::env::Rng;
use proptest::prelude::*;

/// A step of a history, and a change of the bucket or of an object's tags that comes after it.
fn changes() -> impl Strategy<Value = (Step, Option<(usize, usize, u8)>)> {
    (step(), prop::option::of((0..2_usize, 0..4_usize, 0..6_u8)))
}

pub(super) fn change_something(world: &mut World, (name, key, what): (usize, usize, u8)) {
    let Ok(Some(bucket)) = world.view().bucket(["one", "two"][name]) else { return };
    let bucket_change = |change| Command::ChangeBucket { bucket: bucket.id, change };
    let tags = vec![("t".to_owned(), what.to_string())];
    let command = match what {
        0 => bucket_change(BucketChange::Versioning { enabled: true }),
        1 if bucket.mode.versioning == Versioning::Enabled => {
            bucket_change(BucketChange::Versioning { enabled: false })
        }
        2 => bucket_change(BucketChange::Tags(tags)),
        3 => bucket_change(BucketChange::Policy(Some("{}".into()))),
        _ => Command::ChangeObject {
            bucket: bucket.id,
            key: ["a", "a/b", "a/c", "\u{0}b"][key].into(),
            version: None,
            change: ObjectChange::Tags(tags),
        },
    };
    let _ = world.run(command);
}

/// Encrypts some objects and uploads, because only encrypted blobs pass from one row of a copy to another.
pub(super) fn encrypt_some(command: &mut Command) {
    match command {
        Command::PutObject(put) if put.len % 2 == 0 => {
            put.encryption = Some(by_key(1));
            // The index refuses an encrypted inline body that has no room for its authentication tag.
            if let Some(body) = &mut put.body {
                let mut sealed = body.to_vec();
                sealed.resize(stored_bytes(u32::try_from(put.len).expect("small")) as usize, 0);
                *body = sealed.into();
            }
        }
        Command::CreateUpload { encryption, key, .. } if key.len() > 1 => *encryption = Some(by_key(1)),
        _ => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn a_copy_that_reads_the_feed_equals_the_account(
        before in prop::collection::vec(changes(), 0..30),
        after in prop::collection::vec((changes(), prop::bool::weighted(0.2)), 1..60),
        upgraded_at in 0..60_usize,
    ) {
        let mut world = World::new();
        let mut model = Model::default();
        let mut other = target();
        world.must(create(1, key(1, "root")));
        let mut play = |world: &mut World, (step, then): &(Step, Option<_>)| {
            let (mut command, _) = model.take(world, step);
            encrypt_some(&mut command);
            let outcome = world.run(command);
            model.learn(world, step, &outcome);
            then.iter().for_each(|then| change_something(world, *then));
        };
        before.iter().for_each(|step| play(&mut world, step));
        let mut copier = Copier::begin(&mut world, &mut other, 1, None);
        for (at, (step, is_copied)) in after.iter().enumerate() {
            copier.may_share = at >= upgraded_at;
            play(&mut world, step);
            if *is_copied {
                copier.page(&world, &mut other);
            }
        }
        copier.catch_up(&world, &mut other);
        // Each command deletes some rows of deleted buckets.
        (0..10).for_each(|_| drop(other.must(Command::Move(MoveCommand::Sweep))));
        audit::audit(&other.store);
        prop_assert_eq!(proof(&mut world).difference(&proof(&mut other)), None);
    }
}

#[test]
fn an_import_takes_no_rows_of_others_and_leaves_out_no_step() {
    let mut world = World::new();
    let mut other = target();
    Copier::begin(&mut world, &mut other, 1, None);
    let import = |step, family: Family, key: Vec<u8>| {
        let rows = vec![RowChange { family: family.index, key: key.into(), value: None }];
        let page = Box::new(Page { rows, ..Page::default() });
        Command::Move(MoveCommand::Import { account: account(1), began: Epoch(1), step, page })
    };
    let theirs = other.bucket("theirs", 2);
    let tags = || keys::buckets::tags(theirs).key;
    assert_eq!(other.refused(import(1, keys::buckets::FAMILY, tags())), Refusal::NotImported);
    assert_eq!(other.refused(import(1, keys::meta::FAMILY, keys::meta::cell().key)), Refusal::NotImported);
    let record = keys::accounts::record(account(2)).key;
    assert_eq!(other.refused(import(1, keys::accounts::FAMILY, record)), Refusal::NotImported);
    assert_eq!(other.refused(import(2, keys::buckets::FAMILY, tags())), Refusal::ImportSkips { next: 1 });
}

/// Objects in each of the two buckets of [`furnish`]. In the second each has an older version, and some have a delete marker too.
const EACH: u64 = 3_500;

/// Gives account 1 all that an account can have.
fn furnish(world: &mut World) {
    let key: AccessKeyId = "AKIAIOSFODNN7EXAMPLE".parse().expect("twenty characters");
    let users = AccessKeyId::of_user(account(1), 7);
    let credential = |key: &AccessKeyId| cell_key().seal(&Rng::from_seed(1), account(1), key, "a secret");
    let user = Identity {
        name: "ada".into(),
        id: "AIDA".into(),
        path: "/".into(),
        created: START,
        tags: Vec::new(),
        policies: vec![NamedPolicy { name: "p".into(), document: "{}".into() }],
        attached: Vec::new(),
        groups: Vec::new(),
        role: None,
    };
    let of_user = UserKey { user: "ada".into(), created: START, is_active: true, expires: None };
    let changes = vec![
        IdentityChange::Identity { kind: IdentityKind::User, name: "ada".into(), identity: Some(user) },
        IdentityChange::Key { value: Some((credential(&users), of_user)), key: users },
    ];
    world.must(Command::PutCredential { credential: credential(&key), key });
    world.must(Command::ChangeIdentities { account: account(1), revision: Revision(0), changes });
    let limits = LimitsRecord { version: 3, ..LimitsRecord::default() };
    world.must(Command::PutLimits { account: account(1), limits });
    let settings = Settings { buckets: Some(20), version: 4, ..Settings::default() };
    world.must(Command::PutSettings { account: account(1), settings });
    world.bucket("empty", 1);
    let plain = world.bucket("plain", 1);
    let locked = world.bucket("locked", 1);
    let cors = CorsRule { origins: vec!["*".into()], methods: vec!["GET".into()], ..CorsRule::default() };
    for (bucket, change) in [
        (plain, BucketChange::Tags(vec![("t".into(), "v".into())])),
        (plain, BucketChange::Cors(vec![cors])),
        (
            plain,
            BucketChange::Website(Some(Website::Pages(bulkhead_cell_index::website::Pages {
                index: "i".into(),
                error: None,
                rules: Vec::new(),
            }))),
        ),
        (locked, BucketChange::Versioning { enabled: true }),
        (locked, BucketChange::ObjectLock { default: None }),
    ] {
        world.must(Command::ChangeBucket { bucket, change });
    }
    let retention = Some(Retention::new(RetentionMode::Compliance, Timestamp(START.0 + 1_000_000)));
    let marks = Marks { tags: vec![("t".into(), "v".into())], retention, legal_hold: true, ..Marks::default() };
    for n in 0..EACH {
        let key = format!("{:x}/{n}", n % 16);
        let tag = u8::try_from(n % 250).expect("small");
        let object = if n % 2 == 0 { world.small(plain, &key, tag, 9) } else { world.large(plain, &key, tag, 9) };
        world.must(Command::PutObject(object));
        put_small(world, locked, &key, tag, 5);
        let second = world.large(locked, &key, tag, 7);
        world.must(Command::PutObject(PutObject {
            marks: if n % 3 == 0 { marks.clone() } else { Marks::default() },
            ..second
        }));
        if n % 5 == 0 {
            world.must(delete(locked, &[&key]));
        }
        if n % 100 == 0 {
            world.must(create_upload(plain, &key, upload(n)));
            let part = world.part(plain, &key, upload(n), 3, tag, 5 * MIB);
            world.must(part);
        }
    }
}

#[test]
fn a_whole_account_is_brought_into_another_cell_and_the_digests_agree() {
    let mut world = World::new();
    let mut other = target();
    furnish(&mut world);
    let mut copier = Copier::begin(&mut world, &mut other, 1, None);
    let plain = world.view().bucket("plain").expect("memory").expect("furnished").id;
    // Changes before, at and behind the place that the scan has reached.
    for n in 0..40 {
        copier.page(&world, &mut other);
        world.must(delete(plain, &[&format!("{:x}/{n}", n % 16)]));
        put_large(&mut world, plain, &format!("{:x}/new", n * 7 % 16), 1, n);
    }
    copier.catch_up(&world, &mut other);
    audit::audit(&other.store);
    let own = proof(&mut world);
    assert_eq!(own.difference(&proof(&mut other)), None);
    let rows = own.buckets.values().map(|digest| digest.rows).sum::<u64>();
    assert!(rows > 10_000, "{rows} rows");
    let totals = |world: &World| world.view().account_totals(account(1)).expect("memory");
    assert_eq!(totals(&world), totals(&other));

    let change = ObjectChange::Tags(vec![("forgotten".into(), "by the copy".into())]);
    world.must(Command::ChangeObject { bucket: plain, key: "0/160".into(), version: None, change });
    // The change also adds a restriction to the account.
    let mut changed = proof(&mut world);
    changed.account = own.account;
    let difference = changed.difference(&proof(&mut other)).expect("one tag is enough");
    assert!(difference.contains("bucket plain"), "{difference}");
}

#[test]
fn an_account_takes_one_wrapped_key_along_and_its_objects_unopened() {
    let mut world = World::new();
    let mut other = target();
    let bucket = world.bucket("one", 1);
    let secret = Secret::new([1; 32]);
    world.must(create(1, key(1, "ours")));
    let put = world.small(bucket, "k", 1, 5);
    let cipher = |blob| BlobCipher::new(&secret, blob);
    let body = cipher(put.layout.first_blob().expect("inline")).encrypt(ChunkPlace::only(5), b"moved");
    world.must(Command::PutObject(PutObject { body: Some(body.into()), encryption: Some(by_key(1)), ..put }));

    // The key must be wrapped by the other cell's root key first.
    other.must(create(2, key(2, "theirs")));
    let mut copier = Copier::begin(&mut world, &mut other, 1, None);
    let (import, _) = copier.next(&world, &mut other);
    assert_eq!(other.refused(import), Refusal::KeysChanged);
    world.must(Command::Key(KeyCommand::UseRoot(key(1, "theirs").root)));
    world.must(Command::Key(KeyCommand::Rewrap(vec![(account(1), key(1, "theirs"))])));
    copier.catch_up(&world, &mut other);

    let view = other.view();
    assert_eq!(view.account_key(account(1)).expect("memory"), Some(key(1, "theirs")));
    let bucket = view.bucket("one").expect("memory").expect("it was brought in").id;
    let object = view.object(bucket, "k").expect("memory").expect("it was brought in");
    let blob = object.layout.first_blob().expect("inline");
    let origin = object.encryption.expect("encrypted").origin(blob);
    let read = cipher(origin).decrypt(ChunkPlace::only(5), &(0..5), view.inline_body(blob).expect("memory"));
    assert_eq!((read.as_deref(), origin == blob), (Ok(&b"moved"[..]), false));
    assert_eq!(proof(&mut world).difference(&proof(&mut other)), None);
}
