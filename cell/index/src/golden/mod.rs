//! Golden tests for the bytes of every persisted format. They fail if a format changes without a new version number.
//!
//! Each line of `golden/v1.txt` and its successors contains a label and hex bytes. Never change a line, and add lines
//! only to a format that has not been released. Some labels are therefore former names of the types and commands.
//!
//! Commands are no longer written in formats below the floor, so such a line must only decode to its sample.

use super::{
    bookkeeping::{
        AccountTotals, BlobState, BucketState, CellState, ClaimFence, DeletedBucket, OutboxMessage, RecordedOutcome,
    },
    command::{
        CapacityDimension, Command, CommandEnvelope, CommandResponse, CompleteUpload, DeleteObject, EtagMatch,
        ListedPart, Outcome, PutObject, Rejection, WriteCondition,
    },
    format::{FormatError, Record, decode, decode_inline_body, encode, encode_inline_body},
    legacy,
    record::{
        Account, AccountSettingsRecord, BlobId, Bucket, BucketId, Checksum, ChecksumAlgorithm, ChecksumKind,
        ContentHeaders, Credential, Etag, Layout, Object, OpenUploadEpoch, Part, PartSummary, RateLimitsRecord,
        Segment, Upload, UploadEpoch, UploadId, Usage,
    },
    version::{BucketMode, VersionAttributes},
};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, ClaimId, Epoch, NodeId, RequestId, Timestamp,
    upgrade_floor::INDEX_FORMAT_FLOOR,
};
use std::fmt::Debug;

mod bucket_histories;
mod bucket_imports;
mod bucket_quotas;
mod coding;
mod dates;
mod directory_recovery;
mod discard_proofs;
mod format_10;
mod format_11;
mod format_12;
mod format_13;
mod format_15;
mod format_4;
mod format_5;
mod format_6;
mod format_7;
mod format_8;
mod format_9;
mod named_keys;
mod notifications;
mod private_key;
mod queues;
mod relocation;
mod rewinds;
mod secrets;
mod sharing;
mod storage_classes;
mod undo_transfer;
mod unsent;

const GOLDEN_FILES: [&str; 13] = [
    include_str!("v1.txt"),
    include_str!("v2.txt"),
    include_str!("v3.txt"),
    include_str!("v4.txt"),
    include_str!("v5.txt"),
    include_str!("v6.txt"),
    include_str!("v7.txt"),
    include_str!("v8.txt"),
    include_str!("v9.txt"),
    include_str!("v10.txt"),
    include_str!("v11.txt"),
    include_str!("v12.txt"),
    include_str!("v13.txt"),
];

fn account() -> AccountId {
    AccountId::new(123_456_789_012).expect("in range")
}

fn access_key_id() -> AccessKeyId {
    "AKIAIOSFODNN7EXAMPLE".parse().expect("a valid access key id")
}

fn blob() -> BlobId {
    BlobId { epoch: UploadEpoch(3), number: 300 }
}

fn segment() -> Segment {
    Segment { blob: blob(), len: 5 << 20, chunk_bytes: 4 << 20 }
}

fn etag() -> Etag {
    Etag { md5: [0xAB; 16], part_count: Some(2) }
}

fn checksum() -> Checksum {
    Checksum { algorithm: ChecksumAlgorithm::Crc64Nvme, kind: ChecksumKind::FullObject, value: vec![1, 2, 3] }
}

/// A checksum whose algorithm needs format 3.
fn format_3_checksum() -> Checksum {
    Checksum { algorithm: ChecksumAlgorithm::XxHash3, ..checksum() }
}

fn headers() -> ContentHeaders {
    ContentHeaders {
        content_type: Some("text/plain".into()),
        expires: Some("0".into()),
        metadata_entries: vec![("a".into(), "b".into())],
        ..ContentHeaders::default()
    }
}

fn credential() -> Credential {
    Credential { account: account(), encrypted_secret: vec![9, 8, 7] }
}

fn upload() -> Upload {
    Upload {
        initiated_at: Timestamp(1),
        headers: headers(),
        checksum: None,
        attributes: VersionAttributes::default(),
        encryption: None,
        shared_parts_metadata_size: 0,
    }
}

fn part() -> Part {
    let etag = Etag { md5: [2; 16], part_count: None };
    let checksum = Some(checksum());
    Part {
        len: 5 << 20,
        etag,
        modified_at: Timestamp(1),
        checksum,
        segments: vec![segment()],
        manifest: None,
        origin_blob_ids: Default::default(),
    }
}

fn part_summary() -> PartSummary {
    PartSummary { number: 1, len: 5 << 20, checksum: Some(vec![1]) }
}

