//! Checks that objects can be restored with their Object Lock retention periods and legal holds.

use crate::{
    context::Context,
    directory::{command::Rejection, format::V13, read},
    http::error::HttpError,
};
use bulkhead_api::RestoreKind;
use bulkhead_model::AccountId;
use bulkhead_transfer::{
    backup::ObjectLockCall,
    call::{self, Call},
};

/// Checks that objects can be restored with their locks.
///
/// # Errors
/// Fails if the bucket has no Object Lock, or if the control plane or the cell is too old to restore locks.
pub(super) async fn check_can_restore_locks(cx: &Context, id: AccountId, kind: &RestoreKind) -> Result<(), HttpError> {
    let RestoreKind::Objects { destination_bucket, .. } = kind else {
        return Err(HttpError::bad_request(
            "keep_locks applies only to objects; a whole account always keeps its locks",
        ));
    };
    if !cx.directory.wait_until_format_supported(V13).await {
        return Err(HttpError::conflict("cannot restore locks, because a control plane node is too old; upgrade it"));
    }

    let cell = read::account(&cx.directory.linearizable_view().await?, id)?.ok_or(Rejection::NoSuchAccount(id))?.cell;
    let cell_client = cx.cell_admin.transfer_client(&cell, id).await?;
    let cell_client = cell_client.ok_or_else(|| HttpError::unavailable(format!("cell {cell} is out of service")))?;

    match cell_client
        .call_if_supported::<()>(&Call::ObjectLock(ObjectLockCall::CheckSupported {
            bucket: destination_bucket.clone(),
        }))
        .await
    {
        Ok(Some(())) => Ok(()),
        Ok(None) => Err(HttpError::conflict(format!(
            "cannot restore locks, because cell {cell} runs an older build; upgrade it"
        ))),
        Err(call::TransferFailure::Permanent(reason)) => {
            Err(HttpError::conflict(format!("cannot restore locks: {reason}")))
        }
        Err(call::TransferFailure::Transient(reason)) => Err(HttpError::unavailable(reason)),
    }
}
