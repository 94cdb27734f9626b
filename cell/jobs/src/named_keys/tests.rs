//! Tests when named keys are rotated and destroyed, against an in-memory index.

use super::plan::{DueAction, RetentionSearch, due_action, rotation_command};
use bulkhead_cell_index::{
    command::{Command, ObjectChange, PutObject, Rejection},
    encryption::{
        AccountKey, AccountKeyCommand, AccountKeyId, Encryption, EncryptionKeyKind, NamedKeyRef, RootKeyName,
        encrypted_size,
    },
    lifecycle::DayLength,
    named_key::{KeyDeletionSchedule, KeyRotation, KeyState, NamedKey},
    record::BucketId,
    version::{Retention, RetentionMode, VersionAttributes},
};
use bulkhead_cell_limits::named_keys::KEY_VERSIONS_MAX;
use bulkhead_cell_ops::encryption::{Secret, UnwrappedAccountKey};
use bulkhead_index_testing::{
    TestIndex, account, complete_upload, create_object_lock_bucket, create_upload, named_keys::test_named_key,
    upload_id,
};
use bulkhead_model::Timestamp;
use bulkhead_service::env::Rng;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const ACCOUNT_KEY_ID: AccountKeyId = AccountKeyId([1; 8]);

/// An account that has named key 1 and a bucket with object lock.
struct Fixture {
    test_index: TestIndex,
    bucket: BucketId,
}

impl Fixture {
    fn new() -> Self {
        let mut test_index = TestIndex::new();
        let account_key = AccountKey {
            id: ACCOUNT_KEY_ID,
            root_key_name: RootKeyName("root".into()),
            wrapped_key: Default::default(),
        };
        test_index.run_ok(Command::EncryptionKey(AccountKeyCommand::Create { account: account(1), key: account_key }));

        let bucket = create_object_lock_bucket(&mut test_index, "locked", 1);
        test_index.put_named_key(1, test_named_key(1));
        Self { test_index, bucket }
    }

    fn end_waiting_period(&mut self) {
        let state = KeyState::PendingDeletion(KeyDeletionSchedule {
            waiting_period_ends_at: self.test_index.time,
            waiting_period_days: 7,
            locked_until: None,
        });
        self.test_index.put_named_key(1, NamedKey { state, ..test_named_key(1) });
    }

    fn retention(&self, mode: RetentionMode, days: u64) -> Option<Retention> {
        Some(Retention { mode, until: Timestamp(self.test_index.time.0 + days * DAY_MS) })
    }

    fn put(&mut self, name: &str, key_number: u8, retention: Option<Retention>) {
        let put = self.test_index.build_inline_put(self.bucket, name, 1, 5);
        let body = Some(vec![0; encrypted_size(5) as usize].into());
        let attributes = VersionAttributes { retention, ..VersionAttributes::default() };
        self.test_index.run_ok(Command::PutObject(PutObject {
            body,
            attributes,
            encryption: encryption(key_number),
            ..put
        }));
    }

    fn stored_named_key(&self) -> Option<NamedKey> {
        self.test_index.view().named_key(account(1), test_named_key(1).id).expect("in-memory read")
    }

    fn due_action(&self) -> DueAction {
        due_action(
            &self.stored_named_key().expect("the key is there"),
            self.test_index.view().last_command_time().expect("in-memory read"),
            DayLength::default(),
        )
    }

    /// Runs a complete search for retained object versions that need key 1, reading one version at a time.
    fn run_retention_search(&self) -> RetentionSearch {
        let DueAction::Destruction(deletion) = self.due_action() else {
            panic!("the key is not due: {:?}", self.due_action())
        };
        let mut search = RetentionSearch::new(account(1), [(test_named_key(1).id, deletion)]);
        while !search.advance(&self.test_index.view(), 1).expect("in-memory read") {}
        search
    }

    fn destroy_or_postpone_command(&self, search: &RetentionSearch) -> Option<Command> {
        search
            .destroy_or_postpone_command(&self.test_index.view(), test_named_key(1).id, self.test_index.time)
            .expect("in-memory read")
    }

    fn destroy_or_postpone_key(&mut self) {
        let command = self
            .destroy_or_postpone_command(&self.run_retention_search())
            .expect("the deletion is unchanged since the search");
        self.test_index.run_ok(command);
    }
}

fn encryption(key_number: u8) -> Option<Encryption> {
    let key_ref = NamedKeyRef {
        key_id: test_named_key(key_number).id,
        version: 0,
        context: Default::default(),
        uses_bucket_key: false,
    };
    Some(Encryption::new(ACCOUNT_KEY_ID, EncryptionKeyKind::Named(Box::new(key_ref))))
}

#[test]
fn rotation_and_destruction_are_due_only_at_their_time() {
    let rotation = Some(KeyRotation { period_days: 90, period_started_at: Timestamp(0) });
    let deletion = KeyDeletionSchedule {
        waiting_period_ends_at: Timestamp(7 * DAY_MS),
        waiting_period_days: 7,
        locked_until: None,
    };
    let locked_deletion = KeyDeletionSchedule { locked_until: Some(Timestamp(9 * DAY_MS)), ..deletion };
    for (state, now, expected) in [
        (KeyState::Enabled, 90 * DAY_MS - 1, DueAction::Nothing),
        (KeyState::Enabled, 90 * DAY_MS, DueAction::Rotation),
        (KeyState::Disabled, 90 * DAY_MS, DueAction::Nothing),
        (KeyState::PendingDeletion(deletion), 7 * DAY_MS - 1, DueAction::Nothing),
        (KeyState::PendingDeletion(deletion), 7 * DAY_MS, DueAction::Destruction(deletion)),
        (KeyState::PendingDeletion(locked_deletion), 9 * DAY_MS - 1, DueAction::KeptUntil(Timestamp(9 * DAY_MS))),
        (KeyState::PendingDeletion(locked_deletion), 9 * DAY_MS, DueAction::Destruction(locked_deletion)),
    ] {
        assert_eq!(
            due_action(&NamedKey { state, rotation, ..test_named_key(1) }, Timestamp(now), DayLength::default()),
            expected,
            "{state:?} {now}"
        );
    }

    let key_with_max_versions =
        NamedKey { rotation, wrapped_versions: vec![Default::default(); KEY_VERSIONS_MAX], ..test_named_key(1) };
    assert_eq!(
        due_action(&key_with_max_versions, Timestamp(90 * DAY_MS), DayLength::default()),
        DueAction::VersionLimitReached
    );
}

