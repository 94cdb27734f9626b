//! Row keys for the outbox, which holds the messages that the cell has yet to deliver to the control plane, oldest
//! first.
//!
//! | key | value |
//! |---|---|
//! | sequence number | [`OutboxMessage`] |

use super::{Row, take_u64};
use crate::bookkeeping::OutboxMessage;
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for undelivered messages.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 10, name: "outbox", has_large_values: false, is_listed: false };

/// The row of the message with this sequence number.
pub fn row(sequence: u64) -> Row<OutboxMessage> {
    Row::new(FAMILY, sequence.to_be_bytes().to_vec())
}

/// Returns the sequence number in a key of this family.
///
/// # Errors
/// Fails if the key is too short.
pub fn parse_sequence(key: &[u8]) -> Result<u64, StoreError> {
    Ok(take_u64("a message's number", key)?.0)
}
