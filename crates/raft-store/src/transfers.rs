//! Pins the log for a follower (prevents the purge of the entries that it needs) from the start of a checkpoint
//! transfer until the follower has caught up.
//!
//! Without the pin, the entries after the checkpoint could be purged during the transfer. The follower would then need
//! another checkpoint, and might never catch up while writes continue. The pin is released early if the follower
//! stalls, or if the log would take too much of the leader's memory or disk.

use crate::limits::{APPEND_ENTRIES_MAX, TRANSFER_STALL_MAX};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{sync::Notify, time::Instant};

/// The pins that followers have on the log.
#[derive(Debug)]
pub(crate) struct LogPins {
    clock: Clock,
    pinned_entries_max: u64,
    /// The pins, keyed by transfer number. Numbers are not reused.
    pins: Mutex<BTreeMap<u64, LogPin>>,
    next_number: AtomicU64,
    /// Entries before this position are no longer sent to followers, so that they can be purged. See
    /// [`LogPins::is_cut_off`].
    cutoff: AtomicU64,
    /// Notified to request a scrub of this node's state, when a peer may have found damage in a checkpoint from this
    /// node.
    pub scrub_requested: Notify,
}

#[derive(Debug, Clone, Copy)]
struct LogPin {
    target: u64,
    /// The first entry that the follower needs.
    position: u64,
    last_progress_at: Instant,
    is_installed: bool,
}

/// A snapshot of the log's extent, of the followers' progress and of the disk state.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogUsage {
    /// `start` is the first entry that is not purged, and `end` is the position after the last entry.
    pub start: u64,
    pub end: u64,
    /// Entries before this position are kept only for followers that are catching up.
    pub purgeable: u64,
    /// The position of the newest checkpoint.
    pub checkpoint: u64,
    pub is_disk_low: bool,
    /// The position that each follower has acknowledged. Empty unless this node is the leader.
    pub matched: BTreeMap<u64, u64>,
}

/// A transfer in progress. Dropping it before [`LogPinGuard::mark_installed`] releases the log.
pub(crate) struct LogPinGuard {
    transfers: Arc<LogPins>,
    number: u64,
}

impl LogPins {
    pub fn new(clock: Clock, pinned_entries_max: u64) -> Self {
        Self {
            clock,
            pinned_entries_max,
            pins: Mutex::default(),
            next_number: AtomicU64::new(0),
            cutoff: AtomicU64::new(0),
            scrub_requested: Notify::new(),
        }
    }

    /// Registers the transfer of a checkpoint that covers the entries before `position`.
    pub fn start(self: &Arc<Self>, target: u64, position: u64) -> LogPinGuard {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.pins
            .lock()
            .insert(number, LogPin { target, position, last_progress_at: self.clock.now(), is_installed: false });
        LogPinGuard { transfers: Arc::clone(self), number }
    }

    pub fn is_idle(&self) -> bool {
        self.pins.lock().is_empty()
    }

    /// Advances and releases pins, and returns the position up to which the log is to be purged.
    pub fn purge_position(&self, log: &LogUsage) -> u64 {
        let now = self.clock.now();
        let mut pins = self.pins.lock();
        pins.retain(|_, pin| {
            if pin.is_installed {
                let Some(&matched) = log.matched.get(&pin.target) else { return false };
                if matched > pin.position {
                    pin.position = matched;
                    pin.last_progress_at = now;
                }
                if matched >= log.checkpoint && matched + APPEND_ENTRIES_MAX >= log.end {
                    return false;
                }
            }

            let stall_reason =
                (now >= pin.last_progress_at + TRANSFER_STALL_MAX).then_some("the node makes no progress");
            let Some(reason) = stall_reason.or(self.release_reason(pin.position, log)) else { return true };
            tracing::warn!(node = pin.target, reason, "the log is no longer kept for a node that is catching up");
            false
        });

        let purge_to = pins.values().map(|pin| pin.position).fold(log.purgeable.min(log.checkpoint), u64::min);
        if self.release_reason(log.start, log).is_some() {
            self.cutoff.fetch_max(purge_to, Ordering::Relaxed);
        }
        purge_to
    }

    /// Returns the reason why the log from `position` on cannot be kept, if there is one. The newest checkpoint and the
    /// log after it are kept in any case.
    fn release_reason(&self, position: u64, log: &LogUsage) -> Option<&'static str> {
        if position >= log.checkpoint {
            None
        } else if log.is_disk_low {
            Some("the disk is nearly full")
        } else {
            (log.end.saturating_sub(position) > self.pinned_entries_max).then_some("the log has too many entries")
        }
    }

    /// Whether an append from `position` on must fail. openraft postpones a purge while it sends the entries, so a
    /// follower that is slower than the writes would otherwise make the log grow without limit.
    pub fn is_cut_off(&self, position: u64) -> bool {
        position < self.cutoff.load(Ordering::Relaxed)
    }
}

impl LogPinGuard {
    /// Whether the log after the checkpoint is still kept.
    pub fn is_pinned(&self) -> bool {
        self.transfers.pins.lock().contains_key(&self.number)
    }

    pub fn record_progress(&self) {
        let now = self.transfers.clock.now();
        self.transfers.pins.lock().entry(self.number).and_modify(|pin| pin.last_progress_at = now);
    }

    /// Records that the follower has installed the checkpoint, and continues from the log.
    pub fn mark_installed(self) {
        self.record_progress();
        self.transfers.pins.lock().entry(self.number).and_modify(|pin| pin.is_installed = true);
    }
}

impl Drop for LogPinGuard {
    fn drop(&mut self) {
        self.transfers.pins.lock().retain(|number, pin| *number != self.number || pin.is_installed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    fn log_usage(matched: u64) -> LogUsage {
        LogUsage {
            end: 10_000,
            purgeable: 8_000,
            checkpoint: 9_000,
            matched: [(2, matched)].into(),
            ..LogUsage::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn log_is_kept_while_a_follower_makes_progress() {
        let transfers = Arc::new(LogPins::new(Clock::system(), 10_000));
        let guard = transfers.start(2, 100);
        for _ in 0..5 {
            advance(TRANSFER_STALL_MAX / 2).await;
            assert_eq!(transfers.purge_position(&log_usage(0)), 100);
            guard.record_progress();
        }

        guard.mark_installed();
        for matched in 101..105 {
            advance(TRANSFER_STALL_MAX / 2).await;
            assert_eq!(transfers.purge_position(&log_usage(matched)), matched);
        }

        assert_eq!(transfers.purge_position(&log_usage(9_900)), 8_000);
        assert!(transfers.is_idle() && !transfers.is_cut_off(0));
    }

    #[tokio::test(start_paused = true)]
    async fn log_is_released_after_a_stall_or_when_disk_or_memory_is_low() {
        let transfers = Arc::new(LogPins::new(Clock::system(), 10_000));
        for usage in [LogUsage { is_disk_low: true, ..log_usage(0) }, LogUsage { end: 10_101, ..log_usage(0) }] {
            let old = transfers.start(2, 100);
            let newest = transfers.start(3, 9_000);
            assert_eq!(transfers.purge_position(&usage), 8_000);
            assert!(!old.is_pinned() && newest.is_pinned());
        }

        let _guard = transfers.start(3, 100);
        transfers.start(2, 200).mark_installed();
        advance(TRANSFER_STALL_MAX).await;
        assert_eq!(transfers.purge_position(&log_usage(200)), 8_000);

        transfers.start(4, 300).mark_installed();
        assert_eq!(transfers.purge_position(&log_usage(0)), 8_000, "node 4 has left the group");
    }
}
