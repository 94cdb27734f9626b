//! The change feed of an account: the rows that each command changed, in the order of the Raft log.
//!
//! The feed is written only while the account has a consumer, such as a move, standby or backup, and costs nothing
//! otherwise. A consumer first submits [`FeedCommand::AddConsumer`], then copies the account's rows
//! ([`super::account_scan`]), and then reads the entries in order. It starts at the entry that [`next_entry_number`]
//! returns for the first view from which it copied rows.
//!
//! An index that was returned to a snapshot reuses entry numbers. A [`witness`] tells the two histories apart.

use super::{
    digest::BucketDigest,
    keys::{self, entry_with_prefix},
    record::BucketId,
};
use crate::format;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{backup::FeedWitness, signing};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The range of entries in an account's feed, and its consumers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feed {
    /// Number of the oldest entry that is kept.
    pub first_entry: u64,
    /// The number of the next entry. Entries are numbered consecutively.
    pub next_entry: u64,
    /// Size of the entries that are kept.
    pub bytes: u64,
    pub consumers: Vec<FeedConsumer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedConsumer {
    pub name: String,
    /// The number of the next entry that the consumer will read.
    pub next_entry: u64,
    /// When the consumer last reported its position. A consumer that does not report for
    /// [`bulkhead_cell_limits::feeds::FEED_CONSUMER_IDLE_TIMEOUT`] is removed, unless this is
    /// [`CONSUMER_NEVER_EXPIRES`].
    pub last_reported_at: Timestamp,
}

/// The value of `last_reported_at` for a consumer that never expires.
pub const CONSUMER_NEVER_EXPIRES: Timestamp = Timestamp(u64::MAX);

/// The rows that one command changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedEntry {
    pub time: Timestamp,
    /// Ordered by column family and key. The value of a queue message is truncated after its
    /// [`MessagePlacement`](crate::queue::MessagePlacement).
    pub rows: Vec<RowChange>,
    /// Whether the command only [relocated](crate::relocation) data to other blobs or changed storage classes by
    /// lifecycle rules. Copies of the account must apply such an entry, but losing it in a failover loses no tenant
    /// write.
    pub is_storage_maintenance: bool,
}

/// A row of the index after a change. [`keys::owner::owner_from_key`] determines which account or bucket it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowChange {
    /// The index of the row's column family.
    pub family_index: u8,
    pub key: Bytes,
    /// `None` when the row was deleted.
    pub value: Option<Bytes>,
}

/// A command that a consumer submits for a feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedCommand {
    /// Adds a consumer to the account's feed. An existing consumer of this name is reset.
    AddConsumer {
        account: AccountId,
        consumer: String,
    },
    /// Reports that the consumer has read all entries before `next_entry`.
    Acknowledge {
        account: AccountId,
        consumer: String,
        next_entry: u64,
    },
    RemoveConsumer {
        account: AccountId,
        consumer: String,
    },
    /// Adds the next batch of a bucket's rows to its digest, the sum of row hashes with which two copies of the bucket
    /// are compared. The account must have a feed.
    HashNextDigestBatch {
        bucket: BucketId,
    },
}

/// The result of reading a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedPage {
    /// The entries with their numbers. Empty if there are no new entries.
    Entries(Vec<(u64, FeedEntry)>),
    /// Entries that the consumer has not read were deleted. The consumer must start again and make a new copy of the
    /// account.
    EntriesLost,
}

/// Returns the number that the next entry of the account's feed will get, as of `view`, or `None` if the account has no
/// feed.
pub fn next_entry_number(view: &dyn StateReader, account: AccountId) -> Result<Option<u64>, StoreError> {
    Ok(keys::feeds::feed(account).get(view)?.map(|feed| feed.next_entry))
}

/// Returns the witness of the account's history before entry `feed_end`, or `None` if the feed lacks the last entry of
/// that history. To keep it, `consumer` must not acknowledge the last entry that it has read.
pub fn witness(
    view: &dyn StateReader,
    account: AccountId,
    consumer: &FeedConsumer,
    feed_end: u64,
) -> Result<Option<FeedWitness>, StoreError> {
    if consumer.next_entry == feed_end {
        return Ok(Some(FeedWitness { feed_end, last_entry_hash: None }));
    }

    let row = keys::feeds::entry(account, feed_end.saturating_sub(1));
    let hash = view.get(row.family, &row.key)?.map(|entry| signing::digest(&entry).to_be_bytes());
    Ok(hash.map(|hash| FeedWitness { feed_end, last_entry_hash: Some(hash) }))
}

/// Reads an account's feed starting at entry `next_entry`, until the entries add up to `max_bytes`. Returns at least
/// one entry if there is any.
pub fn read_page(
    view: &dyn StateReader,
    account: AccountId,
    next_entry: u64,
    max_bytes: usize,
) -> Result<FeedPage, StoreError> {
    let feed = keys::feeds::feed(account).get(view)?;
    if feed.is_none_or(|feed| next_entry < feed.first_entry || next_entry > feed.next_entry) {
        return Ok(FeedPage::EntriesLost);
    }

    let prefix = keys::feeds::entry_prefix(account);
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    cursor.seek(&keys::feeds::entry(account, next_entry).key)?;

    let mut entries = Vec::new();
    let mut bytes = 0;
    while let Some((rest, value)) =
        entry_with_prefix(&*cursor, &prefix).filter(|_| entries.is_empty() || bytes < max_bytes)
    {
        bytes += value.len();
        entries.push((keys::feeds::parse_number(rest)?, format::decode(value)?));
        cursor.advance()?;
    }

    Ok(FeedPage::Entries(entries))
}

/// Returns whether any feed still stores entries that all its consumers have already read.
pub fn has_fully_consumed_entries(view: &dyn StateReader) -> Result<bool, StoreError> {
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    cursor.seek(&keys::feeds::FEED_PREFIX)?;
    while let Some((_, feed)) = keys::feeds::feed_at(&*cursor)? {
        if feed.consumers.iter().all(|consumer| consumer.next_entry > feed.first_entry) {
            return Ok(true);
        }
        cursor.advance()?;
    }

    Ok(false)
}

/// Returns the digest (the sum of the row hashes) of a bucket, if its account has a feed and a consumer has requested
/// the digest.
pub fn bucket_digest(view: &dyn StateReader, bucket: BucketId) -> Result<Option<BucketDigest>, StoreError> {
    keys::buckets::digest(bucket).get(view)
}
