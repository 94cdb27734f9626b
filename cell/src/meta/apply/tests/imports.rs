//! Copies of accounts and imports: a copy that reads the feed equals the account.

use super::{
    feeds::{digests, follow, read},
    histories::{Model, Step, step},
    *,
};
use crate::encryption::{
    Secret,
    blocks::{BlobCipher, ChunkPlace},
};
use crate::meta::{
    access::CorsRule,
    command::{BucketChange, Import, ObjectChange},
    copy,
    encryption::KeyCommand,
    feed::{self, FeedPage, RowChange},
    identity::{Identity, IdentityChange, IdentityKind, NamedPolicy, Revision, UserKey},
    keys::subject::{Subject, subject},
    record::{Credential, LimitsRecord, Object, Settings},
    version::{Retention, RetentionMode, Versioning},
    website::Website,
};
use bulkhead_model::AccessKeyId;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// Everything that an account has.
fn whole(store: &MemoryStore, account: AccountId) -> Vec<RowChange> {
    let mut rows = copy::account(store, account).expect("memory");
    for (name, bucket) in copy::buckets(store, account).expect("memory") {
        rows.extend(copy::settings(store, bucket.id, &name).expect("memory"));
        rows.extend(copy::contents(store, bucket.id, None, usize::MAX).expect("memory"));
    }
    rows
}

/// Brings rows of an account from one cell into another, as a mover of accounts does: with the ids of the other cell.
struct Importer {
    account: AccountId,
    step: u64,
    buckets: BTreeMap<BucketId, BucketId>,
    blobs: BTreeMap<BlobId, BlobId>,
}

impl Importer {
    fn new(n: u64) -> Self {
        Self { account: account(n), step: 0, buckets: BTreeMap::new(), blobs: BTreeMap::new() }
    }

    fn take(&mut self, from: &MemoryStore, to: &mut World, rows: Vec<RowChange>) {
        let is_bucket = |row: &RowChange| row.family == keys::buckets::FAMILY.index && row.key[0] == 1;
        // The other cell gives a new bucket its id.
        let (buckets, rest): (Vec<_>, Vec<_>) = rows.into_iter().partition(is_bucket);
        for row in &buckets {
            self.run(to, vec![row.clone()], Vec::new());
            let bucket = row.value.as_ref().map(|value| format::decode::<crate::meta::record::Bucket>(value));
            if let Some(Ok(theirs)) = bucket {
                let name = std::str::from_utf8(&row.key[1..]).expect("a name");
                let ours = to.view().bucket(name).expect("memory").expect("it was brought in");
                self.buckets.insert(theirs.id, ours.id);
            }
        }
        let mut bodies = Vec::new();
        let rest: Vec<_> = rest.into_iter().map(|row| self.translate(from, to, row, &mut bodies)).collect();
        if !rest.is_empty() {
            self.run(to, rest, bodies);
        }
    }

    fn run(&mut self, to: &mut World, rows: Vec<RowChange>, bodies: Vec<(BlobId, Bytes)>) {
        self.step += 1;
        let import = Command::Import(Import { account: self.account, step: self.step, rows, bodies });
        to.must(import.clone());
        let before = whole(&to.store, self.account);
        to.must(import);
        assert_eq!(whole(&to.store, self.account), before, "a repeated step does nothing");
    }

    fn translate(
        &mut self,
        from: &MemoryStore,
        to: &mut World,
        row: RowChange,
        bodies: &mut Vec<(BlobId, Bytes)>,
    ) -> RowChange {
        let family = FAMILIES[usize::from(row.family)];
        let Subject::Bucket(bucket) = subject(family, &row.key).expect("a key of the family") else { return row };
        let at = usize::from(family == keys::buckets::FAMILY);
        let mut key = row.key.to_vec();
        key[at..at + 8].copy_from_slice(&self.buckets[&bucket].0.to_be_bytes());
        let is_object = |key: &[u8]| {
            family == keys::objects::FAMILY || family == keys::versions::FAMILY && !keys::versions::is_marker(key)
        };
        let value = row.value.map(|value| {
            if is_object(&key) {
                let mut object: Object = format::decode(&value).expect("an object");
                let theirs = object.layout.first_blob();
                let layout = match object.layout {
                    Layout::Inline(blob) => {
                        let (ours, is_new) = self.blob(to, blob);
                        let body = from.get(keys::inline::FAMILY, &keys::inline::key(blob)).expect("memory");
                        // A body that is gone belongs to an object that a later entry deletes.
                        let body = body.map(|body| format::decode_body(&body).expect("a body")).unwrap_or_default();
                        bodies.extend(is_new.then_some((ours, body)));
                        Layout::Inline(ours)
                    }
                    Layout::Segments(segments) => Layout::Segments(self.segments(to, segments)),
                };
                if let (Some(encryption), Some(theirs), Some(ours)) =
                    (&mut object.encryption, theirs, layout.first_blob())
                {
                    encryption.origins = [(ours, encryption.origin(theirs))].into();
                }
                return format::encode(&Object { layout, ..object }).into();
            }
            if family == keys::parts::FAMILY {
                let part: Part = format::decode(&value).expect("a part");
                let segments = self.segments(to, part.segments);
                return format::encode(&Part { segments, ..part }).into();
            }
            value
        });
        RowChange { family: row.family, key: key.into(), value }
    }

