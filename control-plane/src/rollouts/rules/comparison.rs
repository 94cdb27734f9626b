//! Decides whether nodes with a new build have more errors or higher latency than the other nodes of their cell.
//!
//! The statistical tests for errors and for latency can be evaluated after every request without raising the false
//! alarm rate (they are "anytime-valid"). Each computes an *e-value*, a measure of evidence that starts at 1, and
//! rejects the build when that value reaches the inverse of the false alarm rate.

use crate::{
    context::observation::failures_if_above_threshold,
    limits::rollouts::{
        ERROR_FALSE_ALARM_PROBABILITY, LATENCY_FALSE_ALARM_PROBABILITY, LATENCY_SAMPLE_WEIGHT_MAX,
        SLOWDOWN_DURATION_MIN, SLOWDOWN_FACTOR_MIN, SUSPECTED_REGRESSION_REQUEST_FACTOR,
        SUSPECTED_REGRESSION_THRESHOLD,
    },
};
use bulkhead_model::request_stats::{HISTOGRAM_BUCKETS, RequestKind, RequestStats, bucket_upper_bound};

/// The request statistics of the new and the old build that have been collected during one wave.
#[derive(Debug, Clone, Default)]
pub struct BuildComparison {
    new_build_stats: RequestStats,
    old_build_stats: RequestStats,
    /// The logarithm of the e-value for the hypothesis that the new build is slower.
    log_latency_e_value: f64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Regression(String),
    /// There is no verdict yet. The text describes what is still needed, such as more requests.
    Undecided(String),
    Good(String),
}

impl BuildComparison {
    /// Adds the statistics of the requests since the last call. Latency is compared only with `old_followers`, the
    /// nodes with the old build other than the Raft leader, because the leader is faster.
    pub fn add(&mut self, new: &RequestStats, old: &RequestStats, old_followers: &RequestStats) {
        self.new_build_stats.add(new);
        self.old_build_stats.add(old);
        let mut pairs = 0.0;
        let mut slower_pairs = 0.0;
        for kind in RequestKind::ALL {
            let kind_pairs = new.success_count(kind).min(old_followers.success_count(kind)) as f64;
            if kind_pairs > 0.0 {
                pairs += kind_pairs;
                slower_pairs += kind_pairs * slower_pair_fraction(new.latencies(kind), old_followers.latencies(kind));
            }
        }

        // Add the logarithm of the e-value of these requests. By Hoeffding's bound for U-statistics, that e-value has a
        // mean of at most 1 unless the new build is slower in most pairs of requests.
        if pairs > 0.0 {
            self.log_latency_e_value += pairs.min(LATENCY_SAMPLE_WEIGHT_MAX) * (slower_pairs / pairs - 0.5 - 0.125);
        }
    }

