//! Object lock rules, which decide whether a version may be deleted and how its retention may change.
//!
//! `now` is the command's expiry time, which no unconfirmed clock can advance.

use crate::{
    command::Rejection,
    version::{Retention, RetentionMode, VersionAttributes},
};
use bulkhead_model::Timestamp;

/// Checks that a version may be deleted. With `bypass_governance`, governance retention is ignored.
pub(crate) fn check_deletion_allowed(
    attributes: &VersionAttributes,
    now: Timestamp,
    bypass_governance: bool,
) -> Result<(), Rejection> {
    if attributes.has_legal_hold {
        return Err(Rejection::ObjectLocked { until: None });
    }
    match active_retention(attributes.retention, now) {
        Some(Retention { mode: RetentionMode::Governance, .. }) if bypass_governance => Ok(()),
        Some(Retention { until, .. }) => Err(Rejection::ObjectLocked { until: Some(until) }),
        None => Ok(()),
    }
}

/// Checks that retention `old` may be changed to `new`. A longer retention of the same mode is always allowed. Any
/// other change is allowed only if `old` has ended or is governance retention that is bypassed.
pub(crate) fn check_retention_change(
    old: Option<Retention>,
    new: Option<Retention>,
    now: Timestamp,
    bypass_governance: bool,
) -> Result<(), Rejection> {
    let Some(old) = active_retention(old, now) else { return Ok(()) };
    let is_at_least_as_long = new.is_some_and(|new| new.mode == old.mode && new.until >= old.until);
    if is_at_least_as_long || (old.mode == RetentionMode::Governance && bypass_governance) {
        return Ok(());
    }
    Err(Rejection::ObjectLocked { until: Some(old.until) })
}

fn active_retention(retention: Option<Retention>, now: Timestamp) -> Option<Retention> {
    retention.filter(|retention| retention.until > now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::RetentionMode::{Compliance, Governance};

    const NOW: Timestamp = Timestamp(1_000);

    fn retained_until(mode: RetentionMode, until_ms: u64) -> Option<Retention> {
        Some(Retention { mode, until: Timestamp(until_ms) })
    }

    #[test]
    fn version_is_locked_during_retention_and_legal_hold() {
        for (retention, has_legal_hold, bypass_governance, is_allowed) in [
            (None, false, false, true),
            (None, true, true, false),
            (retained_until(Compliance, 1_001), false, true, false),
            (retained_until(Compliance, 1_000), false, false, true),
            (retained_until(Governance, 1_001), false, false, false),
            (retained_until(Governance, 1_001), false, true, true),
            (retained_until(Governance, 1_001), true, true, false),
        ] {
            let attributes = VersionAttributes { retention, has_legal_hold, ..VersionAttributes::default() };
            assert_eq!(
                check_deletion_allowed(&attributes, NOW, bypass_governance).is_ok(),
                is_allowed,
                "{attributes:?} {bypass_governance}"
            );
        }
    }

    #[test]
    fn retention_can_be_extended_and_only_governance_shortened() {
        for (old, new, bypass_governance, is_allowed) in [
            (None, retained_until(Compliance, 5_000), false, true),
            (retained_until(Compliance, 5_000), retained_until(Compliance, 5_000), false, true),
            (retained_until(Compliance, 5_000), retained_until(Compliance, 4_999), true, false),
            (retained_until(Compliance, 5_000), retained_until(Governance, 9_000), true, false),
            (retained_until(Compliance, 5_000), None, true, false),
            (retained_until(Compliance, 900), None, false, true),
            (retained_until(Governance, 5_000), retained_until(Governance, 6_000), false, true),
            (retained_until(Governance, 5_000), retained_until(Governance, 4_000), false, false),
            (retained_until(Governance, 5_000), retained_until(Compliance, 6_000), false, false),
            (retained_until(Governance, 5_000), retained_until(Compliance, 6_000), true, true),
            (retained_until(Governance, 5_000), None, true, true),
        ] {
            assert_eq!(
                check_retention_change(old, new, NOW, bypass_governance).is_ok(),
                is_allowed,
                "{old:?} to {new:?}, {bypass_governance}"
            );
        }
    }
}
