//! Computes the times at which requests arrive. This module does no I/O.

use rand::{Rng, RngExt as _};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How requests are spread over time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArrivalPattern {
    /// Independent of each other, like the requests of many users.
    #[default]
    Poisson,
    /// At equal intervals.
    Constant,
}

impl ArrivalPattern {
    /// The time from one request to the next, at `rate` requests per second. `rate` must be above zero.
    pub fn next_interval(self, rate: f64, rng: &mut impl Rng) -> Duration {
        let mean = 1.0 / rate;
        let gap = match self {
            // The random number is in [0, 1), so the argument of the logarithm is never zero and the result is finite.
            Self::Poisson => -(1.0 - rng.random::<f64>()).ln() * mean,
            Self::Constant => mean,
        };
        Duration::from_secs_f64(gap.min(3_600.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{SeedableRng as _, rngs::StdRng};

    fn gaps(pattern: ArrivalPattern, rate: f64) -> Vec<f64> {
        let mut rng = StdRng::seed_from_u64(1);
        (0..20_000).map(|_| pattern.next_interval(rate, &mut rng).as_secs_f64()).collect()
    }

    #[test]
    fn arrivals_match_rate_and_poisson_gaps_are_exponential() {
        for (pattern, coefficient_of_variation) in [(ArrivalPattern::Poisson, 1.0), (ArrivalPattern::Constant, 0.0)] {
            let gaps = gaps(pattern, 250.0);
            let mean = gaps.iter().sum::<f64>() / gaps.len() as f64;
            let variance = gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / gaps.len() as f64;
            assert!((mean * 250.0 - 1.0).abs() < 0.03, "{mean}");
            assert!(
                (variance.sqrt() / mean - coefficient_of_variation).abs() < 0.03,
                "{pattern:?}: {}",
                variance.sqrt() / mean
            );
        }
    }
}
