//! The only place in the load test that reads a clock.

use std::time::{Duration, Instant};

/// Monotonic time, for latencies and deadlines.
#[expect(clippy::disallowed_methods, reason = "this is the one place that reads the monotonic clock")]
pub fn now() -> Instant {
    Instant::now()
}

/// Wall time, for signatures and unique names.
#[expect(clippy::disallowed_methods, reason = "this is the one place that reads the wall clock")]
pub fn wall_time() -> time::OffsetDateTime {
    std::time::SystemTime::now().into()
}

/// Milliseconds since 1970, for names that are unique per run.
pub fn unix_millis() -> u64 {
    u64::try_from(wall_time().unix_timestamp_nanos() / 1_000_000).unwrap_or(0)
}

/// Calls `ready` every 50 ms until it returns `true`. Returns `false` if that does not happen within `timeout`.
pub async fn wait_until(timeout: Duration, mut ready: impl AsyncFnMut() -> bool) -> bool {
    retry(timeout, async || ready().await.then_some(()).ok_or(())).await.is_ok()
}

/// Calls `attempt` every 50 ms until it succeeds.
///
/// # Errors
/// Returns the last error if no attempt succeeds within `timeout`.
pub async fn retry<T, E>(timeout: Duration, mut attempt: impl AsyncFnMut() -> Result<T, E>) -> Result<T, E> {
    let deadline = now() + timeout;
    loop {
        let result = attempt().await;
        if result.is_ok() || now() >= deadline {
            return result;
        }
        tokio::time::sleep(crate::limits::POLL_INTERVAL).await;
    }
}
