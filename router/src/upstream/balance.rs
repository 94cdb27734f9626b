//! Load balancing: a pure function chooses the node for the next attempt. It picks the less loaded of two random nodes
//! ("power of two choices"), except that small writes go to the leader, and an account's reads go to the same node
//! while that node is not busy.

/// The properties of a node that affect the choice.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Candidate {
    /// The node is healthy enough to receive requests.
    pub is_usable: bool,
    /// The node's circuit breaker is closed or half-open. Such a node may still respond even if it is not usable.
    pub is_breaker_not_open: bool,
    /// The node is in the account's shuffle shard, the subset of nodes that serves the account.
    pub is_in_shuffle_shard: bool,
    /// This request has already been tried on the node.
    pub was_tried: bool,
    pub is_leader: bool,
    /// The node is the preferred one for the account's reads, and is not busy.
    pub is_affinity_node: bool,
    /// The node's breaker is half-open and admits another trial request.
    pub admits_breaker_trial: bool,
    /// Recent latency in seconds.
    pub latency_seconds: f64,
    pub in_flight: usize,
}

/// A request's preferences for the choice of node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodePreference {
    /// Whether to prefer the node in this process, which needs no connection.
    pub prefers_local: bool,
    /// Whether to prefer the Raft leader, which saves a hop.
    pub prefers_leader: bool,
    /// Whether to prefer the node that serves the account's other reads. One Raft message confirms that all of a node's
    /// pending reads are up to date, so concentrating reads on one node reduces the number of messages.
    pub prefers_affinity_node: bool,
    /// Whether the request may serve as a trial for a node whose circuit breaker is half-open. It must be safe to retry
    /// and have a representative latency.
    pub allows_breaker_trial: bool,
    /// Whether to pick a usable node at random, regardless of its load, so that all nodes receive requests and their
    /// latency estimates stay current.
    pub picks_at_random: bool,
}

impl Candidate {
    /// The expected latency with one more request. Nodes without latency samples appear fast, so they get requests and
    /// their latency is measured.
    fn expected_latency(&self) -> f64 {
        (self.latency_seconds + 1e-6) * (self.in_flight as f64 + 1.0)
    }

    /// Returns the node's ranking criteria, the most important first. Only the nodes with the highest ranking are
    /// considered.
    fn rank(&self) -> [bool; 5] {
        [
            self.is_usable && self.is_in_shuffle_shard,
            self.is_usable,
            self.is_usable || self.is_breaker_not_open,
            !self.was_tried,
            !self.admits_breaker_trial,
        ]
    }
}

