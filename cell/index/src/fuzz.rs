//! Fuzz targets: records, commands and keys of the index.

use super::{
    access::{BucketAccess, CorsConfig},
    access_logging::LoggingConfig,
    bookkeeping::{
        AccountTotals, BlobState, BucketState, CellState, ClaimFence, DeletedBucket, LifecyclePass, LifecycleReport,
        OutboxMessage, RecordedOutcome, StoredFleetId,
    },
    coding::{CodedBlob, ErasureCodingDueTime, ErasureCodingUsage},
    command::{CommandEnvelope, Outcome},
    digest::BucketDigest,
    encryption::{AccountKey, RootKeys},
    feed::{Feed, FeedEntry},
    format::{Record, decode, decode_object_version, decode_storage_class, encode},
    identity::{AccessKeyLastUse, AccountConfigRevision, Identity, ManagedPolicy, UserAccessKey},
    keys::{buckets, credentials, escaped_key_prefix, garbage, mixed_records, objects, parts, uploads, versions},
    lifecycle::Lifecycle,
    move_state::{AccountSecret, KmsKeyRegion, MoveState},
    named_key::{KeyAlias, NamedKey},
    record::{
        Account, AccountSettingsRecord, Bucket, BucketId, BucketQuotaRecord, Credential, Object, ObjectHead,
        OpenUploadEpoch, Part, RateLimitsRecord, Segment, Upload, Usage,
    },
    replication::ReplicationConfig,
    undo::{BlobRefCounts, PreviousValue, UndoDays, UndoLog, transfer::UndoLogPosition},
    version::{BucketTags, DeleteMarker, VersionId},
    website::WebsiteConfig,
};
use crate::rewind::Rewind;

macro_rules! check_round_trips {
    ($input:ident: $($record:ty),+ $(,)?) => { $(check_round_trip::<$record>($input);)+ };
}

/// Decodes the input as each kind of record.
pub fn records(input: &[u8]) {
    check_round_trips! { input:
        Account, AccountTotals, BlobState, Bucket, BucketAccess, BucketState, CellState, CorsConfig, Credential, DeletedBucket, CommandEnvelope, ClaimFence, StoredFleetId,
        Identity, AccessKeyLastUse, Lifecycle, LifecyclePass, LifecycleReport, RateLimitsRecord, ManagedPolicy, DeleteMarker, Object, OpenUploadEpoch, Outcome, OutboxMessage,
        Part, RecordedOutcome, AccountConfigRevision, Segment, AccountSettingsRecord, BucketDigest, BucketTags, Feed, FeedEntry, LoggingConfig, Upload, Usage, UserAccessKey, VersionId, WebsiteConfig,
        crate::dates::Redating, crate::secrets::CellSecrets, crate::undo::bucket_history::BucketHistory, crate::undo::bucket_history::SweepPosition,
        crate::bucket_import::BucketImportRecord, crate::bucket_options::BucketOptions, BucketQuotaRecord, KeyAlias, NamedKey, CodedBlob, ErasureCodingUsage, ErasureCodingDueTime,
        AccountKey, RootKeys, MoveState, AccountSecret, PreviousValue, Rewind, BlobRefCounts, UndoDays, UndoLog, UndoLogPosition, ReplicationConfig, KmsKeyRegion,
    }

    if let Ok(object) = decode::<Object>(input) {
        let head = decode::<ObjectHead>(input).expect("an encoded object starts with a valid `ObjectHead`");
        assert!(decode_object_version(input, &head).is_ok());
        // Re-encode the object first. `decode_object_version` and `decode_storage_class` rely on the format number,
        // which may be wrong in the fuzzer's input.
        let stored = encode(&object);
        assert_eq!(decode_object_version(&stored, &head), Ok(object.version()));
        assert_eq!(decode_storage_class(&stored), Ok(object.headers.storage_class()));
    }
}

/// Checks that a successfully decoded value survives another round of encoding and decoding.
fn check_round_trip<T: Record>(input: &[u8]) {
    let Ok(record) = decode::<T>(input) else { return };
    let bytes = encode(&record);
    let decoded_again = decode::<T>(&bytes).unwrap_or_else(|error| panic!("{error}: {}", bytes.escape_ascii()));
    assert_eq!(encode(&decoded_again), bytes, "{}", T::TYPE_NAME);
}

/// Parses the input as each kind of key. Keys that contain an object key are rebuilt and compared with the input.
pub fn keys(input: &[u8]) {
    let bucket = BucketId(input.first_chunk().map_or(0, |id| u64::from_be_bytes(*id)));
    if let Ok((key, kind)) = versions::parse_key(input) {
        let rebuilt = match kind {
            versions::VersionRowKind::Pointer => {
                return assert!(input.starts_with(&versions::null_version_pointer(bucket, &key).key));
            }
            versions::VersionRowKind::Object(version) => versions::object(bucket, &key, version).key,
            versions::VersionRowKind::DeleteMarker(version) => versions::delete_marker(bucket, &key, version).key,
        };
        assert_eq!(rebuilt, input);
    }

    if let Ok((key, upload)) = uploads::parse_key(input) {
        assert_eq!(uploads::row(bucket, &key, upload).key, input);
        assert!(input.starts_with(&escaped_key_prefix(bucket, &key)));
    }

    let _ = (
        buckets::parse_owner_key(input),
        buckets::parse_name(input),
        buckets::parse_id(input),
        credentials::parse_access_key(input),
    );

    let _ = (
        garbage::parse_key(input),
        objects::parse_key(input),
        parts::parse_number(input),
        mixed_records::parse_outcome_by_age_key(input),
    );
}

pub const TARGETS: [bulkhead_fuzzing::Target; 2] = [("index_keys", keys), ("index_records", records)];

#[test]
fn fuzz_corpus_does_not_crash_parsers() {
    bulkhead_fuzzing::run_seeds_and_mutations(&TARGETS);
}
