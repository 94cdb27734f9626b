//! Pins the log for a follower (prevents the purge of the entries that it needs) from the start of a checkpoint
//! transfer until the follower has caught up.
//!
//! Without the pin, the entries after the checkpoint could be purged during the transfer. The follower would then need
//! another checkpoint, and might never catch up while writes continue. The pin is released early if the follower
//! stalls, or if the log would take too much of the leader's memory or disk.

use crate::limits::{APPEND_ENTRIES_MAX, LOG_PIN_STALL_TIMEOUT};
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
    /// The pins, keyed by id. Ids are not reused.
    pins: Mutex<BTreeMap<u64, LogPin>>,
    next_pin_id: AtomicU64,
    /// Entries before this position are no longer sent to followers, so that they can be purged. See
    /// [`LogPins::is_too_far_behind`].
    first_sendable_position: AtomicU64,
    /// Notified to request a scrub of this node's state, when a peer may have found damage in a checkpoint from this
    /// node.
    pub scrub_requested: Notify,
}

#[derive(Debug, Clone, Copy)]
struct LogPin {
    follower: u64,
    /// The log position of the first entry that the follower needs.
    position: u64,
    last_progress_at: Instant,
    is_checkpoint_installed: bool,
}

/// The values that decide how far the log may be purged: its bounds, the followers' progress and the free disk space.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogPurgeInputs {
    /// `log_start` is the first entry that is not purged, and `log_end` is the position after the last entry.
    pub log_start: u64,
    pub log_end: u64,
    /// Entries before this position are past their retention. They are kept only for followers that are catching up.
    pub purgeable_before: u64,
    /// The position of the newest checkpoint.
    pub checkpoint_position: u64,
    pub is_disk_low: bool,
    /// The position that each follower has acknowledged. Empty unless this node is the leader.
    pub matched_by_follower: BTreeMap<u64, u64>,
}

/// Holds the pin of a transfer in progress. Dropping it before [`LogPinGuard::mark_installed`] releases the pin.
pub(crate) struct LogPinGuard {
    log_pins: Arc<LogPins>,
    pin_id: u64,
}

impl LogPins {
    pub fn new(clock: Clock, pinned_entries_max: u64) -> Self {
        Self {
            clock,
            pinned_entries_max,
            pins: Mutex::default(),
            next_pin_id: AtomicU64::new(0),
            first_sendable_position: AtomicU64::new(0),
            scrub_requested: Notify::new(),
        }
    }

    /// Registers the transfer of a checkpoint that covers the entries before `position`.
    pub fn pin_for_transfer(self: &Arc<Self>, follower: u64, position: u64) -> LogPinGuard {
        let pin_id = self.next_pin_id.fetch_add(1, Ordering::Relaxed);
        self.pins.lock().insert(
            pin_id,
            LogPin { follower, position, last_progress_at: self.clock.now(), is_checkpoint_installed: false },
        );
        LogPinGuard { log_pins: Arc::clone(self), pin_id }
    }

    pub fn is_empty(&self) -> bool {
        self.pins.lock().is_empty()
    }

    /// Advances each pin to the position that its follower has acknowledged, and releases pins that are no longer
    /// needed or cannot be kept. Returns the position up to which the log is to be purged.
    pub fn compute_purge_position(&self, inputs: &LogPurgeInputs) -> u64 {
        let now = self.clock.now();
        let mut pins = self.pins.lock();
        pins.retain(|_, pin| {
            if pin.is_checkpoint_installed {
                let Some(&matched) = inputs.matched_by_follower.get(&pin.follower) else { return false };
                if matched > pin.position {
                    pin.position = matched;
                    pin.last_progress_at = now;
                }
                if matched >= inputs.checkpoint_position && matched + APPEND_ENTRIES_MAX >= inputs.log_end {
                    return false;
                }
            }

            let stall_reason =
                (now >= pin.last_progress_at + LOG_PIN_STALL_TIMEOUT).then_some("the node makes no progress");
            let Some(reason) = stall_reason.or(self.reason_to_release(pin.position, inputs)) else { return true };
            tracing::warn!(node = pin.follower, reason, "the log is no longer kept for a node that is catching up");
            false
        });

        let purge_to = pins
            .values()
            .map(|pin| pin.position)
            .fold(inputs.purgeable_before.min(inputs.checkpoint_position), u64::min);
        if self.reason_to_release(inputs.log_start, inputs).is_some() {
            self.first_sendable_position.fetch_max(purge_to, Ordering::Relaxed);
        }
        purge_to
    }

