//! Tests that metered hourly usage equals an independent calculation, to the byte and millisecond.

use super::{index_with_bucket, put_chunked, put_inline};
use bulkhead_cell_index::{
    command::{BucketChange, Command, CommandResponse, DeleteObject},
    keys::metering as rows,
    metering::{HOUR_MS, Hour, MeteredTraffic, MeteringCommand, usage},
    record::BucketId,
    version::ClientVersionId,
};
use bulkhead_index_testing::{TestIndex, account, create_bucket, delete_bucket, delete_objects, put_account};
use bulkhead_model::{
    Timestamp,
    api::usage::{BucketUsageReport, Traffic},
};
use proptest::prelude::*;
use std::collections::BTreeMap;

const HOURS_PER_DAY: u64 = 24;
const BUCKETS: [(&str, u64); 4] = [("one", 1), ("two", 1), ("three", 2), ("four", 3)];

/// A bucket's size over its lifetime, as pairs of start time and bytes.
type SizeHistory = Vec<(u64, u64)>;

/// Integrates the bucket's size from `from` to `to`, in byte-milliseconds.
fn byte_milliseconds(history: &SizeHistory, from: u64, to: u64) -> u128 {
    let end_times_ms = history.iter().skip(1).map(|(start_ms, _)| *start_ms).chain([u64::MAX]);
    let interval_usage = |((start_ms, bytes), end_ms): (&(u64, u64), u64)| {
        u128::from(*bytes) * u128::from(end_ms.min(to).saturating_sub((*start_ms).max(from)))
    };
    history.iter().zip(end_times_ms).map(interval_usage).sum()
}

fn find_usage<'u>(bucket_usage: &'u [BucketUsageReport], name: &str) -> Option<&'u BucketUsageReport> {
    bucket_usage.iter().find(|bucket_usage| bucket_usage.bucket.as_deref() == Some(name))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn metered_byte_hours_match_reference_calculation(
        initial_bytes in 0..5_000_000_000_u64,
        steps in prop::collection::vec((0..4_usize, 0..3_usize, 0..5_000_u64, 0..90_000_000_u64, 0..12_u8), 1..80),
    ) {
        let mut test_index = TestIndex::new();
        test_index.run_ok(put_account(3, 1));
        let mut deletions: BTreeMap<&str, u128> = BTreeMap::new();
        let mut histories: BTreeMap<&str, SizeHistory> = BTreeMap::new();
        let mut object_sizes: BTreeMap<(usize, usize), u64> = BTreeMap::new();
        // Data that already exists is counted from the start of metering.
        let first_bucket = test_index.create_bucket("one", 1);
        put_chunked(&mut test_index, first_bucket, "old", 1, initial_bytes);
        object_sizes.insert((0, 9), initial_bytes);
        test_index.time.0 += 123_456;
        test_index.run_ok(Command::Metering(MeteringCommand::Start));
        let started_at = test_index.time.0;
        histories.insert("one", vec![(started_at, initial_bytes)]);
        for (claim, (bucket, key, len, wait_ms, action)) in (2..).zip(steps) {
            test_index.time.0 += wait_ms;
            let (name, owner) = BUCKETS[bucket];
            let object_key = format!("k{key}");
            let id = match test_index.view().bucket(name).expect("in-memory read") {
                Some(existing) => existing.id,
                None => match test_index.run_ok(create_bucket(name, owner, claim)) {
                    CommandResponse::BucketCreated { bucket } => bucket,
                    other => panic!("expected BucketCreated, got {other:?}"),
                },
            };
            match action {
                0 => {
                    // Deletes the whole bucket.
                    test_index.run_ok(delete_objects(id, &["k0", "k1", "k2", "old"]));
                    test_index.run_ok(delete_bucket(id, name));
                    *deletions.entry(name).or_default() += 1;
                    object_sizes.retain(|(bucket_index, _), _| *bucket_index != bucket);
                }
                1..=3 => {
                    test_index.run_ok(delete_objects(id, &[&object_key]));
                    object_sizes.remove(&(bucket, key));
                }
                _ => {
                    put_chunked(&mut test_index, id, &object_key, 1, len);
                    object_sizes.insert((bucket, key), len);
                }
            }
            let bytes = object_sizes.iter().filter(|((bucket_index, _), _)| *bucket_index == bucket).map(|(_, len)| len).sum();
            histories.entry(name).or_default().push((test_index.time.0, bytes));
        }
        test_index.time.0 += 3 * HOUR_MS;
        test_index.run_ok(Command::Tick { previous_tick: 0 });

        let start = Hour::containing(Timestamp(started_at));
        let end = Hour(Hour::containing(test_index.time).0 + 1);
        let hours: Vec<_> = (start.0..=end.0).map(Hour).collect();
        let days: Vec<_> = hours.iter().copied().step_by(usize::try_from(HOURS_PER_DAY).expect("small")).chain([end]).collect();
        for bounds in [hours, days, vec![start, end]] {
            let bucket_usage = [1, 2, 3].map(|n| usage(&test_index.store, account(n), &bounds).expect("in-memory read")).concat();
            for (name, history) in &histories {
                // A bucket that was deleted and re-created appears as a separate bucket with the same name.
                let same_name_buckets: Vec<_> = bucket_usage.iter().filter(|bucket_usage| bucket_usage.bucket.as_deref() == Some(name)).collect();
                for (period_index, bounds) in bounds.windows(2).enumerate() {
                    let from = bounds[0].start_time().0;
                    let to = bounds[1].start_time().0.min(test_index.time.0);
                    let expected = byte_milliseconds(history, from, to) / u128::from(HOUR_MS);
                    let metered_byte_hours: u64 = same_name_buckets.iter().map(|bucket_usage| bucket_usage.periods[period_index].byte_hours).sum();
                    // Each re-creation of the bucket can add an error of one, because each bucket's sum is rounded down
                    // separately.
                    let difference = expected.abs_diff(u128::from(metered_byte_hours));
                    prop_assert!(difference <= deletions.get(name).copied().unwrap_or(0), "{name}, period \
                        {period_index}: {metered_byte_hours}, not {expected}");
                }
            }
        }
    }
}

