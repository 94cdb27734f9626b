//! Holds a request whose cell says that it does not serve the account, until the account is served again, there or elsewhere.
//!
//! A new table ends the wait at once. Without one the same cell is asked again, which the retry budget pays for: a cell may get an account a moment after the
//! routers have heard of it.

use super::{RequestCx, admit, copy, locate, vouch};
use crate::{Router, error::Fault, limits, routing::Location, upstream::retry};
use bulkhead_model::RoutingTable;
use http::HeaderMap;
use tokio::time::Instant;

/// The wait of one request.
pub(super) struct Held {
    since: Instant,
    waits: u32,
    has_asked: bool,
}

impl Held {
    pub(super) fn new(since: Instant) -> Self {
        Self { since, waits: 0, has_asked: false }
    }

    /// Waits for the next try. Returns the account's new place; `None` if the same cell is to be asked again.
    ///
    /// # Errors
    /// [`Fault::Moving`] after [`limits::MOVED_TIMEOUT`]; as [`locate::locate`] if the account is gone.
    pub(super) async fn wait(&mut self, router: &Router, cx: &RequestCx) -> Result<Option<Location>, Fault> {
        let (cell, old) = cx.cell.as_ref().zip(cx.location.as_ref()).ok_or(Fault::NoHome)?;
        let changed = |table: &RoutingTable| match locate::locate(table, &cx.identity) {
            Ok(location) if location.home == old.home && location.account == old.account => None,
            located => Some(located),
        };
        loop {
            let held = router.env.clock.now().saturating_duration_since(self.since);
            let left = limits::MOVED_TIMEOUT.checked_sub(held).filter(|left| !left.is_zero()).ok_or(Fault::Moving)?;
            // The feed usually brings the change. Comparing digests finds one that the feed has missed.
            if held >= limits::MOVED_REFETCH_AFTER && !std::mem::replace(&mut self.has_asked, true) {
                router.table.ask_for_refetch();
            }
            self.waits += 1;
            let pause = retry::backoff(self.waits).min(limits::MOVED_REFETCH_AFTER).min(left);
            if let Some(located) = router.table.wait_for(pause, changed).await {
                return located.map(Some);
            }
            if cx.spend_retry(cell, router.env.clock.now()) {
                return Ok(None);
            }
        }
    }
}

/// Directs a request to the account's new place.
///
/// # Errors
/// [`Fault::Moving`] if it now needs a voucher or an object from the cell that it has left. The client's next try gets those.
pub(super) fn follow(
    router: &Router,
    headers: &HeaderMap,
    cx: &mut RequestCx,
    location: Location,
) -> Result<(), Fault> {
    locate::go_to(router, cx, location)?;
    let lacks_voucher = cx.voucher.is_none() && vouch::is_elsewhere(router, cx);
    if lacks_voucher || cx.copied.is_none() && copy::source_elsewhere(router, headers, cx).is_some() {
        return Err(Fault::Moving);
    }
    admit::take_slots(router, cx)
}
