//! Messages to the control plane, oldest first.
//!
//! | key | value |
//! |---|---|
//! | sequence | [`OutboxMessage`] |

use super::{Row, take_u64};
use crate::bookkeeping::OutboxMessage;
use bulkhead_replica::{Family, StoreError};

/// Family `outbox`.
pub const FAMILY: Family = Family { index: 10, name: "outbox", large_values: false };

/// The message of this number.
pub fn row(sequence: u64) -> Row<OutboxMessage> {
    Row::new(FAMILY, sequence.to_be_bytes().to_vec())
}

/// The number in a key of this family.
///
/// # Errors
/// When it is too short.
pub fn sequence(key: &[u8]) -> Result<u64, StoreError> {
    Ok(take_u64("a message's number", key)?.0)
}
