//! Latencies of the clients' operations by phase. Reading the figures starts the next phase.

use bulkhead_loadtest::latency::Latencies;
use parking_lot::Mutex;
use std::{collections::BTreeMap, fmt, time::Duration};

/// Objects of at least this size are counted separately.
pub const LARGE_BYTES: u64 = 1 << 20;

/// Kinds of operations that are measured separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    PutSmall,
    PutLarge,
    GetSmall,
    GetLarge,
}

/// Shared by all clients.
#[derive(Debug, Default)]
pub struct Pulse {
    phase: Mutex<Phase>,
}

/// Figures of one phase.
#[derive(Debug, Default)]
pub struct Phase {
    /// Latencies of successful operations.
    took: BTreeMap<Kind, Latencies>,
    failed: u64,
}

impl Kind {
    pub fn put(bytes: u64) -> Self {
        if bytes < LARGE_BYTES { Self::PutSmall } else { Self::PutLarge }
    }

    pub fn get(bytes: u64) -> Self {
        if bytes < LARGE_BYTES { Self::GetSmall } else { Self::GetLarge }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PutSmall => "PUT below 1 MiB",
            Self::PutLarge => "PUT 1 to 16 MiB",
            Self::GetSmall => "GET below 1 MiB",
            Self::GetLarge => "GET 1 to 16 MiB",
        })
    }
}

impl Pulse {
    /// Records a successful operation.
    pub fn beat(&self, kind: Kind, took: Duration) {
        self.phase.lock().took.entry(kind).or_default().record(took);
    }

    /// Records a failed operation.
    pub fn miss(&self) {
        self.phase.lock().failed += 1;
    }

    /// Returns the phase's figures and starts the next phase.
    pub fn take(&self) -> Phase {
        std::mem::take(&mut *self.phase.lock())
    }
}

impl Phase {
    /// The figures as text, one line for each kind.
    pub fn lines(&self, name: &str) -> String {
        let mut lines: Vec<String> = self
            .took
            .iter()
            .map(|(kind, took)| {
                format!(
                    "  {name:<7} {kind}: {:>6} done, p50 {:>8.1} ms, p99 {:>8.1} ms, max {:>8.1} ms",
                    took.count(),
                    took.quantile_ms(0.5),
                    took.quantile_ms(0.99),
                    took.max_ms()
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
    fn a_phase_holds_what_was_measured_in_it_and_the_next_begins_empty() {
        let pulse = Pulse::default();
        pulse.beat(Kind::put(4_096), Duration::from_millis(10));
        pulse.beat(Kind::put(LARGE_BYTES), Duration::from_millis(90));
        pulse.miss();
        let shown = pulse.take().lines("before");
        assert!(shown.contains("PUT below 1 MiB:      1 done, p50     10"), "{shown}");
        assert!(shown.contains("PUT 1 to 16 MiB:      1 done, p50     90"), "{shown}");
        assert!(shown.ends_with("did not succeed: 1"), "{shown}");
        assert!(pulse.take().lines("then").ends_with("did not succeed: 0"));
    }
}