fn object() -> Object {
    Object {
        len: 5 << 20,
        etag: etag(),
        modified_at: Timestamp(1_750_000_000_000),
        checksum: Some(checksum()),
        headers: headers(),
        layout: Layout::Segments(vec![segment()]),
        parts: vec![part_summary()],
        version: None,
        attributes: VersionAttributes::default(),
        encryption: None,
        replication_status: None,
        manifest: None,
        provisional_retention: None,
    }
}

fn account_record() -> Account {
    Account { display_name: "n".into(), email: "n@e".into(), epoch: Epoch(4) }
}

fn condition() -> WriteCondition {
    WriteCondition { if_match: Some(EtagMatch::OneOf(vec![etag()])), if_none_match: Some(EtagMatch::Any) }
}

fn put_object() -> PutObject {
    PutObject {
        bucket: BucketId(1),
        key: "k".into(),
        condition: condition(),
        len: 2,
        etag: etag(),
        checksum: Some(checksum()),
        headers: headers(),
        layout: Layout::Inline(blob()),
        body: Some(vec![1, 2].into()),
        attributes: VersionAttributes::default(),
        encryption: None,
        assumes_no_default_kms_key: false,
    }
}

fn create_upload(checksum: Option<(ChecksumAlgorithm, ChecksumKind)>) -> Command {
    let key = "k".into();
    let upload_id = UploadId(7);
    let attributes = VersionAttributes::default();
    Command::CreateUpload {
        bucket: BucketId(1),
        key,
        upload_id,
        headers: headers(),
        checksum,
        attributes,
        encryption: None,
    }
}

fn complete_upload() -> CompleteUpload {
    CompleteUpload {
        bucket: BucketId(1),
        key: "k".into(),
        upload_id: UploadId(7),
        condition: condition(),
        listed_parts: vec![ListedPart { number: 1, md5: [5; 16], checksum: Some(vec![6]) }],
        declared_checksum: Some(vec![7]),
        declared_len: Some(8),
    }
}

fn rate_limits() -> RateLimitsRecord {
    let rate_limits = AccountLimits { write_requests: Some(50), bytes_in: Some(1 << 20), ..AccountLimits::default() };
    RateLimitsRecord { limits: rate_limits, version: 3 }
}

fn settings() -> AccountSettingsRecord {
    let bytes_max = Some(300);
    let disabled_keys = vec![access_key_id()];
    AccountSettingsRecord {
        bytes_max,
        objects_max: None,
        buckets_max: Some(2),
        is_suspended: true,
        disabled_keys,
        version: 3,
        reserved_capacity: None,
    }
}

fn commands() -> Vec<(&'static str, Command)> {
    let bucket = BucketId(1);
    let upload_id = UploadId(7);
    let object_key = || "k".to_owned();
    let checksum = Some((ChecksumAlgorithm::Sha256, ChecksumKind::Composite));
    let name = || "bucket".to_owned();

    vec![
        ("PutAccount", Command::PutAccountV1(legacy::PutAccount { account: account(), record: account_record() })),
        ("DeleteAccount", Command::DeleteAccount { account: account() }),
        ("PutCredential", Command::PutCredential { key: access_key_id(), credential: credential() }),
        ("DeleteCredential", Command::DeleteCredential { key: access_key_id(), account: account() }),
        ("OpenEpoch", Command::OpenUploadEpoch { node: NodeId(3) }),
        (
            "CreateBucket",
            Command::CreateBucket {
                name: name(),
                owner: account(),
                claim: ClaimId(5),
                location: Some("eu".into()),
                changes: Vec::new(),
            },
        ),
        ("DeleteBucket", Command::DeleteBucket { bucket, name: name() }),
        ("SettleClaim", Command::ResolveClaim { name: name(), claim: ClaimId(5) }),
        ("OutboxDone", Command::AcknowledgeOutbox { sequence: 300 }),
        ("PutObject", Command::PutObject(put_object())),
        (
            "DeleteObjects",
            Command::DeleteObjects {
                bucket,
                objects: vec![DeleteObject { key: object_key(), condition: condition(), ..DeleteObject::default() }],
                bypass_governance: false,
            },
        ),
        ("CreateUpload", create_upload(checksum)),
        ("PutPart", Command::PutPart { bucket, key: object_key(), upload_id, part_number: 1, part: part() }),
        ("CompleteUpload", Command::CompleteUpload(complete_upload())),
        ("AbortUpload", Command::AbortUpload { bucket, key: object_key(), upload_id }),
        ("Tick", Command::Tick { previous_tick: 300 }),
        (
            "RotateEpoch",
            Command::RotateUploadEpoch {
                node: NodeId(3),
                close_up_to: UploadEpoch(7),
                keep_open: vec![UploadEpoch(5)],
            },
        ),
        ("CloseEpochs", Command::CloseUploadEpochs { epochs: vec![UploadEpoch(3), UploadEpoch(300)] }),
        ("ExpireGarbage", Command::ExpireGarbage { rows: vec![(Timestamp(300), blob())] }),
        ("PutLimits", Command::PutLimitsV1(legacy::PutLimits { account: account(), limits: rate_limits() })),
        ("SetBallast", Command::SetSimulatedUsage { simulated_usage: Usage { bytes: 300, objects: 7 } }),
        ("PutSettings", Command::PutSettingsV2(legacy::PutSettings { account: account(), settings: settings() })),
    ]
}

