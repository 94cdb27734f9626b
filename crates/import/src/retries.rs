//! Decides whether a failed operation is retried, and pauses before the retry.

use crate::{Error, Result, limits};
use bulkhead_model::backoff;
use bulkhead_service::Env;
use std::time::Duration;
use tokio::time::Instant;

/// The attempts of one operation.
pub struct Retries<'e> {
    /// No retry starts later than this after the first failure.
    pub time_max: Duration,
    env: &'e Env,
    failures: u32,
    first_failed_at: Option<Instant>,
}

impl<'e> Retries<'e> {
    pub fn new(env: &'e Env) -> Self {
        Self { time_max: limits::RETRY_TIME_MAX, env, failures: 0, first_failed_at: None }
    }

    /// Waits until the next attempt is due, or returns `error` if there should be none.
    pub async fn pause_or_fail(&mut self, error: Error) -> Result<()> {
        let pause = backoff::exponential(limits::RETRY_PAUSE_MIN, self.failures, limits::RETRY_PAUSE_MAX);
        self.failures += 1;

        let now = self.env.clock.now();
        let is_late = now - *self.first_failed_at.get_or_insert(now) >= self.time_max;
        if !error.is_retryable() || (is_late && self.failures >= limits::ATTEMPTS_MIN) {
            return Err(error);
        }

        tokio::time::sleep(pause + self.env.rng.jitter(pause / 2)).await;
        Ok(())
    }
}
