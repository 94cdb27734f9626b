//! The time at which the certificates of peers are verified.

use crate::env::Clock;
use bulkhead_model::{Timestamp, clock::CLOCK_JUMP_TOLERANCE};
use rustls::{
    pki_types::UnixTime,
    time_provider::{DefaultTimeProvider, TimeProvider},
};
use std::time::Duration;
use tokio::time::Instant;

/// Follows the machine's clock, unless that jumps past the expiry of this process's own certificate. Such a jump would
/// end all of the fleet's certificates at once, so the time then advances by the monotonic clock.
#[derive(Debug)]
pub(super) struct VerificationTime {
    clock: Clock,
    own_expiry: Option<Timestamp>,
    loaded_at: (Timestamp, Instant),
}

impl VerificationTime {
    pub fn new(clock: &Clock, own_expiry: Option<Timestamp>) -> Self {
        Self { clock: clock.clone(), own_expiry, loaded_at: (system_time(), clock.now()) }
    }

    fn at(&self, system_time: Timestamp) -> Timestamp {
        let (loaded_time, loaded_at) = self.loaded_at;
        let steady_time = loaded_time.plus(self.clock.now().saturating_duration_since(loaded_at));
        let has_jumped = system_time > steady_time.plus(CLOCK_JUMP_TOLERANCE);
        if has_jumped && self.own_expiry.is_some_and(|expiry| expiry < system_time) { steady_time } else { system_time }
    }
}

fn system_time() -> Timestamp {
    Timestamp(DefaultTimeProvider.current_time().map_or(0, |time| time.as_secs().saturating_mul(1000)))
}

impl TimeProvider for VerificationTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(self.at(system_time()).0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn certificates_expire_with_time_but_not_by_a_jump() {
        let year = Duration::from_hours(365 * 24);
        let time = VerificationTime::new(&Clock::system(), Some(system_time().plus(year / 2)));
        let start = time.loaded_at.0;

        assert_eq!(time.at(start.plus(year / 4)), start.plus(year / 4));
        assert_eq!(time.at(start.plus(year)), start);
        tokio::time::advance(year).await;
        assert_eq!(time.at(start.plus(year)), start.plus(year));
    }
}
