//! Slows this node's uploads and incoming transfers down to the rate at which the cell reclaims space. The rate is
//! decided elsewhere.

use bulkhead_cell_limits::space::{PACING_BURST, SPACE_POLL_INTERVAL, SPACE_WAIT_MAX};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::{Instant, sleep, timeout_at};

/// How uploads are treated for lack of space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UploadPace {
    /// `None` if uploads are not slowed.
    pub bytes_per_second: Option<u64>,
    /// Whether an upload that finds no space waits for it, because enough can be reclaimed.
    pub waits_for_space: bool,
}

/// Counts uploaded bytes, and delays them according to an [`UploadPace`].
#[derive(Debug, Default)]
pub struct UploadPacer {
    pace: Mutex<UploadPace>,
    /// The bytes that earlier uploads have taken in advance, and when that was calculated. Uploads queue for this lock.
    debt: tokio::sync::Mutex<Option<(u64, Instant)>>,
    total_bytes: AtomicU64,
}

impl UploadPacer {
    pub fn pace(&self) -> UploadPace {
        *self.pace.lock()
    }

    pub fn set_pace(&self, pace: UploadPace) {
        *self.pace.lock() = pace;
    }

    /// The bytes that have passed since the process started.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }

    /// Runs `write`, which stores `bytes`, at the pace that the free space allows. While space is being reclaimed,
    /// retries the errors that `is_lack_of_space` selects. Waits for up to [`SPACE_WAIT_MAX`] in total.
    ///
    /// # Errors
    /// Returns the error of the last attempt.
    pub async fn write<E, F: Future<Output = Result<(), E>>>(
        &self,
        bytes: u64,
        clock: &Clock,
        write: impl Fn() -> F,
        is_lack_of_space: fn(&E) -> bool,
    ) -> Result<(), E> {
        let deadline = clock.now() + SPACE_WAIT_MAX;
        self.wait_for_turn(bytes, clock, deadline).await;
        let mut pause = SPACE_POLL_INTERVAL;
        loop {
            match write().await {
                Err(error) if is_lack_of_space(&error) && self.pace().waits_for_space && clock.now() < deadline => {}
                result => return result,
            }

            // Back off, because each attempt may send a chunk to other nodes.
            sleep(pause.min(deadline.saturating_duration_since(clock.now()))).await;
            pause = (pause * 2).min(SPACE_WAIT_MAX / 8);
        }
    }

    /// Waits until `bytes` may be written, but not beyond `deadline`.
    async fn wait_for_turn(&self, bytes: u64, clock: &Clock, deadline: Instant) {
        if bytes > 0
            && self.pace().bytes_per_second.is_some()
            && timeout_at(deadline, self.wait_in_queue(bytes, clock)).await.is_err()
        {
            metrics::counter!("bulkhead_cell_upload_pacing_timeouts_total").increment(1);
        }
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    async fn wait_in_queue(&self, bytes: u64, clock: &Clock) {
        let mut debt = self.debt.lock().await;
        // Poll, because the rate rises as soon as space is freed.
        while let Some(rate) = self.pace().bytes_per_second {
            let now = clock.now();
            let bytes_in = |time: std::time::Duration| {
                u64::try_from(u128::from(rate) * time.as_micros() / 1_000_000).unwrap_or(u64::MAX)
            };
            let owed_bytes = debt.map_or(0, |(bytes, at)| bytes.saturating_sub(bytes_in(now - at)));
            if owed_bytes <= bytes_in(PACING_BURST) {
                *debt = Some((owed_bytes + bytes, now));
                return;
            }

            *debt = Some((owed_bytes, now));
            sleep(SPACE_POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn paced_uploads_keep_to_the_rate_and_never_wait_beyond_their_deadline() {
        let clock = Env::for_tests(1).clock;
        let pacer = UploadPacer::default();
        let seconds_for = async |uploads, timeout| {
            let started_at = clock.now();
            let deadline = started_at + Duration::from_secs(timeout);
            futures::future::join_all((0..uploads).map(|_| pacer.wait_for_turn(100, &clock, deadline))).await;
            (clock.now() - started_at).as_secs()
        };

        assert_eq!(seconds_for(100, 60).await, 0);
        pacer.set_pace(UploadPace { bytes_per_second: Some(1_000), waits_for_space: true });
        assert_eq!(seconds_for(100, 60).await, 9);
        assert_eq!(seconds_for(100, 3).await, 3);
        assert_eq!(pacer.total_bytes(), 30_000);
    }

    #[tokio::test(start_paused = true)]
    async fn write_waits_for_space_only_while_space_is_being_reclaimed() {
        let clock = Env::for_tests(1).clock;
        let pacer = UploadPacer::default();
        let succeeds_with_space_after = async |delay: Duration| {
            let freed_at = clock.now() + delay;
            let write = || std::future::ready(if clock.now() < freed_at { Err("full") } else { Ok(()) });
            pacer.write(1, &clock, write, |error| *error == "full").await.is_ok()
        };

        assert!(!succeeds_with_space_after(SPACE_WAIT_MAX / 2).await);
        pacer.set_pace(UploadPace { bytes_per_second: None, waits_for_space: true });
        assert!(succeeds_with_space_after(SPACE_WAIT_MAX / 2).await);
        assert!(!succeeds_with_space_after(SPACE_WAIT_MAX * 2).await);
    }
}
