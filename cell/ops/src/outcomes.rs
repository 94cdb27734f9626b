//! Counts how many recent tenant requests this node has refused or failed, for `bulkhead health`.

use bulkhead_cell_limits::{OUTCOME_INTERVAL_MS, OUTCOME_INTERVALS};
use bulkhead_model::{
    Timestamp,
    api::cell::{RequestCounts, RequestGroup},
};
use parking_lot::Mutex;
use std::sync::Arc;

/// Clones share the counts.
#[derive(Clone, Default)]
pub struct RequestOutcomes(Arc<Mutex<Vec<RequestCounts>>>);

impl RequestOutcomes {
    /// Counts a request. `error` is `None` unless the cell is responsible for a failure.
    pub fn record(&self, now: Timestamp, group: RequestGroup, error: Option<&str>) {
        let interval = now.0 / OUTCOME_INTERVAL_MS;
        let mut all = self.0.lock();
        let position = all.iter().rposition(|counts| counts.interval == interval && counts.group == group);
        let position = position.unwrap_or_else(|| {
            all.retain(|counts| is_recent(counts, now));
            all.push(RequestCounts { group, interval, total: 0, failed: 0, error: None });
            all.len() - 1
        });

        let counts = &mut all[position];
        counts.total += 1;
        if let Some(error) = error {
            counts.failed += 1;
            counts.error.get_or_insert_with(|| error.to_owned());
        }
    }

    pub fn recent(&self, now: Timestamp) -> Vec<RequestCounts> {
        self.0.lock().iter().filter(|counts| is_recent(counts, now)).cloned().collect()
    }
}

fn is_recent(counts: &RequestCounts, now: Timestamp) -> bool {
    counts.interval.abs_diff(now.0 / OUTCOME_INTERVAL_MS) < OUTCOME_INTERVALS
}