    fn segments(&mut self, to: &mut World, segments: Vec<Segment>) -> Vec<Segment> {
        segments.into_iter().map(|segment| Segment { blob: self.blob(to, segment.blob).0, ..segment }).collect()
    }

    /// This cell's id of a blob, and whether its bytes are to be brought.
    fn blob(&mut self, to: &mut World, theirs: BlobId) -> (BlobId, bool) {
        let is_new = !self.blobs.contains_key(&theirs);
        (*self.blobs.entry(theirs).or_insert_with(|| to.blob()), is_new)
    }
}

/// Copies everything that an account has now, `max` rows at a time.
fn copy_all(importer: &mut Importer, from: &MemoryStore, to: &mut World, max: usize) {
    importer.take(from, to, copy::account(from, importer.account).expect("memory"));
    for (name, bucket) in copy::buckets(from, importer.account).expect("memory") {
        importer.take(from, to, copy::settings(from, bucket.id, &name).expect("memory"));
        let mut last: Option<RowChange> = None;
        loop {
            let rows = copy::contents(from, bucket.id, last.as_ref(), max).expect("memory");
            let Some(row) = rows.last().cloned() else { break };
            last = Some(row);
            importer.take(from, to, rows);
        }
    }
}

/// A step of a history, and a change of the bucket or of an object's tags that comes after it.
fn changes() -> impl Strategy<Value = (Step, Option<(usize, usize, u8)>)> {
    (step(), prop::option::of((0..2_usize, 0..4_usize, 0..6_u8)))
}

fn change_something(world: &mut World, (name, key, what): (usize, usize, u8)) {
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

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn a_copy_that_reads_the_feed_equals_the_account(
        before in prop::collection::vec(changes(), 0..30),
        after in prop::collection::vec(changes(), 1..60),
    ) {
        let (mut world, mut model) = (World::new(), Model::default());
        let mut play = |world: &mut World, steps: &[(Step, _)]| {
            for (step, then) in steps {
                let (command, _) = model.take(world, step);
                let outcome = world.run(command);
                model.learn(world, step, &outcome);
                if let Some(then) = then {
                    change_something(world, *then);
                }
            }
        };
        play(&mut world, &before);
        follow(&mut world, 1, "copy");
        let half = after.len() / 2;
        play(&mut world, &after[..half]);
        let _ = digests(&mut world, 1);
        let (mut other, mut importer) = (World::new(), Importer::new(1));
        let next = feed::next(&world.store, account(1)).expect("memory").expect("it is followed");
        copy_all(&mut importer, &world.store, &mut other, 7);
        play(&mut world, &after[half..]);

        let FeedPage::Entries(entries) = read(&world, 1, next) else { panic!("nothing of the feed was deleted") };
        let numbers: Vec<_> = entries.iter().map(|(number, _)| *number).collect();
        prop_assert_eq!(&numbers, &(next..next + entries.len() as u64).collect::<Vec<_>>());
        for (_, entry) in entries {
            importer.take(&world.store, &mut other, entry.rows);
        }
        audit::audit(&other.store);
        follow(&mut other, 1, "check");
        let (kept, counted) = (digests(&mut world, 1), digests(&mut other, 1));
        prop_assert_eq!(kept, counted);
        let rows = |world: &World| copy::account(&world.store, account(1)).expect("memory");
        prop_assert_eq!(rows(&world), rows(&other));
    }
}

#[test]
fn an_import_takes_no_rows_of_others_and_leaves_out_no_step() {
    let mut world = World::new();
    let theirs = world.bucket("theirs", 2);
    let import = |step, row: RowChange| {
        Command::Import(Import { account: account(1), step, rows: vec![row], bodies: Vec::new() })
    };
    let change = |family: Family, key: Vec<u8>| RowChange { family: family.index, key: key.into(), value: None };
    let tags = change(keys::buckets::FAMILY, keys::buckets::tags(theirs).key);
    assert_eq!(world.refused(import(1, tags.clone())), Refusal::NotImported);
    let counters = change(keys::meta::FAMILY, keys::meta::cell().key);
    assert_eq!(world.refused(import(1, counters)), Refusal::NotImported);
    assert_eq!(world.refused(import(2, tags)), Refusal::ImportSkips { next: 1 });
}

/// Objects in each of the two buckets of [`furnish`]. In the second each has an older version, and some have a delete marker too.
const EACH: u64 = 3_500;

