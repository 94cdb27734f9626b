//! Tests how a rewind (returning an account to an earlier time) affects lifecycle rules, scheduled key deletions and
//! replication, and how a rewind is cancelled.

use super::{
    bucket_id,
    encryption::{account_key, account_key_encryption, create_key_command},
    index_with_undo_log_and_bucket,
    moves::{AccountCopier, account_digests, change_presence_command, target_cell},
    put_inline,
    replicas::{create_replicated_bucket, queued_keys},
};
use bulkhead_cell_index::{
    command::{BucketChange, Command, CommandResponse, ExpirationTarget, LifecycleActionOutcome, PutObject, Rejection},
    encryption::{Encryption, EncryptionKeyKind, NamedKeyRef},
    identity::AccountConfigChange,
    keys, legacy,
    lifecycle::{Expiration, LifecycleRule, ObjectFilter, TransitionMinSize},
    move_state,
    named_key::{KeyDeletionSchedule, KeyState, NamedKey},
    record::BucketId,
    rewind::{self, RewindCommand},
    undo::UndoCommand,
};
use bulkhead_index_testing::{
    self as testing, START_TIME, TestIndex, account, consistency, delete_bucket, etag,
    replication::replication_config,
    undo::{
        DAY, advance_time, finish_rewind, latest_rewind, run_rewind, start_rewind, whole_account_scope, with_undo_log,
    },
};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_transfer::{PresenceCommand, call::PresenceCommandParams};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Gives the bucket one lifecycle rule for each prefix, which expires objects after a day. The rule's id is the prefix.
pub(super) fn set_expiration_rules(test_index: &mut TestIndex, bucket: BucketId, prefixes: &[&str]) {
    let rule = |prefix: &&str| LifecycleRule {
        filter: ObjectFilter { prefix: Some((*prefix).into()), ..ObjectFilter::default() },
        expiration: Some(Expiration::Days(1)),
        ..LifecycleRule::new((*prefix).into())
    };

    let rules = prefixes.iter().map(rule).collect();
    let transition_min_size = TransitionMinSize::AllClasses128K;
    test_index.run_ok(Command::ChangeBucket { bucket, change: BucketChange::Lifecycle { rules, transition_min_size } });
}

fn paused_rules(test_index: &TestIndex, bucket_name: &str) -> Vec<String> {
    test_index
        .view()
        .lifecycle(bucket_id(test_index, bucket_name))
        .expect("in-memory read")
        .expect("it has rules")
        .paused_rule_ids
        .into_iter()
        .collect()
}

/// Submits a lifecycle expiration of the object. Returns whether the bucket's current rules allowed it.
pub(super) fn try_expire(test_index: &mut TestIndex, bucket_name: &str, key: &str) -> bool {
    let bucket = bucket_id(test_index, bucket_name);
    let view = test_index.view();
    let revision = view.lifecycle(bucket).expect("in-memory read").expect("it has rules").revision;
    let version = view.object(bucket, key).expect("in-memory read").expect("it exists").version().id;
    let items = vec![ExpirationTarget::Current { key: key.into(), version }];
    test_index.run_ok(Command::ExpireByLifecycle { bucket, revision, items })
        != CommandResponse::LifecycleActionsApplied(vec![LifecycleActionOutcome::ChangedConcurrently])
}

fn confirm_rules_command(bucket: Option<&str>) -> Command {
    Command::Rewind(RewindCommand::ConfirmLifecycleRulesV14(legacy::ConfirmLifecycleRules {
        account: account(1),
        bucket: bucket.map(Into::into),
    }))
}

fn schedule_key_deletion(test_index: &mut TestIndex, key_number: u8, delete_at: Timestamp) {
    let key_state = KeyState::PendingDeletion(KeyDeletionSchedule {
        waiting_period_ends_at: delete_at,
        waiting_period_days: 7,
        locked_until: None,
    });
    test_index.put_named_key(1, NamedKey { state: key_state, ..testing::named_keys::test_named_key(key_number) });
}

fn key_deletion_date(test_index: &TestIndex, key_number: u8) -> Timestamp {
    match test_index
        .view()
        .named_key(account(1), testing::named_keys::test_named_key(key_number).id)
        .expect("in-memory read")
        .map(|key| key.state)
    {
        Some(KeyState::PendingDeletion(deletion)) => deletion.earliest_deletion_time(),
        other => panic!("the key is not pending deletion: {other:?}"),
    }
}

