//! Pure functions that summarise the status reports of a cell's nodes, for the code that makes decisions about the
//! cell.

use crate::limits::{FAILED_REQUESTS_ONE_IN, FAILED_REQUESTS_THRESHOLD};
use bulkhead_model::{CellId, text};

/// The observed state of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeObservation {
    Unreachable(String),
    /// A process of another cell or node responds at the address.
    WrongNode(String),
    WaitingFor(Vec<String>),
    Ready {
        build: String,
    },
}

/// Returns the build that all ready nodes run.
///
/// # Errors
/// Returns the list of builds if they differ, or an empty string if no node is ready.
pub fn common_build(observations: &[NodeObservation]) -> Result<String, String> {
    let builds: std::collections::BTreeSet<&str> = observations
        .iter()
        .filter_map(|observation| match observation {
            NodeObservation::Ready { build } => Some(build.as_str()),
            NodeObservation::Unreachable(_) | NodeObservation::WrongNode(_) | NodeObservation::WaitingFor(_) => None,
        })
        .collect();

    match builds.iter().collect::<Vec<_>>()[..] {
        [build] => Ok((*build).to_owned()),
        _ => Err(builds.into_iter().collect::<Vec<_>>().join(", ")),
    }
}

/// The health of a cell, according to its latest observation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellHealth {
    /// The number of ready nodes in a recent observation.
    ReadyNodes(u64),
    /// Too many requests failed between the last two observations. Holds the number of failed requests and of all
    /// requests.
    Failing { failed: u64, total: u64 },
    /// The cell has not been observed recently, possibly because it was not polled.
    Unknown,
    /// No node of the cell responds.
    Unreachable,
    /// The cell no longer runs.
    Removed,
}

impl CellHealth {
    /// Returns the reason to roll back a new build or setting that was applied to this cell, if any. The cell must keep
    /// `min_ready_nodes` nodes ready.
    pub fn rollback_reason(self, cell: &CellId, min_ready_nodes: u64) -> Option<String> {
        match self {
            Self::ReadyNodes(ready_nodes) if ready_nodes < min_ready_nodes => Some(format!(
                "cell {cell} has {} ready, down from {min_ready_nodes} before the change",
                text::format_count(ready_nodes, "node")
            )),
            Self::Failing { failed, total } => Some(format!("{failed} of {total} requests to cell {cell} failed")),
            Self::Unreachable => Some(format!("no node of cell {cell} answers")),
            Self::ReadyNodes(_) | Self::Unknown | Self::Removed => None,
        }
    }
}

/// Returns the request counts `(failed, total)` if failed requests are frequent enough for the cell to count as
/// failing.
pub fn failures_if_above_threshold(failed: u64, total: u64) -> Option<(u64, u64)> {
    // A node updates its counters of failed and total requests separately, so `failed` may briefly be the larger one.
    let total = total.max(failed);
    (failed >= FAILED_REQUESTS_THRESHOLD && failed * FAILED_REQUESTS_ONE_IN >= total).then_some((failed, total))
}
