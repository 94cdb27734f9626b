//! The change feed of an account: the rows that each command changed, in the order of the log.
//!
//! The feed is written while somebody follows the account, and costs nothing otherwise. A follower first calls [`FeedCommand::Follow`], then copies the account
//! ([`super::copy`]), and reads the entries from [`next`] of its first view on, in their order.

use super::{
    digest::BucketDigest,
    keys::{self, within},
    record::BucketId,
};
use crate::format;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::{Reader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// How far an account's feed goes, and who follows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feed {
    /// Number of the oldest entry that is kept.
    pub first: u64,
    /// Number of the next entry. Each has the number after that of the one before.
    pub next: u64,
    /// Size of the entries that are kept.
    pub bytes: u64,
    pub followers: Vec<Follower>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follower {
    pub name: String,
    /// Number of the entry that it reads next.
    pub next: u64,
    /// When it last said so. One that is silent for [`bulkhead_cell_limits::feeds::FEED_KEPT`] is forgotten, unless this is [`PINNED`].
    pub seen: Timestamp,
}

/// The end of time.
pub const PINNED: Timestamp = Timestamp(u64::MAX);

/// What one command changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedEntry {
    pub time: Timestamp,
    /// In the order of their families and keys. A message is cut short after its [`Place`](crate::queue::Place).
    pub rows: Vec<RowChange>,
    /// The command only [relocated](crate::relocation) bytes or applied lifecycle transitions. Copies need the rows,
    /// but a failover that loses them loses no write.
    pub is_relocation: bool,
}

/// A row of the index as it is after a change. [`keys::subject::subject`] says whom it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowChange {
    /// Index of the row's family.
    pub family: u8,
    pub key: Bytes,
    /// `None` when the row was deleted.
    pub value: Option<Bytes>,
}

/// What a follower does to a feed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedCommand {
    /// Follows the account from now on. A follower of this name begins anew.
    Follow {
        account: AccountId,
        follower: String,
    },
    /// The follower has read all entries before this number.
    Read {
        account: AccountId,
        follower: String,
        next: u64,
    },
    Unfollow {
        account: AccountId,
        follower: String,
    },
    /// Adds some more rows of a bucket to its digest. Needs a feed of the account.
    Sum {
        bucket: BucketId,
    },
}

/// Entries for a follower.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedPage {
    /// Each with its number. None when there is nothing new.
    Entries(Vec<(u64, FeedEntry)>),
    /// Entries that the follower has not read are gone. It must follow anew and copy the account again.
    Behind,
}

/// The number of the first entry that a view does not have yet; `None` when nobody follows the account.
pub fn next(view: &dyn Reader, account: AccountId) -> Result<Option<u64>, StoreError> {
    Ok(keys::feeds::feed(account).get(view)?.map(|feed| feed.next))
}

/// The entries of an account's feed from `next` on: as many as have `max_bytes`, but at least one.
pub fn read(view: &dyn Reader, account: AccountId, next: u64, max_bytes: usize) -> Result<FeedPage, StoreError> {
    let feed = keys::feeds::feed(account).get(view)?;
    if feed.is_none_or(|feed| next < feed.first || next > feed.next) {
        return Ok(FeedPage::Behind);
    }
    let prefix = keys::feeds::entries(account);
    let mut cursor = view.cursor(keys::replays::FAMILY);
    cursor.seek(&keys::feeds::entry(account, next).key)?;
    let mut entries = Vec::new();
    let mut bytes = 0;
    while let Some((rest, value)) = within(&*cursor, &prefix).filter(|_| entries.is_empty() || bytes < max_bytes) {
        bytes += value.len();
        entries.push((keys::feeds::number(rest)?, format::decode(value)?));
        cursor.advance()?;
    }
    Ok(FeedPage::Entries(entries))
}

/// Whether some feed has entries that no follower needs.
pub fn has_leftovers(view: &dyn Reader) -> Result<bool, StoreError> {
    let mut cursor = view.cursor(keys::replays::FAMILY);
    cursor.seek(&keys::feeds::FEEDS)?;
    while let Some((_, feed)) = keys::feeds::feed_at(&*cursor)? {
        if feed.followers.iter().all(|follower| follower.next > feed.first) {
            return Ok(true);
        }
        cursor.advance()?;
    }
    Ok(false)
}

/// The digest of a bucket, if its account is followed and the digest was asked for.
pub fn digest(view: &dyn Reader, bucket: BucketId) -> Result<Option<BucketDigest>, StoreError> {
    keys::buckets::digest(bucket).get(view)
}
