//! Decides whether nodes with a new build have more errors or higher latency than the other nodes of their cell.
//!
//! Both tests are anytime-valid: evaluating them after every request does not raise the false alarm rate. Each computes
//! an e-value, which starts at 1, and rejects the build when that value reaches the inverse of the false alarm rate.

use crate::{
    context::observation::significant_failures,
    limits::rollouts::{
        ERROR_FALSE_ALARM_PROBABILITY, LATENCY_FALSE_ALARM_PROBABILITY, PAIRS_PER_SAMPLE_MAX, SLOWER_BY, SLOWER_FACTOR,
        SUSPICIOUS_EVIDENCE, SUSPICIOUS_REQUESTS_FACTOR,
    },
};
use bulkhead_model::comparison::{HISTOGRAM_BUCKETS, RequestKind, RequestStats, bucket_upper_bound};

/// The requests of one wave so far.
#[derive(Debug, Clone, Default)]
pub struct BuildComparison {
    new: RequestStats,
    old: RequestStats,
    /// The logarithm of the evidence that the new build is slower.
    slowdown_evidence: f64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Worse(String),
    /// More requests are needed. The text describes them.
    Undecided(String),
    Good(String),
}

impl BuildComparison {
    /// Adds the requests of one poll. `peers` are the old nodes whose latency should match that of the new nodes. They
    /// exclude the leader, which is faster.
    pub fn add(&mut self, new: &RequestStats, old: &RequestStats, peers: &RequestStats) {
        self.new.add(new);
        self.old.add(old);
        let mut pairs = 0.0;
        let mut slower_pairs = 0.0;
        for kind in RequestKind::ALL {
            let kind_pairs = new.success_count(kind).min(peers.success_count(kind)) as f64;
            if kind_pairs > 0.0 {
                pairs += kind_pairs;
                slower_pairs += kind_pairs * share_slower(new.latencies(kind), peers.latencies(kind));
            }
        }

        // Add the logarithm of this poll's e-value. By Hoeffding's bound for U-statistics, that e-value has a mean of
        // at most 1 unless most requests are slower.
        if pairs > 0.0 {
            self.slowdown_evidence += pairs.min(PAIRS_PER_SAMPLE_MAX) * (slower_pairs / pairs - 0.5 - 0.125);
        }
    }

    /// Returns the verdict so far. `min_requests` is the number of requests of each kind that the new build must have
    /// served.
    pub fn verdict(&self, min_requests: u64) -> Verdict {
        let new = &self.new;
        let old = &self.old;
        let mut summary = format!("{} of {} requests failed with the new build", new.errors, new.requests());
        let mut errors_evidence = 0.0;
        if old.requests() > 0 {
            summary += &format!(", and {} of {} with the old one", old.errors, old.requests());
            let share = new.requests() as f64 / (new.requests() + old.requests()) as f64;
            errors_evidence = error_evidence(new.errors, old.errors, share);
        }

        let fails_without_baseline = old.requests() == 0 && significant_failures(new.errors, new.requests()).is_some();
        if errors_evidence >= -ERROR_FALSE_ALARM_PROBABILITY.ln() || fails_without_baseline {
            return Verdict::Worse(summary);
        }

        if self.slowdown_evidence >= -LATENCY_FALSE_ALARM_PROBABILITY.ln() {
            let new = median_ms(new);
            let old = median_ms(old);
            return Verdict::Worse(format!(
                "the new build is slower: its median latency is about {new:.0} ms, compared with {old:.0} ms"
            ));
        }

        let is_suspicious = errors_evidence >= SUSPICIOUS_EVIDENCE.ln() || self.slowdown_evidence > 0.0;
        let min_requests = if is_suspicious { min_requests * SUSPICIOUS_REQUESTS_FACTOR } else { min_requests };
        match RequestKind::ALL
            .into_iter()
            .min_by_key(|kind| new.success_count(*kind))
            .filter(|kind| new.success_count(*kind) < min_requests)
        {
            Some(kind) => Verdict::Undecided(format!(
                "{} of {min_requests} {}; {summary}",
                new.success_count(kind),
                kind.plural_name()
            )),
            None => Verdict::Good(summary),
        }
    }
}

/// The logarithm of the evidence that the new nodes have more of the errors than their `share` of the requests (Lindon
/// and Malek 2022): the likelihood ratio, averaged over all greater shares.
fn error_evidence(new_errors: u64, old_errors: u64, share: f64) -> f64 {
    const POINTS: u32 = 1_000;
    if new_errors == 0 {
        return 0.0;
    }

    let ratio = |point: u32| {
        let greater_share = share + (1.0 - share) * (f64::from(point) + 0.5) / f64::from(POINTS);
        new_errors as f64 * (greater_share / share).ln()
            + old_errors as f64 * ((1.0 - greater_share) / (1.0 - share)).ln()
    };

    let ratios: Vec<f64> = (0..POINTS).map(ratio).collect();
    let largest = ratios.iter().copied().fold(f64::MIN, f64::max);
    largest + (ratios.iter().map(|ratio| (ratio - largest).exp()).sum::<f64>() / f64::from(POINTS)).ln()
}

