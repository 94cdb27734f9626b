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
use bulkhead_cell_ops::{OpError, streamed::EntryPoint};
use bulkhead_model::{AccountId, headers, rejection::Reason};
use http::header;

impl S3Api {
    /// Checks the route, and registers a streamed upload, before the body is read. The router cannot resend an upload
    /// once its body has started, so the upload must be rejected before that.
    pub(super) async fn check_route_before_body(&self, cx: &mut RequestContext) -> Result<(), Error> {
        // An inactive copy of the account must not authenticate a request, because activating the copy may revoke the
        // credentials.
        self.check_route(cx).await?;

        let Some(route) = cx.routed_epoch.filter(|_| cx.head.headers.contains_key(header::EXPECT)) else {
            return Ok(());
        };
        let entry_point =
            if cx.head.headers.contains_key(headers::VIA_ENDPOINT) { EntryPoint::Endpoint } else { EntryPoint::Router };
        cx.streamed_upload = self.cell.streamed_uploads.try_start(route, entry_point, cx.started_at);

        // New uploads are blocked because the account is about to move. `AccountMoved` also tells the router that no
        // earlier attempt was executed. Only the index can determine that for a retry, so retries continue.
        if cx.streamed_upload.is_none() && !cx.is_retry {
            return Err(OpError::from(Rejection::AccountMoved { current: UNSERVED_EPOCH }).into());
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

    /// Fails if the request's route is stale. Queries the leader only if the account has taken part in a move and this
    /// node's epoch differs from the router's.
    pub(super) async fn check_route(&self, cx: &mut RequestContext) -> Result<(), Error> {
        let Some((account, epoch)) = cx.routed_epoch else { return Ok(()) };
        let is_served_locally = || {
            let view = self.cell.index.local_view();
            let has_moved = keys::meta::move_state(account).get(view.reader())?.is_some();
            Ok::<_, OpError>(!has_moved || view.account_epoch(account)? == Some(epoch))
        };

        if !is_served_locally()? {
            self.cell.view_as_routed((account, epoch), cx.request_id, cx.deadline).await?;
        }
        Ok(())
    }

    /// Rejects a signer from another account if that account has left this cell. Its keys here may be out of date. The
    /// client's next attempt gets a voucher, in which the signer's current cell attests to its identity.
    pub(super) fn check_signer(&self, cx: &RequestContext, signer: AccountId) -> Result<(), Error> {
        let is_guest = cx.routed_epoch.is_some_and(|(account, _)| account != signer);
        if is_guest && self.cell.index.local_view().is_fenced_or_copy(signer).map_err(OpError::from)? {
            return Err(OpError::Overloaded(Reason::AccountMoves).into());
        }
        Ok(())
    }
}
