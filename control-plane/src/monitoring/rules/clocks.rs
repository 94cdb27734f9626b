//! The problem of clocks that have jumped.

use super::{DetectedProblem, warning};
use bulkhead_api::health::ProblemKind;
use bulkhead_model::{
    Timestamp,
    clock::{ClockJump, is_far_ahead},
    text,
};

/// Returns one problem for all nodes in `jumps`. A standalone server has one clock, so its nodes are not named.
pub fn jump_problem(jumps: &[(String, ClockJump)], is_standalone: bool) -> Option<DetectedProblem> {
    let (node, jump) = jumps.iter().max_by_key(|(_, jump)| jump.size())?;
    let size = text::format_duration(jump.size());
    let mut description = if jump.is_forward() {
        format!("it is {size} ahead of the last trusted time, after a jump or a long shutdown")
    } else {
        format!("it is {size} behind the last trusted time")
    };

    if !is_standalone {
        description += &format!(" (on {}, such as {node})", text::format_count(jumps.len(), "node"));
    }
    Some(warning(
        ProblemKind::ClockJumped,
        "clock",
        description,
        "locks, lifecycle rules, key deletions and old backups expire by the earlier time",
        "check the time with `date -u`; if it is right, run `bulkhead clock confirm`, and otherwise correct it",
    ))
}

/// Reports a stored time that a wrong clock has left in the future, while the old format cannot set it back.
pub fn stored_time_problem(stored_time: Timestamp, now: Timestamp) -> Option<DetectedProblem> {
    is_far_ahead(stored_time, now).then(|| {
        let lead = text::format_duration(std::time::Duration::from_millis(stored_time.0 - now.0));
        warning(
            ProblemKind::ClockJumped,
            "stored time",
            format!("it is {lead} ahead of the clock, and cannot be set back until the upgrade is finished"),
            "new objects are dated in the future, and queue timeouts and rewinds do not work",
            "run `bulkhead rollout finish`",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_jumps_are_one_problem_that_names_the_command() {
        let jump = ClockJump { clock_time: Timestamp(900_000_000), trusted_time: Timestamp(0) };
        let jumps = [("node c1-1".to_owned(), jump), ("node c1-2".to_owned(), jump)];
        assert_eq!(jump_problem(&[], false), None);

        let problem = jump_problem(&jumps, false).expect("a problem");
        assert!(problem.description.ends_with("(on 2 nodes, such as node c1-2)"), "{problem:?}");
        assert!(problem.remediation.contains("`bulkhead clock confirm`"), "{problem:?}");
        assert!(!jump_problem(&jumps, true).expect("a problem").description.contains("node"));
    }
}
