//! Fuzz targets: records, commands and keys of the index.

use super::{
    access::{BucketAccess, Cors},
    bookkeeping::{
        AccountTotals, BlobState, BucketState, CellState, DeletedBucket, Fence, LifecyclePass, LifecycleReport,
        OutboxMessage, OwnFleet, RecordedOutcome,
    },
    coding::{CodedBlob, CodingUsage, Due},
    command::{Envelope, Outcome},
    digest::BucketDigest,
    encryption::{AccountKey, RootKeys},
    feed::{Feed, FeedEntry},
    format::{Record, class_of, decode, encode, version_of},
    identity::{Identity, KeyUse, ManagedPolicy, Revision, UserKey},
    keys::{buckets, credentials, garbage, objects, of_key, parts, replays, uploads, versions},
    lifecycle::Lifecycle,
    logging::Logging,
    named_key::{Alias, NamedKey},
    record::{
        Account, Bucket, BucketId, Credential, LimitsRecord, Object, ObjectHead, OpenEpoch, Part, Segment, Settings,
        Upload, Usage,
    },
    replication::Replication,
    residence::{AccountSecret, KeyRegion, Residence},
    undo::{Before, Shares, UndoDays, UndoLog, transfer::LogPosition},
    version::{BucketTags, Marker, VersionId},
    website::Website,
};
use crate::rewind::Rewind;

macro_rules! try_each {
    ($input:ident: $($record:ty),+ $(,)?) => { $(comes_back::<$record>($input);)+ };
}

/// Tries each kind of record.
pub fn records(input: &[u8]) {
    try_each! { input:
        Account, AccountTotals, BlobState, Bucket, BucketAccess, BucketState, CellState, Cors, Credential, DeletedBucket, Envelope, Fence, OwnFleet,
        Identity, KeyUse, Lifecycle, LifecyclePass, LifecycleReport, LimitsRecord, ManagedPolicy, Marker, Object, OpenEpoch, Outcome, OutboxMessage,
        Part, RecordedOutcome, Revision, Segment, Settings, BucketDigest, BucketTags, Feed, FeedEntry, Logging, Upload, Usage, UserKey, VersionId, Website,
        Alias, NamedKey, CodedBlob, CodingUsage, Due,
        AccountKey, RootKeys, Residence, AccountSecret, Before, Rewind, Shares, UndoDays, UndoLog, LogPosition, Replication, KeyRegion,
    }
    if let Ok(object) = decode::<Object>(input) {
        let head = decode::<ObjectHead>(input).expect("an object has a head");
        assert!(version_of(input, &head).is_ok());
        // Both functions trust the format number, which only `encode` sets correctly.
        let stored = encode(&object);
        assert_eq!(version_of(&stored, &head), Ok(object.version()));
        assert_eq!(class_of(&stored), Ok(object.headers.class()));
    }
}

/// A value that was decoded is encoded to bytes that decode to the same.
fn comes_back<T: Record>(input: &[u8]) {
    let Ok(record) = decode::<T>(input) else { return };
    let bytes = encode(&record);
    let again = decode::<T>(&bytes).unwrap_or_else(|error| panic!("{error}: {}", bytes.escape_ascii()));
    assert_eq!(encode(&again), bytes, "{}", T::WHAT);
}

/// Tries each kind of key. Those that contain an object's key are built again.
pub fn keys(input: &[u8]) {
    let bucket = BucketId(input.first_chunk().map_or(0, |id| u64::from_be_bytes(*id)));
    if let Ok((key, kind)) = versions::parse(input) {
        let again = match kind {
            versions::Kind::Null => versions::null(bucket, &key).key,
            versions::Kind::Object(version) => versions::object(bucket, &key, version).key,
            versions::Kind::Marker(version) => versions::marker(bucket, &key, version).key,
        };
        assert_eq!(again, input);
    }
    if let Ok((key, upload)) = uploads::parse(input) {
        assert_eq!(uploads::row(bucket, &key, upload).key, input);
        assert!(input.starts_with(&of_key(bucket, &key)));
    }
    let _ = (buckets::owned(input), buckets::name(input), buckets::id(input), credentials::access_key(input));
    let _ = (garbage::released(input), objects::key(input), parts::number(input), replays::age(input));
}

pub const TARGETS: [bulkhead_fuzzing::Target; 2] = [("index_keys", keys), ("index_records", records)];

#[test]
fn no_bytes_from_outside_break_their_parser() {
    bulkhead_fuzzing::replay(&TARGETS);
}
