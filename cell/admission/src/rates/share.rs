//! A node's share of an account's rate limits. Each node starts with an equal share. In periodic rounds, the nodes
//! report their demand to each other and lend shares to the nodes that receive more of the traffic.
//!
//! The shares of all nodes never sum to more than the whole limit, even if messages are lost or late. A lender uses
//! less from the moment it lends, and a loan ends at the borrower before it ends at the lender. A node that receives no
//! responses keeps its equal share. This module reads no clock; the caller passes the time.
//!
//! - The lender's share is reduced from the time of the loan until `LENT_RATE_RECLAIM_DELAY` has passed.
//! - The borrower's share is increased until `BORROWED_RATE_TTL` after it sent its request, which was before the loan.

use bulkhead_cell_limits::{
    BORROWED_RATE_TTL, LENT_RATE_RECLAIM_DELAY, LOANS_PER_PEER_MAX, RETAINED_RATE_SHARE_DIVISOR,
};
use bulkhead_model::{LimitKind, NodeId};
use bulkhead_s3::CallClass;
use tokio::time::Instant;

/// A fraction of a limit, in millionths.
pub type Share = u32;

/// The whole limit.
pub const FULL_SHARE: Share = 1_000_000;

/// A quantity that is limited per account. The nodes divide each dimension's limit among themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitDimension {
    Reads,
    Writes,
    Lists,
    Deletes,
    BytesIn,
    BytesOut,
    ConcurrentRequests,
}

/// The number of dimensions.
pub const DIMENSION_COUNT: usize = 7;

/// One value for each dimension, in the order of [`LimitDimension::ALL`].
pub type PerDimension = [u32; DIMENSION_COUNT];

impl From<CallClass> for LimitDimension {
    fn from(class: CallClass) -> Self {
        match class {
            CallClass::Read => Self::Reads,
            CallClass::Write => Self::Writes,
            CallClass::List => Self::Lists,
            CallClass::Delete => Self::Deletes,
        }
    }
}

impl LimitDimension {
    /// Every dimension.
    pub const ALL: [Self; DIMENSION_COUNT] = [
        Self::Reads,
        Self::Writes,
        Self::Lists,
        Self::Deletes,
        Self::BytesIn,
        Self::BytesOut,
        Self::ConcurrentRequests,
    ];

    /// Returns the position of this dimension in a [`PerDimension`].
    pub fn index(self) -> usize {
        match self {
            Self::Reads => 0,
            Self::Writes => 1,
            Self::Lists => 2,
            Self::Deletes => 3,
            Self::BytesIn => 4,
            Self::BytesOut => 5,
            Self::ConcurrentRequests => 6,
        }
    }

    /// Returns the account limit that this dimension counts against.
    pub fn limit_kind(self) -> LimitKind {
        match self {
            Self::Reads => LimitKind::ReadRequests,
            Self::Writes => LimitKind::WriteRequests,
            Self::Lists => LimitKind::ListRequests,
            Self::Deletes => LimitKind::DeleteRequests,
            Self::BytesIn => LimitKind::BytesIn,
            Self::BytesOut => LimitKind::BytesOut,
            Self::ConcurrentRequests => LimitKind::ConcurrentRequests,
        }
    }
}

/// Returns each node's share when a limit is divided equally among `node_count` nodes.
pub fn equal_share(node_count: u32) -> Share {
    FULL_SHARE / node_count.max(1)
}

/// Returns the share that a node never lends, so that it can admit an account's first requests before it has borrowed
/// anything.
pub fn min_share(node_count: u32) -> Share {
    equal_share(node_count) / RETAINED_RATE_SHARE_DIVISOR
}

/// Returns the share that is needed to serve 1.5 times `demand`. The margin is needed because demand is reported one
/// round late.
fn needed_share(demand: u32, limit: u64) -> u64 {
    u64::from(FULL_SHARE) * u64::from(demand) * 3 / limit.max(1).saturating_mul(2)
}