fn outcomes() -> Vec<(&'static str, Outcome)> {
    let modified_at = Timestamp(9);
    let completed = CommandResponse::UploadCompleted {
        etag: etag(),
        checksum: Some(checksum()),
        len: 5,
        parts: vec![part_summary()],
    };
    vec![
        ("Ok", Ok(CommandResponse::Ok)),
        ("EpochOpened", Ok(CommandResponse::UploadEpochOpened { epoch: UploadEpoch(3) })),
        ("BucketCreated", Ok(CommandResponse::BucketCreated { bucket: BucketId(1) })),
        ("BucketDeleted", Ok(CommandResponse::BucketDeleted)),
        ("ClaimSettled", Ok(CommandResponse::ClaimResolved { bucket_exists: true })),
        ("ObjectPut", Ok(CommandResponse::ObjectPut { etag: etag(), modified_at })),
        ("ObjectsDeleted", Ok(CommandResponse::ObjectsDeleted(vec![Ok(()), Err(Rejection::NoSuchKey)]))),
        ("UploadCreated", Ok(CommandResponse::UploadCreated { upload_id: UploadId(7) })),
        ("PartPut", Ok(CommandResponse::PartPut { modified_at })),
        ("UploadCompleted", Ok(completed)),
        ("Moved", Err(Rejection::AccountMoved { current_epoch: Epoch(4) })),
        ("NoSuchAccount", Err(Rejection::NoSuchAccount)),
        ("AccountNotEmpty", Err(Rejection::AccountNotEmpty { buckets: 1 })),
        ("KeyOfAnotherAccount", Err(Rejection::KeyOfAnotherAccount)),
        ("BucketAlreadyOwnedByYou", Err(Rejection::BucketAlreadyOwnedByYou)),
        ("BucketAlreadyExists", Err(Rejection::BucketAlreadyExists)),
        ("ClaimFenced", Err(Rejection::ClaimFenced)),
        ("NoSuchBucket", Err(Rejection::NoSuchBucket)),
        ("BucketNotEmpty", Err(Rejection::BucketNotEmpty)),
        ("NoSuchKey", Err(Rejection::NoSuchKey)),
        ("PreconditionFailed", Err(Rejection::PreconditionFailed)),
        ("EpochClosed", Err(Rejection::UploadEpochClosed { blob: blob() })),
        ("NoSuchUpload", Err(Rejection::NoSuchUpload)),
        ("InvalidPart", Err(Rejection::InvalidPart { number: 2 })),
        ("InvalidPartOrder", Err(Rejection::InvalidPartOrder)),
        ("EntityTooSmall", Err(Rejection::EntityTooSmall { number: 1, len: 2, min: 3 })),
        ("EntityTooLarge", Err(Rejection::EntityTooLarge { len: 2, max: 1 })),
        ("BadDigest", Err(Rejection::BadDigest)),
        ("CellFull", Err(Rejection::CellFull { dimension: CapacityDimension::Accounts, used: 1, max: 2 })),
        ("TooManyBuckets", Err(Rejection::TooManyBuckets { used: 1, max: 1 })),
        ("TooManyKeys", Err(Rejection::TooManyAccessKeys { used: 1, max: 1 })),
        ("TooManyUploads", Err(Rejection::TooManyUploads { used: 1, max: 1 })),
        ("TooManyDeletes", Err(Rejection::TooManyKeysInBatch { keys: 2, max: 1 })),
        ("TooManyRecent", Err(Rejection::TooManyRecentRequests { max: 1 })),
        (
            "AccountFull",
            Err(Rejection::AccountQuotaExceeded { dimension: CapacityDimension::Objects, used: 1, max: 2 }),
        ),
    ]
}

/// Encodes each sample, checks that it decodes to itself, and collects the lines.
#[derive(Default)]
struct GoldenLines(Vec<String>);

