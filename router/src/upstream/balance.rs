//! Load balancing: chooses the node of the next try. Pure. Power of two choices, but small writes go to the leader, and an account's reads to the same
//! node while it is not busy.

/// What the choice considers of a node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Candidate {
    /// Its health allows requests.
    pub usable: bool,
    /// Its breaker is not open. It may answer even if it is not usable.
    pub is_alive: bool,
    /// In the account's shuffle shard: one of the nodes that serve it.
    pub in_hand: bool,
    /// Has had a try of this request.
    pub tried: bool,
    pub is_leader: bool,
    /// The account's reads go there, and it is not busy.
    pub has_affinity: bool,
    /// Its breaker is half-open and has room for a trial.
    pub is_on_trial: bool,
    /// Recent latency, seconds.
    pub latency: f64,
    pub in_flight: usize,
}

/// Preferences of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Preference {
    /// Prefers the node that this process is, which needs no connection.
    pub local: bool,
    /// Prefers the leader, which saves a hop.
    pub leader: bool,
    /// Prefers the node of the account's other reads. A node confirms with one message that all reads it has at that moment are current, so more of them
    /// share it.
    pub affinity: bool,
    /// Can be sent again and shows how fast a node is, so it may be a trial of a half-open node.
    pub trial: bool,
    /// Takes any usable node, so that the latency of all stays known.
    pub explore: bool,
}

impl Candidate {
    /// The expected latency with one more request. Unknown nodes look fast, so they get requests and become known.
    fn cost(&self) -> f64 {
        (self.latency + 1e-6) * (self.in_flight as f64 + 1.0)
    }

    /// What makes a node preferable, the most important first. Only the nodes with the highest preference are considered.
    fn preference(&self) -> [bool; 5] {
        [self.usable && self.in_hand, self.usable, self.usable || self.is_alive, !self.tried, !self.is_on_trial]
    }
}

