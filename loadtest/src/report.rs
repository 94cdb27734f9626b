//! Formats benchmark results as a table and as JSON, and parses and formats sizes.

use crate::closed_loop::{OperationResult, WindowStats};
use anyhow::Context as _;
use serde::Serialize;
use std::{collections::BTreeMap, fmt, path::Path, time::Duration};

/// One row of a benchmark's result table.
#[derive(Debug, Clone, Serialize)]
pub struct BenchmarkRow {
    pub operation: &'static str,
    #[serde(rename = "through")]
    pub request_path: &'static str,
    pub object_bytes: u64,
    pub clients: usize,
    pub operations: u64,
    #[serde(rename = "per_second")]
    pub operations_per_second: f64,
    pub mib_per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    pub errors: BTreeMap<String, u64>,
    #[serde(flatten)]
    pub cost: ResourceCost,
}

/// The resources that the operations of one measuring window used, as far as the kernel reports them.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct ResourceCost {
    /// Share of the machine's CPU that this program used, 0 to 1.
    #[serde(rename = "client_cpu_share")]
    pub client_cpu_fraction: f64,
    /// The CPU time of the router and the nodes together.
    pub server_cpu_ms_per_operation: Option<f64>,
    /// Flushes of the disk that holds the cluster's data, including those caused by other programs.
    pub flushes_per_operation: Option<f64>,
    pub bytes_written_per_operation: Option<f64>,
}

impl BenchmarkRow {
    /// Computes a row from the statistics of a measuring window.
    pub fn new(
        operation: &'static str,
        request_path: &'static str,
        object_bytes: u64,
        clients: usize,
        stats: &WindowStats,
        cost: ResourceCost,
    ) -> Self {
        Self {
            operation,
            request_path,
            object_bytes,
            clients,
            operations: stats.successful_operations,
            operations_per_second: stats.per_second(),
            mib_per_second: stats.bytes as f64 / stats.seconds / f64::from(1 << 20),
            p50_ms: stats.latency.quantile_ms(0.5),
            p99_ms: stats.latency.quantile_ms(0.99),
            max_ms: stats.latency.max_ms(),
            errors: stats.errors.clone(),
            cost,
        }
    }

    /// The table's header.
    pub fn header() -> String {
        format!(
            "{:<4} {:<7} {:>7} {:>7} {:>10} {:>9} {:>9} {:>9} {:>7} {:>9} {:>9} {:>9}",
            "op",
            "via",
            "size",
            "clients",
            "op/s",
            "MiB/s",
            "p50 ms",
            "p99 ms",
            "errors",
            "cpu ms/op",
            "flush/op",
            "client"
        )
    }

    /// The row as text.
    pub fn to_table_line(&self) -> String {
        let format_optional = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.2}"));
        let errors: u64 = self.errors.values().sum();
        format!(
            "{:<4} {:<7} {:>7} {:>7} {:>10.1} {:>9.1} {:>9.2} {:>9.2} {:>7} {:>9} {:>9} {:>8.0}%",
            self.operation,
            self.request_path,
            format_size(self.object_bytes),
            self.clients,
            self.operations_per_second,
            self.mib_per_second,
            self.p50_ms,
            self.p99_ms,
            errors,
            format_optional(self.cost.server_cpu_ms_per_operation),
            format_optional(self.cost.flushes_per_operation),
            self.cost.client_cpu_fraction * 100.0
        )
    }
}

/// Statistics that are computed from every individual request rather than from a histogram. Bytes and latencies are
/// those of the successful requests.
#[derive(Debug, Clone, Default)]
pub struct RequestLatencySummary {
    /// All requests, including the failed ones.
    pub requests: usize,
    pub errors: BTreeMap<String, usize>,
    pub bytes: u64,
    pub mean: Duration,
    pub p50: Duration,
    pub p99: Duration,
    pub max: Duration,
}

