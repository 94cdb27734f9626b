//! The records and values that format 9 has brought.

use super::{Lines, account, credential, key, limits, record, settings};
use crate::{
    bookkeeping::{BucketState, CellState},
    command::{BucketChange, Command, Done, Envelope, Outcome, Refusal, SetAccount},
    digest::{BucketDigest, Sum},
    feed::{Feed, FeedCommand, FeedEntry, Follower, RowChange},
    logging::{KeyFormat, Logging},
    metering::{Hour, Meter, MeterCommand, MeteredBucket, MeteredHour, MeteredTraffic, VersionsCounted},
    record::{BucketId, Usage},
    version::BucketMode,
};
use bulkhead_model::Timestamp;

pub(super) fn add(lines: &mut Lines) {
    let follower = || "f".to_owned();
    let followers = vec![Follower { name: follower(), next: 300, seen: Timestamp(4) }];
    lines.add("CellState.feeds", &CellState { feeds: 3, ..CellState::default() });
    lines.add("Feed", &Feed { first: 1, next: 300, bytes: 5, followers });
    let row = RowChange { family: 3, key: b"k".to_vec().into(), value: Some(b"v".to_vec().into()) };
    let gone = RowChange { family: 4, key: b"k".to_vec().into(), value: None };
    lines.add("FeedEntry", &FeedEntry { time: Timestamp(1), rows: vec![row, gone], is_relocation: false });
    lines.add("BucketDigest", &BucketDigest { sum: Sum([1, 2, 3, 300]), rows: 4, to: Some((3, b"k".to_vec())) });
    lines.add("CellState.metering", &CellState { metering: Timestamp(3), ..CellState::default() });
    let usage = Usage { bytes: 300, objects: 2 };
    let metered = Meter { byte_ms: 1 << 70, to: Timestamp(3), versions: 7 };
    let owner = account();
    let name = "b".to_owned();
    let mode = BucketMode::default();
    lines.add(
        "BucketState.metered",
        &BucketState {
            owner,
            name,
            usage,
            uploads: 1,
            mode,
            last_version: 0,
            last_lifecycle: 0,
            metered,
            has_default_key: false,
            metered_as: None,
        },
    );
    lines.add("MeteredHour", &MeteredHour { byte_ms: 1 << 70, usage, uploads: 1, versions: 7 });
    lines.add("VersionsCounted.Before", &VersionsCounted::Before(b"k".to_vec()));
    lines.add("VersionsCounted.All", &VersionsCounted::All);
    lines.add("MeteredBucket", &MeteredBucket("b".into()));
    let traffic = MeteredTraffic { requests: [1, 2, 3, 300], errors: 4, faults: 2, bytes_in: 5, bytes_out: 6 };
    lines.add("MeteredTraffic", &traffic);
    let logging = Logging { target: "t".into(), prefix: "p".into(), key_format: Some(KeyFormat::ByDeliveryTime) };
    lines.add("Logging", &logging);
    let account = account();
    let traffic = MeterCommand::Traffic { hour: Hour(300), rows: vec![(account, BucketId(1), traffic)] };
    let new_key = Some((key(), credential()));
    let deleted_keys = vec![key()];
    let record = record();
    let limits = limits();
    let settings = settings();
    let whole = SetAccount { account, creates: true, record, limits, settings, new_key, deleted_keys };
    for (name, command) in [
        ("SetAccount", Command::SetAccount(Box::new(whole))),
        (
            "ChangeBucket.Logging",
            Command::ChangeBucket { bucket: BucketId(1), change: BucketChange::Logging(Some(logging)) },
        ),
        ("Feed.Follow", Command::Feed(FeedCommand::Follow { account, follower: follower() })),
        ("Feed.Read", Command::Feed(FeedCommand::Read { account, follower: follower(), next: 300 })),
        ("Feed.Unfollow", Command::Feed(FeedCommand::Unfollow { account, follower: follower() })),
        ("Feed.Sum", Command::Feed(FeedCommand::Sum { bucket: BucketId(1) })),
        ("Meter.CountVersions", Command::Meter(MeterCommand::CountVersions)),
        ("Meter.Start", Command::Meter(MeterCommand::Start)),
        ("Meter.Traffic", Command::Meter(traffic)),
        ("Meter.Expire", Command::Meter(MeterCommand::Expire { before: Hour(300), from: b"k".to_vec() })),
    ] {
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time: Timestamp(1), request: None, routed: None, cause: None, command },
        );
    }
    add_outcomes(lines);
}

fn add_outcomes(lines: &mut Lines) {
    for (name, outcome) in [
        ("Following", Ok(Done::Following { next: 300 })),
        ("Summed", Ok(Done::Summed { is_complete: true })),
        ("Expiring", Ok(Done::Expiring { from: Some(b"k".to_vec()) })),
        ("TooManyFeeds", Err(Refusal::TooManyFeeds { max: 2 })),
        ("TooManyFollowers", Err(Refusal::TooManyFollowers { max: 2 })),
        ("NotFollowed", Err(Refusal::NotFollowed)),
        ("ImportSkips", Err(Refusal::ImportSkips { next: 2 })),
        ("NotImported", Err(Refusal::NotImported)),
    ] {
        lines.add(&format!("Outcome.{name}"), &Outcome::from(outcome));
    }
}
