//! Delays a request whose cell reports that it does not serve the account, until the account is served again, in that
//! cell or another.
//!
//! The wait ends as soon as the routing table gives a new destination. Until then, the same cell is retried as far as
//! its retry budget allows, because the target cell of a move may start serving the account a moment after the routers
//! have learned of the move.

use super::{RequestContext, admit, copy, locate, voucher};
use crate::{Router, error::RouterError, limits, routing::Destination, upstream::retry};
use bulkhead_model::RoutingTable;
use http::HeaderMap;
use tokio::time::Instant;

/// The state of one request that waits for a move.
pub(super) struct MoveWait {
    started_at: Instant,
    attempts: u32,
    has_requested_digest_check: bool,
}

impl MoveWait {
    pub(super) fn new(started_at: Instant) -> Self {
        Self { started_at, attempts: 0, has_requested_digest_check: false }
    }

    /// Waits until the next attempt is due. Returns the request's new destination, or `None` if the same cell should be
    /// retried.
    ///
    /// # Errors
    /// Returns [`RouterError::AccountMoving`] after [`limits::MOVE_WAIT_TIMEOUT`], and the error of [`locate::locate`]
    /// if the account no longer exists.
    pub(super) async fn wait(
        &mut self,
        router: &Router,
        cx: &RequestContext,
    ) -> Result<Option<Destination>, RouterError> {
        let (cell, old_destination) = cx.cell.as_ref().zip(cx.destination.as_ref()).ok_or(RouterError::UnknownCell)?;
        let new_destination = |table: &RoutingTable| match locate::locate(table, &cx.identity) {
            Ok(destination)
                if destination.route == old_destination.route && destination.account == old_destination.account =>
            {
                None
            }
            result => Some(result),
        };

        loop {
            let waited = router.env.clock.now().saturating_duration_since(self.started_at);
            let remaining = limits::MOVE_WAIT_TIMEOUT
                .checked_sub(waited)
                .filter(|remaining| !remaining.is_zero())
                .ok_or(RouterError::AccountMoving)?;

            // The new route usually arrives through the control plane's feed of routing changes. If it is late, ask for
            // a hash (digest) of the routing table to be compared with the control plane's, in case the router missed
            // the change.
            if waited >= limits::MOVE_DIGEST_CHECK_DELAY
                && !std::mem::replace(&mut self.has_requested_digest_check, true)
            {
                router.routing_table.request_digest_check();
            }

            self.attempts += 1;
            let pause = retry::backoff_max(self.attempts).min(limits::MOVE_DIGEST_CHECK_DELAY).min(remaining);
            if let Some(result) = router.routing_table.wait_for(pause, new_destination).await {
                return result.map(Some);
            }
            if cx.try_spend_retry(cell, router.env.clock.now()) {
                return Ok(None);
            }
        }
    }
}

/// Directs a request to the account's new cell.
///
/// # Errors
/// Returns [`RouterError::AccountMoving`] if the signing account or the source of a copy is now in a different cell
/// than the bucket. The request then needs a voucher (an attestation of its access key) or the source object from that
/// cell, which is fetched when the client retries.
pub(super) fn redirect_to_new_cell(
    router: &Router,
    headers: &HeaderMap,
    cx: &mut RequestContext,
    destination: Destination,
) -> Result<(), RouterError> {
    locate::set_destination(router, cx, destination)?;
    let needs_voucher = cx.voucher.is_none() && voucher::is_signer_in_other_cell(router, cx);
    if needs_voucher || cx.copy_source.is_none() && copy::remote_source_bucket(router, headers, cx).is_some() {
        return Err(RouterError::AccountMoving);
    }
    admit::acquire_request_permits(router, cx)
}