impl RequestLatencySummary {
    /// Summarises requests from their results and latencies.
    pub fn new<'a>(requests: impl IntoIterator<Item = (&'a OperationResult, Duration)>) -> Self {
        let mut summary = Self::default();
        let mut latencies = Vec::new();
        for (result, latency) in requests {
            summary.requests += 1;
            if let Some(error) = &result.error {
                *summary.errors.entry(error.clone()).or_default() += 1;
            } else {
                summary.bytes += result.bytes;
                latencies.push(latency);
            }
        }

        latencies.sort_unstable();
        if let Some(&max) = latencies.last() {
            summary.mean = latencies.iter().sum::<Duration>().div_f64(latencies.len() as f64);
            summary.p50 = latencies[latencies.len() / 2];
            summary.p99 = latencies[latencies.len() * 99 / 100];
            summary.max = max;
        }
        summary
    }

    /// Number of failed requests.
    pub fn failed_count(&self) -> usize {
        self.errors.values().sum()
    }
}

impl fmt::Display for RequestLatencySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p99, max] = [self.p50, self.p99, self.max].map(milliseconds);
        write!(
            f,
            "{:6} requests, {:4} errors, p50 {p50:7.1} ms, p99 {p99:7.1} ms, max {max:8.1} ms",
            self.requests,
            self.failed_count()
        )?;
        self.errors.iter().try_for_each(|(error, count)| write!(f, "; {count} x {error}"))
    }
}

/// Writes results to the file of a `--json` option, if it was given.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_json(path: Option<&Path>, results: &(impl Serialize + ?Sized)) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, serde_json::to_vec_pretty(results)?).with_context(|| format!("writing {}", path.display()))
}

/// A duration in milliseconds, with fractions.
pub fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

/// A size with its unit, such as `4KiB`.
pub fn format_size(bytes: u64) -> String {
    const UNITS: [(u32, &str); 3] = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    for (shift, unit) in UNITS {
        if bytes >= 1 << shift && bytes.is_multiple_of(1 << shift) {
            return format!("{}{unit}", bytes >> shift);
        }
    }
    format!("{bytes}B")
}

/// Parses a size: `4KiB`, `1MiB`, `5GiB` or a number of bytes.
///
/// # Errors
/// Fails if the size is malformed or too large.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let (digits, shift) = match text.trim().to_ascii_lowercase() {
        lower if lower.ends_with("kib") => (lower[..lower.len() - 3].to_owned(), 10),
        lower if lower.ends_with("mib") => (lower[..lower.len() - 3].to_owned(), 20),
        lower if lower.ends_with("gib") => (lower[..lower.len() - 3].to_owned(), 30),
        lower => (lower.trim_end_matches('b').to_owned(), 0),
    };

    let number: u64 =
        digits.trim().parse().map_err(|_| format!("{text:?} is not a size such as 4KiB, 1MiB or 4096"))?;
    number.checked_mul(1 << shift).ok_or_else(|| format!("{text:?} is too large"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_counts_failed_requests_but_not_their_latency() {
        let success = OperationResult { bytes: 10, error: None };
        let failure = OperationResult { bytes: 10, error: Some("500 InternalError".to_owned()) };
        let successes = (1..=100).rev().map(|millis| (&success, Duration::from_millis(millis)));

        let summary = RequestLatencySummary::new(successes.chain([(&failure, Duration::from_secs(5))]));

        assert_eq!(summary.bytes, 1_000);
        assert_eq!(format!("{:.2}", milliseconds(summary.mean)), "50.50");
        assert_eq!(
            summary.to_string(),
            "   101 requests,    1 errors, p50    51.0 ms, p99   100.0 ms, max    100.0 ms; 1 x 500 InternalError"
        );
        assert_eq!(RequestLatencySummary::new([(&failure, Duration::from_secs(5))]).max, Duration::ZERO);
    }

    #[test]
    fn sizes_round_trip() {
        for bytes in [0, 1, 4096, 1 << 20, 16 << 20, 4 << 30, 1500] {
            assert_eq!(parse_size(&format_size(bytes)), Ok(bytes));
        }
        assert!(parse_size("4 Kib").is_ok());
        assert!(parse_size("4 furlongs").is_err());
        assert!(parse_size("18446744073709551615GiB").is_err());
    }
}
