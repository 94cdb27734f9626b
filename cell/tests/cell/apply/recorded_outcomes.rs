//! Tests retried requests, and the expiry of the recorded outcomes that make retries idempotent.

use super::index_with_bucket;
use bulkhead_cell_index::{
    bookkeeping::CellState,
    command::{Command, CommandEnvelope, EtagMatch, Outcome, PutObject, Rejection, WriteCondition},
    format, keys,
    record::BucketId,
};
use bulkhead_cell_limits::{
    LEGACY_OUTCOMES_MAX, OUTCOME_RETENTION_TICKS, OUTCOMES_EXPIRED_PER_COMMAND, OUTCOMES_EXPIRED_PER_TICK,
};
use bulkhead_index_testing::{START_TIME, TestIndex, delete_bucket};
use bulkhead_model::{RequestId, Timestamp, blueprint::Capacity};
use bulkhead_raft_store::StateMachine as _;

#[test]
fn retry_returns_recorded_outcome_and_changes_nothing() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let condition = WriteCondition { if_match: None, if_none_match: Some(EtagMatch::Any) };
    let command = Command::PutObject(PutObject { condition, ..test_index.build_inline_put(bucket, "k", 1, 3) });
    let first_outcome = test_index.run_with_request_id(7, command.clone());
    assert!(first_outcome.is_ok());

    let before = test_index.store.clone();
    assert_eq!(test_index.run_with_request_id(7, command.clone()), first_outcome);
    assert_eq!(test_index.store, before);
    assert_eq!(test_index.run_with_request_id(8, command), Err(Rejection::PreconditionFailed));
}

#[test]
fn final_rejection_is_replayed_after_its_cause_is_gone() {
    let mut test_index = TestIndex::new();
    assert_eq!(test_index.run_with_request_id(7, delete_bucket(BucketId(1), "b")), Err(Rejection::NoSuchBucket));
    test_index.create_bucket("b", 1);
    assert_eq!(test_index.run_with_request_id(7, delete_bucket(BucketId(1), "b")), Err(Rejection::NoSuchBucket));
}

#[test]
fn retry_after_a_failed_precondition_is_rejected_again() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let condition = WriteCondition { if_match: None, if_none_match: Some(EtagMatch::Any) };
    let command = Command::PutObject(PutObject { condition, ..test_index.build_inline_put(bucket, "k", 1, 3) });
    assert!(test_index.run_with_request_id(7, command.clone()).is_ok());
    assert_eq!(test_index.run_with_request_id(8, command.clone()), Err(Rejection::PreconditionFailed));

    let before = test_index.store.clone();
    assert_eq!(test_index.run_with_request_id(8, command), Err(Rejection::PreconditionFailed));
    assert_eq!(test_index.store, before);
}

#[test]
fn retryable_rejection_is_not_recorded() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let late_put = test_index.build_chunked_put(bucket, "k", 1, 100);
    test_index.open_new_upload_epoch();
    assert!(matches!(
        test_index.run_with_request_id(7, Command::PutObject(late_put)),
        Err(Rejection::UploadEpochClosed { .. })
    ));

    let new_put = test_index.build_chunked_put(bucket, "k", 1, 100);
    assert!(test_index.run_with_request_id(7, Command::PutObject(new_put)).is_ok());
}

/// Applies a tick, the command that advances the logical clock by which recorded outcomes expire.
fn tick(test_index: &mut TestIndex) {
    let previous_tick = test_index.view().tick_count().expect("in-memory read");
    test_index.run_ok(Command::Tick { previous_tick });
}

fn outcome_row_count(test_index: &TestIndex) -> usize {
    test_index.store.len(keys::mixed_records::MIXED_RECORDS_FAMILY)
}

#[test]
fn outcomes_expire_incrementally_after_enough_ticks() {
    let mut test_index = TestIndex::new();
    let burst_size = OUTCOMES_EXPIRED_PER_TICK + 3 * OUTCOMES_EXPIRED_PER_COMMAND;
    for request in 0..burst_size as u128 {
        assert!(test_index.run_with_request_id(request, Command::AcknowledgeOutbox { sequence: 1 }).is_ok());
    }

    assert_eq!(outcome_row_count(&test_index), 2 * burst_size);
    for _ in 0..OUTCOME_RETENTION_TICKS {
        tick(&mut test_index);
        test_index.run_ok(Command::AcknowledgeOutbox { sequence: 1 });
        assert_eq!(outcome_row_count(&test_index), 2 * burst_size, "no outcome has expired yet");
    }

    tick(&mut test_index);
    assert_eq!(outcome_row_count(&test_index), 2 * (burst_size - OUTCOMES_EXPIRED_PER_TICK));
    let mut remaining = outcome_row_count(&test_index);
    while remaining > 0 {
        test_index.run_ok(Command::AcknowledgeOutbox { sequence: 1 });
        assert!(remaining - outcome_row_count(&test_index) <= 2 * OUTCOMES_EXPIRED_PER_COMMAND);
        assert!(outcome_row_count(&test_index) < remaining, "each command must expire some outcomes");
        remaining = outcome_row_count(&test_index);
    }

    assert_eq!(
        keys::meta::cell_state().get(&test_index.store).expect("in-memory read").expect("there").recorded_outcome_count,
        0
    );
    assert!(test_index.run_with_request_id(1, Command::AcknowledgeOutbox { sequence: 1 }).is_ok());
    assert_eq!(outcome_row_count(&test_index), 2);
}

