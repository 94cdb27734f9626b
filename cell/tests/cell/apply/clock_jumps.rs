//! Tests that a date which a wrong clock has left in the index makes nothing expire.

use super::{put_inline, versions::delete_version};
use bulkhead_cell_index::{
    command::{Command, CommandEnvelope, CommandResponse, ObjectChange, Outcome, Rejection},
    dates::DateCommand,
    floor_hold::{self, Verdict},
    format,
    record::BucketId,
    restrictions::{self, RestrictionCommand, session_revocation},
    version::{ClientVersionId, Retention, RetentionMode},
};
use bulkhead_index_testing::{START_TIME, TestIndex, account, create_object_lock_bucket};
use bulkhead_model::{
    AccessKeyId, Timestamp,
    restrictions::{Restriction, Restrictions},
    tagged::Tagged,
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
fn jump_keeps_a_revocation_or_ends_the_sessions_from_before_it() {
    let session = Restriction::RevokedSession(AccessKeyId::for_user(account(1), 2));
    let deleted_key = Restriction::DeletedKey(AccessKeyId::for_user(account(1), 3));
    let merge = |restriction: &Restriction, time| {
        let mut added = Restrictions::default();
        added.impose(restriction.clone(), time);
        Command::Restriction(account(1), RestrictionCommand::Merge(added))
    };

    for (version, is_dropped) in [(format::V15, true), (format::V16, false)] {
        let mut test_index = TestIndex::new();
        let mut apply = |version, proposed_at, command| {
            let expiry_time = (version == format::V16).then_some(day(1));
            let command =
                format::encode(&CommandEnvelope { expiry_time, ..CommandEnvelope::new(proposed_at, command) });
            let output = test_index.state_machine.apply_at_version(version, &test_index.store, &command);
            test_index.store.write(output.expect("in-memory read").mutations);

            [day(0), day(100)].map(|since| {
                session_revocation::may_have_dropped(&test_index.store, account(1), since).expect("in-memory read")
            })
        };

        assert_eq!(apply(version, day(0), merge(&session, day(0))), [false, false]);
        assert_eq!(apply(version, day(100), merge(&deleted_key, day(100))), [is_dropped, false]);
        let set_back = Command::CorrectDates(Tagged(DateCommand::SetTimeBack { to: day(1) }));
        assert_eq!(apply(format::V16, day(1), set_back), [is_dropped, false]);

        let stored = restrictions::load(&test_index.store, account(1)).expect("in-memory read");
        assert_eq!(stored.get(&session).is_none(), is_dropped, "format {version}");
    }
}
