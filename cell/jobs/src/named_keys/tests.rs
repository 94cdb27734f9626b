//! Tests of the job's decisions, against an index in memory.

use super::plan::{Due, Search, due, rotate};
use bulkhead_cell_index::{
    command::{BucketChange, Command, ObjectChange, PutObject, Refusal},
    encryption::{AccountKey, AccountKeyId, Encryption, KeyCommand, KeyKind, NamedKeyUse, RootKeyName, stored_bytes},
    lifecycle::Day,
    named_key::{Deletion, KeyState, NamedKey, Rotation},
    record::BucketId,
    testing::{World, account, complete, create_upload, named_keys::key, upload},
    version::{Marks, Retention, RetentionMode},
};
use bulkhead_cell_limits::named_keys::KEY_VERSIONS_MAX;
use bulkhead_cell_ops::encryption::{OpenKey, Secret};
use bulkhead_model::Timestamp;
use bulkhead_service::env::Rng;

const DAY: u64 = 24 * 60 * 60 * 1000;
const ACCOUNT_KEY: AccountKeyId = AccountKeyId([1; 8]);

/// An account with a bucket that has object lock, and the key 1.
struct Scene {
    world: World,
    bucket: BucketId,
}

impl Scene {
    fn new() -> Self {
        let mut world = World::new();
        let stored = AccountKey { id: ACCOUNT_KEY, root: RootKeyName("root".into()), wrapped: Default::default() };
        world.must(Command::Key(KeyCommand::Create { account: account(1), key: stored }));
        let bucket = world.bucket("locked", 1);
        for change in [BucketChange::Versioning { enabled: true }, BucketChange::ObjectLock { default: None }] {
            world.must(Command::ChangeBucket { bucket, change });
        }
        world.named_key(1, key(1));
        Self { world, bucket }
    }

    fn end_waiting_period(&mut self) {
        let state = KeyState::PendingDeletion(Deletion { at: self.world.time, days: 7, locked_until: None });
        self.world.named_key(1, NamedKey { state, ..key(1) });
    }

    fn retention(&self, mode: RetentionMode, days: u64) -> Option<Retention> {
        Some(Retention { mode, until: Timestamp(self.world.time.0 + days * DAY) })
    }

    fn put(&mut self, name: &str, named_key: u8, retention: Option<Retention>) {
        let put = self.world.small(self.bucket, name, 1, 5);
        let body = Some(vec![0; stored_bytes(5) as usize].into());
        let marks = Marks { retention, ..Marks::default() };
        self.world.must(Command::PutObject(PutObject { body, marks, encryption: encryption(named_key), ..put }));
    }

    fn key(&self) -> Option<NamedKey> {
        self.world.view().named_key(account(1), key(1).id).expect("memory does not fail")
    }

    fn due(&self) -> Due {
        due(&self.key().expect("the key is there"), self.world.view().time().expect("memory"), Day::default())
    }

    /// A complete search, one version at a time.
    fn search(&self) -> Search {
        let Due::Destruction(deletion) = self.due() else { panic!("the key is not due: {:?}", self.due()) };
        let mut search = Search::new(account(1), [(key(1).id, deletion)]);
        while !search.advance(&self.world.view(), 1).expect("memory does not fail") {}
        search
    }

    fn conclude(&self, search: &Search) -> Option<Command> {
        search.conclude(&self.world.view(), key(1).id).expect("memory does not fail")
    }

    fn pass(&mut self) {
        let command = self.conclude(&self.search()).expect("nothing came between");
        self.world.must(command);
    }
}

fn encryption(named_key: u8) -> Option<Encryption> {
    let named = NamedKeyUse { key: key(named_key).id, version: 0, context: Default::default(), bucket_key: false };
    Some(Encryption::new(ACCOUNT_KEY, KeyKind::Named(Box::new(named))))
}

#[test]
fn nothing_is_due_before_its_time() {
    let rotation = Some(Rotation { days: 90, since: Timestamp(0) });
    let deletion = Deletion { at: Timestamp(7 * DAY), days: 7, locked_until: None };
    let locked = Deletion { locked_until: Some(Timestamp(9 * DAY)), ..deletion };
    for (state, now, expected) in [
        (KeyState::Enabled, 90 * DAY - 1, Due::Nothing),
        (KeyState::Enabled, 90 * DAY, Due::Rotation),
        (KeyState::Disabled, 90 * DAY, Due::Nothing),
        (KeyState::PendingDeletion(deletion), 7 * DAY - 1, Due::Nothing),
        (KeyState::PendingDeletion(deletion), 7 * DAY, Due::Destruction(deletion)),
        (KeyState::PendingDeletion(locked), 9 * DAY - 1, Due::Kept(Timestamp(9 * DAY))),
        (KeyState::PendingDeletion(locked), 9 * DAY, Due::Destruction(locked)),
    ] {
        assert_eq!(
            due(&NamedKey { state, rotation, ..key(1) }, Timestamp(now), Day::default()),
            expected,
            "{state:?} {now}"
        );
    }
    let full = NamedKey { rotation, versions: vec![Default::default(); KEY_VERSIONS_MAX], ..key(1) };
    assert_eq!(due(&full, Timestamp(90 * DAY), Day::default()), Due::Full);
}