/// Returns how much a node with demand `own_demand` should lend to each other node, given their demands. If the needed
/// shares fit within the limit, each node gets its needed share plus an equal part of the remainder, so that traffic
/// can move to any node. Otherwise each node gets the minimum share, and the remainder is divided by demand.
pub fn compute_loans(node_count: u32, own_demand: u32, peer_demands: &[u32], limit: u64) -> Vec<Share> {
    let equal_node_share = u64::from(equal_share(node_count));
    let minimum_share = u64::from(min_share(node_count));
    let total_demand = u64::from(own_demand) + peer_demands.iter().map(|demand| u64::from(*demand)).sum::<u64>();
    if total_demand == 0 {
        return vec![0; peer_demands.len()];
    }

    let total_needed = peer_demands
        .iter()
        .map(|demand| needed_share(*demand, limit))
        .fold(needed_share(own_demand, limit), u64::saturating_add);

    let spare_share_per_node = u64::from(FULL_SHARE)
        .checked_sub(total_needed)
        .map(|total_spare_share| total_spare_share / u64::from(node_count.max(1)));
    let distributable_share = (equal_node_share - minimum_share) * u64::from(node_count.max(1));
    let target_share = |demand: u32| match spare_share_per_node {
        Some(spare_share_per_node) => (needed_share(demand, limit) + spare_share_per_node).max(minimum_share),
        None => minimum_share + distributable_share * u64::from(demand) / total_demand,
    };

    let surplus = equal_node_share.saturating_sub(target_share(own_demand));
    let shortfalls: Vec<u64> =
        peer_demands.iter().map(|demand| target_share(*demand).saturating_sub(equal_node_share)).collect();
    let total_shortfall = shortfalls.iter().sum::<u64>().max(1);
    let loan_for =
        |shortfall: u64| Share::try_from((surplus * shortfall / total_shortfall).min(shortfall)).unwrap_or(0);
    shortfalls.into_iter().map(loan_for).collect()
}

/// A share lent to a peer, or borrowed from one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Loan {
    peer: NodeId,
    amounts: PerDimension,
    expires_at: Instant,
}

/// The loans of one account on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoanLedger {
    /// Loans made to peers. A peer may have several, because a larger earlier loan still reduces this node's share
    /// until it expires.
    lent: Vec<Loan>,
    /// Loans received from peers, at most one per peer.
    borrowed: Vec<Loan>,
}

impl LoanLedger {
    /// Returns this node's current share, including the effect of loans.
    pub fn share(&self, dimension: LimitDimension, node_count: u32, now: Instant) -> Share {
        let borrowed = self.borrowed.iter().filter(|loan| loan.expires_at > now);
        let borrowed_share: Share = borrowed.map(|loan| loan.amounts[dimension.index()]).sum();
        let lent_share = self.total_lent_except(None, dimension, now);
        (equal_share(node_count).saturating_sub(lent_share).max(min_share(node_count)) + borrowed_share).min(FULL_SHARE)
    }

    /// Lends as much of `requested` as is available and returns the amounts lent. The peer may use them from the time
    /// of its request.
    pub fn lend(&mut self, peer: NodeId, requested: PerDimension, node_count: u32, now: Instant) -> PerDimension {
        self.lent.retain(|loan| loan.expires_at > now);
        if self.lent.iter().filter(|loan| loan.peer == peer).count() >= LOANS_PER_PEER_MAX {
            return [0; DIMENSION_COUNT];
        }

        let mut amounts = [0; DIMENSION_COUNT];
        for dimension in LimitDimension::ALL {
            let lent_to_others = self.total_lent_except(Some(peer), dimension, now);
            let lendable_share = (equal_share(node_count) - min_share(node_count)).saturating_sub(lent_to_others);
            amounts[dimension.index()] = requested[dimension.index()].min(lendable_share);
        }

        if amounts != [0; DIMENSION_COUNT] {
            self.lent.push(Loan { peer, amounts, expires_at: now + LENT_RATE_RECLAIM_DELAY });
        }
        amounts
    }

    /// Records the amounts that `peer` lent in response to a request sent at `requested_at`. Replaces the peer's
    /// previous loan.
    pub fn record_borrowed(&mut self, peer: NodeId, amounts: PerDimension, requested_at: Instant) {
        self.borrowed.retain(|loan| loan.peer != peer && loan.expires_at > requested_at);
        if amounts != [0; DIMENSION_COUNT] {
            self.borrowed.push(Loan { peer, amounts, expires_at: requested_at + BORROWED_RATE_TTL });
        }
    }

