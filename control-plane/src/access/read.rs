//! Reads the audit log.

use crate::directory::{
    format, keys,
    read::{big_endian, scan},
    record::AuditRecord,
};
use bulkhead_replica::{Reader, StoreError};

/// Up to `max` entries of the audit log after `after`, oldest first.
pub fn audit(view: &dyn Reader, after: u64, max: usize) -> Result<Vec<(u64, AuditRecord)>, StoreError> {
    scan(view, keys::AUDIT, &keys::number(after.saturating_add(1)), max, |key, value| {
        Ok((big_endian("audit key", key)?, format::decode(value)?))
    })
}