#[test]
fn rule_restored_by_rewind_is_paused_until_confirmed() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("one");
    let deleted_bucket = test_index.create_bucket("deleted", 1);
    set_expiration_rules(&mut test_index, bucket, &["kept", "removed"]);
    set_expiration_rules(&mut test_index, deleted_bucket, &["all"]);
    for key in ["kept", "removed"] {
        put_inline(&mut test_index, bucket, key, 1, 5);
    }

    let rewind_point = advance_time(&mut test_index);
    set_expiration_rules(&mut test_index, bucket, &["kept"]);
    test_index.run_ok(delete_bucket(deleted_bucket, "deleted"));

    let reactivated_rules = rewind::rule_changes(&test_index.store, account(1), "one", rewind_point)
        .expect("in-memory read")
        .reactivated_rule_ids;
    run_rewind(&mut test_index, whole_account_scope(rewind_point));
    assert_eq!(Vec::from_iter(reactivated_rules), ["removed"]);
    assert_eq!([paused_rules(&test_index, "one"), paused_rules(&test_index, "deleted")], [["removed"], ["all"]]);
    assert!(try_expire(&mut test_index, "one", "kept") && !try_expire(&mut test_index, "one", "removed"));

    assert_eq!(test_index.run_rejected(confirm_rules_command(Some("unknown"))), Rejection::NoSuchBucket);
    test_index.run_ok(confirm_rules_command(Some("one")));
    assert!(try_expire(&mut test_index, "one", "removed"));
    assert_eq!(paused_rules(&test_index, "deleted"), ["all"]);
    let recreated_bucket = bucket_id(&test_index, "deleted");
    set_expiration_rules(&mut test_index, recreated_bucket, &["all"]);
    assert!(
        paused_rules(&test_index, "deleted").is_empty(),
        "storing a new lifecycle configuration must resume its paused rules"
    );
}

#[test]
fn rewind_restarts_key_deletion_wait_and_never_shortens_it() {
    let mut test_index = with_undo_log(TestIndex::new());
    let rewind_point = advance_time(&mut test_index);
    let early_deadline = rewind_point.plus(DAY);
    let late_deadline = rewind_point.plus(30 * DAY);
    schedule_key_deletion(&mut test_index, 1, early_deadline);
    schedule_key_deletion(&mut test_index, 2, late_deadline);

    let revision = test_index.view().account_config_revision(account(1)).expect("in-memory read");
    let started_at = run_rewind(&mut test_index, whole_account_scope(rewind_point)).started_at;
    assert!(key_deletion_date(&test_index, 1) >= started_at.plus(7 * DAY));
    assert_eq!(key_deletion_date(&test_index, 2), late_deadline);

    let changes = vec![AccountConfigChange::NamedKey { id: testing::named_keys::test_named_key(1).id, key: None }];
    let destroy_key = Command::ChangeAccountConfig { account: account(1), revision, changes };
    assert_eq!(test_index.run_rejected(destroy_key), Rejection::AccountConfigChanged);
}

/// Returns the index of a source cell, and the index of a cell that has a complete copy of account 1. The account has a
/// lifecycle rule and a KMS key that is scheduled for deletion. By the second cell's clock, the deletion is already
/// due.
fn source_and_copy() -> (TestIndex, TestIndex) {
    let mut source = TestIndex::new();
    let mut copy = target_cell();
    let bucket = source.create_bucket("one", 1);
    set_expiration_rules(&mut source, bucket, &["k"]);
    put_inline(&mut source, bucket, "k", 1, 5);
    schedule_key_deletion(&mut source, 1, START_TIME.plus(7 * DAY));
    AccountCopier::start(&mut source, &mut copy, 1, None).catch_up(&source, &mut copy);
    copy.time = START_TIME.plus(10 * DAY);
    (source, copy)
}

