//! Keeps an account out of the regions that an operator has forbidden.
//!
//! A region that holds a copy of the account normally cannot be forbidden. A recovered directory, however, may learn of
//! the copy only afterwards. Such a copy is kept, but it receives no changes and cannot take over the account.

use crate::{context::Context, directory::read};
use bulkhead_model::{AccountId, CellId, restrictions::Restriction};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::call::TransferFailure;

/// Fails if `cell` is in a region that is forbidden for the account.
pub fn check_region(cx: &Context, account: AccountId, cell: &CellId) -> Result<(), TransferFailure> {
    match forbidden_region(cx, account, cell).map_err(|error| TransferFailure::Transient(error.to_string()))? {
        None => Ok(()),
        Some(region) => Err(TransferFailure::Transient(format!(
            "cell {cell} is in {region}, which is not an allowed region for the account; allow it with `bulkhead \
             account regions`, or remove the copy"
        ))),
    }
}

fn forbidden_region(cx: &Context, account: AccountId, cell: &CellId) -> Result<Option<String>, StoreError> {
    let view = cx.directory.local_view();
    let restrictions = read::restrictions(&view, Some(account))?;
    let region = read::cell(&view, cell)?.map(|record| record.region_or(cx.provisioner.default_region()).to_owned());
    Ok(region.filter(|region| restrictions.is_imposed(&Restriction::ForbiddenRegion(region.clone())) == Some(true)))
}
