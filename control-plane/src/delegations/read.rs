//! Reads which kind of voucher the fleet uses.

use crate::directory::read;
use bulkhead_model::restrictions::Restriction;
use bulkhead_raft_store::{StateReader, StoreError};

/// This also shows that every cell runs a build that supports signed backups and receipts for replicas.
pub fn uses_signed_vouchers(view: &dyn StateReader) -> Result<bool, StoreError> {
    Ok(read::restrictions(view, None)?.get(&Restriction::RevokedSharedVoucherKey).is_some())
}
