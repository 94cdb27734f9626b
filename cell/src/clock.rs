//! The cell's time: the time on which most of its nodes' clocks agree, so that a jump of one clock has no effect.
//!
//! Between comparisons with the other nodes' clocks, this node's time advances by its monotonic clock. A jump of most
//! clocks moves the cell's time, and is caught by the [trusted time](bulkhead_model::clock). This module must not
//! depend on stored data.

use bulkhead_cell_limits::CLOCK_SKEW_MAX;
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{PeerClockReading, Replica};
use bulkhead_service::Env;
use std::time::Duration;
use tokio::time::Instant;

/// Estimates what a peer's clock shows `now`. The clock has advanced since it was read, by at most the time since the
/// request. Of the possible times, this returns the one closest to `local_time`, so that a slow round of status reports
/// does not set back the time of a cell whose clocks agree.
fn current_peer_time(reading: &PeerClockReading, local_time: Timestamp, now: Instant) -> Timestamp {
    // The extra millisecond makes up for rounding down the reading.
    let age_max = now.saturating_duration_since(reading.requested_at) + Duration::from_millis(1);
    local_time.clamp(reading.time, reading.time.plus(age_max))
}

/// Returns the cell's time. With three or more clocks, that is their median. With fewer, it is `local_time`, unless
/// that differs too much from the peer's clock or from `previous_time`; in that case it is `previous_time`.
/// `previous_time` is the last agreed time, advanced by the monotonic clock since then.
pub fn agreed_time(previous_time: Option<Timestamp>, local_time: Timestamp, peer_times: &[Timestamp]) -> Timestamp {
    let mut times: Vec<Timestamp> = peer_times.iter().copied().chain([local_time]).collect();
    times.sort_unstable();
    if times.len() >= 3 {
        return times[times.len() / 2];
    }

    let is_skewed =
        |other: Timestamp| local_time.0.abs_diff(other.0) > CLOCK_SKEW_MAX.as_millis().try_into().unwrap_or(u64::MAX);
    match previous_time {
        Some(previous_time) if is_skewed(previous_time) || peer_times.iter().any(|other| is_skewed(*other)) => {
            previous_time
        }
        Some(_) | None => local_time,
    }
}

/// Whether a node that has no agreed time yet has enough clock readings to compute one. It has if it is the only voter,
/// if another clock agrees with its own, or if two other nodes have reported, so that there is a median. `voter_count`
/// is zero for a node that has yet to join its Raft group, and such a node must wait for its peers.
pub fn can_trust_clocks(local_time: Timestamp, peer_times: &[Timestamp], voter_count: usize) -> bool {
    let is_within_skew_limit =
        |other: &Timestamp| local_time.0.abs_diff(other.0) <= CLOCK_SKEW_MAX.as_millis().try_into().unwrap_or(u64::MAX);
    voter_count == 1 || peer_times.len() >= 2 || peer_times.iter().any(is_within_skew_limit)
}