    /// Whether nothing is lent or borrowed.
    pub fn has_no_active_loans(&self, now: Instant) -> bool {
        self.lent.iter().chain(&self.borrowed).all(|loan| loan.expires_at <= now)
    }

    fn total_lent_except(&self, excluded_peer: Option<NodeId>, dimension: LimitDimension, now: Instant) -> Share {
        let mut largest_by_peer: Vec<(NodeId, Share)> = Vec::new();
        for loan in self.lent.iter().filter(|loan| loan.expires_at > now && Some(loan.peer) != excluded_peer) {
            let amount = loan.amounts[dimension.index()];
            match largest_by_peer.iter_mut().find(|(peer, _)| *peer == loan.peer) {
                Some((_, largest)) => *largest = amount.max(*largest),
                None => largest_by_peer.push((loan.peer, amount)),
            }
        }

        largest_by_peer.into_iter().map(|(_, amount)| amount).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;
    use proptest::prelude::*;
    use std::time::Duration;

    /// Returns the share of each node after every node has made its loans.
    fn shares_after_lending(demands: &[u32], limit: u64) -> Vec<u32> {
        let node_count = demands.len() as u32;
        let mut shares = vec![equal_share(node_count); demands.len()];
        for lender in 0..demands.len() {
            let other_nodes: Vec<usize> = (0..demands.len()).filter(|node| *node != lender).collect();
            let peer_demands: Vec<u32> = other_nodes.iter().map(|node| demands[*node]).collect();
            for (node, amount) in
                other_nodes.iter().zip(compute_loans(node_count, demands[lender], &peer_demands, limit))
            {
                shares[lender] -= amount;
                shares[*node] += amount;
            }
        }

        shares
    }

    #[test]
    fn shares_follow_demand_but_stay_at_or_above_minimum() {
        assert_eq!(shares_in_thousandths(&[0, 0, 0], 100), [333, 333, 333]);
        assert_eq!(shares_in_thousandths(&[50, 50, 50], 100), [333, 333, 333]);
        assert_eq!(shares_in_thousandths(&[100, 0, 0], 100), [933, 33, 33]);
        assert_eq!(shares_in_thousandths(&[300, 100, 0], 100), [708, 258, 33]);
    }

    fn shares_in_thousandths(demands: &[u32], limit: u64) -> Vec<u32> {
        shares_after_lending(demands, limit).into_iter().map(|share| (share + 500) / 1_000).collect()
    }

    #[test]
    fn low_demand_at_one_node_leaves_others_near_equal_share() {
        assert_eq!(shares_in_thousandths(&[5, 0, 0], 100), [383, 308, 308]);
        assert_eq!(shares_in_thousandths(&[40, 0, 0], 100), [733, 133, 133]);
        assert_eq!(shares_in_thousandths(&[20, 20, 20], 100), [333, 333, 333]);
        // The first node needs so much that the others would be left with less than the minimum share, so they keep the
        // minimum share.
        assert_eq!(shares_in_thousandths(&[66, 0, 0], 100), [933, 33, 33]);
    }

    #[test]
    fn loan_ends_at_borrower_before_lender() {
        let now = Clock::system().now();
        let mut lender = LoanLedger::default();
        let mut borrower = LoanLedger::default();
        let lent = lender.lend(NodeId(2), [200_000; DIMENSION_COUNT], 3, now);
        borrower.record_borrowed(NodeId(1), lent, now);

        let shares = |time| {
            let share_of = |ledger: &LoanLedger| ledger.share(LimitDimension::Writes, 3, time);
            (share_of(&lender), share_of(&borrower))
        };

        assert_eq!(shares(now), (133_333, 533_333));
        assert_eq!(shares(now + BORROWED_RATE_TTL), (133_333, 333_333));
        assert_eq!(shares(now + LENT_RATE_RECLAIM_DELAY), (333_333, 333_333));
        assert!(
            lender.has_no_active_loans(now + LENT_RATE_RECLAIM_DELAY)
                && borrower.has_no_active_loans(now + LENT_RATE_RECLAIM_DELAY)
        );
    }

    #[test]
    fn smaller_renewal_frees_share_only_after_original_loan_expires() {
        let now = Clock::system().now();
        let mut lender = LoanLedger::default();
        lender.lend(NodeId(2), [200_000; DIMENSION_COUNT], 3, now);
        let renewed_at = now + Duration::from_secs(1);
        lender.lend(NodeId(2), [1_000; DIMENSION_COUNT], 3, renewed_at);
        assert_eq!(lender.share(LimitDimension::Writes, 3, renewed_at), 133_333);
        assert_eq!(lender.share(LimitDimension::Writes, 3, now + LENT_RATE_RECLAIM_DELAY), 332_333);
    }

    /// An event in a simulated cell of three nodes.
    #[derive(Debug, Clone)]
    enum Step {
        AdvanceTime(u64),
        /// One node requests a loan from another. The response arrives after the given delay, or never.
        RequestLoan {
            from: usize,
            to: usize,
            response_delay_ms: Option<u64>,
        },
        SetDemand {
            node: usize,
            demand: u32,
        },
    }

    fn step_strategy() -> impl Strategy<Value = Step> {
        prop_oneof![
            (1u64..700).prop_map(Step::AdvanceTime),
            (0usize..3, 0usize..3, prop::option::of(0u64..900))
                .prop_map(|(from, to, response_delay_ms)| Step::RequestLoan { from, to, response_delay_ms }),
            (0usize..3, 0u32..1_000).prop_map(|(node, demand)| Step::SetDemand { node, demand }),
        ]
    }

    proptest! {
        #[test]
        fn shares_of_all_nodes_never_exceed_the_limit(
            steps in prop::collection::vec(step_strategy(), 1..200),
            limit in 1u64..4_000,
        ) {
            let mut now = Clock::system().now();
            let mut ledgers = vec![LoanLedger::default(); 3];
            let mut demands = [0u32; 3];
            let mut responses: Vec<(Instant, usize, usize, PerDimension, Instant)> = Vec::new();
            for step in steps {
                match step {
                    Step::AdvanceTime(milliseconds) => now += Duration::from_millis(milliseconds),
                    Step::SetDemand { node, demand } => demands[node] = demand,
                    Step::RequestLoan { from, to, .. } if from == to => {}
                    Step::RequestLoan { from, to, response_delay_ms } => {
                        let other_nodes: Vec<usize> = (0..3).filter(|node| *node != to).collect();
                        let peer_demands: Vec<u32> = other_nodes.iter().map(|node| demands[*node]).collect();
                        let position = other_nodes.iter().position(|node| *node == from).expect("another");
                        let requested = [compute_loans(3, demands[to], &peer_demands, limit)[position]; DIMENSION_COUNT];
                        let lent = ledgers[to].lend(NodeId(from as u64), requested, 3, now);
                        if let Some(delay_ms) = response_delay_ms {
                            responses.push((now + Duration::from_millis(delay_ms), from, to, lent, now));
                        }
                    }
                }
                // Deliver the responses that are due, in the order of their arrival.
                responses.sort_by_key(|response| response.0);
                while responses.first().is_some_and(|response| response.0 <= now) {
                    let (_, from, to, lent, requested_at) = responses.remove(0);
                    ledgers[from].record_borrowed(NodeId(to as u64), lent, requested_at);
                }
                let sum: u64 = ledgers.iter().map(|ledger| u64::from(ledger.share(LimitDimension::Reads, 3, now))).sum();
                prop_assert!(sum <= u64::from(FULL_SHARE), "{sum} at {now:?}: {ledgers:?}");
            }
        }

        #[test]
        fn shares_stay_above_minimum_and_sum_to_at_most_the_limit(
            demands in prop::collection::vec(0u32..1_000_000, 1..12),
            limit in 1u64..20_000_000,
        ) {
            let shares = shares_after_lending(&demands, limit);
            prop_assert!(shares.iter().map(|share| u64::from(*share)).sum::<u64>() <= u64::from(FULL_SHARE));
            prop_assert!(shares.iter().all(|share| *share >= min_share(demands.len() as u32)));
        }
    }
}
