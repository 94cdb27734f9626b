//! Counts how many recent tenant requests this node has rejected or failed, for `bulkhead health`.

use bulkhead_cell_limits::{OUTCOME_INTERVAL_MS, RECENT_OUTCOME_INTERVAL_COUNT};
use bulkhead_model::{
    Timestamp,
    api::cell::{RequestCounts, RequestGroup},
};
use parking_lot::Mutex;
use std::sync::Arc;

/// The request counts of recent time intervals. Clones share the counts.
#[derive(Clone, Default)]
pub struct RecentRequestCounts(Arc<Mutex<Vec<RequestCounts>>>);

impl RecentRequestCounts {
    /// Counts a request. `error` is set only for a failure that is the cell's fault, and not for client errors.
    pub fn record(&self, now: Timestamp, group: RequestGroup, error: Option<&str>) {
        let interval_number = now.0 / OUTCOME_INTERVAL_MS;
        let mut intervals = self.0.lock();
        let position =
            intervals.iter().rposition(|counts| counts.interval_number == interval_number && counts.group == group);
        let position = position.unwrap_or_else(|| {
            intervals.retain(|counts| is_recent(counts, now));
            intervals.push(RequestCounts { group, interval_number, total: 0, failed: 0, error: None });
            intervals.len() - 1
        });

        let counts = &mut intervals[position];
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
    counts.interval_number.abs_diff(now.0 / OUTCOME_INTERVAL_MS) < RECENT_OUTCOME_INTERVAL_COUNT
}