impl GoldenLines {
    fn add<T: Record + PartialEq + Debug>(&mut self, name: &str, sample: &T) {
        let bytes = encode(sample);
        assert_eq!(decode::<T>(&bytes).as_ref(), Ok(sample), "{name}");
        self.0.push(format!("{name} {}", hex::encode(bytes)));
    }

    #[track_caller]
    fn assert_matches(&self, golden_lines: &str) {
        assert_eq!(self.0, self.expected_lines(golden_lines), "now:\n{}\n", self.0.join("\n"));
    }

    /// Returns the golden lines as this build must write them.
    fn expected_lines(&self, golden_lines: &str) -> Vec<String> {
        let is_unchanged = |line: &str| self.0.iter().any(|sample| sample == line);
        let reencode = |line: &str| if is_unchanged(line) { None } else { reencode_old_command(line) };
        golden_lines.lines().map(|line| reencode(line).unwrap_or_else(|| line.to_owned())).collect()
    }
}

/// Decodes and encodes the line of a command whose format is below the floor. Returns `None` for other lines.
fn reencode_old_command(line: &str) -> Option<String> {
    let (label, hex_bytes) = line.rsplit_once(' ')?;
    let old_bytes = hex::decode(hex_bytes).ok().filter(|bytes| bytes[0] < INDEX_FORMAT_FLOOR)?;
    let bytes = encode(&decode::<CommandEnvelope>(&old_bytes).ok()?);
    assert_eq!(bytes[0], INDEX_FORMAT_FLOOR, "{label}");
    Some(format!("{label} {}", hex::encode(bytes)))
}

/// Adds a sample of every record that has a checksum, using algorithms that need format 3.
fn add_format_3_samples(lines: &mut GoldenLines) {
    let checksum = Some(format_3_checksum());
    let algorithm = ChecksumAlgorithm::Sha512;
    lines.add("Object.XxHash3", &Object { checksum: checksum.clone(), ..object() });
    lines.add("Part.XxHash3", &Part { checksum: checksum.clone(), ..part() });

    let checksum_settings = Some((algorithm, ChecksumKind::Composite));
    lines.add("Upload.Sha512", &Upload { checksum: checksum_settings, ..upload() });

    let bucket = BucketId(1);
    let key = "k".to_owned();
    let upload_id = UploadId(7);
    for (name, command) in [
        ("PutObject.XxHash3", Command::PutObject(PutObject { checksum: checksum.clone(), ..put_object() })),
        (
            "PutPart.XxHash3",
            Command::PutPart {
                bucket,
                key: key.clone(),
                upload_id,
                part_number: 1,
                part: Part { checksum: checksum.clone(), ..part() },
            },
        ),
        ("CreateUpload.Sha512", create_upload(checksum_settings)),
    ] {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(Timestamp(1), command));
    }

    let outcome = Ok(CommandResponse::UploadCompleted { etag: etag(), checksum, len: 5, parts: vec![part_summary()] });
    lines.add("Outcome.UploadCompleted.XxHash3", &outcome);
    lines.add("Replay.UploadCompleted.XxHash3", &RecordedOutcome { applied_tick: 3, outcome });
}

fn cell_state(usage: Usage) -> CellState {
    CellState {
        last_applied_at: Timestamp(1),
        usage,
        account_count: 2,
        bucket_count: 3,
        last_bucket_id: 4,
        last_upload_epoch: 5,
        last_outbox_sequence: 6,
        deleted_bucket_count: 7,
        tick_count: 11,
        recorded_outcome_count: 12,
        last_expired_outcome: Some((8, RequestId(9))),
        next_outcome_expiry_tick: 10,
        feed_count: 0,
        metering_started_at: Timestamp(0),
        non_serving_account_count: 0,
        undo_logs: Default::default(),
        has_had_permanent_consumer: false,
        has_used_replication: false,
        queues: Default::default(),
        blob_sharing: Default::default(),
        dates: Default::default(),
    }
}

