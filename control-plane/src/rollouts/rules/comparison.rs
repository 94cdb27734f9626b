//! Decides whether nodes with a new build have more errors or higher latency than the other nodes of their cell.
//!
//! Both tests are anytime-valid: evaluating them after every request does not raise the false alarm rate. Each computes
//! an e-value, which starts at 1, and rejects the build when that value reaches the inverse of the false alarm rate.

use crate::{
    context::observation::failing,
    limits::rollouts::{
        FALSE_ALARMS_BY_ERRORS, FALSE_ALARMS_BY_LATENCY, PAIRS_PER_LOOK_MAX, SLOWER_BY, SLOWER_TIMES,
        SUSPICIOUS_EVIDENCE, SUSPICIOUS_REQUESTS_TIMES,
    },
};
use bulkhead_model::comparison::{BUCKETS, Kind, Tally, bucket_end};

/// The requests of one wave so far.
#[derive(Debug, Clone, Default)]
pub struct Comparison {
    new: Tally,
    old: Tally,
    /// The logarithm of the evidence that the new build is slower.
    slower: f64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Worse(String),
    /// Names the requests that are still needed.
    Undecided(String),
    Good(String),
}

impl Comparison {
    /// Adds the requests of one moment. `peers` are those old nodes whose latency should be that of the new ones: a leader is faster.
    pub fn add(&mut self, new: &Tally, old: &Tally, peers: &Tally) {
        self.new.add(new);
        self.old.add(old);
        let mut pairs = 0.0;
        let mut slower = 0.0;
        for kind in Kind::ALL {
            let of_kind = new.answered(kind).min(peers.answered(kind)) as f64;
            if of_kind > 0.0 {
                pairs += of_kind;
                slower += of_kind * share_slower(new.latencies(kind), peers.latencies(kind));
            }
        }
        // By Hoeffding's bound for U-statistics, this factor has a mean of at most 1 unless most requests are slower.
        if pairs > 0.0 {
            self.slower += pairs.min(PAIRS_PER_LOOK_MAX) * (slower / pairs - 0.5 - 0.125);
        }
    }

    /// `needed` are the requests of each kind that the new build must have answered.
    pub fn verdict(&self, needed: u64) -> Verdict {
        let new = &self.new;
        let old = &self.old;
        let mut counts = format!("{} of {} requests failed with the new build", new.errors, new.requests());
        let mut errors = 0.0;
        if old.requests() > 0 {
            counts += &format!(", and {} of {} with the old one", old.errors, old.requests());
            let share = new.requests() as f64 / (new.requests() + old.requests()) as f64;
            errors = more_errors(new.errors, old.errors, share);
        }
        let fails_alone = old.requests() == 0 && failing(new.errors, new.requests()).is_some();
        if errors >= -FALSE_ALARMS_BY_ERRORS.ln() || fails_alone {
            return Verdict::Worse(counts);
        }
        if self.slower >= -FALSE_ALARMS_BY_LATENCY.ln() {
            let new = median_ms(new);
            let old = median_ms(old);
            return Verdict::Worse(format!(
                "the new build is slower: its median latency is about {new:.0} ms, compared with {old:.0} ms"
            ));
        }
        let is_suspicious = errors >= SUSPICIOUS_EVIDENCE.ln() || self.slower > 0.0;
        let needed = if is_suspicious { needed * SUSPICIOUS_REQUESTS_TIMES } else { needed };
        match Kind::ALL.into_iter().min_by_key(|kind| new.answered(*kind)).filter(|kind| new.answered(*kind) < needed) {
            Some(kind) => Verdict::Undecided(format!("{} of {needed} {}; {counts}", new.answered(kind), kind.plural())),
            None => Verdict::Good(counts),
        }
    }
}

/// The logarithm of the evidence that the new nodes have more of the errors than their `share` of the requests (Lindon and Malek 2022): the likelihood
/// ratio, averaged over all greater shares.
fn more_errors(new: u64, old: u64, share: f64) -> f64 {
    const POINTS: u32 = 1_000;
    if new == 0 {
        return 0.0;
    }
    let ratio = |point: u32| {
        let greater = share + (1.0 - share) * (f64::from(point) + 0.5) / f64::from(POINTS);
        new as f64 * (greater / share).ln() + old as f64 * ((1.0 - greater) / (1.0 - share)).ln()
    };
    let ratios: Vec<f64> = (0..POINTS).map(ratio).collect();
    let largest = ratios.iter().copied().fold(f64::MIN, f64::max);
    largest + (ratios.iter().map(|ratio| (ratio - largest).exp()).sum::<f64>() / f64::from(POINTS)).ln()
}

