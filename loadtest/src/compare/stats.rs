//! Pure functions that compare the rates of two services, A and B: their ratio, its confidence interval, and the drift
//! in the machine's speed.
//!
//! Measurement windows run in the order A, B, B, A. Each window of A is paired with the adjacent window of B, which
//! runs after it in one pair and before it in the next, so that a machine that steadily gets faster or slower affects
//! both services equally. The ratio is the geometric mean of the pairs' ratios. Its confidence interval is computed
//! from their logarithms with Student's t-distribution.

use serde::Serialize;

/// Two-sided 95% quantiles of Student's t, for 1 to 30 degrees of freedom.
const T95: [f64; 30] = [
    12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145, 2.131, 2.120,
    2.110, 2.101, 2.093, 2.086, 2.080, 2.074, 2.069, 2.064, 2.060, 2.056, 2.052, 2.048, 2.045, 2.042,
];
/// The approximate quantile for more than 30 degrees of freedom.
const T95_LARGE_SAMPLE: f64 = 1.96;
/// If the relative drift exceeds this value, the machine's speed changed too much during the measurement.
const DRIFT_MAX: f64 = 0.15;

/// The ratio of the rates of services A and B, with its confidence interval.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct RateRatio {
    /// A divided by B.
    pub ratio: f64,
    /// The bounds of the 95% confidence interval, which is unbounded if there is only one pair of windows.
    pub low: f64,
    pub high: f64,
    pub pairs: usize,
    /// The relative change of the mean rate from the earlier to the later half of the measurement windows. It is
    /// computed for each service, and the larger value is kept.
    pub drift: f64,
}

impl RateRatio {
    /// Computes the ratio from the rates of A and B in each pair, in the order of measurement.
    pub fn from_pairs(pairs: &[(f64, f64)]) -> Option<Self> {
        if pairs.is_empty() || pairs.iter().any(|(a, b)| *a <= 0.0 || *b <= 0.0) {
            return None;
        }

        let logs: Vec<f64> = pairs.iter().map(|(a, b)| (a / b).ln()).collect();
        let mean = mean(&logs);
        let margin = confidence_half_width(&logs, mean);
        let rates_by_service: [Vec<f64>; 2] =
            [pairs.iter().map(|pair| pair.0).collect(), pairs.iter().map(|pair| pair.1).collect()];
        let drift = rates_by_service.iter().map(|rates| drift(rates)).fold(0.0, f64::max);

        Some(Self {
            ratio: mean.exp(),
            low: (mean - margin).exp(),
            high: (mean + margin).exp(),
            pairs: pairs.len(),
            drift,
        })
    }

    /// Whether the machine's speed changed too much for a reliable result.
    pub fn has_drifted(&self) -> bool {
        self.drift > DRIFT_MAX
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn confidence_half_width(values: &[f64], mean: f64) -> f64 {
    let degrees_of_freedom = values.len() - 1;
    if degrees_of_freedom == 0 {
        return f64::INFINITY;
    }
    let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / degrees_of_freedom as f64;
    let t = T95.get(degrees_of_freedom - 1).copied().unwrap_or(T95_LARGE_SAMPLE);
    t * (variance / values.len() as f64).sqrt()
}

/// Returns the relative difference between the mean rates of the later and the earlier half of the windows.
fn drift(rates: &[f64]) -> f64 {
    let half = rates.len() / 2;
    if half == 0 {
        return 0.0;
    }
    let early = mean(&rates[..half]);
    let late = mean(&rates[rates.len() - half..]);
    (late / early - 1.0).abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_close(a: f64, b: f64) -> bool {
        (a - b).abs() < 1e-3
    }

    #[test]
    fn interval_is_exact_for_equal_ratios_and_widens_otherwise() {
        let exact = RateRatio::from_pairs(&[(200.0, 100.0), (100.0, 50.0), (50.0, 25.0)]).expect("rates");
        assert!(is_close(exact.ratio, 2.0) && is_close(exact.low, 2.0) && is_close(exact.high, 2.0));
        let uncertain = RateRatio::from_pairs(&[(100.0, 100.0), (121.0, 100.0)]).expect("rates");
        assert!(is_close(uncertain.ratio, 1.1));
        // One degree of freedom: 12.706 times the standard error of the logarithms.
        assert!(is_close(uncertain.high, 1.1 * (12.706_f64 * 1.21_f64.ln() / 2.0).exp()), "{uncertain:?}");
        assert!(uncertain.low < 1.1 && uncertain.low * uncertain.high - 1.21 < 1e-6);
    }

    #[test]
    fn one_pair_has_infinite_interval_and_zero_rate_has_no_ratio() {
        assert_eq!(RateRatio::from_pairs(&[(2.0, 1.0)]).map(|ratio| ratio.high), Some(f64::INFINITY));
        assert_eq!(RateRatio::from_pairs(&[]), None);
        assert_eq!(RateRatio::from_pairs(&[(0.0, 1.0)]), None);
    }

    #[test]
    fn drift_is_detected_when_ratio_is_constant() {
        let pairs = [(200.0, 100.0), (200.0, 100.0), (100.0, 50.0), (100.0, 50.0)];
        let ratio = RateRatio::from_pairs(&pairs).expect("rates");
        assert!(is_close(ratio.ratio, 2.0) && is_close(ratio.drift, 0.5) && ratio.has_drifted());
        let steady = RateRatio::from_pairs(&[(100.0, 50.0), (105.0, 51.0)]).expect("rates");
        assert!(!steady.has_drifted(), "{steady:?}");
    }
}