/// Keeps this node's time equal to the cell's time until the node stops. Until the cell's time is known, the clock is
/// marked as unconfirmed, so that clients are not told that their signatures have expired.
pub async fn run(replica: Replica, env: Env) {
    let stop_token = env.tasks.stop_token();
    let mut peer_clocks = replica.watch_peer_clocks();
    let mut last_agreed_time = None;
    let mut was_local_clock_skewed = false;
    if replica.status().members.len() != 1 {
        env.clock.mark_unconfirmed();
    }

    // The nodes exchange their clock readings in their status reports.
    while let Some(Ok(())) = stop_token.run_until_cancelled(peer_clocks.changed()).await {
        let local_time = env.clock.machine_time();
        let now = env.clock.now();
        let peer_times: Vec<Timestamp> =
            peer_clocks.borrow_and_update().iter().map(|reading| current_peer_time(reading, local_time, now)).collect();
        if last_agreed_time.is_none() && !can_trust_clocks(local_time, &peer_times, replica.status().voters.len()) {
            if !peer_times.is_empty() {
                tracing::warn!(
                    own = ?local_time,
                    others = ?peer_times,
                    "the clocks differ and no third one answers: this node does not know the time of the cell"
                );
            }

            env.clock.mark_unconfirmed();
            continue;
        }

        let extrapolated_time = last_agreed_time.map(|_| env.clock.unchecked_time());
        let cell_time = agreed_time(extrapolated_time, local_time, &peer_times);
        let is_local_clock_skewed =
            cell_time.0.abs_diff(local_time.0) > CLOCK_SKEW_MAX.as_millis().try_into().unwrap_or(u64::MAX);
        if is_local_clock_skewed && !was_local_clock_skewed {
            tracing::warn!(own = ?local_time, agreed = ?cell_time, "this machine's clock is wrong: the time of the \
                cell is used");
        }

        env.clock.set_agreed_time(cell_time);
        last_agreed_time = Some(cell_time);
        was_local_clock_skewed = is_local_clock_skewed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_750_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    fn now_plus_ms(offset_ms: i64) -> Timestamp {
        Timestamp(NOW_MS.saturating_add_signed(offset_ms))
    }

    #[test]
    fn jump_of_one_nodes_clock_does_not_change_cell_time() {
        let hour_ms = i64::try_from(HOUR_MS).expect("small");
        for jump_ms in [hour_ms, -hour_ms] {
            for (case, previous_time, local_time, peer_times, expected) in [
                (
                    "ours jumps",
                    Some(now_plus_ms(0)),
                    now_plus_ms(jump_ms),
                    vec![now_plus_ms(5), now_plus_ms(-5)],
                    now_plus_ms(if jump_ms > 0 { 5 } else { -5 }),
                ),
                (
                    "another's does",
                    Some(now_plus_ms(0)),
                    now_plus_ms(1),
                    vec![now_plus_ms(jump_ms), now_plus_ms(2)],
                    now_plus_ms(if jump_ms > 0 { 2 } else { 1 }),
                ),
                (
                    "it is so at start",
                    None,
                    now_plus_ms(jump_ms),
                    vec![now_plus_ms(5), now_plus_ms(-5)],
                    now_plus_ms(if jump_ms > 0 { 5 } else { -5 }),
                ),
                (
                    "two are left, and ours jumps",
                    Some(now_plus_ms(0)),
                    now_plus_ms(jump_ms),
                    vec![now_plus_ms(5)],
                    now_plus_ms(0),
                ),
                (
                    "two are left, and the other's does",
                    Some(now_plus_ms(0)),
                    now_plus_ms(3),
                    vec![now_plus_ms(jump_ms)],
                    now_plus_ms(0),
                ),
                ("ours is alone and jumps", Some(now_plus_ms(0)), now_plus_ms(jump_ms), vec![], now_plus_ms(0)),
            ] {
                assert_eq!(agreed_time(previous_time, local_time, &peer_times), expected, "{case}, by {jump_ms}");
            }
        }
    }

    #[test]
    fn slow_status_reports_do_not_set_back_cell_time() {
        // Two peers responded at once, and the round then waited 500 ms for a hung node.
        let requested_at = Env::system().clock.now();
        let now = requested_at + Duration::from_millis(500);
        let readings = [1, 2].map(|offset_ms| PeerClockReading { time: now_plus_ms(offset_ms), requested_at });
        let cell_time = |local_time| {
            agreed_time(None, local_time, &readings.map(|reading| current_peer_time(&reading, local_time, now)))
        };

        assert_eq!(cell_time(now_plus_ms(500)), now_plus_ms(500));
        assert_eq!(cell_time(Timestamp(NOW_MS + HOUR_MS)), now_plus_ms(503), "our clock is an hour ahead");
        assert_eq!(cell_time(Timestamp(NOW_MS - HOUR_MS)), now_plus_ms(1), "our clock is an hour behind");
    }

    #[test]
    fn starting_node_trusts_clocks_if_alone_or_confirmed_by_peers() {
        let hour_ms = i64::try_from(HOUR_MS).expect("small");
        for (peer_times, voter_count, expected) in [
            (vec![], 1, true),
            (vec![], 0, false),
            (vec![], 3, false),
            (vec![now_plus_ms(hour_ms)], 3, false),
            (vec![now_plus_ms(5)], 3, true),
            (vec![now_plus_ms(hour_ms), now_plus_ms(hour_ms + 5)], 3, true),
        ] {
            assert_eq!(
                can_trust_clocks(now_plus_ms(0), &peer_times, voter_count),
                expected,
                "peer times {peer_times:?}, {voter_count} voters"
            );
        }
    }

    #[test]
    fn local_clock_is_used_within_tolerance() {
        assert_eq!(agreed_time(Some(now_plus_ms(0)), now_plus_ms(900), &[]), now_plus_ms(900));
        assert_eq!(agreed_time(Some(now_plus_ms(0)), now_plus_ms(900), &[now_plus_ms(-900)]), now_plus_ms(900));
        assert_eq!(agreed_time(None, now_plus_ms(7), &[]), now_plus_ms(7));
    }
}
