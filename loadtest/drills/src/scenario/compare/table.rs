//! Formats the results of `compare` as a text table. The two compared services are called sides A and B, and each is
//! measured in several time windows.

use bulkhead_loadtest::{
    closed_loop::add_error_counts,
    compare::{Comparison, WindowResult},
};
use std::collections::BTreeMap;

/// Returns the table's header.
pub fn header(a_name: &str, b_name: &str) -> String {
    let first_line = format!(
        "{:<18} {:>12} {:>12} {:>22} {:>6} {:>17} {:>17} {:>15} {:>15} {:>19}",
        "case",
        a_name,
        b_name,
        "A/B (95% interval)",
        "drift",
        "p50 ms",
        "p99 ms",
        "cpu ms/op",
        "flush/op",
        "KiB written/op"
    );

    let side_labels = "A       B";
    let second_line = format!(
        "{:<18} {:>12} {:>12} {:>22} {:>6} {side_labels:>17} {side_labels:>17} {side_labels:>15} {side_labels:>15} \
         {side_labels:>19}",
        "", "", "", "", ""
    );

    format!("{first_line}\n{second_line}")
}

/// Explanation of the columns.
pub fn footer() -> &'static str {
    "Rates are per second, of what the case counts; geometric means of the windows. `!` marks a side whose later \
     windows differ from its earlier ones by more than 15%: the machine changed meanwhile. Flushes and bytes are the \
     device's, whoever caused them. A ratio is invalid if a request failed or was refused."
}

/// Formats one row.
pub fn format_row(comparison: &Comparison) -> String {
    let a = MeanMetrics::from_windows(&comparison.windows_a);
    let b = MeanMetrics::from_windows(&comparison.windows_b);
    let ratio = comparison.ratio.map_or("invalid".to_owned(), |ratio| {
        if ratio.high.is_finite() {
            format!("{:.2} [{:.2}, {:.2}]", ratio.ratio, ratio.low, ratio.high)
        } else {
            format!("{:.2} [one pair]", ratio.ratio)
        }
    });

    let drift = comparison.ratio.map_or("-".to_owned(), |ratio| {
        format!("{:.0}%{}", ratio.drift * 100.0, if ratio.has_drifted() { "!" } else { "" })
    });
    let format_pair = |a: f64, b: f64| format!("{a:.2} {b:>8.2}");
    let format_optional =
        |value: Option<f64>, divisor: f64| value.map_or("-".to_owned(), |value| format!("{:.2}", value / divisor));
    let format_costs = |a: Option<f64>, b: Option<f64>, divisor: f64| {
        format!("{} {:>7}", format_optional(a, divisor), format_optional(b, divisor))
    };

    let mut text = format!(
        "{:<18} {:>12.1} {:>12.1} {ratio:>22} {drift:>6} {:>17} {:>17} {:>15} {:>15} {:>19}",
        comparison.case,
        a.rate,
        b.rate,
        format_pair(a.p50_ms, b.p50_ms),
        format_pair(a.p99_ms, b.p99_ms),
        format_costs(a.cpu_ms_per_operation, b.cpu_ms_per_operation, 1.0),
        format_costs(a.flushes_per_operation, b.flushes_per_operation, 1.0),
        format_costs(a.written_bytes_per_operation, b.written_bytes_per_operation, 1024.0),
    );

    for (name, windows) in [("A", &comparison.windows_a), ("B", &comparison.windows_b)] {
        let mut errors = BTreeMap::new();
        windows.iter().for_each(|window| add_error_counts(&mut errors, &window.errors));
        for (error, count) in errors {
            text.push_str(&format!("\n    {name}: {count} times {error}"));
        }
    }

    text
}

struct MeanMetrics {
    rate: f64,
    p50_ms: f64,
    p99_ms: f64,
    cpu_ms_per_operation: Option<f64>,
    flushes_per_operation: Option<f64>,
    written_bytes_per_operation: Option<f64>,
}

impl MeanMetrics {
    fn from_windows(windows: &[WindowResult]) -> Self {
        let count = windows.len().max(1) as f64;
        let mean = |metric: fn(&WindowResult) -> f64| windows.iter().map(metric).sum::<f64>() / count;
        let optional_mean = |metric: fn(&WindowResult) -> Option<f64>| {
            let values: Option<Vec<f64>> = windows.iter().map(metric).collect();
            values.map(|values| values.iter().sum::<f64>() / count)
        };

        let sum_of_logs = windows.iter().map(|window| window.per_second.max(f64::MIN_POSITIVE).ln()).sum::<f64>();
        Self {
            rate: (sum_of_logs / count).exp(),
            p50_ms: mean(|window| window.p50_ms),
            p99_ms: mean(|window| window.p99_ms),
            cpu_ms_per_operation: optional_mean(|window| window.cost.server_cpu_ms_per_operation),
            flushes_per_operation: optional_mean(|window| window.cost.flushes_per_operation),
            written_bytes_per_operation: optional_mean(|window| window.cost.bytes_written_per_operation),
        }
    }
}