/// Returns the fraction of all pairs of a new and an old request in which the new one is clearly slower. This is the
/// Mann-Whitney U statistic with a tolerance.
fn share_slower(new: &[u64; HISTOGRAM_BUCKETS], old: &[u64; HISTOGRAM_BUCKETS]) -> f64 {
    let is_slower = |new: usize, old: usize| {
        bucket_upper_bound(new - 1) >= bucket_upper_bound(old) * SLOWER_FACTOR + SLOWER_BY.as_secs_f64()
    };
    let faster_count = |new_bucket: usize| {
        (0..new_bucket)
            .filter(|bucket| old[*bucket] > 0 && is_slower(new_bucket, *bucket))
            .map(|bucket| old[bucket])
            .sum::<u64>()
    };

    let used_buckets = (1..HISTOGRAM_BUCKETS).filter(|bucket| new[*bucket] > 0);
    let slower_pairs: f64 = used_buckets.map(|bucket| new[bucket] as f64 * faster_count(bucket) as f64).sum();
    slower_pairs / (new.iter().sum::<u64>() as f64 * old.iter().sum::<u64>() as f64)
}

/// Returns the upper bound of the histogram bucket that contains the median latency, in milliseconds.
fn median_ms(stats: &RequestStats) -> f64 {
    let half = (stats.requests() - stats.errors).div_ceil(2);
    let mut cumulative = 0;
    let buckets_below_median = (0..HISTOGRAM_BUCKETS).take_while(|bucket| {
        cumulative += RequestKind::ALL.iter().map(|kind| stats.latencies(*kind)[*bucket]).sum::<u64>();
        cumulative < half
    });
    bucket_upper_bound(buckets_below_median.count()) * 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Rng;
    use std::time::Duration;

    #[test]
    fn error_threshold_for_one_new_node_of_three_is_as_expected() {
        let errors_to_stop =
            |old| (1..).find(|new| error_evidence(*new, old, 1.0 / 3.0) >= -ERROR_FALSE_ALARM_PROBABILITY.ln());
        assert_eq!([0, 1, 2, 5, 10, 20].map(errors_to_stop), [6, 8, 9, 13, 19, 28].map(Some));
    }

    /// A simulated release in a cell of three nodes. Requests take 2 to 200 ms and fail occasionally, and each node
    /// stalls in one poll out of twenty.
    struct Release {
        requests_per_poll: u64,
        old_fail_one_in: u64,
        new_fail_one_in: u64,
        slower_ms: u64,
    }

    impl Release {
        /// Returns whether the comparison rejects the release. Polls until the wave has enough requests and has been
        /// polled as often as it would be in ten minutes.
        fn is_stopped(&self, seed: u64) -> bool {
            let rng = Rng::from_seed(seed);
            let mut comparison = BuildComparison::default();
            for poll in 1.. {
                let mut node_stats = <[RequestStats; 3]>::default();
                let stalls_ms = [(); 3].map(|()| if rng.below(20) == 0 { 300 } else { 0 });
                for _ in 0..self.requests_per_poll {
                    let node = rng.below(3) as usize;
                    let kind = RequestKind::ALL[rng.below(4) as usize];
                    let (fail_one_in, extra_ms) =
                        if node == 0 { (self.new_fail_one_in, self.slower_ms) } else { (self.old_fail_one_in, 0) };
                    match rng.below(fail_one_in) {
                        0 => node_stats[node].errors += 1,
                        _ => node_stats[node].record(
                            kind,
                            Duration::from_millis(200 / (1 + rng.below(100)) + stalls_ms[node] + extra_ms),
                        ),
                    }
                }

                let [new, peer, mut old] = node_stats;
                old.add(&peer);
                comparison.add(&new, &old, &peer);
                match comparison.verdict(250) {
                    Verdict::Worse(_) => return true,
                    Verdict::Good(_) if poll >= 600 => break,
                    Verdict::Good(_) | Verdict::Undecided(_) => {}
                }
            }

            false
        }
    }

    #[test]
    fn at_most_one_in_a_hundred_harmless_releases_is_stopped() {
        let releases = if std::env::var_os("SIM_LONG").is_some() { 200 } else { 50 };
        for (requests_per_poll, fail_one_in) in [(3, 100), (300, 500)] {
            let harmless =
                Release { requests_per_poll, old_fail_one_in: fail_one_in, new_fail_one_in: fail_one_in, slower_ms: 0 };
            let stopped = (0..releases).filter(|seed| harmless.is_stopped(*seed)).count() as u64;
            println!("{stopped} of {releases} releases with {requests_per_poll} requests for each look were stopped");
            assert!(stopped <= releases / 100, "{stopped} of {releases} with {requests_per_poll} requests per poll");
        }
    }

    #[test]
    fn release_with_2_percent_errors_or_50_ms_slowdown_is_always_stopped() {
        for requests_per_poll in [12, 300] {
            for (new_fail_one_in, slower_ms) in [(50, 0), (5_000, 50)] {
                let bad = Release { requests_per_poll, old_fail_one_in: 5_000, new_fail_one_in, slower_ms };
                assert!((0..50).all(|seed| bad.is_stopped(seed)), "{requests_per_poll} {new_fail_one_in} {slower_ms}");
            }
        }
    }

    #[test]
    fn wave_missing_one_request_kind_is_undecided() {
        let mut comparison = BuildComparison::default();
        let mut stats = RequestStats::default();
        [RequestKind::Write, RequestKind::Read, RequestKind::Delete]
            .into_iter()
            .for_each(|kind| stats.record(kind, Duration::ZERO));
        comparison.add(&stats, &stats, &stats);
        assert!(matches!(comparison.verdict(1), Verdict::Undecided(reason) if reason.starts_with("0 of 1 listings")));
    }
}
