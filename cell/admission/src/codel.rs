//! Detects a standing queue (CoDel): if several accounts have waited for 400 ms although work kept ending, requests that waited
//! over 50 ms are refused. Pure: the caller passes the time.
//!
//! The queue of a single account never counts: it delays nobody else. Queues left by a burst or an election drain by
//! themselves. Refusing empties the queue for a moment, so it counts as standing until several accounts have not waited for 100
//! ms.

use bulkhead_cell_limits::{
    QUEUE_AFTER_GAP_MAX, QUEUE_AGE_BUSY, QUEUE_GAP_EVERY, QUEUE_GAP_MAX, QUEUE_GONE_AFTER, QUEUE_STANDS_AFTER,
};
use std::time::Duration;
use tokio::time::Instant;

/// The recent history of the queue.
#[derive(Debug, Default)]
pub struct CoDel {
    /// Since when several accounts have waited while work kept ending; after a gap, a later time. `None` while fewer wait.
    since: Option<Instant>,
    /// When work last ended.
    last: Option<Instant>,
    /// When a gap last gave the queue more time.
    gap: Option<Instant>,
    /// When several accounts last waited in a standing queue.
    stood: Option<Instant>,
}

impl CoDel {
    /// Records that work ended. If none had ended for over 200 ms (an election), the queue starts anew and gets as much extra
    /// time to drain as the gap took, up to 1 s. At most once in 5 s.
    pub fn ended(&mut self, now: Instant) {
        let before = self.last.or(self.since);
        let gap = before.map_or(Duration::ZERO, |before| now.saturating_duration_since(before));
        let is_excused = gap > QUEUE_GAP_MAX && self.gap.is_none_or(|before| now >= before + QUEUE_GAP_EVERY);
        if let (Some(since), true) = (&mut self.since, is_excused) {
            *since = now + gap.min(QUEUE_AFTER_GAP_MAX);
            self.gap = Some(now);
            self.stood = None;
        }
        self.last = Some(now);
    }

    /// Records whether several accounts still wait after every request that could begin has begun.
    pub fn waits(&mut self, now: Instant, several: bool) {
        self.since = several.then(|| self.since.unwrap_or(now));
        if several && self.stands(now) {
            self.stood = Some(now);
        }
    }

    fn stands(&self, now: Instant) -> bool {
        let has_stood = self.stood.is_some_and(|stood| now < stood + QUEUE_GONE_AFTER);
        has_stood || self.since.is_some_and(|since| now >= since + QUEUE_STANDS_AFTER)
    }

    /// How long a request may have waited and still be admitted.
    pub fn patience(&self, now: Instant) -> Duration {
        if self.stands(now) { QUEUE_AGE_BUSY } else { Duration::MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn a_queue_stands_when_it_stays_while_work_goes_on_and_begins_anew_when_it_was_gone() {
        let begun = Env::system().clock.now();
        let mut codel = CoDel::default();
        let mut now = begun;
        while now < begun + QUEUE_STANDS_AFTER {
            codel.ended(now);
            codel.waits(now, true);
            assert_eq!(codel.patience(now), Duration::MAX);
            now += QUEUE_GAP_MAX / 2;
        }
        codel.ended(now);
        assert_eq!(codel.patience(now), QUEUE_AGE_BUSY);
        codel.waits(now, true);
        for empty in [QUEUE_GONE_AFTER - MILLISECOND, QUEUE_GONE_AFTER] {
            codel.waits(now, false);
            now += empty;
            codel.ended(now);
            codel.waits(now, true);
            let expected = if empty < QUEUE_GONE_AFTER { QUEUE_AGE_BUSY } else { Duration::MAX };
            assert_eq!(codel.patience(now), expected, "empty for {empty:?}");
        }
    }

    #[test]
    fn a_time_in_which_nothing_ends_makes_no_queue_stand_and_what_it_left_has_as_long_to_go() {
        for (gap, grace) in [(QUEUE_GAP_MAX * 2, QUEUE_GAP_MAX * 2), (Duration::from_secs(3), QUEUE_AFTER_GAP_MAX)] {
            let begun = Env::system().clock.now();
            let mut codel = CoDel::default();
            codel.ended(begun);
            codel.waits(begun, true);
            let again = begun + gap;
            codel.ended(again);
            codel.waits(again, true);
            let stands = again + grace + QUEUE_STANDS_AFTER;
            assert_eq!(codel.patience(again), Duration::MAX);
            assert_eq!(codel.patience(stands - MILLISECOND), Duration::MAX);
            assert_eq!(codel.patience(stands), QUEUE_AGE_BUSY);
        }
    }

    #[test]
    fn a_node_whose_work_stops_again_and_again_has_a_queue_that_stands() {
        let begun = Env::system().clock.now();
        let mut codel = CoDel::default();
        codel.ended(begun);
        codel.waits(begun, true);
        let mut now = begun;
        let mut stood = 0;
        for _ in 0..20 {
            now += QUEUE_GAP_MAX + MILLISECOND;
            codel.ended(now);
            codel.waits(now, true);
            stood += u32::from(codel.patience(now) == QUEUE_AGE_BUSY);
        }
        assert!(stood >= 15, "{stood} of 20");
    }
}
