//! Records the latencies of the clients' operations for each phase of a test. [`LatencyRecorder::finish_phase`]
//! finishes one phase and starts the next.

use bulkhead_loadtest::latency::LatencyHistogram;
use parking_lot::Mutex;
use std::{collections::BTreeMap, fmt, time::Duration};

/// Objects of at least this size are counted separately.
pub const LARGE_OBJECT_BYTES_MIN: u64 = 1 << 20;

/// Kinds of operations that are measured separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LatencyCategory {
    PutSmall,
    PutLarge,
    GetSmall,
    GetLarge,
}

/// The latency recorder that all clients share.
#[derive(Debug, Default)]
pub struct LatencyRecorder {
    phase: Mutex<PhaseStats>,
}

/// The stats of one phase.
#[derive(Debug, Default)]
pub struct PhaseStats {
    /// Latencies of successful operations.
    latencies: BTreeMap<LatencyCategory, LatencyHistogram>,
    failed: u64,
}

impl LatencyCategory {
    pub fn for_put(bytes: u64) -> Self {
        if bytes < LARGE_OBJECT_BYTES_MIN { Self::PutSmall } else { Self::PutLarge }
    }

    pub fn for_get(bytes: u64) -> Self {
        if bytes < LARGE_OBJECT_BYTES_MIN { Self::GetSmall } else { Self::GetLarge }
    }
}

impl fmt::Display for LatencyCategory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PutSmall => "PUT below 1 MiB",
            Self::PutLarge => "PUT 1 to 16 MiB",
            Self::GetSmall => "GET below 1 MiB",
            Self::GetLarge => "GET 1 to 16 MiB",
        })
    }
}

impl LatencyRecorder {
    /// Records a successful operation.
    pub fn record_success(&self, category: LatencyCategory, latency: Duration) {
        self.phase.lock().latencies.entry(category).or_default().record(latency);
    }

    /// Records a failed operation.
    pub fn record_failure(&self) {
        self.phase.lock().failed += 1;
    }

    /// Returns the stats of the current phase and starts the next phase.
    pub fn finish_phase(&self) -> PhaseStats {
        std::mem::take(&mut *self.phase.lock())
    }
}

impl PhaseStats {
    /// Formats the stats, with one line for each kind of operation.
    pub fn format_lines(&self, name: &str) -> String {
        let mut lines: Vec<String> = self
            .latencies
            .iter()
            .map(|(category, latencies)| {
                format!(
                    "  {name:<7} {category}: {:>6} done, p50 {:>8.1} ms, p99 {:>8.1} ms, max {:>8.1} ms",
                    latencies.count(),
                    latencies.quantile_ms(0.5),
                    latencies.quantile_ms(0.99),
                    latencies.max_ms()
                )
            })
            .collect();

        lines.push(format!("  {name:<7} operations that did not succeed: {}", self.failed));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finishing_a_phase_returns_its_stats_and_resets_them() {
        let recorder = LatencyRecorder::default();
        recorder.record_success(LatencyCategory::for_put(4_096), Duration::from_millis(10));
        recorder.record_success(LatencyCategory::for_put(LARGE_OBJECT_BYTES_MIN), Duration::from_millis(90));
        recorder.record_failure();

        let text = recorder.finish_phase().format_lines("before");
        assert!(text.contains("PUT below 1 MiB:      1 done, p50     10"), "{text}");
        assert!(text.contains("PUT 1 to 16 MiB:      1 done, p50     90"), "{text}");
        assert!(text.ends_with("did not succeed: 1"), "{text}");
        assert!(recorder.finish_phase().format_lines("then").ends_with("did not succeed: 0"));
    }
}