    /// Returns the verdict so far. `min_requests` is the number of requests of each kind that the new build must have
    /// served.
    pub fn verdict(&self, min_requests: u64) -> Verdict {
        let new = &self.new_build_stats;
        let old = &self.old_build_stats;
        let mut summary = format!("{} of {} requests failed with the new build", new.errors, new.request_count());
        let mut log_errors_e_value = 0.0;
        if old.request_count() > 0 {
            summary += &format!(", and {} of {} with the old one", old.errors, old.request_count());
            let share = new.request_count() as f64 / (new.request_count() + old.request_count()) as f64;
            log_errors_e_value = log_error_e_value(new.errors, old.errors, share);
        }

        let fails_without_baseline =
            old.request_count() == 0 && failures_if_above_threshold(new.errors, new.request_count()).is_some();
        if log_errors_e_value >= -ERROR_FALSE_ALARM_PROBABILITY.ln() || fails_without_baseline {
            return Verdict::Regression(summary);
        }

        if self.log_latency_e_value >= -LATENCY_FALSE_ALARM_PROBABILITY.ln() {
            let new = median_ms(new);
            let old = median_ms(old);
            return Verdict::Regression(format!(
                "the new build is slower: its median latency is about {new:.0} ms, compared with {old:.0} ms"
            ));
        }

        let is_regression_suspected =
            log_errors_e_value >= SUSPECTED_REGRESSION_THRESHOLD.ln() || self.log_latency_e_value > 0.0;
        let min_requests =
            if is_regression_suspected { min_requests * SUSPECTED_REGRESSION_REQUEST_FACTOR } else { min_requests };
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

/// Returns the logarithm of the e-value for the hypothesis that the nodes with the new build have a larger fraction of
/// the errors than `share`, their fraction of the requests (Lindon and Malek 2022). The e-value is the likelihood
/// ratio, averaged over all larger fractions.
fn log_error_e_value(new_errors: u64, old_errors: u64, share: f64) -> f64 {
    const INTEGRATION_POINTS: u32 = 1_000;
    if new_errors == 0 {
        return 0.0;
    }

    let log_ratio = |point: u32| {
        let greater_share = share + (1.0 - share) * (f64::from(point) + 0.5) / f64::from(INTEGRATION_POINTS);
        new_errors as f64 * (greater_share / share).ln()
            + old_errors as f64 * ((1.0 - greater_share) / (1.0 - share)).ln()
    };

    let log_ratios: Vec<f64> = (0..INTEGRATION_POINTS).map(log_ratio).collect();
    let largest = log_ratios.iter().copied().fold(f64::MIN, f64::max);
    largest
        + (log_ratios.iter().map(|log_ratio| (log_ratio - largest).exp()).sum::<f64>() / f64::from(INTEGRATION_POINTS))
            .ln()
}

/// Considers all pairs of one request to the new build and one to the old build, and returns the fraction in which the
/// new build is clearly slower. The arguments are latency histograms. This is the Mann-Whitney U statistic with a
/// tolerance.
fn slower_pair_fraction(new: &[u64; HISTOGRAM_BUCKETS], old: &[u64; HISTOGRAM_BUCKETS]) -> f64 {
    let is_slower = |new: usize, old: usize| {
        bucket_upper_bound(new - 1)
            >= bucket_upper_bound(old) * SLOWDOWN_FACTOR_MIN + SLOWDOWN_DURATION_MIN.as_secs_f64()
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
    let half = (stats.request_count() - stats.errors).div_ceil(2);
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
        let errors_to_reject =
            |old| (1..).find(|new| log_error_e_value(*new, old, 1.0 / 3.0) >= -ERROR_FALSE_ALARM_PROBABILITY.ln());
        assert_eq!([0, 1, 2, 5, 10, 20].map(errors_to_reject), [6, 8, 9, 13, 19, 28].map(Some));
    }

    /// A simulated new build on one node of a cell of three nodes. Requests take 2 to 200 ms and fail occasionally, and
    /// each node stalls in one poll out of twenty.
    struct SimulatedBuild {
        requests_per_poll: u64,
        old_requests_per_failure: u64,
        new_requests_per_failure: u64,
        extra_latency_ms: u64,
    }

    impl SimulatedBuild {
        /// Returns whether the comparison rejects the build. Polls until the wave has enough requests and has been
        /// polled as often as it would be in ten minutes.
        fn is_rejected(&self, seed: u64) -> bool {
            let rng = Rng::from_seed(seed);
            let mut comparison = BuildComparison::default();
            for poll in 1.. {
                let mut node_stats = <[RequestStats; 3]>::default();
                let stalls_ms = [(); 3].map(|()| if rng.below(20) == 0 { 300 } else { 0 });
                for _ in 0..self.requests_per_poll {
                    let node = rng.below(3) as usize;
                    let kind = RequestKind::ALL[rng.below(4) as usize];
                    let (requests_per_failure, extra_ms) = if node == 0 {
                        (self.new_requests_per_failure, self.extra_latency_ms)
                    } else {
                        (self.old_requests_per_failure, 0)
                    };
                    match rng.below(requests_per_failure) {
                        0 => node_stats[node].errors += 1,
                        _ => node_stats[node].record(
                            kind,
                            Duration::from_millis(200 / (1 + rng.below(100)) + stalls_ms[node] + extra_ms),
                        ),
                    }
                }

                let [new, old_follower, mut old] = node_stats;
                old.add(&old_follower);
                comparison.add(&new, &old, &old_follower);
                match comparison.verdict(250) {
                    Verdict::Regression(_) => return true,
                    Verdict::Good(_) if poll >= 600 => break,
                    Verdict::Good(_) | Verdict::Undecided(_) => {}
                }
            }

            false
        }
    }

    #[test]
    fn at_most_one_in_a_hundred_harmless_builds_is_rejected() {
        let build_count = if std::env::var_os("SIM_LONG").is_some() { 200 } else { 50 };
        for (requests_per_poll, requests_per_failure) in [(3, 100), (300, 500)] {
            let harmless = SimulatedBuild {
                requests_per_poll,
                old_requests_per_failure: requests_per_failure,
                new_requests_per_failure: requests_per_failure,
                extra_latency_ms: 0,
            };
            let rejected = (0..build_count).filter(|seed| harmless.is_rejected(*seed)).count() as u64;
            println!(
                "{rejected} of {build_count} releases with {requests_per_poll} requests for each look were stopped"
            );
            assert!(
                rejected <= build_count / 100,
                "{rejected} of {build_count} with {requests_per_poll} requests per poll"
            );
        }
    }

    #[test]
    fn build_with_2_percent_errors_or_50_ms_slowdown_is_always_rejected() {
        for requests_per_poll in [12, 300] {
            for (new_requests_per_failure, extra_latency_ms) in [(50, 0), (5_000, 50)] {
                let bad = SimulatedBuild {
                    requests_per_poll,
                    old_requests_per_failure: 5_000,
                    new_requests_per_failure,
                    extra_latency_ms,
                };
                assert!(
                    (0..50).all(|seed| bad.is_rejected(seed)),
                    "{requests_per_poll} {new_requests_per_failure} {extra_latency_ms}"
                );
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
