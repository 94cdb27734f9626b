//! Exponential backoff. Callers add their own jitter.

use std::time::Duration;

/// Returns `initial` doubled `doublings` times, but at most `max`.
pub fn exponential(initial: Duration, doublings: u32, max: Duration) -> Duration {
    initial.saturating_mul(2_u32.saturating_pow(doublings)).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let delays = [0, 1, 2, 3, 32, u32::MAX]
            .map(|doublings| exponential(Duration::from_millis(100), doublings, Duration::from_millis(500)));

        assert_eq!(delays, [100, 200, 400, 500, 500, 500].map(Duration::from_millis));
    }
}