/// Mann and Whitney's U with a tolerance: the share of all pairs of a new and an old request in which the new one is clearly slower.
fn share_slower(new: &[u64; BUCKETS], old: &[u64; BUCKETS]) -> f64 {
    let is_slower =
        |new: usize, old: usize| bucket_end(new - 1) >= bucket_end(old) * SLOWER_TIMES + SLOWER_BY.as_secs_f64();
    let faster = |than: usize| {
        (0..than).filter(|bucket| old[*bucket] > 0 && is_slower(than, *bucket)).map(|bucket| old[bucket]).sum::<u64>()
    };
    let used_buckets = (1..BUCKETS).filter(|bucket| new[*bucket] > 0);
    let slower: f64 = used_buckets.map(|bucket| new[bucket] as f64 * faster(bucket) as f64).sum();
    slower / (new.iter().sum::<u64>() as f64 * old.iter().sum::<u64>() as f64)
}

/// The end of the bucket that has the median.
fn median_ms(tally: &Tally) -> f64 {
    let half = (tally.requests() - tally.errors).div_ceil(2);
    let mut seen = 0;
    let below = (0..BUCKETS).take_while(|bucket| {
        seen += Kind::ALL.iter().map(|kind| tally.latencies(*kind)[*bucket]).sum::<u64>();
        seen < half
    });
    bucket_end(below.count()) * 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Rng;
    use std::time::Duration;

    #[test]
    fn with_one_new_node_of_three_so_many_errors_stop_a_build() {
        let stops = |old| (1..).find(|new| more_errors(*new, old, 1.0 / 3.0) >= -FALSE_ALARMS_BY_ERRORS.ln());
        assert_eq!([0, 1, 2, 5, 10, 20].map(stops), [6, 8, 9, 13, 19, 28].map(Some));
    }

    /// A cell of three nodes. Requests take 2 to 200 ms and fail now and then, and each node stalls at one look in twenty.
    struct Release {
        per_look: u64,
        old_fail_one_in: u64,
        new_fail_one_in: u64,
        slower_ms: u64,
    }

    impl Release {
        /// Looks until the wave has its requests, and has had as many looks as ten minutes have.
        fn is_stopped(&self, seed: u64) -> bool {
            let rng = Rng::from_seed(seed);
            let mut comparison = Comparison::default();
            for look in 1.. {
                let mut tallies = <[Tally; 3]>::default();
                let stalls = [(); 3].map(|()| if rng.below(20) == 0 { 300 } else { 0 });
                for _ in 0..self.per_look {
                    let node = rng.below(3) as usize;
                    let kind = Kind::ALL[rng.below(4) as usize];
                    let (fail_one_in, more) =
                        if node == 0 { (self.new_fail_one_in, self.slower_ms) } else { (self.old_fail_one_in, 0) };
                    match rng.below(fail_one_in) {
                        0 => tallies[node].errors += 1,
                        _ => tallies[node]
                            .count(kind, Duration::from_millis(200 / (1 + rng.below(100)) + stalls[node] + more)),
                    }
                }
                let [new, peer, mut old] = tallies;
                old.add(&peer);
                comparison.add(&new, &old, &peer);
                match comparison.verdict(250) {
                    Verdict::Worse(_) => return true,
                    Verdict::Good(_) if look >= 600 => break,
                    Verdict::Good(_) | Verdict::Undecided(_) => {}
                }
            }
            false
        }
    }

    #[test]
    fn at_most_one_in_a_hundred_harmless_releases_is_stopped() {
        let releases = if std::env::var_os("SIM_LONG").is_some() { 200 } else { 50 };
        for (per_look, one_in) in [(3, 100), (300, 500)] {
            let harmless = Release { per_look, old_fail_one_in: one_in, new_fail_one_in: one_in, slower_ms: 0 };
            let stopped = (0..releases).filter(|seed| harmless.is_stopped(*seed)).count() as u64;
            println!("{stopped} of {releases} releases with {per_look} requests for each look were stopped");
            assert!(stopped <= releases / 100, "{stopped} of {releases} with {per_look} requests for each look");
        }
    }

    #[test]
    fn every_release_that_fails_one_request_in_fifty_or_is_50_ms_slower_is_stopped() {
        for per_look in [12, 300] {
            for (new_fail_one_in, slower_ms) in [(50, 0), (5_000, 50)] {
                let bad = Release { per_look, old_fail_one_in: 5_000, new_fail_one_in, slower_ms };
                assert!((0..50).all(|seed| bad.is_stopped(seed)), "{per_look} {new_fail_one_in} {slower_ms}");
            }
        }
    }

    #[test]
    fn a_wave_without_requests_of_one_kind_is_undecided_and_says_so() {
        let mut comparison = Comparison::default();
        let mut tally = Tally::default();
        [Kind::Write, Kind::Read, Kind::Delete].into_iter().for_each(|kind| tally.count(kind, Duration::ZERO));
        comparison.add(&tally, &tally, &tally);
        assert!(matches!(comparison.verdict(1), Verdict::Undecided(why) if why.starts_with("0 of 1 listings")));
    }
}
