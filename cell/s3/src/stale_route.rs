//! Tells routers early that this cell does not serve an account, and prevents an inactive copy of the account (such as
//! a standby) from serving requests.
//!
//! The index itself rejects reads and writes with the wrong epoch, the counter that increases when an account changes
//! cells. But a request may fail before it reaches the index, with an error that is based on the outdated data of the
//! inactive copy. The checks here return `AccountMoved` instead, so that the router finds the right cell.

use super::{
    S3Api,
    context::RequestContext,
    error::{Code, Error},
};
use bulkhead_cell_index::{command::Rejection, keys, move_state::UNSERVED_EPOCH};
use bulkhead_cell_ops::{OpError, streamed_uploads::EntryPoint};
use bulkhead_model::{AccountId, headers, rejection::Reason};
use http::header;

impl S3Api {
    /// Checks that this cell serves the account at the epoch that the router sent, and registers a streamed upload so
    /// that a move waits for it. Both happen before the body is read, because the router cannot resend an upload once
    /// its body has started.
    pub(super) async fn check_route_before_body(&self, cx: &mut RequestContext) -> Result<(), Error> {
        // An inactive copy of the account must not authenticate a request, because activating the copy may revoke the
        // credentials.
        self.check_route(cx).await?;

        let Some(route) = cx.routed_account_epoch.filter(|_| cx.head.headers.contains_key(header::EXPECT)) else {
            return Ok(());
        };
        let entry_point = if cx.head.headers.contains_key(headers::VIA_CELL_ENDPOINT) {
            EntryPoint::CellEndpoint
        } else {
            EntryPoint::Router
        };
        cx.running_upload_guard = self.node.streamed_uploads.try_start(route, entry_point, cx.started_at);

        // The upload could not be registered, because the account is about to move and new uploads are blocked. Retries
        // are not rejected here: `AccountMoved` tells the router that no earlier attempt was executed, and only the
        // index can determine that.
        if cx.running_upload_guard.is_none() && !cx.is_retry {
            return Err(OpError::from(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH }).into());
        }
        Ok(())
    }

    /// Replaces a client error with `Moved` if this cell does not serve the account.
    pub(super) async fn replace_error_if_moved(&self, cx: &mut RequestContext, error: Error) -> Error {
        if error.code == Code::Moved || !error.code.status().is_client_error() {
            return error;
        }
        self.check_route(cx).await.err().unwrap_or(error)
    }

    /// Fails if this cell does not serve the account at the epoch that the router sent. Queries the leader only if the
    /// account has taken part in a move and this node's index has a different epoch for it.
    pub(super) async fn check_route(&self, cx: &mut RequestContext) -> Result<(), Error> {
        let Some((account, epoch)) = cx.routed_account_epoch else { return Ok(()) };
        let is_route_current_locally = || {
            let view = self.node.index.local_view();
            let has_move_state = keys::meta::move_state(account).get(view.reader())?.is_some();
            Ok::<_, OpError>(!has_move_state || view.account_epoch(account)? == Some(epoch))
        };

        if !is_route_current_locally()? {
            self.node.view_at_routed_epoch((account, epoch), cx.request_id, cx.deadline).await?;
        }
        Ok(())
    }

    /// Rejects a request for another account's resources if the signer's own account has left this cell, because this
    /// cell's copy of the signer's keys may be out of date. For the client's next attempt, the router gets a voucher,
    /// in which the signer's current cell confirms the signer's identity.
    pub(super) fn reject_if_signer_account_moved(
        &self,
        cx: &RequestContext,
        signer_account: AccountId,
    ) -> Result<(), Error> {
        let is_signer_from_other_account =
            cx.routed_account_epoch.is_some_and(|(account, _)| account != signer_account);
        if is_signer_from_other_account
            && self.node.index.local_view().is_fenced_or_copy(signer_account).map_err(OpError::from)?
        {
            return Err(OpError::Overloaded(Reason::AccountMoving).into());
        }
        Ok(())
    }
}
