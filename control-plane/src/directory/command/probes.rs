//! The results of probes (synthetic requests to cells), as the leader records them in the directory.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeCounts {
    pub requests: u64,
    pub failed: u64,
    pub slow: u64,
}

impl ProbeCounts {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            failed: self.failed + other.failed,
            slow: self.slow + other.slow,
        }
    }
}

/// The results of a cell's probes since they were last recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResults {
    pub counts: ProbeCounts,
    /// A description of a failed or slow request in the last round of probes.
    pub symptom: Option<String>,
    pub cause: Option<String>,
}