#[test]
fn activating_stale_copy_pauses_rules_and_restarts_key_deletion_wait() {
    let (mut source, mut copy) = source_and_copy();
    let first_epoch = Epoch(1);
    let epoch = Epoch(2);
    let presence_params = PresenceCommandParams::default();
    let activate = Command::Rewind(RewindCommand::ActivateCopy {
        account: account(1),
        copy_epoch: first_epoch,
        epoch,
        presence_params,
        day_length_ms: DAY_MS,
    });

    copy.run_ok(activate.clone());
    assert_eq!(key_deletion_date(&copy, 1), START_TIME.plus(17 * DAY));
    assert!(!try_expire(&mut copy, "one", "k"));

    // The original cell comes back. Its data becomes a copy of the account, which follows the new cell's change feed
    // from the point of activation.
    let first_served_feed_entry =
        move_state::load(&copy.store, account(1)).expect("in-memory read").first_served_feed_entry;
    source.time = copy.time;
    source.run_ok(change_presence_command(PresenceCommand::Fence { epoch: first_epoch }, 0));
    source.run_ok(change_presence_command(PresenceCommand::KeepAsCopy { epoch: first_epoch }, first_served_feed_entry));
    AccountCopier::start(&mut copy, &mut source, 2, Some(first_epoch)).catch_up(&copy, &mut source);
    assert_eq!(account_digests(&mut copy).first_difference(&account_digests(&mut source)), None);
    assert_eq!(paused_rules(&source, "one"), ["k"]);
    assert!(
        matches!(source.run_rejected(confirm_rules_command(None)), Rejection::AccountMoved { .. }),
        "a copy cannot be changed"
    );

    copy.run_ok(confirm_rules_command(None));
    copy.time = START_TIME.plus(11 * DAY);
    copy.run_ok(activate);
    assert_eq!(key_deletion_date(&copy, 1), START_TIME.plus(17 * DAY), "a repeated activation changes nothing");
    assert!(try_expire(&mut copy, "one", "k"));
}

#[test]
fn move_changes_neither_rules_nor_key_deletions() {
    let (_, mut copy) = source_and_copy();
    copy.run_ok(change_presence_command(PresenceCommand::Activate { start_epoch: Epoch(1), epoch: Epoch(2) }, 0));
    assert_eq!(key_deletion_date(&copy, 1), START_TIME.plus(7 * DAY));
    assert!(try_expire(&mut copy, "one", "k"));
}

/// Rewinds a bucket to a time before it had replication rules or objects. Returns whether it still has its rules, and
/// the keys queued for replication.
fn rewind_replicated_bucket(uses_current_rewind_command: bool) -> (bool, Vec<String>) {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = create_replicated_bucket(&mut test_index);
    let change = |test_index: &mut TestIndex, change| test_index.run_ok(Command::ChangeBucket { bucket, change });
    change(&mut test_index, BucketChange::Replication(None));

    let rewind_point = advance_time(&mut test_index);
    put_inline(&mut test_index, bucket, "a", 1, 5);
    change(&mut test_index, BucketChange::Replication(Some(replication_config())));
    change(&mut test_index, BucketChange::Tags(vec![("t".into(), "v".into())]));
    if uses_current_rewind_command {
        start_rewind(&mut test_index, whole_account_scope(rewind_point)).expect("within the window");
    } else {
        test_index.run_ok(Command::Undo(UndoCommand::BeginRewindV12(legacy::BeginRewind {
            account: account(1),
            id: 0,
            scope: whole_account_scope(rewind_point),
        })));
    }

    assert_eq!(finish_rewind(&mut test_index).counts.deleted, 1);
    assert_eq!(test_index.view().bucket_tags(bucket).expect("in-memory read"), []);
    let [pending, _] = queued_keys(&test_index);
    (keys::buckets::replication(bucket).get(&test_index.store).expect("in-memory read").is_some(), pending)
}

#[test]
fn rewind_keeps_replication_rules_and_replicates_deletions() {
    assert_eq!(rewind_replicated_bucket(true), (true, vec!["a".to_owned()]));
}

#[test]
fn legacy_rewind_command_still_reverts_replication_rules() {
    assert_eq!(rewind_replicated_bucket(false), (false, Vec::new()));
}

