//! Clock jumps, and the rules by which one node's clock confirms another's.
//!
//! Each node of a cell or of the control plane keeps a *trusted time*. It follows the node's clock while the two are
//! within [`CLOCK_JUMP_TOLERANCE`], and otherwise advances by the monotonic clock. While they differ, things are dated
//! with the later time and expire by the earlier one.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The largest change of a clock that is trusted without confirmation. Downtime counts as a change, so this is longer
/// than a reboot.
pub const CLOCK_JUMP_TOLERANCE: Duration = Duration::from_hours(1);

/// How far a stored time may be ahead of the clock. Clocks that S3 clients can work with differ by less, so a later
/// time comes from a wrong clock.
pub const STORED_TIME_LEAD_MAX: Duration = Duration::from_mins(15);

/// Whether `time` is so far ahead of `now` that a wrong clock must have produced it.
pub fn is_far_ahead(time: Timestamp, now: Timestamp) -> bool {
    time > now.plus(STORED_TIME_LEAD_MAX)
}

/// A clock that differs from the trusted time by more than [`CLOCK_JUMP_TOLERANCE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockJump {
    pub clock_time: Timestamp,
    pub trusted_time: Timestamp,
}

impl ClockJump {
    /// Returns `None` if the two times are within the tolerance.
    pub fn between(clock_time: Timestamp, trusted_time: Timestamp) -> Option<Self> {
        Some(Self { clock_time, trusted_time }).filter(|jump| jump.size() > CLOCK_JUMP_TOLERANCE)
    }

    pub fn size(self) -> Duration {
        Duration::from_millis(self.clock_time.0.abs_diff(self.trusted_time.0))
    }

    pub fn is_forward(self) -> bool {
        self.clock_time > self.trusted_time
    }

    pub fn earlier(self) -> Timestamp {
        self.clock_time.min(self.trusted_time)
    }

    pub fn later(self) -> Timestamp {
        self.clock_time.max(self.trusted_time)
    }
}

/// Returns the time by which things expire, given the time of a replicated store and the expiry time of a node. A
/// stored time may have been dated by a wrong clock, so it counts only if it is not far ahead of the node's.
pub fn limit_stored_time(stored_time: Timestamp, expiry_time: Timestamp) -> Timestamp {
    if stored_time > expiry_time.plus(CLOCK_JUMP_TOLERANCE) { expiry_time } else { stored_time }
}

/// What a node tells others about its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClockReport {
    pub clock_time: Timestamp,
    pub trusted_time: Timestamp,
    /// The time since which the trusted time has been kept without a gap. It is 0 after an operator's confirmation.
    pub tracked_since: Timestamp,
}

impl ClockReport {
    pub fn jump(self) -> Option<ClockJump> {
        ClockJump::between(self.clock_time, self.trusted_time)
    }

    /// Returns this node's state after it has learnt from `other`, or `None` if there is nothing to learn.
    ///
    /// A node that has kept the time for as long as a jump is large, and saw no jump itself, confirms the clock that
    /// jumped. A newer node cannot know better, so it joins the hold instead. If neither saw a jump, the newer node
    /// takes over the other's history.
    pub fn corrected_by(self, other: Self) -> Option<Self> {
        if ClockJump::between(self.clock_time, other.clock_time).is_some() {
            return None;
        }

        let trusted_time = match (self.jump(), other.jump()) {
            (Some(jump), None) if other.has_tracked_longer_than(jump) => self.clock_time,
            (None, Some(jump)) if jump.is_forward() && !self.has_tracked_longer_than(jump) => other.trusted_time,
            (None, None) if other.tracked_since < self.tracked_since => self.trusted_time,
            _ => return None,
        };
        Some(Self { trusted_time, tracked_since: other.tracked_since, ..self })
    }

    fn has_tracked_longer_than(self, jump: ClockJump) -> bool {
        self.tracked_since.plus(jump.size()) <= self.trusted_time.plus(CLOCK_JUMP_TOLERANCE / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: u64) -> Timestamp {
        Timestamp(0).plus(Duration::from_hours(24 * number))
    }

    fn report(clock_day: u64, trusted_day: u64, tracked_since_day: u64) -> ClockReport {
        ClockReport {
            clock_time: day(clock_day),
            trusted_time: day(trusted_day),
            tracked_since: day(tracked_since_day),
        }
    }

    #[test]
    fn only_a_node_that_kept_the_time_confirms_a_jump() {
        let jumped = report(1_100, 1_000, 900);
        for (case, other, expected) in [
            ("it kept running", report(1_100, 1_100, 950), Some(report(1_100, 1_100, 950))),
            ("an operator confirmed it", report(1_100, 1_100, 0), Some(report(1_100, 1_100, 0))),
            ("it jumped too", report(1_100, 1_000, 900), None),
            ("it started after the jump", report(1_100, 1_100, 1_099), None),
            ("its clock did not jump", report(1_000, 1_000, 0), None),
        ] {
            assert_eq!(jumped.corrected_by(other), expected, "{case}");
        }
    }

    #[test]
    fn new_node_joins_a_hold_but_adopts_no_future_time() {
        let new_node = report(1_100, 1_100, 1_100);
        assert_eq!(new_node.corrected_by(report(1_100, 1_000, 900)), Some(report(1_100, 1_000, 900)));
        assert_eq!(new_node.corrected_by(report(1_100, 1_200, 900)), None);
        assert_eq!(report(1_100, 1_200, 900).corrected_by(new_node), None);
        assert_eq!(report(1_100, 1_100, 900).corrected_by(report(1_100, 1_000, 900)), None, "it knows better");
    }

    #[test]
    fn new_node_takes_over_the_history_of_a_node_that_agrees() {
        let old_node = report(1_100, 1_100, 900);
        assert_eq!(report(1_100, 1_100, 1_100).corrected_by(old_node), Some(old_node));
        assert_eq!(old_node.corrected_by(report(1_100, 1_100, 1_100)), None);
        assert_eq!(old_node.corrected_by(old_node), None);
    }

    #[test]
    fn stored_time_counts_unless_it_is_far_ahead() {
        let slightly_ahead = day(5).plus(CLOCK_JUMP_TOLERANCE);
        assert_eq!(limit_stored_time(day(4), day(5)), day(4));
        assert_eq!(limit_stored_time(slightly_ahead, day(5)), slightly_ahead);
        assert_eq!(limit_stored_time(day(6), day(5)), day(5));
    }
}
