//! Golden-test samples of the records and commands that format 9 added: change feeds, bucket digests (hashes of a
//! bucket's rows), access logs and metering. The labels must match the golden file, so some are former names of the
//! types and commands.

use super::{GoldenLines, access_key_id, account, account_record, credential, rate_limits, settings};
use crate::{
    access_logging::{LogKeyFormat, LoggingConfig},
    bookkeeping::{BucketState, CellState},
    command::{BucketChange, Command, CommandEnvelope, CommandResponse, Outcome, Rejection, SetAccount},
    digest::{BucketDigest, HashSum},
    feed::{Feed, FeedCommand, FeedConsumer, FeedEntry, RowChange},
    metering::{
        Hour, MeteredBucketName, MeteredHour, MeteredTraffic, MeteringCommand, StorageMeter, VersionCountProgress,
    },
    record::{BucketId, Usage},
    version::BucketMode,
};
use bulkhead_model::Timestamp;

pub(super) fn add_samples(lines: &mut GoldenLines) {
    let consumer = || "f".to_owned();
    let consumers = vec![FeedConsumer { name: consumer(), next_entry: 300, last_reported_at: Timestamp(4) }];
    lines.add("CellState.feeds", &CellState { feed_count: 3, ..CellState::default() });
    lines.add("Feed", &Feed { first_entry: 1, next_entry: 300, bytes: 5, consumers });

    let row = RowChange { family_index: 3, key: b"k".to_vec().into(), value: Some(b"v".to_vec().into()) };
    let deleted_row = RowChange { family_index: 4, key: b"k".to_vec().into(), value: None };
    lines.add(
        "FeedEntry",
        &FeedEntry { time: Timestamp(1), rows: vec![row, deleted_row], is_storage_maintenance: false },
    );
    lines.add(
        "BucketDigest",
        &BucketDigest { sum: HashSum([1, 2, 3, 300]), row_count: 4, hashed_up_to: Some((3, b"k".to_vec())) },
    );

    lines.add("CellState.metering", &CellState { metering_started_at: Timestamp(3), ..CellState::default() });
    let usage = Usage { bytes: 300, objects: 2 };
    let storage_meter = StorageMeter { byte_ms: 1 << 70, last_changed_at: Timestamp(3), noncurrent_versions: 7 };
    let owner = account();
    let name = "b".to_owned();
    let mode = BucketMode::default();

    lines.add(
        "BucketState.metered",
        &BucketState { usage, upload_count: 1, mode, storage_meter, ..BucketState::new(owner, name) },
    );

    lines.add("MeteredHour", &MeteredHour { byte_ms: 1 << 70, usage, uploads: 1, noncurrent_versions: 7 });
    lines.add("VersionsCounted.Before", &VersionCountProgress::CountedBefore(b"k".to_vec()));
    lines.add("VersionsCounted.All", &VersionCountProgress::Complete);
    lines.add("MeteredBucket", &MeteredBucketName("b".into()));

    let traffic = MeteredTraffic { requests: [1, 2, 3, 300], errors: 4, server_errors: 2, bytes_in: 5, bytes_out: 6 };
    lines.add("MeteredTraffic", &traffic);
    let logging =
        LoggingConfig { target_bucket: "t".into(), prefix: "p".into(), key_format: Some(LogKeyFormat::ByDeliveryTime) };
    lines.add("Logging", &logging);

    let account = account();
    let add_traffic_command =
        MeteringCommand::AddTraffic { hour: Hour(300), rows: vec![(account, BucketId(1), traffic)] };
    let new_key = Some((access_key_id(), credential()));
    let deleted_keys = vec![access_key_id()];
    let record = account_record();
    let limits = rate_limits();
    let settings = settings();
    let set_account = SetAccount { account, may_create: true, record, limits, settings, new_key, deleted_keys };

    for (name, command) in [
        ("SetAccount", Command::SetAccount(Box::new(set_account))),
        (
            "ChangeBucket.Logging",
            Command::ChangeBucket { bucket: BucketId(1), change: BucketChange::Logging(Some(logging)) },
        ),
        ("Feed.Follow", Command::Feed(FeedCommand::AddConsumer { account, consumer: consumer() })),
        ("Feed.Read", Command::Feed(FeedCommand::Acknowledge { account, consumer: consumer(), next_entry: 300 })),
        ("Feed.Unfollow", Command::Feed(FeedCommand::RemoveConsumer { account, consumer: consumer() })),
        ("Feed.Sum", Command::Feed(FeedCommand::HashNextDigestBatch { bucket: BucketId(1) })),
        ("Meter.CountVersions", Command::Metering(MeteringCommand::CountVersions)),
        ("Meter.Start", Command::Metering(MeteringCommand::Start)),
        ("Meter.Traffic", Command::Metering(add_traffic_command)),
        ("Meter.Expire", Command::Metering(MeteringCommand::DeleteOldRows { before: Hour(300), from: b"k".to_vec() })),
    ] {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(Timestamp(1), command));
    }

    add_outcomes(lines);
}

fn add_outcomes(lines: &mut GoldenLines) {
    for (name, outcome) in [
        ("Following", Ok(CommandResponse::FeedConsumerAdded { next_entry: 300 })),
        ("Summed", Ok(CommandResponse::ScanProgress { is_complete: true })),
        ("Expiring", Ok(CommandResponse::MeteringCleanupProgress { resume_key: Some(b"k".to_vec()) })),
        ("TooManyFeeds", Err(Rejection::TooManyFeeds { max: 2 })),
        ("TooManyFollowers", Err(Rejection::TooManyConsumersOrListeners { max: 2 })),
        ("NotFollowed", Err(Rejection::NoChangeFeed)),
        ("ImportSkips", Err(Rejection::ImportOutOfOrder { expected_step: 2 })),
        ("NotImported", Err(Rejection::InvalidImport)),
    ] {
        lines.add(&format!("Outcome.{name}"), &Outcome::from(outcome));
    }
}
