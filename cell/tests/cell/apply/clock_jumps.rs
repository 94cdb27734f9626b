//! Tests that a date which a wrong clock has left in the index makes nothing expire.

use super::{put_inline, versions::delete_version};
use bulkhead_cell_index::{
    command::{Command, CommandEnvelope, CommandResponse, ObjectChange, Outcome, Rejection},
    floor_hold::{self, Verdict},
    format,
    record::BucketId,
    restrictions::{self, RestrictionCommand},
    version::{ClientVersionId, Retention, RetentionMode},
};
use bulkhead_index_testing::{START_TIME, TestIndex, account, create_object_lock_bucket};
use bulkhead_model::{
    AccessKeyId, Timestamp,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StateMachine as _;
use std::time::Duration;

fn day(number: u64) -> Timestamp {
    START_TIME.plus(Duration::from_hours(24 * number))
}

fn set_retention(bucket: BucketId, until: Timestamp) -> Command {
    let retention = Some(Retention { mode: RetentionMode::Compliance, until });
    let change = ObjectChange::Retention { retention, bypass_governance: false };
    Command::ChangeObject { bucket, key: "k".into(), version: None, change }
}

/// Returns an index whose time is day 100, and the command that deletes its version, which is locked until day 60.
fn index_in_the_future() -> (TestIndex, BucketId, Command) {
    let mut test_index = TestIndex::new();
    let bucket = create_object_lock_bucket(&mut test_index, "b", 1);
    let version = put_inline(&mut test_index, bucket, "k", 1, 1).split_version().1;
    test_index.run_ok(set_retention(bucket, day(60)));
    test_index.time = day(100);
    test_index.run_ok(Command::Tick { previous_tick: 0 });
    (test_index, bucket, delete_version(bucket, "k", version.map(ClientVersionId::Id), false))
}

fn locked_until(number: u64) -> Rejection {
    Rejection::ObjectLocked { until: Some(day(number)) }
}

fn rejection_of(outcome: Outcome) -> Option<Rejection> {
    match outcome {
        Ok(CommandResponse::VersionsDeleted(mut results)) => results.remove(0).err(),
        other => other.err(),
    }
}

#[test]
fn lock_ends_by_the_expiry_time_of_the_proposer() {
    // The proposer's clock has jumped, or it is right while another has jumped, or it is not agreed yet.
    for (proposed_at, expiry_time) in [(day(100), Some(day(1))), (day(1), None), (Timestamp(0), Some(day(1)))] {
        let (mut test_index, bucket, delete) = index_in_the_future();
        let mut run = |command| {
            rejection_of(
                test_index.apply(&CommandEnvelope { expiry_time, ..CommandEnvelope::new(proposed_at, command) }),
            )
        };

        assert_eq!(run(delete.clone()), Some(locked_until(60)));
        assert_eq!(run(set_retention(bucket, day(2))), Some(locked_until(60)));
        assert_eq!(run(set_retention(bucket, day(70))), None);
        assert_eq!(rejection_of(test_index.run(delete)), None, "the clock is confirmed");
    }
}

#[test]
fn proposer_holds_locks_at_the_floor_format() {
    let (test_index, bucket, delete) = index_in_the_future();
    let apply = |command| {
        let command = format::encode(&CommandEnvelope::new(day(1), command));
        let output = test_index.state_machine.apply_at_version(format::V15, &test_index.store, &command);
        format::decode::<Outcome>(&output.expect("in-memory read").outcome).expect("an outcome")
    };
    let run = |mut command, expiry_time| {
        assert!(floor_hold::needs_check(&command));
        match floor_hold::check(&test_index.store, &mut command, day(100), expiry_time).expect("in-memory read") {
            Verdict::Submit(held_deletions) => rejection_of(held_deletions.correct(apply(command))),
            Verdict::Reject(rejection) => Some(rejection),
            Verdict::Postpone => panic!("{command:?} was postponed"),
        }
    };

    assert_eq!(rejection_of(apply(delete.clone())), None, "apply must decide as release 0.1.0 does");
    assert_eq!(run(delete.clone(), day(1)), Some(locked_until(60)));
    assert_eq!(run(set_retention(bucket, day(2)), day(1)), Some(locked_until(60)));
    assert_eq!(run(set_retention(bucket, day(70)), day(1)), None);
    assert_eq!(run(delete, day(60)), None);

    let mut lifecycle = Command::ExpireByLifecycle { bucket, revision: 1, items: Vec::new() };
    let verdict = floor_hold::check(&test_index.store, &mut lifecycle, day(100), day(1)).expect("in-memory read");
    assert_eq!(verdict, Verdict::Postpone);
}

#[test]
fn revocation_from_a_jumped_clock_drops_no_revoked_session() {
    let session = Restriction::RevokedSession(AccessKeyId::for_user(account(1), 2));
    let mut before = Restrictions::default();
    before.impose(session.clone(), day(0));
    let mut during = Restrictions::default();
    during.impose(Restriction::Suspension, day(100));

    assert_eq!(before.merge_at(&during, Some(day(0))).is_imposed(&session), Some(true));
    assert_eq!(before.merge_at(&during, Some(day(100))).is_imposed(&session), None);
}

#[test]
fn standalone_index_keeps_revoked_sessions_through_a_jump_at_the_floor_format() {
    let session = Restriction::RevokedSession(AccessKeyId::for_user(account(1), 2));
    let deleted_key = Restriction::DeletedKey(AccessKeyId::for_user(account(1), 3));
    for (is_standalone, expected) in [(true, Some(true)), (false, None)] {
        let mut test_index = TestIndex::new();
        let state_machine = test_index.state_machine.clone().with_standalone(is_standalone);
        for (restriction, time) in [(&session, day(0)), (&deleted_key, day(100))] {
            let mut added = Restrictions::default();
            added.impose(restriction.clone(), time);
            let command = Command::Restriction(account(1), RestrictionCommand::Merge(added));
            let command = format::encode(&CommandEnvelope::new(time, command));
            let output = state_machine.apply_at_version(format::V15, &test_index.store, &command);
            test_index.store.write(output.expect("in-memory read").mutations);
        }

        let stored = restrictions::load(&test_index.store, account(1)).expect("in-memory read");
        assert_eq!(stored.is_imposed(&session), expected, "standalone: {is_standalone}");
    }
}