/// Returns the index of the node to try, or `None` if there are no nodes. `random` returns a number below its argument.
///
/// Prefers the nodes of the account's shuffle shard, then other nodes, then unhealthy nodes, and last those with an
/// open breaker. Among equals it prefers those that have not been tried.
pub fn choose(candidates: &[Candidate], preference: NodePreference, random: impl Fn(u64) -> u64) -> Option<usize> {
    // Check nodes with a half-open breaker first. If the choice were based only on expected latency, a node that was
    // once slow would never be tried again.
    let find_half_open = || {
        candidates.iter().position(|c| c.admits_breaker_trial && c.is_usable && !c.was_tried && c.is_in_shuffle_shard)
    };
    if preference.allows_breaker_trial
        && let Some(index) = find_half_open()
    {
        return Some(index);
    }

    let best_rank = candidates.iter().map(Candidate::rank).max()?;
    let best_ranked: Vec<usize> =
        (0..candidates.len()).filter(|&index| candidates[index].rank() == best_rank).collect();
    let random_index = |size: usize| usize::try_from(random(size as u64)).ok();
    if preference.picks_at_random {
        return best_ranked.get(random_index(best_ranked.len())?).copied();
    }

    let is_preferred = |node: &Candidate| {
        (preference.prefers_leader && node.is_leader) || (preference.prefers_affinity_node && node.is_affinity_node)
    };
    if let Some(preferred) = best_ranked.iter().find(|&&index| is_preferred(&candidates[index])) {
        return Some(*preferred);
    }

    let first = random_index(best_ranked.len())?;
    // The second node is drawn from the remaining ones, so that the two differ if more than one node has the best rank.
    let second = if best_ranked.len() > 1 {
        (first + 1 + random_index(best_ranked.len() - 1)?) % best_ranked.len()
    } else {
        first
    };
    let first = *best_ranked.get(first)?;
    let second = *best_ranked.get(second)?;
    Some(if candidates[second].expected_latency() < candidates[first].expected_latency() { second } else { first })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Rng;
    use proptest::prelude::*;

    const IDLE: Candidate = Candidate {
        is_usable: true,
        is_breaker_not_open: true,
        is_in_shuffle_shard: true,
        was_tried: false,
        is_leader: false,
        is_affinity_node: false,
        admits_breaker_trial: false,
        latency_seconds: 0.001,
        in_flight: 0,
    };

    fn chosen_indices(candidates: &[Candidate], prefers_leader: bool) -> Vec<usize> {
        let preference = NodePreference { prefers_leader, ..NodePreference::default() };
        let rng = Rng::from_seed(1);
        let mut indices: Vec<usize> =
            (0..200).filter_map(|_| choose(candidates, preference, |bound| rng.below(bound))).collect();
        indices.sort_unstable();
        indices.dedup();
        indices
    }

    #[test]
    fn preferences_apply_in_priority_order() {
        let leader = Candidate { is_leader: true, ..IDLE };
        let tried = Candidate { was_tried: true, ..IDLE };
        let unusable = Candidate { is_usable: false, ..IDLE };
        let busy = Candidate { in_flight: 50, ..IDLE };
        let slow = Candidate { latency_seconds: 1.0, ..IDLE };
        let unresponsive = Candidate { is_usable: false, in_flight: 9, ..IDLE };
        let dead = Candidate { is_usable: false, is_breaker_not_open: false, ..IDLE };
        let outside_shuffle_shard = Candidate { is_in_shuffle_shard: false, ..IDLE };
        let half_open = Candidate { admits_breaker_trial: true, ..IDLE };

        for (candidates, prefer_leader, expected) in [
            (vec![], false, vec![]),
            (vec![IDLE], false, vec![0]),
            (vec![IDLE, IDLE, IDLE], false, vec![0, 1, 2]),
            (vec![IDLE, leader, IDLE], true, vec![1]),
            (vec![IDLE, Candidate { was_tried: true, ..leader }, IDLE], true, vec![0, 2]),
            (vec![IDLE, Candidate { is_usable: false, ..leader }, IDLE], true, vec![0, 2]),
            (vec![tried, IDLE, unusable], false, vec![1]),
            (vec![tried, unusable], false, vec![0]),
            (vec![unusable, unusable], false, vec![0, 1]),
            (vec![IDLE, busy], false, vec![0]),
            (vec![slow, IDLE], false, vec![1]),
            (vec![dead, unresponsive, dead], false, vec![1]),
            (vec![dead, Candidate { was_tried: true, ..unresponsive }, unresponsive], false, vec![2]),
            (vec![dead, Candidate { was_tried: true, ..unresponsive }], false, vec![1]),
            (vec![dead, dead], false, vec![0, 1]),
            (vec![half_open, IDLE], false, vec![1]),
            (vec![half_open, tried], false, vec![0]),
            (vec![outside_shuffle_shard, IDLE, outside_shuffle_shard], false, vec![1]),
            (vec![outside_shuffle_shard, tried, outside_shuffle_shard], false, vec![1]),
            (vec![outside_shuffle_shard, unresponsive, outside_shuffle_shard], false, vec![0, 2]),
        ] {
            assert_eq!(chosen_indices(&candidates, prefer_leader), expected, "{candidates:?}");
        }
    }

    #[test]
    fn reads_prefer_affinity_node_when_usable() {
        let affinity_node = Candidate { is_affinity_node: true, in_flight: 9, ..IDLE };
        let read_preference = NodePreference { prefers_affinity_node: true, ..NodePreference::default() };
        let pick = |candidates: &[Candidate], preference| choose(candidates, preference, |_| 0);
        assert_eq!(pick(&[IDLE, IDLE, affinity_node], read_preference), Some(2));
        assert_eq!(pick(&[IDLE, IDLE, affinity_node], NodePreference::default()), Some(0));
        assert_eq!(pick(&[IDLE, IDLE, Candidate { was_tried: true, ..affinity_node }], read_preference), Some(0));
        assert_eq!(pick(&[IDLE, IDLE, Candidate { is_usable: false, ..affinity_node }], read_preference), Some(0));

        assert_eq!(
            pick(&[IDLE, IDLE, affinity_node], NodePreference { picks_at_random: true, ..read_preference }),
            Some(0),
            "a random pick ignores affinity, so that other nodes are sampled"
        );
    }

    #[test]
    fn half_open_node_gets_only_requests_allowed_as_trials() {
        let half_open = Candidate { admits_breaker_trial: true, latency_seconds: 9.0, ..IDLE };
        let pick = |allows_breaker_trial, candidates: &[Candidate]| {
            choose(candidates, NodePreference { allows_breaker_trial, ..NodePreference::default() }, |_| 0)
        };
        assert_eq!(pick(true, &[IDLE, IDLE, half_open]), Some(2));
        assert_eq!(pick(false, &[IDLE, IDLE, half_open]), Some(0));
        assert_eq!(pick(true, &[IDLE, IDLE, Candidate { was_tried: true, ..half_open }]), Some(0));
        assert_eq!(pick(true, &[IDLE, IDLE, Candidate { is_usable: false, ..half_open }]), Some(0));
    }

    #[test]
    fn slowest_of_three_is_chosen_only_by_random_pick() {
        let worst = Candidate { latency_seconds: 9.0, ..IDLE };
        assert_eq!(chosen_indices(&[IDLE, worst, IDLE], false), [0, 2]);
        let random_preference = NodePreference { picks_at_random: true, ..NodePreference::default() };
        assert_eq!(choose(&[IDLE, worst, IDLE], random_preference, |_| 1), Some(1));
    }

    proptest! {
        #[test]
        fn choose_always_returns_a_node_if_any_exist(
            flags in proptest::collection::vec((any::<bool>(), any::<bool>(), any::<bool>(), 0_usize..9), 1..9),
            leader: bool,
            affinity: bool,
            trial: bool,
            explore: bool,
            seed: u64,
        ) {
            let candidates: Vec<Candidate> = flags
                .into_iter()
                .map(|(is_usable, was_tried, is_leader, in_flight)| Candidate {
                    is_usable,
                    is_breaker_not_open: is_usable || in_flight % 2 == 0,
                    is_in_shuffle_shard: in_flight % 4 < 2,
                    was_tried,
                    is_leader,
                    is_affinity_node: in_flight % 5 == 0,
                    admits_breaker_trial: in_flight % 3 == 0,
                    in_flight,
                    latency_seconds: 0.01,
                })
                .collect();
            let rng = Rng::from_seed(seed);
            let preference = NodePreference { prefers_local: false, prefers_leader: leader, prefers_affinity_node: affinity, allows_breaker_trial: trial, picks_at_random: explore };
            let index = choose(&candidates, preference, |bound| rng.below(bound)).expect("a node");
            let best_rank = candidates.iter().map(Candidate::rank).max().expect("a node");
            let half_open = candidates[index].admits_breaker_trial && candidates[index].is_usable && !candidates[index].was_tried;
            prop_assert!(candidates[index].rank() == best_rank || (trial && half_open && candidates[index].is_in_shuffle_shard));
        }
    }
}
