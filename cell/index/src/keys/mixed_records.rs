//! Defines the column family that several features share, and the row keys for one of them: the recorded outcomes of
//! recent writes, by request id and by age. A retried request gets its recorded outcome, and is not executed again. A
//! tick is the cell's replicated unit of time.
//!
//! | key | value |
//! |---|---|
//! | `01`, request id | [`RecordedOutcome`] |
//! | `02`, tick in which the request was applied, request id | – |

use super::{Row, key_too_short, take_u64};
use crate::bookkeeping::RecordedOutcome;
use bulkhead_model::RequestId;
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// A column family for mixed records, stored under the name `replays`. It holds recorded outcomes and, under other
/// prefixes, the rows of change feeds, undo logs and other features.
pub const MIXED_RECORDS_FAMILY: StateColumnFamily =
    StateColumnFamily { index: 9, name: "replays", has_large_values: false, is_listed: false };

const OUTCOME_BY_REQUEST: u8 = 1;
const OUTCOME_BY_AGE: u8 = 2;

/// The recorded outcome of this request.
pub fn outcome_by_request(request_id: RequestId) -> Row<RecordedOutcome> {
    let mut bytes = vec![OUTCOME_BY_REQUEST];
    bytes.extend_from_slice(&request_id.0.to_be_bytes());
    Row::new(MIXED_RECORDS_FAMILY, bytes)
}

/// An empty row that records the tick in which this request was applied, so that old outcomes can be found and deleted.
pub fn outcome_by_age(applied_tick: u64, request_id: RequestId) -> Row<()> {
    let mut bytes = vec![OUTCOME_BY_AGE];
    bytes.extend_from_slice(&applied_tick.to_be_bytes());
    bytes.extend_from_slice(&request_id.0.to_be_bytes());
    Row::new(MIXED_RECORDS_FAMILY, bytes)
}

/// Prefix of the keys of [`outcome_by_age`].
pub const OUTCOME_AGE_PREFIX: [u8; 1] = [OUTCOME_BY_AGE];

/// Returns the tick and the request id that follow [`OUTCOME_AGE_PREFIX`] in a key.
///
/// # Errors
/// Fails if the key has the wrong length.
pub fn parse_outcome_by_age_key(rest: &[u8]) -> Result<(u64, RequestId), StoreError> {
    const NAME_IN_ERRORS: &str = "the age of an outcome";
    let (applied_tick, rest) = take_u64(NAME_IN_ERRORS, rest)?;
    let request_id: [u8; 16] = rest.try_into().map_err(|_| key_too_short(NAME_IN_ERRORS))?;
    Ok((applied_tick, RequestId(u128::from_be_bytes(request_id))))
}
