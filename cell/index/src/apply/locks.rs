//! Object lock: which versions may be deleted, and how their retention may change. Pure.
//!
//! `now` is the cell's own time, which never goes back and which no single clock can set forward.

use crate::{
    command::Refusal,
    version::{Marks, Retention, RetentionMode},
};
use bulkhead_model::Timestamp;

/// Whether a version may be deleted. With `bypass`, governance retention does not count.
pub(super) fn check(marks: &Marks, now: Timestamp, bypass: bool) -> Result<(), Refusal> {
    if marks.legal_hold {
        return Err(Refusal::Locked { until: None });
    }
    match active(marks.retention, now) {
        Some(Retention { mode: RetentionMode::Governance, .. }) if bypass => Ok(()),
        Some(Retention { until, .. }) => Err(Refusal::Locked { until: Some(until) }),
        None => Ok(()),
    }
}

/// Whether `old` may become `new`. A longer retention of the same mode is always allowed, and everything else only if `old` has ended or is
/// governance retention that is bypassed.
pub(super) fn check_change(
    old: Option<Retention>,
    new: Option<Retention>,
    now: Timestamp,
    bypass: bool,
) -> Result<(), Refusal> {
    let Some(old) = active(old, now) else { return Ok(()) };
    let is_longer = new.is_some_and(|new| new.mode == old.mode && new.until >= old.until);
    if is_longer || (old.mode == RetentionMode::Governance && bypass) {
        return Ok(());
    }
    Err(Refusal::Locked { until: Some(old.until) })
}

fn active(retention: Option<Retention>, now: Timestamp) -> Option<Retention> {
    retention.filter(|retention| retention.until > now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::RetentionMode::{Compliance, Governance};

    const NOW: Timestamp = Timestamp(1_000);

    fn until(mode: RetentionMode, at: u64) -> Option<Retention> {
        Some(Retention { mode, until: Timestamp(at) })
    }

    #[test]
    fn a_version_is_kept_until_its_date_and_while_it_has_a_legal_hold() {
        for (retention, legal_hold, bypass, allowed) in [
            (None, false, false, true),
            (None, true, true, false),
            (until(Compliance, 1_001), false, true, false),
            (until(Compliance, 1_000), false, false, true),
            (until(Governance, 1_001), false, false, false),
            (until(Governance, 1_001), false, true, true),
            (until(Governance, 1_001), true, true, false),
        ] {
            let marks = Marks { retention, legal_hold, ..Marks::default() };
            assert_eq!(check(&marks, NOW, bypass).is_ok(), allowed, "{marks:?} {bypass}");
        }
    }

    #[test]
    fn retention_grows_and_only_governance_is_shortened() {
        for (old, new, bypass, allowed) in [
            (None, until(Compliance, 5_000), false, true),
            (until(Compliance, 5_000), until(Compliance, 5_000), false, true),
            (until(Compliance, 5_000), until(Compliance, 4_999), true, false),
            (until(Compliance, 5_000), until(Governance, 9_000), true, false),
            (until(Compliance, 5_000), None, true, false),
            (until(Compliance, 900), None, false, true),
            (until(Governance, 5_000), until(Governance, 6_000), false, true),
            (until(Governance, 5_000), until(Governance, 4_000), false, false),
            (until(Governance, 5_000), until(Compliance, 6_000), false, false),
            (until(Governance, 5_000), until(Compliance, 6_000), true, true),
            (until(Governance, 5_000), None, true, true),
        ] {
            assert_eq!(check_change(old, new, NOW, bypass).is_ok(), allowed, "{old:?} to {new:?}, {bypass}");
        }
    }
}
