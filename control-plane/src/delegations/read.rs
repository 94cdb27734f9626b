//! Reads which kind of voucher the fleet uses.

use crate::directory::read;
use bulkhead_model::restrictions::Restriction;
use bulkhead_raft_store::{StateReader, StoreError};

pub fn uses_signed_vouchers(view: &dyn StateReader) -> Result<bool, StoreError> {
    Ok(read::restrictions(view, None)?.get(&Restriction::RevokedSharedVoucherKey).is_some())
}