#[test]
fn wall_clock_does_not_expire_outcomes() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let condition = WriteCondition { if_match: None, if_none_match: Some(EtagMatch::Any) };
    let command = Command::PutObject(PutObject { condition, ..test_index.build_inline_put(bucket, "k", 1, 3) });
    let first_outcome = test_index.run_with_request_id(7, command.clone());
    assert!(first_outcome.is_ok());
    test_index.time = Timestamp(START_TIME.0 + 365 * 24 * 3_600_000);
    for _ in 0..10 {
        test_index.run_ok(Command::AcknowledgeOutbox { sequence: 1 });
    }

    test_index.time = START_TIME;
    assert_eq!(test_index.run_with_request_id(7, command), first_outcome);
}

#[test]
fn duplicate_tick_counts_once() {
    let mut test_index = TestIndex::new();
    for (previous_tick, expected_tick_count) in [(0, 1), (0, 1), (1, 2), (5, 2), (0, 2)] {
        test_index.run_ok(Command::Tick { previous_tick });
        assert_eq!(
            test_index.view().tick_count().expect("in-memory read"),
            expected_tick_count,
            "after {previous_tick}"
        );
    }
}

#[test]
fn full_outcome_table_rejects_writes_instead_of_evicting() {
    let mut test_index = TestIndex::new();
    assert!(test_index.run_with_request_id(1, delete_bucket(BucketId(1), "b")).is_err());
    set_outcome_count(&mut test_index, LEGACY_OUTCOMES_MAX);

    let new_command = || Command::AcknowledgeOutbox { sequence: 1 };
    assert_eq!(
        test_index.run_with_request_id(2, new_command()),
        Err(Rejection::TooManyRecentRequests { max: LEGACY_OUTCOMES_MAX })
    );

    assert_eq!(
        test_index.run_with_request_id(1, delete_bucket(BucketId(1), "b")),
        Err(Rejection::NoSuchBucket),
        "the recorded outcome must not be evicted"
    );

    assert!(test_index.run(new_command()).is_ok(), "a command without a request id records no outcome");
    for _ in 0..=OUTCOME_RETENTION_TICKS {
        tick(&mut test_index);
    }
    assert!(test_index.run_with_request_id(2, new_command()).is_ok());
}

/// Sets the count of recorded outcomes without writing them.
fn set_outcome_count(test_index: &mut TestIndex, count: u64) {
    let row = keys::meta::cell_state();
    let value = format::encode(&CellState {
        recorded_outcome_count: count,
        ..row.get(&test_index.store).expect("in-memory read").expect("there")
    });
    test_index.store.write(vec![bulkhead_raft_store::Mutation::Put { family: row.family, key: row.key, value }]);
}

fn large_cell_capacity() -> Capacity {
    Capacity { puts_per_second: 20_000, ..Capacity::storage_only(1 << 40, 1 << 30, 10) }
}

/// Writes at a thousandth of the rate that the blueprint declares, while only a thousandth of the table of recorded
/// outcomes is free. `make write-rate` runs this test at full scale.
#[test]
fn declared_write_rate_is_sustained_for_twenty_minutes() {
    let mut test_index = TestIndex::with_capacity(large_cell_capacity());
    let max = large_cell_capacity().recorded_outcomes_max();
    set_outcome_count(&mut test_index, max - max / 1_000);

    let requests_per_tick = 20 * 61;
    for request in 1..=20 * requests_per_tick {
        test_index.run_with_request_id(request as u128, Command::AcknowledgeOutbox { sequence: 1 }).expect("accepted");
        if request % requests_per_tick == 0 {
            tick(&mut test_index);
        }
    }

    assert_eq!(
        outcome_row_count(&test_index),
        2 * requests_per_tick * OUTCOME_RETENTION_TICKS as usize,
        "the older outcomes have expired"
    );

    set_outcome_count(&mut test_index, max);
    assert_eq!(
        test_index.run_with_request_id(0, Command::AcknowledgeOutbox { sequence: 1 }),
        Err(Rejection::TooManyRecentRequests { max })
    );
}

#[test]
fn cell_with_older_builds_keeps_old_outcome_limit() {
    let mut test_index = TestIndex::with_capacity(large_cell_capacity());
    set_outcome_count(&mut test_index, LEGACY_OUTCOMES_MAX);
    let request_id = Some(RequestId(1));
    let command = Command::AcknowledgeOutbox { sequence: 1 };
    let command = format::encode(&CommandEnvelope { request_id, ..CommandEnvelope::new(START_TIME, command) });
    let outcome_at_format_version = |version| {
        let applied =
            test_index.state_machine.apply_at_version(version, &test_index.store, &command).expect("in-memory read");
        format::decode::<Outcome>(&applied.outcome).expect("an outcome")
    };

    assert_eq!(
        outcome_at_format_version(format::V14 - 1),
        Err(Rejection::TooManyRecentRequests { max: LEGACY_OUTCOMES_MAX })
    );
    assert!(outcome_at_format_version(format::V14).is_ok());
}