#[test]
fn rewind_skips_and_reports_object_with_destroyed_kms_key() {
    let mut test_index = with_undo_log(TestIndex::new());
    test_index.run_ok(create_key_command(1, account_key(1, "root")));
    let bucket = test_index.create_bucket("one", 1);
    test_index.put_named_key(1, testing::named_keys::test_named_key(2));

    // Of the three KMS keys that encrypt the objects, only the tenant's existing key has a row in the index. The
    // service-managed key never has one, and the row of a destroyed key has been deleted.
    let object_keys = ["managed", "named", "destroyed"];
    for (name, key_number) in object_keys.into_iter().zip(1..) {
        let named_key_ref = NamedKeyRef {
            key_id: testing::named_keys::test_named_key(key_number).id,
            version: 0,
            context: [].into(),
            uses_bucket_key: false,
        };
        let encryption = Some(Encryption {
            key_kind: EncryptionKeyKind::Named(Box::new(named_key_ref)),
            ..account_key_encryption(1)
        });
        let put = PutObject { encryption, ..test_index.build_chunked_put(bucket, name, 1, 9) };
        test_index.run_ok(Command::PutObject(put));
    }

    let rewind_point = advance_time(&mut test_index);
    for key in object_keys {
        put_inline(&mut test_index, bucket, key, 2, 5);
    }

    let rewind = run_rewind(&mut test_index, whole_account_scope(rewind_point));
    assert_eq!(rewind.failures, [r#"object "destroyed" of bucket one: its KMS key has been destroyed"#]);
    let etag_byte =
        |key| test_index.view().object(bucket, key).expect("in-memory read").expect("it exists").etag.md5[0];
    assert_eq!((object_keys.map(etag_byte), rewind.counts.restored), ([1, 1, 2], 2));
}

#[test]
fn cancelled_rewind_reports_progress_and_can_be_undone() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("one");
    let keys: Vec<String> = (0..100).map(|n| format!("{n:03}")).collect();
    for key in &keys {
        put_inline(&mut test_index, bucket, key, 1, 5);
    }

    let rewind_point = advance_time(&mut test_index);
    for key in &keys {
        put_inline(&mut test_index, bucket, key, 2, 5);
    }

    let next_page_command = |test_index: &TestIndex| {
        let rewind_state = latest_rewind(test_index).expect("the rewind has started");
        let page = rewind::plan_page(&test_index.store, account(1), &rewind_state.scope, &rewind_state.position)
            .expect("in-memory read")
            .page;
        Command::Undo(UndoCommand::ApplyRewindPage {
            account: account(1),
            id: rewind_state.id,
            expected_page_count: rewind_state.applied_page_count,
            page,
        })
    };

    let reverted_count = |test_index: &TestIndex| {
        let view = test_index.view();
        keys.iter()
            .filter(|key| view.object(bucket, key).expect("in-memory read").expect("it exists").etag == etag(1))
            .count()
    };

    let cancel = |id| Command::Rewind(RewindCommand::Cancel { account: account(1), id });
    start_rewind(&mut test_index, whole_account_scope(rewind_point)).expect("within the window");
    test_index.run_ok(cancel(7));

    // The three commands rewind the identities, the bucket's settings and the first page of objects.
    for _ in 0..3 {
        test_index.run_ok(next_page_command(&test_index));
    }

    let command_planned_before_cancel = next_page_command(&test_index);
    for command in [cancel(0), command_planned_before_cancel, cancel(0)] {
        test_index.run_ok(command);
    }

    let cancelled_rewind = latest_rewind(&test_index).expect("the rewind has started");
    assert!(cancelled_rewind.is_cancelled && cancelled_rewind.ended_at.is_some());
    assert_eq!(
        (cancelled_rewind.counts.restored, cancelled_rewind.counts.failed, reverted_count(&test_index)),
        (64, 1, 64)
    );

    assert_eq!(cancelled_rewind.failures, [r#"everything from key "064" of bucket one on: the restore was cancelled"#]);
    assert_eq!(keys::undo::running_rewind_marker(account(1)).get(&test_index.store).expect("in-memory read"), None);

    let undoing_rewind = run_rewind(&mut test_index, whole_account_scope(cancelled_rewind.started_at));
    test_index.run_ok(cancel(undoing_rewind.id));
    assert_eq!((reverted_count(&test_index), latest_rewind(&test_index)), (0, Some(undoing_rewind)));
    consistency::assert_consistent(&test_index.store);
}
