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
    let sides = [&comparison.windows_a, &comparison.windows_b];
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
    let [rate_a, rate_b] = sides.map(|windows| {
        mean(windows, |window| Some(window.per_second.max(f64::MIN_POSITIVE).ln())).map_or(0.0, f64::exp)
    });
    let format_means = |width: usize, metric: fn(&WindowResult) -> Option<f64>| {
        let [a, b] = sides.map(|windows| mean(windows, metric).map_or("-".to_owned(), |mean| format!("{mean:.2}")));
        format!("{a} {b:>width$}")
    };

    let mut text = format!(
        "{:<18} {rate_a:>12.1} {rate_b:>12.1} {ratio:>22} {drift:>6} {:>17} {:>17} {:>15} {:>15} {:>19}",
        comparison.case,
        format_means(8, |window| Some(window.p50_ms)),
        format_means(8, |window| Some(window.p99_ms)),
        format_means(7, |window| window.cost.server_cpu_ms_per_operation),
        format_means(7, |window| window.cost.flushes_per_operation),
        format_means(7, |window| Some(window.cost.bytes_written_per_operation? / 1024.0)),
    );

    for (name, windows) in ["A", "B"].into_iter().zip(sides) {
        let mut errors = BTreeMap::new();
        windows.iter().for_each(|window| add_error_counts(&mut errors, &window.errors));
        for (error, count) in errors {
            text.push_str(&format!("\n    {name}: {count} times {error}"));
        }
    }

    text
}

/// The mean of a metric over the windows; `None` if a window lacks it.
fn mean(windows: &[WindowResult], metric: fn(&WindowResult) -> Option<f64>) -> Option<f64> {
    Some(windows.iter().map(metric).sum::<Option<f64>>()? / windows.len().max(1) as f64)
}
