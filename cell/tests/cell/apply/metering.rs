//! Usage by the hour equals a sum that is made by hand, to the byte and millisecond.

use super::{put_large, put_small};
use bulkhead_cell_index::{
    command::{BucketChange, Command, DeleteObject, Done},
    keys::metering as rows,
    metering::{HOUR_MS, Hour, MeterCommand, MeteredTraffic, usage},
    record::BucketId,
    testing::{World, account, create_bucket, delete, delete_bucket, put_account},
    version::VersionName,
};
use bulkhead_model::{
    Timestamp,
    api::usage::{Traffic, UsedBucket},
};
use proptest::prelude::*;
use std::collections::BTreeMap;

const DAY: u64 = 24;
const BUCKETS: [(&str, u64); 4] = [("one", 1), ("two", 1), ("three", 2), ("four", 3)];

/// Bytes of a bucket since a time, for all of its life.
type Life = Vec<(u64, u64)>;

/// Bytes times milliseconds between two times.
fn area(life: &Life, from: u64, to: u64) -> u128 {
    let ends = life.iter().skip(1).map(|(at, _)| *at).chain([u64::MAX]);
    let held = |((begins, bytes), ends): (&(u64, u64), u64)| {
        u128::from(*bytes) * u128::from(ends.min(to).saturating_sub((*begins).max(from)))
    };
    life.iter().zip(ends).map(held).sum()
}

fn of_bucket<'u>(used: &'u [UsedBucket], name: &str) -> Option<&'u UsedBucket> {
    used.iter().find(|used| used.bucket.as_deref() == Some(name))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn a_month_of_writes_and_deletions_gives_the_sum_made_by_hand(
        before in 0..5_000_000_000_u64,
        steps in prop::collection::vec((0..4_usize, 0..3_usize, 0..5_000_u64, 0..90_000_000_u64, 0..12_u8), 1..80),
    ) {
        let mut world = World::new();
        world.must(put_account(3, 1));
        let mut deletions: BTreeMap<&str, u128> = BTreeMap::new();
        let mut lives: BTreeMap<&str, Life> = BTreeMap::new();
        let mut held: BTreeMap<(usize, usize), u64> = BTreeMap::new();
        // What is there already counts from the start.
        let first = world.bucket("one", 1);
        put_large(&mut world, first, "old", 1, before);
        held.insert((0, 9), before);
        world.time.0 += 123_456;
        world.must(Command::Meter(MeterCommand::Start));
        let began = world.time.0;
        lives.insert("one", vec![(began, before)]);
        for (claim, (bucket, key, len, wait, what)) in (2..).zip(steps) {
            world.time.0 += wait;
            let (name, owner) = BUCKETS[bucket];
            let text = format!("k{key}");
            let id = match world.view().bucket(name).expect("memory") {
                Some(found) => found.id,
                None => match world.must(create_bucket(name, owner, claim)) {
                    Done::BucketCreated { bucket } => bucket,
                    other => panic!("creating a bucket says which, not {other:?}"),
                },
            };
            match what {
                0 => {
                    // Deletes the whole bucket.
                    world.must(delete(id, &["k0", "k1", "k2", "old"]));
                    world.must(delete_bucket(id, name));
                    *deletions.entry(name).or_default() += 1;
                    held.retain(|(of, _), _| *of != bucket);
                }
                1..=3 => {
                    world.must(delete(id, &[&text]));
                    held.remove(&(bucket, key));
                }
                _ => {
                    put_large(&mut world, id, &text, 1, len);
                    held.insert((bucket, key), len);
                }
            }
            let bytes = held.iter().filter(|((of, _), _)| *of == bucket).map(|(_, len)| len).sum();
            lives.entry(name).or_default().push((world.time.0, bytes));
        }
        world.time.0 += 3 * HOUR_MS;
        world.must(Command::Tick { after: 0 });

        let start = Hour::of(Timestamp(began));
        let end = Hour(Hour::of(world.time).0 + 1);
        let hours: Vec<_> = (start.0..=end.0).map(Hour).collect();
        let days: Vec<_> = hours.iter().copied().step_by(usize::try_from(DAY).expect("small")).chain([end]).collect();
        for bounds in [hours, days, vec![start, end]] {
            let used = [1, 2, 3].map(|n| usage(&world.store, account(n), &bounds).expect("memory")).concat();
            for (name, life) in &lives {
                // A bucket that was deleted and made again is another one of the same name.
                let same: Vec<_> = used.iter().filter(|used| used.bucket.as_deref() == Some(name)).collect();
                for (at, bounds) in bounds.windows(2).enumerate() {
                    let from = bounds[0].begins().0;
                    let to = bounds[1].begins().0.min(world.time.0);
                    let expected = area(life, from, to) / u128::from(HOUR_MS);
                    let counted: u64 = same.iter().map(|used| used.periods[at].byte_hours).sum();
                    // Each bucket's sum is rounded down.
                    let off = expected.abs_diff(u128::from(counted));
                    prop_assert!(off <= deletions.get(name).copied().unwrap_or(0), "{name}, period {at}: {counted}, not {expected}");
                }
            }
        }
    }
}