/// Gives account 1 all that an account can have.
fn furnish(world: &mut World) {
    let key: AccessKeyId = "AKIAIOSFODNN7EXAMPLE".parse().expect("twenty characters");
    let users = AccessKeyId::of_user(account(1), 7);
    let credential = || Credential { account: account(1), sealed_secret: vec![7; 40] };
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
        IdentityChange::Key { key: users, value: Some((credential(), of_user)) },
    ];
    world.must(Command::PutCredential { key, credential: credential() });
    world.must(Command::ChangeIdentities { account: account(1), revision: Revision(0), changes });
    let limits = LimitsRecord { version: 3, ..LimitsRecord::default() };
    world.must(Command::PutLimits { account: account(1), limits });
    let settings = Settings { buckets: Some(20), version: 4, ..Settings::default() };
    world.must(Command::PutSettings { account: account(1), settings });
    world.bucket("empty", 1);
    let (plain, locked) = (world.bucket("plain", 1), world.bucket("locked", 1));
    let cors = CorsRule { origins: vec!["*".into()], methods: vec!["GET".into()], ..CorsRule::default() };
    for (bucket, change) in [
        (plain, BucketChange::Tags(vec![("t".into(), "v".into())])),
        (plain, BucketChange::Cors(vec![cors])),
        (
            plain,
            BucketChange::Website(Some(Website::Pages(crate::meta::website::Pages {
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
        let (key, tag) = (format!("{:x}/{n}", n % 16), u8::try_from(n % 250).expect("small"));
        let object = if n % 2 == 0 { world.small(plain, &key, tag, 9) } else { world.large(plain, &key, tag, 9) };
        world.must(Command::PutObject(object));
        let first = world.small(locked, &key, tag, 5);
        world.must(Command::PutObject(first));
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
    let (mut world, mut other) = (World::new(), World::new());
    // Ids differ from cell to cell.
    other.bucket("of another account", 2);
    furnish(&mut world);
    copy_all(&mut Importer::new(1), &world.store, &mut other, 500);
    audit::audit(&other.store);
    follow(&mut world, 1, "check");
    follow(&mut other, 1, "check");
    let (theirs, ours) = (digests(&mut world, 1), digests(&mut other, 1));
    assert_eq!(theirs, ours);
    let objects = theirs.values().map(|digest| digest.rows).sum::<u64>();
    assert!(objects > 10_000, "{objects} rows");
    let rows = |world: &World| copy::account(&world.store, account(1)).expect("memory");
    assert_eq!(rows(&world), rows(&other));
    let totals = |world: &World| world.view().account_totals(account(1)).expect("memory");
    assert_eq!(totals(&world), totals(&other));

    let bucket = other.view().bucket("plain").expect("memory").expect("it was brought in").id;
    let change = ObjectChange::Tags(vec![("forgotten".into(), "by the copy".into())]);
    let key = "0/0".to_owned();
    other.must(Command::ChangeObject { bucket, key, version: None, change });
    assert_ne!(digests(&mut other, 1), ours, "one tag is enough");
}

#[test]
fn an_account_takes_one_wrapped_key_along_and_its_objects_unopened() {
    use super::encryption::{by_key, create, key};
    let (mut world, mut other) = (World::new(), World::new());
    other.reopen();
    let (bucket, secret) = (world.bucket("one", 1), Secret::new([1; 32]));
    world.must(create(1, key(1, "ours")));
    let put = world.small(bucket, "k", 1, 5);
    let cipher = |blob| BlobCipher::new(&secret, blob);
    let body = cipher(put.layout.first_blob().expect("inline")).encrypt(ChunkPlace::only(5), b"moved");
    world.must(Command::PutObject(PutObject { body: Some(body.into()), encryption: Some(by_key(1)), ..put }));

    // The key must be wrapped by the other cell's root key first.
    other.must(create(2, key(2, "theirs")));
    let rows = copy::account(&world.store, account(1)).expect("memory");
    let import = Import { account: account(1), step: 1, rows, bodies: Vec::new() };
    assert_eq!(other.refused(Command::Import(import)), Refusal::KeysChanged);
    world.must(Command::Key(KeyCommand::UseRoot(key(1, "theirs").root)));
    world.must(Command::Key(KeyCommand::Rewrap(vec![(account(1), key(1, "theirs"))])));
    copy_all(&mut Importer::new(1), &world.store, &mut other, 10);

    let view = other.view();
    assert_eq!(view.account_key(account(1)).expect("memory"), Some(key(1, "theirs")));
    let bucket = view.bucket("one").expect("memory").expect("it was brought in").id;
    let object = view.object(bucket, "k").expect("memory").expect("it was brought in");
    let blob = object.layout.first_blob().expect("inline");
    let origin = object.encryption.expect("encrypted").origin(blob);
    let read = cipher(origin).decrypt(ChunkPlace::only(5), &(0..5), view.inline_body(blob).expect("memory"));
    assert_eq!((read.as_deref(), origin == blob), (Ok(&b"moved"[..]), false));
    follow(&mut world, 1, "check");
    follow(&mut other, 1, "check");
    assert_eq!(digests(&mut world, 1), digests(&mut other, 1));
}
