//! Delays the next sync of a log that is ahead of the quorum, so that more appends share it.
//!
//! A follower receives its next entries only after it has acknowledged the previous ones, but a busy leader appends all
//! the time. Without a delay, the leader would sync several times for each sync of a follower. Those syncs would use
//! processor time and the disk, and no entry would be committed earlier.

use crate::limits::LOG_SYNC_DELAY_MAX;
use std::time::Duration;

/// The positions at which the log ended after its last two batches.
#[derive(Default)]
pub(super) struct SyncDelay {
    previous_end: u64,
    latest_end: u64,
}

impl SyncDelay {
    pub fn record_batch(&mut self, end: u64) {
        self.previous_end = std::mem::replace(&mut self.latest_end, end);
    }

    /// Returns how long to wait after the sync of the latest batch, which took `sync_duration`.
    ///
    /// If even the batch before it is not committed yet, commits are waiting for other nodes and not for this one.
    pub fn after_sync(&self, committed_position: u64, sync_duration: Duration) -> Option<Duration> {
        (committed_position < self.previous_end).then(|| sync_duration.min(LOG_SYNC_DELAY_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_that_is_ahead_of_the_quorum_waits() {
        let short_sync = LOG_SYNC_DELAY_MAX / 10;
        let mut delay = SyncDelay::default();
        delay.record_batch(10);
        delay.record_batch(20);

        assert_eq!(delay.after_sync(10, short_sync), None, "a sole voter commits each batch during the next sync");
        assert_eq!(delay.after_sync(30, short_sync), None, "the followers have committed without this log");
        assert_eq!(delay.after_sync(9, short_sync), Some(short_sync));
        assert_eq!(delay.after_sync(9, Duration::from_secs(5)), Some(LOG_SYNC_DELAY_MAX));
    }
}