#[test]
fn requests_are_added_up_by_bucket_and_hour_and_old_hours_are_forgotten() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    let now = Hour::of(world.time);
    let traffic = MeteredTraffic { requests: [1, 2, 3, 4], errors: 5, faults: 2, bytes_in: 6, bytes_out: 7 };
    let report =
        |hour, bucket| Command::Meter(MeterCommand::Traffic { hour, rows: vec![(account(1), bucket, traffic)] });
    for (hour, bucket) in [(now, bucket), (now, bucket), (now, BucketId(0)), (Hour(now.0 + 1), bucket)] {
        world.must(report(hour, bucket));
    }
    let bounds = [now, Hour(now.0 + 1), Hour(now.0 + 2)];
    let used = usage(&world.store, account(1), &bounds).expect("memory");
    let of = |used: &[UsedBucket], name, at: usize| of_bucket(used, name).map(|used| used.periods[at].traffic);
    let once = Traffic { reads: 1, writes: 2, lists: 3, deletes: 4, errors: 5, faults: 2, bytes_in: 6, bytes_out: 7 };
    let mut twice = once;
    twice.add(&once);
    assert_eq!((of(&used, "b", 0), of(&used, "b", 1)), (Some(twice), Some(once)));
    assert_eq!(
        used.iter().filter(|used| used.bucket.is_none()).map(|used| used.periods[0].traffic).collect::<Vec<_>>(),
        [once]
    );

    let expire = Command::Meter(MeterCommand::Expire { before: Hour(now.0 + 1), from: Vec::new() });
    assert_eq!(world.must(expire), Done::Expiring { from: None });
    let left = |hour| rows::traffic(account(1), bucket, hour).get(&world.store).expect("memory").is_some();
    assert_eq!((left(now), left(Hour(now.0 + 1))), (false, true));
}

#[test]
fn old_versions_from_before_are_counted_once_while_they_change() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    let put = |world: &mut World, key: &str| {
        put_small(world, bucket, key, 1, 1);
    };
    ["a", "z"].iter().for_each(|key| put(&mut world, key));
    world.must(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    (0..1_501).for_each(|_| put(&mut world, "m"));
    world.must(Command::Meter(MeterCommand::Start));
    world.time.0 += 1;
    assert_eq!(world.must(Command::Meter(MeterCommand::CountVersions)), Done::Summed { is_complete: false });
    // In front of the counted rows and behind them: an old version and a marker each.
    world.must(delete(bucket, &["a", "z"]));
    assert_eq!(world.must(Command::Meter(MeterCommand::CountVersions)), Done::Summed { is_complete: true });
    let first = Hour::of(world.time);
    world.time.0 += HOUR_MS;
    let objects = vec![DeleteObject { key: "z".into(), version: Some(VersionName::Null), ..DeleteObject::default() }];
    world.must(Command::DeleteObjects { bucket, objects, bypass: false });
    let used = usage(&world.store, account(1), &[first, Hour(first.0 + 1), Hour(first.0 + 2)]).expect("memory");
    let counts: Vec<_> = used[0].periods.iter().map(|period| (period.objects, period.versions)).collect();
    assert_eq!(counts, [(1_505, 1_504), (1_504, 1_503)]);
}