#[test]
fn bucket_with_data_is_reported_before_anything_is_metered() {
    let (mut test_index, bucket) = index_with_bucket("filled");
    put_chunked(&mut test_index, bucket, "key", 1, 100_000);
    let hour = Hour::containing(test_index.time);
    let current_bytes = |test_index: &TestIndex| {
        let reports = usage(&test_index.store, account(1), &[hour, Hour(hour.0 + 1)]).expect("in-memory read");
        Some(find_usage(&reports, "filled")?.current_size?.logical_bytes)
    };
    assert_eq!(current_bytes(&test_index), Some(100_000));

    test_index.run_ok(Command::Metering(MeteringCommand::Start));
    assert_eq!(current_bytes(&test_index), Some(100_000));
}

#[test]
fn traffic_is_summed_per_bucket_and_hour_and_expires() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let current_hour = Hour::containing(test_index.time);
    let traffic = MeteredTraffic { requests: [1, 2, 3, 4], errors: 5, server_errors: 2, bytes_in: 6, bytes_out: 7 };
    let add_traffic = |hour, bucket| {
        Command::Metering(MeteringCommand::AddTraffic { hour, rows: vec![(account(1), bucket, traffic)] })
    };

    for (hour, bucket) in [
        (current_hour, bucket),
        (current_hour, bucket),
        (current_hour, BucketId(0)),
        (Hour(current_hour.0 + 1), bucket),
    ] {
        test_index.run_ok(add_traffic(hour, bucket));
    }

    let bounds = [current_hour, Hour(current_hour.0 + 1), Hour(current_hour.0 + 2)];
    let bucket_usage = usage(&test_index.store, account(1), &bounds).expect("in-memory read");
    let traffic_of = |bucket_usage: &[BucketUsageReport], name, period: usize| {
        find_usage(bucket_usage, name).map(|bucket_usage| bucket_usage.periods[period].traffic)
    };
    let single_report =
        Traffic { reads: 1, writes: 2, lists: 3, deletes: 4, errors: 5, server_errors: 2, bytes_in: 6, bytes_out: 7 };
    let mut two_reports = single_report;
    two_reports.add(&single_report);
    assert_eq!(
        (traffic_of(&bucket_usage, "b", 0), traffic_of(&bucket_usage, "b", 1)),
        (Some(two_reports), Some(single_report))
    );

    assert_eq!(
        bucket_usage
            .iter()
            .filter(|bucket_usage| bucket_usage.bucket.is_none())
            .map(|bucket_usage| bucket_usage.periods[0].traffic)
            .collect::<Vec<_>>(),
        [single_report]
    );

    let expire =
        Command::Metering(MeteringCommand::DeleteOldRows { before: Hour(current_hour.0 + 1), from: Vec::new() });
    assert_eq!(test_index.run_ok(expire), CommandResponse::MeteringCleanupProgress { resume_key: None });
    let has_traffic_row =
        |hour| rows::traffic(account(1), bucket, hour).get(&test_index.store).expect("in-memory read").is_some();
    assert_eq!((has_traffic_row(current_hour), has_traffic_row(Hour(current_hour.0 + 1))), (false, true));
}

#[test]
fn preexisting_versions_are_counted_once_despite_concurrent_changes() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let put = |test_index: &mut TestIndex, key: &str| {
        put_inline(test_index, bucket, key, 1, 1);
    };
    ["a", "z"].iter().for_each(|key| put(&mut test_index, key));
    test_index.run_ok(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    (0..1_501).for_each(|_| put(&mut test_index, "m"));
    test_index.run_ok(Command::Metering(MeteringCommand::Start));
    test_index.time.0 += 1;
    assert_eq!(
        test_index.run_ok(Command::Metering(MeteringCommand::CountVersions)),
        CommandResponse::ScanProgress { is_complete: false }
    );

    // Add an old version and a delete marker both before and after the position that counting has reached.
    test_index.run_ok(delete_objects(bucket, &["a", "z"]));
    assert_eq!(
        test_index.run_ok(Command::Metering(MeteringCommand::CountVersions)),
        CommandResponse::ScanProgress { is_complete: true }
    );

    let first_hour = Hour::containing(test_index.time);
    test_index.time.0 += HOUR_MS;
    let objects =
        vec![DeleteObject { key: "z".into(), version: Some(ClientVersionId::Null), ..DeleteObject::default() }];
    test_index.run_ok(Command::DeleteObjects { bucket, objects, bypass_governance: false });

    let bucket_usage =
        usage(&test_index.store, account(1), &[first_hour, Hour(first_hour.0 + 1), Hour(first_hour.0 + 2)])
            .expect("in-memory read");
    let counts: Vec<_> =
        bucket_usage[0].periods.iter().map(|period| (period.objects, period.noncurrent_versions)).collect();
    assert_eq!(counts, [(1_505, 1_504), (1_504, 1_503)]);
}
