//! Keeps the log that a follower needs after the checkpoint it is being sent. Newer checkpoints would allow purging it. Then the follower would need the next
//! checkpoint, and so on for as long as writes continue.

use crate::limits::{LOG_ENTRIES_HELD, TRANSFER_GRACE};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::time::Instant;

/// The transfers under way, and those that ended within [`TRANSFER_GRACE`].
#[derive(Debug)]
pub(crate) struct Transfers {
    clock: Clock,
    /// A transfer keeps the log until this many bytes were appended since it began.
    bytes_held: u64,
    /// By transfer number. Numbers are not reused.
    under_way: Mutex<BTreeMap<u64, Transfer>>,
    begun: AtomicU64,
}

#[derive(Debug, Clone, Copy)]
struct Transfer {
    /// The index of the first entry that the checkpoint does not hold.
    position: u64,
    /// Bytes appended to the log when `need_from` first saw this transfer.
    appended: Option<u64>,
    arrived: Option<Instant>,
}

/// A transfer under way. Dropping it before `arrived` releases the log, because an unreachable node gets one attempt after another.
pub(crate) struct Sending {
    transfers: Arc<Transfers>,
    number: u64,
}

impl Transfers {
    pub fn new(clock: Clock, bytes_held: u64) -> Self {
        Self { clock, bytes_held, under_way: Mutex::default(), begun: AtomicU64::new(0) }
    }

    /// Registers the transfer of a checkpoint that covers the entries before `position`.
    pub fn begin(self: &Arc<Self>, position: u64) -> Sending {
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        self.under_way.lock().insert(number, Transfer { position, appended: None, arrived: None });
        Sending { transfers: Arc::clone(self), number }
    }

    /// The first entry that a transfer needs, given the log's end and the bytes appended to
    /// it so far. Forgets transfers that have ended, and those that would keep too much log.
    pub fn need_from(&self, end: u64, appended: u64) -> Option<u64> {
        let now = self.clock.now();
        let mut under_way = self.under_way.lock();
        under_way.retain(|_, transfer| {
            let is_over = transfer.arrived.is_some_and(|arrived| now >= arrived + TRANSFER_GRACE);
            let bytes = appended.saturating_sub(*transfer.appended.get_or_insert(appended));
            !is_over && bytes <= self.bytes_held && end.saturating_sub(transfer.position) <= LOG_ENTRIES_HELD
        });
        under_way.values().map(|transfer| transfer.position).min()
    }
}

impl Sending {
    /// The follower has the checkpoint, and continues from the log.
    pub fn arrived(self) {
        let now = self.transfers.clock.now();
        if let Some(transfer) = self.transfers.under_way.lock().get_mut(&self.number) {
            transfer.arrived = Some(now);
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        let mut under_way = self.transfers.under_way.lock();
        if under_way.get(&self.number).is_some_and(|transfer| transfer.arrived.is_none()) {
            under_way.remove(&self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn the_log_is_kept_from_the_oldest_checkpoint_under_way_until_who_got_it_follows() {
        let transfers = Arc::new(Transfers::new(Clock::system(), 1_000));
        assert_eq!(transfers.need_from(1_000, 0), None);
        let (first, second) = (transfers.begin(100), transfers.begin(200));
        advance(TRANSFER_GRACE * 10).await;
        assert_eq!(transfers.need_from(1_000, 50), Some(100), "however long it takes");
        first.arrived();
        advance(TRANSFER_GRACE / 2).await;
        assert_eq!(transfers.need_from(1_000, 1_050), Some(100));
        advance(TRANSFER_GRACE).await;
        assert_eq!(transfers.need_from(1_000, 1_050), Some(200));
        assert_eq!(transfers.need_from(1_000, 1_051), None, "it would keep too much log");
        let _third = transfers.begin(300);
        assert_eq!(transfers.need_from(300 + LOG_ENTRIES_HELD, 2_000), Some(300));
        assert_eq!(transfers.need_from(301 + LOG_ENTRIES_HELD, 2_000), None);
        drop(second);
    }
}