/// The index of the node to try, `None` when there is none. `random` supplies numbers below its argument.
///
/// Prefers the account's own nodes, then other nodes, then nodes without good health, and last those with an open breaker. Among
/// equals it prefers those that have not been tried.
pub fn choose(candidates: &[Candidate], wish: Preference, random: impl Fn(u64) -> u64) -> Option<usize> {
    // By cost alone, a node that was slow would never be tried again.
    let on_trial = || candidates.iter().position(|c| c.is_on_trial && c.usable && !c.tried && c.in_hand);
    if wish.trial
        && let Some(index) = on_trial()
    {
        return Some(index);
    }
    let best = candidates.iter().map(Candidate::preference).max()?;
    let pool: Vec<usize> = (0..candidates.len()).filter(|&index| candidates[index].preference() == best).collect();
    let draw = |size: usize| usize::try_from(random(size as u64)).ok();
    if wish.explore {
        return pool.get(draw(pool.len())?).copied();
    }
    let is_preferred = |node: &Candidate| (wish.leader && node.is_leader) || (wish.affinity && node.has_affinity);
    if let Some(preferred) = pool.iter().find(|&&index| is_preferred(&candidates[index])) {
        return Some(*preferred);
    }
    let first = draw(pool.len())?;
    // Drawn from the others, so that the two differ if there are two nodes.
    let second = if pool.len() > 1 { (first + 1 + draw(pool.len() - 1)?) % pool.len() } else { first };
    let first = *pool.get(first)?;
    let second = *pool.get(second)?;
    Some(if candidates[second].cost() < candidates[first].cost() { second } else { first })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Rng;
    use proptest::prelude::*;

    const FREE: Candidate = Candidate {
        usable: true,
        is_alive: true,
        in_hand: true,
        tried: false,
        is_leader: false,
        has_affinity: false,
        is_on_trial: false,
        latency: 0.001,
        in_flight: 0,
    };

    fn chosen(candidates: &[Candidate], leader: bool) -> Vec<usize> {
        let wish = Preference { leader, ..Preference::default() };
        let rng = Rng::from_seed(1);
        let mut seen: Vec<usize> =
            (0..200).filter_map(|_| choose(candidates, wish, |bound| rng.below(bound))).collect();
        seen.sort_unstable();
        seen.dedup();
        seen
    }

    #[test]
    fn preferences_in_order() {
        let leader = Candidate { is_leader: true, ..FREE };
        let tried = Candidate { tried: true, ..FREE };
        let alone = Candidate { usable: false, ..FREE };
        let busy = Candidate { in_flight: 50, ..FREE };
        let slow = Candidate { latency: 1.0, ..FREE };
        let silent = Candidate { usable: false, in_flight: 9, ..FREE };
        let dead = Candidate { usable: false, is_alive: false, ..FREE };
        let others = Candidate { in_hand: false, ..FREE };
        let on_trial = Candidate { is_on_trial: true, ..FREE };
        for (candidates, prefer_leader, expected) in [
            (vec![], false, vec![]),
            (vec![FREE], false, vec![0]),
            (vec![FREE, FREE, FREE], false, vec![0, 1, 2]),
            (vec![FREE, leader, FREE], true, vec![1]),
            (vec![FREE, Candidate { tried: true, ..leader }, FREE], true, vec![0, 2]),
            (vec![FREE, Candidate { usable: false, ..leader }, FREE], true, vec![0, 2]),
            (vec![tried, FREE, alone], false, vec![1]),
            (vec![tried, alone], false, vec![0]),
            (vec![alone, alone], false, vec![0, 1]),
            (vec![FREE, busy], false, vec![0]),
            (vec![slow, FREE], false, vec![1]),
            (vec![dead, silent, dead], false, vec![1]),
            (vec![dead, Candidate { tried: true, ..silent }, silent], false, vec![2]),
            (vec![dead, Candidate { tried: true, ..silent }], false, vec![1]),
            (vec![dead, dead], false, vec![0, 1]),
            (vec![on_trial, FREE], false, vec![1]),
            (vec![on_trial, tried], false, vec![0]),
            (vec![others, FREE, others], false, vec![1]),
            (vec![others, tried, others], false, vec![1]),
            (vec![others, silent, others], false, vec![0, 2]),
        ] {
            assert_eq!(chosen(&candidates, prefer_leader), expected, "{candidates:?}");
        }
    }

    #[test]
    fn reads_go_to_the_node_of_their_account_if_it_can_take_them() {
        let affine = Candidate { has_affinity: true, in_flight: 9, ..FREE };
        let read = Preference { affinity: true, ..Preference::default() };
        let pick = |candidates: &[Candidate], wish| choose(candidates, wish, |_| 0);
        assert_eq!(pick(&[FREE, FREE, affine], read), Some(2));
        assert_eq!(pick(&[FREE, FREE, affine], Preference::default()), Some(0));
        assert_eq!(pick(&[FREE, FREE, Candidate { tried: true, ..affine }], read), Some(0));
        assert_eq!(pick(&[FREE, FREE, Candidate { usable: false, ..affine }], read), Some(0));
        assert_eq!(pick(&[FREE, FREE, affine], Preference { explore: true, ..read }), Some(0), "others stay known");
    }

    #[test]
    fn a_node_on_trial_is_tried_by_requests_that_can_be_sent_again() {
        let on_trial = Candidate { is_on_trial: true, latency: 9.0, ..FREE };
        let pick =
            |trial, candidates: &[Candidate]| choose(candidates, Preference { trial, ..Preference::default() }, |_| 0);
        assert_eq!(pick(true, &[FREE, FREE, on_trial]), Some(2));
        assert_eq!(pick(false, &[FREE, FREE, on_trial]), Some(0));
        assert_eq!(pick(true, &[FREE, FREE, Candidate { tried: true, ..on_trial }]), Some(0));
        assert_eq!(pick(true, &[FREE, FREE, Candidate { usable: false, ..on_trial }]), Some(0));
    }

    #[test]
    fn the_worst_of_three_is_chosen_by_none_but_those_who_explore() {
        let worst = Candidate { latency: 9.0, ..FREE };
        assert_eq!(chosen(&[FREE, worst, FREE], false), [0, 2]);
        let explore = Preference { explore: true, ..Preference::default() };
        assert_eq!(choose(&[FREE, worst, FREE], explore, |_| 1), Some(1));
    }

    proptest! {
        #[test]
        fn there_is_always_a_choice_when_there_is_a_node(
            flags in proptest::collection::vec((any::<bool>(), any::<bool>(), any::<bool>(), 0_usize..9), 1..9),
            leader: bool,
            affinity: bool,
            trial: bool,
            explore: bool,
            seed: u64,
        ) {
            let candidates: Vec<Candidate> = flags
                .into_iter()
                .map(|(usable, tried, is_leader, in_flight)| Candidate {
                    usable,
                    is_alive: usable || in_flight % 2 == 0,
                    in_hand: in_flight % 4 < 2,
                    tried,
                    is_leader,
                    has_affinity: in_flight % 5 == 0,
                    is_on_trial: in_flight % 3 == 0,
                    in_flight,
                    latency: 0.01,
                })
                .collect();
            let rng = Rng::from_seed(seed);
            let wish = Preference { local: false, leader, affinity, trial, explore };
            let index = choose(&candidates, wish, |bound| rng.below(bound)).expect("a node");
            let best = candidates.iter().map(Candidate::preference).max().expect("a node");
            let on_trial = candidates[index].is_on_trial && candidates[index].usable && !candidates[index].tried;
            prop_assert!(candidates[index].preference() == best || (trial && on_trial && candidates[index].in_hand));
        }
    }
}
