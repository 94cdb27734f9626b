//! The measurements of a soak test, and the rule by which they are level.
//!
//! A series is level if its median in the last quarter of the run exceeds its median in the third quarter by no more
//! than its [`Quantity::allowed_increase`]. The first half is warm-up, and medians ignore single peaks.

use crate::{limits::SOAK_INTERVALS, scenario::performance_targets::PerformanceTargets};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quantity {
    Memory,
    Descriptors,
    Disk,
    Latency,
}

impl Quantity {
    /// A share of the earlier value, or a fixed amount that keeps small values from failing on noise.
    fn allowed_increase(self, earlier: f64) -> f64 {
        match self {
            Self::Memory | Self::Descriptors => (earlier * 0.1).max(8.0),
            Self::Disk => (earlier * 0.1).max(64.0),
            Self::Latency => (earlier * 0.5).max(10.0),
        }
    }

    fn unit(self) -> &'static str {
        match self {
            Self::Memory => "MiB resident",
            Self::Descriptors => "descriptors",
            Self::Disk => "MiB on disk",
            Self::Latency => "ms",
        }
    }
}

/// For each quantity and subject, such as a process, the values by interval. Intervals are numbered from 0.
#[derive(Debug, Default)]
pub struct Samples(BTreeMap<(Quantity, String), BTreeMap<u32, f64>>);

impl Samples {
    pub fn record(&mut self, interval: u32, quantity: Quantity, subject: &str, value: f64) {
        self.0.entry((quantity, subject.to_owned())).or_default().insert(interval, value);
    }

    /// The values of one interval, with a line for each quantity.
    pub fn format_interval(&self, interval: u32) -> String {
        let mut lines = BTreeMap::<Quantity, String>::new();
        for ((quantity, subject), values) in &self.0 {
            let value = values.get(&interval).map_or_else(|| "-".to_owned(), |value| format!("{value:.0}"));
            let line = lines.entry(*quantity).or_insert_with(|| format!("  {:<13}", quantity.unit()));
            line.push_str(&format!("  {subject} {value:<5}"));
        }
        lines.values().map(|line| line.trim_end()).collect::<Vec<_>>().join("\n")
    }

    /// Records for each series whether it is level.
    pub fn judge(&self, targets: &mut PerformanceTargets) {
        for ((quantity, subject), values) in &self.0 {
            let [third, last] = final_medians(values)
                .map(|median| median.map_or_else(|| "unknown".to_owned(), |value| format!("{value:.0}")));
            let message = format!("{subject}: {third} {} in the third quarter, {last} in the last", quantity.unit());
            targets.record(is_level(*quantity, values), message);
        }
    }
}

fn is_level(quantity: Quantity, values: &BTreeMap<u32, f64>) -> bool {
    let [Some(third), Some(last)] = final_medians(values) else { return false };
    last <= third + quantity.allowed_increase(third)
}

/// The medians of the third and the last quarter. A median is unknown if half of the quarter's samples are missing.
fn final_medians(values: &BTreeMap<u32, f64>) -> [Option<f64>; 2] {
    const QUARTER: u32 = SOAK_INTERVALS / 4;
    [2 * QUARTER, 3 * QUARTER].map(|first| {
        let mut values: Vec<f64> = values.range(first..first + QUARTER).map(|(_, value)| *value).collect();
        values.sort_by(f64::total_cmp);
        (values.len() > QUARTER as usize / 2).then(|| values[values.len() / 2])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(value_at: impl Fn(u32) -> f64) -> BTreeMap<u32, f64> {
        (0..SOAK_INTERVALS).map(|interval| (interval, value_at(interval))).collect()
    }

    #[test]
    fn warm_up_peaks_and_sawteeth_are_level() {
        let warm_up = series(|interval| f64::from(interval.min(SOAK_INTERVALS / 2)) * 50.0);
        let final_peak = series(|interval| if interval + 2 >= SOAK_INTERVALS { 900.0 } else { 200.0 });
        let sawtooth = series(|interval| 200.0 + f64::from(interval % 5) * 50.0);
        let falling = series(|interval| 900.0 - f64::from(interval) * 20.0);
        for values in [warm_up, final_peak, sawtooth, falling] {
            assert!(is_level(Quantity::Memory, &values), "{values:?}");
        }
    }

    #[test]
    fn steady_growth_is_not_level() {
        assert!(!is_level(Quantity::Memory, &series(|interval| 150.0 + f64::from(interval) * 3.0)));
        assert!(!is_level(Quantity::Descriptors, &series(|interval| 40.0 + f64::from(interval))));
    }

    #[test]
    fn level_allows_a_share_or_a_fixed_amount() {
        for (quantity, third, last_max) in [
            (Quantity::Memory, 200.0, 220.0),
            (Quantity::Descriptors, 20.0, 28.0),
            (Quantity::Disk, 3_000.0, 3_300.0),
            (Quantity::Disk, 10.0, 74.0),
            (Quantity::Latency, 100.0, 150.0),
            (Quantity::Latency, 2.0, 12.0),
        ] {
            let step_to = |last| series(|interval| if interval < SOAK_INTERVALS * 3 / 4 { third } else { last });
            assert!(is_level(quantity, &step_to(last_max)), "{quantity:?}");
            assert!(!is_level(quantity, &step_to(last_max + 1.0)), "{quantity:?}");
        }
    }

    #[test]
    fn series_with_many_missing_samples_is_not_level() {
        let mut values = series(|_| 1.0);
        values.remove(&(SOAK_INTERVALS - 1));
        assert!(is_level(Quantity::Memory, &values));

        values.retain(|interval, _| *interval < SOAK_INTERVALS * 7 / 8);
        assert!(!is_level(Quantity::Memory, &values));
    }
}
