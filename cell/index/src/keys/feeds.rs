//! Change feeds of accounts, in the family `replays`.
//!
//! | key | value |
//! |---|---|
//! | `03`, account | [`Feed`], while there is one |
//! | `04`, account, number | [`FeedEntry`] |

use super::{Row, accounts, replays, take_u64, within};
use crate::{
    feed::{Feed, FeedEntry},
    format,
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Cursor, StoreError};

const FEED: u8 = 3;
const ENTRY: u8 = 4;

/// Prefix of the keys of [`feed`].
pub const FEEDS: [u8; 1] = [FEED];

pub fn feed(account: AccountId) -> Row<Feed> {
    Row::new(replays::FAMILY, [&[FEED][..], &account.value().to_be_bytes()].concat())
}

pub fn entry(account: AccountId, number: u64) -> Row<FeedEntry> {
    Row::new(replays::FAMILY, [&entries(account)[..], &number.to_be_bytes()].concat())
}

/// Prefix of the keys of all entries of an account's feed.
pub fn entries(account: AccountId) -> Vec<u8> {
    [&[ENTRY][..], &account.value().to_be_bytes()].concat()
}

/// The feed at `cursor`, with its account; `None` after the last.
///
/// # Errors
/// When it does not decode.
pub fn feed_at(cursor: &dyn Cursor) -> Result<Option<(AccountId, Feed)>, StoreError> {
    let Some((id, value)) = within(cursor, &FEEDS) else { return Ok(None) };
    Ok(Some((accounts::account("a feed", id)?, format::decode(value)?)))
}

/// The number in a key of [`entry`], after the prefix [`entries`].
///
/// # Errors
/// When it is too short.
pub fn number(rest: &[u8]) -> Result<u64, StoreError> {
    Ok(take_u64("a feed's entry", rest)?.0)
}
