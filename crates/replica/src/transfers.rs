//! Keeps the log for a follower from the start of a checkpoint transfer until the follower has caught up.
//!
//! Without that log the follower would need the next checkpoint, and so on for as long as writes continue. The log is
//! released early if the follower stalls, or if it would take too much of the leader's memory or disk.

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

/// The holds that followers have on the log.
#[derive(Debug)]
pub(crate) struct Transfers {
    clock: Clock,
    entries_max: u64,
    /// By transfer number. Numbers are not reused.
    holds: Mutex<BTreeMap<u64, Hold>>,
    begun: AtomicU64,
    /// Entries before this position are no longer sent.
    cutoff: AtomicU64,
    /// Starts a scrub, because a peer may have found damage in a checkpoint from this node.
    pub scrub_wanted: Notify,
}

#[derive(Debug, Clone, Copy)]
struct Hold {
    target: u64,
    /// The first entry that the follower needs.
    position: u64,
    progressed: Instant,
    has_arrived: bool,
}

/// The state of the log.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogUsage {
    /// The first entry that is not purged, and the position after the last.
    pub start: u64,
    pub end: u64,
    /// Entries before this position are kept only for followers that are catching up.
    pub spare: u64,
    /// The position of the newest checkpoint.
    pub checkpoint: u64,
    pub is_disk_low: bool,
    /// The position that each follower has acknowledged. Empty unless this node leads.
    pub matched: BTreeMap<u64, u64>,
}

/// A transfer in progress. Dropping it before [`Sending::arrived`] releases the log.
pub(crate) struct Sending {
    transfers: Arc<Transfers>,
    number: u64,
}

impl Transfers {
    pub fn new(clock: Clock, entries_max: u64) -> Self {
        Self {
            clock,
            entries_max,
            holds: Mutex::default(),
            begun: AtomicU64::new(0),
            cutoff: AtomicU64::new(0),
            scrub_wanted: Notify::new(),
        }
    }

    /// Registers the transfer of a checkpoint that covers the entries before `position`.
    pub fn begin(self: &Arc<Self>, target: u64, position: u64) -> Sending {
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        self.holds.lock().insert(number, Hold { target, position, progressed: self.clock.now(), has_arrived: false });
        Sending { transfers: Arc::clone(self), number }
    }

    pub fn is_idle(&self) -> bool {
        self.holds.lock().is_empty()
    }

    /// Advances and releases holds, and returns the position up to which the log is to be purged.
    pub fn purge_to(&self, log: &LogUsage) -> u64 {
        let now = self.clock.now();
        let mut holds = self.holds.lock();
        holds.retain(|_, hold| {
            if hold.has_arrived {
                let Some(&matched) = log.matched.get(&hold.target) else { return false };
                if matched > hold.position {
                    hold.position = matched;
                    hold.progressed = now;
                }
                if matched >= log.checkpoint && matched + APPEND_ENTRIES_MAX >= log.end {
                    return false;
                }
            }
            let stalled = (now >= hold.progressed + TRANSFER_STALL_MAX).then_some("the node makes no progress");
            let Some(reason) = stalled.or(self.shortage(hold.position, log)) else { return true };
            tracing::warn!(node = hold.target, reason, "the log is no longer kept for a node that is catching up");
            false
        });
        let upto = holds.values().map(|hold| hold.position).fold(log.spare.min(log.checkpoint), u64::min);
        if self.shortage(log.start, log).is_some() {
            self.cutoff.fetch_max(upto, Ordering::Relaxed);
        }
        upto
    }

    /// Why the log from `position` on cannot be kept. The newest checkpoint and the log after it are kept in any case.
    fn shortage(&self, position: u64, log: &LogUsage) -> Option<&'static str> {
        if position >= log.checkpoint {
            None
        } else if log.is_disk_low {
            Some("the disk is nearly full")
        } else {
            (log.end.saturating_sub(position) > self.entries_max).then_some("the log has too many entries")
        }
    }

    /// Whether an append from `position` on must fail. openraft postpones a purge while it sends the entries, so a
    /// follower that is slower than the writes would otherwise make the log grow without limit.
    pub fn is_cut_off(&self, position: u64) -> bool {
        position < self.cutoff.load(Ordering::Relaxed)
    }
}

impl Sending {
    /// Whether the log after the checkpoint is still kept.
    pub fn is_held(&self) -> bool {
        self.transfers.holds.lock().contains_key(&self.number)
    }

    pub fn progressed(&self) {
        let now = self.transfers.clock.now();
        self.transfers.holds.lock().entry(self.number).and_modify(|hold| hold.progressed = now);
    }

    /// The follower has installed the checkpoint, and continues from the log.
    pub fn arrived(self) {
        self.progressed();
        self.transfers.holds.lock().entry(self.number).and_modify(|hold| hold.has_arrived = true);
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.transfers.holds.lock().retain(|number, hold| *number != self.number || hold.has_arrived);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    fn log(matched: u64) -> LogUsage {
        LogUsage { end: 10_000, spare: 8_000, checkpoint: 9_000, matched: [(2, matched)].into(), ..LogUsage::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_kept_while_a_follower_makes_progress() {
        let transfers = Arc::new(Transfers::new(Clock::system(), 10_000));
        let sending = transfers.begin(2, 100);
        for _ in 0..5 {
            advance(TRANSFER_STALL_MAX / 2).await;
            assert_eq!(transfers.purge_to(&log(0)), 100);
            sending.progressed();
        }
        sending.arrived();
        for matched in 101..105 {
            advance(TRANSFER_STALL_MAX / 2).await;
            assert_eq!(transfers.purge_to(&log(matched)), matched);
        }
        assert_eq!(transfers.purge_to(&log(9_900)), 8_000);
        assert!(transfers.is_idle() && !transfers.is_cut_off(0));
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_released_after_a_stall_or_when_disk_or_memory_runs_out() {
        let transfers = Arc::new(Transfers::new(Clock::system(), 10_000));
        for short in [LogUsage { is_disk_low: true, ..log(0) }, LogUsage { end: 10_101, ..log(0) }] {
            let old = transfers.begin(2, 100);
            let newest = transfers.begin(3, 9_000);
            assert_eq!(transfers.purge_to(&short), 8_000);
            assert!(!old.is_held() && newest.is_held());
        }
        let _sending = transfers.begin(3, 100);
        transfers.begin(2, 200).arrived();
        advance(TRANSFER_STALL_MAX).await;
        assert_eq!(transfers.purge_to(&log(200)), 8_000);

        transfers.begin(4, 300).arrived();
        assert_eq!(transfers.purge_to(&log(0)), 8_000, "node 4 has left the group");
    }
}