    /// Returns the reason why the log from `position` on cannot be kept, if there is one. The newest checkpoint and the
    /// log after it are kept in any case.
    fn reason_to_release(&self, position: u64, inputs: &LogPurgeInputs) -> Option<&'static str> {
        if position >= inputs.checkpoint_position {
            None
        } else if inputs.is_disk_low {
            Some("the disk is nearly full")
        } else {
            (inputs.log_end.saturating_sub(position) > self.pinned_entries_max)
                .then_some("the log has too many entries")
        }
    }

    /// Returns whether a follower that needs the entries from `position` on must no longer be sent them. openraft
    /// postpones a purge while it sends the entries, so a follower that is slower than the writes would otherwise make
    /// the log grow without limit.
    pub fn is_too_far_behind(&self, position: u64) -> bool {
        position < self.first_sendable_position.load(Ordering::Relaxed)
    }
}

impl LogPinGuard {
    /// Whether the log after the checkpoint is still kept.
    pub fn is_pinned(&self) -> bool {
        self.log_pins.pins.lock().contains_key(&self.pin_id)
    }

    pub fn record_progress(&self) {
        let now = self.log_pins.clock.now();
        self.log_pins.pins.lock().entry(self.pin_id).and_modify(|pin| pin.last_progress_at = now);
    }

    /// Records that the follower has installed the checkpoint. The pin remains until the follower has caught up from
    /// the log.
    pub fn mark_installed(self) {
        self.record_progress();
        self.log_pins.pins.lock().entry(self.pin_id).and_modify(|pin| pin.is_checkpoint_installed = true);
    }
}

impl Drop for LogPinGuard {
    fn drop(&mut self) {
        self.log_pins.pins.lock().retain(|pin_id, pin| *pin_id != self.pin_id || pin.is_checkpoint_installed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    fn purge_inputs(matched: u64) -> LogPurgeInputs {
        LogPurgeInputs {
            log_end: 10_000,
            purgeable_before: 8_000,
            checkpoint_position: 9_000,
            matched_by_follower: [(2, matched)].into(),
            ..LogPurgeInputs::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn log_is_kept_while_a_follower_makes_progress() {
        let log_pins = Arc::new(LogPins::new(Clock::system(), 10_000));
        let guard = log_pins.pin_for_transfer(2, 100);
        for _ in 0..5 {
            advance(LOG_PIN_STALL_TIMEOUT / 2).await;
            assert_eq!(log_pins.compute_purge_position(&purge_inputs(0)), 100);
            guard.record_progress();
        }

        guard.mark_installed();
        for matched in 101..105 {
            advance(LOG_PIN_STALL_TIMEOUT / 2).await;
            assert_eq!(log_pins.compute_purge_position(&purge_inputs(matched)), matched);
        }

        assert_eq!(log_pins.compute_purge_position(&purge_inputs(9_900)), 8_000);
        assert!(log_pins.is_empty() && !log_pins.is_too_far_behind(0));
    }

    #[tokio::test(start_paused = true)]
    async fn log_is_released_after_a_stall_or_when_disk_or_memory_is_low() {
        let log_pins = Arc::new(LogPins::new(Clock::system(), 10_000));
        for inputs in [
            LogPurgeInputs { is_disk_low: true, ..purge_inputs(0) },
            LogPurgeInputs { log_end: 10_101, ..purge_inputs(0) },
        ] {
            let old_checkpoint_pin = log_pins.pin_for_transfer(2, 100);
            let newest_checkpoint_pin = log_pins.pin_for_transfer(3, 9_000);
            assert_eq!(log_pins.compute_purge_position(&inputs), 8_000);
            assert!(!old_checkpoint_pin.is_pinned() && newest_checkpoint_pin.is_pinned());
        }

        let _guard = log_pins.pin_for_transfer(3, 100);
        log_pins.pin_for_transfer(2, 200).mark_installed();
        advance(LOG_PIN_STALL_TIMEOUT).await;
        assert_eq!(log_pins.compute_purge_position(&purge_inputs(200)), 8_000);

        log_pins.pin_for_transfer(4, 300).mark_installed();
        assert_eq!(log_pins.compute_purge_position(&purge_inputs(0)), 8_000, "node 4 has left the group");
    }
}