#[test]
fn a_rotation_adds_one_version_and_keeps_the_earlier_ones() {
    let mut scene = Scene::new();
    let rng = Rng::from_seed(1);
    scene.world.named_key(1, NamedKey { rotation: Some(Rotation { days: 90, since: Timestamp(0) }), ..key(1) });
    let open = OpenKey { account: account(1), id: ACCOUNT_KEY, secret: Secret::new([1; 32]) };
    let next = |scene: &Scene| rotate(&scene.world.view(), &open, key(1).id, Day::default(), &rng).expect("memory");
    let first = next(&scene).expect("due");
    let second = next(&scene).expect("due");
    scene.world.must(first);
    assert_eq!(scene.world.refused(second), Refusal::IdentitiesChanged, "it would replace the new version");
    let rotated = scene.key().expect("the key is there");
    assert_eq!((rotated.versions.len(), &rotated.versions[0]), (2, &key(1).versions[0]));
    assert!(open.open_version(&rotated, 1).is_ok() && next(&scene).is_none());
}

#[test]
fn a_key_is_destroyed_with_its_aliases_unless_compliance_retention_needs_it() {
    let mut scene = Scene::new();
    scene.world.named_key(1, key(2));
    let long = scene.retention(RetentionMode::Compliance, 9);
    scene.put("a", 1, scene.retention(RetentionMode::Governance, 30));
    scene.put("b", 1, long);
    scene.put("b", 1, scene.retention(RetentionMode::Compliance, 5));
    scene.put("c", 2, scene.retention(RetentionMode::Compliance, 30));
    scene.end_waiting_period();
    scene.pass();
    let until = long.expect("it has one").until;
    assert_eq!(scene.due(), Due::Kept(until));

    scene.world.time = until;
    scene.world.reopen();
    scene.pass();
    let aliases = scene.world.view().aliases(account(1)).expect("memory does not fail");
    assert_eq!((scene.key(), aliases.iter().map(|alias| alias.key).collect()), (None, vec![key(2).id]));
}

#[test]
fn a_version_that_is_locked_behind_the_search_keeps_its_key() {
    let by_retention = |scene: &mut Scene, retention| {
        let change = ObjectChange::Retention { retention, bypass: false };
        scene.world.must(Command::ChangeObject { bucket: scene.bucket, key: "a".into(), version: None, change });
    };
    let by_put = |scene: &mut Scene, retention| scene.put("b", 1, retention);
    let by_upload = |scene: &mut Scene, retention| {
        let mut create = create_upload(scene.bucket, "c", upload(1));
        if let Command::CreateUpload { marks, encryption: chosen, .. } = &mut create {
            marks.retention = retention;
            *chosen = encryption(1);
        }
        let part = scene.world.part(scene.bucket, "c", upload(1), 1, 1, 5);
        for command in [create, part, Command::CompleteUpload(complete(scene.bucket, "c", upload(1), &[(1, 1)]))] {
            scene.world.must(command);
        }
    };
    for lock in [by_retention, by_put, by_upload] {
        let mut scene = Scene::new();
        scene.put("a", 1, None);
        scene.end_waiting_period();
        let search = scene.search();
        let destroy = scene.conclude(&search).expect("nothing is locked");
        let retention = scene.retention(RetentionMode::Compliance, 9);
        lock(&mut scene, retention);
        assert_eq!(scene.world.refused(destroy), Refusal::IdentitiesChanged);
        assert_eq!((scene.conclude(&search), scene.due()), (None, Due::Kept(retention.expect("it has one").until)));
    }
}

#[test]
fn a_deletion_that_is_cancelled_during_the_search_destroys_nothing() {
    let mut scene = Scene::new();
    scene.end_waiting_period();
    let search = scene.search();
    scene.world.named_key(1, NamedKey { state: KeyState::Disabled, ..key(1) });
    assert_eq!(scene.conclude(&search), None);
}
