//! The time of the cell: what most of its nodes' clocks agree on, so that one clock that jumps changes nothing.
//!
//! Between two comparisons with the other nodes' clocks, this node's time advances by its monotonic clock. It is used for timestamps and
//! for the age of signed requests only. Must not know what is stored.

use bulkhead_cell_limits::CLOCKS_AGREE;
use bulkhead_model::Timestamp;
use bulkhead_replica::Replica;
use bulkhead_service::Env;

/// The time of the cell: the median of three or more clocks. With two clocks that differ, or one clock alone that jumped, the time
/// continues from `until_now`. Pure.
pub fn agree(until_now: Option<Timestamp>, own: Timestamp, others: &[Timestamp]) -> Timestamp {
    let mut all: Vec<Timestamp> = others.iter().copied().chain([own]).collect();
    all.sort_unstable();
    if all.len() >= 3 {
        return all[all.len() / 2];
    }
    let far = |other: Timestamp| own.0.abs_diff(other.0) > CLOCKS_AGREE.as_millis().try_into().unwrap_or(u64::MAX);
    match until_now {
        Some(until_now) if far(until_now) || others.iter().any(|other| far(*other)) => until_now,
        Some(_) | None => own,
    }
}

/// Whether a node that has no agreed time yet may trust the clocks it has seen: it is the only voter, another clock agrees with its
/// own, or two others answered, so that the median counts. A node that knows of no group yet is about to join one. Pure.
pub fn is_settled(own: Timestamp, others: &[Timestamp], voters: usize) -> bool {
    let near = |other: &Timestamp| own.0.abs_diff(other.0) <= CLOCKS_AGREE.as_millis().try_into().unwrap_or(u64::MAX);
    voters == 1 || others.len() >= 2 || others.iter().any(near)
}

/// Keeps this node's time equal to the cell's, until the node stops. Until it knows that time, no request is refused for its age.
pub async fn run(replica: Replica, env: Env) {
    let stopping = env.tasks.stopping();
    let mut clocks = replica.clocks();
    let mut until_now = None;
    let mut was_wrong = false;
    if replica.status().members.len() != 1 {
        env.clock.doubt();
    }
    // The nodes tell each other the time in their reports.
    while let Some(Ok(())) = stopping.run_until_cancelled(clocks.changed()).await {
        let own = env.clock.machine();
        let others = clocks.borrow_and_update().clone();
        if until_now.is_none() && !is_settled(own, &others, replica.status().voters.len()) {
            if !others.is_empty() {
                tracing::warn!(
                    ?own,
                    ?others,
                    "the clocks differ and no third one answers: this node does not know the time of the cell"
                );
            }
            env.clock.doubt();
            continue;
        }
        let running = until_now.map(|_| env.clock.wall());
        let agreed = agree(running, own, &others);
        let is_wrong = agreed.0.abs_diff(own.0) > CLOCKS_AGREE.as_millis().try_into().unwrap_or(u64::MAX);
        if is_wrong && !was_wrong {
            tracing::warn!(?own, ?agreed, "this machine's clock is wrong: the time of the cell is used");
        }
        env.clock.agree(agreed);
        until_now = Some(agreed);
        was_wrong = is_wrong;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_750_000_000_000;
    const HOUR: u64 = 3_600_000;

    fn at(offset: i64) -> Timestamp {
        Timestamp(NOW.saturating_add_signed(offset))
    }

    #[test]
    fn one_clock_that_jumps_changes_nothing() {
        let hour = i64::try_from(HOUR).expect("small");
        for jump in [hour, -hour] {
            for (what, until_now, own, others, expected) in [
                ("ours jumps", Some(at(0)), at(jump), vec![at(5), at(-5)], at(if jump > 0 { 5 } else { -5 })),
                ("another's does", Some(at(0)), at(1), vec![at(jump), at(2)], at(if jump > 0 { 2 } else { 1 })),
                ("it is so at start", None, at(jump), vec![at(5), at(-5)], at(if jump > 0 { 5 } else { -5 })),
                ("two are left, and ours jumps", Some(at(0)), at(jump), vec![at(5)], at(0)),
                ("two are left, and the other's does", Some(at(0)), at(3), vec![at(jump)], at(0)),
                ("ours is alone and jumps", Some(at(0)), at(jump), vec![], at(0)),
            ] {
                assert_eq!(agree(until_now, own, &others), expected, "{what}, by {jump}");
            }
        }
    }

    #[test]
    fn a_node_that_starts_takes_its_clock_for_right_when_it_is_alone_or_others_were_heard() {
        let hour = i64::try_from(HOUR).expect("small");
        for (others, members, expected) in [
            (vec![], 1, true),
            (vec![], 0, false),
            (vec![], 3, false),
            (vec![at(hour)], 3, false),
            (vec![at(5)], 3, true),
            (vec![at(hour), at(hour + 5)], 3, true),
        ] {
            assert_eq!(is_settled(at(0), &others, members), expected, "{others:?} of {members}");
        }
    }

    #[test]
    fn a_clock_that_is_nearly_right_is_followed() {
        assert_eq!(agree(Some(at(0)), at(900), &[]), at(900));
        assert_eq!(agree(Some(at(0)), at(900), &[at(-900)]), at(900));
        assert_eq!(agree(None, at(7), &[]), at(7));
    }
}
