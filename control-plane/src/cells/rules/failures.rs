//! Decides when to report errors of the cell controller to users. An error is added to the cell's operation record only
//! after several consecutive passes (attempts by the controller to advance that cell) have failed.

use crate::{
    directory::reason::{Reason, ReasonKind},
    limits::FAILED_PASSES_BEFORE_REPORT,
};
use bulkhead_model::CellId;
use std::collections::BTreeMap;

/// The number of consecutive failed passes of each cell.
#[derive(Debug, Default)]
pub struct FailureTracker(BTreeMap<CellId, u32>);

impl FailureTracker {
    /// Records the result of a pass. Returns a message to add to the cell's operation, if one is due.
    pub fn record_pass(&mut self, cell: &CellId, failure: Option<&str>) -> Option<Reason> {
        let Some(reason) = failure else {
            let previous_failures = self.0.remove(cell)?;
            return (previous_failures >= FAILED_PASSES_BEFORE_REPORT)
                .then(|| Reason::new(ReasonKind::Other, "resumed"));
        };
        let failure_count = self.0.entry(cell.clone()).or_default();
        *failure_count = failure_count.saturating_add(1);
        (*failure_count == FAILED_PASSES_BEFORE_REPORT)
            .then(|| Reason::new(ReasonKind::Blocked, format!("cannot go on (will retry): {reason}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persistent_failure_and_its_end_are_each_reported_once() {
        let mut tracker = FailureTracker::default();
        let cell = "c1".parse().expect("a valid name");
        let record_failures = |tracker: &mut FailureTracker, count| -> Vec<Reason> {
            (0..count).filter_map(|_| tracker.record_pass(&cell, Some("no disk"))).collect()
        };
        assert!(record_failures(&mut tracker, FAILED_PASSES_BEFORE_REPORT - 1).is_empty());
        assert_eq!(
            tracker.record_pass(&cell, None),
            None,
            "no failure was reported, so its end is not reported either"
        );

        let messages = record_failures(&mut tracker, FAILED_PASSES_BEFORE_REPORT * 3);
        assert!(matches!(&messages[..], [message] if message.text.ends_with("no disk")), "{messages:?}");
        assert_eq!(tracker.record_pass(&cell, None), Some(Reason::new(ReasonKind::Other, "resumed")));
        assert_eq!(tracker.record_pass(&cell, None), None);
    }
}
