//! Row keys for change feeds, in the shared column family (stored under the name `replays`). A change feed is the
//! ordered list of an account's changes, which moves, standbys and backups read.
//!
//! | key | value |
//! |---|---|
//! | `03`, account | [`Feed`], if the account has a feed |
//! | `04`, account, entry number | [`FeedEntry`] |

use super::{Row, accounts, entry_with_prefix, mixed_records, take_u64};
use crate::{
    feed::{Feed, FeedEntry},
    format,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{Cursor, StoreError};

const FEED: u8 = 3;
const ENTRY: u8 = 4;

/// Prefix of the keys of [`feed`].
pub const FEED_PREFIX: [u8; 1] = [FEED];

pub fn feed(account: AccountId) -> Row<Feed> {
    Row::new(mixed_records::MIXED_RECORDS_FAMILY, [&[FEED][..], &account.value().to_be_bytes()].concat())
}

pub fn entry(account: AccountId, number: u64) -> Row<FeedEntry> {
    Row::new(mixed_records::MIXED_RECORDS_FAMILY, [&entry_prefix(account)[..], &number.to_be_bytes()].concat())
}

/// Prefix of the keys of all entries of an account's feed.
pub fn entry_prefix(account: AccountId) -> Vec<u8> {
    [&[ENTRY][..], &account.value().to_be_bytes()].concat()
}

/// Returns the feed at `cursor` and its account, or `None` after the last.
///
/// # Errors
/// Fails if the row cannot be decoded.
pub fn feed_at(cursor: &dyn Cursor) -> Result<Option<(AccountId, Feed)>, StoreError> {
    let Some((id, value)) = entry_with_prefix(cursor, &FEED_PREFIX) else { return Ok(None) };
    Ok(Some((accounts::parse_account("a feed", id)?, format::decode(value)?)))
}

/// Returns the number that follows [`entry_prefix`] in a key of [`entry`].
///
/// # Errors
/// Fails if the key is too short.
pub fn parse_number(rest: &[u8]) -> Result<u64, StoreError> {
    Ok(take_u64("a feed's entry", rest)?.0)
}
