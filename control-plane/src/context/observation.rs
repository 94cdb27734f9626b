//! Converts the status reports of a cell's nodes into input for rules. Pure.

use crate::limits::{FAILING_ONE_IN, FAILING_REQUESTS};
use bulkhead_model::{CellId, text};

/// The answer of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodesSeen {
    Silent(String),
    /// A process of another cell or node answers at the address.
    Stranger(String),
    WaitsFor(Vec<String>),
    Ready {
        build: String,
    },
}

/// The build that all ready nodes run.
///
/// # Errors
/// The different builds, or nothing when no node is ready.
pub fn one_build(seen: &[NodesSeen]) -> Result<String, String> {
    let builds: std::collections::BTreeSet<&str> = seen
        .iter()
        .filter_map(|seen| match seen {
            NodesSeen::Ready { build } => Some(build.as_str()),
            NodesSeen::Silent(_) | NodesSeen::Stranger(_) | NodesSeen::WaitsFor(_) => None,
        })
        .collect();
    match builds.iter().collect::<Vec<_>>()[..] {
        [build] => Ok((*build).to_owned()),
        _ => Err(builds.into_iter().collect::<Vec<_>>().join(", ")),
    }
}

/// Latest observation of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellHealth {
    /// The number of ready nodes, seen a moment ago.
    Ready(u64),
    /// Failed requests and all requests between the last two observations.
    Failing { failed: u64, of: u64 },
    /// Not observed lately, possibly because nobody looked.
    Unknown,
    /// No node of the cell answers.
    Silent,
    /// The cell no longer runs.
    Gone,
}

impl CellHealth {
    /// Why a change is to be taken back from a cell that has it. The cell must keep `needed` nodes ready.
    pub fn harm(self, cell: &CellId, needed: u64) -> Option<String> {
        match self {
            Self::Ready(ready) if ready < needed => Some(format!(
                "cell {cell} has {} ready, down from {needed} before the change",
                text::count(ready, "node")
            )),
            Self::Failing { failed, of } => Some(format!("{failed} of {of} requests to cell {cell} failed")),
            Self::Silent => Some(format!("no node of cell {cell} answers")),
            Self::Ready(_) | Self::Unknown | Self::Gone => None,
        }
    }
}

/// Returns both figures if the failures are frequent enough to count as a failing cell.
pub fn failing(failed: u64, of: u64) -> Option<(u64, u64)> {
    // A node updates the two counters separately, so `failed` may briefly be larger.
    let of = of.max(failed);
    (failed >= FAILING_REQUESTS && failed * FAILING_ONE_IN >= of).then_some((failed, of))
}
