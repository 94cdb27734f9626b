//! Golden-test samples of the records and commands that format 9 added: change feeds, digests, access logs and
//! metering.

use super::{GoldenLines, account, account_record, credential, key, limits, settings};
use crate::{
    bookkeeping::{BucketState, CellState},
    command::{BucketChange, Command, CommandResponse, Envelope, Outcome, Rejection, SetAccount},
    digest::{BucketDigest, HashSum},
    feed::{Feed, FeedCommand, FeedConsumer, FeedEntry, RowChange},
    logging::{KeyFormat, Logging},
    metering::{Hour, Meter, MeterCommand, MeteredBucket, MeteredHour, MeteredTraffic, VersionsCounted},
    record::{BucketId, Usage},
    version::BucketMode,
};
use bulkhead_model::Timestamp;

pub(super) fn add(lines: &mut GoldenLines) {
    let consumer = || "f".to_owned();
    let consumers = vec![FeedConsumer { name: consumer(), next: 300, last_reported_at: Timestamp(4) }];
    lines.add("CellState.feeds", &CellState { feeds: 3, ..CellState::default() });
    lines.add("Feed", &Feed { first: 1, next: 300, bytes: 5, consumers });

    let row = RowChange { family: 3, key: b"k".to_vec().into(), value: Some(b"v".to_vec().into()) };
    let deleted_row = RowChange { family: 4, key: b"k".to_vec().into(), value: None };
    lines.add("FeedEntry", &FeedEntry { time: Timestamp(1), rows: vec![row, deleted_row], is_relocation: false });
    lines.add(
        "BucketDigest",
        &BucketDigest { sum: HashSum([1, 2, 3, 300]), rows: 4, last_row: Some((3, b"k".to_vec())) },
    );

    lines.add("CellState.metering", &CellState { metering_started_at: Timestamp(3), ..CellState::default() });
    let usage = Usage { bytes: 300, objects: 2 };
    let metered = Meter { byte_ms: 1 << 70, last_change: Timestamp(3), versions: 7 };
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
    let record = account_record();
    let limits = limits();
    let settings = settings();
    let set_account = SetAccount { account, may_create: true, record, limits, settings, new_key, deleted_keys };

    for (name, command) in [
        ("SetAccount", Command::SetAccount(Box::new(set_account))),
        (
            "ChangeBucket.Logging",
            Command::ChangeBucket { bucket: BucketId(1), change: BucketChange::Logging(Some(logging)) },
        ),
        ("Feed.Follow", Command::Feed(FeedCommand::AddConsumer { account, consumer: consumer() })),
        ("Feed.Read", Command::Feed(FeedCommand::Acknowledge { account, consumer: consumer(), next: 300 })),
        ("Feed.Unfollow", Command::Feed(FeedCommand::RemoveConsumer { account, consumer: consumer() })),
        ("Feed.Sum", Command::Feed(FeedCommand::ExtendDigest { bucket: BucketId(1) })),
        ("Meter.CountVersions", Command::Meter(MeterCommand::CountVersions)),
        ("Meter.Start", Command::Meter(MeterCommand::Start)),
        ("Meter.Traffic", Command::Meter(traffic)),
        ("Meter.Expire", Command::Meter(MeterCommand::Expire { before: Hour(300), from: b"k".to_vec() })),
    ] {
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command },
        );
    }

    add_outcomes(lines);
}

fn add_outcomes(lines: &mut GoldenLines) {
    for (name, outcome) in [
        ("Following", Ok(CommandResponse::ConsumerAdded { next: 300 })),
        ("Summed", Ok(CommandResponse::DigestProgress { is_complete: true })),
        ("Expiring", Ok(CommandResponse::ExpiryProgress { from: Some(b"k".to_vec()) })),
        ("TooManyFeeds", Err(Rejection::TooManyFeeds { max: 2 })),
        ("TooManyFollowers", Err(Rejection::TooManyFeedConsumers { max: 2 })),
        ("NotFollowed", Err(Rejection::NoChangeFeed)),
        ("ImportSkips", Err(Rejection::ImportOutOfOrder { next: 2 })),
        ("NotImported", Err(Rejection::InvalidImport)),
    ] {
        lines.add(&format!("Outcome.{name}"), &Outcome::from(outcome));
    }
}