#[test]
fn rotation_adds_one_version_and_keeps_the_earlier_ones() {
    let mut fixture = Fixture::new();
    let rng = Rng::from_seed(1);
    fixture.test_index.put_named_key(
        1,
        NamedKey {
            rotation: Some(KeyRotation { period_days: 90, period_started_at: Timestamp(0) }),
            ..test_named_key(1)
        },
    );

    let account_key = UnwrappedAccountKey { account: account(1), id: ACCOUNT_KEY_ID, secret: Secret::new([1; 32]) };
    let next_rotation = |fixture: &Fixture| {
        rotation_command(&fixture.test_index.view(), &account_key, test_named_key(1).id, DayLength::default(), &rng)
            .expect("in-memory read")
    };
    let first_rotation = next_rotation(&fixture).expect("the rotation is due");
    let stale_rotation = next_rotation(&fixture).expect("the rotation is due");
    fixture.test_index.run_ok(first_rotation);

    assert_eq!(
        fixture.test_index.run_rejected(stale_rotation),
        Rejection::AccountConfigChanged,
        "a stale rotation must not overwrite the new version"
    );

    let rotated_key = fixture.stored_named_key().expect("the key exists");
    assert_eq!(
        (rotated_key.wrapped_versions.len(), &rotated_key.wrapped_versions[0]),
        (2, &test_named_key(1).wrapped_versions[0])
    );
    assert!(account_key.unwrap_named_key_version(&rotated_key, 1).is_ok() && next_rotation(&fixture).is_none());
}

#[test]
fn key_and_aliases_are_destroyed_unless_compliance_retention_needs_key() {
    let mut fixture = Fixture::new();
    fixture.test_index.put_named_key(1, test_named_key(2));
    let long_retention = fixture.retention(RetentionMode::Compliance, 9);
    fixture.put("a", 1, fixture.retention(RetentionMode::Governance, 30));
    fixture.put("b", 1, long_retention);
    fixture.put("b", 1, fixture.retention(RetentionMode::Compliance, 5));
    fixture.put("c", 2, fixture.retention(RetentionMode::Compliance, 30));
    fixture.end_waiting_period();
    fixture.destroy_or_postpone_key();

    let until = long_retention.expect("the retention is set").until;
    assert_eq!(fixture.due_action(), DueAction::KeptUntil(until));

    fixture.test_index.time = until;
    fixture.test_index.open_new_upload_epoch();
    fixture.destroy_or_postpone_key();
    let aliases = fixture.test_index.view().key_aliases(account(1)).expect("in-memory read");
    assert_eq!(
        (fixture.stored_named_key(), aliases.iter().map(|alias| alias.key_id).collect()),
        (None, vec![test_named_key(2).id])
    );
}

#[test]
fn version_locked_after_the_search_keeps_its_key() {
    let lock_by_retention_change = |fixture: &mut Fixture, retention| {
        let change = ObjectChange::Retention { retention, bypass_governance: false };
        fixture.test_index.run_ok(Command::ChangeObject {
            bucket: fixture.bucket,
            key: "a".into(),
            version: None,
            change,
        });
    };

    let lock_by_put = |fixture: &mut Fixture, retention| fixture.put("b", 1, retention);
    let lock_by_multipart_upload = |fixture: &mut Fixture, retention| {
        let mut create = create_upload(fixture.bucket, "c", upload_id(1));
        if let Command::CreateUpload { attributes, encryption: upload_encryption, .. } = &mut create {
            attributes.retention = retention;
            *upload_encryption = encryption(1);
        }

        let part = fixture.test_index.build_put_part(fixture.bucket, "c", upload_id(1), 1, 1, 5);
        for command in
            [create, part, Command::CompleteUpload(complete_upload(fixture.bucket, "c", upload_id(1), &[(1, 1)]))]
        {
            fixture.test_index.run_ok(command);
        }
    };

    for lock in [lock_by_retention_change, lock_by_put, lock_by_multipart_upload] {
        let mut fixture = Fixture::new();
        fixture.put("a", 1, None);
        fixture.end_waiting_period();

        let search = fixture.run_retention_search();
        let destroy_command = fixture.destroy_or_postpone_command(&search).expect("nothing is locked");
        let retention = fixture.retention(RetentionMode::Compliance, 9);
        lock(&mut fixture, retention);
        assert_eq!(fixture.test_index.run_rejected(destroy_command), Rejection::AccountConfigChanged);
        assert_eq!(
            (fixture.destroy_or_postpone_command(&search), fixture.due_action()),
            (None, DueAction::KeptUntil(retention.expect("the retention is set").until))
        );
    }
}

#[test]
fn deletion_cancelled_during_the_search_destroys_nothing() {
    let mut fixture = Fixture::new();
    fixture.end_waiting_period();
    let search = fixture.run_retention_search();
    fixture.test_index.put_named_key(1, NamedKey { state: KeyState::Disabled, ..test_named_key(1) });
    assert_eq!(fixture.destroy_or_postpone_command(&search), None);
}
