//! Tells routers early that an account is not served here, and keeps a copy of it from answering.
//!
//! The index refuses writes and reads of the wrong epoch by itself. But a request may end before it asks the index, with an error that only holds for the copy.

use super::{
    S3Api,
    context::Context,
    error::{Code, Error},
};
use bulkhead_cell_index::{command::Refusal, keys, residence::NOT_SERVED};
use bulkhead_cell_ops::{OpError, streamed::Via};
use bulkhead_model::{AccountId, headers, refusal::Reason};
use http::header;

impl S3Api {
    /// Before anything else: refuses an upload that the router cannot send again, while its body is still with the client.
    pub(super) async fn before_body(&self, cx: &mut Context) -> Result<(), Error> {
        // A copy must not authenticate a request, because its activation may revoke the credentials.
        self.check_route(cx).await?;
        let Some(route) = cx.routed.filter(|_| cx.head.headers.contains_key(header::EXPECT)) else { return Ok(()) };
        let via = if cx.head.headers.contains_key(headers::VIA_ENDPOINT) { Via::Endpoint } else { Via::Router };
        cx.streamed = self.cell.streamed.begin(route, via, cx.started);
        // `Moved` also says that no earlier try was executed, and only the index knows that.
        if cx.streamed.is_none() && !cx.is_retry {
            return Err(OpError::from(Refusal::Moved { current: NOT_SERVED }).into());
        }
        Ok(())
    }

    /// The error for the router: `Moved` instead of one that blames the client, if the account is not served here.
    pub(super) async fn unless_moved(&self, cx: &mut Context, error: Error) -> Error {
        if error.code == Code::Moved || !error.code.status().is_client_error() {
            return error;
        }
        self.check_route(cx).await.err().unwrap_or(error)
    }

    /// Asks the leader only if the account has taken part in a move, and this node knows another epoch than the router.
    pub(super) async fn check_route(&self, cx: &mut Context) -> Result<(), Error> {
        let Some((account, epoch)) = cx.routed else { return Ok(()) };
        let seems_served = || {
            let view = self.cell.index.local();
            let has_moved = keys::meta::residence(account).get(view.reader())?.is_some();
            Ok::<_, OpError>(!has_moved || view.epoch(account)? == Some(epoch))
        };
        if !seems_served()? {
            self.cell.view_as_routed((account, epoch), cx.id, cx.deadline).await?;
        }
        Ok(())
    }

    /// Refuses a signer of another account that has left this cell. Its keys here may be old, and the client's next try gets a voucher.
    pub(super) fn check_signer(&self, cx: &Context, signer: AccountId) -> Result<(), Error> {
        let is_guest = cx.routed.is_some_and(|(account, _)| account != signer);
        if is_guest && self.cell.index.local().is_withheld(signer).map_err(OpError::from)? {
            return Err(OpError::Overloaded(Reason::AccountMoves).into());
        }
        Ok(())
    }
}