fn add_records(lines: &mut GoldenLines) {
    let usage = Usage { bytes: 300, objects: 2 };
    let owner = account();
    let claim = ClaimId(5);
    let location = Some("eu".to_owned());
    lines.add("Account", &account_record());
    lines.add("AccountTotals", &AccountTotals { usage, bucket_count: 3, access_key_count: 4, upload_count: 5 });
    lines.add("LimitsRecord", &rate_limits());
    lines.add("Settings", &settings());
    lines.add("Credential", &credential());

    let mode = BucketMode::default();
    lines.add(
        "Bucket",
        &Bucket {
            id: BucketId(1),
            owner,
            created_at: Timestamp(2),
            claim_id: claim,
            location,
            mode,
            encryption: Default::default(),
        },
    );

    let state = BucketState { usage, upload_count: 1, mode, ..BucketState::new(owner, "bucket".into()) };

    lines.add("BucketState", &state);
    lines.add("Fence", &ClaimFence { claim });
    lines.add("Object", &object());
    lines.add("Object.inline", &Object { layout: Layout::Inline(blob()), ..object() });
    lines.add("Upload", &Upload { checksum: Some((ChecksumAlgorithm::Crc32, ChecksumKind::FullObject)), ..upload() });

    lines.add("Part", &part());
    let referenced = BlobState::Referenced { bucket: BucketId(1), key: "k".into(), len: 5 << 20, chunk_bytes: 4 << 20 };
    lines.add("BlobState.Named", &referenced);
    lines.add("BlobState.Released", &BlobState::Released { at: Timestamp(3) });
    lines.add("Segment", &segment());
    lines.add("Replay", &RecordedOutcome { applied_tick: 3, outcome: Ok(CommandResponse::Ok) });
    lines.add("Errand", &OutboxMessage::ReleaseName { name: "bucket".into(), claim });
    lines.add("OpenEpoch", &OpenUploadEpoch { node: NodeId(3), opened_at: Timestamp(4) });
    lines.add("CellState", &cell_state(usage));
    lines.add("Dropped", &DeletedBucket { last_deleted_part_key: Some(vec![1]), ..DeletedBucket::default() });
    lines.add("Ballast", &usage);
    lines.add("index entry", &());
}

fn all_sample_lines() -> GoldenLines {
    let mut lines = GoldenLines::default();
    add_records(&mut lines);
    for (name, command) in commands() {
        let request_id = Some(RequestId(0xFF));
        let routed_account_and_epoch = Some((account(), Epoch(4)));
        lines.add(
            &format!("Command.{name}"),
            &CommandEnvelope {
                proposed_at: Timestamp(1),
                expiry_time: None,
                request_id,
                routed_account_and_epoch,
                request_details: None,
                command,
            },
        );
    }

    for (name, outcome) in outcomes() {
        lines.add(&format!("Outcome.{name}"), &outcome);
    }

    let outcome = Err(Rejection::AccountQuotaExceeded { dimension: CapacityDimension::Objects, used: 1, max: 2 });
    lines.add("Replay.AccountFull", &RecordedOutcome { applied_tick: 3, outcome });
    add_format_3_samples(&mut lines);
    for add_samples in [
        format_4::add_samples,
        format_5::add_samples,
        format_6::add_samples,
        format_7::add_samples,
        format_8::add_samples,
        format_9::add_samples,
        format_10::add_samples,
        format_11::add_samples,
        format_12::add_samples,
        format_13::add_samples,
    ] {
        add_samples(&mut lines);
    }

    lines.0.push(format!("inline body {}", hex::encode(encode_inline_body(&[1, 2, 3]))));
    lines
}

#[test]
fn every_format_matches_golden_bytes() {
    let mut lines = all_sample_lines();
    let mut expected: Vec<_> = GOLDEN_FILES.iter().flat_map(|file| lines.expected_lines(file)).collect();

    // The files are grouped by format, and the samples by subject.
    lines.0.sort();
    expected.sort();
    assert_eq!(lines.0, expected, "now:\n{}\n", lines.0.join("\n"));
}

#[test]
fn invalid_records_are_rejected_with_a_reason() {
    let bytes = encode(&account_record());
    let with_newer_version = [&[2][..], &bytes[1..]].concat();
    let with_trailing_byte = [&bytes[..], &[0]].concat();
    for (bytes, expected) in [
        (&[][..], "an account has no bytes, not even a format version"),
        (&with_newer_version, "an account has format version 2; this build reads 1"),
        (&with_trailing_byte, "an account has 1 unexpected trailing bytes"),
    ] {
        assert_eq!(decode::<Account>(bytes).expect_err("the bytes are not a valid account").to_string(), expected);
    }

    assert!(matches!(decode::<Account>(&bytes[..3]), Err(FormatError::MalformedBody { .. })));
    assert!(matches!(decode_inline_body(&vec![2, 1].into()), Err(FormatError::UnsupportedVersion { found: 2, .. })));
    assert_eq!(decode_inline_body(&encode_inline_body(b"x").into()), Ok(b"x"[..].into()));
}

proptest::proptest! {
    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
        let bytes = [&[1][..], &bytes].concat();
        drop(decode::<CommandEnvelope>(&bytes));
        drop(decode::<Object>(&bytes));
        drop(decode::<CellState>(&bytes));
    }
}
