//! Checks that objects can be restored with their retention and legal holds.

use crate::{
    context::Context,
    directory::{command::Refusal, format::V13, read},
    http::error::Failure,
};
use bulkhead_api::Restored;
use bulkhead_model::AccountId;
use bulkhead_moves::{
    backup::LockCall,
    call::{self, Call},
};

/// # Errors
/// If the bucket has no Object Lock, or the control plane or the cell is too old to restore locks.
pub(super) async fn check(cx: &Context, id: AccountId, what: &Restored) -> Result<(), Failure> {
    let Restored::Objects { into, .. } = what else {
        return Err(Failure::invalid("keep_locks applies only to objects; a whole account always keeps its locks"));
    };
    if !cx.directory.reads(V13).await {
        return Err(Failure::conflict("cannot restore locks, because a control plane node is too old; upgrade it"));
    }

    let cell = read::account(&cx.directory.view().await?, id)?.ok_or(Refusal::NoSuchAccount(id))?.cell;
    let link = cx.cells.link(&cell, id).await?;
    let link = link.ok_or_else(|| Failure::unavailable(format!("cell {cell} is out of service")))?;

    match link.call_if_known::<()>(&Call::Locks(LockCall::Check { bucket: into.clone() })).await {
        Ok(Some(())) => Ok(()),
        Ok(None) => {
            Err(Failure::conflict(format!("cannot restore locks, because cell {cell} runs an older build; upgrade it")))
        }
        Err(call::Failure::Permanent(why)) => Err(Failure::conflict(format!("cannot restore locks: {why}"))),
        Err(call::Failure::Transient(why)) => Err(Failure::unavailable(why)),
    }
}
